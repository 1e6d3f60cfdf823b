//! The keys that the stream has changed during a snapshot.

use rocksdb::WriteBatch;
use tidegate_connectors::error::{Error, ErrorKind, Result};

use super::ShardLog;
use crate::log::spool::keys::Key;

impl ShardLog {
    /// Whether the stream has changed this key since the reader started.
    pub fn is_touched(&self, collection: &str, key: &[u8]) -> Result<bool> {
        let key = Key::Touched(self.shard, collection, key).encode();
        let spool = self.spool()?;
        let found = spool.db.get_pinned(key).map(|value| value.is_some());
        found.map_err(|error| {
            Error::new(ErrorKind::Corrupt, "look up a touched key in the spool").because(error)
        })
    }

    /// Forgets all touched keys: before a reader starts, and once its snapshot is complete.
    pub fn forget_touched(&self) -> Result<()> {
        let (from, end) = Key::all_touched(self.shard);
        let mut batch = WriteBatch::default();
        batch.delete_range(from, end);
        self.spool()?.write(batch)
    }
}
