//! A MongoDB database or deployment: one change stream, and its documents in the order of `_id`.
//!
//! It is one shard, since each further stream would read the whole oplog again.
//!
//! ```text
//!   discover   list and sample the collections   -> descriptor: where chunks end   (catalog, plan)
//!   anchor     open a stream without events      -> position: its resume token     (pipeline)
//!   stream     replies -> events with documents  -> changes           (watcher, lookup, stream, output)
//!   chunk      one `find` for each page          -> rows                           (chunk, output)
//! ```
//!
//! Commands are our own, and replies stay bytes; the driver finds servers and connects to them.
//!
//! Memory: four replies of a stream, one of a look-up (eight in a clustered collection), and one for each
//! chunk, of up to 16 MiB each.

#![allow(clippy::wildcard_enum_match_arm, reason = "the driver's enums may grow at any time")]

mod catalog;
mod check;
mod chunk;
mod client;
mod config;
mod errors;
mod event;
mod lookup;
mod oplog;
mod output;
mod pipeline;
mod plan;
mod position;
mod reply;
mod selection;
mod stream;
mod url;
mod watcher;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use prost::Message as _;
use tidegate_proto::v1::{Check, ShardSpec};
use tonic::async_trait;

use self::client::{Client, Connector};
use self::config::MongodbConfig;
use self::pipeline::Pipeline;
use self::plan::Plan;
use self::position::Position;
use self::selection::Selection;
use crate::error::{Error, ErrorKind, Result};
use crate::kit::{backoff, clock, parse};
use crate::sources::config::{SourceConfig, SourceKind, SourceSettings};
use crate::sources::{Anchor, ChangeStream, ChunkReader, Rows, Source, SourceTraits};

inventory::submit!(SourceKind {
    name: "mongodb",
    read: |section, table| {
        let config: MongodbConfig = parse(section, table)?;
        config.validate()?;
        Ok(SourceConfig::Other(Arc::new(config)))
    },
});

#[async_trait]
impl SourceSettings for MongodbConfig {
    async fn open(&self) -> Result<Arc<dyn Source>> {
        Ok(Arc::new(Mongodb {
            connector: Connector::new(self.clone()),
            selection: Arc::new(Selection::new(self)),
            chunk_bytes: self.chunk_bytes,
            read_time: Arc::default(),
        }))
    }
}

struct Mongodb {
    connector: Connector,
    selection: Arc<Selection>,
    chunk_bytes: u64,
    read_time: Arc<ReadTime>,
}

/// The cluster time as of which rows are read. It follows the stream, so that rows need not wait for
/// that: the stream of a sharded cluster with an idle shard advances only every ten seconds.
#[derive(Debug, Default)]
struct ReadTime(AtomicU64);

impl ReadTime {
    fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    fn raise(&self, time: u64) {
        self.0.fetch_max(time, Ordering::Relaxed);
    }
}

impl Mongodb {
    async fn client(&self, shard: &ShardSpec) -> Result<Client> {
        let (old, new) = (&shard.name, self.selection.shard());
        if old != new {
            let why =
                format!("the export reads {old}, but [source] names {new}; create another one");
            return Err(Error::new(ErrorKind::Config, why));
        }
        self.connector.client().await
    }
}

#[async_trait]
impl Source for Mongodb {
    fn traits(&self) -> SourceTraits {
        SourceTraits { kind: "mongodb", rows: Rows::Chunked, keeps: None, again: backoff::MOST }
    }

    async fn key_fields(&self) -> Result<Vec<String>> {
        Ok(vec!["_id".to_owned()])
    }

    async fn discover(&self) -> Result<Vec<ShardSpec>> {
        let client = self.connector.client().await?;
        let plan = Plan::make(&client, &self.selection, self.chunk_bytes).await?;
        let (name, descriptor) = (self.selection.shard().to_owned(), plan.encode_to_vec().into());
        Ok(vec![ShardSpec { name, descriptor, ..ShardSpec::default() }])
    }

    async fn answers(&self) -> bool {
        async { self.connector.client().await?.hello().await }.await.is_ok()
    }

    async fn now_ms(&self) -> Result<Option<i64>> {
        let ahead_ms = self.connector.client().await?.hello().await?.ahead_ms;
        Ok(Some(clock::now_ms() + ahead_ms))
    }

    async fn seen_now(&self) -> Result<Bytes> {
        let time = self.connector.client().await?.hello().await?.time;
        Ok(Bytes::copy_from_slice(&time.to_be_bytes()))
    }

    async fn anchor(&self, shard: &ShardSpec) -> Result<Anchor> {
        self.anchor_of(shard, "").await
    }

    async fn anchor_of(&self, shard: &ShardSpec, only: &str) -> Result<Anchor> {
        let client = self.client(shard).await?;
        let (database, collection) = self.selection.namespace(only);
        let rows_estimated = match only {
            "" => self.rows_estimated().await?,
            // The name may be that of a view by now, or of nothing.
            _ => catalog::size(&client, database, collection).await.unwrap_or_default().documents,
        };
        let (_, position) = Pipeline::probe(&client, &self.selection).await?;
        self.read_time.raise(position.reached);
        let chunks = Plan::of(shard)?.chunks();
        Ok(Anchor { position: position.encode_to_vec().into(), chunks, rows_estimated })
    }

    async fn rows_estimated(&self) -> Result<u64> {
        let sizes = catalog::sizes(&self.connector.client().await?, &self.selection).await?;
        Ok(sizes.iter().map(|(_, size)| size.documents).sum())
    }

    fn has_reached(&self, position: &[u8], other: &[u8]) -> Option<bool> {
        let (position, other) = (Position::parse(position).ok()?, Position::parse(other).ok()?);
        Some(!position.is_before(&other.token).ok()?)
    }

    async fn stream(&self, shard: &ShardSpec, position: &[u8]) -> Result<Box<dyn ChangeStream>> {
        let position = Position::parse(position)?;
        Ok(Box::new(stream::open(self, self.client(shard).await?, position).await?))
    }

    async fn chunk(
        &self,
        shard: &ShardSpec,
        chunk: u32,
        cursor: &[u8],
    ) -> Result<Box<dyn ChunkReader>> {
        self.chunk_of(shard, "", chunk, cursor).await
    }

    async fn chunk_of(
        &self,
        shard: &ShardSpec,
        collection: &str,
        chunk: u32,
        cursor: &[u8],
    ) -> Result<Box<dyn ChunkReader>> {
        let span = Plan::of(shard)?.span(chunk, cursor)?;
        Ok(Box::new(chunk::open(self, self.client(shard).await?, span, collection).await?))
    }

    async fn check(&self) -> Vec<Check> {
        check::all(self).await
    }
}

#[cfg(test)]
mod tests;
