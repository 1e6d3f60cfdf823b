//! Transforms as an operator meets them: `plan`, `transform try`, and a change of them.

use std::process::Output;

use serde_json::{Value, json};
use tidegate_tests::cluster::{Cluster, cluster_lock};
use tidegate_tests::documents::Documents;
use tidegate_tests::postgres::Postgres;
use tidegate_tests::redis_server::RedisServer;

use crate::every_sink::{COLLECTION, EXPORT, jsonl_lines};
use crate::stage::{assert_refused, run_ok};

const FILTER: &str = r#"
[[transform]]
collection = "orders"
where = 'total > 10 && status != "draft"'   # CEL
mask = ["customer.email"]
"#;

fn order((key, total, status): (&str, f64, &str)) -> (String, String) {
    let order =
        json!({ "total": total, "status": status, "customer": { "email": "ann@example.com" } });
    (key.to_owned(), order.to_string())
}

struct Shop {
    store: Documents,
    cluster: Cluster,
    database: Postgres,
}

impl Shop {
    /// Runs a command on the file with these transforms.
    fn run(&self, command: &[&str], transforms: &str) -> Output {
        let (file, endpoint, url) =
            (self.cluster.folder().join("export.toml"), self.store.endpoint(), self.database.url());
        let spec = format!(
            "name = '{EXPORT}'\n[source]\nkind = 'embedded'\nendpoint = '{endpoint}'\n{transforms}\n\
             [[sink]]\nkind = 'postgres'\nurl = '{url}'\ntls = false\ndetails = true\non-refused = \"park\"\n"
        );
        std::fs::write(&file, spec).unwrap();
        self.cluster.cli(&[command, &["-f", file.to_str().unwrap()]].concat())
    }

    fn json(&self, command: &[&str], transforms: &str) -> Value {
        let output = self.run(command, transforms);
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        serde_json::from_slice(&output.stdout).unwrap()
    }

    /// Waits until `table` has these keys, each with its email address.
    async fn has(&self, table: &str, rows: &str) {
        let sql = format!(
            "SELECT string_agg(key || (document->'customer'->>'email'), ' ' ORDER BY key) FROM {table}"
        );
        self.cluster
            .until(rows, |_| self.database.try_query(&sql).is_ok_and(|it| it == rows))
            .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn transforms_are_tried_planned_changed_and_written_again() {
    let _lock = cluster_lock().await;
    let (store, cluster, database) = tokio::join!(
        Documents::start(),
        Cluster::start(1),
        Postgres::start(&["fsync=on", "full_page_writes=on"])
    );
    let shop = Shop { store, cluster, database };
    let orders =
        [("a", 10.5, "paid"), ("b", 10.0, "paid"), ("c", 200.0, "draft"), ("d", 200.0, "paid")];
    shop.store.write(COLLECTION, orders.map(order)).await.unwrap();

    let tried = shop.json(&["transform", "try", "--keys", "a,b"], FILTER);
    let row = |key| tried["rows"].as_array().unwrap().iter().find(|it| it["before"]["key"] == key);
    assert_eq!(row("a").unwrap()["after"]["document"]["customer"]["email"], "***");
    assert_eq!(row("b").unwrap()["after"], Value::Null);
    assert_refused(
        &shop.run(&["transform", "try", "--keys", "e"], FILTER),
        1,
        &["no row with the key e"],
    );
    assert_refused(
        &shop.run(&["apply"], &FILTER.replace("total", "totl")),
        2,
        &["would be parked", "totl"],
    );
    assert_refused(
        &shop.run(&["apply"], &FILTER.replace("10 &&", "&&")),
        3,
        &["[[transform]] 1, where"],
    );
    assert!(
        shop.json(&["plan"], &FILTER.replace("email", "mail"))
            .to_string()
            .contains("has customer.mail")
    );
    shop.json(&["apply"], FILTER);
    shop.has("orders", "a*** d***").await;
    let version =
        || shop.database.query("SELECT DISTINCT tidegate_details->>'transform' FROM orders");
    assert_eq!(tried["version"], version());

    let routed =
        FILTER.replace("> 10", ">= 10") + "route = [{ to = 'large', when = 'total > 100' }]";
    crate::every_sink::settle(&shop.cluster).await;
    assert!(shop.json(&["plan"], &routed).to_string().contains("rows and changes: 2"));
    assert_eq!(shop.json(&["apply", "--yes", "--rewrite"], &routed)["rewrites"], true);
    shop.has("orders", "a*** b***").await;
    shop.has("large", "d***").await;
    let orders = [("a", 101.0, "paid"), ("b", 10.0, "draft"), ("d", 11.0, "paid")];
    shop.store.write(COLLECTION, orders.map(order)).await.unwrap();
    shop.has("orders", "d***").await;
    shop.has("large", "a***").await;
    assert_ne!(tried["version"], version());
    let hashed = format!("{routed}\nhash = ['$key']\nsecret = 'sixteen characters or more'");
    assert_refused(&shop.run(&["apply", "--yes", "--force"], &hashed), 3, &["keys"]);
}

/// A page may have a row from when it still passed, and gives way only to a change of its key.
#[tokio::test(flavor = "multi_thread")]
async fn the_key_index_spares_deletes_but_not_during_a_snapshot() {
    let _lock = cluster_lock().await;
    let (store, cluster) = tokio::join!(Documents::start(), Cluster::start(1));
    let write = async |key: &str, total| {
        store.write(COLLECTION, [order((key, total, "paid"))]).await.unwrap()
    };
    let rows = (0..2000).map(|number| order((&format!("k{number}"), 20.0, "paid")));
    store.write(COLLECTION, rows).await.unwrap();
    write("during", 2.0).await;
    write("after", 2.0).await;
    let (files, endpoint) = (cluster.folder().join("files"), store.endpoint());
    cluster.apply(&format!(
        "name = '{EXPORT}'\n[source]\nkind = 'embedded'\nendpoint = '{endpoint}'\nshards = 1\n{FILTER}\
         [snapshot]\nrows-per-second = 1\n[index]\nnovelty = true\n[[sink]]\nkind = 'jsonl'\npath = {files:?}"
    ));
    let has = |key: &str| jsonl_lines(&files).iter().any(|it| it["key"] == key);
    cluster.until("the snapshot has begun", |it| it.captured(EXPORT) > 0).await;
    write("during", 1.0).await;
    cluster.until("its delete arrives", |_| has("during")).await;
    run_ok(&cluster, &["export", "rate", EXPORT, "--rows", "0"]);
    cluster.until("the snapshot is over", |it| it.shards(EXPORT)[0]["state"] == "streaming").await;
    write("after", 1.0).await;
    write("last", 20.0).await;
    cluster.until("the last arrives", |_| has("last")).await;
    assert!(!has("after"));
}

#[tokio::test(flavor = "multi_thread")]
async fn redis_is_read_again_when_its_transforms_change() {
    let _lock = cluster_lock().await;
    let (server, cluster) = tokio::join!(RedisServer::start(&[]), Cluster::start(1));
    let (mut client, files) = (server.client().await, cluster.folder().join("files"));
    let apply = |transforms: &str| {
        cluster.apply(&format!(
            "name = '{EXPORT}'\n[source]\nkind = 'redis'\nendpoint = '{}'\n[[sink]]\nkind = 'jsonl'\npath = {files:?}\n{transforms}",
            server.endpoint()
        ));
    };
    let rows = || {
        let (mut lines, mut rows) = (jsonl_lines(&files), std::collections::BTreeMap::new());
        lines.sort_by_key(|line| line["sequence"].as_u64());
        for line in lines.iter().filter(|it| it["operation"] != "gap") {
            let [collection, key] = ["collection", "key"].map(|it| line[it].as_str().unwrap());
            rows.insert(format!("{collection}/{key}"), line["document"]["value"].as_str());
        }
        Vec::from_iter(
            rows.into_iter().filter_map(|(key, value)| Some(format!("{key}={}", value?))),
        )
        .join(" ")
    };
    let has = async |expected: &str| cluster.until(expected, |_| rows() == expected).await;
    client.say("MSET a 1 b 2 c 30").await;
    apply("[[transform]]\nmask = ['value']");
    has("db0/a=*** db0/b=*** db0/c=***").await;
    apply(
        "[[transform]]\ncollection = 'db0'\nwhere = 'value != \"2\"'\nroute = [{ to = 'long', when = 'size(value) > 1' }]",
    );
    has("db0/a=1 long/c=30").await;
    for command in ["APPEND a 0", "INCR b", "DEL c"] {
        client.say(command).await;
    }
    has("db0/b=3 long/a=10").await;
    client.say("FLUSHDB").await;
    client.say("MSET a 2 b 4").await;
    has("db0/b=4").await;
    apply("");
    client.say("INCR b").await;
    has("db0/a=2 db0/b=5").await;
}
