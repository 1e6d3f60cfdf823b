//! The key index of a shard: one row per key, computed from the shard's log.
//!
//! Kept for sources that compute a change from what was captured before, and to find deleted
//! keys when rows are read again. It is written together with each batch, on the owner and on
//! every copy, so a new owner finds it up to date with its log. It records what it may lack:
//!
//! ```text
//!   a log that began after sequence 1      not whole: keys may be missing,
//!                                          until the owner has sent them
//!   a log whose end was cut off            not exact: keys that changed in the
//!                                          part cut off are marked as unknown
//! ```

use rocksdb::WriteBatch;
use tidegate_connectors::error::{Error, ErrorKind, Result};
use tidegate_connectors::sources::Known;
use tidegate_proto::v1::{Change, ChangeBatch, Operation, Progress, ShardId};
use tidegate_proto::{Frame, Pending, Sequence};

use super::fill::{IndexFill, completed, drop_index};
use super::log_state::Fingerprint;
use super::rows::{write_document, write_round};
use super::{EncodedBatch, Gathered, Inner, Refusal, ShardLog};
use crate::log::spool::keys::Key;
use crate::log::spool::store::Spool;

const VERSION: u8 = 1;
/// Values of the flags in a stored index; 0 is no.
const YES: u8 = 1;
/// No, but what is missing is known or on its way.
const NOT_YET: u8 = 2;
/// The round of changes before the first batch that carries its round.
const UNKNOWN_ROUND: u32 = u32::MAX;
/// Bytes of batches added to an index per write.
const FOLD_BYTES: usize = 4 << 20;

/// What is kept of each key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kept {
    /// Its last document.
    Documents,
    /// The round in which it last occurred, in the stream or in the rows: a key that does not
    /// occur in a later round was deleted.
    Rounds,
}

/// What an index keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Keeps {
    /// What it keeps of each key.
    pub kept: Kept,
    /// Also each key's last change and the hash of its content, for [`ShardLog::told`].
    pub novelty: bool,
    /// The shard continues another one, whose keys are not in its log.
    pub continues: bool,
}

/// What an index covers, and what it may lack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Index {
    /// All changes up to here are in the index.
    pub(super) upto: Sequence,
    pub(super) known: Known,
    /// Not exact, but all unknown keys are listed in the spool.
    pub(super) listed: bool,
    /// Not whole, but the missing rows are on their way: see [`IndexFill`].
    pub(super) filling: bool,
    pub(super) kept: Kept,
    /// The snapshot's round at `upto`.
    round: u32,
}

impl Index {
    /// The index after one more batch, whose rows go into `write`. `novelty` is that of
    /// [`Keeps`].
    pub(super) fn with(
        mut self,
        shard: ShardId,
        novelty: bool,
        batch: EncodedBatch<'_>,
        write: &mut WriteBatch,
    ) -> Result<Self> {
        let EncodedBatch { frame, gathered } = batch;
        if frame.count() == 0 {
            return Ok(self);
        }
        let mut rows = RowWriter { shard, row: Vec::new(), write: &mut *write };
        let sequences = (frame.first().0..).map(|sequence| novelty.then_some(Sequence(sequence)));
        if let Some(Gathered { out, progress, .. }) = gathered {
            self.round = round_of(self.round, Some(progress));
            for (change, sequence) in out.pending().zip(sequences) {
                rows.put(self, change, sequence);
            }
        } else {
            let batch = frame.decode()?;
            self.round = round_of(self.round, batch.progress.as_ref());
            for (change, sequence) in batch.changes.iter().zip(sequences) {
                rows.put(self, resolve(&batch, change)?, sequence);
            }
        }
        self.upto = frame.last();
        write.put(Key::Index(shard).encode(), self.encode());
        Ok(self)
    }

    /// The index once no key is missing any longer.
    pub(super) fn made_whole(mut self) -> Self {
        (self.known.whole, self.filling) = (true, false);
        self
    }

    pub(super) fn encode(self) -> Vec<u8> {
        // Versions that do not know `NOT_YET` write 0.
        let flag = |yes: bool, not_yet: bool| if yes { YES } else { u8::from(not_yet) * NOT_YET };
        let whole = flag(self.known.whole, self.filling);
        let mut out = vec![VERSION, whole, flag(self.known.exact, self.listed)];
        out.extend_from_slice(&self.upto.0.to_be_bytes());
        if self.kept == Kept::Rounds {
            out.extend_from_slice(&self.round.to_be_bytes());
        }
        out
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (flags, rest) = bytes.strip_prefix(&[VERSION])?.split_first_chunk::<2>()?;
        let (upto, round) = rest.split_first_chunk::<8>()?;
        let upto = Sequence(u64::from_be_bytes(*upto));
        let known = Known { whole: flags[0] == YES, exact: flags[1] == YES };
        let (filling, listed) = (flags[0] == NOT_YET, flags[1] == NOT_YET);
        let (kept, round) = match round {
            [] => (Kept::Documents, UNKNOWN_ROUND),
            round => (Kept::Rounds, u32::from_be_bytes(round.try_into().ok()?)),
        };
        Some(Self { upto, known, listed, filling, kept, round })
    }

    /// The index before the first batch.
    fn empty(keeps: Keeps) -> Self {
        let known = Known { whole: !keeps.continues, exact: true };
        let (upto, kept) = (Sequence(0), keeps.kept);
        Self { upto, known, listed: false, filling: false, kept, round: UNKNOWN_ROUND }
    }
}

/// Adds an index's rows to a write.
struct RowWriter<'a> {
    shard: ShardId,
    /// Used for one row after the other.
    row: Vec<u8>,
    write: &'a mut WriteBatch,
}

impl RowWriter<'_> {
    /// Stores or deletes the row of a change's key; with `sequence`, the row holds that, too.
    fn put(&mut self, index: Index, change: Pending<'_>, sequence: Option<Sequence>) {
        if !change.operation.is_of_key() {
            return;
        }
        let row_key = Key::Last(self.shard, change.collection, change.key).encode();
        if change.operation == Operation::Delete {
            return self.write.delete(row_key);
        }
        let row = &mut self.row;
        match index.kept {
            Kept::Rounds => write_round(index.round, sequence, change.content_hash, row),
            Kept::Documents if change.operation == Operation::Untransformed => row.clear(),
            Kept::Documents => write_document(sequence, change.dictionary, change.document, row),
        }
        self.write.put(row_key, row);
    }
}

/// The round after a batch with the progress `moved`, if it was `round` before.
fn round_of(round: u32, moved: Option<&Progress>) -> u32 {
    match moved {
        Some(moved) if moved.whole => moved.round,
        Some(moved) if moved.round > 0 && (round == UNKNOWN_ROUND || moved.round > round) => {
            moved.round
        }
        Some(_) | None => round,
    }
}

/// A change of a batch, with the names and dictionary that it refers to.
fn resolve<'a>(batch: &'a ChangeBatch, change: &'a Change) -> Result<Pending<'a>> {
    let dictionary = match change.document.is_empty() {
        true => &[],
        false => &batch.dictionary(change.dictionary)?[..],
    };
    Ok(Pending {
        operation: change.operation(),
        collection: batch.collection(change)?,
        key: &change.key,
        dictionary,
        document: &change.document,
        content_hash: &change.content_hash,
    })
}

/// Marks all keys in a batch as unknown.
fn mark_unknown(shard: ShardId, frame: &Frame, write: &mut WriteBatch) -> Result<()> {
    let batch = frame.decode()?;
    for change in batch.changes.iter().filter(|it| it.operation().is_of_key()) {
        let change = resolve(&batch, change)?;
        write.put(Key::Last(shard, change.collection, change.key).encode(), []);
        write.put(Key::Unknown(shard, change.collection, change.key).encode(), []);
    }
    Ok(())
}

pub(super) fn damaged() -> Error {
    Error::new(ErrorKind::Corrupt, "the key index in the spool is damaged")
}

impl Inner {
    /// Whether `index` covers the whole log and contains no rows of a previous owner.
    fn is_current(&self, index: Index) -> bool {
        let fill = self.fill.as_ref().filter(|_| !index.known.whole);
        let follows = fill.is_none_or(|it| self.log_state.follows(it.epoch()));
        follows && index.upto.next() >= self.log_state.head().next
    }
}

impl ShardLog {
    /// Keeps a key index from now on. First adds the batches that are in the log already.
    pub fn keep_index(&self, keeps: Keeps) -> Result<()> {
        let spool = self.spool()?;
        let fingerprint = {
            let mut inner = self.inner();
            inner.novelty = keeps.novelty;
            if inner.index.is_some_and(|index| inner.is_current(index)) {
                return Ok(());
            }
            inner.log_state.fingerprint()
        };
        let (stored, mut fill) = self.stored_index(&spool)?;
        let mut drops = stored.is_none();
        let mut index = stored.unwrap_or_else(|| Index::empty(keeps));
        loop {
            let mut write = WriteBatch::default();
            let first = self.first();
            if index.upto.next() < first {
                // Changes after `upto` are no longer retained, or were never here, so any row
                // may be out of date.
                (drops, fill) = (true, None);
                let known = Known { whole: false, exact: true };
                index = Index { upto: Sequence(first.0 - 1), known, ..Index::empty(keeps) };
            }
            if drops {
                drop_index(self.shard, &mut write);
            }
            let frames = match self.read_appended(index.upto, FOLD_BYTES) {
                Err(error) if error.kind() == ErrorKind::Gone => continue,
                frames => frames?,
            };
            for frame in &frames {
                let batch = EncodedBatch { frame, gathered: None };
                index = index.with(self.shard, keeps.novelty, batch, &mut write)?;
            }
            index = completed(self.shard, index, fill.as_ref(), &mut write);
            if self.install_index(index, fill.as_ref(), fingerprint, write)? {
                return Ok(());
            }
            drops = false;
        }
    }

    /// Writes an index, and uses it from now on if it covers the whole log; returns whether it
    /// does. Fails if the log has changed hands since `fingerprint` was taken.
    fn install_index(
        &self,
        index: Index,
        fill: Option<&IndexFill>,
        fingerprint: Fingerprint,
        mut write: WriteBatch,
    ) -> Result<bool> {
        let mut inner = self.inner();
        if inner.log_state.fingerprint() != fingerprint {
            let why = format!("shard {} changed hands while its keys were indexed", self.shard);
            return Err(Error::new(ErrorKind::Unavailable, why));
        }
        write.put(Key::Index(self.shard).encode(), index.encode());
        self.spool()?.write(write)?;
        let complete = index.upto.next() >= inner.log_state.head().next;
        if complete {
            (inner.index, inner.fill) = (Some(index), fill.cloned());
            // A copy may be waiting for these rows.
            self.appended.send_modify(|_| {});
        }
        Ok(complete)
    }

    /// The index in the spool. Ignores one that is filled with rows of a previous owner: they
    /// may be ahead of this log.
    fn stored_index(&self, spool: &Spool) -> Result<(Option<Index>, Option<IndexFill>)> {
        let fill = IndexFill::stored(spool, self.shard)?;
        let stored = spool.db.get(Key::Index(self.shard).encode());
        let stored = stored.map_err(|error| damaged().because(error))?;
        let index = stored.map(|bytes| Index::decode(&bytes).ok_or_else(damaged)).transpose()?;
        let follows = |it: &IndexFill| {
            index.is_some_and(|index| index.filling) && self.inner().log_state.follows(it.epoch())
        };
        if fill.as_ref().is_some_and(|it| !follows(it)) {
            return Ok((None, None));
        }
        Ok((index, fill))
    }

    /// Undoes the changes after `keep`: marks their keys as unknown.
    pub(super) fn cut_index(
        &self,
        spool: &Spool,
        keep: Sequence,
        write: &mut WriteBatch,
    ) -> Result<Option<Index>> {
        let shard = self.shard;
        let stored = spool.db.get(Key::Index(shard).encode());
        let Some(stored) = stored.map_err(|error| damaged().because(error))? else {
            return Ok(None);
        };
        let mut index = Index::decode(&stored).ok_or_else(damaged)?;
        let mut at = keep;
        while at < index.upto {
            let frames = spool.frames(shard, at.next(), Sequence(u64::MAX), FOLD_BYTES)?;
            let Some(last) = frames.last() else { break };
            at = last.last();
            for frame in &frames {
                mark_unknown(shard, frame, write)?;
            }
            // Keys that an older version marked as unknown are not listed.
            index.listed |= index.known.exact;
            index.known.exact = false;
        }
        index.upto = index.upto.min(keep);
        write.put(Key::Index(shard).encode(), index.encode());
        // One that does not cover the log continues in `keep_index`.
        Ok((index.upto == keep).then_some(index))
    }

    /// Whether the key index is whole and exact; neither if none is kept.
    pub fn known(&self) -> Known {
        let nothing = Known { whole: false, exact: false };
        self.inner().index.map_or(nothing, |index| index.known)
    }

    /// Declares the key index whole and exact. Fails unless this node owns the shard.
    pub fn settle_index(&self) -> Result<()> {
        let spool = self.spool()?;
        let mut inner = self.inner();
        let Some(mut index) = inner.index else { return Ok(()) };
        if !inner.log_state.owned() {
            return Err(self.refused(Refusal::Fenced));
        }
        index.known = Known { whole: true, exact: true };
        (index.listed, index.filling) = (false, false);
        let mut write = WriteBatch::default();
        write.put(Key::Index(self.shard).encode(), index.encode());
        let (from, end) = Key::all_unknown(self.shard);
        write.delete_range(from, end);
        spool.write(write)?;
        inner.index = Some(index);
        self.appended.send_modify(|_| {});
        Ok(())
    }
}

#[cfg(test)]
#[path = "index/tests.rs"]
pub(super) mod tests;
