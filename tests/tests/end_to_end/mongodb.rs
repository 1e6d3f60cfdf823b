//! MongoDB to every sink, through faults.

mod debezium;
mod expected;
mod targets;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use mongodb::Collection;
use mongodb::bson::oid::ObjectId;
use mongodb::bson::{Bson, Document, RawBson, RawDocumentBuf, doc, rawdoc};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use tidegate_tests::bson_samples::Sample;
use tidegate_tests::cluster::{Cluster, cluster_lock};
use tidegate_tests::mongodb_server::{Mongodb, NEWEST, SHORT_OPLOG};
use tidegate_tests::ports::free_address;
use tidegate_tests::world::{Proxy, ProxyMode};

use self::targets::Targets;

const EXPORT: &str = "shop";
const ROWS: u16 = 3_000;

/// Of three types.
fn id(number: u16) -> Bson {
    let digits = format!("{number:024x}");
    match number % 3 {
        0 => i32::from(number).into(),
        1 => ObjectId::parse_str(digits).unwrap().into(),
        _ => format!("order-{number}").into(),
    }
}

/// Inserts documents with these ids, with each sample in turn.
async fn insert(into: &Collection<Document>, numbers: std::ops::Range<u16>) {
    // The server refuses this one of the corpus: it is no valid compressed column.
    let samples = Sample::all().into_iter().filter(|sample| sample.case != "subtype 0x07");
    let documents = numbers.zip(samples.cycle()).map(|(number, sample)| {
        let sample = RawDocumentBuf::from_bytes(sample.bytes()).unwrap();
        rawdoc! { "_id": RawBson::try_from(id(number)).unwrap(), "sample": sample, "n": 0_i64 }
    });
    into.clone_with_type::<RawDocumentBuf>().insert_many(Vec::from_iter(documents)).await.unwrap();
}

/// Writes of every kind, until `stop`. They fail while the server is down.
async fn write(orders: Collection<Document>, stop: Arc<AtomicBool>) {
    let mut random = StdRng::seed_from_u64(24);
    let increment = || doc! { "$inc": { "n": 1_i64 } };
    while !stop.load(Ordering::Relaxed) {
        let [one, other] = [(); 2].map(|()| doc! { "_id": id(random.random_range(0..ROWS + 300)) });
        match random.random_range(0..4) {
            0 => drop(orders.update_one(one, increment()).upsert(true).await),
            1 => drop(orders.replace_one(one, doc! { "n": -1_i64 }).upsert(true).await),
            2 => drop(orders.delete_one(one).await),
            _ => {
                let mut session = orders.client().start_session().await.unwrap();
                drop(session.start_transaction().await);
                drop(orders.update_one(one, increment()).session(&mut session).await);
                drop(orders.delete_one(other).session(&mut session).await);
                drop(session.commit_transaction().await);
            }
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Of each gap that is repaired: its kind and its collection.
fn repaired(cluster: &Cluster) -> Vec<String> {
    let gaps = cluster.gaps(EXPORT).into_iter().filter(|gap| gap["repair"] != "");
    gaps.map(|gap| format!("{} {}", gap["kind"], gap["collection"]).replace('"', "")).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_sink_equals_the_source_by_key_type_and_value_after_each_fault() {
    let _lock = cluster_lock().await;
    let (mut server, mut cluster) =
        (Mongodb::start(NEWEST, 1, SHORT_OPLOG).await, Cluster::start(3).await);
    let mut targets = Targets::start(cluster.folder()).await;
    let (orders, address) = (server.collection("orders"), free_address().parse().unwrap());
    let link = Proxy::start(address, server.servers[0].address.parse().unwrap()).await.unwrap();
    insert(&orders, 0..ROWS).await;
    insert(&server.collection("carts"), 10_000..10_050).await;
    let stop = Arc::new(AtomicBool::new(false));
    let writer = tokio::spawn(write(orders.clone(), Arc::clone(&stop)));
    cluster.apply(&format!(
        "name = '{EXPORT}'\n[source]\nkind = 'mongodb'\ndatabase = 'shop'\nchunk-bytes = 30000\n\
         url = 'mongodb://{address}/?directConnection=true'\ncollections = ['orders', 'cart*']\n\
         [snapshot]\nrows-per-second = 300\nsweep = true\n{}",
        targets.settings()
    ));

    cluster.until("rows arrive", |it| it.captured(EXPORT) > 500).await;
    server.rename("shop.carts", "shop.carts_old").await;
    let (owner, before) = (cluster.busiest(EXPORT), cluster.captured(EXPORT));
    assert!(before < u64::from(ROWS), "the snapshot is under way");
    cluster.kill(owner).await;
    cluster.until("another node reads", |it| it.captured(EXPORT) > before + 300).await;
    cluster.start_node(owner);
    server.servers[0].restart().await;
    targets.broker.resume().await;
    cluster.until("the rename is repaired", |it| repaired(it).len() == 2).await;
    stop.store(true, Ordering::Relaxed);
    writer.await.unwrap();
    // Each sample by the stream, too.
    insert(&orders, 20_000..21_000).await;
    targets.assert_equal(&cluster, &server).await;

    let feed = cluster.cli(&["feed", "tail", EXPORT, "--from", "earliest", "--until-now"]).stdout;
    let feed = String::from_utf8(feed).unwrap();
    assert!(
        feed.contains(r#""updatedFields":{"n":1}},"looked_up":true"#),
        "feeds have the details"
    );
    for details in targets.details() {
        assert!(details["update"]["updatedFields"]["n"] == 1 && details["looked_up"] == true);
    }

    // The broker is out of reach for as long.
    targets.broker.signal("STOP");
    insert(&orders, 30_000..30_100).await;
    link.set(ProxyMode::Gone);
    orders.delete_many(doc! { "_id": { "$type": "string" } }).await.unwrap();
    orders.update_many(doc! { "_id": { "$lt": 99 } }, doc! { "$inc": { "n": 1 } }).await.unwrap();
    server.forget().await;
    link.set(ProxyMode::Normal);
    cluster.until("the loss is repaired", |it| repaired(it).len() == 3).await;
    targets.broker.signal("CONT");
    assert_eq!(repaired(&cluster), ["vanished carts", "recreated carts_old", "trimmed "]);
    targets.assert_equal(&cluster, &server).await;
}
