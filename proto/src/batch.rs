//! Collects changes in one buffer and encodes them as a frame.

use std::collections::HashMap;
use std::ops::Range;

use prost::Message as _;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint};
use xxhash_rust::xxh3::xxh3_128;

use crate::document::content_hash;
use crate::draft::Draft;
use crate::frame::{Codec, Frame, LETTERS};
use crate::ids::Sequence;
use crate::stamp::{Stamp, Told};
use crate::v1::{ChangeBatch, Details, Operation};
use crate::window::Counter;

/// Changes in the order in which they were pushed, in one reusable buffer.
///
/// Sources push changes, the merge step reads their keys and removes rows, and
/// [`BatchBuilder::encode`] creates the frame. Changes allocate no memory of their own.
#[derive(Debug, Default)]
pub struct BatchBuilder {
    arena: Vec<u8>,
    entries: Vec<Entry>,
    collections: Vec<String>,
    /// See `ChangeBatch::schemas`.
    schemas: Vec<u32>,
    dictionaries: Vec<Range<usize>>,
    /// The index of each dictionary, by its hash.
    known: HashMap<u128, u32>,
    /// The index of the dictionary that was used last.
    recent: u32,
    committed_ms: i64,
    /// See `ChangeBatch::transform`.
    transform: String,
    /// See `ChangeBatch::lane`.
    lane: Vec<String>,
}

#[derive(Clone, Debug)]
struct Entry {
    operation: Operation,
    collection: u32,
    key: Range<usize>,
    dictionary: u32,
    document: Range<usize>,
    before_dictionary: u32,
    before: Range<usize>,
    details: Range<usize>,
    content_hash: [u8; 16],
    committed_ms: i64,
    looked_up: bool,
}

/// A change in a builder, as the merge step and the key index see it.
#[derive(Clone, Copy, Debug)]
pub struct Pending<'a> {
    /// What happened.
    pub operation: Operation,
    /// The collection's name.
    pub collection: &'a str,
    /// The encoded key.
    pub key: &'a [u8],
    /// Variant metadata after the change; meaningless without a document.
    pub dictionary: &'a [u8],
    /// Variant value after the change; empty if there is none.
    pub document: &'a [u8],
    /// [`content_hash`] of the two; meaningless without a document.
    pub content_hash: &'a [u8],
}

impl BatchBuilder {
    /// Appends a change.
    pub fn push(&mut self, draft: &Draft<'_>) {
        let collection = self.collection(draft.collection);
        let key = self.copy(draft.key);
        let (dictionary, document, content_hash) = match draft.document {
            Some((dictionary, value)) => {
                let hash = content_hash(dictionary, value);
                (self.dictionary(dictionary), self.copy(value), hash)
            }
            None => (0, 0..0, [0; 16]),
        };
        let (before_dictionary, before) = match draft.before {
            Some((dictionary, value)) => (self.dictionary(dictionary), self.copy(value)),
            None => (0, 0..0),
        };
        self.committed_ms = self.committed_ms.max(draft.committed_ms);
        self.entries.push(Entry {
            operation: draft.operation,
            collection,
            key,
            dictionary,
            document,
            before_dictionary,
            before,
            details: 0..0,
            content_hash,
            committed_ms: draft.committed_ms,
            looked_up: false,
        });
    }

    /// Adds `details` to the last change.
    pub fn attach(&mut self, details: &Details) {
        let Some(entry) = self.entries.last_mut() else { return };
        let from = self.arena.len();
        details.encode_raw(&mut self.arena);
        (entry.details, entry.looked_up) = (from..self.arena.len(), details.looked_up);
    }

    /// Inserts a change before the others, which takes time proportional to their number.
    pub fn push_front(&mut self, draft: &Draft<'_>) {
        self.push(draft);
        self.entries.rotate_right(1);
    }

    /// The number of changes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether there are no changes.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// About the size of the frame before compression.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.arena.len() + self.entries.len() * 32
    }

    /// When the newest change was committed at the source; 0 if unknown.
    #[must_use]
    pub fn committed_ms(&self) -> i64 {
        self.committed_ms
    }

    /// The changes, in order.
    pub fn pending(&self) -> impl Iterator<Item = Pending<'_>> {
        self.entries.iter().map(|entry| self.view(entry))
    }

    /// Counts the changes, the first of which gets the sequence `first`.
    pub fn count(&self, first: Sequence, counter: &mut Counter) {
        for (sequence, entry) in (first.0..).zip(&self.entries) {
            counter.add(sequence, self.view(entry), entry.committed_ms, entry.looked_up);
        }
        counter.add_lane(&self.lane, self.len());
    }

    /// Names a version of each collection's schema; 0 for none. Call it after the last document.
    pub fn name_schemas(&mut self, version_of: impl Fn(&str) -> u32) {
        self.schemas = self.collections.iter().map(|name| version_of(name)).collect();
    }

    /// Names the version of the transforms that the changes have passed.
    pub fn name_transform(&mut self, version: &str) {
        version.clone_into(&mut self.transform);
    }

    /// Names the only sinks that get these rows; none for all.
    pub fn name_lane(&mut self, sinks: &[String]) {
        sinks.clone_into(&mut self.lane);
    }

    /// The changes as they were pushed, each with its encoded [`Details`]; those are empty if it has none.
    pub fn drafts(&self) -> impl Iterator<Item = (Draft<'_>, &[u8])> {
        let document = |dictionary: u32, value: &Range<usize>| {
            let names = self.dictionaries.get(dictionary as usize).filter(|_| !value.is_empty())?;
            Some((&self.arena[names.clone()], &self.arena[value.clone()]))
        };
        self.entries.iter().map(move |entry| {
            let draft = Draft {
                operation: entry.operation,
                collection: &self.collections[entry.collection as usize],
                key: &self.arena[entry.key.clone()],
                document: document(entry.dictionary, &entry.document),
                before: document(entry.before_dictionary, &entry.before),
                committed_ms: entry.committed_ms,
            };
            (draft, &self.arena[entry.details.clone()])
        })
    }

    /// Removes every change for which `keep` returns `false`; returns how many.
    pub fn retain(&mut self, mut keep: impl FnMut(Pending<'_>) -> bool) -> usize {
        let entries = std::mem::take(&mut self.entries);
        let before = entries.len();
        self.entries = entries.into_iter().filter(|entry| keep(self.view(entry))).collect();
        before - self.entries.len()
    }

    /// Removes all changes, and keeps the memory for the next batch.
    pub fn clear(&mut self) {
        self.arena.clear();
        self.entries.clear();
        self.collections.clear();
        self.schemas.clear();
        self.transform.clear();
        self.lane.clear();
        self.dictionaries.clear();
        self.known.clear();
        self.recent = 0;
        self.committed_ms = 0;
    }

    /// Encodes the changes as a frame. They stay in the builder: `clear` it afterwards.
    #[must_use]
    pub fn encode(&self, stamp: Stamp, codec: Codec) -> Frame {
        let count = u32::try_from(self.entries.len()).unwrap_or(u32::MAX);
        let head = ChangeBatch {
            collections: self.collections.clone(),
            dictionaries: Vec::new(),
            changes: Vec::new(),
            progress: Some(stamp.progress),
            captured_ms: stamp.captured_ms,
            clock: stamp.clock,
            rewound: stamp.rewound,
            schemas: self.schemas.clone(),
            transform: self.transform.clone(),
            letters: false,
            lane: self.lane.clone(),
        };
        let mut payload = Vec::with_capacity(head.encoded_len() + self.bytes());
        let has_letters = self.entries.first().is_some_and(|it| it.operation == Operation::Letter);
        if has_letters {
            payload.extend(LETTERS);
        }
        let codec = if has_letters { Codec::None } else { codec };
        // Protobuf allows any order of fields, so the lists can follow.
        head.encode_raw(&mut payload);
        for dictionary in &self.dictionaries {
            put_bytes(2, &self.arena[dictionary.clone()], &mut payload);
        }
        let told = stamp.told.iter().copied().chain(std::iter::repeat(Told::default()));
        for (entry, told) in self.entries.iter().zip(told) {
            self.put_change(entry, told, &mut payload);
        }
        Frame::pack(stamp.epoch, stamp.first, count, &payload, codec)
    }

    fn view<'a>(&'a self, entry: &'a Entry) -> Pending<'a> {
        let dictionary = self.dictionaries.get(entry.dictionary as usize).cloned();
        Pending {
            operation: entry.operation,
            collection: &self.collections[entry.collection as usize],
            key: &self.arena[entry.key.clone()],
            dictionary: &self.arena[dictionary.unwrap_or_default()],
            document: &self.arena[entry.document.clone()],
            content_hash: &entry.content_hash,
        }
    }

    fn copy(&mut self, bytes: &[u8]) -> Range<usize> {
        let from = self.arena.len();
        self.arena.extend_from_slice(bytes);
        from..self.arena.len()
    }

    fn collection(&mut self, name: &str) -> u32 {
        // There are few, and mostly it is that of the previous change.
        let found = self.collections.iter().rposition(|known| known == name);
        let index = found.unwrap_or_else(|| {
            self.collections.push(name.to_owned());
            self.collections.len() - 1
        });
        u32::try_from(index).unwrap_or(u32::MAX)
    }

    fn dictionary(&mut self, bytes: &[u8]) -> u32 {
        // Mostly that of the previous change.
        let recent = self.dictionaries.get(self.recent as usize);
        if recent.is_some_and(|range| self.arena[range.clone()] == *bytes) {
            return self.recent;
        }
        let hash = xxh3_128(bytes);
        self.recent = match self.known.get(&hash) {
            Some(index) => *index,
            None => {
                let index = u32::try_from(self.dictionaries.len()).unwrap_or(u32::MAX);
                let range = self.copy(bytes);
                self.dictionaries.push(range);
                self.known.insert(hash, index);
                index
            }
        };
        self.recent
    }

    fn put_change(&self, entry: &Entry, told: Told, out: &mut Vec<u8>) {
        let mut length = 0;
        self.each_field(entry, told, |field| length += field.encoded_len());
        encode_key(3, WireType::LengthDelimited, out);
        encode_varint(length as u64, out);
        self.each_field(entry, told, |field| field.encode(out));
    }

    /// The fields of `Change` that differ from their defaults, in order.
    fn each_field(&self, entry: &Entry, told: Told, mut visit: impl FnMut(Field<'_>)) {
        let mut number = |tag, value: u64| {
            if value != 0 {
                visit(Field::Number(tag, value));
            }
        };
        number(1, entry.operation as u64);
        number(2, u64::from(entry.collection));
        number(4, u64::from(entry.dictionary));
        number(7, u64::from(entry.before_dictionary));
        number(9, entry.committed_ms.cast_unsigned());
        number(10, told.novelty as u64);
        number(11, told.previous.0);
        let mut bytes = |tag, range: &Range<usize>| {
            if !range.is_empty() {
                visit(Field::Bytes(tag, &self.arena[range.clone()]));
            }
        };
        bytes(3, &entry.key);
        bytes(5, &entry.document);
        bytes(6, &entry.before);
        bytes(12, &entry.details);
        if !entry.document.is_empty() {
            visit(Field::Bytes(8, &entry.content_hash));
        }
    }
}

enum Field<'a> {
    Number(u32, u64),
    Bytes(u32, &'a [u8]),
}

impl Field<'_> {
    fn encoded_len(&self) -> usize {
        // All tags here are below 16: one byte each.
        match self {
            Self::Number(_, value) => 1 + encoded_len_varint(*value),
            Self::Bytes(_, bytes) => 1 + encoded_len_varint(bytes.len() as u64) + bytes.len(),
        }
    }

    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Number(tag, value) => {
                encode_key(*tag, WireType::Varint, out);
                encode_varint(*value, out);
            }
            Self::Bytes(tag, bytes) => put_bytes(*tag, bytes, out),
        }
    }
}

fn put_bytes(tag: u32, bytes: &[u8], out: &mut Vec<u8>) {
    encode_key(tag, WireType::LengthDelimited, out);
    encode_varint(bytes.len() as u64, out);
    out.extend_from_slice(bytes);
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::ids::Epoch;
    use crate::v1::Novelty;

    fn stamp() -> Stamp {
        Stamp { epoch: Epoch(2), first: Sequence(10), clock: 99, ..Default::default() }
    }

    fn draft<'a>(key: &'a [u8], document: Option<(&'a [u8], &'a [u8])>) -> Draft<'a> {
        let operation = if document.is_some() { Operation::Update } else { Operation::Delete };
        Draft { operation, collection: "orders", key, document, before: None, committed_ms: 5 }
    }

    #[test]
    fn a_dictionary_is_stored_once_however_often_it_is_used() {
        let mut builder = BatchBuilder::default();
        for key in [b"a", b"b", b"c"] {
            builder.push(&draft(key, Some((b"fields", b"value"))));
        }
        let batch = builder.encode(stamp(), Codec::None).decode().unwrap();
        assert_eq!(batch.dictionaries.len(), 1);
        assert_eq!(batch.collections, ["orders"]);
        assert!(batch.changes.iter().all(|change| change.dictionary == 0));
    }

    #[test]
    fn removed_changes_are_not_in_the_frame() {
        let mut builder = BatchBuilder::default();
        builder.push(&draft(b"a", None));
        builder.push(&draft(b"b", None));
        assert_eq!(builder.retain(|pending| pending.key != b"a"), 1);
        let frame = builder.encode(stamp(), Codec::Zstd);
        assert_eq!((frame.first(), frame.last()), (Sequence(10), Sequence(10)));
        assert_eq!(&frame.decode().unwrap().changes[0].key[..], b"b");
    }

    #[test]
    fn a_cleared_builder_is_empty() {
        let mut builder = BatchBuilder::default();
        builder.push(&draft(b"a", Some((b"d", b"v"))));
        builder.clear();
        assert_eq!((builder.len(), builder.bytes(), builder.committed_ms()), (0, 0, 0));
        builder.push(&draft(b"b", Some((b"e", b"w"))));
        let batch = builder.encode(stamp(), Codec::None).decode().unwrap();
        assert_eq!(&batch.dictionaries[0][..], b"e");
    }

    #[test]
    fn the_novelty_of_changes_is_in_the_frame() {
        let mut builder = BatchBuilder::default();
        builder.push(&draft(b"a", None));
        builder.push(&draft(b"b", None));
        let told = vec![Told { novelty: Novelty::Duplicate, previous: Sequence(300) }];
        let frame = builder.encode(Stamp { told, ..stamp() }, Codec::None);
        let changes = frame.decode().unwrap().changes;
        assert_eq!((changes[0].novelty(), changes[0].previous), (Novelty::Duplicate, 300));
        assert_eq!((changes[1].novelty(), changes[1].previous), (Novelty::Unspecified, 0));
    }

    type Sample = (Vec<u8>, Option<(Vec<u8>, Vec<u8>)>, i64);

    proptest! {
        #[test]
        fn every_change_can_be_decoded(
            samples in proptest::collection::vec(any::<Sample>(), 0..40)
        ) {
            let mut builder = BatchBuilder::default();
            for (key, document, committed_ms) in &samples {
                let document = document.as_ref().map(|(d, v)| (&d[..], &v[..]));
                builder.push(&Draft { committed_ms: *committed_ms, ..draft(key, document) });
            }
            let frame = builder.encode(stamp(), Codec::Zstd);
            let batch = Frame::parse(frame.bytes().clone()).unwrap().decode().unwrap();
            prop_assert_eq!(batch.changes.len(), samples.len());
            for (change, (key, document, committed_ms)) in batch.changes.iter().zip(&samples) {
                prop_assert_eq!(&change.key[..], &key[..]);
                prop_assert_eq!(change.committed_ms, *committed_ms);
                let value = document.as_ref().map_or(&[][..], |(_, value)| value);
                prop_assert_eq!(&change.document[..], value);
                if let Some((dictionary, value)) = document && !value.is_empty() {
                    let stored = &batch.dictionaries[change.dictionary as usize];
                    prop_assert_eq!(&stored[..], &dictionary[..]);
                    prop_assert_eq!(&change.content_hash[..], content_hash(dictionary, value));
                }
            }
        }
    }
}
