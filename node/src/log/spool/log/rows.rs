//! The rows of a key index, and reading them.

use bytes::Bytes;
use prost::encoding::{decode_varint, encode_varint};
use rocksdb::{IteratorMode, WriteBatch};
use tidegate_connectors::error::Result;
use tidegate_connectors::sources::Last;
use tidegate_proto::{Sequence, content_hash};

use super::ShardLog;
use super::index::damaged;
use crate::log::spool::keys::{self, Key};

/// First byte of a row with a document.
const DOCUMENT: u8 = 1;
/// First byte of a row with the round in which its key last occurred; longer ones also have the
/// last change's sequence and the hash of its content.
const ROUND: u8 = 2;
/// First byte of a row with a change's sequence and its document.
const NUMBERED_DOCUMENT: u8 = 3;

/// Keys that a snapshot did not contain.
#[derive(Debug, Default)]
pub struct Gone {
    /// With their collections.
    pub keys: Vec<(String, Vec<u8>)>,
    /// The last key that was examined; `None` if there are no more.
    pub upto: Option<(String, Vec<u8>)>,
}

/// The last change of a key, as its row describes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LastChange {
    /// 0 if unknown.
    pub(super) sequence: Sequence,
    pub(super) content_hash: [u8; 16],
}

/// Writes a row with the round in which its key last occurred; with `sequence`, also the
/// change and its content's hash.
///
/// ```text
///   ROUND  round (4)  [sequence (8)  content hash (16)]
/// ```
pub(super) fn write_round(
    round: u32,
    sequence: Option<Sequence>,
    content_hash: &[u8],
    out: &mut Vec<u8>,
) {
    out.clear();
    out.push(ROUND);
    out.extend_from_slice(&round.to_be_bytes());
    if let Some(sequence) = sequence {
        out.extend_from_slice(&sequence.0.to_be_bytes());
        out.extend_from_slice(content_hash);
    }
}

/// Whether a key last occurred before `round`; false if unknown.
fn is_before(row: &[u8], round: u32) -> bool {
    let last = row.strip_prefix(&[ROUND]).and_then(|rest| rest.first_chunk());
    last.is_some_and(|last| u32::from_be_bytes(*last) < round)
}

/// Writes a row with a document, and with the sequence of its change if there is one.
///
/// ```text
///   DOCUMENT                         length of the dictionary (varint)  dictionary  value
///   NUMBERED_DOCUMENT  sequence (8)  length of the dictionary (varint)  dictionary  value
/// ```
pub(super) fn write_document(
    sequence: Option<Sequence>,
    dictionary: &[u8],
    value: &[u8],
    out: &mut Vec<u8>,
) {
    out.clear();
    match sequence {
        Some(sequence) => {
            out.push(NUMBERED_DOCUMENT);
            out.extend_from_slice(&sequence.0.to_be_bytes());
        }
        None => out.push(DOCUMENT),
    }
    encode_varint(dictionary.len() as u64, out);
    out.extend_from_slice(dictionary);
    out.extend_from_slice(value);
}

fn read_row(bytes: Vec<u8>) -> Option<Last> {
    if bytes.is_empty() {
        return Some(Last::Unknown);
    }
    let row = Bytes::from(bytes);
    let (_, dictionary, value) = read_document(&row)?;
    Some(Last::Document { dictionary: row.slice_ref(dictionary), value: row.slice_ref(value) })
}

/// The change's sequence, the dictionary and the value of a row that holds a document.
fn read_document(row: &[u8]) -> Option<(Sequence, &[u8], &[u8])> {
    let (sequence, mut rest) = match row.split_first()? {
        (&DOCUMENT, rest) => (Sequence(0), rest),
        (&NUMBERED_DOCUMENT, rest) => {
            let (sequence, rest) = rest.split_first_chunk()?;
            (Sequence(u64::from_be_bytes(*sequence)), rest)
        }
        _ => return None,
    };
    let length = usize::try_from(decode_varint(&mut rest).ok()?).ok()?;
    let (dictionary, value) = rest.split_at_checked(length)?;
    Some((sequence, dictionary, value))
}

/// The last change of the key with this row; `None` if the row does not have it.
pub(super) fn last_change(row: &[u8]) -> Option<LastChange> {
    if let Some((sequence, dictionary, value)) = read_document(row) {
        return Some(LastChange { sequence, content_hash: content_hash(dictionary, value) });
    }
    let rest = row.strip_prefix(&[ROUND])?.get(size_of::<u32>()..)?;
    let (sequence, content_hash) = rest.split_first_chunk()?;
    let content_hash = content_hash.try_into().ok()?;
    Some(LastChange { sequence: Sequence(u64::from_be_bytes(*sequence)), content_hash })
}

impl ShardLog {
    /// The last document captured of a key; `None` if there is none.
    pub fn last_document(&self, collection: &str, key: &[u8]) -> Result<Option<Last>> {
        let found = self.spool()?.db.get(Key::Last(self.shard, collection, key).encode());
        let found = found.map_err(|error| damaged().because(error))?;
        found.map(|bytes| read_row(bytes).ok_or_else(damaged)).transpose()
    }

    /// Whether the index has a row for this key.
    pub(crate) fn has_key(&self, collection: &str, key: &[u8]) -> Result<bool> {
        let spool = self.spool()?;
        let found = spool.db.get_pinned(Key::Last(self.shard, collection, key).encode());
        found.map(|row| row.is_some()).map_err(|error| damaged().because(error))
    }

    /// The next `most` keys after this one, in order.
    pub fn keys_after(
        &self,
        collection: &str,
        key: &[u8],
        most: usize,
    ) -> Result<Vec<(String, Vec<u8>)>> {
        let mut found = Vec::new();
        self.rows_after(collection, key, most, |next, _| found.push(next))?;
        Ok(found)
    }

    /// Which of the next `most` keys after `place` occurred neither in the stream nor in the
    /// rows read since `round` began. Leaves out keys for which that is unknown.
    pub fn gone_after(&self, place: (&str, &[u8]), round: u32, most: usize) -> Result<Gone> {
        let mut gone = Gone::default();
        self.rows_after(place.0, place.1, most, |next, row| {
            gone.upto = Some(next.clone());
            if is_before(row, round) {
                gone.keys.push(next);
            }
        })?;
        Ok(gone)
    }

    fn rows_after(
        &self,
        collection: &str,
        key: &[u8],
        most: usize,
        mut take: impl FnMut((String, Vec<u8>), &[u8]),
    ) -> Result<()> {
        let from = Key::Last(self.shard, collection, key).encode();
        let mut left = most;
        self.visit_rows(&from, |row_key, row| {
            if left > 0 {
                let (collection, key) = keys::read_last_key(row_key).ok_or_else(damaged)?;
                take((collection.to_owned(), key.to_vec()), row);
                left -= 1;
            }
            Ok(left > 0)
        })
    }

    /// Calls `visit` with the rows after the one stored under `after`, in order, until it
    /// returns false.
    pub(super) fn visit_rows(
        &self,
        after: &[u8],
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<bool>,
    ) -> Result<()> {
        let spool = self.spool()?;
        let (_, end) = Key::all_last(self.shard);
        for row in spool.db.iterator(IteratorMode::From(after, rocksdb::Direction::Forward)) {
            let (row_key, row) = row.map_err(|error| damaged().because(error))?;
            if row_key[..] >= end[..] || (row_key[..] != *after && !visit(&row_key, &row)?) {
                break;
            }
        }
        Ok(())
    }

    /// Records keys as touched, without a batch.
    pub fn touch(&self, keys: &[(String, Vec<u8>)]) -> Result<()> {
        let mut batch = WriteBatch::default();
        for (collection, key) in keys {
            batch.put(Key::Touched(self.shard, collection, key).encode(), []);
        }
        self.spool()?.write(batch)
    }
}
