//! What a merge adds to the progress of a shard with windows: its tally, and the marks of cuts.

use tidegate_connectors::error::Result;
use tidegate_proto::BatchBuilder;
use tidegate_proto::v1::{CutMark, Interval, Operation, Progress, Tally};
use tidegate_proto::window::Counter;

use super::Merge;
use crate::clock;

impl Merge {
    /// From now on, counts all changes. Begins anew unless the tally covers the log up to its end;
    /// `newest_ms` is then when its newest change was committed.
    pub(crate) fn keep_tally(&mut self, newest_ms: i64) -> Result<()> {
        self.counts = true;
        let after = self.last().0;
        if self.progress().tally.as_ref().is_some_and(|tally| tally.upto() == after) {
            return Ok(());
        }
        let tally = Some(Box::new(Tally { after, counts: None, newest_ms }));
        self.advance(&Progress { tally, ..Progress::default() })
    }

    /// The time of the hybrid clock. No later change gets an earlier stamp.
    pub(crate) fn clock_ms(&self) -> i64 {
        self.clock.advance(clock::now_ms())
    }

    /// Marks a cut at the end of the log. The next batch carries the mark to the writers.
    pub(crate) fn mark_cut(
        &mut self,
        cut: u64,
        at_ms: i64,
        interval: Option<Interval>,
    ) -> Result<()> {
        let tally = self.progress().tally.as_deref().cloned();
        let cut = Some(Box::new(CutMark { cut, at_ms, tally, interval }));
        self.advance(&Progress { cut, ..Progress::default() })
    }

    /// The tally after `out`, if one is kept.
    pub(super) fn tally_with(&self, out: &BatchBuilder) -> Option<Box<Tally>> {
        let Progress { tally, cut, .. } = self.progress();
        let mut tally = tally.clone().filter(|_| self.counts)?;
        let late_before_ms = cut.as_ref().map_or(0, |mark| mark.at_ms);
        let mut counter = Counter::new(tally.counts.take().unwrap_or_default(), late_before_ms);
        out.count(self.log.next(), &mut counter);
        tally.counts = Some(counter.finish());
        let has_rows = out.pending().next().is_some_and(|it| it.operation == Operation::Snapshot);
        if !has_rows && out.committed_ms() != 0 {
            tally.newest_ms = out.committed_ms();
        }
        Some(tally)
    }
}
