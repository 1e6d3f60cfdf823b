//! Dead letters: what a sink refuses is parked, holds up only its key, and arrives once after a replay.

use std::collections::BTreeSet;
use std::time::Duration;

use rdkafka::admin::{AdminClient, AdminOptions, AlterConfig, ResourceSpecifier};
use serde_json::{Value, json};
use tidegate_tests::cluster::{Cluster, cluster_lock, machine_lock};
use tidegate_tests::documents::Documents;
use tidegate_tests::postgres::Postgres;

use crate::every_sink::{
    ALL, COLLECTION, EXPORT, EverySink, HISTORIES, History, STATES, TOPIC, jsonl, last, settle,
};
use crate::stage::{assert_refused, run_ok};

/// The kinds of poison, each with the sinks that do not take it; none for all.
const POISONS: [(&str, &[&str]); 4] =
    [("misfit", &[]), ("zero", &[]), ("refused", &["postgres", "log"]), ("large", &["kafka"])];
const CHECK: &str = "ADD CONSTRAINT fine CHECK (document->>'note' <> 'refused')";

/// A store, and all that was written to it.
struct Shop {
    store: Documents,
    written: History,
}

impl Shop {
    async fn start() -> Self {
        Self { store: Documents::start().await, written: History::new() }
    }

    fn spec(&self, shards: u32, more: &str) -> String {
        let endpoint = self.store.endpoint();
        format!(
            "name = '{EXPORT}'\n[source]\nkind = 'embedded'\nendpoint = '{endpoint}'\nshards = {shards}\n{more}"
        )
    }

    /// Each document has its place among those of its key.
    async fn write(&mut self, keys: impl IntoIterator<Item = impl Into<String>>, poison: &str) {
        let mut documents = Vec::new();
        for key in keys.into_iter().map(Into::into) {
            let all = self.written.entry(key.clone()).or_default();
            let note = if poison == "large" { "x".repeat(1_200_000) } else { poison.to_owned() };
            let total = if poison == "misfit" { json!(1.5) } else { json!(12) };
            let count = u8::from(poison != "zero");
            let document =
                json!({ "place": all.len(), "total": total, "count": count, "note": note });
            documents.push((key, document.to_string()));
            all.push(document);
        }
        self.store.write(COLLECTION, documents).await.unwrap();
    }

    async fn write_others(&mut self, rounds: usize) {
        for _ in 0..rounds {
            self.write((0..40).map(|number| format!("k{number}")), "").await;
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    fn count(&self) -> u64 {
        self.written.values().map(Vec::len).sum::<usize>() as u64
    }

    /// Waits until the sinks have dealt with all of it. Every write came after the snapshot.
    async fn settle(&self, cluster: &Cluster) {
        cluster.until("all is captured", |it| it.captured(EXPORT) >= self.count()).await;
        settle(cluster).await;
    }
}

async fn apply_and_anchor(cluster: &Cluster, spec: &str) {
    cluster.apply(spec);
    let streams = |shards: Vec<Value>| {
        !shards.is_empty() && shards.iter().all(|it| it["state"] == "streaming")
    };
    cluster.until("the snapshot is over", |it| streams(it.shards(EXPORT))).await;
}

fn letters(cluster: &Cluster) -> Vec<Value> {
    let listed = cluster.json(&["dlq", "list", EXPORT, "--limit", "10000"]);
    listed["letters"].as_array().cloned().unwrap()
}

/// With their changes.
fn exported(cluster: &Cluster) -> Vec<Value> {
    let output = cluster.cli(&["dlq", "export", EXPORT]);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap().lines().map(|it| it.parse().unwrap()).collect()
}

fn places(history: &History) -> Vec<(&str, Vec<&Value>)> {
    history
        .iter()
        .map(|(key, all)| (&key[..], all.iter().map(|it| &it["place"]).collect()))
        .collect()
}

async fn restart(cluster: &mut Cluster, number: usize) {
    cluster.crash(number).await;
    cluster.until("it is back", |it| it.up() == 3 && it.has_copies(EXPORT)).await;
}

fn rules(on_break: &str, each: &str) -> String {
    format!(
        "[[transform]]\nderive.each = '{each}'\n\
         [schema]\non-break = '{on_break}'\n[[schema.columns]]\nname = 'total'\ntype = 'bigint'\n"
    )
}

/// Of each kind of poison, one key ends with it, and another has two good changes after it.
fn assert_parked(shop: &Shop, sinks: &EverySink, cluster: &Cluster) {
    let all = exported(cluster);
    for sink in ALL {
        let (mut expected, mut parked) = (shop.written.clone(), BTreeSet::new());
        for (poison, _) in POISONS.iter().filter(|(_, of)| of.is_empty() || of.contains(&sink)) {
            let keys = [format!("{poison}-last"), format!("{poison}-first")];
            for key in &keys[..if STATES.contains(&sink) { 1 } else { 2 }] {
                let behind = expected.get_mut(key).unwrap().split_off(1);
                parked.extend((0..behind.len()).map(|at| (key.clone(), at, at == 0)));
            }
        }
        let mut found = BTreeSet::<(String, usize, bool)>::new();
        for letter in all.iter().filter(|it| it["sink"] == sink) {
            let key = letter["change"]["key"].as_str().unwrap().to_owned();
            let at = found.iter().filter(|it| it.0 == key).count();
            found.insert((key, at, letter["error"] != ""));
        }
        assert_eq!(found, parked, "{sink}");
        if STATES.contains(&sink) {
            let place = |(key, row): (String, Value)| (key, row["place"].clone());
            let rows = sinks.rows(cluster, sink).into_iter().map(place);
            assert_eq!(
                Vec::from_iter(rows),
                Vec::from_iter(last(&expected).into_iter().map(place)),
                "{sink}"
            );
        } else {
            assert_eq!(places(&sinks.history(cluster, sink)), places(&expected), "{sink}");
        }
    }
}

fn assert_all_arrived(mut shop: Shop, sinks: &EverySink, cluster: &Cluster) {
    for document in shop.written.values_mut().flatten() {
        document["each"] =
            if document["count"] == 0 { json!(0) } else { document["total"].clone() };
    }
    for sink in HISTORIES {
        let history = sinks.history(cluster, sink);
        assert_eq!(places(&history), places(&shop.written), "{sink}");
        assert!(history == shop.written, "{sink}");
    }
    assert!(STATES.iter().all(|sink| sinks.rows(cluster, sink) == last(&shop.written)));
}

#[tokio::test(flavor = "multi_thread")]
async fn poison_is_parked_by_every_sink_and_arrives_once_and_in_order_when_it_is_mended() {
    let _lock = machine_lock().await;
    let (mut shop, mut cluster, sinks) =
        tokio::join!(Shop::start(), Cluster::start(3), EverySink::start());
    let spec = |shop: &Shop, cluster: &Cluster, rules: String| {
        shop.spec(3, &(rules + &sinks.settings(cluster)[..]))
    };
    apply_and_anchor(&cluster, &spec(&shop, &cluster, rules("park", "total / count"))).await;
    let keys = |end: &'static str| POISONS.map(|(poison, _)| format!("{poison}-{end}"));
    shop.write(keys("first").into_iter().chain(keys("last")), "").await;
    shop.settle(&cluster).await;
    sinks.database.query(&format!("ALTER TABLE orders {CHECK}; ALTER TABLE log {CHECK}"));
    for (poison, _) in POISONS {
        shop.write_others(3).await;
        shop.write(["first", "last"].map(|end| format!("{poison}-{end}")), poison).await;
    }
    shop.write(keys("first"), "").await;
    let busiest = cluster.busiest(EXPORT);
    restart(&mut cluster, busiest).await;
    shop.write(keys("first"), "").await;
    shop.write_others(10).await;
    shop.settle(&cluster).await;
    assert_parked(&shop, &sinks, &cluster);
    assert_eq!(cluster.cli(&["doctor"]).status.code(), Some(1));

    assert_refused(&cluster.cli(&["dlq", "replay", EXPORT]), 1, &["is still parked"]);
    settle(&cluster).await;
    assert_parked(&shop, &sinks, &cluster);
    assert!(
        letters(&cluster).iter().all(|it| it["error"] == "" || it["attempts"].as_u64() >= Some(2))
    );

    sinks
        .database
        .query("ALTER TABLE orders DROP CONSTRAINT fine; ALTER TABLE log DROP CONSTRAINT fine");
    let admin: AdminClient<_> = sinks.broker.client().create().unwrap();
    let raised =
        AlterConfig::new(ResourceSpecifier::Topic(TOPIC)).set("max.message.bytes", "4000000");
    assert!(admin.alter_configs([&raised], &AdminOptions::new()).await.unwrap()[0].is_ok());
    cluster.apply(&spec(&shop, &cluster, rules("null", "count == 0 ? 0 : total / count")));
    shop.write_others(1).await;
    shop.settle(&cluster).await;
    cluster.until("a kill loses no spool", |it| it.has_copies(EXPORT)).await;
    run_ok(&cluster, &["dlq", "replay", EXPORT, "--no-wait"]);
    shop.write(keys("first"), "").await;
    let busiest = cluster.busiest(EXPORT);
    restart(&mut cluster, busiest).await;
    shop.write(keys("first"), "").await;
    run_ok(&cluster, &["dlq", "replay", EXPORT]);
    shop.write_others(2).await;
    shop.settle(&cluster).await;
    cluster.until("no letter is left", |it| letters(it).is_empty()).await;

    assert_all_arrived(shop, &sinks, &cluster);
    assert!(cluster.gaps(EXPORT).is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn beyond_its_limit_only_that_sink_stops_and_a_purge_lets_it_go_on() {
    let _lock = cluster_lock().await;
    let (mut shop, cluster, database) =
        tokio::join!(Shop::start(), Cluster::start(1), Postgres::start(&[]));
    let files = cluster.folder().join("files");
    let sinks = format!(
        "[dead-letters]\ncount = 2\n[retention]\nhours = 0\nbytes = 1\n[[sink]]\nkind = 'jsonl'\npath = {files:?}\n\
         [[sink]]\nkind = 'postgres'\nurl = '{}'\ntls = false\nmode = 'append'\ntable = 'log'\n",
        database.url()
    );
    apply_and_anchor(&cluster, &shop.spec(1, &sinks)).await;
    shop.write_others(1).await;
    shop.settle(&cluster).await;
    database.query(&format!("ALTER TABLE log {CHECK}"));
    shop.write(["a"], "refused").await;
    shop.write(["a"], "").await;
    shop.write_others(60).await;
    shop.settle(&cluster).await;
    cluster
        .until("the letters move, so that the spool can shrink", |it| {
            it.captured(EXPORT) > shop.count()
        })
        .await;
    let shown = cluster.json(&["dlq", "show", EXPORT, "1"]);
    assert_eq!(shown["change"]["document"], shop.written["a"][0], "{shown}");
    assert!(shown["error"].as_str().unwrap().contains("\"fine\""), "{shown}");
    assert_refused(&cluster.cli(&["shard", "split", "shop/slots-00-63"]), 3, &["dead letters"]);

    shop.write(["b"], "refused").await;
    shop.write_others(1).await;
    let says = |it: &Cluster| it.json(&["status"]).to_string().contains("[dead-letters] count = 2");
    cluster.until("the sink stops", says).await;
    cluster.until("the other goes on", |_| jsonl(&files) == shop.written).await;
    run_ok(&cluster, &["dlq", "purge", EXPORT, "--yes", "--reason", "a test order"]);
    cluster.until("the next is parked", |it| letters(it).iter().any(|it| it["number"] == 3)).await;
    settle(&cluster).await;
    run_ok(&cluster, &["dlq", "purge", EXPORT, "3", "--yes"]);
    cluster.until("what waited is delivered", |it| letters(it).is_empty()).await;
    shop.settle(&cluster).await;
    assert_eq!(
        database.query("SELECT document->'place' FROM log WHERE key IN ('a', 'b')").trim(),
        "1"
    );
    assert_eq!(database.query("SELECT count(*) FROM log").trim(), (62 * 40 + 1).to_string());
    assert!(cluster.json(&["audit", "list"]).to_string().contains("a test order"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_window_names_what_it_lacks() {
    let _lock = cluster_lock().await;
    let (mut shop, cluster, sinks) =
        tokio::join!(Shop::start(), Cluster::start(1), EverySink::start());
    let more = format!("[window]\nevery = '1h'\n{}", sinks.settings(&cluster));
    let spec = |shop: &Shop, each| shop.spec(1, &(rules("park", each) + &more));
    let cut = async |shop: &Shop, changes| {
        cluster.until("all is captured", |it| it.captured(EXPORT) >= shop.count() + changes).await;
        let entry = crate::windows::cut_of(&cluster, EXPORT);
        run_ok(&cluster, &["window", "verify", EXPORT, &entry["window"]["number"].to_string()]);
        entry
    };
    apply_and_anchor(&cluster, &spec(&shop, "total / count")).await;
    shop.write_others(1).await;
    cut(&shop, 0).await;
    sinks.database.query(&format!("ALTER TABLE orders {CHECK}; ALTER TABLE log {CHECK}"));
    shop.write(["a"], "zero").await;
    shop.write(["b"], "refused").await;
    shop.write_others(1).await;
    let entry = cut(&shop, 0).await;
    for sink in ALL {
        let parked = 1 + u8::from(["postgres", "log"].contains(&sink));
        assert_eq!(entry["sinks"][sink]["parked"], parked, "{sink}: {entry}");
    }
    let manifest = cluster.folder().join("files/shop.windows");
    let manifest = std::fs::read(crate::windows::files(&manifest, "json").last().unwrap()).unwrap();
    assert_eq!(
        serde_json::from_slice::<Value>(&manifest).unwrap()["parked"],
        json!({ "slots-00-63": [41] })
    );

    sinks
        .database
        .query("ALTER TABLE orders DROP CONSTRAINT fine; ALTER TABLE log DROP CONSTRAINT fine");
    cluster.apply(&spec(&shop, "0"));
    run_ok(&cluster, &["dlq", "replay", EXPORT, "--no-wait"]);
    let entry = cut(&shop, 9).await;
    for sink in ALL {
        assert_eq!(entry["sinks"][sink]["parked"], 0, "{sink}: {entry}");
        assert!(sinks.rows(&cluster, sink).keys().eq(shop.written.keys()), "{sink}");
    }
}
