//! Reads back the data files that the manifests of all shards list.

use std::sync::Arc;

use arrow::array::{Array, AsArray as _, RecordBatch, StructArray};
use arrow::datatypes::{
    Decimal128Type, Float64Type, Int64Type, TimestampMicrosecondType, UInt64Type,
};
use bytes::Bytes;
use parquet::arrow::ProjectionMask;
use parquet::arrow::arrow_reader::{ArrowReaderOptions, ParquetRecordBatchReaderBuilder};
use tidegate_proto::document::{self, Dictionary, Part};
use tidegate_proto::{Key, Value};
use tonic::async_trait;

use super::manifest::{DataFile, Manifest};
use super::{SYSTEM, names};
use crate::error::Result;
use crate::kit::blocking;
use crate::sinks::read_back::ColumnSum;
use crate::sinks::store::Store;
use crate::sinks::{
    Commit, Content, Coverage, ExtendedJson, FoundRow, ReadBack, Reading, SinkShard, Written,
};

const COLUMNS: [&str; 4] = ["sequence", "key", "key_bytes", "document"];
/// Rows that are decoded at a time. Each may have many megabytes.
const ROWS_MAX: usize = 128;

pub(super) struct LakeReadBack {
    pub(super) store: Store,
    pub(super) of: SinkShard,
    pub(super) extended: Option<ExtendedJson>,
}

#[async_trait]
impl ReadBack for LakeReadBack {
    fn content(&self, row: &Written<'_>) -> Result<Content> {
        let mut columns = ColumnSum::default();
        columns.add("key", Key::from_bytes(Bytes::copy_from_slice(row.key)).to_string().as_bytes());
        Ok(columns.with(&row.json(self.extended)?))
    }

    async fn read(self: Arc<Self>, reading: Arc<Reading>) -> Result<Coverage> {
        let mut coverage = Coverage::default();
        for (index, name) in reading.names() {
            let shard = SinkShard { shard: name.to_owned(), ..self.of.clone() };
            let (files, has) = self.listed(&shard).await?;
            reading.expect(index, has)?;
            for file in files.into_iter().filter(|it| reading.collections.contains(&it.collection))
            {
                coverage.damage.extend(self.read_file(file, index, Arc::clone(&reading)).await?);
            }
        }
        Ok(coverage)
    }
}

impl LakeReadBack {
    /// The files of a shard, and its last sequence.
    async fn listed(&self, shard: &SinkShard) -> Result<(Vec<DataFile>, u64)> {
        let (mut files, mut has, mut number) = (Vec::new(), 0, 1);
        while let Some(bytes) = self.store.get(&names::manifest(shard, number)).await? {
            let link = Manifest::decode(&bytes, shard, number)?;
            if link.is_of(shard)? {
                has = link.to;
                files.extend(link.files);
            }
            number += 1;
        }
        Ok((files, has))
    }

    /// Returns its damage.
    async fn read_file(
        &self,
        file: DataFile,
        shard: u32,
        reading: Arc<Reading>,
    ) -> Result<Option<String>> {
        let Some(bytes) = self.store.get(&file.path).await? else {
            return Ok(Some(format!("{} is missing", file.path)));
        };
        blocking(SYSTEM, move || {
            let is_whole = take_file(bytes, &file, shard, &reading)?;
            Ok((!is_whole).then(|| format!("{} does not decode", file.path)))
        })
        .await
    }
}

/// Returns whether all of it decodes. CPU-bound.
fn take_file(bytes: Bytes, file: &DataFile, shard: u32, reading: &Reading) -> Result<bool> {
    let options = ArrowReaderOptions::new().with_skip_arrow_metadata(true);
    let reader = ParquetRecordBatchReaderBuilder::try_new_with_options(bytes, options);
    let reader = reader.and_then(|reader| {
        let wanted = ProjectionMask::columns(reader.parquet_schema(), COLUMNS);
        reader.with_projection(wanted).with_batch_size(ROWS_MAX).build()
    });
    let Ok(reader) = reader else { return Ok(false) };
    for rows in reader {
        let taken = rows.ok().and_then(|rows| take(&rows, file, shard, reading));
        if taken.transpose()?.is_none() {
            return Ok(false);
        }
    }
    Ok(true)
}

/// `None` if a column is missing, or of another type.
fn take(rows: &RecordBatch, file: &DataFile, shard: u32, reading: &Reading) -> Option<Result<()>> {
    let [sequences, texts, keys, documents] = COLUMNS.map(|name| rows.column_by_name(name));
    let (sequences, documents) = (sequences?.as_primitive_opt::<UInt64Type>()?, documents?);
    let (texts, keys) = (texts?.as_string_opt::<i32>()?, keys?.as_binary_opt::<i32>()?);
    Some((0..rows.num_rows()).try_for_each(|row| {
        let found = FoundRow::new(&file.collection, keys.value(row), Content::Unknown);
        let (change, commit) = (Some((shard, sequences.value(row))), Commit::File(&file.path));
        reading.report(FoundRow { change, commit, ..found }, || {
            let mut columns = ColumnSum::default();
            columns.add("key", texts.value(row).as_bytes());
            Ok(match documents.as_string_opt::<i32>() {
                _ if documents.is_null(row) => Content::Absent,
                Some(json) => columns.with(json.value(row).as_bytes()),
                None => columns.with(&json_of(documents, row).unwrap_or_default()),
            })
        })
    }))
}

/// Of a Variant, shredded or not; `None` if it does not decode.
fn json_of(documents: &dyn Array, row: usize) -> Option<Vec<u8>> {
    let (cell, mut json) = (documents.as_struct_opt()?, Vec::new());
    let names = Dictionary::parse(binary(cell, "metadata", row)?).ok()?;
    let whole = document::encode(&joined(cell, row, names)?).ok()?;
    document::write_json(&whole.dictionary, &whole.value, &mut json).ok().map(|()| json)
}

/// The value in a pair of `value` and `typed_value`; `None` for a field that the row lacks.
fn joined(cell: &StructArray, row: usize, names: Dictionary<'_>) -> Option<Value> {
    let rest = binary(cell, "value", row).map(|it| Part::new(names, it).decode());
    let rest = rest.transpose().ok()?;
    let Some(typed) = cell.column_by_name("typed_value").filter(|it| it.is_valid(row)) else {
        return rest;
    };
    let Some(object) = typed.as_struct_opt() else { return plain(typed, row) };
    let mut fields = if let Some(Value::Object(others)) = rest { others } else { Vec::new() };
    for (field, cell) in object.fields().iter().zip(object.columns()) {
        let value = joined(cell.as_struct_opt()?, row, names);
        fields.extend(value.map(|value| (field.name().clone(), value)));
    }
    Some(Value::Object(fields))
}

fn plain(column: &dyn Array, row: usize) -> Option<Value> {
    let text = column.as_string_opt::<i32>().map(|it| Value::String(it.value(row).to_owned()));
    text.or_else(|| Some(Value::Bool(column.as_boolean_opt()?.value(row))))
        .or_else(|| Some(Value::Int(column.as_primitive_opt::<Int64Type>()?.value(row))))
        .or_else(|| Some(Value::Double(column.as_primitive_opt::<Float64Type>()?.value(row))))
        .or_else(|| {
            let times = column.as_primitive_opt::<TimestampMicrosecondType>()?;
            Some(Value::TimestampMicros(times.value(row)))
        })
        .or_else(|| {
            let decimals = column.as_primitive_opt::<Decimal128Type>()?;
            Some(Value::fixed(decimals.value(row), decimals.scale().try_into().ok()?))
        })
}

fn binary<'a>(cell: &'a StructArray, name: &str, row: usize) -> Option<&'a [u8]> {
    let column = cell.column_by_name(name)?.as_binary_opt::<i32>()?;
    column.is_valid(row).then(|| column.value(row))
}
