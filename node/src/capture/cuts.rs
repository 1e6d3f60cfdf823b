//! Marks the cuts of an export in one shard's log.

use std::time::Duration;

use tidegate_connectors::error::Result;
use tidegate_connectors::sources::{ChangeStream, Stop, Stopping};
use tidegate_proto::Sequence;
use tidegate_proto::v1::{Interval, ShardId, SnapshotState};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::capture::merge::Merge;
use crate::cluster::Control;

/// The longest read of an idle stream: the reader must hear of a cut before its time.
pub(super) const READ_WAIT_MAX: Duration = Duration::from_millis(50);
/// No cut is decided further ahead. If the hybrid clock has not reached it by then, it is behind that
/// of the leader, which must not hold up the window.
const CLOCK_WAIT_MAX: Duration = Duration::from_secs(12);

/// Without an order, a reader that is past a cut when it hears of it has that given up, so many times in
/// a row. After that, its clock is taken to be ahead.
const REFUSALS_MAX: u32 = 4;
/// Has no place in common with any.
const NOWHERE: Interval = Interval { after: 1, upto: 0 };

pub(super) struct Cuts {
    control: Control,
    shard: ShardId,
    topology: watch::Receiver<u64>,
    next: Option<Next>,
    /// The end of the log, and when it was seen to get there; 0 if that was before this reader.
    end: Option<(Sequence, i64)>,
}

/// The cut that is to be marked.
#[derive(Clone, Copy)]
struct Next {
    cut: u64,
    at_ms: i64,
    heard: Instant,
    is_missed: bool,
}

impl Cuts {
    pub(super) fn new(control: Control, shard: ShardId) -> Self {
        let mut topology = control.topology();
        topology.mark_changed();
        Self { control, shard, topology, next: None, end: None }
    }

    /// Call this before each read. A shard that was left out keeps to the cut that it has heard of,
    /// and so shows when it has caught up.
    pub(super) fn listen(&mut self, merge: &Merge, stream: &mut dyn ChangeStream) {
        let end = self.end.get_or_insert((merge.last(), 0));
        if end.0 != merge.last() {
            *end = (merge.last(), merge.clock_ms());
        }
        let (progress, grown_ms) = (merge.progress(), end.1);
        let lacks_rows = progress.round == 0 && progress.snapshot() == SnapshotState::Running;
        if lacks_rows || !self.topology.has_changed().unwrap_or(false) {
            return;
        }
        self.topology.mark_unchanged();
        let open = self.control.read(|state| {
            let windowing = state.windowing(self.shard.export_id)?;
            Some((windowing.cuts, windowing.open?.at_ms, windowing.given_up))
        });
        let marked = progress.cut.as_ref().map_or(0, |mark| mark.cut);
        let is_next = |(cut, at_ms, _): &(u64, i64, u32)| {
            *cut > marked && self.next.is_none_or(|it| *at_ms < it.at_ms)
        };
        if let Some((cut, at_ms, given_up)) = open.filter(is_next) {
            let is_missed = grown_ms >= at_ms && given_up < REFUSALS_MAX;
            self.next = Some(Next { cut, at_ms, heard: Instant::now(), is_missed });
            let newest_ms = progress.tally.as_ref().map_or(0, |it| it.newest_ms);
            stream.stop_at(Some(Stop { at_ms, newest_ms }));
        }
    }

    /// Call this after each read, before and after its changes are appended: `is_appended` says which.
    pub(super) fn mark_if_due(
        &mut self,
        merge: &mut Merge,
        stream: &mut dyn ChangeStream,
        is_appended: bool,
    ) -> Result<()> {
        let Some(Next { cut, at_ms, heard, is_missed }) = self.next else { return Ok(()) };
        let interval = match stream.stopping() {
            Stopping::Stopped(interval) if is_appended => Some(interval),
            Stopping::Unordered
                if merge.clock_ms() >= at_ms || heard.elapsed() > CLOCK_WAIT_MAX =>
            {
                is_missed.then_some(NOWHERE)
            }
            Stopping::Stopped(_) | Stopping::Unordered | Stopping::Pending => return Ok(()),
        };
        self.next = None;
        self.topology.mark_changed();
        stream.stop_at(None);
        merge.mark_cut(cut, at_ms, interval)
    }
}
