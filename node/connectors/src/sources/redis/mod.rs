//! Redis and Valkey, read in the role of a replica.
//!
//! A primary is one shard, and so is a whole cluster (`cluster`). A primary sends a dump and then,
//! without end, the commands that change its keys. A change has the complete value of a key after a
//! command, computed from the value that was captured before (`adr/0009`).
//!
//! ```text
//!   link, wire        connection and handshake              -> bytes
//!   rdb               parses the dump                       -> keys with their entries
//!   resp, apply       parse and apply commands              -> changed entries
//!   names, read_back  read back what is not computed        -> entries
//!   keyspace          the current values of keys            -> changes
//!   document          converts entries to documents
//!   look_up, scan     read keys beside the stream            -> rows
//!   stream            combines all of these, with a position
//!   cluster           merges the streams of all primaries of a cluster
//! ```

mod apply;
mod check;
mod cluster;
mod command_keys;
mod config;
mod document;
mod dumps;
#[doc(hidden)]
pub mod fuzz;
mod hyperloglog;
mod key_reader;
mod keyspace;
mod link;
mod look_up;
mod object;
mod output;
mod position;
mod rdb;
mod read_back;
mod resp;
mod scan;
mod stream;
#[cfg(test)]
mod tests;
mod wire;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tidegate_proto::BatchBuilder;
use tidegate_proto::v1::{Check, ShardSpec};
use tonic::async_trait;

pub use config::RedisConfig;

use check::Server;
use cluster::{ClusterContext, ClusterPosition, ClusterStream, KnownNodes};
use dumps::Dumps;
use look_up::Primary;
use position::Position;
use stream::{RedisStream, StreamContext};

use crate::error::{Error, ErrorKind, Result};
use crate::kit::{clock, parse};
use crate::sources::config::{SourceConfig, SourceKind, SourceSettings};
use crate::sources::{
    Anchor, Captured, ChangeStream, ChunkReader, Page, Rows, Source, SourceTraits,
};

/// Name of the shard of a single primary.
const PRIMARY: &str = "primary";
/// The longest wait before a failed stream is reopened: the backlog of a busy primary may cover
/// only a few seconds.
const RETRY_MAX: Duration = Duration::from_secs(1);
/// How long a page waits for the stream before it returns without being done.
const PAGE_WAIT: Duration = Duration::from_millis(500);
/// Name of the shard of a whole cluster.
const CLUSTER: &str = "cluster";

type Keys = Vec<Vec<u8>>;

inventory::submit!(SourceKind {
    name: "redis",
    read: |section, table| parse(section, table).map(SourceConfig::Redis),
});

#[async_trait]
impl SourceSettings for RedisConfig {
    async fn open(&self) -> Result<Arc<dyn Source>> {
        Ok(Arc::new(Redis::open(self)?))
    }
}

/// A Redis or Valkey primary, or a cluster.
#[derive(Debug)]
pub struct Redis {
    config: RedisConfig,
    dumps: Arc<Dumps>,
    /// Whether a key is omitted because the user may not read it.
    read_denied: Arc<AtomicBool>,
    /// Nodes of the cluster that were seen before.
    known_nodes: KnownNodes,
}

impl Redis {
    /// Checks `config`. Does not connect yet.
    pub fn open(config: &RedisConfig) -> Result<Self> {
        config.address()?;
        let (dumps, read_denied) = (Arc::default(), Arc::default());
        Ok(Self { config: config.clone(), dumps, read_denied, known_nodes: KnownNodes::default() })
    }

    /// Each with those of `keys` that it may have.
    async fn primaries(&self, keys: Option<Keys>) -> Result<Vec<(Primary, Option<Keys>)>> {
        let Server { cluster: is_in_cluster, major, .. } = self.describe().await?;
        let all = match is_in_cluster {
            true => cluster::primaries(&self.config, &self.known_nodes, keys.as_deref()).await?,
            false => vec![(self.config.clone(), keys)],
        };
        let primary = |(config, keys)| (Primary { config, major, is_in_cluster }, keys);
        Ok(all.into_iter().map(primary).collect())
    }

    /// Describes the first server that answers. Only a cluster may have several.
    async fn describe(&self) -> Result<Server> {
        let addresses = self.config.addresses()?;
        let mut answer = Err(Error::new(ErrorKind::Config, "[source]: endpoint names no server"));
        for address in &addresses {
            answer = check::describe(&self.config.at(address)).await;
            if answer.is_ok() {
                break;
            }
        }
        if answer.as_ref().is_ok_and(|server| !server.cluster && addresses.len() > 1) {
            let why =
                "[source]: endpoint names several servers that are not a cluster; name only one";
            return Err(Error::new(ErrorKind::Config, why));
        }
        answer
    }
}

#[async_trait]
impl Source for Redis {
    fn traits(&self) -> SourceTraits {
        SourceTraits { kind: "redis", rows: Rows::Streamed, keeps: None, again: RETRY_MAX }
    }

    async fn discover(&self) -> Result<Vec<ShardSpec>> {
        let name = if self.describe().await?.cluster { CLUSTER } else { PRIMARY };
        Ok(vec![ShardSpec { name: name.to_owned(), ..ShardSpec::default() }])
    }

    /// The rows arrive with the stream, on the same connection. Chunks have no rows, but show the
    /// progress of the dump.
    async fn anchor(&self, shard: &ShardSpec) -> Result<Anchor> {
        let rows_estimated = if shard.name == CLUSTER {
            cluster::count_keys(&self.config, &self.known_nodes).await?
        } else {
            self.describe().await?.keys
        };
        Ok(Anchor { position: Position::NeedsDump.encode(), chunks: dumps::PARTS, rows_estimated })
    }

    async fn stream(&self, _shard: &ShardSpec, _position: &[u8]) -> Result<Box<dyn ChangeStream>> {
        let why = "a redis source needs the captured documents: open it with `stream_from`";
        Err(Error::new(ErrorKind::Config, why))
    }

    async fn stream_from(
        &self,
        shard: &ShardSpec,
        position: &[u8],
        captured: Arc<dyn Captured>,
    ) -> Result<Box<dyn ChangeStream>> {
        if shard.name == CLUSTER {
            let (config, known_nodes, dumps) = (&self.config, &self.known_nodes, &self.dumps);
            let context = ClusterContext { config, known_nodes, dumps };
            let position = ClusterPosition::decode(position)?;
            return Ok(Box::new(ClusterStream::open(context, position, captured).await?));
        }
        let position = Position::decode(position)?;
        let (dumps, read_denied) = (Arc::clone(&self.dumps), Arc::clone(&self.read_denied));
        let context = StreamContext { dumps, read_denied, now_ms: clock::now_ms, gate: None };
        Ok(Box::new(RedisStream::open(&self.config, position, captured, context).await?))
    }

    async fn chunk(&self, _: &ShardSpec, part: u32, _: &[u8]) -> Result<Box<dyn ChunkReader>> {
        Ok(Box::new(Part { part, dumps: Arc::clone(&self.dumps) }))
    }

    /// `OFFSET` of a single primary; in a cluster, `NODE=OFFSET` of each, separated by semicolons.
    async fn seen_now(&self) -> Result<Bytes> {
        let server = self.describe().await?;
        if server.cluster {
            return Ok(cluster::offsets(&self.config, &self.known_nodes).await?.into());
        }
        Ok(server.offset.to_string().into())
    }

    async fn scan_chunks(&self, _: &ShardSpec) -> Result<u32> {
        Ok(1)
    }

    async fn scan(
        &self,
        _: &ShardSpec,
        _: &str,
        _: u32,
        cursor: &[u8],
    ) -> Result<Box<dyn ChunkReader>> {
        Ok(Box::new(scan::Scan::open(self, cursor).await?))
    }

    async fn look_up(
        &self,
        collection: &str,
        keys: &[String],
        out: &mut BatchBuilder,
    ) -> Result<bool> {
        let text =
            |key: &String| serde_json::from_str(key).unwrap_or_else(|_| key.clone()).into_bytes();
        let keys = (!keys.is_empty()).then(|| keys.iter().map(text).collect::<Vec<_>>());
        for (primary, keys) in self.primaries(keys).await? {
            primary.look_up(collection, keys, out).await?;
        }
        Ok(true)
    }

    async fn check(&self) -> Vec<Check> {
        match self.describe().await {
            Ok(server) if server.cluster => cluster::checks(&self.config, &self.known_nodes).await,
            Ok(_) | Err(_) => {
                let read_denied = self.read_denied.load(Ordering::Relaxed);
                check::checks(&self.config, read_denied).await
            }
        }
    }
}

/// A chunk without rows, since rows arrive with the stream.
struct Part {
    part: u32,
    dumps: Arc<Dumps>,
}

#[async_trait]
impl ChunkReader for Part {
    /// Done once the stream has read this part of the dump.
    async fn page(&mut self, _out: &mut BatchBuilder, _bytes_max: usize) -> Result<Page> {
        let read = tokio::time::timeout(PAGE_WAIT, self.dumps.wait_for_part(self.part)).await;
        Ok(Page { done: read.is_ok(), ..Page::default() })
    }
}
