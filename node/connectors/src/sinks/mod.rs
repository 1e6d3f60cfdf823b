//! Sinks: where changes are delivered.
//!
//! A writer opens a sink for one shard under its epoch. Opening fences: from then on the target
//! refuses owners with an older epoch, and it reports what it has. [`delivery`](crate::delivery)
//! does everything between the log and the target: order, repeats, losses, batching, retries. A
//! sink builds units from the changes that it is given, and commits them.
//!
//! To add a sink, create its folder and declare it here.

mod batch;
mod config;
#[cfg(test)]
pub(crate) mod contract;
#[cfg(feature = "delta")]
mod delta;
mod digest;
mod erasing;
mod json;
#[cfg(feature = "jsonl")]
mod jsonl;
#[cfg(feature = "kafka")]
mod kafka;
#[cfg(feature = "lake")]
mod lake;
#[cfg(any(feature = "jsonl", feature = "kafka"))]
mod line;
mod manifest;
#[cfg(feature = "postgres")]
mod postgres;
mod publisher;
mod read_back;
#[cfg(feature = "objects")]
mod store;
mod surroundings;
#[cfg(test)]
pub(crate) mod test_kit;
#[cfg(test)]
mod toy;
mod wanted;

use std::sync::Arc;
use std::time::Duration;

use tidegate_proto::v1::Progress;
use tidegate_proto::{Epoch, Sequence};
use tonic::async_trait;

pub(crate) use self::batch::Rewound;
pub use self::batch::{ChangeId, SinkBatch, key_hash, memory_of};
pub use self::config::{
    SinkConfig, SinkSettings, SinkSpec, TargetKind, admits, answers, check, location_settings,
    open, parse, remembers,
};
#[cfg(feature = "delta")]
#[doc(hidden)]
pub use self::delta::clean_table;
pub use self::digest::keys_named;
pub use self::erasing::{Erasing, IsErased, Remains};
pub use self::json::{ExtendedJson, write_details, write_transform};
#[cfg(feature = "jsonl")]
pub use self::jsonl::JsonlConfig;
#[cfg(feature = "lake")]
#[doc(hidden)]
pub use self::lake::read_manifest;
#[cfg(feature = "lake")]
pub use self::lake::{Compression, LakeConfig};
pub use self::manifest::Manifest;
#[cfg(feature = "postgres")]
pub use self::postgres::PostgresConfig;
pub use self::publisher::{Due, Findings, Publisher};
pub use self::read_back::{
    Commit, Content, Coverage, FoundRow, Keeps, ReadBack, Reading, Take, Written,
};
pub use self::surroundings::{SnapshotWatch, Surroundings, WindowWatch};
pub use self::wanted::Wanted;
use crate::error::{Error, ErrorKind, Result};

/// The shard that is written, and the epoch in which it is owned.
#[derive(Clone, Debug)]
pub struct SinkShard {
    /// The export's name.
    pub export: String,
    /// Distinguishes it from other exports of the same name: deleted ones, and those of other
    /// clusters. Their sequences are not comparable, so a target that another export has written to
    /// is refused.
    pub uid: String,
    /// The shard's name within it.
    pub shard: String,
    /// The sink's name within the export: two sinks of one export may share a target.
    pub sink: String,
    /// Increases with each owner.
    pub epoch: Epoch,
}

impl SinkShard {
    /// Whether a target's record for this shard belongs to this export, so that its epoch counts.
    /// `uid` and `delivered` are those of the record. Returns false if it belongs to another export
    /// of the same name that has delivered nothing: then it may be taken over. `Config` if that
    /// export has delivered something; the error names the `location` of the record and the
    /// `remedy`. Old records without a `uid` belong to this export.
    pub(in crate::sinks) fn owns(
        &self,
        uid: &str,
        delivered: Sequence,
        location: &str,
        remedy: &str,
    ) -> Result<bool> {
        if uid.is_empty() || uid == self.uid {
            return Ok(true);
        }
        if delivered == Sequence(0) {
            return Ok(false);
        }
        let what = format!(
            "{location} has what another export \"{}\" delivered: a deleted one, or one of \
             another cluster ({uid}; this one is {}). {remedy}",
            self.export, self.uid
        );
        Err(Error::new(ErrorKind::Config, what))
    }
}

/// An open sink, and what its target already has.
pub struct Opened {
    /// The sink.
    pub sink: Box<dyn Sink>,
    /// The last commit, whoever made it; `None` if the target has nothing.
    pub committed: Option<Committed>,
}

/// How far a target is, as it reports itself.
#[derive(Clone, Debug, PartialEq)]
pub struct Committed {
    /// The last sequence that it has.
    pub sequence: Sequence,
    /// The shard's complete progress at that sequence: all that a reader needs to continue.
    pub progress: Progress,
    /// Number of changes that it has of this shard.
    pub records: u64,
}

/// When a unit is full, and how long an incomplete one may wait.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Decoded size of its batches.
    pub bytes: u64,
    /// Number of changes.
    pub changes: u64,
    /// Number of collections that they belong to.
    pub collections: usize,
    /// Longest wait after its first change.
    pub delay: Duration,
}

impl Default for Limits {
    /// No limits except a delay of one second.
    fn default() -> Self {
        let delay = Duration::from_secs(1);
        Self { bytes: u64::MAX, changes: u64::MAX, collections: usize::MAX, delay }
    }
}

/// The sequences that a unit covers, and how far the target is after it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Extent {
    /// The last sequence that the target has before the unit.
    pub before: Sequence,
    /// Sequences after `before`, up to this one, are a recorded loss; equal to `before` if there is
    /// none.
    pub lost: Sequence,
    /// The last sequence that the target has after the unit.
    pub upto: Sequence,
    /// Number of changes of this shard that the target has after the unit.
    pub records: u64,
    /// The shard's complete progress after the unit.
    pub progress: Arc<Progress>,
}

/// Writes one shard's changes to a target.
pub trait Sink: Send {
    /// The size of its units.
    fn limits(&self) -> Limits;

    /// Whether its batches must come with their schemas.
    fn needs_schemas(&self) -> bool {
        false
    }

    /// Whether its target has only the last state of each key. A later change then mends a key whose
    /// change was parked; in a history it waits.
    fn holds_state(&self) -> bool {
        false
    }

    /// Whether equal units give equal bytes. With windows, its units then end where the log says,
    /// not where a timer does.
    fn is_repeatable(&self) -> bool {
        false
    }

    /// Creates an empty unit. Several may exist at a time; they are committed in the order in which
    /// they were created.
    fn unit(&self) -> Box<dyn Unit>;
}

/// Changes that a target gets all at once or not at all.
///
/// It may contain fewer or more changes than the sequences it covers, or none. Its methods are
/// called one at a time. After an error of kind `Unavailable`, the unit is unchanged and the same
/// call may be repeated. After any other error, or a dropped call, the sink is unusable: its owner
/// reopens it and relies on what it then reports. `Fenced` means that a newer epoch has opened the
/// target. `Rejected` should name the changes that it is about: see [`Error::refusing`].
#[async_trait]
pub trait Unit: Send {
    /// Adds the changes of `batch`, which follow all earlier ones. CPU-bound; called on a thread
    /// for that.
    fn add(&mut self, batch: &SinkBatch) -> Result<()>;

    /// Encodes the changes for the target. No more are added. Earlier units may not be committed
    /// yet, so readers must not see any of it.
    async fn encode(&mut self, extent: &Extent) -> Result<()>;

    /// Commits data, epoch and position atomically. A repeat has no further effect.
    async fn commit(&mut self) -> Result<()>;

    /// Approximate memory that it uses, in bytes.
    fn memory_bytes(&self) -> u64;
}
