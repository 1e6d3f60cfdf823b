//! Collects the changes of one transaction, and encodes them as rows.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use tidegate_proto::v1::{Change, Operation};

use super::config::Mode;
use super::encode::{Encoder, OpenedBatch, Row};
use super::infer::{Columns, Fields};
use super::layout::Layout;
use super::names;
use crate::error::{Refusal, Result};
use crate::sinks::{Extent, SinkBatch, SinkShard, key_hash};

/// The batches of a transaction that is being filled. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(super) struct PendingBatches {
    batches: Vec<SinkBatch>,
    bytes: u64,
}

/// The content of one transaction.
#[derive(Debug)]
pub(super) struct Sealed {
    /// The last sequences that the target has before and after it.
    pub(super) before: u64,
    pub(super) upto: u64,
    /// Number of changes that the target has after it.
    pub(super) records: u64,
    /// The shard's complete progress after it, as protobuf.
    pub(super) progress: Vec<u8>,
    pub(super) tables: Vec<TableRows>,
}

/// The rows of one table.
#[derive(Clone, Debug)]
pub(super) struct TableRows {
    pub(super) table: String,
    /// The table's number in the transaction.
    pub(super) number: i32,
    /// The layout of the rows.
    pub(super) layout: Arc<Layout>,
    /// A complete binary COPY, in pieces.
    pub(super) copy: Vec<Bytes>,
    /// Number of rows that are inserted or updated.
    pub(super) puts: u64,
    /// Number of rows that are deleted.
    pub(super) deletes: u64,
}

impl Sealed {
    /// Memory that its rows use, in bytes.
    pub(super) fn memory_bytes(&self) -> u64 {
        let pieces = self.tables.iter().flat_map(|table| &table.copy);
        pieces.map(|piece| piece.len() as u64).sum()
    }
}

/// Determines which table a change is written to.
#[derive(Clone, Debug)]
pub(super) struct TableNaming {
    /// The setting `table` of the export file.
    pub(super) template: String,
    pub(super) shard: SinkShard,
    /// Rows wait in a table of their own until their window is published.
    pub(super) has_windows: bool,
}

impl TableNaming {
    fn table(&self, collection: &str) -> String {
        names::table(&self.template, &self.shard, collection)
    }

    /// Whether each collection has its own table.
    pub(super) fn is_by_collection(&self) -> bool {
        self.template.contains("{collection}")
    }
}

impl PendingBatches {
    pub(super) fn add(&mut self, batch: &SinkBatch) {
        self.bytes += batch.memory_bytes();
        self.batches.push(batch.clone());
    }

    /// Approximate memory that its batches use, in bytes.
    pub(super) fn memory_bytes(&self) -> u64 {
        self.bytes
    }

    /// Those of all its changes, in order.
    pub(super) fn sequences(&self) -> Vec<u64> {
        self.batches
            .iter()
            .flat_map(|batch| batch.changes().map(|(place, _)| place.sequence))
            .collect()
    }

    /// Its changes from the first of `sequences` to the last, except those of the keys with these hashes.
    pub(super) fn part(&self, sequences: &[u64], except: &HashSet<[u8; 16]>) -> Result<Self> {
        let (range, mut part) =
            (sequences.first().copied()..=sequences.last().copied(), Self::default());
        for batch in &self.batches {
            let mut kept = Vec::new();
            for (place, change) in batch.changes() {
                let is_in = range.contains(&Some(place.sequence));
                kept.push(
                    is_in
                        && !except
                            .contains(&key_hash(batch.batch.collection(change)?, &change.key)),
                );
            }
            if kept.contains(&true) {
                let mut batch = batch.clone();
                batch.retain(|index| kept[index]);
                part.add(&batch);
            }
        }
        Ok(part)
    }

    /// Says that its first change is refused; `None` if there is none, or if that is a mark.
    pub(super) fn first_refusal(&self, reason: String) -> Result<Option<Refusal>> {
        let batch = self
            .batches
            .first()
            .filter(|it| it.batch.changes.first().is_some_and(|it| !is_mark(it)));
        batch.map(|batch| batch.refusal(0, reason)).transpose()
    }

    /// Fields that may need a column, by table. CPU-bound.
    pub(super) fn search(
        &self,
        naming: &TableNaming,
        columns: &Columns,
    ) -> Result<BTreeMap<String, Fields>> {
        let mut found = BTreeMap::new();
        let mut schemas = BTreeMap::new();
        for batch in &self.batches {
            let changes = batch.batch.changes.iter();
            let documents = changes.filter(|it| !it.document.is_empty() && !is_mark(it));
            for index in documents.map(|change| change.collection).collect::<BTreeSet<_>>() {
                let collection = batch.schema(index)?;
                schemas.insert(&collection.schema.collection, collection);
            }
        }
        for (name, collection) in schemas {
            let table = naming.table(name);
            columns.find(&table, collection, found.entry(table.clone()).or_default());
        }
        found.retain(|table, fields| !columns.has_examined(table) || !fields.is_empty());
        Ok(found)
    }

    /// Encodes the rows; there may be none. `shard` is the shard's id in the checkpoint table.
    /// CPU-bound.
    pub(super) fn seal(
        &self,
        extent: &Extent,
        naming: &TableNaming,
        columns: &Columns,
        shard: i32,
    ) -> Result<Sealed> {
        let batches = self.batches.iter().map(OpenedBatch::new).collect::<Result<Vec<_>>>()?;
        let mut rows = Rows { naming, columns, shard, tables: HashMap::new(), rows: Vec::new() };
        for from in &batches {
            for (place, change) in from.batch.changes() {
                rows.push(Row { from, change, place })?;
            }
        }
        Ok(Sealed {
            before: extent.before.0,
            upto: extent.upto.0,
            records: extent.records,
            progress: extent.progress.encode_to_vec(),
            tables: rows.encode()?,
        })
    }
}

/// Whether the change is a gap's mark, which has no key.
fn is_mark(change: &Change) -> bool {
    change.operation() == Operation::Gap
}

/// Assigns changes to tables.
struct Rows<'a> {
    naming: &'a TableNaming,
    columns: &'a Columns,
    shard: i32,
    tables: HashMap<&'a str, Arc<str>>,
    rows: Vec<(Arc<str>, Row<'a>)>,
}

impl<'a> Rows<'a> {
    /// Adds a change. A mark belongs to no collection, so it only becomes a row if all changes of
    /// the shard share a table.
    fn push(&mut self, row: Row<'a>) -> Result<()> {
        if is_mark(row.change) && !self.has_marks() {
            return Ok(());
        }
        let collection = row.from.batch.batch.collection(row.change)?;
        let table = self.tables.entry(collection);
        let table = table.or_insert_with(|| self.naming.table(collection).into());
        self.rows.push((Arc::clone(table), row));
        Ok(())
    }

    /// Whether all changes of the shard are rows of one table.
    fn has_marks(&self) -> bool {
        self.columns.base.mode == Mode::Append && !self.naming.is_by_collection()
    }

    /// Encodes the rows. If a key has several changes, only the last one affects its row.
    fn encode(mut self) -> Result<Vec<TableRows>> {
        let key = |row: &Row<'a>| -> &'a [u8] { &row.change.key };
        match self.columns.base.mode {
            Mode::Append => self.rows.sort_by(|(a, _), (b, _)| a.cmp(b)),
            Mode::Upsert => {
                // Sorted by key, so that the index is traversed once. The sort is stable: the last
                // change stays last.
                self.rows.sort_by(|(a, one), (b, two)| (a, key(one)).cmp(&(b, key(two))));
                self.rows.reverse();
                self.rows.dedup_by(|(a, one), (b, two)| a == b && key(one) == key(two));
                self.rows.reverse();
            }
        }
        let tables = self.rows.chunk_by(|(a, _), (b, _)| a == b);
        tables.zip(0..).map(|(rows, number)| self.table_rows(rows, number)).collect()
    }

    fn table_rows(&self, rows: &[(Arc<str>, Row<'a>)], number: i32) -> Result<TableRows> {
        let table = rows.first().map_or_else(String::new, |(table, _)| table.to_string());
        let mut layout = Arc::clone(self.columns.layout(&table));
        if layout.mode == Mode::Append && rows.iter().any(|(_, row)| row.place.part > 0) {
            layout = Arc::new(layout.with_parts());
        }
        let staged_for = (layout.mode == Mode::Upsert || self.naming.has_windows).then_some(number);
        let mut encoder = Encoder::new(&layout, self.shard, staged_for);
        for (_, row) in rows {
            encoder.push(*row)?;
        }
        let is_deleted = |change: &Change| change.document.is_empty();
        let deletes = rows.iter().filter(|(_, row)| is_deleted(row.change)).count() as u64;
        let puts = rows.len() as u64 - deletes;
        let copy = encoder.finish();
        Ok(TableRows { table, number, layout, copy, puts, deletes })
    }
}
