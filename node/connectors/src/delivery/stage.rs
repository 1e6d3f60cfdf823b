//! Transformations of changes, between the log and a sink.

use std::fmt::Debug;
use std::sync::Arc;

use tidegate_proto::is_sampled;

use crate::error::Result;
use crate::sinks::SinkBatch;

/// One transformation. Its result must depend only on the batch and on its settings: another node
/// may receive the same changes again, and must produce the same output.
pub trait Stage: Debug + Send + Sync {
    /// Drops, alters or adds changes; see [`SinkBatch::edit`]. No two changes that it makes of one
    /// may have the same collection and key: it would be unknown which is newer.
    ///
    /// # Errors
    ///
    /// `Config` if the change cannot be transformed with these settings.
    fn apply(&self, batch: SinkBatch) -> Result<SinkBatch>;
}

/// Stages in the order in which they run. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Stages(Arc<[Arc<dyn Stage>]>);

impl Stages {
    /// Runs `stages` one after the other.
    #[must_use]
    pub fn new(stages: impl IntoIterator<Item = Arc<dyn Stage>>) -> Self {
        Self(stages.into_iter().collect())
    }

    /// Runs all stages on `batch`.
    pub(super) fn apply(&self, batch: SinkBatch) -> Result<SinkBatch> {
        self.0.iter().try_fold(batch, |batch, stage| stage.apply(batch))
    }
}

/// Keeps the changes of this percentage of all keys, and marks.
#[derive(Clone, Copy, Debug)]
pub struct Sample(pub u32);

impl Stage for Sample {
    fn apply(&self, mut batch: SinkBatch) -> Result<SinkBatch> {
        let changes = batch.batch.changes.iter();
        let kept = Vec::from_iter(
            changes.map(|it| !it.operation().is_of_key() || is_sampled(&it.key, self.0)),
        );
        batch.retain(|index| kept[index]);
        Ok(batch)
    }
}
