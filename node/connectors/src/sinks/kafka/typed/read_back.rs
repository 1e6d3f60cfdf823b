//! Compares typed values field by field, each in its encoding. Those of the change itself are left out.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex};

use prost::encoding::{DecodeContext, decode_key, decode_varint, skip_field};
use serde_json::Value;
use tokio::runtime::Handle;

use super::{OWN, Subject, Subjects};
use crate::error::{ErrorKind, Result};
use crate::schema::Collection;
use crate::schema::projection::Row;
use crate::schema::value::Cell;
use crate::sinks::digest::Members;
use crate::sinks::kafka::client::lock;
use crate::sinks::kafka::config::{KafkaConfig, ValueFormat};
use crate::sinks::kafka::registry::Registry;
use crate::sinks::read_back::ColumnSum;
use crate::sinks::{Content, Written};

/// Indexes in [`OWN`].
const OPERATION: usize = 0;
const SCHEMA: usize = 4;
const DOCUMENT: usize = 5;
const PROBLEMS: usize = 7;

/// The name and the type of each field of an Avro record, without which its bytes cannot be told apart.
type Layout = Vec<(String, String)>;
/// The name of each field that is not null, or for Protobuf its number, and its encoding.
type Fields<'a> = Vec<(String, &'a [u8])>;

pub(in crate::sinks::kafka) struct TypedValues {
    format: ValueFormat,
    registry: Registry,
    /// By collection, as they were at the start.
    subjects: BTreeMap<String, (Subject, Layout)>,
    /// By the id of their schema; `None` for one that the registry does not have.
    layouts: Mutex<HashMap<u32, Option<Arc<Layout>>>>,
}

impl TypedValues {
    /// `None` for values without a registry.
    pub(in crate::sinks::kafka) fn new(
        config: &KafkaConfig,
        collections: &[Collection],
    ) -> Result<Option<Self>> {
        let Some(Subjects { registry, format, .. }) = Subjects::new(config)? else {
            return Ok(None);
        };
        let subjects = collections.iter().map(|collection| {
            let subject = Subject::new(format, collection);
            let layout = layout_of(&subject.text).unwrap_or_default();
            (collection.schema.collection.clone(), (subject, layout))
        });
        let (subjects, layouts) = (subjects.collect(), Mutex::default());
        Ok(Some(Self { format: config.value, registry, subjects, layouts }))
    }

    /// The version of each collection's schema.
    pub(in crate::sinks::kafka) fn versions(&self) -> Vec<(&String, u32)> {
        self.subjects.iter().map(|(name, (subject, _))| (name, subject.version)).collect()
    }

    pub(in crate::sinks::kafka) fn expected(&self, written: &Written<'_>) -> Result<Content> {
        let Some((subject, layout)) = self.subjects.get(written.collection) else {
            return Ok(Content::Unknown);
        };
        let (mut row, mut own, mut record) = (Row::default(), [None; OWN.len()], Vec::new());
        subject.projection.apply(written.document, &mut row)?;
        own[DOCUMENT] = row.is_partial.then_some(Cell::Json(written.document));
        subject.write_record(own, &row, &mut record)?;
        Ok(self.split(&record, layout).map_or(Content::Unknown, |fields| self.digest(&fields)))
    }

    /// `None` if it does not decode. Blocks. The registry must have the schema of a value that `is_own`.
    pub(in crate::sinks::kafka) fn found(
        &self,
        collection: &str,
        value: &[u8],
        is_own: bool,
    ) -> Result<Option<Content>> {
        let Some(([0, id @ ..], record)) = value.split_first_chunk::<5>() else { return Ok(None) };
        let layout = self.layout(u32::from_be_bytes(*id), is_own)?;
        let Some(fields) = layout.and_then(|it| self.split(record, &it)) else { return Ok(None) };
        let own = |index| fields.iter().find(|it| self.own(&it.0) == Some(index)).map(|it| it.1);
        let has = |index, text: &[u8]| {
            own(index).is_some_and(|it| it.windows(text.len()).any(|it| it == text))
        };
        // A newer schema may have columns that were not expected.
        let known = self.subjects.get(collection).map_or(0, |(it, _)| it.version.into());
        Ok(Some(match own(SCHEMA).and_then(|it| self.number(it)) {
            _ if has(OPERATION, b"delete") => Content::Absent,
            version if version > Some(known) || has(PROBLEMS, b"too large: ") => Content::Unknown,
            _ => self.digest(&fields),
        }))
    }

    fn layout(&self, id: u32, is_own: bool) -> Result<Option<Arc<Layout>>> {
        if self.format != ValueFormat::Avro {
            return Ok(Some(Arc::default()));
        }
        if let Some(known) = lock(&self.layouts).get(&id) {
            return Ok(known.clone());
        }
        let layout = match Handle::current().block_on(self.registry.schema(id)) {
            Err(error) if error.kind() == ErrorKind::Config && !is_own => None,
            schema => layout_of(&schema?).map(Arc::new),
        };
        lock(&self.layouts).insert(id, layout.clone());
        Ok(layout)
    }

    fn split<'a>(&self, record: &'a [u8], layout: &Layout) -> Option<Fields<'a>> {
        if self.format == ValueFormat::Avro {
            split_avro(record, layout)
        } else if self.format == ValueFormat::Protobuf {
            split_protobuf(record.strip_prefix(&[0])?)
        } else {
            Members::of(record)?.fields().map(|(name, it)| Some((name?.into_owned(), it))).collect()
        }
    }

    /// The index of a field in [`OWN`].
    fn own(&self, name: &str) -> Option<usize> {
        match self.format == ValueFormat::Protobuf {
            true => name.parse::<usize>().ok()?.checked_sub(1).filter(|it| *it < OWN.len()),
            false => OWN.iter().position(|(own, _)| *own == name),
        }
    }

    /// Of a field with a number that is not negative.
    fn number(&self, mut field: &[u8]) -> Option<u64> {
        if self.format == ValueFormat::JsonSchema {
            return str::from_utf8(field).ok()?.parse().ok();
        }
        decode_varint(&mut field).ok().map(|it| it >> u8::from(self.format == ValueFormat::Avro))
    }

    fn digest(&self, fields: &Fields<'_>) -> Content {
        let mut sum = ColumnSum::default();
        let compared = fields.iter().filter(|it| self.own(&it.0).is_none_or(|it| it == DOCUMENT));
        compared.for_each(|(name, value)| sum.add(name, value));
        sum.alone()
    }
}

/// `None` unless each field of the schema is null or else of one plain type.
fn layout_of(schema: &str) -> Option<Layout> {
    let field = |field: &Value| {
        let kind = Some(&field["type"][1]).filter(|_| field["type"][0] == "null")?;
        let kind = kind.as_str().or_else(|| kind["type"].as_str())?;
        Some((field["name"].as_str()?.to_owned(), kind.to_owned()))
    };
    serde_json::from_str::<Value>(schema).ok()?["fields"].as_array()?.iter().map(field).collect()
}

fn split_avro<'a>(mut rest: &'a [u8], layout: &Layout) -> Option<Fields<'a>> {
    let mut fields = Vec::new();
    for (name, kind) in layout {
        if decode_varint(&mut rest).ok()? == 0 {
            continue;
        }
        let field = rest;
        let more = match kind.as_str() {
            "boolean" => 1,
            "double" => 8,
            "int" | "long" => decode_varint(&mut rest).ok().map(|_| 0)?,
            _ => usize::try_from(decode_varint(&mut rest).ok()? / 2).ok()?,
        };
        rest = rest.get(more..)?;
        fields.push((name.clone(), &field[..field.len() - rest.len()]));
    }
    rest.is_empty().then_some(fields)
}

fn split_protobuf(mut rest: &[u8]) -> Option<Fields<'_>> {
    let mut fields = Vec::new();
    while !rest.is_empty() {
        let (number, kind) = decode_key(&mut rest).ok()?;
        let field = rest;
        skip_field(kind, number, &mut rest, DecodeContext::default()).ok()?;
        fields.push((number.to_string(), &field[..field.len() - rest.len()]));
    }
    Some(fields)
}
