//! Topics of a Kafka cluster, with exactly-once or at-least-once delivery.
//!
//! A unit is one [`transaction`]: its [`records`], then the shard's [`checkpoint`] in a compacted topic.
//! [`fence`] separates owners, [`producer`] writes, and [`topics`] creates what is missing.
//! [`client`] has what all clients of the library share, and [`errors`] explains their errors. [`typed`]
//! values have a schema in a [`registry`], and [`windows`] name offsets.
//! The library's calls block, so they run on threads that may.
//!
//! Memory: the records of up to three units of `batch-bytes`, and the library's copy of the one that
//! is being committed.

mod check;
mod checkpoint;
mod client;
mod config;
mod debezium;
mod errors;
mod fence;
mod names;
mod partitions;
mod producer;
mod properties;
mod read_back;
mod records;
mod registry;
mod topics;
mod trace;
mod transaction;
mod typed;
mod windows;

use std::sync::Arc;
use std::time::Duration;

use tidegate_proto::v1::Check;
use tonic::async_trait;

use self::config::{KafkaConfig, ValueFormat};
use self::fence::Owner;
use self::read_back::KafkaReadBack;
use self::registry::Registry;
use self::transaction::Transaction;
use self::windows::KafkaPublisher;
use crate::error::{Error, ErrorKind, Result};
use crate::kit::{blocking, parse};
use crate::schema::Collection;
use crate::sinks::config::{SinkConfig, SinkKind, SinkSettings, check_result};
use crate::sinks::{
    Erasing, Limits, Opened, Publisher, ReadBack, Remains, Sink, SinkShard, Surroundings, Unit,
};

/// What errors call the target.
const SYSTEM: &str = "Kafka";
/// The most collections per transaction: each partition in it gets a marker at its end.
const COLLECTIONS_MAX: usize = 256;

inventory::submit!(SinkKind {
    name: "kafka",
    location_settings: &["brokers", "topic", "checkpoint-topic"],
    read: |section, table| {
        let config: KafkaConfig = parse(section, table)?;
        config.validate(section)?;
        Ok(SinkConfig::Other(Arc::new(config)))
    },
});

#[async_trait]
impl SinkSettings for KafkaConfig {
    async fn open(&self, shard: &SinkShard) -> Result<Opened> {
        self.open_in(shard, Surroundings::default()).await
    }

    async fn open_in(&self, shard: &SinkShard, around: Surroundings) -> Result<Opened> {
        let (config, shard, has_windows) = (self.clone(), shard.clone(), around.windows.is_some());
        let (owner, committed) =
            blocking(SYSTEM, move || Owner::open(config, shard, has_windows)).await?;
        Ok(Opened { sink: Box::new(KafkaSink(Arc::new(owner))), committed })
    }

    async fn admits(&self, shards: &[SinkShard]) -> Result<()> {
        let (config, shards) = (self.clone(), shards.to_vec());
        blocking(SYSTEM, move || fence::admits(&config, &shards)).await
    }

    async fn check(&self) -> Vec<Check> {
        let config = self.clone();
        let checks = blocking(SYSTEM, move || Ok(check::check(&config))).await;
        let mut checks =
            checks.unwrap_or_else(|error| vec![check_result("kafka", Err(error.to_string()))]);
        if let Some(registry) = Registry::new(self).transpose() {
            let checked = async { registry?.check().await };
            checks
                .push(check_result("schema registry", checked.await.map_err(|it| it.to_string())));
        }
        checks
    }

    async fn read_back(&self, of: &SinkShard, schemas: &[Collection]) -> Result<Arc<dyn ReadBack>> {
        Ok(Arc::new(KafkaReadBack::new(self, of, schemas)?))
    }

    async fn publisher(&self, of: &SinkShard) -> Result<Box<dyn Publisher>> {
        Ok(Box::new(KafkaPublisher::new(self, of)))
    }

    async fn knows(&self, shard: &SinkShard) -> Result<bool> {
        let (config, shard) = (self.clone(), shard.clone());
        blocking(SYSTEM, move || fence::knows(&config, &shard)).await
    }

    /// Only brokers can remove records.
    async fn erase(&self, _: &SinkShard, erasing: Erasing) -> Result<Option<Remains>> {
        let why = "the brokers have not compacted them yet; the topic needs cleanup.policy=compact and \
                   tombstones, or a retention, and max.compaction.lag.ms bounds the wait";
        Ok((!erasing.found.is_empty()).then(|| Remains { why: why.to_owned(), until_ms: 0 }))
    }

    fn needs_shared_schemas(&self) -> bool {
        self.registry.is_some()
    }

    fn suits(&self, source: &str) -> Result<()> {
        let needs_mongodb =
            self.value == ValueFormat::Debezium || self.topic.contains(names::DATABASE);
        if needs_mongodb && source != "mongodb" {
            let why =
                "value = \"debezium\" and {database} in a topic are for the source mongodb only";
            return Err(Error::new(ErrorKind::Config, why));
        }
        Ok(())
    }

    async fn answers(&self) -> bool {
        let config = self.clone();
        blocking(SYSTEM, move || check::connects(&config).map(drop)).await.is_ok()
    }
}

/// The cluster, open for one shard.
struct KafkaSink(Arc<Owner>);

/// A commit that nobody waits for must not hold its thread and its records until it times out.
impl Drop for KafkaSink {
    fn drop(&mut self) {
        self.0.producer.abandon();
    }
}

impl Sink for KafkaSink {
    fn limits(&self) -> Limits {
        let config = &self.0.config;
        Limits {
            bytes: config.batch_bytes,
            changes: config.batch_changes,
            collections: COLLECTIONS_MAX,
            delay: Duration::from_millis(config.delay_ms),
        }
    }

    fn needs_schemas(&self) -> bool {
        self.0.subjects.is_some()
    }

    fn unit(&self) -> Box<dyn Unit> {
        Box::new(Transaction::new(Arc::clone(&self.0)))
    }
}

#[cfg(test)]
mod tests;
