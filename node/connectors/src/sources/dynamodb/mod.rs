//! A DynamoDB table: its stream, and its items by a parallel scan.
//!
//! One table is one shard. Its changes come from the table's stream, which consists of many stream
//! shards that follow each other; `lineage.rs` tracks their order. Its rows come from a segmented
//! scan. All its reads are strongly consistent: an eventually consistent one could miss a write
//! that the stream has already passed.
//!
//! ```text
//!   discover   describe the table           -> descriptor: ARNs, key, segments
//!   anchor     list the stream's shards     -> position: open ones from their oldest record
//!   stream     position, listings           -> changes        (stream, look, listing, record)
//!   chunk      segment, last key            -> rows           (chunk, capacity)
//! ```

#![allow(clippy::wildcard_enum_match_arm, reason = "the SDK's enums may grow at any time")]

mod capacity;
mod chunk;
mod client;
mod config;
mod decode;
mod lineage;
mod listing;
mod page_clock;
mod poller;
mod position_codec;
mod problem;
mod record;
mod sequence;
mod server_clock;
mod stream;
mod table;

use std::sync::Arc;

use bytes::Bytes;
use tidegate_proto::v1::{Check, ShardSpec};
use tonic::async_trait;

pub use config::DynamodbConfig;

use capacity::Capacity;
use chunk::{SegmentScan, last_key};
use client::{Client, Listing};
use lineage::Lineage;
use page_clock::PageClock;
use position_codec::{Descriptor, Position};
use problem::Problem;
use stream::DynamodbStream;
use table::Table;

use crate::error::{Error, ErrorKind, Result};
use crate::kit::{backoff, clock, parse};
use crate::sources::config::{SourceConfig, SourceKind, SourceSettings};
use crate::sources::{Anchor, ChangeStream, ChunkReader, Rows, Source, SourceTraits};

inventory::submit!(SourceKind {
    name: "dynamodb",
    read: |section, table| parse(section, table).map(SourceConfig::Dynamodb),
});

#[async_trait]
impl SourceSettings for DynamodbConfig {
    async fn open(&self) -> Result<Arc<dyn Source>> {
        Ok(Arc::new(Dynamodb::open(self).await?))
    }
}

/// A DynamoDB table.
pub struct Dynamodb {
    client: Client,
    config: Arc<DynamodbConfig>,
    page_clock: Arc<PageClock>,
    capacity: Arc<Capacity>,
}

impl Dynamodb {
    /// Checks `config` and resolves the secrets that it refers to. Does not call DynamoDB yet.
    pub async fn open(config: &DynamodbConfig) -> Result<Self> {
        config.check()?;
        Ok(Self {
            client: Client::open(config).await?,
            config: Arc::new(config.clone()),
            page_clock: Arc::new(PageClock::new(clock::now_ms())),
            capacity: Arc::new(Capacity::new(config.read_units_per_second)),
        })
    }

    fn descriptor(&self, shard: &ShardSpec) -> Result<Descriptor> {
        if shard.name != self.config.table {
            let why = format!(
                "the shard belongs to table {}, but [source] names {}; create another export",
                shard.name, self.config.table
            );
            return Err(Error::new(ErrorKind::Config, why));
        }
        Descriptor::decode(&shard.descriptor)
    }
}

#[async_trait]
impl Source for Dynamodb {
    fn traits(&self) -> SourceTraits {
        SourceTraits {
            kind: "dynamodb",
            rows: Rows::Chunked,
            keeps: Some(stream::RETENTION),
            again: backoff::MOST,
        }
    }

    async fn key_fields(&self) -> Result<Vec<String>> {
        let descriptor = Box::pin(Table::find(&self.client, &self.config)).await?.descriptor;
        Ok([descriptor.partition_key].into_iter().chain(descriptor.sort_key).collect())
    }

    async fn discover(&self) -> Result<Vec<ShardSpec>> {
        let table = Box::pin(Table::find(&self.client, &self.config)).await?;
        let name = self.config.table.clone();
        let descriptor = table.descriptor.encode();
        Ok(vec![ShardSpec { name, descriptor, ..ShardSpec::default() }])
    }

    async fn seen_now(&self) -> Result<Bytes> {
        Ok(self.page_clock.stamp())
    }

    async fn anchor(&self, shard: &ShardSpec) -> Result<Anchor> {
        let descriptor = self.descriptor(shard)?;
        let table = Box::pin(Table::find(&self.client, &self.config)).await?;
        descriptor.check_key(&table.descriptor)?;
        let stream = table.descriptor.stream;
        let Listing::Enabled(listing) = self.client.list(&stream).await? else {
            return Err(Problem::stream_changing(&self.config.table).into());
        };
        let lineage = Lineage::anchored(&listing, self.client.now_ms(&self.page_clock));
        Ok(Anchor {
            position: Position { stream, lineage }.encode(),
            chunks: descriptor.segments,
            rows_estimated: table.items,
        })
    }

    async fn rows_estimated(&self) -> Result<u64> {
        Ok(Box::pin(Table::find(&self.client, &self.config)).await?.items)
    }

    fn has_reached(&self, position: &[u8], other: &[u8]) -> Option<bool> {
        let (position, other) = (Position::decode(position).ok()?, Position::decode(other).ok()?);
        (position.stream == other.stream).then(|| position.lineage.has_reached(&other.lineage))
    }

    async fn stream(&self, shard: &ShardSpec, position: &[u8]) -> Result<Box<dyn ChangeStream>> {
        let descriptor = self.descriptor(shard)?;
        let position = Position::decode(position)?;
        let (client, config) = (self.client.clone(), Arc::clone(&self.config));
        let page_clock = Arc::clone(&self.page_clock);
        Ok(Box::new(DynamodbStream::new(client, config, page_clock, descriptor, position)))
    }

    async fn chunk(
        &self,
        shard: &ShardSpec,
        chunk: u32,
        cursor: &[u8],
    ) -> Result<Box<dyn ChunkReader>> {
        let descriptor = self.descriptor(shard)?;
        if chunk >= descriptor.segments {
            let why =
                format!("there is no chunk {chunk}: the scan has {} segments", descriptor.segments);
            return Err(Error::new(ErrorKind::Corrupt, why));
        }
        Ok(Box::new(SegmentScan {
            client: self.client.clone(),
            page_clock: Arc::clone(&self.page_clock),
            capacity: Arc::clone(&self.capacity),
            after: last_key(cursor, &descriptor)?,
            descriptor,
            segment: chunk,
            page_limit: self.config.page_limit,
            bytes_per_item: None,
        }))
    }

    async fn check(&self) -> Vec<Check> {
        table::checks(&self.client, &self.config).await
    }
}

#[cfg(test)]
mod tests;
