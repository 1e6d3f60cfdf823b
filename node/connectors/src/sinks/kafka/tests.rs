//! Tests of the kafka sink against real brokers. One takes seconds to start, so a test runs several
//! cases, each with topics of its own.

mod access;
mod faults;
mod kills;
mod proxy;
mod records;
#[path = "../../../../../tests/src/kafka.rs"]
#[allow(dead_code, unreachable_pub, reason = "shared with the tests of whole clusters")]
mod server;
mod settings;

use std::sync::atomic::{AtomicU32, Ordering};

use self::server::{Consumed, Kafka, KafkaOptions};
use super::*;
use crate::delivery::test_driver::Trial;
use crate::error::ErrorKind;
use crate::sinks::contract::{Target, batch, keeps_the_contract, shard};
use crate::sinks::test_kit::{assert_refused, changes, changes_of, put};

/// A sink whose topics all begin with `prefix`.
struct Case<'a> {
    broker: &'a Kafka,
    prefix: String,
    config: KafkaConfig,
}

impl<'a> Case<'a> {
    /// `settings` add to the necessary ones, or replace them.
    fn new(broker: &'a Kafka, settings: &str) -> Self {
        static CASES: AtomicU32 = AtomicU32::new(0);
        let prefix = format!("case-{}", CASES.fetch_add(1, Ordering::Relaxed));
        let mut table: toml::Table = toml::from_str(&format!(
            "brokers = '{}'\ntopic = '{prefix}.{{collection}}'\nconnect-timeout-ms = 30000\n\
             checkpoint-topic = '{prefix}.checkpoints'",
            broker.address()
        ))
        .unwrap();
        table.extend(toml::from_str::<toml::Table>(settings).unwrap());
        let config: KafkaConfig = parse("[[sink]]", table).unwrap();
        config.validate("[[sink]]").unwrap();
        Self { broker, prefix, config }
    }

    fn topic(&self, collection: &str) -> String {
        format!("{}.{collection}", self.prefix)
    }

    fn records(&self, collection: &str) -> Vec<Consumed> {
        self.broker.read(&self.topic(collection))
    }

    async fn warns_of_version(&self) -> bool {
        let checks = SinkSettings::check(&self.config).await;
        assert!(checks.iter().all(|check| check.passed), "{checks:?}");
        checks.iter().any(|check| check.detail.contains("KAFKA-20734"))
    }

    /// Opens the sink, and commits `frame`.
    async fn deliver(&self, frame: &tidegate_proto::Frame) -> Result<Trial> {
        let mut opened = self.trial(&shard(1)).await?;
        put(&mut opened, frame).await.map(|()| opened)
    }
}

#[async_trait]
impl Target for Case<'_> {
    async fn open(&self, shard: &SinkShard) -> Result<Opened> {
        self.config.open(shard).await
    }

    async fn read(&self, shard: &SinkShard) -> Vec<u64> {
        let all = self.records("orders").into_iter().map(|record| record.headers);
        let own = all.filter(|headers| headers["tidegate.shard"] == shard.shard);
        own.map(|headers| headers["tidegate.sequence"].parse().unwrap()).collect()
    }
}

/// Writes as a node does: opens the sink again after each error that allows it.
async fn deliver_patiently(
    config: KafkaConfig,
    shard: SinkShard,
    frames: Vec<tidegate_proto::Frame>,
) -> Result<()> {
    let once = async || {
        let mut opened = Trial::new(config.open(&shard).await?);
        for frame in &frames {
            put(&mut opened, frame).await?;
        }
        Result::<()>::Ok(())
    };
    for _ in 0..30 {
        match once().await {
            Err(error) if [ErrorKind::Unavailable, ErrorKind::Unknown].contains(&error.kind()) => {}
            done => return done,
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    once().await
}

#[tokio::test(flavor = "multi_thread")]
async fn exactly_once_keeps_the_contract() {
    let broker = Kafka::start(KafkaOptions { newest: true, ..KafkaOptions::default() }).await;
    keeps_the_contract(|| Case::new(&broker, "")).await;
}
