//! The spool: the database with all logs of a node.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use prost::Message as _;
use rocksdb::{DB, IteratorMode, ReadOptions, WriteBatch, WriteOptions};
use tidegate_connectors::error::{Error, ErrorKind, Result};
use tidegate_connectors::memory::Memory;
use tidegate_proto::v1::{Progress, ShardId};
use tidegate_proto::{Epoch, Frame, Sequence};
use tidegate_raft_store::Stop;

use crate::log::spool::database::{self, settings};
use crate::log::spool::epochs::EpochStarts;
use crate::log::spool::keys::{self, Key};
use crate::log::spool::log::recent::Recent;
use crate::log::spool::log::{Head, ShardLog, drop_index};
use crate::log::spool::sync::Unsynced;

const FORMAT: u8 = 2;
const HEAD_VERSION: u8 = 2;
/// What an operator does about damage.
const REPAIR: &str = "stop this node, delete that folder, start it again and run `tidegate export \
                      resume`: what was not delivered is then read again from the source";

/// RocksDB's message for a full disk, from its `util/status.cc`.
const NO_ROOM: &str = "No space left on device";

/// Where a spool is, and how much it may use.
#[derive(Clone, Debug)]
pub struct SpoolOptions {
    /// Its folder.
    pub dir: PathBuf,
    /// Bytes of each shard's newest batches kept in memory.
    pub recent_bytes: usize,
    /// Appends are refused while fewer bytes of disk are free.
    pub disk_free_bytes: u64,
}

/// All the shards' logs on this node, in one database, with one fsync for all.
#[derive(Debug)]
pub struct Spool {
    pub(super) db: DB,
    options: SpoolOptions,
    memory: Memory,
    logs: Mutex<HashMap<ShardId, Arc<ShardLog>>>,
    pub(super) unsynced: Unsynced,
}

impl Spool {
    /// Opens the spool in `options.dir`, or creates one. `stop` says how the last run ended.
    /// Fails if stored data is damaged, or if another process has the folder open.
    pub fn open(options: SpoolOptions, stop: Stop) -> Result<Arc<Self>> {
        Self::open_within(options, stop, Memory::default())
    }

    /// As [`Spool::open`], with a share of `memory`.
    pub fn open_within(options: SpoolOptions, stop: Stop, memory: Memory) -> Result<Arc<Self>> {
        std::fs::create_dir_all(&options.dir).map_err(|error| {
            let why = format!("make the spool folder {}", options.dir.display());
            Error::new(ErrorKind::Config, why).because(error)
        })?;
        let db = DB::open(&settings(stop, memory.database_bytes), &options.dir)
            .map_err(|error| cannot_open(&options.dir, error))?;
        check_format(&db, &options.dir)?;
        let (logs, unsynced) = Default::default();
        let spool = Arc::new(Self { db, options, memory, logs, unsynced });
        spool.load()?;
        Ok(spool)
    }

    /// The node's memory, which its readers, writers and feeds share with it.
    #[must_use]
    pub fn memory(&self) -> &Memory {
        &self.memory
    }

    /// The log of a shard, if this node has one.
    #[must_use]
    pub fn log(&self, shard: ShardId) -> Option<Arc<ShardLog>> {
        self.logs().get(&shard).cloned()
    }

    /// The shards of which this node has a log.
    #[must_use]
    pub fn held(&self) -> Vec<ShardId> {
        self.logs().keys().copied().collect()
    }

    /// Creates a shard's log under `epoch`, and deletes any that there was. The next change
    /// gets the sequence `first`, and the source is read up to `progress`.
    pub fn begin(
        self: &Arc<Self>,
        shard: ShardId,
        epoch: Epoch,
        first: Sequence,
        progress: Progress,
    ) -> Result<Arc<ShardLog>> {
        assert!(first > Sequence(0), "sequences start at 1");
        self.remove(shard)?;
        let head = Head::begun(epoch, first, progress);
        let mut batch = WriteBatch::default();
        batch.put(Key::Head(shard).encode(), head.encode());
        self.write(batch)?;
        Ok(self.adopt(shard, head))
    }

    /// Deletes a shard's log.
    pub fn remove(&self, shard: ShardId) -> Result<()> {
        let removed = self.logs().remove(&shard);
        if let Some(log) = removed {
            log.close();
        }
        let mut batch = WriteBatch::default();
        batch.delete(Key::Head(shard).encode());
        drop_index(shard, &mut batch);
        batch.delete(Key::DeleteScan(shard).encode());
        for range in [Key::all_touched, Key::all_deleted, Key::all_frames] {
            let (from, end) = range(shard);
            batch.delete_range(from, end);
        }
        self.write(batch)
    }

    /// Removes from the disk all that was deleted so far. Rewrites the whole spool, and blocks meanwhile.
    pub(crate) fn compact(&self) -> Result<()> {
        let failed = |error| Error::new(ErrorKind::Unavailable, "compact the spool").because(error);
        database::compact(&self.db).map_err(failed)
    }

    /// Bytes free on the spool's disk.
    #[must_use]
    pub fn free_bytes(&self) -> u64 {
        free_bytes(&self.options.dir)
    }

    /// Whether the disk is nearly full: less is free than twice the limit at which appends
    /// stop. Delivered changes are dropped then, which are only kept for feeds.
    #[must_use]
    pub fn is_short(&self) -> bool {
        self.free_bytes() < self.options.disk_free_bytes.saturating_mul(2)
    }

    /// Fails if too little disk is free for appends, and says what to do.
    pub fn check_room(&self) -> Result<()> {
        let free = self.free_bytes();
        if free < self.options.disk_free_bytes {
            let why = format!(
                "the disk of {} has {} MiB left and the spool stops at {}; delivered changes are \
                 dropped already: free some, or fix the sinks; nothing is lost meanwhile",
                self.options.dir.display(),
                free >> 20,
                self.options.disk_free_bytes >> 20
            );
            return Err(Error::new(ErrorKind::Unavailable, why));
        }
        Ok(())
    }

    /// Writes without waiting for the disk; [`Spool::keep_synced`] does that.
    ///
    /// Ends the process if the write fails, unless the disk is full. After an error in a write
    /// or in a background flush, which the next write reports, RocksDB accepts no writes until
    /// it is opened again (`db/error_handler.cc`: fatal with `paranoid_checks`). If the node kept
    /// running, it would keep its lease, and all its shards would be stalled; once it has ended,
    /// other nodes take them over. From a full disk RocksDB recovers by itself.
    pub(super) fn write(&self, batch: WriteBatch) -> Result<()> {
        let mut options = WriteOptions::default();
        options.set_sync(false);
        self.db.write_opt(batch, &options).map_err(|error| {
            if !error.to_string().contains(NO_ROOM) {
                tracing::error!(
                    error = %error,
                    "the spool no longer accepts writes; ending the process"
                );
                std::process::abort();
            }
            Error::new(ErrorKind::Unavailable, "write to the spool").because(error)
        })
    }

    fn load(self: &Arc<Self>) -> Result<()> {
        let (from, end) = Key::all_heads();
        let mode = IteratorMode::From(&from, rocksdb::Direction::Forward);
        let mut found = Vec::new();
        for row in self.db.iterator(mode) {
            let (key, value) = row.map_err(|e| self.damaged("a head").because(e))?;
            if key[..] >= end[..] {
                break;
            }
            let shard = keys::read_head_key(&key).ok_or_else(|| self.damaged("a head's key"))?;
            let head = Head::decode(&value)
                .ok_or_else(|| self.damaged(&format!("the head of shard {shard}")))?;
            found.push((shard, head));
        }
        for (shard, head) in found {
            self.adopt(shard, head);
        }
        Ok(())
    }

    fn adopt(self: &Arc<Self>, shard: ShardId, head: Head) -> Arc<ShardLog> {
        let recent = Recent::new(self.options.recent_bytes, &self.memory.recent);
        let log = ShardLog::new(Arc::downgrade(self), shard, head, recent);
        let log = Arc::new(log);
        self.logs().insert(shard, Arc::clone(&log));
        log
    }

    fn logs(&self) -> std::sync::MutexGuard<'_, HashMap<ShardId, Arc<ShardLog>>> {
        self.logs.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The frames of `shard` from the one that contains `next` on, about
    /// `bytes_max` bytes of them, at least one; none that ends after `upto`.
    pub(super) fn frames(
        &self,
        shard: ShardId,
        next: Sequence,
        upto: Sequence,
        bytes_max: usize,
    ) -> Result<Vec<Frame>> {
        let (mut frames, mut bytes, mut at) = (Vec::new(), 0, next);
        let batch = |at| self.damaged(&format!("the batch of shard {shard} with sequence {at}"));
        let mut options = ReadOptions::default();
        // Each frame has its own checksum, and missing frames are detected below, so
        // RocksDB need not check the same bytes.
        options.set_verify_checksums(false);
        let mut rows = self.db.raw_iterator_opt(options);
        rows.seek_for_prev(Key::Frame(shard, next).encode());
        // Checked here, because the second seek would clear the error and skip the damaged batch.
        rows.status().map_err(|e| batch(at).because(e))?;
        let prefix = Key::frames(shard);
        if !rows.key().is_some_and(|key| key.starts_with(&prefix)) {
            rows.seek(Key::Frame(shard, next).encode());
        }
        while let (Some(key), Some(value)) = (rows.key(), rows.value()) {
            let Some((of, first)) = keys::read_frame_key(key) else { break };
            if of != shard || first > upto {
                break;
            }
            let frame = Frame::parse(value.to_vec().into()).map_err(|e| batch(first).because(e))?;
            if frame.first() != first || first > at {
                return Err(batch(at));
            }
            at = at.max(frame.last().next());
            if frame.last() >= next && frame.last() <= upto {
                bytes += frame.bytes().len();
                frames.push(frame);
            }
            // Moving on reads the next batch from its file, needed or not.
            if bytes >= bytes_max.max(1) || at > upto {
                break;
            }
            rows.next();
        }
        rows.status().map_err(|e| batch(at).because(e))?;
        Ok(frames)
    }

    fn damaged(&self, what: &str) -> Error {
        let why =
            format!("{what}, in the spool in {}, is damaged; {REPAIR}", self.options.dir.display());
        Error::new(ErrorKind::Corrupt, why)
    }
}

fn cannot_open(dir: &Path, error: rocksdb::Error) -> Error {
    let dir = dir.display();
    if error.kind() == rocksdb::ErrorKind::Corruption {
        let why = format!("the spool in {dir} is damaged; {REPAIR}");
        return Error::new(ErrorKind::Corrupt, why).because(error);
    }
    let why = format!("open the spool in {dir}; is another tidegated using it?");
    Error::new(ErrorKind::Config, why).because(error)
}

fn check_format(db: &DB, dir: &Path) -> Result<()> {
    let dir = dir.display();
    let key = Key::Format.encode();
    let fail =
        |error| Error::new(ErrorKind::Corrupt, format!("read the spool in {dir}")).because(error);
    match db.get(&key).map_err(fail)?.as_deref() {
        Some([FORMAT]) => Ok(()),
        None => db.put(&key, [FORMAT]).map_err(fail),
        Some(_) => {
            let why = format!(
                "the spool in {dir} was written by another version; start that version, or \
                 empty the folder to read again from the delivered checkpoints"
            );
            Err(Error::new(ErrorKind::Config, why))
        }
    }
}

/// Bytes free on the disk of `dir`; the maximum if the system does not report them.
fn free_bytes(dir: &Path) -> u64 {
    rustix::fs::statvfs(dir).map_or(u64::MAX, |stat| stat.f_bavail.saturating_mul(stat.f_frsize))
}

impl Head {
    /// ```text
    ///   version (1)  crc32c (4, of the rest)  epoch  made  first  next
    ///   count (4) of begins, each: epoch  first    Progress (protobuf)
    /// ```
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut body = Vec::new();
        for number in [self.epoch.0, self.made.0, self.first.0, self.next.0] {
            body.extend_from_slice(&number.to_be_bytes());
        }
        let begins: Vec<_> = self.begins.iter().collect();
        let count = u32::try_from(begins.len()).unwrap_or(u32::MAX);
        body.extend_from_slice(&count.to_be_bytes());
        for (epoch, first) in begins {
            body.extend_from_slice(&epoch.0.to_be_bytes());
            body.extend_from_slice(&first.0.to_be_bytes());
        }
        body.extend_from_slice(&self.progress.encode_to_vec());
        let mut out = vec![HEAD_VERSION];
        out.extend_from_slice(&crc32c::crc32c(&body).to_be_bytes());
        out.extend_from_slice(&body);
        out
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let (crc, body) = bytes.strip_prefix(&[HEAD_VERSION])?.split_first_chunk::<4>()?;
        if u32::from_be_bytes(*crc) != crc32c::crc32c(body) {
            return None;
        }
        let mut rest = body;
        let [epoch, made, first, next] = [(); 4].map(|()| number(&mut rest));
        let (count, mut rest) = rest.split_first_chunk::<4>()?;
        let mut begins = Vec::new();
        for _ in 0..u32::from_be_bytes(*count) {
            begins.push((Epoch(number(&mut rest)?), Sequence(number(&mut rest)?)));
        }
        Some(Self {
            epoch: Epoch(epoch?),
            made: Epoch(made?),
            first: Sequence(first?),
            next: Sequence(next?),
            progress: Progress::decode(rest).ok()?,
            begins: EpochStarts::new(begins)?,
        })
    }
}

/// Removes the next number from `bytes`.
fn number(bytes: &mut &[u8]) -> Option<u64> {
    let (number, rest) = bytes.split_first_chunk::<8>()?;
    *bytes = rest;
    Some(u64::from_be_bytes(*number))
}
