//! `tidegate erase`: a person's key and values are in no file of any node or sink, except the lake.

use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use tidegate_tests::clock::Clock;
use tidegate_tests::cluster::{Cluster, machine_lock};
use tidegate_tests::kafka::{Kafka, KafkaOptions};
use tidegate_tests::postgres::Postgres;

use crate::every_sink::{COLLECTION, EXPORT, EverySink, STATES, TOPIC, last};
use crate::rewind::{cluster_behind, without_kafka};
use crate::search::search;
use crate::shop::{Shop, assert_history};
use crate::stage::{assert_refused, run_ok};
use crate::verify::assert_equal;
use crate::windows::{all_files, cut_of};

/// In the key and the values of one person.
const PERSON: &str = "Zq7person";
const KEY: &str = "Zq7person-1";
const COMPACTED: [(&str, &str); 6] = [
    ("cleanup.policy", "compact"),
    ("segment.ms", "500"),
    ("max.compaction.lag.ms", "1000"),
    ("min.cleanable.dirty.ratio", "0"),
    ("delete.retention.ms", "100"),
    ("file.delete.delay.ms", "0"),
];

async fn start_sinks() -> EverySink {
    let settings = "log.cleaner.backoff.ms=300\n".to_owned();
    // Its log would have the rows that it refuses.
    let quiet = ["wal_recycle=off", "log_min_messages=fatal"];
    let (database, broker) = tokio::join!(
        Postgres::start(&quiet),
        Kafka::start(KafkaOptions { settings, ..KafkaOptions::default() })
    );
    broker.create_topic(TOPIC, 1, &COMPACTED).await;
    EverySink { database, broker }
}

/// The files below `folder` that have the person.
fn having(folder: &Path) -> Vec<PathBuf> {
    let has =
        |path: &PathBuf| !search(&std::fs::read(path).unwrap_or_default(), &[PERSON]).is_empty();
    all_files(folder).into_iter().filter(has).collect()
}

fn erasure(cluster: &Cluster) -> Value {
    cluster.json(&["erase", EXPORT, "--show", "2"])["erasures"][0].clone()
}

/// Its last update and its delete are dead letters of the sink `log`. Returns the window with its first row.
async fn live_and_leave(shop: &Shop, cluster: &Cluster, sinks: &EverySink) -> String {
    let write = |note| {
        shop.store.write(
            COLLECTION,
            [(KEY.to_owned(), json!({ "email": PERSON, "note": note }).to_string())],
        )
    };
    sinks.database.query("ALTER TABLE log ADD CHECK (document->>'note' <> 'refused')");
    write("first").await.unwrap();
    let window = cut_of(cluster, EXPORT)["window"]["number"].to_string();
    write("second").await.unwrap();
    write("refused").await.unwrap();
    assert_refused(
        &cluster.cli(&["--yes", "erase", EXPORT, KEY]),
        1,
        &[KEY, "is not deleted at the source"],
    );
    shop.store.delete(COLLECTION, [KEY.to_owned()]).await.unwrap();
    cluster
        .until("two changes are parked", |it| it.json(&["dlq", "list", EXPORT])["total"] == 2)
        .await;
    window
}

#[expect(clippy::print_stdout, reason = "it shows what was searched")]
fn assert_gone(cluster: &Cluster, sinks: &EverySink, window: &str) {
    let root = cluster.folder();
    // What the manual asks of an operator.
    for sql in [
        "VACUUM FULL ANALYZE",
        "VACUUM FULL pg_statistic",
        "SELECT pg_switch_wal()",
        "CHECKPOINT",
        "CHECKPOINT",
    ] {
        sinks.database.query(sql);
    }
    let places = [root, sinks.database.folder(), &sinks.broker.data()];
    let (lake, others): (Vec<_>, Vec<_>) =
        places.iter().flat_map(|it| having(it)).partition(|it| it.starts_with(root.join("lake")));
    assert_eq!((lake.is_empty(), others), (false, Vec::new()));
    assert!(!format!("{:?}", sinks.broker.read(TOPIC)).contains(PERSON));
    let audit = cluster.json(&["audit", "list"]).to_string();
    assert!(
        audit.contains(erasure(cluster)["keys"][0].as_str().unwrap()) && !audit.contains(PERSON)
    );
    // The table with one row per key no longer has that version.
    let verified = cluster.json(&["window", "verify", EXPORT, window]);
    for sink in ["files", "history", "log"] {
        let mut checks = verified["checks"].as_array().unwrap().iter();
        let check = checks.find(|it| it["name"].as_str().unwrap().ends_with(sink)).unwrap();
        assert!(
            check["passed"] == true
                && check["detail"].as_str().unwrap().ends_with("1 change erased"),
            "{check:#}"
        );
    }
    println!(
        "searched {:?} files of the nodes with their sinks, of PostgreSQL and of Kafka",
        places.map(|it| all_files(it).len())
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_erased_key_is_in_no_file() {
    let (_lock, folder) = (machine_lock().await, tempfile::tempdir().unwrap());
    let clock = Clock(folder.path().join("clock"));
    let (shop, mut cluster, sinks) =
        tokio::join!(Shop::start(500), cluster_behind(&clock, 0), start_sinks());
    let settings =
        sinks.settings(&cluster).replace("kind = 'delta'", "kind = 'delta'\nretention-hours = 1");
    let settings = format!("[index]\nnovelty = true\n[window]\nevery = '3s'\n{settings}");
    shop.export(&cluster, &settings);
    let (mut window, root) = (String::new(), cluster.folder().to_owned());
    shop.under_load(40, async {
        window = live_and_leave(&shop, &cluster, &sinks).await;
        run_ok(&cluster, &["--yes", "erase", EXPORT, KEY]);
        assert!(erasure(&cluster)["waits"][0].as_str().unwrap().contains("[retention]"));
        sinks.database.query("CHECKPOINT");
        let folders = ["files", "tables", "history"].map(|it| root.join(it));
        for folder in folders.iter().map(|it| &**it).chain([sinks.database.folder()]) {
            assert!(!having(folder).is_empty(), "{}", folder.display());
        }
        assert!((0..3).filter(|number| !having(&cluster.data(*number)).is_empty()).count() >= 2);

        cluster.apply(&shop.spec(&format!("[retention]\nhours = 0\n{settings}")));
        let waits_for_delta = |it: &Cluster| {
            let waits = erasure(it)["waits"].as_array().cloned().unwrap_or_default();
            waits.len() == 2
                && waits.iter().all(|it| it.as_str().unwrap().contains("retention-hours"))
        };
        cluster.until("only old versions of Delta tables have it", waits_for_delta).await;
        // Their `retention-hours` begin when a window shows the rewritten files.
        cut_of(&cluster, EXPORT);
    });
    run_ok(&cluster, &["window", "verify", EXPORT, &window]);
    cluster.apply(&shop.spec(without_kafka(&settings)));
    clock.set(2 * 3600).unwrap();
    for number in 0..3 {
        cluster.kill(number).await;
    }
    (0..3).for_each(|number| cluster.start_node(number));
    cluster.until("it has ended", |it| erasure(it)["state"] == "erased").await;
    assert_eq!(erasure(&cluster)["exempt"], json!(["lake"]));
    assert_eq!(erasure(&cluster)["changes"]["files"], 4);

    assert_gone(&cluster, &sinks, &window);
    assert_equal(&cluster, EXPORT);
    for sink in ["files", "history", "log"] {
        assert_history(sink, &sinks.history(&cluster, sink), &shop.history());
    }
    assert!(STATES.iter().all(|sink| sinks.rows(&cluster, sink) == last(&shop.history())));
}
