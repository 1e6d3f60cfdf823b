//! Appends retained changes to their shard's log again, as letters for the sinks of a rewind (adr/0026).
//!
//! ```text
//!   log ──── after ═════════════ upto ───────── end
//!   topic          ───────────────────────────────►   every change, until it has caught up with the end
//!   table          ◄──────────────                    the last of each key, unless a later one follows
//!   history            ·      ·                       those that it lacks
//! ```
//!
//! Each batch of letters carries how far that is, so a successor appends none of them twice.

mod newest;
mod portion;

use std::sync::Arc;
use std::time::Duration;

use tidegate_connectors::error::{ErrorKind, Result};
use tidegate_connectors::sinks::TargetKind;
use tidegate_proto::v1::{Refill, RewindProgress};
use tidegate_proto::{Epoch, Sequence};
use tokio::time::Instant;

use self::newest::Newest;
use self::portion::{Portion, Task};
use crate::capture::merge::Merge;
use crate::cluster::Control;
use crate::log::spool::ShardLog;

/// The shortest read of the stream between two steps, and the longest while the sink is behind.
const BUSY_WAIT: Duration = Duration::from_millis(2);
const HELD_WAIT: Duration = Duration::from_millis(200);

pub(super) struct Rewinder {
    control: Control,
    log: Arc<ShardLog>,
    epoch: Epoch,
    /// With the number of its rewind, and of its table in that.
    newest: Option<((u64, u32), Newest)>,
    /// When the limit on changes allows the next step.
    due: Instant,
}

impl Rewinder {
    pub(super) fn new(control: Control, log: Arc<ShardLog>, epoch: Epoch) -> Self {
        Self { control, log, epoch, newest: None, due: Instant::now() }
    }

    /// Appends a portion for the next table or topic, if one is due. Returns how long the next read of the
    /// stream may wait.
    pub(super) fn step(&mut self, merge: &mut Merge) -> Result<Duration> {
        if let Some(wait) = self.due.checked_duration_since(Instant::now()) {
            return Ok(wait);
        }
        let (id, known) = (self.log.shard(), merge.progress().rewind.as_deref());
        let Some((task, progress)) = self.control.read(|state| Task::new(state, id, known, None))
        else {
            self.newest = None;
            return Ok(Duration::MAX);
        };
        if task.is_held {
            return Ok(HELD_WAIT);
        }
        let log = Arc::clone(&self.log);
        let mut portion = Portion::new(&task, progress, &log, self.epoch);
        let is_done = match task.kind {
            None => Ok(true),
            Some(TargetKind::Table) => self.newest(&portion.progress).step(&mut portion),
            Some(_) => forward(&mut portion),
        };
        if portion.unless_gone(is_done)? {
            let progress = &mut portion.progress;
            (progress.sinks, progress.at, progress.hash, progress.halvings) =
                (progress.sinks + 1, 0, 0, 0);
        }
        self.due = Instant::now() + portion.append(merge)?;
        Ok(BUSY_WAIT)
    }

    /// Appends a portion of what a history lacks. Returns whether none of it is left.
    pub(super) fn refill(&mut self, merge: &mut Merge, refill: Option<&Refill>) -> Result<bool> {
        let Some(Refill { sink, rewind, sequences }) = refill else { return Ok(true) };
        let (id, known) = (self.log.shard(), merge.progress().rewind.as_deref());
        let (task, is_known) = self.control.read(|state| {
            let last = state.export(id.export_id).and_then(|it| it.rewind.as_ref());
            (Task::new(state, id, known, Some(sink)), last.is_some_and(|it| it.number >= *rewind))
        });
        let Some((task, progress)) = task.filter(|(_, it)| it.number == *rewind) else {
            return Ok(is_known);
        };
        if task.is_held || Instant::now() < self.due {
            return Ok(false);
        }
        let mut portion = Portion::new(&task, progress, &self.log, self.epoch);
        let is_done = fill(&mut portion, sequences);
        let is_done = portion.unless_gone(is_done)?;
        self.due = Instant::now() + portion.append(merge)?;
        Ok(is_done)
    }

    fn newest(&mut self, progress: &RewindProgress) -> &mut Newest {
        let part = (progress.number, progress.sinks);
        self.newest.take_if(|(of, _)| *of != part);
        &mut self.newest.get_or_insert_with(|| (part, Newest::default())).1
    }
}

/// Returns whether it has come to the end of the log. Then the last letter of each key has its newest change.
fn forward(portion: &mut Portion<'_>) -> Result<bool> {
    let mut at = portion.progress.at.max(portion.task.range.start);
    while Sequence(at) < portion.log.last() && !portion.is_full() {
        let (frame, changes) = portion.read(at + 1)?;
        let mut changes = changes.iter().filter(move |it| it.sequence > at).peekable();
        while let Some(change) = changes.next_if(|_| !portion.has_enough()) {
            portion.push(change)?;
        }
        at = changes.peek().map_or(frame.end, |next| next.sequence - 1);
        portion.progress.at = at;
    }
    Ok(Sequence(at) >= portion.log.last())
}

/// Returns whether all of `sequences` are dealt with.
fn fill(portion: &mut Portion<'_>, sequences: &[u64]) -> Result<bool> {
    let sink = &portion.task.sink;
    let done = portion.progress.refilled.get(sink).copied().unwrap_or(0);
    let mut left = sequences.iter().copied().filter(|it| *it > done).peekable();
    while let Some(first) = left.peek().copied().filter(|_| !portion.is_full()) {
        let (frame, changes) = portion.read(first)?;
        while let Some(sequence) = left.next_if(|it| *it <= frame.end && !portion.has_enough()) {
            if let Ok(index) = changes.binary_search_by_key(&sequence, |it| it.sequence) {
                portion.push(&changes[index])?;
            }
            portion.progress.refilled.insert(sink.clone(), sequence);
        }
    }
    Ok(left.peek().is_none())
}

impl Portion<'_> {
    /// If the spool no longer has what a step needs, that is recorded, and the sink is done with.
    fn unless_gone(&mut self, is_done: Result<bool>) -> Result<bool> {
        let is_gone = is_done.as_ref().is_err_and(|error| error.kind() == ErrorKind::Gone);
        self.progress.lost |= is_gone;
        if is_gone { Ok(true) } else { is_done }
    }
}
