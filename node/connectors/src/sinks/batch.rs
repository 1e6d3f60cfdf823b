//! Changes on their way to a sink, each with its place in the shard's order.

use std::sync::Arc;

use tidegate_proto::v1::{Change, ChangeBatch};
use tidegate_proto::{Epoch, Frame, Sequence};

use crate::error::{Error, ErrorKind, Refusal, Result};
use crate::schema::Collection;

/// Changes of one shard, in order. Cheap to clone.
///
/// Captured changes have one sequence each. A stage may drop changes or add others; then
/// [`SinkBatch::place`] says which change each one is.
#[derive(Clone, Debug)]
pub struct SinkBatch {
    /// The changes, and the collections and dictionaries that they refer to.
    pub batch: Arc<ChangeBatch>,
    /// The epoch in which they were captured.
    pub epoch: Epoch,
    /// The first sequence of the captured batch; the clock of `batch` belongs to it.
    first: u64,
    places: Places,
    /// By the index of their collection; empty unless the sink needs them.
    schemas: Arc<[Arc<Collection>]>,
    memory_bytes: u64,
    /// Set if its only change is delivered by a rewind.
    pub(crate) rewound: Option<Rewound>,
}

/// See the fields of `Letter`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rewound {
    #[cfg_attr(not(feature = "kafka"), expect(dead_code, reason = "only records say so"))]
    pub(crate) rewind: u64,
    pub(crate) original: u64,
    pub(crate) refill: bool,
}

/// Approximate memory, in bytes, of the changes of `frame` once it is decoded.
#[must_use]
pub fn memory_of(frame: &Frame) -> u64 {
    u64::from(frame.raw_bytes()) + u64::from(frame.count()) * size_of::<Change>() as u64
}

/// Identifies a key in a collection, for dead letters. Stored, so it must never change.
#[must_use]
pub fn key_hash(collection: &str, key: &[u8]) -> [u8; 16] {
    let (mut hasher, mut hash) = (blake3::Hasher::new(), [0; 16]);
    hasher
        .update(&(collection.len() as u64).to_be_bytes())
        .update(collection.as_bytes())
        .update(key);
    hash.copy_from_slice(&hasher.finalize().as_bytes()[..16]);
    hash
}

/// A change's place in its shard's order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ChangeId {
    /// The sequence of the captured change, or of the one that it was made from.
    pub sequence: u64,
    /// Distinguishes several changes that were made from one; 0 for the first.
    pub part: u32,
}

/// The place of each change in a batch.
#[derive(Clone, Debug)]
enum Places {
    /// Consecutive sequences, starting with this one.
    Dense(u64),
    Each(Arc<Vec<ChangeId>>),
}

impl SinkBatch {
    /// The changes of `frame`; `batch` is its decoded content.
    ///
    /// # Errors
    ///
    /// `Corrupt` if the numbers of changes and sequences differ.
    pub fn new(frame: &Frame, mut batch: ChangeBatch) -> Result<Self> {
        let (first, last) = (frame.first().0, frame.last().0);
        if batch.changes.len() as u64 != (last + 1).saturating_sub(first) {
            let what = "a batch has more or fewer changes than sequences";
            return Err(Error::new(ErrorKind::Corrupt, what));
        }
        // Decoding may leave half of the capacity unused, and the batch may wait here for long.
        batch.changes.shrink_to_fit();
        let (batch, epoch) = (Arc::new(batch), frame.epoch());
        let (places, memory_bytes) = (Places::Dense(first), memory_of(frame));
        Ok(Self {
            batch,
            epoch,
            first,
            places,
            schemas: Arc::default(),
            memory_bytes,
            rewound: None,
        })
    }

    /// The same changes, as if they had been captured at another place. Call this before any is dropped.
    pub(crate) fn moved(self, epoch: Epoch, first: Sequence) -> Self {
        Self { epoch, first: first.0, places: Places::Dense(first.0), ..self }
    }

    /// Says that the change at `index` is refused, and why.
    ///
    /// # Errors
    ///
    /// `Corrupt` if the batch lacks its collection.
    pub fn refusal(&self, index: usize, reason: String) -> Result<Refusal> {
        let change = &self.batch.changes[index];
        let collection = self.batch.collection(change)?;
        Ok(Refusal {
            sequence: self.place(index).sequence,
            collection: collection.to_owned(),
            key_hash: key_hash(collection, &change.key),
            bytes: prost::Message::encoded_len(change) as u64,
            reason,
        })
    }

    /// Keeps the changes for whose index `keep` is true.
    pub(crate) fn retain(&mut self, keep: impl Fn(usize) -> bool) {
        if (0..self.batch.changes.len()).all(&keep) {
            return;
        }
        let mut indexes = 0..;
        self.edit(|change, out| out.extend(indexes.next().is_some_and(&keep).then_some(change)));
    }

    pub(crate) fn with_schemas(self, schemas: Vec<Arc<Collection>>) -> Self {
        Self { schemas: schemas.into(), ..self }
    }

    /// The schema of the collection with this index, for a sink that needs schemas. It covers the
    /// captured documents; it may be empty if there are none.
    pub(crate) fn schema(&self, collection: u32) -> Result<&Arc<Collection>> {
        let missing = || Error::new(ErrorKind::Corrupt, "a change refers to no known collection");
        self.schemas.get(collection as usize).ok_or_else(missing)
    }

    /// The place of the change at `index`.
    #[must_use]
    pub fn place(&self, index: usize) -> ChangeId {
        self.places.of(index)
    }

    /// The sequence that a target shows for the change at `place`: that place, unless it fills a hole in a
    /// history.
    #[must_use]
    pub fn shown(&self, place: ChangeId) -> u64 {
        self.rewound.filter(|it| it.refill).map_or(place.sequence, |it| it.original)
    }

    /// The hybrid clock when the change at `index` was captured.
    #[must_use]
    pub fn clock(&self, index: usize) -> u64 {
        self.batch.clock + (self.place(index).sequence - self.first)
    }

    /// The changes with their places, in order.
    pub fn changes(&self) -> impl Iterator<Item = (ChangeId, &Change)> {
        self.batch.changes.iter().enumerate().map(|(index, change)| (self.place(index), change))
    }

    /// Approximate memory in bytes. It does not shrink when stages drop changes: the buffer stays
    /// whole.
    #[must_use]
    pub fn memory_bytes(&self) -> u64 {
        self.memory_bytes
    }

    /// Drops the changes that a target with everything up to `upto` has already.
    pub(crate) fn skip(&mut self, upto: Sequence) {
        let known = self.changes().take_while(|(place, _)| place.sequence <= upto.0).count();
        if known == 0 {
            return;
        }
        Arc::make_mut(&mut self.batch).changes.drain(..known);
        self.places = match &self.places {
            Places::Dense(first) => Places::Dense(first + known as u64),
            Places::Each(places) => Places::Each(Arc::new(places[known..].to_vec())),
        };
    }

    /// Replaces each change by what `edit` makes of it: nothing, one change, or several. These may
    /// refer to collections and dictionaries of this batch.
    pub fn edit(&mut self, mut edit: impl FnMut(Change, &mut Vec<Change>)) {
        let batch = Arc::make_mut(&mut self.batch);
        let (mut changes, mut places) = (Vec::with_capacity(batch.changes.len()), Vec::new());
        for (index, change) in std::mem::take(&mut batch.changes).into_iter().enumerate() {
            let sequence = self.places.of(index).sequence;
            edit(change, &mut changes);
            while places.len() < changes.len() {
                let before = places.last().filter(|before: &&ChangeId| before.sequence == sequence);
                places
                    .push(ChangeId { sequence, part: before.map_or(0, |before| before.part + 1) });
            }
        }
        batch.changes = changes;
        self.places = Places::Each(Arc::new(places));
    }
}

impl Places {
    fn of(&self, index: usize) -> ChangeId {
        match self {
            Self::Dense(first) => ChangeId { sequence: first + index as u64, part: 0 },
            Self::Each(places) => places[index],
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sinks::contract;

    fn places(batch: &SinkBatch) -> Vec<(u64, u32)> {
        batch.changes().map(|(place, _)| (place.sequence, place.part)).collect()
    }

    #[test]
    fn changes_keep_their_places_when_others_are_dropped_or_added() {
        let frame = contract::batch(5, 9);
        let mut edited = SinkBatch::new(&frame, frame.decode().unwrap()).unwrap();
        edited.edit(|change, made| {
            made.extend([change.clone(), change]);
        });
        assert_eq!(
            places(&edited),
            [(5, 0), (5, 1), (6, 0), (6, 1), (7, 0), (7, 1), (8, 0), (8, 1), (9, 0), (9, 1)]
        );
        let mut count = 0;
        edited.edit(|change, made| {
            count += 1;
            made.extend((count % 3 != 0).then_some(change));
        });
        assert_eq!(places(&edited), [(5, 0), (5, 1), (6, 0), (7, 0), (8, 0), (8, 1), (9, 0)]);
        assert_eq!(edited.clock(6), edited.batch.clock + 4);
        edited.skip(Sequence(7));
        assert_eq!(places(&edited), [(8, 0), (8, 1), (9, 0)]);
        assert_eq!(edited.clock(0), edited.batch.clock + 3);
        edited.skip(Sequence(9));
        assert!(places(&edited).is_empty());
    }
}
