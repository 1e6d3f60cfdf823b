//! Reports batches as captured once they are safe.

use std::sync::Arc;

use tidegate_proto::Sequence;

use crate::capture::merge::Pending;
use crate::log::checkpoint::Reporter;
use crate::log::spool::ShardLog;

#[derive(Clone)]
pub(super) struct Reports {
    pub(super) log: Arc<ShardLog>,
    pub(super) pending: Pending,
    pub(super) reporter: Reporter,
}

impl Reports {
    /// Runs beside the reader, which may wait for its source for long.
    pub(super) async fn run(self) {
        let mut safe = self.log.safe();
        loop {
            self.report(safe.see());
            if safe.moved().await.is_err() {
                return;
            }
        }
    }

    /// For the reader, after each read of its source.
    pub(super) fn rest(&self, safe: Sequence) {
        self.report(safe);
        self.reporter.rests(self.log.last(), self.pending.len());
    }

    fn report(&self, safe: Sequence) {
        self.pending.report_safe(safe, |upto, added| {
            self.reporter.captured(upto, added);
            if self.log.is_awaited() {
                self.reporter.hurry();
            }
        });
    }
}
