//! Settings and names, without a broker.

use super::*;

fn read(settings: &str) -> Result<KafkaConfig> {
    let table = toml::from_str(&format!("brokers = '127.0.0.1:1'\n{settings}")).unwrap();
    let config: KafkaConfig = parse("[[sink]]", table)?;
    config.validate("[[sink]]").map(|()| config)
}

#[test]
fn wrong_settings_are_refused_with_their_remedy() {
    for (settings, words) in [
        ("topic = '{table}'", "{database}, {collection}"),
        ("checkpoint-topic = '{collection}'", "`checkpoint-topic`"),
        ("delivery = 'exactly_once'", "did you mean `exactly-once`"),
        ("user = 'a'", "both `user` and `password`"),
        ("user = 'a'\npassword = 'open'", "${env:NAME}"),
        ("tls = false\nca-file = 'a'", "tls = true"),
        ("schema = true", "needs value"),
        ("value = 'debezium'\ntopic = 'all'", "{collection}"),
        ("value = 'debezium'\nextended-json = 'relaxed'", "its own JSON"),
        ("partitions = 0", "from 1 to"),
        ("properties.sasl.password = 'open'", "${env:NAME}"),
        ("properties.acks = 1", "all or -1"),
        ("properties.'topic.partitioner' = 'random'", "murmur2"),
        ("properties.'plugin.library.paths' = 'a'", "must not run code"),
        ("properties.'buffer.memory' = 5", "librdkafka"),
    ] {
        assert_refused(read(settings), ErrorKind::Config, &[words]);
    }
}

#[test]
fn properties_may_be_written_with_or_without_quotes() {
    let quoted = read("[properties]\n'linger.ms' = '7'\n'enable.idempotence' = 'true'").unwrap();
    let bare = read("[properties]\nlinger.ms = 7\nenable.idempotence = true").unwrap();
    assert_eq!(quoted.properties.0, bare.properties.0);
}

#[test]
fn a_password_is_encrypted_unless_the_file_says_otherwise() {
    let login = "user = 'a'\npassword = '${env:A}'";
    assert!(read(login).unwrap().is_encrypted());
    assert!(!read(&format!("{login}\ntls = false")).unwrap().is_encrypted());
}

#[test]
fn the_value_of_a_reference_is_not_in_an_error() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "canary").unwrap();
    let config = read(&format!("properties.debug = '${{file:{}}}'", file.path().display()));
    let error = check::connects(&config.unwrap()).map(drop).unwrap_err().to_string();
    assert!(error.contains("debug") && !error.contains("canary"), "{error}");
}

#[test]
fn stored_names_stay_as_they_are() {
    let config = read("").unwrap();
    let key = r#"["checkpoint","orders","out","{export}.{collection}","table/0"]"#;
    assert_eq!(names::checkpoint_key(&config, &shard(1)), key);
    assert_eq!(names::checkpoint_topic(&config, "shop"), "tidegate-checkpoints.shop");
    assert_eq!(names::transactional_id(&config, &shard(1)), "tidegate.orders.0f1f7c48de4d491f");
    let topic = |template: &str, name: &str, collection| {
        let mut config = config.clone();
        config.topic = template.to_owned();
        let shard = SinkShard { export: "shop".into(), shard: name.into(), ..shard(1) };
        names::topic(&config, &shard, collection)
    };
    assert_eq!(topic(&config.topic, "0", "a b"), "shop.a_b-0c6a7ff1825a1538");
    assert_eq!(topic("{database}-{collection}", "eu", "a.b"), "eu-a.b");
    assert_eq!(topic("{database}-{collection}", "all.databases", "eu.a.b"), "eu-a.b");
    assert_eq!(topic("{collection}", "all.databases", "eu.a"), "eu.a");
}
