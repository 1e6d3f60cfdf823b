//! Encodes changes as rows of PostgreSQL's binary COPY format.

use bytes::Bytes;
use tidegate_proto::document::Part;
use tidegate_proto::v1::Change;
use tidegate_proto::{Documents, Key, KeyPart};

use super::config::Column;
use super::convert;
use super::layout::{Cell, Layout};
use crate::error::{Error, ErrorKind, Result};
use crate::kit::operation_name;
use crate::sinks::json::{details, layouts, write_document};
use crate::sinks::{ChangeId, SinkBatch};

const HEADER: &[u8] = b"PGCOPY\n\xff\r\n\0\0\0\0\0\0\0\0\0";
const TRAILER: [u8; 2] = (-1_i16).to_be_bytes();
const NULL: [u8; 4] = (-1_i32).to_be_bytes();
/// The OID of the type `text`, for arrays.
const TEXT_OID: u32 = 25;
/// Longer keys are cut and end in a hash: an index entry has at most 2704 bytes.
pub(super) const KEY_BYTES_MAX: usize = 2000;
const HASH_BYTES: usize = 32;
/// Bytes that are sent at a time.
const PIECE_BYTES: usize = 256 << 10;

/// A batch whose documents can be read.
pub(super) struct OpenedBatch<'a> {
    pub(super) batch: &'a SinkBatch,
    documents: Documents<'a>,
}

impl<'a> OpenedBatch<'a> {
    pub(super) fn new(batch: &'a SinkBatch) -> Result<Self> {
        Ok(Self { batch, documents: batch.batch.documents()? })
    }
}

/// A change that becomes a row.
#[derive(Clone, Copy)]
pub(super) struct Row<'a> {
    pub(super) from: &'a OpenedBatch<'a>,
    pub(super) change: &'a Change,
    pub(super) place: ChangeId,
}

/// Encodes the rows of one table for one COPY.
pub(super) struct Encoder<'a> {
    layout: &'a Layout,
    shard: i32,
    /// The number of the table, if the rows go through a staging table.
    staged_for: Option<i32>,
    out: Vec<u8>,
    problems: Vec<String>,
}

impl<'a> Encoder<'a> {
    /// Creates an encoder for rows of `shard`, which is its id in the checkpoint table.
    pub(super) fn new(layout: &'a Layout, shard: i32, staged_for: Option<i32>) -> Self {
        Self { layout, shard, staged_for, out: HEADER.to_vec(), problems: Vec::new() }
    }

    /// Adds one row.
    pub(super) fn push(&mut self, row: Row<'_>) -> Result<()> {
        self.problems.clear();
        let cells = self.layout.cells.len() + self.staged_for.iter().len();
        let cells = i16::try_from(cells).map_err(|_| corrupt("a row with too many columns"))?;
        self.out.extend_from_slice(&cells.to_be_bytes());
        if let Some(table) = self.staged_for {
            self.bytes(&table.to_be_bytes());
        }
        let after = row.from.documents.after(row.change)?;
        for cell in &self.layout.cells {
            self.cell(cell, row, after)?;
        }
        Ok(())
    }

    /// Returns the encoded rows in pieces.
    pub(super) fn finish(mut self) -> Vec<Bytes> {
        self.out.extend_from_slice(&TRAILER);
        let all = Bytes::from(self.out);
        let starts = (0..all.len()).step_by(PIECE_BYTES);
        starts.map(|start| all.slice(start..all.len().min(start + PIECE_BYTES))).collect()
    }

    /// `after` is the document after the change.
    fn cell(&mut self, cell: &Cell, row: Row<'_>, after: Option<Part<'_>>) -> Result<()> {
        let Row { from, change, place } = row;
        let batch = from.batch;
        match cell {
            Cell::Key => self.key(change)?,
            Cell::KeyBytes => {
                let key = stored_key(&change.key);
                self.bytes(&key);
            }
            Cell::Document => self.json(after, layouts(change)[0], "document")?,
            Cell::Before => {
                self.json(from.documents.before(change)?, layouts(change)[1], "before")?;
            }
            Cell::Declared(column) | Cell::Inferred(column) => self.part(column, after)?,
            Cell::Shard => self.bytes(&self.shard.to_be_bytes()),
            Cell::Sequence => self.bytes(&whole(batch.shown(place))?.to_be_bytes()),
            Cell::Part => self.bytes(&place.part.to_be_bytes()),
            Cell::Epoch => self.bytes(&whole(batch.epoch.0)?.to_be_bytes()),
            Cell::Operation => self.bytes(operation_name(change.operation())?.as_bytes()),
            Cell::Collection => {
                let name = batch.batch.collection(change)?.replace('\0', "\u{fffd}");
                self.bytes(name.as_bytes());
            }
            Cell::CommittedAt => self.time(change.committed_ms),
            Cell::CapturedAt => self.time(batch.batch.captured_ms),
            Cell::Details => self.details(batch, change)?,
            Cell::Problems => self.problems(),
        }
        Ok(())
    }

    fn bytes(&mut self, bytes: &[u8]) {
        self.out.extend_from_slice(&length(bytes.len()));
        self.out.extend_from_slice(bytes);
    }

    fn key(&mut self, change: &Change) -> Result<()> {
        let start = self.open();
        if key_text(&Key::from_bytes(change.key.clone()), &mut self.out)? {
            self.problem("key", convert::NUL);
        }
        self.close(start);
        Ok(())
    }

    fn json(&mut self, document: Option<Part<'_>>, layout: &[u8], name: &str) -> Result<()> {
        let Some(document) = document else {
            self.out.extend_from_slice(&NULL);
            return Ok(());
        };
        let start = self.open();
        self.out.push(convert::JSONB_VERSION);
        write_document(document, layout, self.layout.extended_json, &mut self.out)?;
        self.close_json(start, name)
    }

    fn details(&mut self, batch: &SinkBatch, change: &Change) -> Result<()> {
        let start = self.open();
        let Some(text) = details(&batch.batch, change, self.layout.extended_json)? else {
            return Ok(());
        };
        self.out.push(convert::JSONB_VERSION);
        self.out.extend(text);
        self.close_json(start, Cell::Details.name())
    }

    fn close_json(&mut self, start: usize, name: &str) -> Result<()> {
        if let Some(wrapped) = without_nul(&self.out[start + 5..])? {
            self.out.truncate(start + 5);
            self.out.extend(wrapped);
            self.problem(name, convert::NUL);
        }
        self.close(start);
        Ok(())
    }

    fn part(&mut self, column: &Column, document: Option<Part<'_>>) -> Result<()> {
        let value = document.map(|document| document.at(&column.path())).transpose();
        let value = value.map_err(|error| corrupt("a document").because(error))?.flatten();
        let start = self.open();
        match convert::write(column.kind, value, &mut self.out) {
            Ok(true) => self.close(start),
            Ok(false) => self.null(start),
            Err(why) => {
                self.null(start);
                self.problem(&column.name, why);
            }
        }
        Ok(())
    }

    fn time(&mut self, milliseconds: i64) {
        let known = Some(milliseconds).filter(|milliseconds| *milliseconds != 0);
        match known.and_then(convert::milliseconds) {
            Some(micros) => self.bytes(&micros.to_be_bytes()),
            None => self.out.extend_from_slice(&NULL),
        }
    }

    fn problem(&mut self, name: &str, why: &str) {
        self.problems.push(format!("{name}: {why}"));
    }

    /// Writes a one-dimensional array of text whose indexes start at 1.
    fn problems(&mut self) {
        if self.problems.is_empty() {
            self.out.extend_from_slice(&NULL);
            return;
        }
        let start = self.open();
        for number in [1, 0] {
            self.out.extend_from_slice(&i32::to_be_bytes(number));
        }
        self.out.extend_from_slice(&TEXT_OID.to_be_bytes());
        self.out.extend_from_slice(&length(self.problems.len()));
        self.out.extend_from_slice(&1_i32.to_be_bytes());
        for problem in std::mem::take(&mut self.problems) {
            self.bytes(problem.as_bytes());
        }
        self.close(start);
    }

    /// Writes a null, which [`Self::close`] replaces by the length of what follows.
    fn open(&mut self) -> usize {
        self.out.extend_from_slice(&NULL);
        self.out.len() - NULL.len()
    }

    fn close(&mut self, start: usize) {
        let bytes = length(self.out.len() - start - NULL.len());
        self.out[start..start + bytes.len()].copy_from_slice(&bytes);
    }

    fn null(&mut self, start: usize) {
        self.out.truncate(start + NULL.len());
    }
}

/// Appends a key of one string as that string, and any other key as JSON. Returns whether it is a string
/// that `text` would refuse.
pub(super) fn key_text(key: &Key, out: &mut Vec<u8>) -> Result<bool> {
    let parts = key.parts().map_err(|_| corrupt("a key"))?;
    let text = if let [KeyPart::String(text)] = parts.as_slice() { Some(text) } else { None };
    let has_nul = text.is_some_and(|it| it.contains('\0'));
    match text.filter(|_| !has_nul) {
        Some(text) => out.extend_from_slice(text.as_bytes()),
        None => key.write_json(out).map_err(|_| corrupt("a key"))?,
    }
    Ok(has_nul)
}

/// For JSON that `jsonb` would refuse: an object with its text.
pub(super) fn without_nul(json: &[u8]) -> Result<Option<Vec<u8>>> {
    if !convert::has_nul(json) {
        return Ok(None);
    }
    let text = str::from_utf8(json).map_err(|_| corrupt("a document"))?;
    Ok(Some(serde_json::json!({ "$json": text }).to_string().into_bytes()))
}

/// The key as stored for comparison: correctly ordered, and short enough for an index. A key that
/// was cut is longer than any that was not.
pub(super) fn stored_key(key: &Bytes) -> Bytes {
    if key.len() <= KEY_BYTES_MAX {
        return key.clone();
    }
    let mut cut = key[..=KEY_BYTES_MAX - HASH_BYTES].to_vec();
    cut.extend_from_slice(blake3::hash(key).as_bytes());
    cut.into()
}

fn length(bytes: usize) -> [u8; 4] {
    let length = i32::try_from(bytes).expect("documents and their names are much smaller");
    length.to_be_bytes()
}

fn whole(number: u64) -> Result<i64> {
    i64::try_from(number).map_err(|_| corrupt("a sequence of 2^63 or more"))
}

pub(super) fn corrupt(what: &str) -> Error {
    Error::new(ErrorKind::Corrupt, format!("{what} does not decode for the postgres sink"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_keys_are_cut_and_remain_distinct() {
        let key = |last: u8| Bytes::from([vec![7; 5000], vec![last]].concat());
        let (one, two) = (stored_key(&key(1)), stored_key(&key(2)));
        assert_eq!((one.len(), two.len()), (2001, 2001));
        assert_ne!(one, two);
        let short = Bytes::from(vec![7; 2000]);
        assert_eq!(stored_key(&short), short);
    }
}
