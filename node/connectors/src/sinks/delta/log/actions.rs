//! What entries and checkpoints of a Delta log consist of, as its protocol defines it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::kit::clock;
use crate::sinks::delta::journal::StoredFile;

type Map = BTreeMap<String, Option<String>>;

/// Exactly one field is set; none for an action that does not concern us.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub(in crate::sinks::delta) struct Action {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) protocol: Option<Protocol>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) meta_data: Option<Metadata>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) txn: Option<Txn>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) add: Option<Add>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) remove: Option<Remove>,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub(in crate::sinks::delta) struct Protocol {
    min_reader_version: u32,
    min_writer_version: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    reader_features: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    writer_features: Option<Vec<String>>,
}

#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub(in crate::sinks::delta) struct Metadata {
    pub(in crate::sinks::delta) id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    description: Option<String>,
    format: Value,
    pub(in crate::sinks::delta) schema_string: String,
    #[serde(default)]
    pub(super) partition_columns: Vec<String>,
    #[serde(default)]
    pub(in crate::sinks::delta) configuration: Map,
    created_time: Option<i64>,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub(in crate::sinks::delta) struct Txn {
    pub(super) app_id: String,
    pub(super) version: i64,
    last_updated: Option<i64>,
}

#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub(in crate::sinks::delta) struct Add {
    /// A URI, relative to the table.
    pub(in crate::sinks::delta) path: String,
    #[serde(default)]
    partition_values: Map,
    pub(in crate::sinks::delta) size: u64,
    modification_time: i64,
    pub(in crate::sinks::delta) data_change: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    stats: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    tags: Option<Map>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::sinks::delta) deletion_vector: Option<Vector>,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub(in crate::sinks::delta) struct Remove {
    pub(in crate::sinks::delta) path: String,
    pub(in crate::sinks::delta) deletion_timestamp: Option<i64>,
    pub(super) data_change: bool,
    extended_file_metadata: Option<bool>,
    partition_values: Option<Map>,
    size: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::sinks::delta) deletion_vector: Option<Vector>,
}

/// Where the deleted rows of a data file are listed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub(in crate::sinks::delta) struct Vector {
    pub(in crate::sinks::delta) storage_type: String,
    pub(in crate::sinks::delta) path_or_inline_dv: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::sinks::delta) offset: Option<u32>,
    pub(in crate::sinks::delta) size_in_bytes: u32,
    pub(in crate::sinks::delta) cardinality: u64,
}

/// The tag of a data file with its hash.
const HASH: &str = "tidegate.blake3";
const VECTORS: &str = "deletionVectors";
/// Those that ask nothing of us that we do not do.
const FEATURES: [&str; 5] =
    [VECTORS, "appendOnly", "invariants", "timestampNtz", "vacuumProtocolCheck"];

impl Action {
    pub(in crate::sinks::delta) fn txn(app_id: String, version: u64) -> Self {
        let txn =
            Txn { app_id, version: version.cast_signed(), last_updated: Some(clock::now_ms()) };
        Self { txn: Some(txn), ..Self::default() }
    }
}

impl From<Protocol> for Action {
    fn from(protocol: Protocol) -> Self {
        Self { protocol: Some(protocol), ..Self::default() }
    }
}

impl From<Metadata> for Action {
    fn from(metadata: Metadata) -> Self {
        Self { meta_data: Some(metadata), ..Self::default() }
    }
}

impl From<Add> for Action {
    fn from(add: Add) -> Self {
        Self { add: Some(add), ..Self::default() }
    }
}

impl From<Remove> for Action {
    fn from(remove: Remove) -> Self {
        Self { remove: Some(remove), ..Self::default() }
    }
}

impl Protocol {
    /// The oldest that will do.
    pub(in crate::sinks::delta) fn new(has_vectors: bool) -> Self {
        let features = has_vectors.then(|| vec![VECTORS.to_owned()]);
        let (min_reader_version, min_writer_version) = if has_vectors { (3, 7) } else { (1, 2) };
        let reader_features = features.clone();
        Self { min_reader_version, min_writer_version, reader_features, writer_features: features }
    }

    pub(in crate::sinks::delta) fn has_vectors(&self) -> bool {
        self.writer_features.iter().flatten().any(|it| it == VECTORS)
    }

    /// What a writer needs that we lack.
    pub(super) fn unsupported(&self) -> Option<String> {
        let (reader, writer) = (self.min_reader_version, self.min_writer_version);
        let mut features = self.reader_features.iter().chain(&self.writer_features).flatten();
        let unknown = features.find(|it| !FEATURES.contains(&it.as_str()));
        let is_known = matches!((reader, writer), (1, 1 | 2 | 7) | (3, 7));
        let versions =
            (!is_known).then(|| format!("reader version {reader} and writer version {writer}"));
        unknown.map(|name| format!("the feature {name}")).or(versions)
    }
}

impl Metadata {
    /// Of a new table, without columns.
    pub(in crate::sinks::delta) fn new() -> Self {
        Self {
            id: uuid::Uuid::new_v4().to_string(),
            name: None,
            description: None,
            format: json!({ "provider": "parquet", "options": {} }),
            schema_string: json!({ "type": "struct", "fields": [] }).to_string(),
            partition_columns: Vec::new(),
            configuration: Map::new(),
            created_time: Some(clock::now_ms()),
        }
    }
}

impl Add {
    pub(in crate::sinks::delta) fn new(file: &StoredFile, data_change: bool) -> Self {
        Self {
            path: file.name.clone(),
            partition_values: Map::new(),
            size: file.size,
            modification_time: clock::now_ms(),
            data_change,
            stats: Some(json!({ "numRecords": file.rows }).to_string()),
            tags: file.blake3.clone().map(|hash| [(HASH.to_owned(), Some(hash))].into()),
            deletion_vector: None,
        }
    }

    /// The same file of `rows` rows, of which some are deleted.
    pub(in crate::sinks::delta) fn with_vector(&self, rows: u64, vector: Vector) -> Self {
        let stats = Some(json!({ "numRecords": rows, "tightBounds": false }).to_string());
        Self { data_change: true, stats, deletion_vector: Some(vector), ..self.clone() }
    }

    pub(in crate::sinks::delta) fn removed(&self, data_change: bool) -> Remove {
        Remove {
            path: self.path.clone(),
            deletion_timestamp: Some(clock::now_ms()),
            data_change,
            extended_file_metadata: Some(true),
            partition_values: Some(Map::new()),
            size: Some(self.size),
            deletion_vector: self.deletion_vector.clone(),
        }
    }

    /// blake3 of the file, if its writer has said.
    pub(in crate::sinks::delta) fn hash(&self) -> Option<&str> {
        self.tags.as_ref()?.get(HASH)?.as_deref()
    }

    /// Deleted ones included; `None` if its writer has not said.
    pub(in crate::sinks::delta) fn rows(&self) -> Option<u64> {
        serde_json::from_str::<Value>(self.stats.as_ref()?).ok()?["numRecords"].as_u64()
    }
}
