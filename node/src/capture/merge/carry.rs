//! What the next batch must carry besides its changes. Does no I/O.

use tidegate_proto::absorb;
use tidegate_proto::v1::{Progress, Rewound};

#[derive(Debug)]
pub(crate) struct Carry {
    /// The whole progress, as of the last batch or idle step.
    progress: Progress,
    /// The part that no batch has carried yet.
    unsent: Progress,
    rewound: Option<Rewound>,
}

impl Carry {
    /// The first batch carries all of `progress`, for writers that start from a checkpoint between
    /// two batches, and for readers of the log that know of chunks which are read again since a
    /// spool was lost.
    pub(crate) fn new(progress: Progress, rewound: Option<Rewound>) -> Self {
        Self { unsent: Progress { whole: true, ..progress.clone() }, progress, rewound }
    }

    /// How far the shard is.
    pub(crate) fn progress(&self) -> &Progress {
        &self.progress
    }

    /// Returns what a batch that moves the progress by `delta` must carry.
    pub(crate) fn take(&mut self, delta: &Progress) -> (Progress, Option<Rewound>) {
        self.note(delta);
        (std::mem::take(&mut self.unsent), self.rewound.take())
    }

    /// Notes that the source was read further without a change.
    pub(super) fn note(&mut self, delta: &Progress) {
        absorb(&mut self.unsent, delta);
        absorb(&mut self.progress, delta);
    }
}
