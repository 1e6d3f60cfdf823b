//! The `[schema]` table of an export file, and the columns that follow from it.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Deserialize;
use tidegate_proto::v1::{Schema, SchemaField};

use super::column::{Column, ColumnType};
use crate::error::{Error, ErrorKind, Result};

/// The most declared columns of an export.
const DECLARED_MAX: usize = 4096;

/// What an export expects of its documents. `deploy/schemas.md` describes each setting.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct Contract {
    learn: Option<bool>,
    on_break: OnBreak,
    pub(super) compatibility: Compatibility,
    /// By collection, the last version whose breaks are accepted.
    pub(super) accepted: BTreeMap<String, u32>,
    latency_ms: Option<u64>,
    columns: Vec<Declared>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum OnBreak {
    #[default]
    Evolve,
    Null,
    Pause,
    Park,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Compatibility {
    #[default]
    None,
    /// Readers of a new version can read older documents.
    Backward,
    /// Readers of an old version can read newer documents.
    Forward,
    Full,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Declared {
    /// `None` for all.
    collection: Option<String>,
    name: String,
    #[serde(rename = "type")]
    kind: ColumnType,
    path: Option<Path>,
    #[serde(default)]
    required: bool,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(untagged, expecting = "a path with dots, or a list of names")]
enum Path {
    Dotted(String),
    Names(Vec<String>),
}

/// Which values of a field decide the type of its column.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Basis {
    /// All so far: for targets that remember the types of their columns.
    All,
    /// Those of the first version that has any, so that every later version gives the same type.
    First,
}

impl Contract {
    /// Checks what the types of its settings do not.
    pub fn validate(&self) -> Result<()> {
        let refuse = |why: &str| Err(Error::new(ErrorKind::Config, format!("[schema] {why}")));
        if self.columns.len() > DECLARED_MAX {
            return refuse(&format!("declares more than {DECLARED_MAX} columns"));
        }
        if !self.learns() && self.compatibility != Compatibility::None {
            return refuse("compatibility needs versions; remove it, or learn = false");
        }
        if self.latency_ms.is_some_and(|ms| ms < 1000) {
            return refuse("latency-ms must be 1000 or more");
        }
        for (at, column) in self.columns.iter().enumerate() {
            let name = &column.name;
            if name.is_empty() || column.path().is_empty() {
                return refuse("every column needs a name, and a path that is not empty");
            }
            let clashes = |other: &Declared| {
                let shared = other.collection.as_ref().is_none_or(|it| column.is_of(it));
                shared && (other.name.eq_ignore_ascii_case(name) || other.path() == column.path())
            };
            if self.columns[..at].iter().any(clashes) {
                return refuse(&format!("column \"{name}\" has the name or the path of another"));
            }
        }
        Ok(())
    }

    /// Whether capture learns schemas, and the cluster keeps them.
    #[must_use]
    pub fn learns(&self) -> bool {
        self.learn.unwrap_or(true)
    }

    /// Whether sinks must not get a change that breaks it.
    pub(crate) fn forbids(&self) -> bool {
        matches!(self.on_break, OnBreak::Pause | OnBreak::Park)
    }

    /// Whether a row that does not fit the declared columns is parked, rather than stop its sink.
    pub(crate) fn parks(&self) -> bool {
        self.on_break == OnBreak::Park
    }

    /// The longest time that a change is expected to take to a sink.
    #[must_use]
    pub fn latency(&self) -> Option<Duration> {
        self.latency_ms.map(Duration::from_millis)
    }

    /// The columns that a new table gets: the declared ones, then those of other fields at the top
    /// level, oldest first.
    #[must_use]
    pub fn columns(&self, schema: &Schema) -> Vec<Column> {
        self.columns_by(schema, Basis::All)
    }

    pub(super) fn columns_by(&self, schema: &Schema, basis: Basis) -> Vec<Column> {
        let mut columns = self.declared(&schema.collection);
        if self.on_break != OnBreak::Evolve && !columns.is_empty() {
            return columns;
        }
        let is_free = |field: &SchemaField| columns.iter().all(|it| it.path != field.path);
        let fields = schema.fields.iter().enumerate().filter(|(_, it)| it.is_top() && is_free(it));
        let inferred = fields.filter_map(|(index, field)| {
            let first = field.value_types().next()?.since;
            let types = field.value_types().filter(|it| basis == Basis::All || it.since == first);
            let (name, path) = (field.path[0].clone(), field.path.clone());
            let kind = ColumnType::holding(types)?;
            Some((first, Column { name, path, kind, required: false, field: Some(index) }))
        });
        let mut inferred: Vec<_> = inferred.collect();
        inferred.sort_by_key(|(first, _)| *first);
        columns.extend(inferred.into_iter().map(|(_, column)| column));
        columns
    }

    pub(super) fn declared(&self, collection: &str) -> Vec<Column> {
        let column = |it: &Declared| Column {
            name: it.name.clone(),
            path: it.path(),
            kind: it.kind,
            required: it.required,
            field: None,
        };
        self.columns.iter().filter(|it| it.is_of(collection)).map(column).collect()
    }
}

impl Declared {
    fn is_of(&self, collection: &str) -> bool {
        self.collection.as_ref().is_none_or(|only| only == collection)
    }

    fn path(&self) -> Vec<String> {
        match &self.path {
            None => vec![self.name.clone()],
            Some(Path::Dotted(text)) => text.split('.').map(str::to_owned).collect(),
            Some(Path::Names(names)) => names.clone(),
        }
    }
}
