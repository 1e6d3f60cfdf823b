//! Topics, transactions and brokers that are not as they should be.

use rdkafka::producer::{BaseProducer, Producer as _};

use super::*;

const WAIT: Duration = Duration::from_secs(30);

#[tokio::test(flavor = "multi_thread")]
async fn troubles_are_overcome_or_named() {
    let broker = Kafka::start(KafkaOptions::default()).await;
    assert!(!Case::new(&broker, "").warns_of_version().await);
    a_checkpoint_behind_an_open_transaction_is_found(&broker).await;
    a_checkpoint_far_from_the_end_is_found(&broker).await;
    a_producer_that_is_no_newer_owner_does_not_end_the_writer(&broker).await;
    a_deleted_topic_is_not_created_again(&broker).await;
    unfit_topics_are_refused(&broker).await;
    another_export_is_refused_before_it_is_applied(&broker).await;
    nothing_is_confirmed_without_enough_replicas(&broker).await;
    broker.kill();
    let case = Case::new(&broker, "connect-timeout-ms = 1000");
    assert_refused(case.open(&shard(1)).await, ErrorKind::Unavailable, &["`brokers`"]);
    assert!(!case.config.answers().await);
}

/// A producer with `count` records in an open transaction on the checkpoint topic.
fn in_transaction(case: &Case<'_>, id: &str, count: usize) -> BaseProducer {
    let producer: BaseProducer = case.broker.client().set("transactional.id", id).create().unwrap();
    producer.init_transactions(WAIT).unwrap();
    producer.begin_transaction().unwrap();
    for _ in 0..count {
        producer.send(checkpoint::record(&case.topic("checkpoints"), "other", b"{}")).unwrap();
    }
    producer.flush(WAIT).unwrap();
    producer
}

async fn a_checkpoint_behind_an_open_transaction_is_found(broker: &Kafka) {
    let case = Case::new(broker, "");
    let mut old = case.deliver(&batch(1, 2)).await.unwrap();
    let other = in_transaction(&case, "another shard", 1);
    put(&mut old, &batch(3, 4)).await.unwrap();
    let (new, ()) = tokio::join!(async { case.open(&shard(2)).await }, async {
        tokio::time::sleep(Duration::from_secs(3)).await;
        other.abort_transaction(WAIT).unwrap();
    });
    assert_eq!(new.unwrap().committed.unwrap().sequence.0, 4);
}

async fn a_checkpoint_far_from_the_end_is_found(broker: &Kafka) {
    let case = Case::new(broker, "");
    case.deliver(&batch(1, 2)).await.unwrap();
    in_transaction(&case, "another shard", 70_000).commit_transaction(WAIT).unwrap();
    assert_eq!(case.open(&shard(2)).await.unwrap().committed.unwrap().sequence.0, 2);
}

async fn a_producer_that_is_no_newer_owner_does_not_end_the_writer(broker: &Kafka) {
    let case = Case::new(broker, "");
    let mut owner = case.deliver(&batch(1, 2)).await.unwrap();
    in_transaction(&case, &names::transactional_id(&case.config, &shard(1)), 1);
    assert_refused(put(&mut owner, &batch(3, 4)).await, ErrorKind::Unknown, &[]);
    case.deliver(&batch(3, 4)).await.unwrap();
    assert_eq!(case.read(&shard(1)).await, [1, 2, 3, 4]);
}

async fn a_deleted_topic_is_not_created_again(broker: &Kafka) {
    let case = Case::new(broker, "commit-timeout-ms = 8000");
    let (mut owner, topic) = (case.deliver(&batch(1, 2)).await.unwrap(), case.topic("orders"));
    broker.delete_topic(&topic).await;
    assert_refused(put(&mut owner, &batch(3, 4)).await, ErrorKind::Unknown, &[]);
    let words = [&topic, "was deleted", "snapshot start"];
    assert_refused(case.deliver(&batch(3, 4)).await, ErrorKind::Config, &words);
    broker.create_topic(&topic, 1, &[]).await;
    case.deliver(&batch(3, 4)).await.unwrap();
    assert_eq!(case.read(&shard(1)).await, [3, 4]);
}

async fn unfit_topics_are_refused(broker: &Kafka) {
    broker.create_topic("forgetful", 1, &[("cleanup.policy", "compact,delete")]).await;
    for (settings, words) in [
        ("checkpoint-topic = 'forgetful'", "cleanup.policy"),
        ("create-topics = false", "create it"),
        ("replicas = 3", "`replicas`"),
        ("topic-properties.retention = 5", "`topic-properties`"),
        ("topic-properties.max.message.bytes = 50000", "batch.size"),
        ("topic = 'same'\ncheckpoint-topic = 'same'", "another `checkpoint-topic`"),
        ("topic = 'a.b'\ncheckpoint-topic = 'a_b'", "differs only"),
    ] {
        let refused = Case::new(broker, settings).deliver(&batch(1, 2)).await;
        assert_refused(refused, ErrorKind::Config, &[words]);
    }
}

async fn another_export_is_refused_before_it_is_applied(broker: &Kafka) {
    let (case, other) = (Case::new(broker, ""), [SinkShard { uid: "c/2".into(), ..shard(1) }]);
    case.config.admits(&other).await.unwrap();
    assert!(!broker.topics().contains(&case.topic("checkpoints")), "asking changes nothing");
    case.deliver(&batch(1, 2)).await.unwrap();
    assert_eq!(case.read(&shard(1)).await, [1, 2]);
    case.config.admits(&[shard(1)]).await.unwrap();
    assert_refused(case.config.admits(&other).await, ErrorKind::Config, &["To start over"]);
}

/// One of two brokers is killed; each leads two of a topic's partitions.
async fn nothing_is_confirmed_without_enough_replicas(broker: &Kafka) {
    let mut second = broker.start_another().await;
    let settings = "replicas = 2\npartitions = 4\ncommit-timeout-ms = 5000\n";
    let lenient = Case::new(broker, settings);
    let strict = Case::new(broker, &format!("{settings}topic-properties.min.insync.replicas = 2"));
    let deliver =
        |case: &Case<'_>, frame| deliver_patiently(case.config.clone(), shard(1), vec![frame]);
    deliver(&lenient, batch(1, 20)).await.unwrap();
    deliver(&strict, batch(1, 20)).await.unwrap();
    // Waits for the markers of the transaction, which need both brokers too.
    assert_eq!(strict.read(&shard(1)).await.len(), 20);
    second.kill();
    deliver(&lenient, batch(21, 40)).await.unwrap();
    let refused = strict.deliver(&batch(21, 40)).await.err().unwrap();
    assert!(refused.to_string().contains("min.insync.replicas"), "{refused}");
    second.resume().await;
    deliver(&strict, batch(21, 40)).await.unwrap();
    for case in [lenient, strict] {
        let mut sequences = case.read(&shard(1)).await;
        sequences.sort_unstable();
        assert_eq!(sequences, Vec::from_iter(1..=40));
    }
}
