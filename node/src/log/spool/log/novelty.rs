//! Whether changes are new, updates or duplicates, by what the key index has of their keys.

use std::collections::HashMap;

use tidegate_connectors::error::Result;
use tidegate_proto::v1::{Novelty, Operation};
use tidegate_proto::{BatchBuilder, Pending, Sequence, Told};

use super::ShardLog;
use super::index::damaged;
use super::rows::{LastChange, last_change};
use crate::log::spool::keys::Key;

/// A key, before or after a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum KeyState {
    Unknown,
    Absent,
    Present(LastChange),
}

impl ShardLog {
    /// The novelty of each change in the next batch, and which change set its key before;
    /// empty unless the index records changes. The owner calls this before it appends the
    /// batch.
    pub fn told(&self, out: &BatchBuilder) -> Result<Vec<Told>> {
        let (first, whole) = {
            let inner = self.inner();
            let Some(index) = inner.index.filter(|_| inner.novelty) else { return Ok(Vec::new()) };
            (inner.log_state.head().next, index.known.whole)
        };
        let spool = self.spool()?;
        // Keys that earlier changes of the batch have set.
        let mut in_batch: HashMap<Vec<u8>, KeyState> = HashMap::new();
        let mut all = Vec::with_capacity(out.len());
        for (change, sequence) in out.pending().zip(first.0..) {
            if !change.operation.is_of_key() {
                all.push(Told::default());
                continue;
            }
            let row_key = Key::Last(self.shard, change.collection, change.key).encode();
            let before = match in_batch.get(&row_key) {
                Some(before) => *before,
                None => {
                    let row = spool.db.get_pinned(&row_key);
                    let row = row.map_err(|error| damaged().because(error))?;
                    key_state(row.as_deref(), whole)
                }
            };
            let (told, after) = compare(before, &change, Sequence(sequence));
            all.push(told);
            in_batch.insert(row_key, after);
        }
        Ok(all)
    }
}

/// By a key's row in the index; `whole` if the index has all keys.
fn key_state(row: Option<&[u8]>, whole: bool) -> KeyState {
    match row {
        Some(row) => last_change(row).map_or(KeyState::Unknown, KeyState::Present),
        None if whole => KeyState::Absent,
        None => KeyState::Unknown,
    }
}

/// The novelty of a change, and its key's state after it.
fn compare(before: KeyState, change: &Pending<'_>, sequence: Sequence) -> (Told, KeyState) {
    let after = match change.content_hash.try_into() {
        _ if change.operation == Operation::Delete => KeyState::Absent,
        Ok(content_hash) => KeyState::Present(LastChange { sequence, content_hash }),
        Err(_) => KeyState::Unknown,
    };
    let novelty = match (before, after) {
        (KeyState::Unknown, _) | (_, KeyState::Unknown) => Novelty::Unspecified,
        (KeyState::Absent, KeyState::Present(_)) => Novelty::New,
        (KeyState::Absent, KeyState::Absent) => Novelty::Duplicate,
        (KeyState::Present(old), KeyState::Present(new))
            if old.content_hash == new.content_hash =>
        {
            Novelty::Duplicate
        }
        (KeyState::Present(_), _) => Novelty::Update,
    };
    let previous = match before {
        KeyState::Present(last) => last.sequence,
        KeyState::Absent | KeyState::Unknown => Sequence(0),
    };
    (Told { novelty, previous }, after)
}

#[cfg(test)]
#[path = "novelty/tests.rs"]
mod tests;
