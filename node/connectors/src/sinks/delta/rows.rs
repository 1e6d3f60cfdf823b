//! Turns changes into the rows of a data file.

use std::collections::BTreeSet;

use arrow::datatypes::Field;
use tidegate_proto::document::Dictionary;
use tidegate_proto::{Documents, Key, KeyPart};

use super::columns::{Columns, KEY_BYTES, Own};
use super::file::{FileWriter, NewFile, unwritten};
use super::values::{Values, data_type};
use crate::error::{Error, ErrorKind, Result};
use crate::kit::operation_name;
use crate::schema::ColumnType;
use crate::schema::projection::{Row, damaged};
use crate::schema::value::Cell;
use crate::sinks::json::{layouts, write_document};
use crate::sinks::{ExtendedJson, SinkBatch};

/// Rows go to the file when they are this many, or their documents this large: they are still in the
/// processor's cache then.
const ROWS_MAX: usize = 1024;
const DOCUMENT_BYTES_MAX: usize = 1 << 20;

/// The index of a batch, and that of a change in it.
pub(super) type Place = (usize, usize);

/// Encodes changes of one shard for one table.
pub(super) struct Rows<'a> {
    pub(super) batches: &'a [SinkBatch],
    pub(super) columns: &'a Columns,
    pub(super) shard: &'a str,
    pub(super) extended_json: Option<ExtendedJson>,
}

impl Rows<'_> {
    /// A file with a row for each of `places`, which are in order. It has only the columns that their
    /// documents may have values for: to readers, the others are null.
    pub(super) fn data(&self, places: &[Place]) -> Result<NewFile> {
        let (own, parts) = (&self.columns.own, self.columns.parts.columns());
        let used = self.used_columns(places)?;
        let all = own.iter().map(|(_, name, kind)| (*name, *kind));
        let all =
            all.chain(used.iter().map(|index| (parts[*index].name.as_str(), parts[*index].kind)));
        let mut file = Pending::new(all)?;
        let mut slots = vec![0; parts.len()];
        for (slot, index) in (own.len()..).zip(used) {
            slots[index] = slot;
        }
        for places in places.chunk_by(|a, b| a.0 == b.0) {
            self.add_batch(places, &slots, &mut file)?;
        }
        file.finish()
    }

    /// A file with only the keys of `places`.
    pub(super) fn keys(&self, places: &[Place]) -> Result<NewFile> {
        let mut file = Pending::new([(KEY_BYTES, ColumnType::Binary)].into_iter())?;
        for (batch, index) in places {
            let key = &self.batches[*batch].batch.changes[*index].key;
            file.values[0].set(file.rows, Cell::Binary(key))?;
            file.end_row()?;
        }
        file.finish()
    }

    /// `slots` has the index in `file` of each column with a part of the documents.
    fn add_batch(&self, places: &[Place], slots: &[usize], file: &mut Pending) -> Result<()> {
        let batch = &self.batches[places[0].0];
        let (documents, mut row) = (batch.batch.documents()?, Row::default());
        for (_, index) in places {
            match documents.after(&batch.batch.changes[*index])? {
                Some(document) => self.columns.parts.apply(document, &mut row)?,
                None => row.clear(),
            }
            for (column, cell) in &row.cells {
                file.values[slots[*column]].set(file.rows, *cell)?;
            }
            let change =
                Described { batch, index: *index, documents: &documents, problems: &row.problems };
            for ((own, ..), values) in self.columns.own.iter().zip(&mut file.values) {
                self.set_own(*own, &change, values, file.rows)?;
            }
            file.end_row()?;
        }
        Ok(())
    }

    fn set_own(&self, own: Own, of: &Described<'_>, values: &mut Values, row: usize) -> Result<()> {
        let (batch, change) = (&of.batch.batch, &of.batch.batch.changes[of.index]);
        let time = |ms: i64| ms.checked_mul(1000).filter(|it| *it != 0).map(Cell::Timestamp);
        let cell = match own {
            Own::Key => {
                return values
                    .write(row, |out| write_key(&Key::from_bytes(change.key.clone()), out));
            }
            Own::Document | Own::Before => {
                let [after, before] = layouts(change);
                let (document, layout) = match own == Own::Document {
                    true => (of.documents.after(change)?, after),
                    false => (of.documents.before(change)?, before),
                };
                let Some(document) = document else { return Ok(()) };
                return values
                    .write(row, |out| write_document(document, layout, self.extended_json, out));
            }
            Own::Operation => Some(Cell::Text(operation_name(change.operation())?)),
            Own::CommittedAt => time(change.committed_ms),
            Own::CapturedAt => time(batch.captured_ms),
            Own::Problems => (!of.problems.is_empty()).then_some(Cell::Text(of.problems)),
            Own::Schema => batch.schema_version(change).map(|it| Cell::Bigint(it.into())),
            Own::Shard => Some(Cell::Text(self.shard)),
            Own::Sequence => {
                Some(Cell::Bigint(of.batch.shown(of.batch.place(of.index)).cast_signed()))
            }
            Own::KeyBytes => Some(Cell::Binary(&change.key)),
        };
        cell.map_or(Ok(()), |cell| values.set(row, cell))
    }

    /// The indexes of the columns whose fields are in a dictionary of these documents.
    fn used_columns(&self, places: &[Place]) -> Result<BTreeSet<usize>> {
        let mut dictionaries = Vec::from_iter(places.iter().filter_map(|(batch, index)| {
            let change = &self.batches[*batch].batch.changes[*index];
            (!change.document.is_empty()).then_some((*batch, change.dictionary))
        }));
        dictionaries.sort_unstable();
        dictionaries.dedup();
        let mut used = BTreeSet::new();
        for (batch, number) in dictionaries {
            let names = Dictionary::parse(self.batches[batch].batch.dictionary(number)?)
                .map_err(damaged)?;
            for id in 0..names.count {
                used.extend(self.columns.parts.columns_of(names.name(id).map_err(damaged)?));
            }
        }
        Ok(used)
    }
}

/// A change, and what is known about it.
struct Described<'a> {
    batch: &'a SinkBatch,
    index: usize,
    documents: &'a Documents<'a>,
    problems: &'a str,
}

/// A file, and the rows that it has not got yet.
struct Pending {
    file: FileWriter,
    values: Vec<Values>,
    rows: usize,
}

impl Pending {
    fn new<'n>(columns: impl Iterator<Item = (&'n str, ColumnType)>) -> Result<Self> {
        let column = |(name, kind)| (Field::new(name, data_type(kind), true), Values::new(kind));
        let (fields, values): (Vec<_>, _) = columns.map(column).unzip();
        Ok(Self { file: FileWriter::new(fields)?, values, rows: 0 })
    }

    fn end_row(&mut self) -> Result<()> {
        self.rows += 1;
        // Our own columns come first, and are at least as large as the others.
        let bytes: usize = self.values.iter().take(8).map(Values::bytes).sum();
        if self.rows == ROWS_MAX || bytes >= DOCUMENT_BYTES_MAX { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<()> {
        let rows = std::mem::take(&mut self.rows);
        let columns = self.values.iter_mut().map(|values| values.finish(rows));
        self.file.write(columns.collect::<Result<_, _>>().map_err(unwritten)?)
    }

    fn finish(mut self) -> Result<NewFile> {
        self.flush()?;
        self.file.finish()
    }
}

/// A string as it is, any other key as JSON.
pub(super) fn write_key(key: &Key, out: &mut Vec<u8>) -> Result<()> {
    let damaged = |_| Error::new(ErrorKind::Corrupt, "a key does not decode");
    match &key.parts().map_err(damaged)?[..] {
        [KeyPart::String(text)] => out.extend_from_slice(text.as_bytes()),
        _ => key.write_json(out).map_err(damaged)?,
    }
    Ok(())
}
