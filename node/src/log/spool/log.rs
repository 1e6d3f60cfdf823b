//! One shard's log.

mod deletes;
mod fill;
mod index;
mod log_state;
mod mark_watch;
mod marks;
mod novelty;
mod read;
pub(super) mod recent;
mod repair;
mod rows;
mod touched;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use rocksdb::WriteBatch;
use tidegate_connectors::error::{Error, ErrorKind, Result};
use tidegate_proto::v1::{Progress, ShardId};
use tidegate_proto::{BatchBuilder, Epoch, Frame, NodeId, Sequence};
use tokio::sync::{Notify, watch};

use crate::log::spool::keys::Key;
use crate::log::spool::log::fill::{IndexFill, completed};
use crate::log::spool::log::index::Index;
use crate::log::spool::log::recent::Recent;
use crate::log::spool::log::repair::IndexRepair;
use crate::log::spool::store::Spool;

pub use deletes::DeleteScan;
pub(super) use fill::drop_index;
pub use index::{Keeps, Kept};
pub use log_state::AHEAD_MAX;
pub(crate) use log_state::{Head, LogState, Marks, Piece, Refusal};
pub use mark_watch::MarkWatch;
pub use rows::Gone;

/// Where a log ends, and where its next reader continues.
#[derive(Clone, Debug, PartialEq)]
pub struct Tail {
    /// The owner's epoch at the last append.
    pub epoch: Epoch,
    /// The next change's sequence.
    pub next: Sequence,
    /// How far the shard is in its source.
    pub progress: Progress,
}

/// What the owner encoded a batch from.
#[derive(Clone, Copy, Debug)]
pub struct Gathered<'a> {
    /// The changes.
    pub out: &'a BatchBuilder,
    /// The progress that the batch carries.
    pub progress: &'a Progress,
    /// Whether to record their keys as touched.
    pub touch: bool,
}

/// An encoded batch, with what it was encoded from where that is at hand.
#[derive(Clone, Copy, Debug)]
struct EncodedBatch<'a> {
    frame: &'a Frame,
    gathered: Option<Gathered<'a>>,
}

/// A shard's batches, in order, from the oldest retained.
///
/// ```text
///   retained: first ............ stable ........... safe ............ next
///              seen by everyone         on all copies    only here
/// ```
///
/// If no other copy is in sync, a change is safe once it is on disk, and stable once it
/// is recorded as captured. Otherwise it is safe once all copies in sync have it, and
/// stable at once, unless it is more than [`AHEAD_MAX`] ahead of what is recorded.
#[derive(Debug)]
pub struct ShardLog {
    spool: Weak<Spool>,
    shard: ShardId,
    inner: Mutex<Inner>,
    appended: watch::Sender<Sequence>,
    synced: watch::Sender<Sequence>,
    safe: watch::Sender<Sequence>,
    stable: watch::Sender<Sequence>,
    /// See [`ShardLog::stirred`].
    stirred: Notify,
}

#[derive(Debug)]
struct Inner {
    log_state: LogState,
    recent: Recent,
    /// Bytes appended since this process opened the log.
    appended_bytes: u64,
    /// The key index, if one is kept.
    index: Option<Index>,
    /// The index also records which change set each key last.
    novelty: bool,
    /// On a copy that started without all rows of the index: their transfer.
    fill: Option<IndexFill>,
    /// On a copy whose index has unknown keys: their repair.
    repair: Option<IndexRepair>,
    /// The sequence that the foremost feed of this node reads next; 0 for none.
    wanted: Sequence,
    /// False if the spool is known to have no [`DeleteScan`] of this log.
    may_have_scan: bool,
}

impl ShardLog {
    pub(super) fn new(spool: Weak<Spool>, shard: ShardId, head: Head, recent: Recent) -> Self {
        let log_state = LogState::new(head);
        let marks = log_state.marks();
        let inner = Inner {
            log_state,
            recent,
            appended_bytes: 0,
            index: None,
            novelty: false,
            fill: None,
            repair: None,
            wanted: Sequence(0),
            may_have_scan: true,
        };
        Self {
            spool,
            shard,
            appended: watch::Sender::new(marks.appended),
            synced: watch::Sender::new(marks.synced),
            safe: watch::Sender::new(marks.safe),
            stable: watch::Sender::new(marks.stable),
            inner: Mutex::new(inner),
            stirred: Notify::new(),
        }
    }

    /// The shard whose log this is.
    #[must_use]
    pub fn shard(&self) -> ShardId {
        self.shard
    }

    /// Where the log ends.
    #[must_use]
    pub fn tail(&self) -> Tail {
        let inner = self.inner();
        let head = inner.log_state.head();
        Tail { epoch: head.epoch, next: head.next, progress: head.progress.clone() }
    }

    /// The next change's sequence.
    #[must_use]
    pub fn next(&self) -> Sequence {
        self.inner().log_state.head().next
    }

    /// The last sequence assigned; before the first change, the one before it.
    #[must_use]
    pub fn last(&self) -> Sequence {
        Sequence(self.next().0 - 1)
    }

    /// The oldest sequence retained; the next one if there is none.
    #[must_use]
    pub fn first(&self) -> Sequence {
        self.inner().log_state.head().first
    }

    /// Bytes appended since this process opened the log.
    #[must_use]
    pub fn appended_bytes(&self) -> u64 {
        self.inner().appended_bytes
    }

    /// Appends a batch that the owner has just encoded from `gathered`. It is not yet on
    /// disk when this returns: see [`ShardLog::synced`]. The batch must follow the last
    /// without a hole; an owner of an older epoch is refused.
    pub fn append(
        &self,
        frame: &Frame,
        delta: &Progress,
        gathered: Option<Gathered<'_>>,
    ) -> Result<()> {
        let spool = self.spool()?;
        spool.check_room()?;
        let mut inner = self.inner();
        let head = inner.log_state.with(piece(frame), delta).map_err(|why| self.refused(why))?;
        self.commit(&spool, &mut inner, head, EncodedBatch { frame, gathered })
    }

    /// Appends a batch that the owner of epoch `under` sent to this copy. It is not yet
    /// on disk when this returns. Refused if it would leave a hole, and if this node
    /// follows another owner or is the owner.
    pub fn append_copy(&self, frame: &Frame, under: Epoch) -> Result<()> {
        let spool = self.spool()?;
        spool.check_room()?;
        let mut inner = self.inner();
        let head = inner.log_state.with_copied(piece(frame), under);
        let head = head.map_err(|why| match why {
            Refusal::Hole => self.hole(inner.log_state.head().next, frame.first()),
            Refusal::Fenced | Refusal::Seen(_) => self.refused(why),
        })?;
        self.commit(&spool, &mut inner, head, EncodedBatch { frame, gathered: None })
    }

    /// Writes a batch together with the head after it.
    fn commit(
        &self,
        spool: &Spool,
        inner: &mut Inner,
        head: Head,
        batch: EncodedBatch<'_>,
    ) -> Result<()> {
        let EncodedBatch { frame, gathered } = batch;
        let mut write = WriteBatch::default();
        if let Some(Gathered { out, touch: true, .. }) = gathered {
            for pending in out.pending() {
                write.put(Key::Touched(self.shard, pending.collection, pending.key).encode(), []);
            }
        }
        if frame.count() > 0 {
            write.put(Key::Frame(self.shard, frame.first()).encode(), frame.bytes());
        }
        write.put(Key::Head(self.shard).encode(), head.encode());
        let index = match inner.index {
            Some(index) => {
                let index = index.with(self.shard, inner.novelty, batch, &mut write)?;
                Some(completed(self.shard, index, inner.fill.as_ref(), &mut write))
            }
            None => None,
        };
        spool.write(write)?;
        inner.index = index;
        inner.log_state.appended(head);
        inner.appended_bytes += frame.bytes().len() as u64;
        if frame.count() > 0 {
            inner.recent.remember(frame.clone());
        }
        self.publish(inner);
        if inner.log_state.copies().any_seen() {
            self.stirred.notify_one();
        }
        spool.unsynced.add(self.shard);
        // The batch is written even if this fails.
        self.repair_index(spool, inner)
    }

    /// Makes this node the owner under `epoch`, with the source read up to `progress` and
    /// `others` recorded as in sync. Older owners are refused from then on. Fails if the
    /// log does not end at `next`: the previous reader was still running, and what it
    /// appended would be read a second time.
    pub fn take_over(
        &self,
        epoch: Epoch,
        (next, progress): (Sequence, Progress),
        others: BTreeSet<NodeId>,
    ) -> Result<()> {
        let spool = self.spool()?;
        let mut inner = self.inner();
        let head = inner.log_state.taken_over(epoch, next, progress);
        let head = head.map_err(|why| self.refused(why))?;
        let mut batch = WriteBatch::default();
        batch.put(Key::Head(self.shard).encode(), head.encode());
        spool.write(batch)?;
        inner.log_state.take_over(head, others);
        inner.repair = None;
        self.publish(&inner);
        Ok(())
    }

    /// Makes this log a copy of the log that the owner of `epoch` has: drops everything
    /// after `keep`, which the owner named when this log ended at `at`. Fails if this node
    /// knows a newer owner, or if what would be dropped is stable; as unavailable if the
    /// log no longer ends at `at`: the owner must be asked again.
    pub fn follow(&self, epoch: Epoch, (at, keep): (Sequence, Sequence)) -> Result<()> {
        let spool = self.spool()?;
        let mut inner = self.inner();
        let head = inner.log_state.following(epoch, at, keep).map_err(|why| self.refused(why))?;
        let mut batch = WriteBatch::default();
        let cut = head.next < inner.log_state.head().next;
        let fill = IndexFill::stored(&spool, self.shard)?;
        if fill.is_some_and(|it| cut || it.epoch() != epoch) {
            drop_index(self.shard, &mut batch);
            (inner.index, inner.fill) = (None, None);
        } else if cut {
            inner.index = self.cut_index(&spool, keep, &mut batch)?;
        }
        if cut {
            let (_, end) = Key::all_frames(self.shard);
            batch.delete_range(Key::Frame(self.shard, keep.next()).encode(), end);
        }
        batch.put(Key::Head(self.shard).encode(), head.encode());
        spool.write(batch)?;
        if cut {
            inner.recent.forget_after(keep);
        }
        inner.log_state.follow(head);
        if cut {
            // More keys are unknown than the owner was asked for.
            inner.repair = None;
        }
        self.publish(&inner);
        Ok(())
    }

    /// Where the log begins and ends, read at one moment.
    pub(crate) fn head(&self) -> Head {
        self.inner().log_state.head().clone()
    }

    /// The epoch under which the log was created.
    #[must_use]
    pub fn made(&self) -> Epoch {
        self.inner().log_state.head().made
    }

    /// Whether this node owns the shard under `epoch`.
    #[must_use]
    pub fn owned_under(&self, epoch: Epoch) -> bool {
        self.inner().log_state.owned_under(epoch)
    }

    fn refused(&self, refusal: Refusal) -> Error {
        let shard = self.shard;
        match refusal {
            Refusal::Fenced => {
                let why = format!("shard {shard} has another owner");
                Error::new(ErrorKind::Fenced, why)
            }
            Refusal::Hole => {
                let why = format!("the log of shard {shard} does not end where expected");
                Error::new(ErrorKind::Unavailable, why)
            }
            Refusal::Seen(upto) => {
                let why = format!(
                    "the owner of shard {shard} lacks changes up to {upto} that sinks and feeds \
                     may already have; check `tidegate shard show` before you continue"
                );
                Error::new(ErrorKind::Corrupt, why)
            }
        }
    }

    fn hole(&self, next: Sequence, first: Sequence) -> Error {
        let shard = self.shard;
        let why = format!("the owner of shard {shard} sent {first} to a copy that needs {next}");
        Error::new(ErrorKind::Unavailable, why)
    }

    /// The owner's epoch.
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        self.inner().log_state.head().epoch
    }

    /// Records that the source was read further without finding a change. Durable with
    /// the next append at the latest.
    pub fn advance(&self, delta: &Progress) -> Result<()> {
        let spool = self.spool()?;
        let mut inner = self.inner();
        inner.log_state.advance(delta);
        let mut batch = WriteBatch::default();
        batch.put(Key::Head(self.shard).encode(), inner.log_state.head().encode());
        spool.write(batch)
    }

    /// Marks the log as removed, and wakes those who wait for stable batches.
    pub(super) fn close(&self) {
        self.inner().log_state.close();
        self.stable.send_modify(|_| {});
    }

    /// Whether the log was removed from the spool.
    #[must_use]
    pub fn closed(&self) -> bool {
        self.inner().log_state.closed()
    }

    fn spool(&self) -> Result<Arc<Spool>> {
        let gone = || Error::new(ErrorKind::Fenced, "the spool of this node is closed");
        self.spool.upgrade().ok_or_else(gone)
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn piece(frame: &Frame) -> Piece {
    Piece { epoch: frame.epoch(), first: frame.first(), count: frame.count() }
}
