//! Counting the changes of a window, and the hash of its record.
//!
//! The hash of a range of changes is the sum of one hash for each, modulo 2^128. So a shard keeps one
//! running total, which survives a failover with its progress, and a window is the difference of two.
//! A change's hash is xxh3-128 of its sequence (8 bytes), operation (1), the length of its
//! collection's name (8), that name, its key, and its content hash if it has a document. Numbers
//! are big endian.

use prost::Message as _;
use xxhash_rust::xxh3::xxh3_128;

use crate::batch::Pending;
use crate::frame::FrameError;
use crate::ids::Sequence;
use crate::v1::{ChangeBatch, Counts, Operation, Tally, Window};

/// Adds changes to [`Counts`].
#[derive(Debug)]
pub struct Counter {
    counts: Counts,
    sum: u128,
    late_before_ms: i64,
    buffer: Vec<u8>,
}

impl Counter {
    /// Continues `counts`. Changes that were committed before `late_before_ms` are late.
    #[must_use]
    pub fn new(counts: Counts, late_before_ms: i64) -> Self {
        Self { sum: counts.sum(), counts, late_before_ms, buffer: Vec::new() }
    }

    /// Counts all changes of a batch that begins at `first`.
    ///
    /// # Errors
    ///
    /// If the batch is damaged.
    pub fn add_batch(&mut self, first: Sequence, batch: &ChangeBatch) -> Result<(), FrameError> {
        for (sequence, change) in (first.0..).zip(&batch.changes) {
            let pending = Pending {
                operation: change.operation(),
                collection: batch.collection(change)?,
                key: &change.key,
                dictionary: &[],
                document: &change.document,
                content_hash: &change.content_hash,
            };
            let looked_up = change.details.as_ref().is_some_and(|it| it.looked_up);
            self.add(sequence, pending, change.committed_ms, looked_up);
        }
        self.add_lane(&batch.lane, batch.changes.len());
        Ok(())
    }

    /// Call this for each batch, with the number of its changes.
    pub(crate) fn add_lane(&mut self, lane: &[String], changes: usize) {
        self.counts.lane_rows += if lane.is_empty() { 0 } else { changes as u64 };
    }

    pub(crate) fn add(&mut self, sequence: u64, change: Pending<'_>, ms: i64, looked_up: bool) {
        let counts = &mut self.counts;
        *match change.operation {
            Operation::Insert => &mut counts.inserts,
            Operation::Update => &mut counts.updates,
            Operation::Upsert | Operation::Untransformed => &mut counts.upserts,
            Operation::Letter => &mut counts.letters,
            Operation::Delete => &mut counts.deletes,
            Operation::Snapshot => &mut counts.rows,
            Operation::Gap | Operation::Unspecified => &mut counts.gaps,
        } += 1;
        let is_change =
            !matches!(change.operation, Operation::Snapshot | Operation::Gap | Operation::Letter);
        counts.late += u64::from(is_change && ms != 0 && ms < self.late_before_ms);
        counts.looked_up += u64::from(looked_up);

        self.buffer.clear();
        self.buffer.extend(sequence.to_be_bytes());
        self.buffer.push(change.operation as u8);
        self.buffer.extend((change.collection.len() as u64).to_be_bytes());
        self.buffer.extend_from_slice(change.collection.as_bytes());
        self.buffer.extend_from_slice(change.key);
        if !change.document.is_empty() {
            self.buffer.extend_from_slice(change.content_hash);
        }
        self.sum = self.sum.wrapping_add(xxh3_128(&self.buffer));
    }

    /// The counts so far.
    #[must_use]
    pub fn finish(self) -> Counts {
        Counts { hash: format!("{:032x}", self.sum), ..self.counts }
    }
}

impl Counts {
    /// The number of sequences that were counted.
    #[must_use]
    pub fn changes(&self) -> u64 {
        self.inserts
            + self.updates
            + self.upserts
            + self.deletes
            + self.rows
            + self.gaps
            + self.letters
    }

    /// What was added since `earlier`.
    #[must_use]
    pub fn since(&self, earlier: &Self) -> Self {
        self.combine(earlier, u64::saturating_sub, self.sum().wrapping_sub(earlier.sum()))
    }

    /// Both together.
    #[must_use]
    pub fn plus(&self, other: &Self) -> Self {
        self.combine(other, u64::saturating_add, self.sum().wrapping_add(other.sum()))
    }

    fn combine(&self, other: &Self, each: fn(u64, u64) -> u64, sum: u128) -> Self {
        Self {
            inserts: each(self.inserts, other.inserts),
            updates: each(self.updates, other.updates),
            upserts: each(self.upserts, other.upserts),
            deletes: each(self.deletes, other.deletes),
            rows: each(self.rows, other.rows),
            gaps: each(self.gaps, other.gaps),
            letters: each(self.letters, other.letters),
            lane_rows: each(self.lane_rows, other.lane_rows),
            late: each(self.late, other.late),
            looked_up: each(self.looked_up, other.looked_up),
            hash: format!("{sum:032x}"),
        }
    }

    fn sum(&self) -> u128 {
        u128::from_str_radix(&self.hash, 16).unwrap_or(0)
    }
}

impl Tally {
    /// The last sequence that was counted.
    #[must_use]
    pub fn upto(&self) -> u64 {
        self.after + self.counts.as_ref().map_or(0, Counts::changes)
    }
}

impl Window {
    /// The counts of all its shards.
    #[must_use]
    pub fn counts(&self) -> Counts {
        let all = self.shards.iter().filter_map(|shard| shard.counts.as_ref());
        all.fold(Counts::default(), |sum, counts| sum.plus(counts))
    }

    /// What `hash` is if no other field has changed.
    #[must_use]
    pub fn computed_hash(&self) -> String {
        let rest = Self { hash: String::new(), ..self.clone() };
        blake3::hash(&rest.encode_to_vec()).to_hex().to_string()
    }

    /// Its last sequence of the shard with this index; 0 if that did not exist yet.
    #[must_use]
    pub fn upto(&self, index: u32) -> Sequence {
        Sequence(self.shards.get(index as usize).map_or(0, |shard| shard.upto))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{BatchBuilder, Codec, Draft, Stamp};

    fn batch(changes: &[(Operation, &str, i64)]) -> BatchBuilder {
        let mut out = BatchBuilder::default();
        for (operation, key, committed_ms) in changes.iter().copied() {
            let document = (operation != Operation::Delete).then_some((&b"d"[..], key.as_bytes()));
            let (collection, key) = ("orders", key.as_bytes());
            out.push(&Draft { operation, collection, key, document, before: None, committed_ms });
        }
        out
    }

    fn counted(before: Counts, first: u64, out: &BatchBuilder) -> Counts {
        let mut counter = Counter::new(before, 100);
        out.count(Sequence(first), &mut counter);
        counter.finish()
    }

    #[test]
    fn the_difference_of_two_totals_is_what_the_frames_between_them_contain() {
        let earlier = counted(Counts::default(), 1, &batch(&[(Operation::Snapshot, "a", 5)]));
        let out = batch(&[(Operation::Delete, "a", 99), (Operation::Insert, "b", 100)]);
        let window = counted(earlier.clone(), 2, &out).since(&earlier);

        let frame = out.encode(Stamp { first: Sequence(2), ..Stamp::default() }, Codec::Zstd);
        let mut again = Counter::new(Counts::default(), 100);
        again.add_batch(frame.first(), &frame.decode().unwrap()).unwrap();
        assert_eq!(window, again.finish());
        assert_eq!((window.changes(), window.deletes, window.late, earlier.late), (2, 1, 1, 0));
    }

    #[test]
    fn the_hash_depends_on_the_order_of_changes() {
        let (a, b) = ((Operation::Insert, "a", 0), (Operation::Insert, "b", 0));
        let hash = |changes: &[_]| counted(Counts::default(), 1, &batch(changes)).hash;
        assert_ne!(hash(&[a, b]), hash(&[b, a]));
    }
}
