//! Reads back the newest version of each table, as an engine would.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray as _, RecordBatch};
use arrow::datatypes::{
    Date32Type, Decimal128Type, Float64Type, Int64Type, TimestampMicrosecondType,
};
use bytes::Bytes;
use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;
use roaring::RoaringTreemap;
use tidegate_proto::Key;
use tonic::async_trait;

use super::columns::{Columns, KEY_BYTES};
use super::config::{DeltaConfig, Shape};
use super::file::{self, OldFile};
use super::log::{Add, Log, Tombstones};
use super::names::{self, Paths};
use super::rows::write_key;
use super::{SYSTEM, vectors};
use crate::error::Result;
use crate::kit::blocking;
use crate::schema::projection::{Projection, Row, damaged};
use crate::schema::value::Cell;
use crate::sinks::read_back::ColumnSum;
use crate::sinks::store::Store;
use crate::sinks::{Commit, Content, Coverage, FoundRow, Keeps, ReadBack, Reading, Written};

const KEY: &str = "_key";

pub(super) struct DeltaReadBack {
    config: Arc<DeltaConfig>,
    store: Store,
    export: String,
    /// By table, its columns with parts of documents.
    tables: BTreeMap<String, Projection>,
}

impl DeltaReadBack {
    pub(super) async fn open(config: Arc<DeltaConfig>, store: Store, export: &str) -> Result<Self> {
        let mut tables = BTreeMap::new();
        let folders = store.folders(&names::export(export)).await?;
        for name in folders.into_iter().filter(|it| names::is_table(it)) {
            let paths = Paths::new(export, &name);
            let metadata = newest(&store, &paths).await?.state()?.metadata.clone();
            if let Some(mut metadata) = metadata {
                let columns = Columns::extend(&mut metadata, config.shape, &[], &paths)?;
                tables.insert(name, columns.parts);
            }
        }
        Ok(Self { config, store, export: export.to_owned(), tables })
    }

    /// Returns whether all of it decodes. CPU-bound.
    fn take_file(&self, file: &OldFile, collection: &str, reading: &Reading) -> Result<bool> {
        let Ok(reader) = file::open(file).and_then(ParquetRecordBatchReaderBuilder::build) else {
            return Ok(false);
        };
        let shards = reading.names().map(|(index, name)| (name, index)).collect();
        for rows in reader {
            let Ok(rows) = rows else { return Ok(false) };
            self.take_rows(&rows, (collection, Commit::File(&file.path)), &shards, reading)?;
        }
        Ok(true)
    }

    fn take_rows(
        &self,
        rows: &RecordBatch,
        (collection, commit): (&str, Commit<'_>),
        shards: &HashMap<&str, u32>,
        reading: &Reading,
    ) -> Result<()> {
        let parts = self.tables.get(&names::table(collection)).map_or(&[][..], Projection::columns);
        let names = parts.iter().map(|it| it.name.as_str()).chain([KEY]);
        let compared: Vec<_> =
            names.filter_map(|it| Some((it, rows.column_by_name(it)?))).collect();
        let own = [KEY_BYTES, KEY, "_document", "_shard", "_sequence"];
        let own = own.map(|name| rows.column_by_name(name));
        for row in 0..rows.num_rows() {
            let [key, text, document, shard, sequence] = own.map(|it| cell(it?, row));
            // Another program may fill only the columns that it knows.
            let key = match key {
                Some(Cell::Binary(key)) => Bytes::copy_from_slice(key),
                _ => Key::string(text_of(text).unwrap_or_default())
                    .map_or_else(|_| Bytes::new(), Key::into_bytes),
            };
            let change = match (text_of(shard).and_then(|it| shards.get(it)), sequence) {
                (Some(shard), Some(Cell::Bigint(at))) => Some((*shard, at.cast_unsigned())),
                _ => None,
            };
            let found = FoundRow::new(collection, &key, Content::Unknown);
            reading.report(FoundRow { change, commit, ..found }, || match text_of(document) {
                None if self.config.shape == Shape::Changes => Ok(Content::Absent),
                json => Ok(sum_of(&compared, row)?.with(json.unwrap_or_default().as_bytes())),
            })?;
        }
        Ok(())
    }
}

#[async_trait]
impl ReadBack for DeltaReadBack {
    fn columns(&self) -> String {
        let all = self.tables.iter().map(|(table, parts)| (table, parts.columns().len()));
        format!("{:?}", all.collect::<Vec<_>>())
    }

    fn content(&self, row: &Written<'_>) -> Result<Content> {
        let (mut columns, mut key) = (ColumnSum::default(), Vec::new());
        write_key(&Key::from_bytes(Bytes::copy_from_slice(row.key)), &mut key)?;
        columns.add(KEY, &key);
        if let Some(parts) = self.tables.get(&names::table(row.collection)) {
            let mut cells = Row::default();
            parts.apply(row.document, &mut cells)?;
            for (index, cell) in cells.cells {
                add(&parts.columns()[index].name, cell, &mut columns)?;
            }
        }
        Ok(columns.with(&row.json(self.config.extended_json)?))
    }

    async fn read(self: Arc<Self>, reading: Arc<Reading>) -> Result<Coverage> {
        let keeps = if self.config.shape == Shape::Current { Keeps::Rows } else { Keeps::Changes };
        let mut coverage = Coverage { keeps, ..Coverage::default() };
        for collection in &reading.collections {
            let paths = Paths::new(&self.export, &names::table(collection));
            let files = newest(&self.store, &paths).await?.state()?.files.clone();
            for file in files.values() {
                let Some(file) = fetch(&self.store, &paths, file).await? else {
                    coverage.damage.push(format!("{} is missing", paths.file(&file.path)));
                    continue;
                };
                let (tables, reading) = (Arc::clone(&self), Arc::clone(&reading));
                let collection = collection.clone();
                let damage = blocking(SYSTEM, move || {
                    let is_whole = tables.take_file(&file, &collection, &reading)?;
                    Ok((!is_whole).then(|| format!("{} does not decode", file.path)))
                });
                coverage.damage.extend(damage.await?);
            }
        }
        Ok(coverage)
    }
}

/// Its live rows; `None` if it is missing.
pub(super) async fn fetch(store: &Store, paths: &Paths, file: &Add) -> Result<Option<OldFile>> {
    let dead = match &file.deletion_vector {
        Some(vector) => vectors::read(store, paths, vector).await?,
        None => RoaringTreemap::new(),
    };
    let path = paths.file(&file.path);
    Ok(store.get(&path).await?.map(|bytes| OldFile { path, bytes, dead }))
}

pub(super) async fn newest(store: &Store, paths: &Paths) -> Result<Log> {
    let mut log = Log::new(store.clone(), paths.clone(), Tombstones::Skipped);
    log.refresh().await.map(|()| log)
}

fn sum_of(columns: &[(&str, &ArrayRef)], row: usize) -> Result<ColumnSum> {
    let mut sum = ColumnSum::default();
    for (name, column) in columns {
        cell(column, row).map(|cell| add(name, cell, &mut sum)).transpose()?;
    }
    Ok(sum)
}

fn add(name: &str, cell: Cell<'_>, columns: &mut ColumnSum) -> Result<()> {
    match cell {
        Cell::Boolean(truth) => columns.add(name, &[truth.into()]),
        Cell::Bigint(number) | Cell::Timestamp(number) => columns.add(name, &number.to_le_bytes()),
        Cell::Decimal(unscaled, _) => columns.add(name, &unscaled.to_le_bytes()),
        Cell::Double(number) => columns.add(name, &number.to_le_bytes()),
        Cell::Date(days) => columns.add(name, &days.to_le_bytes()),
        Cell::Text(text) => columns.add(name, text.as_bytes()),
        Cell::Binary(bytes) => columns.add(name, bytes),
        Cell::Json(value) => {
            let mut json = Vec::new();
            value.write_json(&mut json).map_err(damaged)?;
            columns.add(name, &json);
        }
    }
    Ok(())
}

/// `None` if it is null, or of a type that no column of ours has.
fn cell(column: &dyn Array, row: usize) -> Option<Cell<'_>> {
    if column.is_null(row) {
        return None;
    }
    let text = column.as_string_opt::<i32>().map(|it| Cell::Text(it.value(row)));
    text.or_else(|| Some(Cell::Bigint(column.as_primitive_opt::<Int64Type>()?.value(row))))
        .or_else(|| Some(Cell::Binary(column.as_binary_opt::<i32>()?.value(row))))
        .or_else(|| Some(Cell::Boolean(column.as_boolean_opt()?.value(row))))
        .or_else(|| Some(Cell::Double(column.as_primitive_opt::<Float64Type>()?.value(row))))
        .or_else(|| Some(Cell::Date(column.as_primitive_opt::<Date32Type>()?.value(row))))
        .or_else(|| {
            let times = column.as_primitive_opt::<TimestampMicrosecondType>()?;
            Some(Cell::Timestamp(times.value(row)))
        })
        .or_else(|| {
            let decimals = column.as_primitive_opt::<Decimal128Type>()?;
            Some(Cell::Decimal(decimals.value(row), decimals.scale().cast_unsigned()))
        })
}

fn text_of(cell: Option<Cell<'_>>) -> Option<&str> {
    if let Some(Cell::Text(text)) = cell { Some(text) } else { None }
}
