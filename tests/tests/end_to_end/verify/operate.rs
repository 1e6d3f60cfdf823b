//! Verifications as operators use them: on a schedule, in part, canceled, and through the loss of nodes.

use std::time::Duration;

use serde_json::{Value, json};
use tidegate_tests::cluster::{Cluster, cluster_lock};
use tidegate_tests::documents::Documents;
use tidegate_tests::postgres::Postgres;

use super::{assert_equal, found, run, total, verify};
use crate::stage::{assert_refused, run_ok};

const EXPORT: &str = "shop";

struct Shop {
    store: Documents,
    database: Postgres,
    cluster: Cluster,
}

impl Shop {
    async fn start(nodes: usize, rows: u32) -> Self {
        let database = Postgres::start(&["max_prepared_transactions=1"]);
        let (store, database, cluster) =
            tokio::join!(Documents::start(), database, Cluster::start(nodes));
        for first in (0..rows).step_by(100) {
            let row = |it| (format!("k{it}"), json!({ "total": it, "email": "a@b" }).to_string());
            store.write("orders", (first..first + 100).map(row)).await.unwrap();
        }
        Self { store, database, cluster }
    }

    fn apply(&self, more: &str) {
        self.cluster.apply(&format!(
            "name = '{EXPORT}'\n[source]\nkind = 'embedded'\nendpoint = '{}'\nshards = 2\n\
             [[sink]]\nkind = 'postgres'\nurl = '{}'\ntls = false\ndelay-ms = 100\n{more}",
            self.store.endpoint(),
            self.database.url()
        ));
    }

    fn last(&self) -> Value {
        self.cluster.json(&["verify", EXPORT, "--show", "--no-wait"])
    }

    /// Of each shard.
    fn through(&self) -> Vec<i64> {
        let shown = self.cluster.json(&["export", "show", EXPORT]);
        let shards = shown["verified"][0]["shards"].as_object().cloned().unwrap_or_default();
        shards.values().map(|it| it.as_i64().unwrap()).collect()
    }

    /// Starts one that takes 15 s for 3,000 rows, and returns its node once that has saved some.
    async fn start_slowly(&self) -> usize {
        let (_, started) = run(&self.cluster, EXPORT, &["--rows-per-second", "200", "--no-wait"]);
        let reads = |_: &Cluster| self.last()["doing"] == "reads the source";
        self.cluster.until("it reads the source", reads).await;
        tokio::time::sleep(Duration::from_secs(7)).await;
        assert!(reads(&self.cluster), "the limit holds");
        (0..3).find(|it| started["node"] == self.cluster.name(*it)).unwrap()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_shards_without_a_difference_are_verified_and_a_schedule_repairs() {
    let _lock = cluster_lock().await;
    let shop = Shop::start(1, 300).await;
    let (cluster, database) = (&shop.cluster, &shop.database);
    shop.apply("");
    assert_refused(&cluster.cli(&["verify", EXPORT, "--show"]), 1, &["none yet"]);
    assert_refused(&cluster.cli(&["verify", EXPORT, "--sink", "lake"]), 3, &["it has postgres"]);
    let first = assert_equal(cluster, EXPORT)["through_ms"].as_i64().unwrap();
    assert_eq!(shop.through(), [first; 2]);

    database.query("DELETE FROM orders WHERE key = 'k177'");
    let (code, part) = verify(cluster, EXPORT, &["--keys", "k2"]);
    assert_eq!((code, total(&part, "source_rows"), shop.through()), (0, 111, vec![first; 2]));
    let (code, whole) = verify(cluster, EXPORT, &[]);
    assert_eq!(
        (code, Vec::from_iter(found(&whole))),
        (1, vec!["postgres k177 missing open".into()])
    );
    let mut through = shop.through();
    through.sort_unstable();
    assert_eq!(through, [first, whole["through_ms"].as_i64().unwrap()]);
    // Gauges are set every two seconds.
    tokio::time::sleep(Duration::from_secs(3)).await;
    let metrics = cluster.http_get(0, "/metrics").await.unwrap();
    let gauge = |name: &str| {
        let line = metrics.lines().find(|it| it.starts_with(&format!("{name}{{"))).unwrap();
        format!("{:.3}", line.rsplit(' ').next().unwrap().parse::<f64>().unwrap())
    };
    assert_eq!(gauge("tidegate_verify_differences"), "1.000");
    assert_eq!(
        gauge("tidegate_verified_through_timestamp_seconds").replace('.', ""),
        first.to_string()
    );

    run_ok(cluster, &["verify", EXPORT, "--keys", "k177", "--rows-per-second", "1", "--no-wait"]);
    assert_refused(&cluster.cli(&["verify", EXPORT]), 3, &["another verification", "--cancel"]);
    assert_eq!(run(cluster, EXPORT, &["--cancel"]).1["error"], "it was canceled");
    let trail = String::from_utf8(cluster.cli(&["audit", "list"]).stdout).unwrap();
    assert!(trail.contains("verify shop --keys …") && !trail.contains("k177"), "{trail}");

    shop.apply("[verify]\nevery = '1s'\nrepair = true");
    cluster.until("all is verified", |_| shop.through().iter().all(|it| *it > 0)).await;
    assert_eq!(
        database.query("SELECT document->'total' FROM orders WHERE key = 'k177'").trim(),
        "177"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn transforms_dead_letters_and_windows_count() {
    let _lock = cluster_lock().await;
    let shop = Shop::start(1, 300).await;
    let (cluster, database) = (&shop.cluster, &shop.database);
    let secret = cluster.folder().join("secret");
    std::fs::write(&secret, "0123456789abcdef0123456789abcdef").unwrap();
    shop.apply(&format!(
        "[window]\nevery = '1s'\n[[transform]]\nwhere = 'total >= 100'\nmask = ['email']\n\
         hash = ['$key']\nsecret = '${{file:{}}}'",
        secret.display()
    ));
    assert_eq!(total(&assert_equal(cluster, EXPORT), "source_rows"), 200);

    database.query(
        "DELETE FROM orders WHERE document->>'total' IN ('150', '151');
         ALTER TABLE orders ADD CONSTRAINT fine CHECK (document->>'total' <> '151')",
    );
    let (code, answer) = verify(cluster, EXPORT, &["--repair"]);
    let states = found(&answer).into_iter().map(|it| it.splitn(3, ' ').last().unwrap().to_owned());
    let mut states = Vec::from_iter(states);
    states.sort();
    assert_eq!((code, states), (1, vec!["missing repaired".to_owned(), "parked open".to_owned()]));
    assert!(!answer.to_string().contains("k15"), "keys stay hidden: {answer:#}");

    database.query("ALTER TABLE orders DROP CONSTRAINT fine");
    run_ok(cluster, &["dlq", "replay", EXPORT]);
    assert_equal(cluster, EXPORT);
    assert_eq!(
        database.query("SELECT count(*) FROM orders WHERE document->>'email' = '***'").trim(),
        "200"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn it_survives_the_loss_of_an_assistant_and_a_restart_and_moves_if_its_node_stays_away() {
    let _lock = cluster_lock().await;
    let mut shop = Shop::start(3, 3000).await;
    shop.apply("");
    assert_equal(&shop.cluster, EXPORT);
    shop.database.query("DELETE FROM orders WHERE key = 'k7'");
    let assert_found = |shop: &Shop| {
        let (code, answer) = run(&shop.cluster, EXPORT, &["--show"]);
        assert_eq!((code, total(&answer, "source_rows")), (1, 3000), "{answer:#}");
        assert_eq!(Vec::from_iter(found(&answer)), ["postgres k7 missing open"]);
        answer
    };

    let node = shop.start_slowly().await;
    shop.cluster.crash((node + 1) % 3).await;
    let goes_on = |it: &Cluster| it.log(node).contains("a verification goes on without a node");
    shop.cluster.until("it notices", |it| goes_on(it) && it.up() == 3).await;
    shop.cluster.until("all have copies", |it| it.has_copies(EXPORT)).await;
    assert_eq!(shop.last()["doing"], "reads the source");
    shop.cluster.crash(node).await;
    assert_eq!(assert_found(&shop)["node"], shop.cluster.name(node));
    let log = shop.cluster.log(node);
    let continued = log.lines().find(|it| it.contains("a verification continues")).unwrap();
    assert!(!continued.contains("rows=0"), "{continued}");

    shop.cluster.until("all have copies", |it| it.has_copies(EXPORT)).await;
    let node = shop.start_slowly().await;
    shop.cluster.kill(node).await;
    assert_ne!(assert_found(&shop)["node"], shop.cluster.name(node));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sink_is_compared_again_if_its_assistant_is_killed() {
    let _lock = cluster_lock().await;
    let mut shop = Shop::start(3, 300).await;
    shop.apply(&format!(
        "[[sink]]\nname = 'copy'\nkind = 'postgres'\nurl = '{}'\ntls = false\ntable = 'copy_{{collection}}'",
        shop.database.url()
    ));
    assert_equal(&shop.cluster, EXPORT);
    let are_apart = |shards: Vec<Value>| shards[0]["reader"] != shards[1]["reader"];
    let is_spread = |it: &Cluster| are_apart(it.shards(EXPORT)) && it.has_copies(EXPORT);
    shop.cluster.until("two nodes write, and all have copies", is_spread).await;
    shop.database
        .query("DELETE FROM orders WHERE key = 'k7'; DELETE FROM copy_orders WHERE key = 'k8'");
    shop.database.query("BEGIN; LOCK TABLE orders, copy_orders; PREPARE TRANSACTION 'held'");

    run(&shop.cluster, EXPORT, &["--no-wait"]);
    let assistant = |it: &Cluster| {
        let doing = shop.last()["doing"].to_string();
        (0..3).find(|node| doing.contains(&format!("node {} reads sink", it.name(*node))))
    };
    shop.cluster.until("another node reads a sink", |it| assistant(it).is_some()).await;
    let assistant = assistant(&shop.cluster).unwrap();
    shop.cluster.kill(assistant).await;
    shop.database.query("ROLLBACK PREPARED 'held'");
    let (code, answer) = run(&shop.cluster, EXPORT, &["--show"]);
    let expected = ["copy k8 missing open", "postgres k7 missing open"].map(str::to_owned);
    assert_eq!((code, found(&answer)), (1, expected.into()), "{answer:#}");
}
