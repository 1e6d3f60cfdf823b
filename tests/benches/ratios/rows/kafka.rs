//! P13: the Kafka sink, compared with a bare producer; and exactly once with at least once.
//!
//! Ours starts from encoded batches, with the sink open, and ends when the last commit is confirmed.
//! The bare producer is the same library with the same properties, idempotent, and waits only at the
//! end. It sends the very records that the sink has written, from memory: it decompresses nothing and
//! writes no JSON. Broker and client share the machine.

use std::cell::Cell;
use std::time::Duration;

use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _};
use tidegate_connectors::sinks::{self, SinkShard, SinkSpec};
use tidegate_proto::Epoch;
use tidegate_tests::kafka::{Consumed, Kafka, KafkaOptions};

use crate::bench::{Bench, Better, Goal, Outcome, float, require, timed};
use crate::workload::Workload;

const SINK: Goal =
    goal("P13.sink", "kafka sink, at least once, 1 KB documents, to a bare producer");
const PLAIN: Goal = goal("P13.plain", "the same from batches that are not compressed");
const ONCE: Goal = goal("P13.once", "kafka sink, exactly once to at least once");
const CHANGES: u64 = 300_000;
const DOCUMENT_BYTES: usize = 1024;
const PARTITIONS: i32 = 3;
const TIMEOUT: Duration = Duration::from_secs(60);
/// Rounds before the first that counts, for the broker's compiler.
const WARM_UP: u32 = 3;

const fn goal(id: &'static str, what: &'static str) -> Goal {
    Goal { id, what, goal: 0.9, better: Better::Higher, unit: "changes/s" }
}

struct Rounds {
    broker: Kafka,
    /// How many topics were created.
    topics: Cell<u32>,
}

pub(crate) async fn run(bench: &mut Bench) -> Outcome<()> {
    let settings = "log.segment.delete.delay.ms=0\nlog.initial.task.delay.ms=0\n".to_owned();
    let options =
        KafkaOptions { optimized: true, newest: true, settings, ..KafkaOptions::default() };
    let (broker, workload) =
        (Kafka::start(options).await, Workload::make(DOCUMENT_BYTES, CHANGES).await?);
    let (rounds, plain) = (Rounds { broker, topics: Cell::new(0) }, workload.uncompressed()?);
    rounds.sink(&workload, "sample", "at-least-once").await?;
    let records = rounds.broker.read("sample");
    let from = async |workload, delivery| {
        rounds.rate(async |topic| rounds.sink(workload, topic, delivery).await).await
    };
    let ours = async |delivery| from(&workload, delivery).await;
    let bare = async || rounds.rate(async |topic| rounds.bare(topic, &records).await).await;
    for _ in 0..WARM_UP {
        ours("exactly-once").await?;
    }
    let at_least_once = async || ours("at-least-once").await;
    bench.pair(&SINK, at_least_once, bare).await?;
    bench.pair(&PLAIN, async || from(&plain, "at-least-once").await, bare).await?;
    bench.pair(&ONCE, async || ours("exactly-once").await, at_least_once).await
}

impl Rounds {
    /// `write` fills a new topic, and returns the seconds that this took.
    async fn rate(&self, write: impl AsyncFn(&str) -> Outcome<f64>) -> Outcome<f64> {
        let topic = format!("round-{}", self.topics.replace(self.topics.get() + 1));
        self.broker.create_topic(&topic, PARTITIONS, &[]).await;
        let (seconds, mut changes) = (write(&topic).await?, 0);
        self.broker.consume(&topic, |record| changes += u64::from(record.value.is_some()));
        require(changes == CHANGES, "the topic has every change")?;
        self.broker.delete_topic(&topic).await;
        Ok(float(CHANGES) / seconds)
    }

    async fn sink(&self, workload: &Workload, topic: &str, delivery: &str) -> Outcome<f64> {
        let brokers = self.broker.address();
        let table = format!("brokers = '{brokers}'\ntopic = '{topic}'\ndelivery = '{delivery}'");
        let [export, shard, sink] = ["bench", "0", "kafka"].map(str::to_owned);
        let spec =
            SinkSpec { name: sink.clone(), kind: sink.clone(), table: toml::from_str(&table)? };
        let shard = SinkShard { export, uid: String::new(), shard, sink, epoch: Epoch(1) };
        let sink = sinks::open(&sinks::parse(&spec)?, &shard).await?.sink;
        Ok(timed(workload.deliver(sink)).await?.0)
    }

    async fn bare(&self, topic: &str, records: &[Consumed]) -> Outcome<f64> {
        let mut client = self.broker.client();
        client.set("enable.idempotence", "true").set("compression.type", "lz4");
        client.set("partitioner", "murmur2_random").set("linger.ms", "2");
        let producer: BaseProducer = client.create()?;
        // Connects, and gets the producer's id.
        send(&producer, topic, &[Consumed { value: None, ..records[0].clone() }]);
        producer.flush(TIMEOUT)?;
        let all = async {
            send(&producer, topic, records);
            Ok(())
        };
        Ok(timed(all).await?.0)
    }
}

/// Returns when all are acknowledged, or have failed.
fn send(producer: &BaseProducer, topic: &str, records: &[Consumed]) {
    let wait_for = |most| {
        while producer.in_flight_count() > most {
            producer.poll(Duration::ZERO);
            std::thread::park_timeout(Duration::from_micros(200));
        }
    };
    for window in records.chunks(1_000) {
        for record in window {
            let headers =
                record.headers.iter().map(|(key, value)| Header { key, value: Some(value) });
            let headers = headers.fold(OwnedHeaders::new(), OwnedHeaders::insert);
            let sent = BaseRecord::to(topic).key(&record.key).headers(headers);
            // The topic is counted afterwards.
            drop(producer.send(BaseRecord { payload: record.value.as_deref(), ..sent }));
        }
        wait_for(20_000);
    }
    wait_for(0);
}
