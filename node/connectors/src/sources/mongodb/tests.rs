//! Tests of the mongodb source against real servers.

mod access;
mod collections;
mod events;
mod places;
#[path = "../../../../../tests/src/mongodb_server.rs"]
#[allow(dead_code, unreachable_pub, reason = "shared with the tests of whole clusters")]
mod server;
mod sharded;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use mongodb::bson::oid::ObjectId;
use mongodb::bson::{Bson, DateTime, Timestamp, Uuid, bson, doc};
use serde_json::{Value, json};
use tidegate_proto::document::Part;
use tidegate_proto::{BatchBuilder, Codec, Key, Stamp};
use tokio::time::Instant;

use self::server::{Mongodb as Deployment, NEWEST, OLDEST};
use super::*;
use crate::kit::operation_name;
use crate::sources::{Loss, contract};

const SHOP: &str = "database = 'shop'";
const TIMEOUT: Duration = Duration::from_secs(120);

/// A source with its anchor, and what its stream has brought.
struct Export {
    source: Arc<dyn Source>,
    shard: ShardSpec,
    chunks: u32,
    position: Bytes,
    /// Each with its collection.
    losses: Vec<(String, Loss)>,
}

async fn open(url: &str, settings: &str) -> Result<Arc<dyn Source>> {
    let table = toml::from_str(&format!("url = '{url}'\n{settings}")).unwrap();
    let config: MongodbConfig = parse("[source]", table)?;
    config.validate()?;
    config.open().await
}

impl Export {
    async fn start(url: &str, settings: &str) -> Self {
        let source = open(url, settings).await.unwrap();
        let shard = source.discover().await.unwrap().remove(0);
        let Anchor { position, chunks, .. } = source.anchor(&shard).await.unwrap();
        Self { source, shard, chunks, position, losses: Vec::new() }
    }

    /// The changes since the last call, by a new stream.
    async fn changes(&mut self) -> Result<Vec<Value>> {
        let mut stream = self.source.stream(&self.shard, &self.position).await?;
        let now = Position::parse(&self.source.anchor(&self.shard).await?.position)?.reached;
        let (mut all, end) = (Vec::new(), Instant::now() + TIMEOUT);
        while !stream.passed(&now.to_be_bytes()) {
            assert!(Instant::now() < end, "the stream does not catch up");
            let mut out = BatchBuilder::default();
            let read = stream.read(&mut out, 1 << 20, TIMEOUT).await?;
            assert!(read.losses.is_empty() || out.is_empty(), "a loss has a read of its own");
            self.losses.extend(read.losses.into_iter().map(|it| (stream.collection_of(&it), it)));
            self.position = read.position;
            all.extend(described(&out));
        }
        Ok(all)
    }

    /// Only the first of them; the position is then its token, if others follow.
    async fn next_change(&mut self) -> Vec<Value> {
        let mut stream = self.source.stream(&self.shard, &self.position).await.unwrap();
        let (mut out, end) = (BatchBuilder::default(), Instant::now() + TIMEOUT);
        while out.is_empty() && Instant::now() < end {
            self.position = stream.read(&mut out, 1, TIMEOUT).await.unwrap().position;
        }
        described(&out)
    }

    /// The rows of all chunks, or `only` those of one collection.
    async fn rows(&self, only: &str) -> Vec<Value> {
        let mut all = Vec::new();
        for chunk in 0..self.chunks {
            let mut reader = self.source.chunk_of(&self.shard, only, chunk, &[]).await.unwrap();
            let mut done = false;
            while !done {
                let mut out = BatchBuilder::default();
                done = reader.page(&mut out, 1 << 20).await.unwrap().done;
                all.extend(described(&out));
            }
        }
        all
    }
}

fn described(out: &BatchBuilder) -> Vec<Value> {
    let batch = out.encode(Stamp::default(), Codec::None).decode().unwrap();
    let json = |part: Option<Part<'_>>| {
        let mut text = Vec::new();
        part?.write_json(&mut text).unwrap();
        serde_json::from_slice::<Value>(&text).ok()
    };
    let documents = batch.documents().unwrap();
    let each = batch.changes.iter().map(|change| {
        let (details, key) =
            (change.details.as_ref().unwrap(), Key::from_bytes(change.key.clone()));
        let operation = operation_name(change.operation()).unwrap();
        json!({
            "what": format!("{operation} {} {key}", batch.collection(change).unwrap()),
            "key": key.to_string(),
            "document": json(documents.after(change).unwrap()),
            "before": json(documents.before(change).unwrap()),
            "update": json(details.update().unwrap()),
            "looked_up": details.looked_up,
            "shortened": details.shortened,
        })
    });
    each.collect()
}

/// Operation, collection and key of each.
fn summary(changes: &[Value]) -> Vec<&str> {
    changes.iter().map(|change| change["what"].as_str().unwrap()).collect()
}

/// The documents that are left in the end, by key.
fn state(changes: &[Value]) -> BTreeMap<String, &Value> {
    let mut all =
        BTreeMap::from_iter(changes.iter().map(|it| (it["key"].to_string(), &it["document"])));
    all.retain(|_, document| !document.is_null());
    all
}

/// All that the checks say; what has failed begins with `FAILED`.
async fn checked(url: &str, settings: &str) -> String {
    let checks = open(url, settings).await.unwrap().check().await.into_iter();
    let failed = |check: &Check| if check.passed { "" } else { "FAILED " };
    checks.map(|it| format!("{}{} -> {}\n", failed(&it), it.detail, it.remedy)).collect()
}

/// Has the next requests for events that reach this server fail; with 0 `times`, none any more.
async fn refuse(address: &str, times: i32, code: i32) {
    let url = format!("mongodb://{address}/?directConnection=true");
    let data = doc! { "failCommands": ["getMore"], "errorCode": code, "appName": "tidegate" };
    // The server would take 0 for 1.
    let mode = if times == 0 { bson!("off") } else { bson!({ "times": times }) };
    let command = doc! { "configureFailPoint": "failCommand", "mode": mode, "data": data };
    let client = Box::pin(mongodb::Client::with_uri_str(url)).await.unwrap();
    client.database("admin").run_command(command).await.unwrap();
}

#[track_caller]
fn assert_has(text: &str, words: &[&str]) {
    assert!(words.iter().all(|word| text.contains(word)), "{words:?} are not all in: {text}");
}

fn ids_of_all_types() -> Vec<Bson> {
    let mut ids = vec![Bson::MinKey, Bson::Null, bson!(f64::NAN), bson!(true), Bson::MaxKey];
    for n in 0..40_u32 {
        let id = ObjectId::new();
        ids.extend([bson!(n), bson!(f64::from(n) + 0.5), bson!(id), bson!(id.to_hex())]);
        ids.extend(["$a", "a", "B"].map(|text| bson!(format!("{text}{n}"))));
        ids.extend([
            bson!({ "n": [n] }),
            bson!(Uuid::new()),
            bson!(DateTime::from_millis(n.into())),
        ]);
        ids.push(bson!(Timestamp { time: 1, increment: n }));
    }
    ids
}

async fn keeps_the_contract(version: &str) {
    let server = Deployment::start(version, 1, "").await;
    // With it, `B` follows `a`.
    server.run("shop", doc! { "create": "orders", "collation": { "locale": "en" } }).await;
    let (orders, ids) = (server.collection("orders"), ids_of_all_types());
    let mut early = Export::start(&server.url, SHOP).await;
    orders
        .insert_many(ids.iter().map(|id| doc! { "_id": id, "a": "x".repeat(900) }))
        .await
        .unwrap();
    // So that positions lie between events of one cluster time.
    let mut session = server.client.start_session().await.unwrap();
    session.start_transaction().await.unwrap();
    orders.update_many(doc! {}, doc! { "$set": { "b": 1 } }).session(&mut session).await.unwrap();
    session.commit_transaction().await.unwrap();
    contract::any_position_resumes(&*early.source, &early.shard, &early.position).await;

    let late = Export::start(&server.url, &format!("{SHOP}\nchunk-bytes = 70000")).await;
    assert!(late.chunks > 5, "{}", late.chunks);
    let rows = contract::pages_return_each_row_once(&*late.source, &late.shard, late.chunks).await;
    assert_eq!(rows.len(), ids.len());
    assert!(state(&early.changes().await.unwrap()) == state(&late.rows("").await));

    let write = async || drop(orders.insert_one(doc! { "_id": "last" }).await.unwrap());
    let wanted = [Key::string("last").unwrap().as_bytes().to_vec()].into();
    contract::writes_after_the_anchor_are_streamed(&*late.source, &late.shard, write, &wanted)
        .await;
}

#[tokio::test]
async fn the_newest_version_keeps_the_contract() {
    Box::pin(keeps_the_contract(NEWEST)).await;
}

#[tokio::test]
async fn the_oldest_version_keeps_the_contract() {
    Box::pin(keeps_the_contract(OLDEST)).await;
}

#[tokio::test]
async fn wrong_settings_are_refused_with_their_remedy() {
    for (settings, words) in [
        ("colections = ['a']", "did you mean `collections`"),
        ("collections = ['orders']", "DATABASE.orders"),
        ("collections = []", "leave it out"),
        ("database = 'local'", "MongoDB's own"),
        ("database = 'shop.orders'", "no name of a database"),
        ("user = 'me'", "`password`"),
        ("chunk-bytes = 0", "from 1024"),
    ] {
        assert_has(
            &open("mongodb://127.0.0.1", settings).await.err().unwrap().to_string(),
            &[words],
        );
    }
}
