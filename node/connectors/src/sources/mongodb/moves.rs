//! Finds deletes after which their document may still exist.
//!
//! A change of the shard key is a delete on one shard and an insert on another, with one cluster time.
//! The stream may have the insert first.

use std::collections::HashSet;
use std::hash::BuildHasher as _;

use super::event::Event;
use crate::bson::{Document, Malformed, key};

/// For one cursor of a sharded cluster.
pub(super) struct Moves {
    /// The cursor has not seen all inserts of this cluster time.
    start: u64,
    time: u64,
    /// Hashes of the documents' collections and keys, for the inserts of `time`.
    inserted: HashSet<u64>,
}

impl Moves {
    pub(super) fn new(start: u64) -> Self {
        Self { start, time: start, inserted: HashSet::new() }
    }

    /// Call it with every event, in order.
    pub(super) fn may_end_one(&mut self, event: &Event<'_>) -> Result<bool, Malformed> {
        if !matches!(event.operation, "insert" | "delete") {
            return Ok(false);
        }
        if std::mem::replace(&mut self.time, event.cluster_time) != self.time {
            self.inserted = HashSet::new();
        }
        let document = (event.namespace.map(Document::bytes), key::of(event.id()?.value)?);
        let hash = self.inserted.hasher().hash_one(document);
        if event.operation == "insert" {
            self.inserted.insert(hash);
            return Ok(false);
        }
        Ok(self.time <= self.start || self.inserted.contains(&hash))
    }
}
