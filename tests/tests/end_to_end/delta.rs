//! Delta tables that nodes write, as other engines see them.

mod fields;

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::{Value, json};
use tidegate_tests::cluster::{Cluster, binaries, cluster_lock};
use tidegate_tests::delta::{actions, engines, query};
use tidegate_tests::documents::Documents;
use tidegate_tests::setup::Setup;

const EXPORT: &str = "shop";
const ROWS: u64 = 6_000;
/// Enough for each shard to get one.
const MARKS: u64 = 64;
const SINKS: [(&str, &str); 3] =
    [("vectors", ""), ("rewrite", "deletes = 'rewrite'"), ("history", "shape = 'changes'")];

/// The store's collection `orders`, and what it should hold: cents by key.
struct Shop {
    store: Documents,
    cents: BTreeMap<String, u64>,
    writes: u64,
}

impl Shop {
    /// Writes so many documents, spread over all keys, and deletes a tenth as many.
    async fn change(&mut self, count: u64) {
        let numbers = self.writes..self.writes + count;
        self.writes += count;
        let key = |number: u64| format!("order-{}", number * 7919 % ROWS);
        let puts = numbers.clone().map(|number| {
            let cents = number * 31 % 100_000;
            self.cents.insert(key(number), cents);
            let total = format!("{}.{:02}", cents / 100, cents % 100);
            (
                key(number),
                format!(r#"{{"cents":{cents},"total":{total},"paid":true,"tags":["a"]}}"#),
            )
        });
        self.store.write("orders", Vec::from_iter(puts)).await.unwrap();
        let deletes: Vec<_> = numbers.step_by(10).map(|number| key(number / 3)).collect();
        let deletes = deletes.into_iter().filter(|key| self.cents.remove(key).is_some());
        self.store.delete("orders", Vec::from_iter(deletes)).await.unwrap();
    }
}

fn spec(store: &Documents, folder: &Path, sinks: &[(&str, &str)], more: &str) -> String {
    let sink = |(name, settings): &(&str, &str)| {
        let path = folder.join(name);
        format!(
            "[[sink]]\nname = '{name}'\nkind = 'delta'\npath = {path:?}\ndelay-ms = 100\n{settings}\n"
        )
    };
    let (endpoint, sinks) = (store.endpoint(), String::from_iter(sinks.iter().map(sink)));
    format!(
        "name = '{EXPORT}'\n[source]\nkind = 'embedded'\nendpoint = '{endpoint}'\nshards = 2\n{sinks}{more}"
    )
}

/// Waits until all tables have everything that was written. It writes marks to each shard, in a
/// collection `round`, and twice: a commit begins only when all tables have the one before.
async fn settle(cluster: &Cluster, store: &Documents, round: &str) {
    for upto in [MARKS, 2 * MARKS] {
        let marks = (upto - MARKS..upto).map(|number| (number.to_string(), "{}".to_owned()));
        store.write(round, marks).await.unwrap();
        let has_marks = |sink: &Value| {
            rows_added(
                &cluster.folder().join(sink["sink"].as_str().unwrap()).join(EXPORT).join(round),
            ) == upto
        };
        let all_have = |shard: &Value| {
            shard["sinks"].as_array().is_some_and(|it| !it.is_empty() && it.iter().all(has_marks))
        };
        cluster
            .until("the marks arrive", |it| it.shards(EXPORT).first().is_some_and(all_have))
            .await;
    }
    cluster.until("all tables are published", |it| published(it) == Some(true)).await;
}

/// By the entries of its log, without the results of merges.
fn rows_added(table: &Path) -> u64 {
    let rows = actions(table).into_iter().filter_map(|action| {
        let stats =
            action["add"]["stats"].as_str().filter(|_| action["add"]["dataChange"] == true)?;
        stats.parse::<Value>().ok()?["numRecords"].as_u64()
    });
    rows.sum()
}

/// Whether all tables are; `None` if there are none.
fn published(cluster: &Cluster) -> Option<bool> {
    let tables = cluster.json(&["sink", "sql", EXPORT]);
    tables["tables"]
        .as_array()?
        .iter()
        .map(|table| table["published"] == true)
        .reduce(|a, b| a && b)
}

fn assert_equal(cluster: &Cluster, shop: &Shop, engine: &str) {
    let totals = |table| {
        format!("SELECT count(*) AS n, sum(cents) AS cents, sum(total) AS total FROM {table}")
    };
    let rows = |table| format!("SELECT _key, cents, total, paid, tags, _problems FROM {table}");
    let history =
        "SELECT _key, _shard, _sequence, _captured_at, _operation, cents FROM history_orders";
    let tables = ["vectors_orders", "rewrite_orders"];
    let queries = [tables.map(totals), tables.map(rows)].concat();
    let queries: Vec<_> = queries.iter().map(String::as_str).chain([history]).collect();
    let mut answers = query(cluster, EXPORT, engine, &queries);
    let number = |value: &Value| value.as_str().unwrap().parse::<u64>().unwrap();
    let sum: u64 = shop.cents.values().sum();
    let total = format!("{}.{:02}", sum / 100, sum % 100);
    let total = total.trim_end_matches('0').trim_end_matches('.');
    for answer in &answers[..2] {
        let wanted =
            json!({ "n": shop.cents.len().to_string(), "cents": sum.to_string(), "total": total });
        assert_eq!(answer.rows, [wanted], "{engine}");
    }
    for answer in &answers[2..4] {
        let found = answer
            .rows
            .iter()
            .map(|row| (row["_key"].as_str().unwrap().to_owned(), number(&row["cents"])));
        assert!(found.collect::<BTreeMap<_, _>>() == shop.cents, "{engine} has other rows");
        let types =
            ["cents", "total", "paid", "tags"].map(|name| answer.types[name].as_str().unwrap());
        assert_eq!(types, ["int64", "decimal128(38, 9)", "bool", "string"], "{engine}");
    }
    let mut changes = answers.remove(4).rows;
    let count = changes.len();
    // A shard that was split has the longer name, and its children's changes come later.
    let place = |row: &Value| {
        (
            u64::MAX - span(row["_shard"].as_str().unwrap()),
            row["_shard"].to_string(),
            number(&row["_sequence"]),
        )
    };
    changes.sort_by_cached_key(place);
    changes.dedup_by_key(|row| place(row));
    assert_eq!(changes.len(), count, "{engine} has a change twice");
    let mut replayed = BTreeMap::new();
    for row in &changes {
        let key = row["_key"].as_str().unwrap().to_owned();
        match row["_operation"] == "delete" {
            true => replayed.remove(&key),
            false => replayed.insert(key, number(&row["cents"])),
        };
    }
    assert!(replayed == shop.cents, "the history in {engine} does not lead to the source");
}

async fn split(cluster: &Cluster) {
    let shard = format!("{EXPORT}/{}", cluster.shards(EXPORT)[0]["name"].as_str().unwrap());
    cluster
        .until("a shard is split", |it| it.cli(&["shard", "split", &shard]).status.success())
        .await;
}

/// How many slots a shard has, less one.
fn span(shard: &str) -> u64 {
    let slots: Vec<u64> = shard.split('-').filter_map(|it| it.parse().ok()).collect();
    slots[1] - slots[0]
}

#[tokio::test(flavor = "multi_thread")]
async fn tables_equal_the_source_after_load_kills_and_a_split() {
    let _lock = cluster_lock().await;
    let (store, mut cluster) = tokio::join!(Documents::start(), Cluster::start(3));
    let mut shop = Shop { store, cents: BTreeMap::new(), writes: 0 };
    shop.change(ROWS).await;
    let applied = cluster.try_apply(
        &spec(&shop.store, cluster.folder(), &SINKS, "[snapshot]\nrows-per-second = 200"),
        &["--yes"],
    );
    assert!(applied.status.success(), "{applied:?}");
    cluster.until("rows arrive", |it| it.delivered(EXPORT, "vectors") > 0).await;
    assert_eq!(published(&cluster), Some(false), "the snapshot is not complete");
    for round in 0..4 {
        for _ in 0..25 {
            shop.change(40).await;
            tokio::time::sleep(std::time::Duration::from_millis(60)).await;
        }
        let killed = cluster.busiest(EXPORT);
        cluster.kill(killed).await;
        shop.change(200).await;
        cluster.until("the others notice", |it| it.up() == 2).await;
        cluster.start_node(killed);
        cluster.until("the node is back", |it| it.up() == 3).await;
        if round == 1 {
            cluster.until("the snapshot is complete", |it| published(it) == Some(true)).await;
            split(&cluster).await;
        }
    }
    settle(&cluster, &shop.store, "first").await;
    assert!(cluster.folder().join("vectors/shop/orders/_delta_log/_last_checkpoint").exists());
    for engine in engines() {
        assert_equal(&cluster, &shop, &engine);
    }
    // Another program merges the files of all shards, and the sink goes on with those.
    let (engine, sink) = if engines().contains(&"spark".to_owned()) {
        ("spark", "vectors")
    } else {
        ("python", "rewrite")
    };
    let table = cluster.folder().join(sink).join("shop/orders");
    drop(query(&cluster, EXPORT, engine, &[&format!("OPTIMIZE delta.`{}`", table.display())]));
    shop.change(3_000).await;
    settle(&cluster, &shop.store, "second").await;
    assert_equal(&cluster, &shop, engine);
    crate::verify::assert_equal(&cluster, EXPORT);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_folder_that_a_node_does_not_share_is_refused() {
    let _lock = cluster_lock().await;
    let folder = tempfile::tempdir().unwrap();
    let mount = format!("mount -t tmpfs none {:?} && exec \"$@\"", folder.path());
    let prefix = ["unshare", "--mount", "sh", "-c", &mount, "sh"].map(str::to_owned).to_vec();
    let setups = vec![Setup::on_loopback(), Setup { prefix, ..Setup::on_loopback() }];
    let (store, cluster) =
        (Documents::start().await, Cluster::start_with(&binaries(), setups, "").await);
    let spec = spec(&store, folder.path(), &SINKS[..1], "");
    let refused = cluster.try_apply(&spec, &["--yes"]);
    let text = String::from_utf8_lossy(&[refused.stdout, refused.stderr].concat()).into_owned();
    assert!(!refused.status.success() && text.contains("is another folder on node1"), "{text}");
    // Forced, no node begins tables of its own.
    cluster.apply(&spec);
    let has_failed =
        |it: &Cluster| it.json(&["status"]).to_string().contains("is another folder on");
    cluster.until("the sink refuses", has_failed).await;
}
