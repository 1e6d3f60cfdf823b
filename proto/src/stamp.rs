//! What an owner adds to the changes of a batch.

use crate::ids::{Epoch, Sequence};
use crate::v1::{Change, Novelty, Progress, Rewound};

/// What an owner adds to collected changes when it encodes them as a frame.
#[derive(Clone, Debug, Default)]
pub struct Stamp {
    /// The owner's epoch.
    pub epoch: Epoch,
    /// The first change's sequence.
    pub first: Sequence,
    /// What these changes add to the shard's progress.
    pub progress: Progress,
    /// Milliseconds since 1970 at capture.
    pub captured_ms: i64,
    /// Hybrid logical clock of the first change; the others count up from it.
    pub clock: u64,
    /// The lost spool after which these changes are read again, if any.
    pub rewound: Option<Rewound>,
    /// The novelty of each change, in order. May be shorter than the batch: the novelty of the
    /// remaining changes is unknown.
    pub told: Vec<Told>,
}

/// The novelty of a change: see the fields of `Change`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Told {
    /// Compared with what was captured before.
    pub novelty: Novelty,
    /// The previous change of the key; 0 for none.
    pub previous: Sequence,
}

impl Told {
    /// The novelty that is recorded in `change`.
    #[must_use]
    pub fn of(change: &Change) -> Self {
        Self { novelty: change.novelty(), previous: Sequence(change.previous) }
    }

    /// The novelty as one word; `None` if it is unknown.
    #[must_use]
    pub fn word(&self) -> Option<&'static str> {
        match self.novelty {
            Novelty::Unspecified => None,
            Novelty::New => Some("new"),
            Novelty::Update => Some("update"),
            Novelty::Duplicate => Some("duplicate"),
        }
    }
}
