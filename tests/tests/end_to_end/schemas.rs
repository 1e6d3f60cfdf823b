//! Schemas as operators see them, contracts that break, and values with a registered schema.

use std::process::{Command, Stdio};
use std::time::Duration;

use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _};
use rdkafka::{Message as _, Offset, TopicPartitionList};
use serde_json::{Value, json};
use tidegate_tests::cluster::{Cluster, cluster_lock};
use tidegate_tests::documents::Documents;
use tidegate_tests::kafka::{Kafka, KafkaOptions};
use tidegate_tests::lake::python;
use tidegate_tests::ports::free_port;

use crate::verify::{assert_equal, found, verify};

const EXPORT: &str = "shop";
const REGISTRY: &str =
    ".cache/tidegate/servers/apicurio=2.3.1.Final/apicurio-registry-app-2.3.1.Final-runner.jar";
const FORMATS: [&str; 3] = ["avro", "json-schema", "protobuf"];

fn spec(store: &Documents, rest: &str) -> String {
    let endpoint = store.endpoint();
    format!(
        "name = '{EXPORT}'\n[source]\nkind = 'embedded'\nendpoint = '{endpoint}'\nshards = 1\n{rest}"
    )
}

/// Writes one document, and waits until it is captured.
async fn write(cluster: &Cluster, store: &Documents, key: &str, json: &str) {
    let before = cluster.captured(EXPORT);
    store.write("orders", [(key.to_owned(), json.to_owned())]).await.unwrap();
    cluster.until("it is captured", |it| it.captured(EXPORT) > before).await;
}

fn printed(cluster: &Cluster, arguments: &[&str]) -> String {
    String::from_utf8(cluster.cli(&[arguments, &["--output", "table"]].concat()).stdout).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn sinks_pause_before_a_break_until_it_is_accepted() {
    let _lock = cluster_lock().await;
    let (store, mut cluster) = tokio::join!(Documents::start(), Cluster::start(1));
    let lines = cluster.folder().join("lines");
    let spec = |more: &str| {
        let contract = "compatibility = 'backward'\non-break = 'pause'";
        spec(
            &store,
            &format!(
                "[[sink]]\nkind = 'jsonl'\npath = {lines:?}\n[snapshot]\nmode = 'never'\n[schema]\n{contract}\n{more}"
            ),
        )
    };
    cluster.apply(&spec(""));
    cluster
        .until("it is read", |it| {
            it.shards(EXPORT).first().is_some_and(|it| it["state"] == "streaming")
        })
        .await;
    for (key, json) in
        [("a", r#"{"total":1}"#), ("b", r#"{"total":2,"note":"x"}"#), ("c", r#"{"total":"3"}"#)]
    {
        write(&cluster, &store, key, json).await;
    }
    let why = "total was integer, and is also text";
    cluster.until("the sink pauses", |it| printed(it, &["status"]).contains(why)).await;
    cluster.until("earlier changes arrive", |it| it.delivered(EXPORT, "jsonl") == 2).await;
    assert!(printed(&cluster, &["doctor"]).contains("tidegate schema show shop orders"));

    cluster.kill(0).await;
    cluster.start_node(0);
    cluster
        .until("the schema is still there", |it| {
            it.json(&["schema", "list"])["schemas"][0]["version"] == 3
        })
        .await;
    let shown = printed(&cluster, &["schema", "show", EXPORT]);
    assert!(shown.contains("integer 66") && shown.contains(why), "{shown}");
    let diff = cluster.json(&["schema", "diff", EXPORT, "orders", "--from", "1"]);
    let wanted = json!([
        { "version": 2, "path": ["note"], "change": "added", "type": "text" },
        { "version": 3, "path": ["total"], "change": "type", "type": "text" },
    ]);
    assert_eq!(diff["changes"], wanted);

    cluster.apply(&spec("accepted = { orders = 3 }"));
    cluster.until("the sink goes on", |it| it.delivered(EXPORT, "jsonl") == 3).await;
    let mut files: Vec<_> =
        std::fs::read_dir(&lines).unwrap().map(|it| it.unwrap().path()).collect();
    files.retain(|path| path.extension().is_some_and(|it| it == "jsonl"));
    files.sort();
    let text = String::from_iter(files.iter().map(|path| std::fs::read_to_string(path).unwrap()));
    let versions = text.lines().map(|line| line.parse::<Value>().unwrap()["schema"].clone());
    assert_eq!(versions.collect::<Vec<_>>(), [1, 2, 3]);
    assert!(!printed(&cluster, &["doctor"]).contains("schema show"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lake_is_warned_of_its_files_and_a_late_sink_is_shown() {
    let _lock = cluster_lock().await;
    let (store, cluster) = tokio::join!(Documents::start(), Cluster::start(1));
    let lake = |delay_ms: u32| {
        let path = cluster.folder().join("lake");
        spec(
            &store,
            &format!(
                "[[sink]]\nkind = 'lake'\npath = {path:?}\ndelay-ms = {delay_ms}\n[schema]\nlatency-ms = 1000"
            ),
        )
    };
    let planned = |delay_ms| {
        cluster.apply(&lake(delay_ms));
        printed(&cluster, &["plan", "-f", cluster.folder().join("export.toml").to_str().unwrap()])
    };
    assert!(planned(10_000).contains("up to 8640 files a day"));
    assert!(!planned(600_000).contains("files a day"));
    write(&cluster, &store, "a", "{}").await;
    cluster
        .until("the sink is late", |it| printed(it, &["status"]).contains("latency-ms = 1000"))
        .await;
    assert!(!cluster.cli(&["status", "--check"]).status.success());
}

/// Starts Apicurio, which refuses every schema that is not backward compatible with all before it.
async fn registry(cluster: &Cluster) -> (String, tokio::process::Child) {
    let port = free_port();
    let mut java = tokio::process::Command::new("java");
    java.args(["-Xmx384m", "-XX:TieredStopAtLevel=1", "-Dquarkus.http.host=127.0.0.1"]);
    java.arg(format!("-Dquarkus.http.port={port}"))
        .arg("-jar")
        .arg(std::env::home_dir().unwrap().join(REGISTRY));
    let server = java
        .current_dir(cluster.folder())
        .stdout(Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let url = format!("http://127.0.0.1:{port}/apis/ccompat/v6");
    let mut curl = ["-fs", "-X", "PUT", "-H", "content-type: application/json", "-d"]
        .map(str::to_owned)
        .to_vec();
    curl.extend([
        json!({ "compatibility": "BACKWARD_TRANSITIVE" }).to_string(),
        format!("{url}/config"),
    ]);
    cluster
        .until("the registry answers", |_| {
            Command::new("curl").args(&curl).output().unwrap().status.success()
        })
        .await;
    (url, server)
}

fn consumed(broker: &Kafka, registry: &str, format: &str) -> Vec<Value> {
    let mut reader = Command::new(python());
    reader.args([
        "-B",
        concat!(env!("CARGO_MANIFEST_DIR"), "/readers/registry.py"),
        broker.address(),
        registry,
    ]);
    let output = reader.args([&format!("{format}.orders"), format]).output().unwrap();
    assert!(output.status.success(), "{format}: {}", String::from_utf8_lossy(&output.stderr));
    let lines = String::from_utf8(output.stdout).unwrap();
    let without_place = |mut value: Value| {
        for name in ["_shard", "_sequence", "_committed_at"] {
            assert!(
                value.as_object_mut().is_none_or(|it| it.remove(name).is_some()),
                "{format}: {lines}"
            );
        }
        value
    };
    lines.lines().map(|line| without_place(line.parse().unwrap())).collect()
}

/// Another producer writes the first value of each topic under a key that has another document.
async fn old_values_are_found_and_repaired(cluster: &Cluster, store: &Documents, broker: &Kafka) {
    write(cluster, store, "c", r#"{"n":-1,"total":-1.29}"#).await;
    assert_equal(cluster, EXPORT);
    let producer: BaseProducer = broker.client().create().unwrap();
    for topic in FORMATS.map(|format| format!("{format}.orders")) {
        let consumer: BaseConsumer = broker.client().set("group.id", "test").create().unwrap();
        let mut first = TopicPartitionList::new();
        first.add_partition_offset(&topic, 0, Offset::Beginning).unwrap();
        consumer.assign(&first).unwrap();
        let old = consumer.poll(Duration::from_secs(30)).unwrap().unwrap();
        producer.send(BaseRecord::to(&topic).key("\"c\"").payload(old.payload().unwrap())).unwrap();
    }
    producer.flush(Duration::from_secs(30)).unwrap();
    let (code, answer) = verify(cluster, EXPORT, &["--repair"]);
    let repaired = FORMATS.map(|sink| format!("{sink} c changed repaired"));
    assert_eq!((code, found(&answer)), (0, repaired.into()), "{answer:#}");
}

#[tokio::test(flavor = "multi_thread")]
async fn ordinary_deserializers_read_documents_that_gain_lose_and_change_fields() {
    let _lock = cluster_lock().await;
    let (store, cluster, broker) =
        tokio::join!(Documents::start(), Cluster::start(1), Kafka::start(KafkaOptions::default()));
    let (url, _registry) = registry(&cluster).await;
    let sinks = FORMATS.map(|format| {
        let (brokers, topic) = (broker.address(), format!("{format}.{{collection}}"));
        format!("[[sink]]\nname = '{format}'\nkind = 'kafka'\nbrokers = '{brokers}'\ntopic = '{topic}'\nvalue = '{format}'\nregistry = '{url}'\n")
    });
    let contract = |kind: &str| {
        format!(
            "{}[snapshot]\nmode = 'never'\n[schema]\ncolumns = [{{ name = 'day', type = '{kind}' }}]",
            sinks.concat()
        )
    };
    let applied = cluster.try_apply(&spec(&store, &contract("date")), &["--yes"]);
    assert!(applied.status.success(), "{applied:?}");
    cluster
        .until("it is read", |it| {
            it.shards(EXPORT).first().is_some_and(|it| it["state"] == "streaming")
        })
        .await;
    let delivered =
        |count| move |it: &Cluster| FORMATS.iter().all(|sink| it.delivered(EXPORT, sink) == count);
    let documents = [
        r#"{"n":-1,"total":-1.28,"day":"2026-01-31","at":{"$timestamp":"1969-12-31T23:59:59.500000Z"}}"#,
        r#"{"n":2,"total":128,"first name":"Ada","größe":[1],"paid":false}"#,
        r#"{"n":"three"}"#,
    ];
    for (count, json) in (1..).zip(documents) {
        write(&cluster, &store, "a", json).await;
        cluster.until("it is delivered", delivered(count)).await;
        assert_equal(&cluster, EXPORT);
    }
    store.delete("orders", ["a".to_owned()]).await.unwrap();
    cluster.until("the delete is delivered", delivered(4)).await;
    for format in FORMATS {
        let at = if format == "protobuf" {
            "1969-12-31T23:59:59.500Z"
        } else {
            "1969-12-31T23:59:59.500000Z"
        };
        let wanted = [
            json!({ "_operation": "insert", "_schema": "1", "n": "-1", "total": "-1.28", "day": "2026-01-31", "at": at }),
            json!({ "_operation": "update", "_schema": "2", "n": "2", "total": "128", "first_name": "Ada", "gru00f6u00dfe": "[1]", "paid": false }),
            json!({ "_operation": "update", "_schema": "3", "_problems": "n: is of another type", "_document": documents[2] }),
            json!({ "_operation": "delete" }),
            Value::Null,
        ];
        let mut found = consumed(&broker, &url, format);
        found.iter_mut().filter_map(Value::as_object_mut).for_each(|it| drop(it.remove("_before")));
        assert_eq!(found, wanted, "{format}");
    }
    old_values_are_found_and_repaired(&cluster, &store, &broker).await;
    cluster.apply(&spec(&store, &contract("boolean")));
    write(&cluster, &store, "b", r#"{"day":true}"#).await;
    cluster
        .until("the registry refuses", |it| {
            printed(it, &["status"]).contains("not compatible with the subject's")
        })
        .await;
}
