//! The columns of a table. Its own schema is the record: the metadata of a column names its field, so
//! all writers fill it alike. Columns are added, and never changed.

use std::collections::{HashMap, HashSet};

use serde_json::{Value, json};

use super::config::Shape;
use super::damaged;
use super::log::Metadata;
use super::names::Paths;
use crate::error::Result;
use crate::schema::projection::Projection;
use crate::schema::{Column, ColumnType};

pub(super) const KEY_BYTES: &str = "_key_bytes";
/// In a column's metadata: the name that it was wanted under, its path and its type, as JSON.
const SOURCE: &str = "tidegate.source";

/// A column that says something about the change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Own {
    Key,
    Operation,
    CommittedAt,
    CapturedAt,
    Document,
    Before,
    Problems,
    Schema,
    Shard,
    Sequence,
    KeyBytes,
}

const OWN: [(Own, &str, ColumnType); 11] = [
    (Own::Key, "_key", ColumnType::Text),
    (Own::Operation, "_operation", ColumnType::Text),
    (Own::CommittedAt, "_committed_at", ColumnType::Timestamp),
    (Own::CapturedAt, "_captured_at", ColumnType::Timestamp),
    (Own::Document, "_document", ColumnType::Json),
    (Own::Before, "_before", ColumnType::Json),
    (Own::Problems, "_problems", ColumnType::Text),
    (Own::Schema, "_schema", ColumnType::Bigint),
    (Own::Shard, "_shard", ColumnType::Text),
    (Own::Sequence, "_sequence", ColumnType::Bigint),
    (Own::KeyBytes, KEY_BYTES, ColumnType::Binary),
];

#[derive(Debug)]
pub(super) struct Columns {
    pub(super) own: Vec<(Own, &'static str, ColumnType)>,
    /// Those with parts of documents, under their names in the table.
    pub(super) parts: Projection,
}

/// What identifies a column: the name that it was wanted under, and its path.
type Source = (String, Vec<String>);

impl Columns {
    /// Adds to `metadata` what it lacks. Columns of other programs stay as they are, and are null in
    /// our rows.
    pub(super) fn extend(
        metadata: &mut Metadata,
        shape: Shape,
        wanted: &[Column],
        paths: &Paths,
    ) -> Result<Self> {
        let schema = serde_json::from_str::<Value>(&metadata.schema_string).ok();
        let fields =
            schema.and_then(|mut it| serde_json::from_value(it.get_mut("fields")?.take()).ok());
        let mut fields: Vec<Value> = fields.ok_or_else(|| damaged(&paths.log, "its schema"))?;
        let before = fields.len();
        let of_history = |own| matches!(own, Own::Operation | Own::CapturedAt | Own::Before);
        let own = OWN.into_iter().filter(|(own, ..)| shape == Shape::Changes || !of_history(*own));
        let own: Vec<_> = own.collect();
        let mut own_fields = own.iter().map(|(_, name, kind)| field(name, *kind, json!({})));
        // The key comes first, and the rest after the first columns, where it is less in the way.
        fields.extend(own_fields.next().filter(|_| before == 0));
        add_missing(&mut fields, wanted);
        fields.extend(own_fields.filter(|_| before == 0));
        if fields.len() > before {
            metadata.schema_string = json!({ "type": "struct", "fields": fields }).to_string();
        }
        let required: HashSet<_> =
            wanted.iter().filter(|it| it.required).map(|it| &it.path).collect();
        let parts = fields.iter().filter_map(|field| {
            let ((_, path), kind) = source(field)?;
            let (name, required) = (field["name"].as_str()?.to_owned(), required.contains(&path));
            Some(Column { name, path, kind, required, field: None })
        });
        Ok(Self { own, parts: Projection::new(parts.collect()) })
    }
}

fn add_missing(fields: &mut Vec<Value>, wanted: &[Column]) {
    let present: HashSet<Source> = fields.iter().filter_map(|it| Some(source(it)?.0)).collect();
    let missing = wanted.iter().filter(|it| !present.contains(&(it.name.clone(), it.path.clone())));
    let names =
        fields.iter().filter_map(|it| it["name"].as_str()).chain(OWN.map(|(_, name, _)| name));
    let mut taken: HashMap<_, _> = names.map(|name| (fold(name), 1)).collect();
    // Names that need no change are served first.
    let mut missing: Vec<_> = missing.collect();
    missing.sort_by_key(|column| plain(&column.name) != column.name);
    for column in missing {
        let name = unique(&plain(&column.name), &mut taken);
        let source = json!([column.name, column.path, column.kind.to_string()]).to_string();
        fields.push(field(&name, column.kind, json!({ SOURCE: source })));
    }
}

fn source(field: &Value) -> Option<(Source, ColumnType)> {
    let (name, path, kind): (_, Vec<_>, _) =
        serde_json::from_str(field["metadata"][SOURCE].as_str()?).ok()?;
    (!path.is_empty()).then_some(((name, path), kind))
}

fn field(name: &str, kind: ColumnType, metadata: Value) -> Value {
    let kind = match kind {
        ColumnType::Bigint => "long".to_owned(),
        ColumnType::Text | ColumnType::Json => "string".to_owned(),
        ColumnType::Boolean
        | ColumnType::Decimal { .. }
        | ColumnType::Double
        | ColumnType::Binary
        | ColumnType::Timestamp
        | ColumnType::Date => kind.to_string(),
    };
    let mut field = json!({ "name": name, "type": kind, "nullable": true });
    field["metadata"] = metadata;
    field
}

/// Letters and digits of any script stay. Spaces and some signs would need column mapping, which not
/// all engines have, and a dot reads as nesting.
fn plain(name: &str) -> String {
    let is_kept = |it: char| {
        it.is_ascii_alphanumeric() || !(it.is_ascii() || it.is_whitespace() || it.is_control())
    };
    let plain: String = name.chars().map(|it| if is_kept(it) { it } else { '_' }).collect();
    if plain.is_empty() { "_".to_owned() } else { plain }
}

/// Engines ignore case. `taken` has the last number that was tried for each name.
fn unique(name: &str, taken: &mut HashMap<String, u32>) -> String {
    let mut candidate = name.to_owned();
    while taken.contains_key(&fold(&candidate)) {
        let number = taken.entry(fold(name)).or_insert(1);
        *number += 1;
        candidate = format!("{name}_{number}");
    }
    taken.insert(fold(&candidate), 1);
    candidate
}

fn fold(name: &str) -> String {
    name.to_uppercase().to_lowercase()
}
