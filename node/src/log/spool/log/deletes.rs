//! Keys whose last change is a delete, kept while a sink misses changes.
//!
//! Changes that a sink misses while it is set aside need not stay in the log: when it is back,
//! all rows are read again for it. But no row shows what was deleted meanwhile. So each node that
//! keeps the log records the deleted keys before it truncates the log, and the owner sends these
//! deletes again together with the rows.
//!
//! ```text
//!   log    ... | dropped ....... retained ......... stable | not stable yet
//!            after    scanned      upto
//! ```

use std::collections::{HashMap, HashSet};

use rocksdb::{Direction, IteratorMode, WriteBatch};
use tidegate_connectors::error::{Error, ErrorKind, Result};
use tidegate_proto::v1::Operation;
use tidegate_proto::{Frame, Sequence};

use super::{Kept, ShardLog};
use crate::log::spool::keys::{self, Key};

/// Bytes of batches scanned at a time.
const SCAN_BYTES: usize = 4 << 20;

/// Which part of a log was scanned for deletes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeleteScan {
    /// Changes up to here were not scanned.
    after: Sequence,
    /// Everything after that was, up to and including this.
    pub upto: Sequence,
    /// Whether `after` is early enough to include every delete that a sink misses.
    pub whole: bool,
}

impl DeleteScan {
    /// ```text
    ///   whole (1)  after (8)  upto (8)
    /// ```
    fn encode(self) -> Vec<u8> {
        let (after, upto) = (self.after.0.to_be_bytes(), self.upto.0.to_be_bytes());
        [&[u8::from(self.whole)][..], &after, &upto].concat()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (whole, rest) = bytes.split_first()?;
        let (after, upto) = rest.split_first_chunk::<8>()?;
        let upto = upto.try_into().ok()?;
        let number = |bytes| Sequence(u64::from_be_bytes(bytes));
        Some(Self { after: number(*after), upto: number(upto), whole: *whole == 1 })
    }
}

impl ShardLog {
    /// Scans the next stable changes for deletes that a sink misses, which has everything up to
    /// `since`. For one caller, which may truncate the log only up to the result's `upto`.
    pub fn scan_deletes(&self, since: Sequence) -> Result<DeleteScan> {
        let spool = self.spool()?;
        self.inner().may_have_scan = true;
        let gone = Sequence(self.first().0 - 1);
        let mut write = WriteBatch::default();
        let known = self.looked()?.filter(|it| {
            // Changes that were dropped without a scan may have inserted deleted keys again.
            it.upto >= gone && (it.after <= since || gone > since)
        });
        let fresh = known.is_none();
        let mut scan = known.unwrap_or_else(|| {
            let (from, end) = Key::all_deleted(self.shard);
            write.delete_range(from, end);
            let after = since.max(gone);
            DeleteScan { after, upto: after, whole: false }
        });
        scan.whole = scan.after <= since;
        let mut last = HashMap::new();
        for frame in self.read(scan.upto, SCAN_BYTES)? {
            self.visit_keys(&frame, scan.upto, |row_key, deleted| {
                last.insert(row_key, deleted);
            })?;
            scan.upto = frame.last();
        }
        for (row_key, deleted) in last {
            // Most keys were never deleted, and need no tombstone in the database.
            let known = || !fresh && spool.db.key_may_exist(&row_key);
            if deleted {
                write.put(row_key, []);
            } else if known() {
                write.delete(row_key);
            }
        }
        write.put(Key::DeleteScan(self.shard).encode(), scan.encode());
        spool.write(write)?;
        Ok(scan)
    }

    /// What was scanned for deletes; `None` if no sink misses any changes.
    pub fn looked(&self) -> Result<Option<DeleteScan>> {
        let found = self.spool()?.db.get(Key::DeleteScan(self.shard).encode());
        let found = found.map_err(|error| damaged().because(error))?;
        found.map(|bytes| DeleteScan::decode(&bytes).ok_or_else(damaged)).transpose()
    }

    /// Whether the key index keeps the last document of each key.
    #[must_use]
    pub fn keeps_documents(&self) -> bool {
        self.inner().index.is_some_and(|index| index.kept == Kept::Documents)
    }

    /// Whether [`ShardLog::forget_deletes`] may have something to do. Reads no disk.
    pub(in crate::log::spool) fn may_have_deletes(&self) -> bool {
        self.inner().may_have_scan
    }

    /// Discards the recorded deletes, once no sink misses any. For the caller of
    /// [`ShardLog::scan_deletes`].
    pub fn forget_deletes(&self) -> Result<()> {
        if self.looked()?.is_some() {
            let mut write = WriteBatch::default();
            let (from, end) = Key::all_deleted(self.shard);
            write.delete_range(from, end);
            write.delete(Key::DeleteScan(self.shard).encode());
            self.spool()?.write(write)?;
        }
        self.inner().may_have_scan = false;
        Ok(())
    }

    /// The next keys after this one whose last change is a delete, with the last key examined;
    /// examines up to `most` keys. `scan` is what [`ShardLog::looked`] returned before the call.
    /// Leaves out keys that have changed after it: these changes are still in the log.
    pub fn deleted_after(
        &self,
        (collection, key): (&str, &[u8]),
        scan: DeleteScan,
        most: usize,
    ) -> Result<super::Gone> {
        let changed = self.changed_after(scan.upto)?;
        let from = Key::Deleted(self.shard, collection, key).encode();
        let (_, end) = Key::all_deleted(self.shard);
        let spool = self.spool()?;
        let mut gone = super::Gone::default();
        for row in spool.db.iterator(IteratorMode::From(&from, Direction::Forward)).take(most + 1) {
            let (row_key, _) = row.map_err(|error| damaged().because(error))?;
            if row_key[..] >= end[..] {
                break;
            }
            if row_key[..] == from[..] {
                continue;
            }
            let (collection, key) = keys::read_deleted_key(&row_key).ok_or_else(damaged)?;
            let found = (collection.to_owned(), key.to_vec());
            gone.upto = Some(found.clone());
            if !changed.contains(&row_key[..]) {
                gone.keys.push(found);
            }
        }
        Ok(gone)
    }

    /// All keys that have changed after `after`, as [`Key::Deleted`] encodes them.
    fn changed_after(&self, mut after: Sequence) -> Result<HashSet<Vec<u8>>> {
        let mut changed = HashSet::new();
        loop {
            let frames = self.read_appended(after, SCAN_BYTES)?;
            let Some(last) = frames.last().map(Frame::last) else { return Ok(changed) };
            for frame in &frames {
                self.visit_keys(frame, after, |row_key, _| changed.extend([row_key]))?;
            }
            after = last;
        }
    }

    /// Calls `visit` for each change of a batch after `after`: with its key, as
    /// [`Key::Deleted`] encodes it, and whether it is a delete.
    fn visit_keys(
        &self,
        frame: &Frame,
        after: Sequence,
        mut visit: impl FnMut(Vec<u8>, bool),
    ) -> Result<()> {
        let batch = frame.decode()?;
        for (change, sequence) in batch.changes.iter().zip(frame.first().0..) {
            if sequence <= after.0 || !change.operation().is_of_key() {
                continue;
            }
            let collection = batch.collection(change)?;
            let row_key = Key::Deleted(self.shard, collection, &change.key).encode();
            visit(row_key, change.operation() == Operation::Delete);
        }
        Ok(())
    }
}

fn damaged() -> Error {
    Error::new(ErrorKind::Corrupt, "the deletes recorded in the spool for a sink are damaged")
}

#[cfg(test)]
#[path = "deletes/tests.rs"]
mod tests;
