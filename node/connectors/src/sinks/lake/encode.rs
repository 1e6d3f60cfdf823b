//! Encodes rows as one Parquet data file.
//!
//! The bytes depend only on the rows and the settings: row groups are cut by rows and bytes,
//! regardless of how the rows were batched, and the file does not contain when or where it was
//! written.

use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::{Schema, SchemaRef};
use parquet::arrow::arrow_writer::ArrowWriterOptions;
use parquet::arrow::{ArrowSchemaConverter, ArrowWriter};
use parquet::basic::{Compression as Codec, Encoding, LogicalType, ZstdLevel};
use parquet::errors::ParquetError;
use parquet::file::properties::{EnabledStatistics, WriterProperties};
use parquet::schema::types::{ColumnPath, SchemaDescriptor, Type, TypePtr};

use super::config::{Compression, DocumentForm};
use super::form::Form;
use super::rows::{Rows, schema};
use crate::error::{Error, ErrorKind, Result};
use crate::sinks::ExtendedJson;
use crate::sinks::SinkBatch;

/// A row group is written once it has this many bytes or rows.
const GROUP_BYTES: usize = 8 << 20;
const GROUP_ROWS: usize = 65_536;
/// Version of the Variant specification.
const VARIANT_VERSION: i8 = 1;

/// Settings of a sink's data files.
#[derive(Clone, Copy, Debug)]
pub(super) struct FileSettings {
    /// How pages are compressed.
    pub(super) compression: Compression,
    pub(super) documents: DocumentForm,
    pub(super) extended_json: Option<ExtendedJson>,
    /// Whether there is a column `details`.
    pub(super) details: bool,
    /// Whether stable fields of variants get columns.
    pub(super) shred: bool,
}

/// Builds one file. Keeps the rows of the current group and the encoded bytes of earlier ones in
/// memory.
#[derive(Debug)]
pub(super) struct FileEncoder {
    shard: String,
    settings: FileSettings,
    rows: Rows,
    writer: Option<Writer>,
    first: u64,
    last: u64,
    count: u64,
}

#[derive(Debug)]
struct Writer {
    parquet: ArrowWriter<Vec<u8>>,
    schema: SchemaRef,
    form: Form,
}

/// A complete file.
#[derive(Debug)]
pub(super) struct Encoded {
    pub(super) bytes: Vec<u8>,
    pub(super) rows: u64,
    /// The sequences of its first and last row.
    pub(super) from: u64,
    pub(super) to: u64,
}

impl FileEncoder {
    pub(super) fn new(shard: &str, settings: FileSettings) -> Self {
        let shard = shard.to_owned();
        let (rows, writer) = (Rows::default(), None);
        Self { shard, settings, rows, writer, first: 0, last: 0, count: 0 }
    }

    /// Appends the change at `row` of `batch`. Encodes a row group when one is complete.
    pub(super) fn push(&mut self, batch: &SinkBatch, row: usize) -> Result<()> {
        let sequence = batch.place(row).sequence;
        assert!(sequence >= self.last, "rows are added in the order of their sequences");
        if self.count == 0 {
            self.first = sequence;
        }
        self.last = sequence;
        self.count += 1;
        self.rows.push(batch, row);
        if self.rows.bytes() >= GROUP_BYTES || self.rows.len() >= GROUP_ROWS {
            self.write_group()?;
        }
        Ok(())
    }

    /// Whether no row was added.
    pub(super) fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Approximate memory that its rows use, in bytes.
    pub(super) fn memory_bytes(&self) -> u64 {
        let encoded = self.writer.as_ref().map_or(0, |writer| writer.parquet.inner().capacity());
        (self.rows.memory_bytes() + encoded) as u64
    }

    /// Completes the file.
    pub(super) fn finish(mut self) -> Result<Encoded> {
        self.write_group()?;
        let writer = self.writer.take();
        let writer = writer.ok_or_else(|| corrupt("a data file has no rows"))?;
        let bytes = writer.parquet.into_inner().map_err(encoding)?;
        Ok(Encoded { bytes, rows: self.count, from: self.first, to: self.last })
    }

    fn write_group(&mut self) -> Result<()> {
        if self.rows.len() == 0 {
            return Ok(());
        }
        let rows = std::mem::take(&mut self.rows);
        let writer = match &mut self.writer {
            Some(writer) => writer,
            vacant => {
                let form = match self.settings.documents {
                    DocumentForm::Variant if self.settings.shred => {
                        Form::Variant(rows.profile()?.schema())
                    }
                    DocumentForm::Variant => Form::Variant(None),
                    DocumentForm::Json => Form::Json(self.settings.extended_json),
                };
                vacant.insert(Writer::open(form, self.settings)?)
            }
        };
        let mut columns = rows.columns(&self.shard, &writer.form)?;
        if self.settings.details {
            columns.push(rows.details(self.settings.extended_json)?);
        }
        let group = RecordBatch::try_new(Arc::clone(&writer.schema), columns).map_err(encoding)?;
        writer.parquet.write(&group).map_err(encoding)?;
        writer.parquet.flush().map_err(encoding)
    }
}

impl Writer {
    fn open(form: Form, settings: FileSettings) -> Result<Self> {
        let schema = schema(&form, settings.details).map_err(encoding)?;
        let options = ArrowWriterOptions::new()
            .with_properties(properties(settings.compression)?)
            .with_parquet_schema(stored(&schema).map_err(encoding)?)
            .with_skip_arrow_metadata(true);
        let parquet = ArrowWriter::try_new_with_options(Vec::new(), Arc::clone(&schema), options)
            .map_err(encoding)?;
        Ok(Self { parquet, schema, form })
    }
}

/// The schema as stored in the file. The library omits the version of variants, and Spark cannot
/// open such a file.
fn stored(schema: &Schema) -> Result<SchemaDescriptor, ParquetError> {
    let made = ArrowSchemaConverter::new().convert(schema)?;
    let root = made.root_schema();
    let fields = root.get_fields().iter().map(versioned).collect::<Result<_, _>>()?;
    let root = Type::group_type_builder(root.name()).with_fields(fields).build()?;
    Ok(SchemaDescriptor::new(Arc::new(root)))
}

fn versioned(field: &TypePtr) -> Result<TypePtr, ParquetError> {
    let info = field.get_basic_info();
    if !matches!(info.logical_type_ref(), Some(LogicalType::Variant(_))) {
        return Ok(Arc::clone(field));
    }
    let group = Type::group_type_builder(field.name())
        .with_repetition(info.repetition())
        .with_logical_type(Some(LogicalType::variant(Some(VARIANT_VERSION))))
        .with_fields(field.get_fields().to_vec());
    Ok(Arc::new(group.build()?))
}

fn properties(compression: Compression) -> Result<WriterProperties> {
    let codec = match compression {
        Compression::Zstd => Codec::ZSTD(ZstdLevel::try_new(1).map_err(encoding)?),
        Compression::None => Codec::UNCOMPRESSED,
    };
    let mut builder = WriterProperties::builder()
        .set_created_by("tidegate".to_owned())
        .set_compression(codec)
        .set_max_row_group_row_count(None)
        .set_max_row_group_bytes(None);
    for column_name in ["sequence", "clock", "previous"] {
        let column = ColumnPath::from(column_name);
        builder = builder
            .set_column_dictionary_enabled(column.clone(), false)
            .set_column_encoding(column, Encoding::DELTA_BINARY_PACKED);
    }
    // Values rarely repeat, so a dictionary would be built only to be discarded.
    for column in ["key", "key_bytes", "content_hash"] {
        builder = builder.set_column_dictionary_enabled(column.into(), false);
    }
    // The column of JSON text, and the values of variants.
    let value = |column: &str| ColumnPath::from(vec![column.to_owned(), "value".to_owned()]);
    for column in ["document", "before"].into_iter().flat_map(|it| [it.into(), value(it)]) {
        builder = builder
            .set_column_dictionary_enabled(column.clone(), false)
            .set_column_statistics_enabled(column, EnabledStatistics::None);
    }
    Ok(builder.build())
}

pub(super) fn encoding(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Error {
    corrupt("encode a data file for the lake").because(error)
}

pub(super) fn corrupt(what: &str) -> Error {
    Error::new(ErrorKind::Corrupt, what)
}
