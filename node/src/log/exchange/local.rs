//! Batches from this node's own spool.

use std::sync::Arc;

use bytes::Bytes;
use tidegate_connectors::error::{Error, ErrorKind, Result};
use tidegate_connectors::memory::{Account, Grant};
use tidegate_proto::v1::{CopyOpen, IndexRows, ShardId};
use tidegate_proto::{Epoch, Frame, NodeId, Sequence};
use tonic::async_trait;

use crate::log::exchange::fetch::{Fetch, Fetched, OLDEST};
use crate::log::spool::{MarkWatch, ShardLog, Spool};

/// About how many bytes of key index rows are sent at a time, before compression.
const PAGE_BYTES: usize = 1 << 20;
/// About the most bytes of batches that are read at a time, however large the credit. More would have
/// left the processor's cache when it is sent, and need fresh pages of memory on both sides.
const CHUNK_BYTES: u64 = 384 << 10;

/// The sending side of a fetch.
#[async_trait]
pub(super) trait Outbound: Send {
    /// What to send next. Without `room`, leaves out batches and index rows, and waits if
    /// there is nothing else. Cancel-safe.
    async fn next(&mut self, room: bool) -> Result<Fetched>;

    /// The receiver has everything up to `upto`.
    fn acked(&self, upto: Sequence);

    /// The receiver has all rows of the key index.
    fn indexed(&self);
}

/// Reads a log of this node, for local writers and feeds, and for the exchange service.
#[derive(Debug)]
pub(super) struct LocalFetch {
    log: Arc<ShardLog>,
    epoch: Epoch,
    after: Sequence,
    stable: MarkWatch,
    chunk_bytes: u64,
    memory: Account,
    /// The memory of the last call's batches, until the next call.
    grant: Grant,
    /// The oldest batch was asked for and there is none, which the first call reports.
    retains_nothing: bool,
    /// Somebody waits for each batch: see [`ShardLog::is_awaited`].
    is_feed: bool,
}

/// How many bytes of a fetch may be in flight.
#[derive(Debug)]
pub(super) struct Credit {
    /// The receiver's limit.
    pub(super) bytes: u64,
    /// Lowers the limit while it has no room.
    pub(super) memory: Account,
}

impl LocalFetch {
    /// Opens the log of `shard` if this node has it under `epoch`.
    pub(super) fn open(
        spool: &Spool,
        shard: ShardId,
        epoch: Epoch,
        after: Sequence,
        credit: Credit,
    ) -> Result<Self> {
        let log = spool.log(shard).filter(|log| log.epoch() == epoch);
        let log = log.ok_or_else(|| not_held(shard, epoch))?;
        let (first, last) = (log.first(), log.last());
        let retains_nothing = after == OLDEST && first > last && last > Sequence(0);
        let after = fetch_start(shard, first, last, after)?;
        let stable = log.stable();
        // At most half of the credit, so that the next read overlaps the previous transfer.
        let (chunk_bytes, memory) = ((credit.bytes / 2).min(CHUNK_BYTES), credit.memory);
        let grant = memory.hold(0);
        let is_feed = false;
        Ok(Self { log, epoch, after, stable, chunk_bytes, memory, grant, retains_nothing, is_feed })
    }

    pub(super) fn for_feed(self, is_feed: bool) -> Self {
        Self { is_feed, ..self }
    }

    fn check_epoch(&self) -> Result<()> {
        if self.log.epoch() == self.epoch && !self.log.closed() {
            return Ok(());
        }
        Err(not_held(self.log.shard(), self.epoch))
    }
}

/// The sequence after which a fetch begins that asks for `after`, from a log of `first` to
/// `last`.
pub(crate) fn fetch_start(
    shard: ShardId,
    first: Sequence,
    last: Sequence,
    after: Sequence,
) -> Result<Sequence> {
    let after = if after == OLDEST { Sequence(first.0 - 1) } else { after };
    if after.next() < first {
        let next = after.next();
        let why = format!(
            "sequence {next} of shard {shard} is no longer retained; the oldest is {first}"
        );
        return Err(Error::new(ErrorKind::Gone, why));
    }
    if after > last {
        let why = format!(
            "shard {shard} has no sequence {after}: its spool ends at {last}; start from \
             earliest or latest"
        );
        return Err(Error::new(ErrorKind::Gone, why));
    }
    Ok(after)
}

/// Sends an owner's log to one copy, including batches that are not stable yet, and the stable
/// mark whenever it moves.
#[derive(Debug)]
pub(super) struct CopySender {
    log: Arc<ShardLog>,
    epoch: Epoch,
    after: Sequence,
    stable: MarkWatch,
    appended: MarkWatch,
    chunk_bytes: usize,
    node: NodeId,
    connection: u64,
    /// What remains to be sent of the key index.
    missing: MissingRows,
}

/// Rows of the key index that a copy lacks.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum MissingRows {
    Nothing,
    /// All after this key.
    After(Bytes),
    /// Those of these keys.
    Keys(Vec<Bytes>),
}

impl CopySender {
    /// For a copy that has everything up to `after`.
    pub(super) fn open(
        log: Arc<ShardLog>,
        epoch: Epoch,
        copy: &CopyOpen,
        after: Sequence,
        credit_bytes: u64,
    ) -> Result<Self> {
        let node = NodeId(copy.node);
        let connection = log.copy_opened((node, copy.run), after, epoch)?;
        let (mut stable, appended) = (log.stable(), log.appended_mark());
        // Sent at once, because the mark may never move again, and a copy that has restarted does
        // not know which of its batches are stable.
        stable.unsee();
        let chunk_bytes = usize::try_from(credit_bytes / 2).unwrap_or(usize::MAX);
        let missing = MissingRows::Nothing;
        Ok(Self { log, epoch, after, stable, appended, chunk_bytes, node, connection, missing })
    }

    /// Also sends these rows. If the copy lacks a part of the index and this node has all of it,
    /// the copy does not get in sync before it has received them.
    pub(super) fn with_missing(mut self, missing: MissingRows) -> Self {
        if matches!(missing, MissingRows::After(_)) && self.log.knows_all() {
            self.log.copy_lacks(self.node, self.connection, true);
        }
        self.missing = missing;
        self
    }

    /// The next index rows to send, if any are missing and can be sent at present.
    fn index_rows(&mut self) -> Result<Option<IndexRows>> {
        let page = match &self.missing {
            MissingRows::Nothing => None,
            MissingRows::After(after) => self.log.index_rows(after, PAGE_BYTES)?,
            // Sent earlier, they would have to wait at the copy for the batches in between.
            MissingRows::Keys(_) if self.after < self.log.last() => None,
            MissingRows::Keys(keys) => self.log.rows_of(keys, PAGE_BYTES)?,
        };
        let Some(page) = page else { return Ok(None) };
        if matches!(self.missing, MissingRows::After(_)) {
            // The copy may have connected before this node's index was complete.
            self.log.copy_lacks(self.node, self.connection, true);
        }
        match &mut self.missing {
            MissingRows::After(after) if page.until == 0 => {
                *after = page.rows.last().map_or(&page.after, |row| &row.place).clone();
            }
            MissingRows::Keys(keys) if keys.len() > page.told as usize => {
                keys.drain(..page.told as usize);
            }
            MissingRows::Nothing | MissingRows::After(_) | MissingRows::Keys(_) => {
                self.missing = MissingRows::Nothing;
            }
        }
        Ok(Some(page))
    }
}

impl Drop for CopySender {
    fn drop(&mut self) {
        self.log.copy_closed(self.node, self.connection);
    }
}

#[async_trait]
impl Fetch for LocalFetch {
    async fn next(&mut self) -> Result<Fetched> {
        loop {
            self.check_epoch()?;
            let stable = self.stable.see();
            self.grant.resize(0);
            let bytes = self.memory.room(1, self.chunk_bytes);
            let frames = self.log.read(self.after, usize::try_from(bytes).unwrap_or(usize::MAX))?;
            self.after = frames.last().map_or(self.after, Frame::last);
            if self.is_feed {
                self.log.followed(self.after);
            }
            if !frames.is_empty() {
                self.retains_nothing = false;
                self.grant.resize(frames.iter().map(|frame| frame.bytes().len() as u64).sum());
                return Ok(Fetched { frames, stable, index: None });
            }
            if std::mem::take(&mut self.retains_nothing) {
                return Ok(Fetched { frames, stable: self.after, index: None });
            }
            if self.stable.moved().await.is_err() {
                return Err(not_held(self.log.shard(), self.epoch));
            }
        }
    }

    fn acknowledge(&mut self, _upto: Sequence) {}
}

#[async_trait]
impl Outbound for LocalFetch {
    async fn next(&mut self, room: bool) -> Result<Fetched> {
        if room { Fetch::next(self).await } else { std::future::pending().await }
    }

    fn acked(&self, _upto: Sequence) {}

    fn indexed(&self) {}
}

#[async_trait]
impl Outbound for CopySender {
    async fn next(&mut self, room: bool) -> Result<Fetched> {
        loop {
            // A delayed connection of a process that has ended may have replaced this one. The
            // copy must connect again, or its acknowledgements are ignored.
            let is_current = self.log.copy_counts(self.node, self.connection);
            if !self.log.owned_under(self.epoch) || !is_current {
                return Err(not_held(self.log.shard(), self.epoch));
            }
            let stable_moved = self.stable.has_moved();
            let stable = self.stable.see();
            self.appended.see();
            let (frames, index) = if room {
                let frames = self.log.read_appended(self.after, self.chunk_bytes)?;
                (frames, self.index_rows()?)
            } else {
                (Vec::new(), None)
            };
            if let Some(last) = frames.last() {
                self.after = last.last();
            }
            if stable_moved || !frames.is_empty() || index.is_some() {
                return Ok(Fetched { frames, stable, index });
            }
            let moved = tokio::select! {
                moved = self.stable.moved() => {
                    self.stable.unsee();
                    moved
                }
                moved = self.appended.moved(), if room => moved,
            };
            moved.map_err(|_| not_held(self.log.shard(), self.epoch))?;
        }
    }

    fn acked(&self, upto: Sequence) {
        self.log.copy_acked(self.node, self.connection, upto);
    }

    fn indexed(&self) {
        self.log.copy_lacks(self.node, self.connection, false);
    }
}

pub(super) fn not_held(shard: ShardId, epoch: Epoch) -> Error {
    let why = format!("this node has no log of shard {shard} under epoch {epoch}; ask its owner");
    Error::new(ErrorKind::Unavailable, why)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::Path;
    use std::time::Duration;

    use tidegate_connectors::kit::OwnedTask;
    use tidegate_proto::v1::{Operation, Progress};
    use tidegate_proto::{BatchBuilder, Codec, Draft, Frame, Stamp};
    use tidegate_raft_store::Stop;

    use super::*;
    use crate::log::spool::SpoolOptions;

    const EPOCH: Epoch = Epoch(1);

    /// An empty log that this node owns.
    fn owned(folder: &Path) -> (Arc<Spool>, Arc<ShardLog>) {
        let options = SpoolOptions { dir: folder.to_owned(), recent_bytes: 0, disk_free_bytes: 0 };
        let spool = Spool::open(options, Stop::Process).unwrap();
        let log = spool.begin(ShardId::default(), EPOCH, Sequence(1), Progress::default()).unwrap();
        log.take_over(EPOCH, (log.next(), Progress::default()), BTreeSet::new()).unwrap();
        (spool, log)
    }

    fn append(log: &ShardLog, first: u64) {
        append_unrecorded(log, first);
        log.set_stable(Sequence(first));
    }

    fn append_unrecorded(log: &ShardLog, first: u64) {
        let mut out = BatchBuilder::default();
        out.push(&Draft {
            operation: Operation::Delete,
            collection: "c",
            key: b"k",
            document: None,
            before: None,
            committed_ms: 0,
        });
        let stamp = Stamp { epoch: EPOCH, first: Sequence(first), ..Stamp::default() };
        log.append(&out.encode(stamp, Codec::None), &Progress::default(), None).unwrap();
    }

    #[tokio::test]
    async fn a_copy_that_lacks_nothing_receives_the_stable_mark_at_once() {
        let dir = tempfile::tempdir().unwrap();
        let (_spool, log) = owned(dir.path());
        append(&log, 1);
        append(&log, 2);
        let copy = CopyOpen { node: 7, run: 1, ..CopyOpen::default() };
        let mut sender = CopySender::open(log, EPOCH, &copy, Sequence(2), 1 << 20).unwrap();
        let sent = tokio::time::timeout(Duration::from_secs(5), Outbound::next(&mut sender, true));
        let sent = sent.await.expect("it waits, though nothing will happen").unwrap();
        assert_eq!((sent.frames.len(), sent.stable), (0, Sequence(2)));
    }

    #[tokio::test]
    async fn a_checkpoint_is_awaited_only_by_a_feed_that_has_caught_up() {
        let dir = tempfile::tempdir().unwrap();
        let (spool, log) = owned(dir.path());
        let _syncing = OwnedTask::spawn(Arc::clone(&spool).keep_synced());
        let open = |is_feed| {
            let credit = Credit { bytes: 1 << 20, memory: spool.memory().feeds.account() };
            let fetch = LocalFetch::open(&spool, log.shard(), EPOCH, Sequence(0), credit);
            fetch.unwrap().for_feed(is_feed)
        };
        append(&log, 1);
        append_unrecorded(&log, 2);
        append_unrecorded(&log, 3);
        log.safe().reached(Sequence(3)).await.unwrap();
        Fetch::next(&mut open(false)).await.unwrap();
        assert!(!log.is_awaited(), "a writer can wait for the tick");

        let mut feed = open(true);
        Fetch::next(&mut feed).await.unwrap();
        assert!(log.is_awaited());
        log.set_stable(Sequence(2));
        assert!(!log.is_awaited(), "the feed is behind, or gone");
        Fetch::next(&mut feed).await.unwrap();
        assert!(log.is_awaited());
        log.set_stable(Sequence(3));
        Fetch::next(&mut feed).await.unwrap();
        assert!(!log.is_awaited(), "nothing is left to record");
    }

    #[tokio::test]
    async fn a_fetch_of_the_oldest_returns_at_once_if_nothing_is_retained() {
        let dir = tempfile::tempdir().unwrap();
        let (spool, log) = owned(dir.path());
        let shard = log.shard();
        append(&log, 1);
        append(&log, 2);
        let credit = || Credit { bytes: 1 << 20, memory: spool.memory().feeds.account() };
        let oldest = || LocalFetch::open(&spool, shard, EPOCH, OLDEST, credit()).unwrap();
        assert_eq!(Fetch::next(&mut oldest()).await.unwrap().frames.len(), 2);

        log.truncate_front(Sequence(2)).unwrap();
        let mut fetch = oldest();
        let fetched = Fetch::next(&mut fetch).await.unwrap();
        assert_eq!((fetched.frames.len(), fetched.stable), (0, Sequence(2)));
        append(&log, 3);
        let next = Fetch::next(&mut fetch).await.unwrap();
        assert_eq!(next.frames.first().map(Frame::first), Some(Sequence(3)));
    }
}
