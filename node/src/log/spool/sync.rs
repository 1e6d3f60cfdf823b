//! Brings appended batches to the disk, with one fsync for all logs.

use std::collections::HashSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tidegate_connectors::error::{Error, ErrorKind, Result};
use tidegate_proto::v1::ShardId;
use tokio::sync::Notify;

use crate::log::spool::store::Spool;

/// The logs that wait for the next fsync. Idle logs cost it nothing.
#[derive(Debug, Default)]
pub(super) struct Unsynced {
    shards: Mutex<HashSet<ShardId>>,
    added: Notify,
}

impl Unsynced {
    pub(super) fn add(&self, shard: ShardId) {
        self.shards().insert(shard);
        self.added.notify_one();
    }

    /// Waits for an addition, and removes all. May return none.
    async fn take(&self) -> HashSet<ShardId> {
        self.added.notified().await;
        std::mem::take(&mut self.shards())
    }

    fn shards(&self) -> MutexGuard<'_, HashSet<ShardId>> {
        self.shards.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Spool {
    /// Syncs after appends for as long as the node runs: one fsync covers everything
    /// appended before it. A failed fsync ends the process, since the result of a
    /// second try cannot be trusted (Rebello et al., "Can Applications Recover from
    /// fsync Failures?", 2020).
    pub async fn keep_synced(self: Arc<Self>) {
        loop {
            let logs = self.unsynced.take().await.into_iter().filter_map(|shard| self.log(shard));
            let dirty: Vec<_> = logs.filter_map(|log| Some((log.unsynced()?, log))).collect();
            if dirty.is_empty() {
                continue;
            }
            if let Err(error) = self.sync().await {
                tracing::error!(error = %error, "fsync of the spool failed; ending the process");
                std::process::abort();
            }
            for ((upto, cuts), log) in &dirty {
                log.set_synced(*upto, *cuts);
            }
            // The fsync does not count for a log whose end was cut off meanwhile.
            for (_, log) in dirty.iter().filter(|(_, log)| log.unsynced().is_some()) {
                self.unsynced.add(log.shard());
            }
        }
    }

    /// Brings everything written before to the disk. If that fails, the process must not
    /// use this spool any longer.
    pub async fn sync(self: &Arc<Self>) -> Result<()> {
        let fail = |why: String| Error::new(ErrorKind::Corrupt, "sync the spool").because(why);
        let spool = Arc::clone(self);
        let synced = tokio::task::spawn_blocking(move || spool.db.flush_wal(true)).await;
        synced.map_err(|error| fail(error.to_string()))?.map_err(|error| fail(error.to_string()))
    }
}
