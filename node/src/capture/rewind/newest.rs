//! Finds the newest change of each key, for a table: reads the log backwards, and remembers the keys that
//! have a later one. If those are too many, it reads the log once for each range of their hashes.
//! Keys that were written before their range was split off are then written again.

use std::collections::HashSet;

use tidegate_connectors::error::Result;
use tidegate_proto::v1::RewindProgress;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::portion::{Logged, Portion};

/// They take 18 MiB.
const KEYS_MAX: usize = if cfg!(test) { 8 } else { 1_800_000 };

/// Follows from the log and the progress, so a successor begins with an empty one.
#[derive(Default)]
pub(super) struct Newest {
    /// The hashes of the keys with a change after `RewindProgress.at`, up to `searched`. Of two keys with
    /// the same hash, one is not written again.
    later: HashSet<u64>,
    searched: u64,
}

impl Newest {
    /// Returns whether all keys are done.
    pub(super) fn step(&mut self, portion: &mut Portion<'_>) -> Result<bool> {
        let range = portion.task.range.clone();
        let mut at = Some(portion.progress.at).filter(|at| *at > 0).unwrap_or(range.end);
        self.searched = self.searched.max(at);
        // A letter must not follow a later change of its key.
        while self.searched < portion.log.last().0 {
            if portion.is_full() {
                return Ok(false);
            }
            let (frame, changes) = portion.read(self.searched + 1)?;
            let after = std::mem::replace(&mut self.searched, frame.end);
            for change in changes.iter().filter(|it| it.sequence > after) {
                self.is_first(change, &mut portion.progress)?;
            }
        }
        while at > range.start && !portion.has_enough() {
            at = self.take_batch(portion, at)?;
            if portion.is_full() {
                break;
            }
        }
        if at > range.start {
            portion.progress.at = at;
            return Ok(false);
        }
        let (progress, _) = (&mut portion.progress, std::mem::take(self));
        let next = last_hash(progress).checked_add(1);
        (progress.at, progress.hash) = (0, next.unwrap_or(0));
        Ok(next.is_none())
    }

    /// Goes back from `at` within its batch. Returns the last sequence that is still to be looked at.
    fn take_batch(&mut self, portion: &mut Portion<'_>, at: u64) -> Result<u64> {
        let ((frame, changes), start) = (portion.read(at)?, portion.task.range.start);
        for change in changes.iter().rev().filter(|it| it.sequence > start && it.sequence <= at) {
            if portion.has_enough() {
                return Ok(change.sequence);
            }
            if self.is_first(change, &mut portion.progress)? {
                portion.push(change)?;
            }
        }
        Ok(frame.start)
    }

    /// Notes its key. Returns whether that is in the current range, and new.
    fn is_first(&mut self, change: &Logged, progress: &mut RewindProgress) -> Result<bool> {
        while self.later.len() >= KEYS_MAX {
            progress.halvings += 1;
            self.later.retain(|hash| *hash <= last_hash(progress));
        }
        let (collection, key) = change.key()?;
        let hash = xxh3_64_with_seed(key, xxh3_64(collection.as_bytes()));
        Ok((progress.hash..=last_hash(progress)).contains(&hash) && self.later.insert(hash))
    }
}

fn last_hash(progress: &RewindProgress) -> u64 {
    progress.hash.saturating_add(u64::MAX.checked_shr(progress.halvings).unwrap_or(0))
}
