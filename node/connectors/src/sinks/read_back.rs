//! Reading a target back, to compare it with its source (adr/0025).
//!
//! A sink says what a document must look like in its target, and what it finds there. Both are digests
//! of values, so nothing that was stored beside those is trusted.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use bytes::Bytes;
use tidegate_proto::document::Part;
use tonic::async_trait;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed, xxh3_128_with_seed};

use super::digest;
use super::json::{ExtendedJson, write_document};
use crate::error::{Error, ErrorKind, Result};

/// One sink of one export. It compares the columns that its target had when it was opened. Changes nothing.
#[async_trait]
pub trait ReadBack: Send + Sync {
    /// Describes those columns. Digests can be compared only among values that agree on this.
    fn columns(&self) -> String {
        String::new()
    }

    /// Identifies a row as the target does.
    fn id(&self, collection: &str, key: &[u8]) -> Result<u128> {
        Ok(row_id(collection, key))
    }

    /// What [`ReadBack::read`] finds if `row` was written correctly. CPU-bound.
    fn content(&self, row: &Written<'_>) -> Result<Content>;

    /// Reports all rows or changes that readers of the target see, in any order. Those that are written
    /// meanwhile may be among them.
    async fn read(self: Arc<Self>, reading: Arc<Reading>) -> Result<Coverage>;
}

/// A document on its way to a sink.
#[derive(Clone, Copy, Debug)]
pub struct Written<'a> {
    /// The name of its shard.
    pub shard: &'a str,
    /// The name of its collection.
    pub collection: &'a str,
    /// The encoded key.
    pub key: &'a [u8],
    /// After the transforms.
    pub document: Part<'a>,
    /// See `Details.layout`.
    pub layout: &'a [u8],
}

/// The state of a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Content {
    /// It has no row, or is deleted.
    #[default]
    Absent,
    /// Its document cannot be compared.
    Unknown,
    /// Digests of its values.
    Row {
        /// Of the whole document.
        document: u64,
        /// Of the columns that repeat its key and parts of its document.
        columns: u64,
    },
}

/// A row or a change in a target.
#[derive(Clone, Copy, Debug)]
pub struct FoundRow<'a> {
    /// See [`ReadBack::id`].
    pub id: u128,
    /// The name of its collection.
    pub collection: &'a str,
    /// The encoded key, as far as that can be told of what another program wrote.
    pub key: &'a [u8],
    /// What it says of the key.
    pub content: Content,
    /// In a history: the index of the shard and the sequence that it names.
    pub change: Option<(u32, u64)>,
    /// Orders the changes of a key, if the target has an order of its own.
    pub arrival: (u64, u64),
    /// Where it is.
    pub commit: Commit<'a>,
}

/// What has brought a row into a target.
#[derive(Clone, Copy, Debug, Default)]
pub enum Commit<'a> {
    /// It is not from a target, or that was not asked.
    #[default]
    Unknown,
    /// By its name.
    File(&'a str),
    /// A table, and the id of the transaction that wrote the row last.
    Transaction(&'a str, i64),
    /// A topic, a partition and an offset.
    Record(&'a str, i32, i64),
}

impl std::fmt::Display for Commit<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Unknown => Ok(()),
            Self::File(name) => write!(f, "file {name}"),
            Self::Transaction(table, id) => write!(f, "table {table}, transaction {id}"),
            Self::Record(topic, partition, offset) => {
                write!(f, "topic {topic}, partition {partition}, offset {offset}")
            }
        }
    }
}

/// What to read, and who takes it.
pub struct Reading {
    /// By index, the name of each shard and the last sequence that was delivered of it.
    pub shards: Vec<(String, u64)>,
    /// Rows of others may be left out.
    pub collections: BTreeSet<String>,
    /// Encoded; rows of others may be left out. Empty for all.
    pub keys: Vec<Bytes>,
    /// By [`ReadBack::id`]; the content of others may be reported as unknown. `None` for all.
    pub ids: Option<Arc<HashSet<u128>>>,
    /// May block. An error ends the reading.
    pub take: Box<Take>,
}

/// See [`Reading::take`].
pub type Take = dyn Fn(FoundRow<'_>) -> Result<()> + Send + Sync;

/// What a target should have, and what could not be read.
#[derive(Clone, Debug, Default)]
pub struct Coverage {
    /// How much of the changes it keeps.
    pub keeps: Keeps,
    /// It may have a change twice.
    pub may_repeat: bool,
    /// One for each file that is missing or does not decode. Contains nothing from a row.
    pub damage: Vec<String>,
}

/// How much of its changes a target keeps; the later, the less of a history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Keeps {
    /// One row for each key.
    Rows,
    /// All of them.
    #[default]
    Changes,
    /// At least the last of each key.
    LastChanges,
    /// Only recent ones, so keys may be gone.
    RecentChanges,
}

impl std::fmt::Debug for Reading {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Reading").field("shards", &self.shards).finish_non_exhaustive()
    }
}

impl Reading {
    /// Each shard's index and name.
    pub(super) fn names(&self) -> impl Iterator<Item = (u32, &str)> {
        (0..).zip(self.shards.iter().map(|(name, _)| name.as_str()))
    }

    /// Hands `row` over, with its `content` if that is asked for.
    pub(super) fn report(
        &self,
        row: FoundRow<'_>,
        content: impl FnOnce() -> Result<Content>,
    ) -> Result<()> {
        let is_asked = self.ids.as_ref().is_none_or(|ids| ids.contains(&row.id));
        (self.take)(if is_asked { FoundRow { content: content()?, ..row } } else { row })
    }

    /// Fails if a folder `has` less of a shard than was delivered: then it is not the sink's, and each
    /// row would seem to be missing.
    pub(super) fn expect(&self, shard: u32, has: u64) -> Result<()> {
        let (name, delivered) = &self.shards[shard as usize];
        if has >= *delivered {
            return Ok(());
        }
        let why = format!(
            "it has shard {name} up to sequence {has}, and {delivered} was delivered: its record of \
             that is damaged, or its folder is not the same on all nodes"
        );
        Err(Error::new(ErrorKind::Config, why))
    }
}

impl<'a> FoundRow<'a> {
    /// Under the usual id, and without an order of the target.
    pub(super) fn new(collection: &'a str, key: &'a [u8], content: Content) -> Self {
        Self::with_id(row_id(collection, key), collection, key, content)
    }

    /// Without a change, an order or a commit.
    #[must_use]
    pub fn with_id(id: u128, collection: &'a str, key: &'a [u8], content: Content) -> Self {
        Self {
            id,
            collection,
            key,
            content,
            change: None,
            arrival: (0, 0),
            commit: Commit::Unknown,
        }
    }
}

impl Written<'_> {
    /// Its document as sinks write it.
    pub(super) fn json(&self, extended: Option<ExtendedJson>) -> Result<Vec<u8>> {
        let mut json = Vec::with_capacity(2 * self.document.bytes().len() + 256);
        write_document(self.document, self.layout, extended, &mut json).map(|()| json)
    }
}

/// The digest of a row's columns. Their order does not matter, nor do those that are null.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ColumnSum(u64);

impl ColumnSum {
    pub(super) fn add(&mut self, name: &str, value: &[u8]) {
        self.0 = self.0.wrapping_add(xxh3_64_with_seed(value, xxh3_64(name.as_bytes())));
    }

    /// The row whose document is in these columns.
    pub(super) fn alone(self) -> Content {
        Content::Row { document: self.0, columns: 0 }
    }

    /// The row with these columns and this document.
    pub(super) fn with(self, json: &[u8]) -> Content {
        Content::Row { document: digest::of(json), columns: self.0 }
    }
}

pub(super) fn row_id(collection: &str, key: &[u8]) -> u128 {
    xxh3_128_with_seed(key, xxh3_64(collection.as_bytes()))
}
