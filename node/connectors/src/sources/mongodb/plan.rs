//! Divides a snapshot into chunks.
//!
//! All documents that could exist have one order: by the name of their collection, then by `_id`.
//! Chunks are spans of it. So a plan covers collections that appear later, and serves every round.

use futures::{StreamExt as _, TryStreamExt as _, stream};
use mongodb::bson::rawdoc;
use prost::Message;
use tidegate_proto::v1::ShardSpec;

use super::catalog::{self, REQUESTS_MAX};
use super::client::Client;
use super::selection::Selection;
use crate::error::{Error, ErrorKind, Result};

/// Beyond this, chunks are larger than `chunk-bytes`: checkpoints name each.
const CHUNKS_MAX: u64 = 256;
const SAMPLES_PER_CHUNK: usize = 16;
/// No chunk ends at a longer `_id`: the cluster's state has the plan.
const ID_BYTES_MAX: usize = 1024;

/// A shard's descriptor.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Plan {
    /// Where each chunk but the last ends.
    #[prost(message, repeated, tag = "1")]
    ends: Vec<Point>,
}

/// A place between two documents, and a chunk's cursor. The default is before all.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Point {
    #[prost(string, tag = "1")]
    pub(super) collection: String,
    /// The BSON of `{_id: ...}` that it follows; empty if it follows the whole collection.
    #[prost(bytes = "vec", tag = "2")]
    pub(super) id: Vec<u8>,
}

/// What is left of a chunk.
#[derive(Debug)]
pub(super) struct Span {
    pub(super) after: Point,
    /// `None` for the last chunk.
    pub(super) upto: Option<Point>,
}

impl Plan {
    pub(super) async fn make(client: &Client, selection: &Selection, bytes: u64) -> Result<Self> {
        let sizes = catalog::sizes(client, selection).await?;
        let total: u64 = sizes.iter().map(|(_, size)| size.bytes).sum();
        let (bytes, mut gathered) = (bytes.max(total.div_ceil(CHUNKS_MAX - 1)), 0);
        // Small collections share a chunk.
        let mut requests = Vec::new();
        for (name, size) in sizes {
            gathered += size.bytes;
            if gathered >= bytes {
                let chunks = usize::try_from(std::mem::take(&mut gathered) / bytes).unwrap_or(1);
                requests.push(ends(client, selection, name, chunks));
            }
        }
        Ok(Self { ends: stream::iter(requests).buffered(REQUESTS_MAX).try_concat().await? })
    }

    pub(super) fn of(shard: &ShardSpec) -> Result<Self> {
        Self::decode(&shard.descriptor[..]).map_err(|_| damaged())
    }

    pub(super) fn chunks(&self) -> u32 {
        u32::try_from(self.ends.len() + 1).unwrap_or(u32::MAX)
    }

    /// `cursor` is empty at the start of the chunk.
    pub(super) fn span(&self, chunk: u32, cursor: &[u8]) -> Result<Span> {
        let end = |chunk: u32| self.ends.get(chunk as usize).cloned();
        let after = match chunk.checked_sub(1) {
            Some(previous) if cursor.is_empty() => end(previous),
            _ => Point::decode(cursor).ok(),
        };
        Ok(Span { after: after.ok_or_else(damaged)?, upto: end(chunk) })
    }
}

impl Span {
    /// Whether it has a part of this collection.
    pub(super) fn touches(&self, name: &str) -> bool {
        (name > self.after.collection.as_str() || self.after.id_in(name).is_some())
            && self.upto.as_ref().is_none_or(|upto| name <= upto.collection.as_str())
    }
}

impl Point {
    /// Its `id`, if it is within this collection.
    pub(super) fn id_in(&self, name: &str) -> Option<&[u8]> {
        (self.collection == name && !self.id.is_empty()).then_some(&self.id)
    }
}

/// Divides a collection. The server sorts the sample, so it is in the order of the collection's
/// collation.
async fn ends(
    client: &Client,
    selection: &Selection,
    name: String,
    chunks: usize,
) -> Result<Vec<Point>> {
    let (database, collection) = selection.namespace(&name);
    let size = i64::try_from(chunks * SAMPLES_PER_CHUNK).unwrap_or(0);
    let command = rawdoc! {
        "aggregate": collection,
        "pipeline": [
            { "$sample": { "size": size } }, { "$project": { "_id": 1 } }, { "$sort": { "_id": 1 } },
        ],
        "allowDiskUse": true,
        "cursor": {},
    };
    let mut sample = client.all(&format!("sample {name}"), database, command).await?;
    sample.retain(|id| id.len() <= ID_BYTES_MAX);
    let ids = (1..chunks).filter_map(|chunk| sample.get(chunk * sample.len() / chunks));
    let ids = ids.map(|id| id.to_vec()).chain([Vec::new()]);
    Ok(ids.map(|id| Point { collection: name.clone(), id }).collect())
}

fn damaged() -> Error {
    Error::new(ErrorKind::Corrupt, "a chunk of a mongodb snapshot does not decode")
}
