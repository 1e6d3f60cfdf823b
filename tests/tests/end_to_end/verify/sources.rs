//! Each source is equal to its sink while it is written, and its rows are repaired from the store itself.
//! One whose positions have an order is also restored from a backup meanwhile.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use mongodb::bson::doc;
use tidegate_tests::cluster::{Cluster, cluster_lock};
use tidegate_tests::dynamodb_local::DynamoDbLocal;
use tidegate_tests::mongodb_server::{Mongodb, OPTIMIZED};
use tidegate_tests::ports::free_ports;
use tidegate_tests::postgres::Postgres;
use tidegate_tests::redis_server::RedisServer;

use super::{assert_equal, total, verify};
use crate::windows::beside;
use crate::{dynamodb, redis, restore};

const EXPORT: &str = "shop";

/// `load` writes until the flag is set.
async fn check(source: &str, table: &str, load: impl AsyncFn(Arc<AtomicBool>) + Sync) {
    let (mut cluster, database) = tokio::join!(Cluster::start(1), Postgres::start(&[]));
    let sink =
        format!("kind = 'postgres'\nurl = '{}'\ntls = false\ndelay-ms = 100", database.url());
    let stop = Arc::new(AtomicBool::new(false));
    let compare = async {
        cluster.apply(&format!("name = '{EXPORT}'\n[source]\n{source}\n[[sink]]\n{sink}"));
        let moved = (0..3).map(|_| total(&assert_equal(&cluster, EXPORT), "moved"));
        assert!(moved.sum::<u64>() > 0);
        if !source.contains("redis") {
            restore::beside_a_slow_sink(&mut cluster, &database).await;
        }
    };
    beside(async || load(Arc::clone(&stop)).await, compare, &stop);
    assert_equal(&cluster, EXPORT);

    let all =
        format!("SELECT md5(string_agg(key || document, '' ORDER BY tidegate_key)) FROM {table}");
    let before = database.query(&all);
    let some = |first| {
        format!(
            "tidegate_key IN (SELECT tidegate_key FROM {table} ORDER BY md5(key) LIMIT 20 OFFSET {first})"
        )
    };
    database.query(&format!(
        "UPDATE {table} SET document = document || '{{\"a\": 1}}' WHERE {}; DELETE FROM {table} WHERE {};
         INSERT INTO {table} (key, document, tidegate_key) VALUES ('x', '{{}}', '\\x507800')",
        some(0),
        some(20)
    ));
    let (code, answer) = verify(&cluster, EXPORT, &["--repair"]);
    assert_eq!(
        (code, total(&answer, "differences"), total(&answer, "repaired")),
        (0, 41, 41),
        "{answer:#}"
    );
    assert_eq!(database.query(&all), before);
}

#[tokio::test(flavor = "multi_thread")]
async fn mongodb() {
    let _lock = cluster_lock().await;
    let server = Mongodb::start(OPTIMIZED, 1, "").await;
    let orders = server.collection("orders");
    orders.insert_many((0..5000).map(|it| doc! { "_id": it, "n": 0, "rate": 0.1 })).await.unwrap();
    let source = format!("kind = 'mongodb'\nurl = '{}'\ndatabase = 'shop'", server.url);
    let load = async |stop: Arc<AtomicBool>| {
        for number in
            (0..).map(|it: i32| it * 7 % 6000).take_while(|_| !stop.load(Ordering::Relaxed))
        {
            let update = orders.update_one(doc! { "_id": number }, doc! { "$inc": { "n": 1 } });
            update.upsert(true).await.unwrap();
            orders.delete_one(doc! { "_id": number + 100, "n": 1 }).await.unwrap();
        }
    };
    check(&source, "orders", load).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn dynamodb() {
    let _lock = cluster_lock().await;
    let server = DynamoDbLocal::start().await;
    let client = dynamodb::client(server.endpoint());
    dynamodb::make_table(&client).await;
    dynamodb::load(&client, 1000).await;
    let source = format!(
        "kind = 'dynamodb'\ntable = '{}'\nregion = 'us-east-1'\nendpoint = '{}'\n\
         access-key = 'local'\nsecret-key = 'local'",
        dynamodb::TABLE,
        server.endpoint()
    );
    let load = async |stop: Arc<AtomicBool>| {
        for version in (1..).take_while(|_| !stop.load(Ordering::Relaxed)) {
            dynamodb::put(&client, dynamodb::item(version * 7 % 1100, version)).await;
            dynamodb::delete(&client, dynamodb::key(version * 13 % 300)).await;
        }
    };
    check(&source, dynamodb::TABLE, load).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn redis() {
    let _lock = cluster_lock().await;
    let server = RedisServer::start(&["--repl-backlog-size", "64mb"]).await;
    server.client().await.say("SET first 1").await;
    let source = format!("kind = 'redis'\nendpoint = '{}'", server.endpoint());
    check(&source, "db0", async |stop| redis::write(server.client().await, stop).await).await;
}

async fn until_ready(server: &RedisServer) {
    let mut client = server.client().await;
    for _ in 0..300 {
        if client.say("CLUSTER INFO").await.text().starts_with(b"cluster_state:ok") {
            return;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    panic!("the cluster has not formed");
}

async fn count_up(server: &RedisServer, tag: &str, stop: &AtomicBool) {
    let mut client = server.client().await;
    for number in (0..).map(|it: u32| it * 7 % 2000).take_while(|_| !stop.load(Ordering::Relaxed)) {
        client.say(&format!("INCR {{{tag}}}{number}")).await;
        client.say(&format!("DEL {{{tag}}}{}", number / 3)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn redis_cluster() {
    let _lock = cluster_lock().await;
    let (mut servers, bus) = (Vec::new(), free_ports(2));
    for (port, slots) in (bus..).zip(["0 8191", "8192 16383"]) {
        let settings = ["--cluster-enabled", "yes", "--cluster-port", &port.to_string()];
        let server = RedisServer::start(&settings).await;
        server.client().await.say(&format!("CLUSTER ADDSLOTSRANGE {slots}")).await;
        servers.push(server);
    }
    let mut first = servers[0].client().await;
    first.say(&format!("CLUSTER MEET 127.0.0.1 {} {}", servers[1].port(), bus + 1)).await;
    for server in &servers {
        until_ready(server).await;
    }
    let load = async |stop: Arc<AtomicBool>| {
        // The slots of these tags are 3300 and 15495.
        tokio::join!(count_up(&servers[0], "b", &stop), count_up(&servers[1], "a", &stop));
    };
    first.say("SET {b}first 1").await;
    check(&format!("kind = 'redis'\nendpoint = '{}'", servers[0].endpoint()), "db0", load).await;
}
