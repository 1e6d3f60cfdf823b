//! Damage of every kind in every sink, under load: all is found, none is invented, and only that is written.

use std::collections::BTreeSet;
use std::process::Command;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _};
use serde_json::{Value, json};
use tidegate_tests::cluster::{Cluster, machine_lock};
use tidegate_tests::documents::Documents;
use tokio::time::Instant;

use super::{found, total, verify};
use crate::every_sink::{ALL, COLLECTION, EXPORT, EverySink, TOPIC};
use crate::shop::{RESTING, Shop, row, setting};
use crate::stage::run_ok;
use crate::tamper::Damage;

/// The keys that are damaged. The last three are changed, deleted and inserted without being captured.
const DELETED: &str = "k11";
const CHANGED: &str = "k12";
const DOUBLED: &str = "k13";
const COLUMNS: &str = "k14";
const REWRITTEN: &str = "k15";
const UNSEEN: [(&str, &str); 3] = [("k16", "changed"), ("k17", "extra"), ("unseen", "missing")];
/// One of each kind of target: two cores have no room for more at thousands of writes a second.
const FOUR: [&str; 4] = ["files", "tables", "postgres", "kafka"];

/// The sinks that `SINKS` asks for, and their `delay-ms`.
fn chosen() -> (&'static [&'static str], u64) {
    match setting("SINKS", 7) {
        7 => (&ALL, 300),
        4 => (&FOUR, 2000),
        other => panic!("SINKS is 7 or 4, not {other}"),
    }
}

/// Capture is slowed down, falls behind on writes that change nothing, and is then set past all.
async fn drop_changes(cluster: &Cluster, store: &Documents) {
    run_ok(cluster, &["export", "rate", EXPORT, "--changes", "1"]);
    for _ in 0..20 {
        store.write(COLLECTION, (RESTING..RESTING + 100).map(|it| row(it, 0))).await.unwrap();
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let [changed, deleted, inserted] = UNSEEN.map(|(key, _)| key.to_owned());
    store.write(COLLECTION, [(changed, row(16, 1).1), (inserted, row(0, 1).1)]).await.unwrap();
    store.delete(COLLECTION, [deleted]).await.unwrap();
    for shard in cluster.shards(EXPORT) {
        let shard = format!("{EXPORT}/{}", shard["name"].as_str().unwrap());
        run_ok(cluster, &["--yes", "position", "set", &shard, "now", "--reason", "a test"]);
    }
    run_ok(cluster, &["export", "rate", EXPORT, "--reset"]);
}

fn damage_topic(sinks: &EverySink) {
    let producer: BaseProducer = sinks.broker.client().create().unwrap();
    let value = json!({ "operation": "upsert", "document": { "total": 1 } }).to_string();
    for (key, value) in [(DELETED, None), (CHANGED, Some(&value)), ("stranger", Some(&value))] {
        let key = json!(key).to_string();
        producer.send(BaseRecord { payload: value, ..BaseRecord::to(TOPIC).key(&key) }).unwrap();
    }
    producer.flush(Duration::from_secs(30)).unwrap();
}

fn damage_table(sinks: &EverySink, table: &str) {
    let own = match table {
        "log" => {
            format!("DELETE FROM log WHERE key = '{REWRITTEN}' AND tidegate_operation = 'snapshot'")
        }
        _ => format!(
            "INSERT INTO {table} (key, document, tidegate_key) VALUES ('x', '{{}}', '\\x507800')"
        ),
    };
    sinks.database.query(&format!(
        "DELETE FROM {table} WHERE key = '{DELETED}';
         UPDATE {table} SET document = jsonb_set(document, '{{total}}', '12.26') WHERE key = '{CHANGED}';
         UPDATE {table} SET total = total + 0.01 WHERE key = '{COLUMNS}'; {own}"
    ));
}

/// Returns what is to be found, as `SINK KEY KIND`.
fn damage(cluster: &Cluster, sinks: &EverySink, all: &[&str]) -> BTreeSet<String> {
    let files = Damage { deleted: DELETED, changed: CHANGED, doubled: DOUBLED, columns: COLUMNS };
    for sink in all {
        let folder = cluster.folder().join(sink);
        match *sink {
            "lake" => files.parquet("lake", &folder.join(EXPORT).join("data").join(COLLECTION)),
            "tables" | "history" => files.parquet("delta", &folder.join(EXPORT).join(COLLECTION)),
            "files" => files.lines(&folder),
            "kafka" => damage_topic(sinks),
            "postgres" => damage_table(sinks, COLLECTION),
            _ => damage_table(sinks, sink),
        }
    }
    let kinds: [(&str, &str, &[&str]); 7] = [
        (DELETED, "missing", all),
        (CHANGED, "changed", all),
        (DOUBLED, "doubled", &["lake", "files", "tables", "history"]),
        (COLUMNS, "columns", &["tables", "history", "postgres", "log"]),
        (REWRITTEN, "history", &["log"]),
        ("stranger", "extra", &["kafka"]),
        ("x", "extra", &["postgres"]),
    ];
    let kinds = kinds.into_iter().chain(UNSEEN.map(|(key, kind)| (key, kind, all)));
    let each = kinds.flat_map(|(key, kind, sinks)| sinks.iter().map(move |it| (it, key, kind)));
    let planted = each.filter(|(sink, ..)| all.contains(sink));
    planted.map(|(sink, key, kind)| format!("{sink} {key} {kind}")).collect()
}

/// With the state of each: a history can neither take a change back, nor get an old one.
fn with_states(planted: &BTreeSet<String>, mended: &str) -> BTreeSet<String> {
    let is_lost = |it: &str| {
        it.ends_with("history") || (it.ends_with("doubled") && !it.starts_with("tables"))
    };
    planted.iter().map(|it| format!("{it} {}", if is_lost(it) { "lost" } else { mended })).collect()
}

/// Each resting key, with the number of its changes in the files.
fn changes_at_rest(cluster: &Cluster) -> BTreeSet<String> {
    let mut grep = Command::new("grep");
    grep.args(["-rhoE", "--include=*.jsonl", r#""key":"(k..?|unseen)""#]);
    let output = grep.arg(cluster.folder().join("files")).output().unwrap();
    let lines = String::from_utf8(output.stdout).unwrap();
    let keys = Vec::from_iter(lines.lines().map(|it| it.split('"').nth(3).unwrap()));
    keys.iter()
        .map(|key| format!("{key} {}", keys.iter().filter(|it| *it == key).count()))
        .collect()
}

/// Also by other readers than Tidegate's.
fn assert_tables(cluster: &Cluster, sinks: &EverySink) {
    let query = format!(
        "SELECT string_agg(key || '=' || total, ' ' ORDER BY key) FROM {COLLECTION} WHERE key ~ '^(k1.|x|unseen)$'"
    );
    let expected = "k10=10.25 k11=11.25 k12=12.25 k13=13.25 k14=14.25 k15=15.25 k16=16.25 k18=18.25 k19=19.25 unseen=0.25";
    assert_eq!(sinks.database.query(&query).trim(), expected);
    assert_eq!(verify(cluster, EXPORT, &["--sink", "tables", "--sink", "postgres"]).0, 0);
    assert!(sinks.rows(cluster, "tables") == sinks.rows(cluster, "postgres"));
}

/// The second look asks a table for only the keys that differ. The sink would have cut this one.
fn assert_long_key_is_found(cluster: &Cluster, sinks: &EverySink) {
    sinks.database.query(&format!(
        "INSERT INTO {COLLECTION} (key, document, tidegate_key) VALUES ('y', '{{}}', repeat('y', 2100)::bytea)"
    ));
    let (code, long) = verify(cluster, EXPORT, &["--sink", "postgres"]);
    assert_eq!((code, total(&long, "differences")), (1, 1), "{long:#}");
}

/// How long a verification took.
fn seconds(answer: &Value) -> u64 {
    (answer["ended_ms"].as_u64().unwrap() - answer["started_ms"].as_u64().unwrap()) / 1000
}

/// How often nodes have logged that they read the source for another, compared a sink for it, and refused to.
fn assistance(cluster: &Cluster) -> [usize; 3] {
    let logs: String = (0..3).map(|node| cluster.log(node)).collect();
    [
        "reads the source for another",
        "has compared a sink for another",
        "finds other shards or columns",
    ]
    .map(|words| logs.matches(words).count())
}

#[tokio::test(flavor = "multi_thread")]
#[expect(clippy::print_stdout, reason = "it shows what was checked")]
async fn planted_damage_is_found_and_repaired_under_load() {
    let _lock = machine_lock().await;
    let (rows, rate) = (setting("ROWS", 10_000), setting("RATE", 1000));
    let (shop, cluster, sinks) =
        tokio::join!(Shop::start(rows), Cluster::start(3), EverySink::start());
    let (names, delay_ms) = chosen();
    let settings = sinks.settings_of(&cluster, names, delay_ms);
    let settings = settings.replace("tls = false", "tls = false\ncolumns-inferred = true");
    shop.export(&cluster, &settings.replace("'jsonl'", "'jsonl'\nrotate-bytes = 65536"));
    let store = &shop.store;
    store.write(COLLECTION, [row(15, 1)]).await.unwrap();
    drop_changes(&cluster, store).await;

    let (began, before) = (Instant::now(), assistance(&cluster));
    let check = async {
        let (code, unseen) = verify(&cluster, EXPORT, &[]);
        assert_eq!(
            (code, total(&unseen, "differences")),
            (1, names.len() as u64 * 3),
            "{unseen:#}"
        );
        // Other programs may not write beside a sink.
        run_ok(&cluster, &["export", "pause", EXPORT]);
        tokio::time::sleep(Duration::from_millis(2700 + delay_ms)).await;
        let planted = damage(&cluster, &sinks, names);
        run_ok(&cluster, &["export", "resume", EXPORT]);
        let before = changes_at_rest(&cluster);

        let (code, repaired) = verify(&cluster, EXPORT, &["--repair"]);
        assert_eq!(
            (code, found(&repaired)),
            (1, with_states(&planted, "repaired")),
            "{repaired:#}"
        );
        let (code, left) = verify(&cluster, EXPORT, &[]);
        let mut lost = with_states(&planted, "gone");
        lost.retain(|it| it.ends_with("lost"));
        assert_eq!((code, found(&left)), (1, lost), "{left:#}");
        let again = Vec::from_iter(changes_at_rest(&cluster).difference(&before).cloned());
        assert_eq!(again, ["k11 1", "k12 2", "k16 2", "k17 2", "unseen 1"]);
        assert!(total(&left, "moved") > 0);
        println!(
            "{} of {} differences repaired in {} sinks of {rows} rows, in {} s, under {:.0} writes a second",
            total(&repaired, "repaired"),
            planted.len(),
            names.len(),
            seconds(&repaired),
            shop.written.load(Ordering::Relaxed) as f64 / began.elapsed().as_secs_f64(),
        );
    };
    shop.under_load(rate, check);
    let after = assistance(&cluster);
    assert!(
        after[0] > before[0] && after[1] > before[1] && after[2] == before[2],
        "{}",
        cluster.logs()
    );
    assert_tables(&cluster, &sinks);
    assert_long_key_is_found(&cluster, &sinks);
}
