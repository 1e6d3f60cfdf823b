//! A state as a classic checkpoint: a Parquet file with one action in each row.

use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, AsArray as _, BooleanArray, Int32Array, Int64Array, ListArray, MapArray,
    RecordBatch, StringArray, StructArray,
};
use arrow::buffer::{NullBuffer, OffsetBuffer};
use arrow::datatypes::{DataType, Field, Fields, Int32Type, Int64Type, Schema};
use bytes::Bytes;
use parquet::arrow::ArrowWriter;
use parquet::arrow::arrow_reader::{ArrowReaderOptions, ParquetRecordBatchReaderBuilder};
use parquet::basic::{Compression, ZstdLevel};
use parquet::errors::{ParquetError, Result};
use parquet::file::metadata::RowGroupMetaData;
use parquet::file::properties::WriterProperties;
use serde_json::{Map, Value, json};

use super::actions::Action;
use super::state::{State, Tombstones};

/// Actions that are converted at a time.
const ROWS_MAX: usize = 8192;

/// Returns the file and its number of actions. Leaves out tombstones from before `expiry_ms`.
pub(super) fn encode(state: &State, expiry_ms: i64) -> Result<(Bytes, usize)> {
    let removes = state.removed_since(expiry_ms).into_iter().cloned().map(|mut remove| {
        remove.data_change = false;
        Action::from(remove)
    });
    let groups = [state.actions(false), removes.collect()];
    let fields = fields();
    let properties =
        WriterProperties::builder().set_compression(Compression::ZSTD(ZstdLevel::default()));
    let schema = Arc::new(Schema::new(fields.clone()));
    let mut writer = ArrowWriter::try_new(Vec::new(), schema, Some(properties.build()))?;
    for group in &groups {
        for actions in group.chunks(ROWS_MAX) {
            let rows: Vec<_> = actions.iter().map(|action| json!(action)).collect();
            writer
                .write(&RecordBatch::from(objects(&fields, &rows.iter().collect::<Vec<_>>())?))?;
        }
        // Tombstones get row groups of their own, which readers can skip.
        writer.flush()?;
    }
    Ok((writer.into_inner()?.into(), groups.iter().map(Vec::len).sum()))
}

/// Reads a checkpoint, or one of its parts.
pub(super) fn decode(file: Bytes, keeps: Tombstones) -> Result<Vec<Action>> {
    let options = ArrowReaderOptions::new().with_skip_arrow_metadata(true);
    let reader = ParquetRecordBatchReaderBuilder::try_new_with_options(file, options)?;
    let groups = reader.metadata().row_groups().iter().enumerate();
    let groups = groups.filter(|(_, it)| keeps == Tombstones::Kept || !has_only_tombstones(it));
    let groups = groups.map(|(index, _)| index).collect();
    let mut actions = Vec::new();
    for batch in reader.with_row_groups(groups).with_batch_size(ROWS_MAX).build()? {
        let rows = StructArray::from(batch?);
        for row in 0..rows.len() {
            let action = serde_json::from_value(value(&rows, row));
            actions.push(action.map_err(|error| ParquetError::External(error.into()))?);
        }
    }
    Ok(actions)
}

fn has_only_tombstones(group: &RowGroupMetaData) -> bool {
    let paths = group.columns().iter().find(|it| it.column_path().parts() == ["remove", "path"]);
    paths.and_then(|it| it.statistics()?.null_count_opt()) == Some(0)
}

fn fields() -> Fields {
    use DataType::{Boolean, Int32, Int64, Utf8};
    let of = |fields: &[(&str, &DataType)]| -> Fields {
        fields.iter().map(|(name, kind)| Field::new(*name, (*kind).clone(), true)).collect()
    };
    let object = |fields: &[(&str, &DataType)]| DataType::Struct(of(fields));
    let pair = vec![Field::new("key", Utf8, false), Field::new("value", Utf8, true)];
    let map = &DataType::Map(Arc::new(Field::new_struct("key_value", pair, false)), false);
    let list = &DataType::List(Arc::new(Field::new("element", Utf8, true)));
    let vector = &object(&[
        ("storageType", &Utf8),
        ("pathOrInlineDv", &Utf8),
        ("offset", &Int32),
        ("sizeInBytes", &Int32),
        ("cardinality", &Int64),
    ]);
    let file = [
        ("path", &Utf8),
        ("partitionValues", map),
        ("size", &Int64),
        ("dataChange", &Boolean),
        ("deletionVector", vector),
    ];
    let add = [("modificationTime", &Int64), ("stats", &Utf8), ("tags", map)];
    let remove = [("deletionTimestamp", &Int64), ("extendedFileMetadata", &Boolean)];
    let metadata = [
        ("id", &Utf8),
        ("name", &Utf8),
        ("description", &Utf8),
        ("format", &object(&[("provider", &Utf8), ("options", map)])),
        ("schemaString", &Utf8),
        ("partitionColumns", list),
        ("configuration", map),
        ("createdTime", &Int64),
    ];
    let protocol = [
        ("minReaderVersion", &Int32),
        ("minWriterVersion", &Int32),
        ("readerFeatures", list),
        ("writerFeatures", list),
    ];
    of(&[
        ("txn", &object(&[("appId", &Utf8), ("version", &Int64), ("lastUpdated", &Int64)])),
        ("add", &object(&[&file[..], &add].concat())),
        ("remove", &object(&[&file[..], &remove].concat())),
        ("metaData", &object(&metadata)),
        ("protocol", &object(&protocol)),
    ])
}

fn objects(fields: &Fields, rows: &[&Value]) -> Result<StructArray> {
    let column = |field: &Arc<Field>| {
        array(field.data_type(), &rows.iter().map(|row| &row[field.name()]).collect::<Vec<_>>())
    };
    let columns = fields.iter().map(column).collect::<Result<_>>()?;
    Ok(StructArray::try_new(fields.clone(), columns, nulls(rows))?)
}

#[expect(clippy::wildcard_enum_match_arm, reason = "a checkpoint has no other types")]
fn array(kind: &DataType, rows: &[&Value]) -> Result<ArrayRef> {
    let each = rows.iter();
    Ok(match kind {
        DataType::Boolean => Arc::new(BooleanArray::from_iter(each.map(|it| it.as_bool()))),
        DataType::Int32 => {
            Arc::new(Int32Array::from_iter(each.map(|it| it.as_i64()?.try_into().ok())))
        }
        DataType::Int64 => Arc::new(Int64Array::from_iter(each.map(|it| it.as_i64()))),
        DataType::Struct(fields) => Arc::new(objects(fields, rows)?),
        DataType::List(item) => {
            let ends = OffsetBuffer::from_lengths(
                each.clone().map(|it| it.as_array().map_or(0, Vec::len)),
            );
            let items: Vec<_> = each.filter_map(|it| it.as_array()).flatten().collect();
            let items = array(item.data_type(), &items)?;
            Arc::new(ListArray::try_new(Arc::clone(item), ends, items, nulls(rows))?)
        }
        DataType::Map(pair, _) => {
            let ends = OffsetBuffer::from_lengths(
                each.clone().map(|it| it.as_object().map_or(0, Map::len)),
            );
            let pairs = each.filter_map(|it| it.as_object()).flatten();
            let pairs: Vec<_> =
                pairs.map(|(key, value)| json!({ "key": key, "value": value })).collect();
            let pairs =
                array(pair.data_type(), &pairs.iter().collect::<Vec<_>>())?.as_struct().clone();
            Arc::new(MapArray::try_new(Arc::clone(pair), ends, pairs, nulls(rows), false)?)
        }
        _ => Arc::new(StringArray::from_iter(each.map(|it| it.as_str()))),
    })
}

fn nulls(rows: &[&Value]) -> Option<NullBuffer> {
    Some(NullBuffer::from_iter(rows.iter().map(|it| !it.is_null())))
        .filter(|it| it.null_count() > 0)
}

/// Objects lack their nulls.
#[expect(clippy::wildcard_enum_match_arm, reason = "only parsed statistics have other types")]
fn value(array: &dyn Array, row: usize) -> Value {
    let items = |items: &dyn Array| (0..items.len()).map(|at| value(items, at)).collect::<Vec<_>>();
    match array.data_type() {
        _ if array.is_null(row) => Value::Null,
        DataType::Boolean => array.as_boolean().value(row).into(),
        DataType::Int32 => array.as_primitive::<Int32Type>().value(row).into(),
        DataType::Int64 => array.as_primitive::<Int64Type>().value(row).into(),
        DataType::Utf8 => array.as_string::<i32>().value(row).into(),
        DataType::List(_) => items(&array.as_list::<i32>().value(row)).into(),
        DataType::Map(..) => {
            let pairs = array.as_map().value(row);
            let keys = items(pairs.column(0))
                .into_iter()
                .map(|it| it.as_str().unwrap_or_default().to_owned());
            Value::Object(keys.zip(items(pairs.column(1))).collect())
        }
        DataType::Struct(fields) => {
            let members = fields.iter().zip(array.as_struct().columns());
            let members = members.filter(|(_, column)| column.is_valid(row));
            Value::Object(
                members.map(|(it, column)| (it.name().clone(), value(column, row))).collect(),
            )
        }
        _ => Value::Null,
    }
}
