//! Our records beside those that Debezium makes of the same writes.

use std::collections::BTreeMap;
use std::path::Path;

use mongodb::bson::{DateTime, Uuid, bson, doc};
use serde_json::{Value, json};
use tidegate_tests::cluster::{Cluster, cluster_lock};
use tidegate_tests::debezium;
use tidegate_tests::kafka::{Kafka, KafkaOptions};
use tidegate_tests::mongodb_server::{Mongodb, NEWEST};

use super::insert;
use crate::verify::{assert_equal, verify};

const ROWS: u16 = 800;
/// Names of exports, and whether their records have a schema.
const EXPORTS: [(&str, bool); 2] = [("with", true), ("without", false)];

/// The values of each key, in order, by topic and the very text of the key.
type Records = BTreeMap<(String, String), Vec<Value>>;

#[tokio::test(flavor = "multi_thread")]
async fn topics_keys_values_and_tombstones_are_those_of_debezium() {
    let _lock = cluster_lock().await;
    let (broker, cluster) = tokio::join!(Kafka::start(KafkaOptions::default()), Cluster::start(1));
    let server = Mongodb::start(NEWEST, 1, "").await;
    insert(&server.collection("rows"), 0..ROWS).await;
    let file = |name| cluster.folder().join(name);
    let _peers = EXPORTS.map(|(name, schema)| {
        cluster.apply(&format!(
            "name = '{name}'\n[source]\nkind = 'mongodb'\nurl = '{}'\ndatabase = 'shop'\n\
             [[sink]]\nkind = 'kafka'\nbrokers = '{}'\nvalue = 'debezium'\nschema = {schema}\n\
             topic = '{{export}}.{{database}}.{{collection}}'",
            server.url,
            broker.address()
        ));
        let properties = [
            "capture.mode=change_streams_update_full_with_pre_image",
            &format!("topic.prefix={name}"),
            &format!("converter.schemas.enable={schema}"),
        ];
        debezium::start(&server.url, &properties, &file(name)).unwrap()
    });
    let wait_for = async |changes: u64| {
        for (name, _) in EXPORTS {
            let theirs = || lines(&file(name)).matches(r#""op":"#).count() as u64;
            cluster.until(name, |it| [theirs(), it.delivered(name, "kafka")] == [changes; 2]).await;
        }
    };
    wait_for(ROWS.into()).await;
    // Debezium looks documents up, so they change again only once it has.
    let changes = u64::from(ROWS) + Box::pin(insert_and_update(&server)).await;
    wait_for(changes).await;
    for (name, _) in EXPORTS {
        assert_equal(&cluster, name);
    }
    wait_for(changes + Box::pin(replace_and_delete(&server)).await).await;

    for (name, _) in EXPORTS {
        let (mut ours, theirs) = (ours(&broker, name), theirs(&file(name)));
        for (key, values) in theirs {
            assert_eq!(json!(ours.remove(&key)).to_string(), json!(values).to_string(), "{key:?}");
        }
        assert_eq!(ours, Records::new());
        assert_eq!(verify(&cluster, name, &[]).1["state"], "equal");
    }
}

/// Returns the number of changes, as the next.
async fn insert_and_update(server: &Mongodb) -> u64 {
    let kept = server.collection_with_images("kept").await;
    let ids = [
        bson!(1_i64 << 40),
        bson!(2.5),
        bson!("a: \"b\", コーヒー 😀"),
        bson!("6512f0aa31c4d7e9b0123456"),
        bson!({ "b": 1, "a": [null, true] }),
        bson!(Uuid::new()),
        bson!(DateTime::from_millis(1_700_000_000_500)),
    ];
    let long = "x".repeat(200);
    kept.insert_many(ids.iter().map(|id| doc! { "_id": id, "a": [&long, 1], "b": 1 }))
        .await
        .unwrap();
    let shorten = vec![doc! { "$set": { "a": [&long] } }, doc! { "$unset": "b" }];
    kept.update_many(doc! {}, shorten).await.unwrap();
    let copy = vec![doc! { "$set": { "copy": "$sample" } }];
    server.collection("rows").update_many(doc! {}, copy).await.unwrap();
    2 * ids.len() as u64 + u64::from(ROWS)
}

async fn replace_and_delete(server: &Mongodb) -> u64 {
    let mut session = server.client.start_session().await.unwrap();
    session.start_transaction().await.unwrap();
    let mut changes = 0;
    for collection in ["kept", "rows"].map(|name| server.collection(name)) {
        collection.replace_one(doc! {}, doc! { "new": 1 }).session(&mut session).await.unwrap();
        changes +=
            1 + collection.delete_many(doc! {}).session(&mut session).await.unwrap().deleted_count;
    }
    session.commit_transaction().await.unwrap();
    changes
}

fn lines(file: &Path) -> String {
    String::from_utf8_lossy(&std::fs::read(file).unwrap()).into_owned()
}

fn ours(broker: &Kafka, export: &str) -> Records {
    let mut all = Records::new();
    for topic in broker.topics().into_iter().filter(|it| it.starts_with(&format!("{export}."))) {
        for record in broker.read(&topic) {
            let value = comparable(record.value.as_deref().unwrap_or("null"));
            all.entry((topic.clone(), record.key)).or_default().push(value);
        }
    }
    all
}

fn theirs(file: &Path) -> Records {
    let mut all = Records::new();
    for line in lines(file).lines() {
        let [topic, key, value] = Vec::from_iter(line.split('\t'))[..] else { panic!("{line}") };
        all.entry((topic.to_owned(), key.to_owned())).or_default().push(comparable(value));
    }
    all
}

/// Without the differences that `deploy/sinks.md` lists.
fn comparable(value: &str) -> Value {
    let mut value: Value =
        value.replace(r#""snapshot":"last""#, r#""snapshot":"true""#).parse().unwrap();
    let payload = if value["payload"].is_object() { &mut value["payload"] } else { &mut value };
    if !payload.is_null() {
        assert!(
            payload["ts_ms"].take().is_u64() && payload["source"]["version"].take().is_string()
        );
    }
    if payload["op"] == "r" {
        assert!(["ts_ms", "ts_us", "ts_ns"].iter().all(|it| payload["source"][it].take().is_u64()));
    }
    value
}
