//! What transforms hide stands nowhere behind the source's node.
//!
//! Every file and answer is searched, also within what is compressed. A value that is not hidden must be
//! found by the same search, in every place that has rows.

use std::path::{Path, PathBuf};

use mongodb::bson::{Document, doc};
use tidegate_tests::cluster::{Cluster, machine_lock};
use tidegate_tests::mongodb_server::{Mongodb, NEWEST};
use tidegate_tests::redis_server::RedisServer;

use crate::every_sink::{ALL, COLLECTION, EXPORT, EverySink, TOPIC, jsonl, last, settle};
use crate::followed::changes;
use crate::search::search;
use crate::stage::run_ok;
use crate::windows::all_files;

/// In every value and key that is hidden, and in some that are not.
const HIDDEN: &str = "Zq7hidden";
const OPEN: &str = "Zq7open";
const SECRET: &str = "secret = 'sixteen characters or more'";

/// Returns whether it has [`OPEN`].
fn assert_hidden(place: &str, bytes: &[u8]) -> bool {
    let found = search(bytes, &[HIDDEN, OPEN]);
    assert!(!found.contains(HIDDEN), "{place} has a hidden value");
    found.contains(OPEN)
}

fn assert_hidden_below(folder: &Path) -> bool {
    let each = |path: &PathBuf| {
        assert_hidden(&path.to_string_lossy(), &std::fs::read(path).unwrap_or_default())
    };
    all_files(folder).iter().filter(|path| each(path)).count() > 0
}

fn order(number: i32) -> Document {
    doc! {
        "_id": format!("{HIDDEN}-key-{number}"), "note": OPEN, "total": 12, "count": 1,
        "customer": { "email": format!("{HIDDEN}@example.com"), "card": { HIDDEN: HIDDEN }, "phone": HIDDEN },
        "items": [{ "sku": 1, "gift": HIDDEN }], "password": HIDDEN,
    }
}

fn transforms() -> String {
    format!(
        "[[transform]]\ncollection = '{COLLECTION}'\nwhere = 'total / count > 10'\n\
         mask = ['customer.email', 'customer.card', 'items.gift']\nhash = ['customer.phone']\n\
         tokenise = ['_id']\ndrop = ['password']\n{SECRET}\n"
    )
}

/// Every way in which a hidden value can come.
async fn change(orders: &mongodb::Collection<Document>, from: i32) {
    let updates = [
        doc! { "$set": { "customer.email": format!("new-{HIDDEN}") } },
        doc! { "$set": { "customer": { "email": HIDDEN, "phone": HIDDEN } } },
        doc! { "$set": { format!("customer.card.{HIDDEN}2"): HIDDEN } },
        doc! { "$unset": { format!("customer.card.{HIDDEN}"): 1 } },
        doc! { "$set": { "items.0.gift": format!("{HIDDEN}2"), "password": format!("{HIDDEN}2") } },
        doc! { "$push": { "items": { "gift": HIDDEN } } },
        doc! { "$set": { "total": 1 } },
        doc! { "$set": { "count": 0 } },
        doc! { "$set": { "note": "refused" } },
    ];
    let key = |number| doc! { "_id": format!("{HIDDEN}-key-{number}") };
    for (number, update) in (from..).zip(updates) {
        orders.update_one(key(number), update).await.unwrap();
    }
    orders.replace_one(key(from + 10), order(from + 10)).await.unwrap();
    orders.delete_one(key(from + 11)).await.unwrap();
    orders.insert_one(order(from + 1000)).await.unwrap();
}

/// Those of commands that show rows, and of all others that show anything.
async fn assert_answers_hide(cluster: &Cluster) {
    let file = cluster.folder().join("export.toml");
    let file = file.to_str().unwrap();
    let with_rows =
        [format!("transform try -f {file} --keys {HIDDEN}-key-50"), format!("dlq export {EXPORT}")];
    let others = [
        "status",
        "doctor",
        "audit list",
        "export list",
        "export show shop",
        "shard list shop",
        "gap list shop",
        "dlq list shop",
        "dlq show shop 1",
        "schema show shop",
        "snapshot show shop",
        "subscription list",
        &format!("plan -f {file}"),
    ];
    for command in with_rows.iter().map(String::as_str).chain(others) {
        let output = cluster.cli(&Vec::from_iter(command.split(' ')));
        assert!(
            !output.stdout.is_empty(),
            "{command}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        let has_rows = assert_hidden(command, &[output.stdout, output.stderr].concat());
        assert!(has_rows || others.contains(&command), "{command}");
    }
    for number in 0..3 {
        assert_hidden("/metrics", cluster.http_get(number, "/metrics").await.unwrap().as_bytes());
    }
    let revealed = cluster.cli(&["transform", "try", "-f", file, "--reveal"]);
    assert!(search(&revealed.stdout, &[HIDDEN]).contains(HIDDEN));
}

/// Waits until `files` has so many rows of Redis, each with a masked email and what is derived.
async fn until_redis_rows(cluster: &Cluster, files: &Path, visits: &[&str]) {
    let has = |_: &Cluster| {
        let rows = last(&jsonl(files));
        let mut found: Vec<_> =
            rows.values().map(|it| it["value"]["visits"].as_str().unwrap()).collect();
        found.sort_unstable();
        assert!(
            rows.iter().all(|(key, it)| key.starts_with("tok_") && it["value"]["email"] == "***")
        );
        found == visits && rows.values().all(|it| it["letters"] == HIDDEN.len() + 2)
    };
    cluster.until("the rows of Redis arrive", has).await;
}

/// A command that changes one field must not make the others from what is masked.
async fn run_redis(cluster: &Cluster) {
    let (server, files) = (RedisServer::start(&[]).await, cluster.folder().join("redis"));
    let mut client = server.client().await;
    let user =
        |number| format!("HSET {HIDDEN}:{number} email {HIDDEN}@x visits {number} note {OPEN}");
    client.say(&user(1)).await;
    client.say(&user(2)).await;
    cluster.apply(&format!(
        "name = 'users'\n[source]\nkind = 'redis'\nendpoint = '{}'\n[[sink]]\nkind = 'jsonl'\npath = {files:?}\n\
         [[transform]]\nwhere = 'int(value.visits) < 100'\nmask = ['value.email']\ntokenise = ['$key']\n\
         derive.letters = 'size(value.email)'\n{SECRET}\n",
        server.endpoint()
    ));
    until_redis_rows(cluster, &files, &["1", "2"]).await;
    client.say(&user(3)).await;
    client.say(&format!("HINCRBY {HIDDEN}:1 visits 10")).await;
    client.say(&format!("HINCRBY {HIDDEN}:2 visits 200")).await;
    until_redis_rows(cluster, &files, &["11", "3"]).await;
    client.say(&format!("HINCRBY {HIDDEN}:2 visits -150")).await;
    client.say(&format!("RENAME {HIDDEN}:3 {HIDDEN}:4")).await;
    client.say(&format!("DEL {HIDDEN}:1")).await;
    until_redis_rows(cluster, &files, &["3", "52"]).await;
    client.say("FLUSHALL").await;
    until_redis_rows(cluster, &files, &[]).await;
    run_ok(cluster, &["export", "pause", "users"]);
}

#[tokio::test(flavor = "multi_thread")]
#[expect(clippy::print_stdout, reason = "it shows what was searched")]
async fn a_hidden_value_is_in_no_file_log_or_answer() {
    let _lock = machine_lock().await;
    let (server, mut cluster, sinks) =
        tokio::join!(Mongodb::start(NEWEST, 1, ""), Cluster::start(3), EverySink::start());
    let orders = server.collection_with_images(COLLECTION).await;
    orders.insert_many((0..100).map(order)).await.unwrap();
    cluster.apply(&format!(
        "name = '{EXPORT}'\n[source]\nkind = 'mongodb'\ndatabase = 'shop'\nurl = '{}'\n[index]\nnovelty = true\n{}{}",
        server.url, transforms(), sinks.settings(&cluster)
    ));
    let feed = cluster.folder().join("feed");
    let _follower = cluster.follow(EXPORT, &feed);
    cluster.until("the rows are captured", |it| it.captured(EXPORT) >= 100).await;
    settle(&cluster).await;
    sinks.database.query("ALTER TABLE orders ADD CHECK (document->>'note' <> 'refused')");
    change(&orders, 0).await;
    cluster.until("a kill loses no spool", |it| it.has_copies(EXPORT)).await;
    let busiest = cluster.busiest(EXPORT);
    cluster.kill(busiest).await;
    change(&orders, 20).await;
    cluster.until("the others notice", |it| it.up() == 2).await;
    cluster.start_node(busiest);
    let inserts =
        |_: &Cluster| changes(&feed).iter().filter(|it| it["operation"] == "insert").count();
    cluster.until("the feed has all", |it| it.up() == 3 && inserts(it) == 2).await;
    settle(&cluster).await;

    let updates = changes(&feed)
        .into_iter()
        .filter(|it| it["update"]["updatedFields"]["customer.email"] == "***");
    assert_eq!(updates.filter(|it| it["before"]["customer"]["email"] == "***").count(), 2);
    for sink in ALL {
        assert_eq!(sinks.rows(&cluster, sink).len(), 100 + 2 - 2 - 2, "{sink}");
    }
    // `transform try` is there to show what is dropped.
    let (tried, dropped) = (doc! { "_id": format!("{HIDDEN}-key-50") }, doc! { "password": 1 });
    orders.update_one(tried, doc! { "$unset": dropped }).await.unwrap();
    assert_answers_hide(&cluster).await;
    run_redis(&cluster).await;
    for folder in ["lake", "files", "tables", "history", "redis"] {
        assert!(assert_hidden_below(&cluster.folder().join(folder)), "{folder}");
    }
    assert!((0..3).filter(|number| assert_hidden_below(&cluster.data(*number))).count() >= 2);
    assert_hidden_below(cluster.folder());
    sinks.database.query("CHECKPOINT");
    assert!(assert_hidden_below(sinks.database.folder()));
    assert_hidden_below(&sinks.broker.data());
    assert!(assert_hidden("the topic", format!("{:?}", sinks.broker.read(TOPIC)).as_bytes()));
    let searched = [cluster.folder(), sinks.database.folder(), &sinks.broker.data()]
        .map(|it| all_files(it).len());
    println!(
        "searched {searched:?} files of the nodes with their sinks, of PostgreSQL and of Kafka"
    );
}
