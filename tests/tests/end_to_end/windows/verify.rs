//! `window verify` names what was damaged, and nothing else.

use std::path::Path;

use tidegate_tests::cluster::{Cluster, cluster_lock};
use tidegate_tests::documents::Documents;
use tidegate_tests::faketime;
use tidegate_tests::postgres::Postgres;

use super::bank::commit;
use super::ledger::{Accounts, Ledger};
use super::targets::{SINKS, Targets, settings};
use super::{
    EXPORT, assert_verifies, cut, embedded, files, folder_sink, list, number, published, spec,
    text, verify,
};

/// Fails unless exactly this sink's check fails, with these words.
fn assert_named(cluster: &Cluster, number: u64, sink: &str, words: &str) {
    let output = verify(cluster, number);
    assert_eq!(output.status.code(), Some(1), "{words}: {}", text(&output));
    let report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    let failed: Vec<_> =
        report["checks"].as_array().unwrap().iter().filter(|it| it["passed"] == false).collect();
    assert_eq!(failed.len(), 1, "{report}");
    assert_eq!(failed[0]["name"], format!("window {number}: sink {sink}"));
    assert!(failed[0]["detail"].as_str().unwrap().contains(words), "{words}: {report}");
}

/// Changes one bit in the middle of a file, and then restores it.
fn assert_finds_bit(cluster: &Cluster, sink: &str, path: &Path) {
    let whole = std::fs::read(path).unwrap();
    let mut damaged = whole.clone();
    damaged[whole.len() / 2] ^= 1;
    std::fs::write(path, damaged).unwrap();
    assert_named(cluster, 1, sink, path.file_name().unwrap().to_str().unwrap());
    std::fs::write(path, whole).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn one_damaged_byte_or_row_is_named() {
    let _lock = cluster_lock().await;
    let (store, cluster, targets) =
        tokio::join!(Documents::start(), Cluster::start(1), Targets::start());
    let (mut ledger, commit) =
        (Ledger::default(), async |writes: &Accounts| commit(&store, writes).await);
    ledger.transfer(&commit).await;
    cluster.apply(&spec(&embedded(&store, 2), Some(""), &targets.settings(&cluster)));
    cluster.until("the snapshot is published", |it| published(it, SINKS) == 1).await;
    assert_verifies(&cluster, 1);
    let damaged = [
        ("lake", "bank", "parquet"),
        ("lake", "bank/windows", "json"),
        ("files", "", "jsonl"),
        ("tables", "bank/accounts", "parquet"),
        ("tables", "bank/accounts/_delta_log", "json"),
        ("history", "bank/accounts", "parquet"),
    ];
    for (sink, folder, extension) in damaged {
        assert_finds_bit(
            &cluster,
            sink,
            &files(&cluster.folder().join(sink).join(folder), extension)[0],
        );
    }

    let (database, row) = (&targets.database, "WHERE key = 'account-007'");
    let place = database.query(&format!("SELECT tidegate_sequence FROM accounts {row}"));
    database.query(&format!("UPDATE accounts SET balance = balance + 1 {row}"));
    assert_named(
        &cluster,
        1,
        "postgres",
        &format!("tidegate_sequence = {} has changed", place.trim()),
    );
    database.query(&format!("UPDATE accounts SET balance = balance - 1 {row}"));
    database.query(&format!(
        "CREATE TABLE kept AS SELECT * FROM accounts {row}; DELETE FROM accounts {row}"
    ));
    assert_named(&cluster, 1, "postgres", "has 159 rows in place of 160");
    database.query("INSERT INTO accounts SELECT * FROM kept");

    // Later windows change rows and files, which is no damage.
    for _ in 0..3 {
        ledger.transfer(&commit).await;
        assert_verifies(&cluster, number(&cut(&cluster)));
    }
    assert_verifies(&cluster, 1);
    let log = files(&targets.broker.data().join(format!("{EXPORT}.accounts-0")), "log").remove(0);
    let mut bytes = std::fs::read(&log).unwrap();
    bytes[100] ^= 1;
    std::fs::write(log, bytes).unwrap();
    assert_named(&cluster, 1, "kafka", "partition 0 of bank.accounts has a damaged record");
}

/// Without Kafka, whose client does not work under a wrong clock.
#[tokio::test(flavor = "multi_thread")]
async fn a_window_still_verifies_a_day_later() {
    let _lock = cluster_lock().await;
    let (store, mut cluster, database) =
        tokio::join!(Documents::start(), Cluster::start(1), Postgres::start(&[]));
    let (mut ledger, commit) =
        (Ledger::default(), async |writes: &Accounts| commit(&store, writes).await);
    ledger.transfer(&commit).await;
    cluster.apply(&spec(&embedded(&store, 2), Some(""), &settings(&cluster, &database)));
    cluster.until("the snapshot is published", |it| published(it, SINKS - 1) == 1).await;
    ledger.transfer(&commit).await;
    let yesterday = cut(&cluster);

    cluster.kill(0).await;
    let clock = [
        ("LD_PRELOAD", faketime::library().unwrap()),
        ("FAKETIME", "+25h"),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
    ];
    cluster.setup(0).environment.extend(clock.map(|(name, value)| (name.to_owned(), value.into())));
    cluster.start_node(0);
    cluster.until("the node is back", |it| it.up() == 1).await;
    for _ in 0..3 {
        ledger.transfer(&commit).await;
        cut(&cluster);
    }
    let sealed = |it: &serde_json::Value| it["window"]["sealed_ms"].as_i64().unwrap();
    assert!(sealed(list(&cluster).last().unwrap()) > sealed(&yesterday) + 86_400_000);
    for number in 1..=number(&yesterday) {
        assert_verifies(&cluster, number);
    }
    let process = cluster.pid(0);
    cluster.kill(0).await;
    faketime::clean(process);
}

/// The more collections an export has, the fewer windows the cluster keeps.
#[tokio::test(flavor = "multi_thread")]
async fn a_window_that_the_cluster_has_forgotten_is_verified_from_its_manifest() {
    let _lock = cluster_lock().await;
    let (store, cluster) = tokio::join!(Documents::start(), Cluster::start(1));
    for number in 0..900 {
        store.write(&format!("c{number}"), [("a".to_owned(), "{}".to_owned())]).await.unwrap();
    }
    cluster.apply(&spec(&embedded(&store, 2), Some(""), &folder_sink(&cluster, "files", "jsonl")));
    cluster.until("the snapshot is published", |it| published(it, 1) == 1).await;
    let first = list(&cluster).remove(0);
    for _ in 0..60 {
        cut(&cluster);
    }
    assert!(number(&list(&cluster)[0]) > 1);
    assert_eq!(cluster.json(&["window", "show", EXPORT, "1"])["window"], first["window"]);
    assert_verifies(&cluster, 1);
    assert_finds_bit(&cluster, "files", &files(&cluster.folder().join("files"), "jsonl")[0]);
}
