//! `tidegate checkpoint`: after the loss of all nodes, sinks that went on since the backup get each change once.

use std::time::Duration;

use serde_json::Value;
use tidegate_tests::cluster::{Cluster, cluster_lock, machine_lock};
use tidegate_tests::postgres::Postgres;

use crate::every_sink::{EXPORT, EverySink, HISTORIES, STATES, jsonl, jsonl_lines, last, settle};
use crate::shop::{Shop, assert_history, setting};
use crate::stage::{assert_refused, run_ok};
use crate::verify::assert_equal;
use crate::windows::cut_of;

fn back_up(cluster: &Cluster) -> String {
    let file = cluster.folder().join("backup").to_str().unwrap().to_owned();
    run_ok(cluster, &["checkpoint", "backup", &file]);
    file
}

/// A new cluster takes the place of the old one, at its addresses and beside its folders of sinks.
async fn lose_disks(cluster: &mut Cluster) {
    let size = cluster.addresses().len();
    for number in 0..size {
        cluster.kill(number).await;
        std::fs::remove_dir_all(cluster.data(number)).unwrap();
    }
    for number in 0..size {
        cluster.start_node(number);
        cluster.until("the node answers", |it| it.up() > number).await;
    }
}

/// Returns the warnings.
fn restore(cluster: &Cluster, backup: &str, flags: &[&str]) -> Value {
    let output = cluster.cli(&[&["--yes", "checkpoint", "restore", backup], flags].concat());
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let answer: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(answer["exports"][0]["state"], "restored");
    answer["exports"][0]["warnings"].clone()
}

#[tokio::test(flavor = "multi_thread")]
#[expect(clippy::print_stdout, reason = "it shows what was checked")]
async fn all_disks_are_lost_under_load_twice() {
    let _lock = machine_lock().await;
    let (shop, mut cluster, sinks) =
        tokio::join!(Shop::start(2000), Cluster::start(3), EverySink::start());
    let settings = sinks.settings(&cluster).replacen("delay-ms = 300", "delay-ms = 2500", 1);
    shop.export(&cluster, &format!("[window]\nevery = '4s'\n{settings}"));
    shop.under_load(setting("RATE", 500), async {
        let backup = back_up(&cluster);
        for _ in 0..2 {
            cut_of(&cluster, EXPORT);
            tokio::time::sleep(Duration::from_millis(1500)).await;
            lose_disks(&mut cluster).await;
            assert_eq!(restore(&cluster, &backup, &[]), Value::Array(Vec::new()));
            assert_equal(&cluster, EXPORT);
        }
    });
    assert_equal(&cluster, EXPORT);
    let number = cut_of(&cluster, EXPORT)["window"]["number"].to_string();
    run_ok(&cluster, &["window", "verify", EXPORT, &number]);
    let expected = shop.history();
    for sink in HISTORIES {
        assert_history(sink, &sinks.history(&cluster, sink), &expected);
    }
    for sink in STATES {
        assert!(sinks.rows(&cluster, sink) == last(&expected), "{sink}");
    }
    let changes: usize = expected.values().map(Vec::len).sum();
    println!("5 histories have each of {changes} changes once, and 2 tables the last of each key");
}

/// The one node of `cluster` writes to `database`, and is lost while that is behind a new sink.
pub(crate) async fn beside_a_slow_sink(cluster: &mut Cluster, database: &Postgres) {
    let files = cluster.folder().join("files");
    let spec = std::fs::read_to_string(cluster.folder().join("export.toml")).unwrap();
    cluster.apply(&format!("{spec}\n[[sink]]\nkind = 'jsonl'\npath = {files:?}"));
    assert_equal(cluster, EXPORT);
    let backup = back_up(cluster);
    database.signal("STOP");
    let before = jsonl_lines(&files).len();
    cluster.until("the files go on", |_| jsonl_lines(&files).len() > before + 50).await;
    lose_disks(cluster).await;
    database.signal("CONT");
    assert_eq!(restore(cluster, &backup, &[]), Value::Array(Vec::new()));
    assert_equal(cluster, EXPORT);
    // The loads only count up, and delete.
    for (key, all) in jsonl(&files) {
        for life in all.split(Value::is_null) {
            let distinct = std::collections::BTreeSet::from_iter(life.iter().map(Value::to_string));
            assert_eq!(distinct.len(), life.len(), "{key}: {all:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_is_refused_where_it_would_lose_or_double_changes() {
    let _lock = cluster_lock().await;
    let (shop, mut cluster) = tokio::join!(Shop::start(500), Cluster::start(1));
    let folder = cluster.folder().to_owned();
    let sink = |name: &str| {
        format!("[[sink]]\nname = '{name}'\nkind = 'jsonl'\npath = {:?}\n", folder.join(name))
    };
    shop.export(&cluster, &(sink("kept") + &sink("gone")));
    let (early, refused) = (folder.join("early"), ["--yes", "checkpoint", "restore"]);
    std::fs::rename(back_up(&cluster), &early).unwrap();
    let early = early.to_str().unwrap();
    assert_refused(&cluster.cli(&[&refused[..], &[early]].concat()), 1, &["exists"]);
    run_ok(
        &cluster,
        &[
            "shard",
            "split",
            &format!("{EXPORT}/{}", cluster.shards(EXPORT)[0]["name"].as_str().unwrap()),
        ],
    );
    let backup = back_up(&cluster);
    shop.write(0..300).await;
    assert_equal(&cluster, EXPORT);
    lose_disks(&mut cluster).await;
    shop.write(200..400).await;

    assert_eq!(
        cluster.json(&["checkpoint", "show", &backup])["shards"].as_array().unwrap().len(),
        4
    );
    assert_refused(&cluster.cli(&["checkpoint", "backup", &backup]), 3, &["restore them"]);
    assert_refused(
        &cluster.cli(&[&refused[..], &[early]].concat()),
        1,
        &["was split after this backup"],
    );
    let file = folder.join("export.toml");
    std::fs::write(&file, shop.spec(&(sink("kept") + &sink("new")))).unwrap();
    restore(&cluster, &backup, &["--export", EXPORT, "-f", file.to_str().unwrap()]);
    assert_eq!(cluster.json(&[&refused[..], &[&backup]].concat())["exports"][0]["state"], "exists");
    assert_equal(&cluster, EXPORT);
    settle(&cluster).await;
    assert_history("kept", &jsonl_by_time(&folder.join("kept")), &shop.history());
    assert!(last(&jsonl(&folder.join("new"))) == last(&shop.history()));
}

/// The sequences of a shard's children begin anew.
fn jsonl_by_time(folder: &std::path::Path) -> crate::every_sink::History {
    let mut history = jsonl(folder);
    history.values_mut().for_each(|all| all.sort_by_key(|it| it["version"].as_u64()));
    history
}
