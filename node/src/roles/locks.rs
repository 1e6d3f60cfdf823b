//! One task at a time on a shard's log.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

use tidegate_proto::v1::ShardId;
use tokio::sync::OwnedMutexGuard;

use crate::roles::errands::Errands;

/// A lock for each shard, for the one task of this node that works on its log: its reader or its
/// copy.
///
/// An aborted task runs until it next waits, and one that was asked to stop may still be about to
/// replace its log. The task that follows it, under the same epoch or another, must not read the
/// log before the first one has ended.
#[derive(Debug, Default)]
pub struct ShardLocks {
    locks: Mutex<HashMap<ShardId, Arc<tokio::sync::Mutex<()>>>>,
    /// What others want done by that task.
    pub(crate) errands: Errands,
}

impl ShardLocks {
    /// Waits until no other task works on the log of `shard`, and keeps others away from it until
    /// the guard is dropped.
    pub(crate) async fn with(&self, shard: ShardId) -> OwnedMutexGuard<()> {
        let lock = {
            let mut locks = self.locks.lock().unwrap_or_else(PoisonError::into_inner);
            // Only when the map would have to grow: thousands of shards may start at once.
            if locks.len() == locks.capacity() {
                locks.retain(|_, lock| Arc::strong_count(lock) > 1);
            }
            Arc::clone(locks.entry(shard).or_default())
        };
        lock.lock_owned().await
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn a_second_task_waits_until_the_first_has_ended() {
        let alone = ShardLocks::default();
        let [a, b] = [1, 2].map(|index| ShardId { export_id: 7, index });
        let first = alone.with(a).await;
        drop(alone.with(b).await);
        let wait = Duration::from_millis(20);
        assert!(tokio::time::timeout(wait, alone.with(a)).await.is_err());
        drop(first);
        drop(alone.with(a).await);
    }
}
