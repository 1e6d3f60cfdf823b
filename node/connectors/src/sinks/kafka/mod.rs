//! Topics of a Kafka cluster, with exactly-once or at-least-once delivery.
//!
//! A unit is one transaction: its [`records`], then the shard's [`checkpoint`] in a compacted topic.
//! [`fence`] separates owners, [`producer`] writes, and [`topics`] creates what is missing.
//! [`client`] has what all clients of the library share, and [`errors`] explains their errors.
//! The library's calls block, so all but this module run on threads that may.
//!
//! Memory: the batches of one unit, up to `batch-bytes`, the records of two, and the library's copy
//! of the one that is being committed.

mod check;
mod checkpoint;
mod client;
mod config;
mod debezium;
mod errors;
mod fence;
mod names;
mod producer;
mod properties;
mod records;
mod topics;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tidegate_proto::v1::{Check, Operation};
use tonic::async_trait;

use self::config::{KafkaConfig, ValueFormat};
use self::fence::Owner;
use self::records::Records;
use crate::error::{Error, ErrorKind, Result};
use crate::kit::{blocking, compute, parse, unfinished};
use crate::sinks::config::{SinkConfig, SinkKind, SinkSettings, check_result};
use crate::sinks::{Extent, Limits, Opened, Sink, SinkBatch, SinkShard, Unit};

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
        let (config, shard) = (self.clone(), shard.clone());
        let (owner, committed) = blocking(SYSTEM, move || Owner::open(config, shard)).await?;
        Ok(Opened { sink: Box::new(KafkaSink(Arc::new(owner))), committed })
    }

    async fn admits(&self, shards: &[SinkShard]) -> Result<()> {
        let (config, shards) = (self.clone(), shards.to_vec());
        blocking(SYSTEM, move || fence::admits(&config, &shards)).await
    }

    async fn check(&self) -> Vec<Check> {
        let config = self.clone();
        let checks = blocking(SYSTEM, move || Ok(check::check(&config))).await;
        checks.unwrap_or_else(|error| vec![check_result("kafka", Err(error.to_string()))])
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
        blocking(SYSTEM, move || check::connects(&config)).await.is_ok()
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

    fn unit(&self) -> Box<dyn Unit> {
        let (owner, collections) = (Arc::clone(&self.0), BTreeSet::new());
        Box::new(Transaction { owner, batches: Vec::new(), collections, encoded: None })
    }
}

struct Transaction {
    owner: Arc<Owner>,
    batches: Vec<SinkBatch>,
    /// Those with a change in `batches`.
    collections: BTreeSet<String>,
    encoded: Option<(Arc<Records>, Extent)>,
}

#[async_trait]
impl Unit for Transaction {
    fn add(&mut self, batch: &SinkBatch) -> Result<()> {
        for change in batch.batch.changes.iter().filter(|it| it.operation() != Operation::Gap) {
            let collection = batch.batch.collection(change)?;
            if !self.collections.contains(collection) {
                self.collections.insert(collection.to_owned());
            }
        }
        self.batches.push(batch.clone());
        Ok(())
    }

    async fn encode(&mut self, extent: &Extent) -> Result<()> {
        let (owner, collections) = (Arc::clone(&self.owner), self.collections.clone());
        let topics = blocking(SYSTEM, move || owner.topics_of(collections)).await?;
        let (owner, batches) = (Arc::clone(&self.owner), std::mem::take(&mut self.batches));
        let encode = move || Records::encode(&owner.config, &owner.shard, topics, batches);
        self.encoded = Some((Arc::new(compute(SYSTEM, encode).await?), extent.clone()));
        Ok(())
    }

    async fn commit(&mut self) -> Result<()> {
        let (records, extent) = self.encoded.clone().ok_or_else(|| unfinished(SYSTEM))?;
        let owner = Arc::clone(&self.owner);
        blocking(SYSTEM, move || owner.commit(&records, &extent)).await
    }

    fn memory_bytes(&self) -> u64 {
        let records = self.encoded.as_ref().map_or(0, |(records, _)| records.memory_bytes());
        records + self.batches.iter().map(SinkBatch::memory_bytes).sum::<u64>()
    }
}

#[cfg(test)]
mod tests;
