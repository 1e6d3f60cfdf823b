//! What operators do with windows.

use std::path::Path;

use serde_json::Value;
use tidegate_tests::cluster::{Cluster, cluster_lock};
use tidegate_tests::delta::{engines, query_at};
use tidegate_tests::documents::Documents;
use tidegate_tests::postgres::Postgres;

use super::bank::commit;
use super::ledger::{Accounts, Ledger, SUM, newest};
use super::{
    EXPORT, assert_verifies, count, cut, embedded, files, folder_sink, list, number, published,
    spec, text,
};
use crate::stage::{assert_refused, run_ok};

/// The sum and the newest transfer in the table of the sink `tables`.
fn totals(cluster: &Cluster, engine: &str, at: &str) -> (i64, usize) {
    let sql = "SELECT sum(balance) AS total, max(transfer) AS newest FROM accounts";
    let row = query_at(cluster, EXPORT, engine, at, &[sql]).remove(0).rows.remove(0);
    (
        row["total"].as_str().unwrap().parse().unwrap(),
        row["newest"].as_str().unwrap().parse().unwrap(),
    )
}

/// As `window show` prints it.
fn time_of_cut(cluster: &Cluster, number: &str) -> String {
    let shown = text(&cluster.cli(&["window", "show", EXPORT, number, "--output", "table"]));
    let time = shown.lines().find_map(|it| it.strip_prefix("cut at")?.trim().strip_suffix(" UTC"));
    time.unwrap().to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_gets_windows_and_its_delta_tables_open_at_each() {
    let _lock = cluster_lock().await;
    let (store, cluster, database) =
        tokio::join!(Documents::start(), Cluster::start(1), Postgres::start(&[]));
    let (mut ledger, commit) =
        (Ledger::default(), async |writes: &Accounts| commit(&store, writes).await);
    let postgres =
        format!("[[sink]]\nkind = 'postgres'\nurl = '{}'\ntls = false\n", database.url());
    let sinks = format!(
        "{}delay-ms = 100\n{postgres}columns-inferred = true\n\
         {postgres}name = 'log'\nmode = 'append'\ntable = 'log'\n",
        folder_sink(&cluster, "tables", "delta"),
    );
    let (file, rows) =
        (|window| spec(&embedded(&store, 4), window, &sinks), "SELECT max(transfer) FROM accounts");
    ledger.transfer(&commit).await;
    cluster.apply(&file(None));
    cluster
        .until("there is a table", |it| {
            it.json(&["sink", "sql", EXPORT])["tables"][0]["published"] == true
        })
        .await;
    assert_refused(&cluster.cli(&["window", "cut", EXPORT]), 3, &["has no windows", "[window]"]);

    cluster.apply(&file(Some("changes = 50")));
    cluster.until("there is a first window", |it| published(it, 3) == 1).await;
    ledger.transfer(&commit).await;
    let delivered = |it: &Cluster| ["tables", "postgres"].map(|sink| it.delivered(EXPORT, sink));
    let written: u64 = ledger.transfers.iter().map(|it| it.writes.len() as u64).sum();
    cluster.until("it is delivered", |it| delivered(it) == [written; 2]).await;
    assert_eq!(
        (totals(&cluster, "python", ""), database.query(rows).trim()),
        ((SUM, 0), "0"),
        "not published yet"
    );
    let second = cut(&cluster);
    assert_eq!((count(&second, "updates"), database.query(rows).trim()), (written - 160, "1"));
    assert_eq!(database.query("SELECT count(*) FROM log").trim(), written.to_string());
    for _ in 0..25 {
        ledger.transfer(&commit).await;
    }
    cluster.until("so many changes make a window", |it| published(it, 3) >= 3).await;
    assert_verifies(&cluster, number(&cut(&cluster)));

    let moment = &time_of_cut(&cluster, "2");
    for engine in engines().iter().filter(|it| *it != "clickhouse") {
        let found = ["1", moment, "now"].map(|at| totals(&cluster, engine, at));
        assert_eq!(found, [(SUM, 0), (SUM, 1), (SUM, newest(ledger.now()))], "{engine}");
    }
    assert!(
        text(&cluster.cli(&["sink", "sql", EXPORT, "--at", "2020-01-01"]))
            .contains("no window up to")
    );
    let removed = cluster.try_apply(&file(None), &["--yes", "--force"]);
    assert!(
        !removed.status.success() && text(&removed).contains("keep [window]"),
        "{}",
        text(&removed)
    );
}

fn contents(folder: &Path, extension: &str) -> Vec<Vec<u8>> {
    let mut all: Vec<_> =
        files(folder, extension).iter().map(|it| std::fs::read(it).unwrap()).collect();
    all.sort();
    all
}

/// Of each: the record, and the hashes in this list. The names of files have the owner's epoch.
fn manifests(folder: &Path, list: &str) -> Vec<Vec<u8>> {
    let each = files(folder, "json").into_iter().map(|path| {
        let manifest: Value = serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap();
        let hashes = manifest["content"][list].as_array().unwrap().iter().map(|it| &it["blake3"]);
        serde_json::to_vec(&(&manifest["window"], Vec::from_iter(hashes))).unwrap()
    });
    each.collect()
}

/// Sinks that are added later write the same windows from the spool, at another time and pace.
#[tokio::test(flavor = "multi_thread")]
async fn writing_a_window_again_gives_the_same_bytes() {
    let _lock = cluster_lock().await;
    let (store, cluster) = tokio::join!(Documents::start(), Cluster::start(1));
    let (mut ledger, commit) =
        (Ledger::default(), async |writes: &Accounts| commit(&store, writes).await);
    let sinks = format!(
        "{}delay-ms = 40\n{}",
        folder_sink(&cluster, "lake", "lake"),
        folder_sink(&cluster, "files", "jsonl")
    );
    let file = |sinks| spec(&embedded(&store, 2), Some(""), sinks);
    ledger.transfer(&commit).await;
    cluster.apply(&file(&sinks));
    cluster.until("the snapshot is published", |it| published(it, 2) == 1).await;
    for round in 1..=90 {
        ledger.transfer(&commit).await;
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        drop((round % 30 == 0).then(|| cut(&cluster)));
    }
    let (lake, lines) = (cluster.folder().join("lake"), cluster.folder().join("files"));
    let written = || {
        [
            contents(&lake, "parquet"),
            manifests(&lake.join("bank/windows"), "files"),
            contents(&lines, "jsonl"),
            manifests(&lines.join("bank.windows"), "parts"),
        ]
    };
    let first = written();
    assert!(first[0].len() > 8 && first[1].len() == 4, "windows have several files");

    cluster.apply(&file(""));
    for folder in [&lake, &lines] {
        std::fs::remove_dir_all(folder).unwrap();
    }
    cluster.apply(&file(&sinks));
    cluster
        .until("all are written again", |_| {
            written().iter().zip(&first).all(|(a, b)| a.len() >= b.len())
        })
        .await;
    assert_eq!(written().iter().zip(&first).map(|(a, b)| a == b).collect::<Vec<_>>(), [true; 4]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stuck_shard_is_named_and_is_left_out_only_on_record() {
    let _lock = cluster_lock().await;
    let (store, cluster, database) =
        tokio::join!(Documents::start(), Cluster::start(1), Postgres::start(&[]));
    let (mut ledger, commit) =
        (Ledger::default(), async |writes: &Accounts| commit(&store, writes).await);
    let sink = format!(
        "[[sink]]\nkind = 'postgres'\nurl = '{}'\ntls = false\ncolumns-inferred = true\n",
        database.url()
    );
    ledger.transfer(&commit).await;
    cluster.apply(&spec(&embedded(&store, 2), Some("every = '1s'"), &sink));
    cluster.until("there are windows", |it| published(it, 1) >= 2).await;
    let (shard, reason) = ("bank/slots-32-63", "its rows are refused");
    let leave_out = ["window", "leave-out", shard, "--reason", reason];
    database.query(
        "CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN \
         RAISE EXCEPTION 'not now' USING ERRCODE = 'lock_not_available'; END $$; \
         CREATE TRIGGER refuse BEFORE UPDATE ON tidegate_checkpoint FOR EACH ROW \
         WHEN (new.shard = 'slots-32-63') EXECUTE FUNCTION refuse()",
    );
    for _ in 0..30 {
        ledger.transfer(&commit).await;
    }
    let holds_back = |it: &Value| it["reason"].as_str().unwrap().contains("holds back window");
    let troubles =
        |it: &Cluster| it.json(&["status"])["troubles"].as_array().cloned().unwrap_or_default();
    cluster.until("it is named", |it| troubles(it).iter().any(holds_back)).await;
    let named: Vec<_> = troubles(&cluster).into_iter().filter(holds_back).collect();
    assert!(
        named.len() == 1
            && named[0]["place"] == shard
            && named[0]["still_ms"].as_u64() >= Some(15_000),
        "{named:?}"
    );
    assert_refused(&cluster.cli(&["doctor", EXPORT]), 1, &[shard, "window leave-out"]);
    let (held, newest_row) = (published(&cluster, 1), || {
        database.query("SELECT max(transfer) FROM accounts").trim().to_owned()
    });
    assert_refused(
        &cluster.cli(&["window", "leave-out", "bank/slots-00-31", "--reason", "none"]),
        3,
        &["holds back no window"],
    );

    run_ok(&cluster, &leave_out);
    let without = cut(&cluster);
    assert!(number(&without) > held && newest_row() != "0");
    assert_eq!(without["sinks"]["postgres"]["without"]["slots-32-63"], reason);
    assert!(text(&cluster.cli(&["status", "--check"])).contains("published without it"));
    assert!(text(&cluster.cli(&["audit", "list"])).contains(reason));

    database.query("DROP TRIGGER refuse ON tidegate_checkpoint");
    let is_whole = |it: &Value| it["sinks"]["postgres"]["without"] == serde_json::json!({});
    cluster.until("it is back", |it| is_whole(&cut(it)) && troubles(it).is_empty()).await;
    assert_eq!(
        database.query("SELECT sum(balance), max(transfer) FROM accounts").trim(),
        format!("{SUM}|30")
    );
    for entry in list(&cluster).iter().filter(|it| it["sinks"]["postgres"].is_object()) {
        assert_verifies(&cluster, number(entry));
    }
}
