//! Generated changes are written to Kafka by nodes that are killed.

use std::collections::BTreeMap;

use serde_json::Value;
use tidegate_connectors::sources::datagen::{DatagenConfig, state_after};
use tidegate_proto::{Key, content_hash, document};
use tidegate_tests::cluster::{Cluster, cluster_lock};
use tidegate_tests::kafka::{Kafka, KafkaOptions};

const EXPORT: &str = "shop";
const SOURCE: &str = "shards = 3\nkeys = 2000\nsnapshot-rows = 1500\nrate-per-second = 300";
/// Of each shard, for each kill: five seconds of changes.
const CHANGES: u64 = 1_500;

/// By key as JSON, the hash of its document.
type State = BTreeMap<String, [u8; 16]>;

/// `make kills` sets another number.
#[expect(clippy::disallowed_methods, reason = "tests have no other settings")]
fn kills() -> u64 {
    std::env::var("KILLS").map_or(4, |kills| kills.parse().unwrap())
}

/// The busiest node is killed again and again, each time after all shards have delivered, and once the
/// broker. Without a delay, a writer is in a transaction for most of the time.
#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_sees_each_change_once_although_writers_are_killed() {
    let _lock = cluster_lock().await;
    let (mut broker, mut cluster) =
        tokio::join!(Kafka::start(KafkaOptions::default()), Cluster::start(3));
    let source = format!("{SOURCE}\nchanges = {}", CHANGES * kills());
    cluster.apply(&format!(
        "name = '{EXPORT}'\n[source]\nkind = 'datagen'\n{source}\n\
         [[sink]]\nkind = 'kafka'\nbrokers = '{}'\npartitions = 3\ndelay-ms = 0\n",
        broker.address()
    ));
    cluster.until("changes arrive", |it| it.delivered(EXPORT, "kafka") > 0).await;
    for _ in 0..kills() {
        let before = cluster.shards(EXPORT);
        cluster.until("all shards deliver", |it| it.up() == 3 && have_moved(it, &before)).await;
        cluster.crash(cluster.busiest(EXPORT)).await;
    }
    broker.kill();
    broker.resume().await;
    while !cluster.shards(EXPORT).iter().all(is_done) {
        let before = cluster.shards(EXPORT);
        cluster.until("all shards deliver", |it| have_moved(it, &before)).await;
    }

    let (state, changes) = consume(&broker);
    assert!(
        state == expected(&toml::from_str(&source).unwrap()),
        "the topic differs from the source"
    );
    assert_eq!(changes, cluster.captured(EXPORT));
    assert_eq!(cluster.gaps(EXPORT), [] as [Value; 0]);
}

fn delivered(shard: &Value) -> Option<u64> {
    shard["sinks"][0]["delivered"]["sequence"].as_u64()
}

fn is_done(shard: &Value) -> bool {
    shard["state"] == "ended" && delivered(shard) == shard["captured"]["sequence"].as_u64()
}

/// Whether each shard has delivered what it had captured `before`, and more.
fn have_moved(cluster: &Cluster, before: &[Value]) -> bool {
    let has_moved = |(now, before): (&Value, &Value)| {
        is_done(now) || delivered(now) > before["captured"]["sequence"].as_u64()
    };
    cluster.shards(EXPORT).iter().zip(before).all(has_moved)
}

/// What compaction would leave of the topic, and the number of its changes. Fails unless each shard's
/// sequences are all there, once, and in order within a partition.
fn consume(broker: &Kafka) -> (State, u64) {
    let (mut state, mut last) = (State::new(), BTreeMap::new());
    let mut sequences: BTreeMap<String, Vec<u64>> = BTreeMap::new();
    broker.consume("shop.orders", |record| {
        let Some(value) = record.value else {
            state.remove(&record.key);
            return;
        };
        let change: Value = serde_json::from_str(&value).unwrap();
        let (shard, sequence) = (change["shard"].to_string(), change["sequence"].as_u64().unwrap());
        let place = (shard.clone(), record.partition);
        let before = last.insert(place.clone(), (sequence, record.offset));
        assert!(
            before.is_none_or(|(earlier, _)| earlier < sequence),
            "{place:?} has sequence {sequence} at offset {}, after {before:?}",
            record.offset
        );
        sequences.entry(shard).or_default().push(sequence);
        if !change["document"].is_null() {
            let parsed = document::parse_json(change["document"].to_string().as_bytes()).unwrap();
            let encoded = document::encode(&parsed).unwrap();
            state.insert(record.key, content_hash(&encoded.dictionary, &encoded.value));
        }
    });
    for (shard, all) in &mut sequences {
        all.sort_unstable();
        assert!(all.iter().copied().eq(1..=all.len() as u64), "{shard} has a hole or a repeat");
    }
    (state, sequences.values().map(|all| all.len() as u64).sum())
}

fn expected(config: &DatagenConfig) -> State {
    let all =
        (0..config.shards).flat_map(|shard| state_after(config, shard, config.changes).unwrap());
    all.map(|(key, hash)| (Key::from_bytes(key.into()).to_string(), hash)).collect()
}
