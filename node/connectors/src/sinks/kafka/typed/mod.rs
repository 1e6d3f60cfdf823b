//! Values with a registered schema: a record of optional fields, which later versions only append to.

mod avro;
mod json;
mod protobuf;
mod read_back;

use std::collections::{BTreeMap, HashSet};
use std::sync::{Arc, Mutex};

use tidegate_proto::Documents;

pub(super) use self::read_back::TypedValues;
use super::client::lock;
use super::config::{KafkaConfig, ValueFormat};
use super::registry::Registry;
use crate::error::Result;
use crate::kit::operation_name;
use crate::schema::projection::{Projection, Row};
use crate::schema::value::Cell;
use crate::schema::{Collection, Column, ColumnType};
use crate::sinks::SinkBatch;

/// The first fields of every record; [`Subject::write`] fills them in this order.
const OWN: [(&str, ColumnType); 8] = [
    ("_operation", ColumnType::Text),
    ("_shard", ColumnType::Text),
    ("_sequence", ColumnType::Bigint),
    ("_committed_at", ColumnType::Timestamp),
    ("_schema", ColumnType::Bigint),
    ("_document", ColumnType::Json),
    ("_before", ColumnType::Json),
    ("_problems", ColumnType::Text),
];
/// Protobuf's numbers for inferred columns begin here; for declared ones, above those that it reserves.
const INFERRED_NUMBERS: u32 = 32;
const DECLARED_NUMBERS: std::ops::Range<u32> = 20_000..1 << 29;

/// How one format describes and writes records.
struct Format {
    /// As the registry calls it.
    kind: &'static str,
    schema: fn(&[Field]) -> String,
    write: Write,
}

/// Appends a record, given one cell for each field.
type Write = fn(&[Field], &[Option<Cell<'_>>], &mut Vec<u8>) -> Result<()>;

struct Field {
    name: String,
    kind: ColumnType,
    number: u32,
}

/// The registered schemas of one writer.
pub(super) struct Subjects {
    registry: Registry,
    format: &'static Format,
    /// By collection, the newest.
    known: Mutex<BTreeMap<String, Arc<Subject>>>,
}

/// One version of a collection's schema, with its id in the registry.
pub(super) struct Subject {
    format: &'static Format,
    version: u32,
    id: u32,
    text: String,
    fields: Vec<Field>,
    projection: Projection,
}

/// A change to write.
pub(super) struct Input<'a> {
    pub(super) shard: &'a str,
    pub(super) batch: &'a SinkBatch,
    pub(super) documents: &'a Documents<'a>,
    pub(super) index: usize,
    /// With it, this size takes the place of the documents.
    pub(super) too_large: Option<usize>,
}

impl Subjects {
    /// `None` for values without a registry.
    pub(super) fn new(config: &KafkaConfig) -> Result<Option<Self>> {
        let format = match config.value {
            ValueFormat::Avro => &avro::FORMAT,
            ValueFormat::JsonSchema => &json::FORMAT,
            ValueFormat::Protobuf => &protobuf::FORMAT,
            ValueFormat::Json | ValueFormat::CloudEvents | ValueFormat::Debezium => {
                return Ok(None);
            }
        };
        Ok(Registry::new(config)?.map(|registry| Self {
            registry,
            format,
            known: Mutex::default(),
        }))
    }

    /// One for this version or a later one, if [`Subjects::register`] has made any.
    pub(super) fn covering(&self, Collection { schema, .. }: &Collection) -> Option<Arc<Subject>> {
        lock(&self.known)
            .get(&schema.collection)
            .filter(|it| it.version >= schema.version())
            .cloned()
    }

    /// Asks the registry only if the collection has new columns.
    pub(super) async fn register(&self, collection: &Collection, topic: &str) -> Result<()> {
        if self.covering(collection).is_some() {
            return Ok(());
        }
        let (name, new) = (&collection.schema.collection, Subject::new(self.format, collection));
        let same = lock(&self.known).get(name).filter(|it| it.text == new.text).map(|it| it.id);
        let id = match same {
            Some(id) => id,
            None => self.registry.register(topic, self.format.kind, &new.text).await?,
        };
        let (version, subject) = (new.version, Arc::new(Subject { id, ..new }));
        // Another unit may have registered a later one meanwhile.
        let mut known = lock(&self.known);
        if known.get(name).is_none_or(|it| it.version < version) {
            known.insert(name.clone(), subject);
        }
        Ok(())
    }
}

impl Subject {
    /// Without an id yet.
    fn new(format: &'static Format, collection: &Collection) -> Self {
        let columns = collection.stable_columns();
        let (fields, version) = (fields(&columns), collection.schema.version());
        let text = (format.schema)(&fields);
        Self { format, version, id: 0, text, fields, projection: Projection::new(columns) }
    }

    /// Appends a value in Confluent's wire format.
    pub(super) fn write(&self, input: &Input<'_>, out: &mut Vec<u8>) -> Result<()> {
        let Input { shard, batch, documents, index, too_large } = *input;
        let (change, mut row) = (&batch.batch.changes[index], Row::default());
        let [after, before] = [documents.after(change)?, documents.before(change)?];
        let [after, before] = [after, before].map(|it| it.filter(|_| too_large.is_none()));
        if let Some(document) = after {
            self.projection.apply(document, &mut row)?;
        }
        if let Some(bytes) = too_large {
            row.problems = format!("too large: {bytes} bytes");
        }
        let own: [_; OWN.len()] = [
            Some(Cell::Text(operation_name(change.operation())?)),
            Some(Cell::Text(shard)),
            Some(Cell::Bigint(batch.place(index).sequence.cast_signed())),
            change.committed_ms.checked_mul(1000).filter(|it| *it != 0).map(Cell::Timestamp),
            batch.batch.schema_version(change).map(|version| Cell::Bigint(version.into())),
            after.filter(|_| row.is_partial).map(Cell::Json),
            before.map(Cell::Json),
            (!row.problems.is_empty()).then_some(Cell::Text(&row.problems)),
        ];
        out.push(0);
        out.extend_from_slice(&self.id.to_be_bytes());
        self.write_record(own, &row, out)
    }

    fn write_record<'a>(
        &self,
        own: [Option<Cell<'a>>; OWN.len()],
        row: &Row<'a>,
        out: &mut Vec<u8>,
    ) -> Result<()> {
        let mut cells = vec![None; self.fields.len()];
        cells[..OWN.len()].copy_from_slice(&own);
        for (column, cell) in &row.cells {
            cells[OWN.len() + column] = Some(*cell);
        }
        (self.format.write)(&self.fields, &cells, out)
    }
}

/// A field's name and number depend only on those before it, so that they stay in later versions.
fn fields(columns: &[Column]) -> Vec<Field> {
    let own = OWN.into_iter().zip(1..).map(|((name, kind), number)| Field {
        name: name.to_owned(),
        kind,
        number,
    });
    let mut fields: Vec<_> = own.collect();
    let mut names: HashSet<_> = fields.iter().map(|field| field.name.clone()).collect();
    let mut numbers = HashSet::new();
    for column in columns {
        let plain = identifier(&column.name);
        let mut candidates =
            (1..).map(|it| if it == 1 { plain.clone() } else { format!("{plain}_{it}") });
        let name = candidates.find(|name| names.insert(name.clone())).unwrap_or_default();
        let first = match column.field.and_then(|index| u32::try_from(index).ok()) {
            Some(index) => INFERRED_NUMBERS + index,
            None => {
                DECLARED_NUMBERS.start
                    + crc32c::crc32c(name.as_bytes()) % (DECLARED_NUMBERS.end / 2)
            }
        };
        let number = (first..DECLARED_NUMBERS.end).find(|it| numbers.insert(*it)).unwrap_or(first);
        fields.push(Field { name, kind: column.kind, number });
    }
    fields
}

/// Avro and Protobuf allow only ASCII letters, digits and `_`, and no digit first. Letters of other
/// scripts become their code points.
fn identifier(name: &str) -> String {
    let one = |it: char| match it {
        _ if it.is_ascii_alphanumeric() => it.to_string(),
        _ if it.is_ascii() => "_".to_owned(),
        _ => format!("u{:04x}", u32::from(it)),
    };
    let plain: String = name.chars().map(one).collect();
    if plain.starts_with(|it: char| !it.is_ascii_digit()) { plain } else { format!("_{plain}") }
}

/// Dates, times and decimals as text, for formats without such types; other cells are left out.
fn write_text(cell: Cell<'_>, out: &mut Vec<u8>) {
    use tidegate_proto::document::write_time;
    if let Cell::Decimal(unscaled, scale) = cell {
        let number = tidegate_proto::Decimal::from_parts(unscaled, scale.into());
        out.extend_from_slice(number.to_string().as_bytes());
    } else if let Cell::Timestamp(micros) = cell {
        write_time(micros, out);
    } else if let Cell::Date(days) = cell
        && write_time(i64::from(days) * 86_400_000_000, out)
    {
        out.truncate(out.len() - "T00:00:00.000000Z".len());
    }
}
