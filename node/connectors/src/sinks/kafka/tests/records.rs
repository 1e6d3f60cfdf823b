//! What consumers find in the topics.

use mongodb::bson::rawdoc;
use serde_json::{Value, json};
use tidegate_proto::v1::{Details, Operation};
use tidegate_proto::{BatchBuilder, Draft, Frame, Key};

use super::*;
use crate::bson::{Converter, Document};
use crate::sinks::contract::batch_of;

#[tokio::test(flavor = "multi_thread")]
async fn topics_have_what_the_manual_says() {
    let broker = Kafka::start(KafkaOptions { newest: true, ..KafkaOptions::default() }).await;
    assert!(Case::new(&broker, "").warns_of_version().await);
    assert!(!Case::new(&broker, "delivery = 'at-least-once'").warns_of_version().await);
    a_change_has_key_value_and_headers(&broker).await;
    an_update_has_its_details(&broker).await;
    a_cloud_event_wraps_the_change(&broker).await;
    keys_are_partitioned_as_in_java(&broker).await;
    collections_are_never_mixed_up(&broker).await;
    a_change_over_the_limit_stops_or_leaves_a_note(&broker).await;
    a_change_at_the_limit_is_accepted(&broker).await;
    every_compression_is_built_in(&broker).await;
    at_least_once_continues_from_its_checkpoint(&broker).await;
}

fn value(record: &Consumed) -> Value {
    serde_json::from_str(record.value.as_ref().unwrap()).unwrap()
}

/// A document with a text of so many characters, which does not compress.
fn large(characters: usize) -> String {
    use rand::distr::{Alphanumeric, SampleString as _};
    json!({ "text": Alphanumeric.sample_string(&mut rand::rng(), characters) }).to_string()
}

async fn a_change_has_key_value_and_headers(broker: &Kafka) {
    let frame = changes(1, &[("a\"1", Some(r#"{"total":12.5}"#)), ("a\"1", None)]);
    let case = Case::new(broker, "");
    case.deliver(&frame).await.unwrap();
    let [written, deleted, tombstone] = &case.records("items")[..] else { panic!("not three") };
    assert_eq!([&written.key, &deleted.key, &tombstone.key], [r#""a\"1""#; 3]);
    let wanted = json!({
        "export": "orders", "shard": "table/0", "epoch": 1, "sequence": 1, "operation": "upsert",
        "collection": "items", "key": "a\"1", "document": {"total": 12.5}, "before": null,
        "novelty": "duplicate", "previous": null, "committed_ms": 1_700_000_000_123_u64,
        "captured_ms": 1_700_000_000_000_u64, "clock": 1_u64 << 40,
    });
    assert_eq!(value(written), wanted);
    assert_eq!((&value(deleted)["operation"], &tombstone.value), (&json!("delete"), &None));
    let trace = &deleted.headers["tidegate.trace"];
    assert!(trace.len() == 32 && u128::from_str_radix(trace, 16).is_ok(), "{trace}");
    assert_ne!(*trace, written.headers["tidegate.trace"]);
    let headers = json!({
        "tidegate.operation": "delete", "tidegate.shard": "table/0", "tidegate.sequence": "2",
        "tidegate.committed_ms": "1700000000123", "tidegate.trace": trace,
    });
    assert_eq!([json!(deleted.headers), json!(tombstone.headers)], [headers.clone(), headers]);

    let case = Case::new(broker, "tombstones = false");
    case.deliver(&frame).await.unwrap();
    assert_eq!(case.records("items"), [written.clone(), deleted.clone()]);
}

/// An update of the key `k` that was looked up. Its document and its description are both `{a: text}`.
fn from_mongodb(text: &str) -> Frame {
    let (mut converter, mut out) = (Converter::default(), BatchBuilder::default());
    converter.convert(Document::new(rawdoc! { "a": text }.as_bytes()).unwrap()).unwrap();
    let (dictionary, value) = converter.variant();
    out.push(&Draft {
        operation: Operation::Update,
        collection: "items",
        key: Key::string("k").unwrap().as_bytes(),
        document: Some((dictionary, value)),
        before: None,
        committed_ms: 1,
    });
    let [update_dictionary, update, layout, update_layout] =
        [dictionary, value, converter.layout(), converter.layout()].map(|it| it.to_vec().into());
    let details =
        Details { update_dictionary, update, layout, update_layout, ..Details::default() };
    out.attach(&Details { looked_up: true, ..details });
    batch_of(&out, 1)
}

async fn an_update_has_its_details(broker: &Kafka) {
    let case = Case::new(broker, "");
    case.deliver(&from_mongodb("b")).await.unwrap();
    let record = &case.records("items")[0];
    assert_eq!(
        [&value(record)["update"], &value(record)["looked_up"]],
        [&json!({"a": "b"}), &json!(true)]
    );
    assert_eq!(record.headers["tidegate.looked_up"], "true");
}

async fn a_cloud_event_wraps_the_change(broker: &Kafka) {
    let case = Case::new(broker, "value = 'cloudevents'");
    case.deliver(&changes(1, &[("a", None)])).await.unwrap();
    let [deleted, tombstone] = &case.records("items")[..] else { panic!("not two") };
    let mut event = value(deleted);
    assert_eq!(event["data"].take()["key"], "a");
    let wanted = json!({
        "specversion": "1.0", "id": "1", "source": "/tidegate/orders/c%2F1/table%2F0",
        "type": "tidegate.delete", "time": "2023-11-14T22:13:20.123Z",
        "datacontenttype": "application/json", "data": null,
    });
    assert_eq!(event, wanted);
    assert_eq!(deleted.headers["content-type"], "application/cloudevents+json");
    assert!(tombstone.value.is_none() && !tombstone.headers.contains_key("content-type"));
}

/// The numbers are those of `BuiltInPartitioner.partitionForKey` of Kafka 4.4.
async fn keys_are_partitioned_as_in_java(broker: &Kafka) {
    let case = Case::new(broker, "partitions = 7");
    case.deliver(&changes(1, &["a", "b", "c", "d"].map(|key| (key, Some("{}"))))).await.unwrap();
    let mut records = case.records("items");
    records.sort_by(|a, b| a.key.cmp(&b.key));
    assert_eq!(records.iter().map(|it| it.partition).collect::<Vec<_>>(), [6, 5, 4, 0,]);
}

async fn collections_are_never_mixed_up(broker: &Kafka) {
    let collections = ["a b", "a_b", "a/b", "größe", &"x".repeat(300), &"x".repeat(301)];
    let (own, shared) = (Case::new(broker, ""), Case::new(broker, "topic = 'shared'"));
    for case in [&own, &shared] {
        let mut opened = case.trial(&shard(1)).await.unwrap();
        for (sequence, collection) in (1..).zip(collections) {
            opened
                .sink
                .write(&changes_of(collection, sequence, &[("k", Some("{}"))]))
                .await
                .unwrap();
        }
        opened.sink.flush().await.unwrap();
    }
    let together = broker.read("shared");
    for (index, collection) in collections.into_iter().enumerate() {
        let alone = broker.read(&names::topic(&own.config, &shard(1), collection));
        assert_eq!(
            alone.iter().map(|it| value(it)["collection"].clone()).collect::<Vec<_>>(),
            [collection]
        );
        assert_eq!(together[index].key, json!({"collection": collection, "key": "k"}).to_string());
    }
}

async fn a_change_over_the_limit_stops_or_leaves_a_note(broker: &Kafka) {
    let frame = changes(1, &[("small", Some("{}")), ("large", Some(&large(3 << 20)))]);
    let mut case = Case::new(broker, "");
    let words = ["sequence 2", "max.message.bytes", "on-too-large"];
    assert_refused(case.deliver(&frame).await, ErrorKind::Rejected, &words);
    assert_eq!(case.records("items"), []);

    case.config.on_too_large = config::OnTooLarge::Note;
    case.deliver(&frame).await.unwrap();
    let note = value(&case.records("items")[1]);
    assert_eq!((&note["key"], note.get("document")), (&json!("large"), None));
    assert!(note["too_large"].as_u64().unwrap() > 3 << 20);

    let case = Case::new(broker, "on-too-large = 'note'\nvalue = 'debezium'");
    case.deliver(&from_mongodb(&"x".repeat(3 << 20))).await.unwrap();
    let note = value(&case.records("items")[0]);
    assert!(
        note["after"].as_str().unwrap().starts_with(r#"{"_id": "k","$too_large": 31"#),
        "{note}"
    );
    assert_refused(case.config.suits("redis"), ErrorKind::Config, &["mongodb only"]);

    let case = Case::new(broker, "topic-properties.max.message.bytes = 4000000");
    case.deliver(&frame).await.unwrap();
    assert_eq!(
        value(&case.records("items")[1])["document"]["text"].as_str().unwrap().len(),
        3 << 20
    );
}

/// Whatever the sink lets through, the broker takes, also after compression has made it larger.
async fn a_change_at_the_limit_is_accepted(broker: &Kafka) {
    let case = Case::new(broker, "on-too-large = 'note'\nvalue = 'cloudevents'");
    let mut opened = case.trial(&shard(1)).await.unwrap();
    for (sequence, less) in (1..).zip((700..1500).step_by(50)) {
        let frame = changes(sequence, &[("k", Some(&large((1 << 20) - less)))]);
        put(&mut opened, &frame).await.unwrap();
    }
    let is_note = |record: &Consumed| value(record)["data"].get("too_large").is_some();
    let mut notes: Vec<_> = case.records("items").iter().map(is_note).collect();
    notes.dedup();
    assert_eq!(notes, [true, false]);
}

async fn every_compression_is_built_in(broker: &Kafka) {
    for codec in ["none", "gzip", "snappy", "zstd"] {
        let case = Case::new(broker, &format!("properties.compression.codec = '{codec}'"));
        case.deliver(&batch(1, 3)).await.unwrap();
        assert_eq!(case.read(&shard(1)).await, [1, 2, 3], "{codec}");
    }
}

async fn at_least_once_continues_from_its_checkpoint(broker: &Kafka) {
    let mut case = Case::new(broker, "delivery = 'at-least-once'");
    case.deliver(&batch(1, 2)).await.unwrap();
    put(&mut case.trial(&shard(2)).await.unwrap(), &batch(1, 3)).await.unwrap();
    assert_refused(case.open(&shard(1)).await, ErrorKind::Fenced, &["epoch 2"]);
    case.config.delivery = config::Guarantee::ExactlyOnce;
    put(&mut case.trial(&shard(2)).await.unwrap(), &batch(1, 4)).await.unwrap();
    assert_eq!(case.read(&shard(2)).await, [1, 2, 3, 4]);
}
