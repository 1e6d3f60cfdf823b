//! Subscribers that read nothing, next to one that reads, and subscribers that come early.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::join_all;
use tidegate_proto::Frame;
use tidegate_proto::v1::feed_client::FeedClient;
use tidegate_proto::v1::subscribe_request::Kind;
use tidegate_proto::v1::subscribe_start::From;
use tidegate_proto::v1::{FeedFormat, SubscribeRequest, SubscribeStart};
use tidegate_tests::cluster::{Cluster, cluster_lock};
use tidegate_tests::feed::{Subscription, open};
use tokio::time::timeout;

use crate::stage::{COLLECTION, Stage};

const EXPORT: &str = "followed";
const CHANGES: u64 = 40_000;
/// How many read nothing, and what each of them may have in flight: together more than any fixed
/// limit of a connection would be.
const STALLED: usize = 12;
const CREDIT: u64 = 32 << 20;
const SOON: Duration = Duration::from_secs(20);
/// Documents of 100 kB: together far more than an answer may have.
const LARGE: u64 = 300;
/// Exports that are followed from their first moment on; by how many tasks, and how often by each
/// of them.
const EXPORTS: usize = 30;
const TASKS: usize = 16;
const EARLY: usize = 30;

/// The only copy of a shard is at one of two nodes. At the other, twelve subscribers ask for
/// everything and read nothing. Another one there still gets everything: unread data does not block
/// the connection that all of them share.
#[tokio::test(flavor = "multi_thread")]
async fn subscribers_that_read_nothing_do_not_block_others_at_their_node() {
    let _lock = cluster_lock().await;
    let cluster = Cluster::start(2).await;
    cluster.apply(&format!(
        "name = \"{EXPORT}\"\n[source]\nkind = \"datagen\"\nshards = 1\nkeys = 10000\n\
         document-bytes = 1500\nrate-per-second = 10000\nchanges = {CHANGES}\n\
         [spool]\ncopies = 1\n[[sink]]\nkind = \"jsonl\"\npath = \"{}\"\n",
        cluster.folder().join("jsonl").display()
    ));
    cluster.until("all is captured", |it| it.captured(EXPORT) >= CHANGES).await;
    let other = 1 - cluster.busiest(EXPORT);
    let address = cluster.addresses().swap_remove(other);
    let earliest = || From::Earliest(true);
    let mut stalled = Vec::new();
    for _ in 0..STALLED {
        stalled.push(open(&address, EXPORT, earliest(), CREDIT).await.unwrap());
    }
    // By now they have received all that their credit allows.
    tokio::time::sleep(Duration::from_secs(3)).await;
    read_upto(&address, CHANGES).await;
    drop(stalled);
}

/// With a single copy, a change is visible once it is recorded as captured. Here the next tick is an
/// hour away.
#[tokio::test(flavor = "multi_thread")]
async fn a_feed_does_not_wait_for_the_next_tick() {
    let _lock = cluster_lock().await;
    let settings = "[cluster]\ntick-ms = 3600000\n";
    let cluster = Cluster::start_in(&std::env::temp_dir(), 1, settings).await;
    cluster.apply(&format!(
        "name = \"{EXPORT}\"\n[source]\nkind = \"datagen\"\nshards = 1\nkeys = 10\n\
         rate-per-second = 200\n"
    ));
    cluster.until("it has a shard", |it| !it.shards(EXPORT).is_empty()).await;
    read_upto(&cluster.addresses()[0], 500).await;
}

/// Reads the export's only shard from its beginning.
async fn read_upto(address: &str, sequence: u64) {
    let mut subscription = open(address, EXPORT, From::Earliest(true), 1 << 30).await.unwrap();
    let mut last = 0;
    while last < sequence {
        let response = timeout(SOON, subscription.responses.message()).await;
        let response = response.unwrap_or_else(|_| panic!("nothing arrived after {last}"));
        for frame in response.unwrap().unwrap().frames {
            last = Frame::parse(frame).unwrap().last().0;
        }
    }
}

/// Documents that compress to next to nothing are read as JSON by a client that accepts answers of
/// up to 4 MiB, as clients do by default. It gets every change once and in order.
#[tokio::test(flavor = "multi_thread")]
async fn a_json_feed_is_split_into_answers_that_any_client_accepts() {
    let _lock = cluster_lock().await;
    let stage = Stage::new(Cluster::start(1).await).await;
    let text = "x".repeat(100_000);
    let document = |n: u64| (format!("k{n:04}"), format!("{{\"n\":{n},\"text\":\"{text}\"}}"));
    for from in (0..LARGE).step_by(100) {
        stage.documents.write(COLLECTION, (from..from + 100).map(document)).await.unwrap();
    }
    stage.cluster.apply(&stage.spec(EXPORT, 100));
    stage.cluster.until("all is captured", |it| it.captured(EXPORT) >= LARGE).await;
    let start = SubscribeStart {
        export: EXPORT.to_owned(),
        from: Some(From::Earliest(true)),
        format: FeedFormat::Json.into(),
        credit_bytes: 1 << 30,
        until_now: true,
        ..SubscribeStart::default()
    };
    let requests = [SubscribeRequest { kind: Some(Kind::Start(start)) }];
    let address = format!("http://{}", stage.cluster.addresses().swap_remove(0));
    // With the library's default limits.
    let mut client = FeedClient::connect(address).await.unwrap();
    let requests = futures::stream::iter(requests).chain(futures::stream::pending());
    let mut responses = client.subscribe(requests).await.unwrap().into_inner();
    let (mut sequences, mut last) = (Vec::new(), 0);
    while let Some(response) = timeout(SOON, responses.message()).await.unwrap().unwrap() {
        for text in &response.json {
            let change: serde_json::Value = serde_json::from_slice(text).unwrap();
            sequences.push(change["sequence"].as_u64().unwrap());
        }
        assert!(response.sequence > last, "each answer advances the token");
        last = response.sequence;
        assert_eq!(sequences.last(), Some(&last), "the token is at the last change that was sent");
    }
    assert_eq!(sequences, (1..=LARGE).collect::<Vec<_>>());
}

/// Exports are applied one after the other, and each is subscribed to again and again from its
/// first moment on: before, while and after its shard is discovered. Every subscriber gets its
/// first changes.
#[tokio::test(flavor = "multi_thread")]
async fn subscribers_that_come_before_a_shard_exists_get_its_changes() {
    let _lock = cluster_lock().await;
    let cluster = Arc::new(Cluster::start(1).await);
    let address = cluster.addresses().swap_remove(0);
    for number in 0..EXPORTS {
        let export = format!("early{number}");
        let spec = format!(
            "name = \"{export}\"\n[source]\nkind = \"datagen\"\nshards = 1\nkeys = 10\n\
             document-bytes = 400\nrate-per-second = 100\nchanges = 10\n"
        );
        let at = Arc::clone(&cluster);
        let applied = tokio::task::spawn_blocking(move || at.apply(&spec));
        let early = timeout(SOON, early(&address, &export)).await;
        let early = early.expect("the export exists soon");
        let served = join_all(early.into_iter().map(is_served)).await;
        let waiting = served.iter().filter(|served| !**served).count();
        assert_eq!(waiting, 0, "of {} of {export}\n{}", served.len(), cluster.logs());
        applied.await.unwrap();
    }
}

/// Subscribes to an export that is about to be created, from several tasks.
async fn early(address: &str, export: &str) -> Vec<Subscription> {
    let task = || async {
        let mut opened = Vec::new();
        while opened.len() < EARLY {
            opened.extend(open(address, export, From::Earliest(true), 1 << 20).await.ok());
        }
        opened
    };
    join_all((0..TASKS).map(|_| task())).await.into_iter().flatten().collect()
}

/// Whether the subscriber gets something soon.
async fn is_served(mut subscription: Subscription) -> bool {
    match timeout(SOON, subscription.responses.message()).await {
        Ok(first) => !first.unwrap().unwrap().frames.is_empty(),
        Err(_) => false,
    }
}
