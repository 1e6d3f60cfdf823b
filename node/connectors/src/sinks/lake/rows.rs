//! Collects the changes of a row group, and builds its columns.

use std::sync::Arc;

use arrow::array::{
    ArrayRef, BinaryBuilder, FixedSizeBinaryBuilder, StringBuilder, TimestampMillisecondBuilder,
    UInt64Array, UInt64Builder,
};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef, TimeUnit};
use arrow::error::ArrowError;
use bytes::Bytes;
use tidegate_proto::document::Dictionary;
use tidegate_proto::v1::{Change, ChangeBatch};
use tidegate_proto::{Key, Told};

use super::columns::Names;
use super::encode::{corrupt, encoding};
use super::form::{Column, Form};
use super::shred::Profile;
use crate::error::{Error, Result};
use crate::kit::operation_name;
use crate::sinks::json::{ExtendedJson, details, layouts};
use crate::sinks::{ChangeId, SinkBatch};

/// The changes of a row group. They are not copied out of their batches.
#[derive(Debug, Default)]
pub(super) struct Rows {
    batches: Vec<BatchRows>,
    count: usize,
    bytes: usize,
}

/// Some changes of one batch.
#[derive(Debug)]
struct BatchRows {
    batch: SinkBatch,
    /// The indexes of the changes, in order.
    rows: Vec<usize>,
}

impl Rows {
    /// Adds a change of `batch`.
    pub(super) fn push(&mut self, batch: &SinkBatch, row: usize) {
        let is_known = |last: &BatchRows| Arc::ptr_eq(&last.batch.batch, &batch.batch);
        if !self.batches.last().is_some_and(is_known) {
            self.batches.push(BatchRows { batch: batch.clone(), rows: Vec::new() });
        }
        if let Some(last) = self.batches.last_mut() {
            let change = &last.batch.batch.changes[row];
            last.rows.push(row);
            self.count += 1;
            self.bytes += 64 + change.key.len() + change.document.len() + change.before.len();
            self.bytes += change.details.as_ref().map_or(0, |it| it.update.len());
        }
    }

    /// Number of changes.
    pub(super) fn len(&self) -> usize {
        self.count
    }

    /// Their approximate size in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Approximate memory that they use, in bytes, including their batches.
    pub(super) fn memory_bytes(&self) -> usize {
        self.bytes + self.count * size_of::<Change>()
    }

    /// Statistics of the documents after each change.
    pub(super) fn profile(&self) -> Result<Profile> {
        let mut profile = Profile::default();
        for part in &self.batches {
            if !part.add_to(&mut profile)? {
                break;
            }
        }
        Ok(profile)
    }

    /// Builds their columns, in the order of [`schema`].
    pub(super) fn columns(&self, shard: &str, form: &Form) -> Result<Vec<ArrayRef>> {
        let mut columns = Columns::new(self.count, form).map_err(encoding)?;
        for part in &self.batches {
            let mut dictionaries = Dictionaries::of(&part.batch.batch);
            for row in &part.rows {
                columns.push(shard, part, *row, &mut dictionaries)?;
            }
        }
        columns.finish().map_err(encoding)
    }

    /// Builds the column `details`.
    pub(super) fn details(&self, extended: Option<ExtendedJson>) -> Result<ArrayRef> {
        let mut column = StringBuilder::with_capacity(self.count, 0);
        for BatchRows { batch, rows } in &self.batches {
            for row in rows {
                let text = details(&batch.batch, &batch.batch.changes[*row], extended)?;
                column.append_option(
                    text.as_deref().map(str::from_utf8).transpose().map_err(encoding)?,
                );
            }
        }
        Ok(Arc::new(column.finish()))
    }
}

impl BatchRows {
    /// Adds the documents to `profile`; returns `false` if it has seen enough.
    fn add_to(&self, profile: &mut Profile) -> Result<bool> {
        // Most documents have the same dictionary as the previous one.
        let mut last: Option<(u32, Dictionary<'_>)> = None;
        let batch = &self.batch.batch;
        let changes = self.rows.iter().map(|row| (*row, &batch.changes[*row]));
        for (row, change) in changes.filter(|(_, change)| !change.document.is_empty()) {
            let bad = |_| bad_document(self.batch.place(row).sequence);
            let names = match last {
                Some((number, names)) if number == change.dictionary => names,
                _ => Dictionary::parse(batch.dictionary(change.dictionary)?).map_err(bad)?,
            };
            last = Some((change.dictionary, names));
            if !profile.add(names, &change.document).map_err(bad)? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// The dictionaries of one batch, prepared on first use.
struct Dictionaries<'a> {
    batch: &'a ChangeBatch,
    documents: Vec<Option<Names<'a>>>,
    befores: Vec<Option<Names<'a>>>,
}

impl<'a> Dictionaries<'a> {
    fn of(batch: &'a ChangeBatch) -> Self {
        let none = || batch.dictionaries.iter().map(|_| None).collect();
        Self { batch, documents: none(), befores: none() }
    }
}

/// Builds the columns of a row group.
struct Columns {
    shards: StringBuilder,
    epochs: Vec<u64>,
    sequences: Vec<u64>,
    operations: StringBuilder,
    keys: StringBuilder,
    key_bytes: BinaryBuilder,
    documents: Column,
    befores: Column,
    committed: TimestampMillisecondBuilder,
    captured: TimestampMillisecondBuilder,
    clocks: Vec<u64>,
    hashes: FixedSizeBinaryBuilder,
    novelties: StringBuilder,
    previous: UInt64Builder,
    key: Vec<u8>,
}

impl Columns {
    fn new(rows: usize, form: &Form) -> Result<Self, ArrowError> {
        let strings = || StringBuilder::with_capacity(rows, 0);
        let times = || TimestampMillisecondBuilder::with_capacity(rows).with_timezone("UTC");
        Ok(Self {
            shards: strings(),
            epochs: Vec::with_capacity(rows),
            sequences: Vec::with_capacity(rows),
            operations: strings(),
            keys: strings(),
            key_bytes: BinaryBuilder::with_capacity(rows, 0),
            documents: Column::new(form, rows)?,
            befores: Column::new(&form.plain(), rows)?,
            committed: times(),
            captured: times(),
            clocks: Vec::with_capacity(rows),
            hashes: FixedSizeBinaryBuilder::with_capacity(rows, 16),
            novelties: strings(),
            previous: UInt64Builder::with_capacity(rows),
            key: Vec::new(),
        })
    }

    fn push<'a>(
        &mut self,
        shard: &str,
        part: &'a BatchRows,
        row: usize,
        dictionaries: &mut Dictionaries<'a>,
    ) -> Result<()> {
        let BatchRows { batch, .. } = part;
        let (change, ChangeId { sequence, .. }) = (&batch.batch.changes[row], batch.place(row));
        self.shards.append_value(shard);
        self.epochs.push(batch.epoch.0);
        self.sequences.push(sequence);
        self.operations.append_value(operation_name(change.operation())?);
        self.push_key(&change.key)?;
        self.push_documents(change, sequence, dictionaries)?;
        self.committed.append_option((change.committed_ms != 0).then_some(change.committed_ms));
        self.captured.append_value(batch.batch.captured_ms);
        self.clocks.push(batch.clock(row));
        if change.content_hash.is_empty() {
            self.hashes.append_null();
        } else {
            self.hashes.append_value(&change.content_hash).map_err(encoding)?;
        }
        self.novelties.append_option(Told::of(change).word());
        self.previous.append_option((change.previous != 0).then_some(change.previous));
        Ok(())
    }

    fn push_key(&mut self, key: &Bytes) -> Result<()> {
        self.key.clear();
        let written = Key::from_bytes(key.clone()).write_json(&mut self.key);
        let text = written.ok().and_then(|()| str::from_utf8(&self.key).ok());
        self.keys.append_value(text.ok_or_else(|| corrupt("a key does not decode"))?);
        self.key_bytes.append_value(key);
        Ok(())
    }

    fn push_documents<'a>(
        &mut self,
        change: &'a Change,
        sequence: u64,
        dictionaries: &mut Dictionaries<'a>,
    ) -> Result<()> {
        let Dictionaries { batch, documents, befores } = dictionaries;
        let [after, before] = layouts(change);
        for (column, value, number, known, layout) in [
            (&mut self.documents, &change.document, change.dictionary, documents, after),
            (&mut self.befores, &change.before, change.before_dictionary, befores, before),
        ] {
            if value.is_empty() {
                column.push_none();
                continue;
            }
            let bytes = batch.dictionary(number)?;
            let pushed = column.push(bytes, &mut known[number as usize], value, layout);
            pushed.map_err(|_| bad_document(sequence))?;
        }
        Ok(())
    }

    fn finish(mut self) -> Result<Vec<ArrayRef>, ArrowError> {
        let numbers = |numbers: Vec<u64>| Arc::new(UInt64Array::from(numbers));
        Ok(vec![
            Arc::new(self.shards.finish()),
            numbers(self.epochs),
            numbers(self.sequences),
            Arc::new(self.operations.finish()),
            Arc::new(self.keys.finish()),
            Arc::new(self.key_bytes.finish()),
            self.documents.finish()?,
            self.befores.finish()?,
            Arc::new(self.committed.finish()),
            Arc::new(self.captured.finish()),
            numbers(self.clocks),
            Arc::new(self.hashes.finish()),
            Arc::new(self.novelties.finish()),
            Arc::new(self.previous.finish()),
        ])
    }
}

/// The schema of a file.
pub(super) fn schema(form: &Form, details: bool) -> Result<SchemaRef, ArrowError> {
    let field = |name: &str, data_type| Field::new(name, data_type, false);
    let nullable = |name: &str, data_type| Field::new(name, data_type, true);
    let timestamp = || DataType::Timestamp(TimeUnit::Millisecond, Some("UTC".into()));
    let mut fields = vec![
        field("shard", DataType::Utf8),
        field("epoch", DataType::UInt64),
        field("sequence", DataType::UInt64),
        field("operation", DataType::Utf8),
        field("key", DataType::Utf8),
        field("key_bytes", DataType::Binary),
        form.field("document")?,
        form.plain().field("before")?,
        nullable("committed_at", timestamp()),
        field("captured_at", timestamp()),
        field("clock", DataType::UInt64),
        nullable("content_hash", DataType::FixedSizeBinary(16)),
        nullable("novelty", DataType::Utf8),
        nullable("previous", DataType::UInt64),
    ];
    fields.extend(details.then(|| nullable("details", DataType::Utf8)));
    Ok(Arc::new(Schema::new(fields)))
}

/// The error for an invalid document. The parser's text is omitted, as it may quote the document.
fn bad_document(sequence: u64) -> Error {
    corrupt(&format!("the document of sequence {sequence} is not a valid variant"))
}
