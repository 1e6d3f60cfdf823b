//! Writes data files, and copies their rows into new ones.

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow::array::{ArrayRef, BooleanArray, RecordBatch, new_null_array};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef, TimeUnit};
use bytes::Bytes;
use parquet::arrow::ArrowWriter;
use parquet::arrow::ProjectionMask;
use parquet::arrow::arrow_reader::{
    ArrowReaderOptions, ParquetRecordBatchReaderBuilder, RowSelection,
};
use parquet::arrow::arrow_writer::ArrowWriterOptions;
use parquet::basic::{Compression, ZstdLevel};
use parquet::errors::ParquetError;
use parquet::file::properties::{EnabledStatistics, WriterProperties};
use roaring::RoaringTreemap;

use super::columns::KEY_BYTES;
use super::damaged;
use super::journal::StoredFile;
use super::values::data_type;
use crate::error::{Error, ErrorKind, Result};
use crate::schema::ColumnType;

/// A row group ends at about this size, compressed.
const GROUP_BYTES: usize = 32 << 20;
/// Rows that are copied at a time, unless they are larger than the second.
const COPIED_ROWS_MAX: usize = 1024;
const COPIED_BYTES_MAX: usize = 4 << 20;

/// A complete file that is not stored yet.
#[derive(Clone, Debug)]
pub(super) struct NewFile {
    pub(super) bytes: Bytes,
    pub(super) rows: u64,
    blake3: String,
}

/// A data file, and its rows that are not to be copied.
#[derive(Debug)]
pub(super) struct OldFile {
    /// For errors.
    pub(super) path: String,
    pub(super) bytes: Bytes,
    pub(super) dead: RoaringTreemap,
}

pub(super) struct FileWriter {
    parquet: ArrowWriter<Vec<u8>>,
    schema: SchemaRef,
    rows: u64,
}

impl NewFile {
    pub(super) fn stored_as(&self, name: String) -> StoredFile {
        StoredFile {
            name,
            size: self.bytes.len() as u64,
            rows: self.rows,
            blake3: Some(self.blake3.clone()),
        }
    }
}

impl FileWriter {
    pub(super) fn new(fields: Vec<Field>) -> Result<Self> {
        let mut properties = WriterProperties::builder()
            .set_created_by("tidegate".to_owned())
            .set_compression(Compression::ZSTD(ZstdLevel::default()))
            .set_statistics_enabled(EnabledStatistics::Chunk)
            // Enough for a column with few different values; for others, more is wasted work.
            .set_dictionary_page_size_limit(64 << 10);
        for name in ["_key", KEY_BYTES, "_sequence", "_document", "_before"] {
            properties = properties.set_column_dictionary_enabled(name.into(), false);
        }
        for name in [KEY_BYTES, "_document", "_before"] {
            properties =
                properties.set_column_statistics_enabled(name.into(), EnabledStatistics::None);
        }
        let options = ArrowWriterOptions::new().with_properties(properties.build());
        let schema = Arc::new(Schema::new(fields));
        let parquet = ArrowWriter::try_new_with_options(
            Vec::new(),
            Arc::clone(&schema),
            options.with_skip_arrow_metadata(true),
        );
        Ok(Self { parquet: parquet.map_err(unwritten)?, schema, rows: 0 })
    }

    /// Appends rows, given as one array for each field.
    pub(super) fn write(&mut self, columns: Vec<ArrayRef>) -> Result<()> {
        let rows = RecordBatch::try_new(Arc::clone(&self.schema), columns).map_err(unwritten)?;
        self.parquet.write(&rows).map_err(unwritten)?;
        self.rows += rows.num_rows() as u64;
        if self.parquet.in_progress_size() >= GROUP_BYTES {
            self.parquet.flush().map_err(unwritten)?;
        }
        Ok(())
    }

    pub(super) fn finish(self) -> Result<NewFile> {
        let bytes = self.parquet.into_inner().map_err(unwritten)?;
        let blake3 = blake3::hash(&bytes).to_hex().to_string();
        Ok(NewFile { bytes: bytes.into(), rows: self.rows, blake3 })
    }
}

/// One file with the live rows of all, in order, and with all their columns. CPU-bound.
pub(super) fn merge(files: &[OldFile]) -> Result<NewFile> {
    let readers = files.iter().map(|it| open(it).map_err(|error| damaged(&it.path, error)));
    let readers = readers.collect::<Result<Vec<_>>>()?;
    let mut names = BTreeSet::new();
    let fields = readers.iter().flat_map(|reader| reader.schema().fields());
    let fields = fields.filter(|field| names.insert(field.name().clone()));
    let fields: Vec<_> = fields.map(|field| Field::clone(field).with_nullable(true)).collect();
    let mut merged = FileWriter::new(fields.clone())?;
    for (file, reader) in files.iter().zip(readers) {
        let indexes: Vec<_> =
            fields.iter().map(|it| reader.schema().index_of(it.name()).ok()).collect();
        for rows in reader.build().map_err(|error| damaged(&file.path, error))? {
            let rows = rows.map_err(|error| damaged(&file.path, error))?;
            let columns = fields.iter().zip(&indexes).map(|(field, index)| match index {
                Some(index) => Arc::clone(rows.column(*index)),
                None => new_null_array(field.data_type(), rows.num_rows()),
            });
            merged.write(columns.collect())?;
        }
    }
    merged.finish()
}

/// A reader of its live rows.
pub(super) fn open(file: &OldFile) -> Result<ParquetRecordBatchReaderBuilder<Bytes>, ParquetError> {
    let open = |options| {
        ParquetRecordBatchReaderBuilder::try_new_with_options(file.bytes.clone(), options)
    };
    let mut reader = open(ArrowReaderOptions::new().with_skip_arrow_metadata(true))?;
    // Spark writes times as INT96, which would be read as nanoseconds and overflow.
    let is_int96 =
        |field: &Field| *field.data_type() == DataType::Timestamp(TimeUnit::Nanosecond, None);
    if reader.schema().fields().iter().any(|field| is_int96(field)) {
        let fields = reader.schema().fields().iter().map(|field| match is_int96(field) {
            true => Field::clone(field).with_data_type(data_type(ColumnType::Timestamp)),
            false => Field::clone(field),
        });
        let schema = Arc::new(Schema::new(fields.collect::<Vec<_>>()));
        reader = open(ArrowReaderOptions::new().with_schema(schema))?;
    }
    let rows = reader.metadata().file_metadata().num_rows().unsigned_abs();
    let bytes = reader.metadata().row_groups().iter().map(|it| it.total_byte_size().unsigned_abs());
    let row_bytes = usize::try_from(bytes.sum::<u64>() / rows.max(1)).unwrap_or(usize::MAX);
    let is_live = BooleanArray::from_iter((0..rows).map(|row| Some(!file.dead.contains(row))));
    let batch = (COPIED_BYTES_MAX / row_bytes.max(1)).clamp(1, COPIED_ROWS_MAX);
    Ok(reader.with_row_selection(RowSelection::from_filters(&[is_live])).with_batch_size(batch))
}

/// All rows of `file`, also those that are deleted, with only those of `columns` that it has.
pub(super) fn columns<'a>(
    file: &'a OldFile,
    columns: [&str; 3],
) -> Result<impl Iterator<Item = Result<RecordBatch>> + use<'a>> {
    let reader = open(file).and_then(|reader| {
        let wanted = ProjectionMask::columns(reader.parquet_schema(), columns);
        reader.with_projection(wanted).build()
    });
    let reader = reader.map_err(|error| damaged(&file.path, error))?;
    Ok(reader.map(|rows| rows.map_err(|error| damaged(&file.path, error))))
}

pub(super) fn unwritten(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Error {
    Error::new(ErrorKind::Corrupt, "encode a data file of a table").because(error)
}
