//! Merges the stream and the snapshot of one shard into its log.
//!
//! Does not wait, and reads neither sources nor the cluster: the reader hands over batches and
//! pages, and whatever may pass is appended.

mod carry;
mod pending;
mod tally;

use std::sync::Arc;

use bytes::Bytes;
use tidegate_connectors::delivery::Added;
use tidegate_connectors::error::Result;
use tidegate_connectors::sources::Read;
use tidegate_proto::v1::{Operation, Progress, RewindProgress, Scope, SnapshotState};
use tidegate_proto::{BatchBuilder, Codec, Epoch, Sequence, Stamp};
use tidegate_raft_store::absorb;

pub(crate) use self::carry::Carry;
pub(crate) use self::pending::Pending;
use crate::capture::restart::Restart;
use crate::capture::snapshot::rounds::covers;
use crate::capture::snapshot::sweep::Sweep;
use crate::capture::snapshot::waiting::{ReadPage, WaitingPages};
use crate::clock::{self, Hybrid};
use crate::log::spool::{Gathered, ShardLog};
use crate::telemetry;

/// The owner that the merge works for, and its snapshot.
pub(crate) struct Owner {
    /// The export's name, for its metrics.
    pub(crate) export: String,
    /// This owner's epoch.
    pub(crate) epoch: Epoch,
    /// The number of chunks of the snapshot.
    pub(crate) chunks: u32,
    /// The rows to capture.
    pub(crate) scope: Scope,
    /// The round that begins now; `None` if the current one continues.
    pub(crate) begins: Option<u32>,
    /// Delete the keys that the snapshot does not find.
    pub(crate) sweeps: bool,
    /// The version of the export's transforms, for what a sweep appends.
    pub(crate) transform: String,
    /// The only sinks that get the rows; none for all.
    pub(crate) lane: Vec<String>,
}

/// The merge of one shard under one owner.
///
/// A stream change always passes. A row passes once the stream has passed the moment at which the
/// row was read, and only if the stream has not brought its key since this merge began. Earlier
/// changes need not be remembered: the row was read later, from a store at least as new.
pub(crate) struct Merge {
    log: Arc<ShardLog>,
    clock: Arc<Hybrid>,
    owner: Owner,
    carry: Carry,
    pending: Pending,
    waiting: WaitingPages,
    sweep: Option<Sweep>,
    /// It keeps a tally.
    counts: bool,
}

impl Merge {
    /// Continues where the log ends. Only rows that are read from now on may be handed over: pages
    /// that an earlier merge had waiting must be read again.
    pub(crate) fn begin(restarted: Restart, owner: Owner, clock: Arc<Hybrid>) -> Result<Self> {
        let Restart { log, rewound, unrecorded } = restarted;
        log.forget_touched()?;
        let progress = log.tail().progress;
        let mut merge = Self {
            log,
            clock,
            owner,
            carry: Carry::new(progress, rewound),
            pending: Pending::default(),
            waiting: WaitingPages::default(),
            sweep: None,
            counts: false,
        };
        // The reader that appended these can no longer report them.
        merge.pending.push(merge.last(), unrecorded.whole());
        let begun = merge.owner.begins.map_or_else(Progress::default, |round| Progress {
            round,
            snapshot: SnapshotState::Running.into(),
            ..Progress::default()
        });
        let begun = merge.complete_if_done(begun)?;
        merge.advance(&begun)?;
        Ok(merge)
    }

    /// How far the shard is.
    pub(crate) fn progress(&self) -> &Progress {
        self.carry.progress()
    }

    /// Whether the snapshot is running: rows are still to come.
    pub(crate) fn in_snapshot(&self) -> bool {
        self.progress().snapshot() == SnapshotState::Running
    }

    /// The number of pages that wait for the stream.
    pub(crate) fn pages_waiting(&self) -> usize {
        self.waiting.len()
    }

    /// What is captured but not safe yet.
    pub(crate) fn pending(&self) -> &Pending {
        &self.pending
    }

    /// The last sequence of the log.
    pub(crate) fn last(&self) -> Sequence {
        self.log.last()
    }

    /// Appends what the stream brought, and remembers its keys while rows are to come. `marked` are
    /// the gaps whose marks are in it.
    pub(crate) fn take_stream(
        &mut self,
        out: &BatchBuilder,
        read: Read,
        marked: Vec<u64>,
    ) -> Result<()> {
        let Read { position: stream, ended, .. } = read;
        let delta = Progress { stream, ended, marked, ..Progress::default() };
        if out.is_empty() {
            return self.advance(&delta);
        }
        self.append(out, &delta, self.in_snapshot() && self.remembers_keys())
    }

    /// Appends letters of a rewind together with how far that is afterwards.
    pub(crate) fn take_rewound(&mut self, out: &BatchBuilder, now: RewindProgress) -> Result<()> {
        let delta = Progress { rewind: Some(now.into()), ..Progress::default() };
        if out.is_empty() { self.advance(&delta) } else { self.append(out, &delta, false) }
    }

    /// Whether pages are to come, whose rows give way to changes of their keys.
    pub(crate) fn awaits_pages(&self) -> bool {
        self.in_snapshot() && self.remembers_keys()
    }

    /// Whether to remember the keys that the stream brings while rows are read. A source without
    /// chunks uses the same marks itself.
    fn remembers_keys(&self) -> bool {
        !self.log.keeps_documents()
    }

    /// Continues at a position that an operator set, after the mark of its gap.
    pub(crate) fn jump_to(&mut self, mark: &BatchBuilder, position: Bytes, gap: u64) -> Result<()> {
        let delta = Progress { stream: position, position_set: gap, ..Progress::default() };
        self.append(mark, &delta, false)
    }

    /// Adds to the next report until when the source keeps what follows.
    pub(crate) fn kept_until(&mut self, kept_until_ms: i64) {
        self.pending.push(self.last(), Added { kept_until_ms, ..Added::default() });
    }

    /// The rows to capture.
    pub(crate) fn scope(&self) -> &Scope {
        &self.owner.scope
    }

    /// Records the version of the transforms that all rows of the index have passed, unless it is empty.
    pub(crate) fn indexed(&mut self, version: &str) -> Result<()> {
        if version.is_empty() || version == self.progress().transform {
            return Ok(());
        }
        self.advance(&Progress { transform: version.to_owned(), ..Progress::default() })
    }

    /// Ends the shard here: later changes belong to its children.
    pub(crate) fn end(&mut self) -> Result<()> {
        self.advance(&Progress { ended: true, ..Progress::default() })
    }

    /// Whether all rows are captured, and keys that were not among them are being deleted.
    pub(crate) fn is_sweeping(&self) -> bool {
        self.sweep.is_some()
    }

    /// Whether this node's copy of the log knows all keys that may have to be deleted.
    pub(crate) fn can_sweep(&self) -> Result<bool> {
        let keys = !self.owner.sweeps || self.log.known().whole || self.log.keeps_documents();
        Ok(keys && self.log.looked()?.is_none_or(|looked| looked.whole))
    }

    /// Deletes some of the keys that no row and no change has brought since the snapshot began. The
    /// last step completes the snapshot. A key that was deleted and created again meanwhile follows
    /// later in the stream.
    pub(crate) fn sweep(&mut self) -> Result<()> {
        let Some(sweep) = &self.sweep else { return Ok(()) };
        let round = self.progress().round;
        let mut gone = sweep.next(&self.log, round, self.owner.sweeps, &self.owner.scope)?;
        gone.out.name_transform(&self.owner.transform);
        if gone.out.pending().all(|it| it.operation == Operation::Snapshot) {
            gone.out.name_lane(&self.owner.lane);
        }
        if !gone.out.is_empty() {
            self.append(&gone.out, &Progress::default(), false)?;
        }
        self.sweep = gone.rest;
        if self.sweep.is_none() {
            return self.complete();
        }
        Ok(())
    }

    /// Completes the snapshot: all rows are captured, and nothing more is deleted.
    pub(crate) fn complete(&mut self) -> Result<()> {
        self.sweep = None;
        tracing::info!("the snapshot is complete");
        let complete = SnapshotState::Complete.into();
        self.advance(&Progress { snapshot: complete, ..Progress::default() })?;
        if !self.remembers_keys() {
            return Ok(());
        }
        self.log.forget_touched()?;
        let here = self.owner.begins == Some(self.progress().round);
        if here && self.owner.scope == Scope::default() {
            // Every existing key was captured since this log began to keep an index.
            self.log.settle_index()?;
        }
        Ok(())
    }

    /// Cancels this round and those before it: no more of their rows are captured.
    pub(crate) fn cancel(&mut self, round: u32) -> Result<()> {
        self.sweep = None;
        if self.progress().round >= round && !self.in_snapshot() {
            return Ok(());
        }
        let canceled = SnapshotState::Canceled.into();
        self.advance(&Progress { round, snapshot: canceled, ..Progress::default() })
    }

    /// Takes a page to append later. It must have been read after this merge began.
    pub(crate) fn add_page(&mut self, page: ReadPage) {
        self.waiting.push(page);
    }

    /// Appends the pages that the stream has `passed`.
    pub(crate) fn release(&mut self, passed: impl Fn(&[u8]) -> bool) -> Result<()> {
        // An ended stream has passed every position.
        let ended = self.progress().ended;
        while let Some(page) = self.waiting.release(|seen| ended || passed(seen)) {
            self.take_page(page)?;
        }
        Ok(())
    }

    /// Appends a page's rows, except those out of scope or whose key the stream has brought.
    fn take_page(&mut self, page: ReadPage) -> Result<()> {
        let ReadPage { chunk, mut rows, read: transformed, page, memory: _memory } = page;
        let mut failed = None;
        let (read, all) = (transformed.unwrap_or(rows.len()), Scope::default());
        let scope = transformed.map_or(&self.owner.scope, |_| &all);
        rows.retain(|row| match self.passes(scope, row.collection, row.key) {
            Ok(passes) => passes,
            Err(error) => {
                failed = Some(error);
                true
            }
        });
        if let Some(error) = failed {
            return Err(error);
        }
        if rows.pending().all(|it| it.operation != Operation::Delete) {
            rows.name_lane(&self.owner.lane);
        }
        let mut at = self.progress().chunks.get(&chunk).cloned().unwrap_or_default();
        at.cursor = page.cursor;
        at.done = page.done;
        at.rows += read as u64;
        at.bytes += rows.bytes() as u64;
        let delta = Progress { chunks: [(chunk, at)].into(), ..Progress::default() };
        let delta = self.complete_if_done(delta)?;
        telemetry::snapshot_rows(&self.owner.export, read as u64);
        if rows.is_empty() {
            self.advance(&delta)?;
        } else {
            self.append(&rows, &delta, false)?;
        }
        if !self.in_snapshot() {
            self.log.forget_touched()?;
        }
        Ok(())
    }

    fn passes(&self, scope: &Scope, collection: &str, key: &[u8]) -> Result<bool> {
        Ok(covers(scope, collection, key)? && !self.log.is_touched(collection, key)?)
    }

    /// Starts the sweep if `delta` completes the last chunk. Without a sweep, `delta` completes the
    /// snapshot.
    fn complete_if_done(&mut self, mut delta: Progress) -> Result<Progress> {
        let before = self.progress();
        let same = delta.round <= before.round;
        let done = (0..self.owner.chunks).all(|chunk| {
            let known = || before.chunks.get(&chunk).filter(|_| same);
            delta.chunks.get(&chunk).or_else(known).is_some_and(|at| at.done)
        });
        if !done || !(self.in_snapshot() || delta.snapshot() == SnapshotState::Running) {
            return Ok(delta);
        }
        self.sweep = Sweep::begin(&self.log, self.owner.sweeps)?;
        if self.sweep.is_some() {
            return Ok(delta);
        }
        delta.set_snapshot(SnapshotState::Complete);
        tracing::info!("the snapshot is complete");
        Ok(delta)
    }

    /// Appends `out` as one batch.
    fn append(&mut self, out: &BatchBuilder, delta: &Progress, touch: bool) -> Result<()> {
        let now = clock::now_ms();
        let records = out.len() as u64;
        let delta = &Progress { tally: self.tally_with(out), ..delta.clone() };
        let (carried, rewound) = self.carry.take(delta);
        let stamp = Stamp {
            epoch: self.owner.epoch,
            first: self.log.next(),
            progress: carried.clone(),
            captured_ms: now,
            clock: self.clock.take(records, now),
            rewound,
            told: self.log.told(out)?,
        };
        telemetry::told(&self.owner.export, &stamp.told);
        let frame = out.encode(stamp, Codec::Zstd);
        self.log.append(&frame, delta, Some(Gathered { out, progress: &carried, touch }))?;
        telemetry::captured(&self.owner.export, records, frame.bytes().len() as u64);
        let added = Added {
            progress: carried,
            records,
            bytes: frame.bytes().len() as u64,
            committed_ms: out.committed_ms(),
            kept_until_ms: 0,
            captured_ms: 0,
        };
        self.pending.push(frame.last(), added);
        Ok(())
    }

    /// Notes that the source was read further without a change.
    fn advance(&mut self, delta: &Progress) -> Result<()> {
        let mut moved = self.progress().clone();
        absorb(&mut moved, delta);
        if moved == *self.progress() {
            return Ok(());
        }
        self.log.advance(delta)?;
        self.carry.note(delta);
        self.pending.push(self.last(), Added { progress: delta.clone(), ..Added::default() });
        Ok(())
    }
}

#[cfg(test)]
#[path = "merge/tests.rs"]
mod tests;
