//! What a node tells a sink about the export, beside the shard.

use std::fmt::Debug;
use std::sync::Arc;

use tidegate_proto::Sequence;

/// The default is that of an export with one shard and no snapshot.
#[derive(Clone, Debug, Default)]
pub struct Surroundings {
    /// The names of the shards that had this one's keys before it, all the way back. The sink has
    /// all their changes.
    pub ancestors: Vec<String>,
    /// `None` if there is none to wait for.
    pub snapshot: Option<Arc<dyn SnapshotWatch>>,
    /// `None` unless the export has windows.
    pub windows: Option<Arc<dyn WindowWatch>>,
    /// Refused changes are parked, so it pays to find out which they are.
    pub parks: bool,
}

/// The windows of an export, as far as one sink has published them.
pub trait WindowWatch: Debug + Send + Sync {
    /// The last sequence of the shard that is published, or an earlier one.
    fn published(&self) -> Sequence;
}

/// The snapshot of all shards of an export, as far as one sink has it.
pub trait SnapshotWatch: Debug + Send + Sync {
    /// Whether no shard has rows that are still to come, or that the sink has not committed.
    fn is_delivered(&self) -> bool;
}

impl Surroundings {
    /// See [`SnapshotWatch::is_delivered`].
    #[must_use]
    pub fn has_snapshot(&self) -> bool {
        self.snapshot.as_ref().is_none_or(|watch| watch.is_delivered())
    }
}
