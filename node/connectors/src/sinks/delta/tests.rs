//! Tests of the delta sink. Other engines read its tables in the tests of whole clusters.

mod buckets;
mod model;
mod refusals;
mod upkeep;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use arrow::array::{Array as _, AsArray as _, RecordBatch};
use arrow::datatypes::Int64Type;
use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;
use serde_json::Value;
use tidegate_proto::Epoch;

use super::log::{Log, State, Tombstones};
use super::names::Paths;
use super::*;
use crate::delivery::test_driver::Trial;
use crate::sinks::SnapshotWatch;
use crate::sinks::contract::{Target, keeps_the_contract, shard};
use crate::sinks::test_kit::{assert_refused, changes, changes_of, put};

/// A place for tables, and the sink's settings.
struct Place {
    settings: toml::Table,
    folder: tempfile::TempDir,
}

/// A live row.
#[derive(Debug)]
struct Row {
    key: String,
    document: Option<String>,
    shard: String,
    sequence: u64,
}

/// A snapshot that the test completes.
#[derive(Debug, Default)]
struct Snapshot(AtomicBool);

impl SnapshotWatch for Snapshot {
    fn is_delivered(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

impl Place {
    fn new(settings: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let mut table =
            toml::Table::from_iter([("path".to_owned(), folder.path().to_str().unwrap().into())]);
        table.extend(toml::from_str::<toml::Table>(settings).unwrap());
        Self { settings: table, folder }
    }

    /// The sink on another node, which knows nothing of the tables yet.
    fn node(&self) -> Delta {
        Delta::new(parse("[[sink]]", self.settings.clone()).unwrap())
    }

    fn path(&self, within: &str) -> PathBuf {
        self.folder.path().join("orders").join(within)
    }

    async fn log(&self, table: &str) -> Log {
        let mut log =
            Log::new(self.node().store().unwrap(), Paths::new("orders", table), Tombstones::Kept);
        log.refresh().await.unwrap();
        log
    }

    /// Nothing while the table is not published.
    async fn rows(&self, table: &str) -> Vec<Row> {
        let log = self.log(table).await;
        if log.is_staged() { Vec::new() } else { self.rows_at(table, log.state().unwrap()).await }
    }

    async fn rows_at(&self, table: &str, state: &State) -> Vec<Row> {
        let (store, paths) = (self.node().store().unwrap(), Paths::new("orders", table));
        let mut rows = Vec::new();
        for file in state.files.values() {
            let dead =
                replace::Files::new(store.clone(), paths.clone()).dead_rows(file).await.unwrap();
            let bytes = store.get(&paths.file(&file.path)).await.unwrap().unwrap();
            assert_eq!(bytes.len() as u64, file.size);
            let batches = ParquetRecordBatchReaderBuilder::try_new(bytes).unwrap().build().unwrap();
            let all: Vec<_> = batches.flat_map(|batch| rows_of(&batch.unwrap())).collect();
            assert_eq!(file.rows(), Some(all.len() as u64));
            rows.extend((0..).zip(all).filter(|(at, _)| !dead.contains(*at)).map(|(_, row)| row));
        }
        rows.sort_by_key(|row| row.sequence);
        rows
    }

    /// Documents by key; fails if a key has two rows.
    async fn documents(&self, table: &str) -> BTreeMap<String, String> {
        let rows = self.rows(table).await;
        let all: BTreeMap<_, _> =
            rows.iter().map(|it| (it.key.clone(), it.document.clone().unwrap())).collect();
        assert_eq!(all.len(), rows.len(), "{rows:?}");
        all
    }
}

fn rows_of(batch: &RecordBatch) -> Vec<Row> {
    let text = |name: &str, row| {
        let column = batch[name].as_string::<i32>();
        column.is_valid(row).then(|| column.value(row).to_owned())
    };
    let row = |row| Row {
        key: text("_key", row).unwrap(),
        document: text("_document", row),
        shard: text("_shard", row).unwrap(),
        sequence: batch["_sequence"].as_primitive::<Int64Type>().value(row).cast_unsigned(),
    };
    (0..batch.num_rows()).map(row).collect()
}

fn named(name: &str, epoch: u64) -> SinkShard {
    SinkShard { shard: name.to_owned(), epoch: Epoch(epoch), ..shard(1) }
}

fn pairs(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    pairs.iter().map(|(key, json)| ((*key).to_owned(), (*json).to_owned())).collect()
}

/// Waits for what a keeper does in the background.
async fn until(what: &str, done: impl AsyncFn() -> bool) {
    for _ in 0..1200 {
        if done().await {
            return;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    panic!("timed out waiting until {what}");
}

#[async_trait]
impl Target for Place {
    async fn open(&self, shard: &SinkShard) -> Result<Opened> {
        self.node().open(shard).await
    }

    async fn read(&self, shard: &SinkShard) -> Vec<u64> {
        let rows = self.rows("orders").await.into_iter();
        rows.filter(|row| row.shard == shard.shard).map(|row| row.sequence).collect()
    }
}

#[tokio::test]
async fn every_shape_keeps_the_contract() {
    for settings in ["", "deletes = 'rewrite'", "shape = 'changes'"] {
        keeps_the_contract(|| Place::new(settings)).await;
    }
}

#[tokio::test]
async fn the_first_version_has_the_snapshot_of_all_shards_through_a_failover() {
    let (place, snapshot) = (Place::new(""), Arc::new(Snapshot::default()));
    let open = async |name: &str, epoch| {
        let around =
            Surroundings { snapshot: Some(Arc::clone(&snapshot) as _), ..Surroundings::default() };
        Trial::new(place.node().open_in(&named(name, epoch), around).await.unwrap())
    };
    let (mut first, mut second) = (open("0", 1).await, open("1", 1).await);
    put(&mut first, &changes(1, &[("a", Some("1")), ("b", Some("1")), ("c", Some("1"))]))
        .await
        .unwrap();
    put(&mut second, &changes(1, &[("x", Some(r#"{"n":1}"#))])).await.unwrap();
    drop(first);
    let mut first = open("0", 2).await;
    assert_eq!(first.committed.as_ref().unwrap().sequence.0, 3, "no row is needed again");
    put(&mut first, &changes(4, &[("a", Some("2")), ("b", None)])).await.unwrap();
    assert!(!place.path("items/_delta_log").exists());
    assert!(!place.node().tables("orders").await.unwrap()[0].published);

    // No further change comes, and only a new owner is there to notice.
    drop((first, second));
    snapshot.0.store(true, Ordering::Relaxed);
    let mut second = open("1", 2).await;
    until("the table is published", async || !place.log("items").await.is_staged()).await;
    assert_eq!(place.log("items").await.state().unwrap().version, Some(0));
    assert_eq!(
        place.documents("items").await,
        pairs(&[("a", "2"), ("c", "1"), ("x", r#"{"n":1}"#)])
    );
    put(&mut second, &changes(2, &[("x", None)])).await.unwrap();
    assert_eq!(place.documents("items").await, pairs(&[("a", "2"), ("c", "1")]));
}

#[tokio::test]
async fn a_writer_that_has_missed_the_publication_loses_nothing() {
    let place = Place::new("");
    let around =
        Surroundings { snapshot: Some(Arc::new(Snapshot::default())), ..Surroundings::default() };
    let mut late = Trial::new(place.node().open_in(&named("0", 1), around).await.unwrap());
    put(&mut late, &changes(1, &[("a", Some("1"))])).await.unwrap();
    put(&mut place.trial(&named("1", 1)).await.unwrap(), &changes(1, &[("x", Some("1"))]))
        .await
        .unwrap();
    // As if the staged log were half deleted: the number after its last entry is free again.
    for seal in [2, 3] {
        drop(std::fs::remove_file(place.path(&names::entry("_tidegate/staged/items", seal))));
    }
    put(&mut late, &changes(2, &[("b", Some("1"))])).await.unwrap();
    assert_eq!(place.documents("items").await, pairs(&[("a", "1"), ("b", "1"), ("x", "1")]));
}

#[tokio::test]
async fn the_next_owner_completes_a_unit_that_only_some_tables_have() {
    let place = Place::new("");
    let mut opened = place.trial(&shard(1)).await.unwrap();
    for (first, table) in [(1, "left"), (3, "right")] {
        let rows = changes_of(table, first, &[("a", Some("1")), ("b", Some("1"))]);
        opened.sink.write(&rows).await.unwrap();
    }
    opened.sink.flush().await.unwrap();
    let obstacle = place.path(&names::entry("right/_delta_log", 1));
    std::fs::create_dir(&obstacle).unwrap();
    for (first, table) in [(5, "left"), (7, "right")] {
        opened
            .sink
            .write(&changes_of(table, first, &[("a", Some("2")), ("b", None)]))
            .await
            .unwrap();
    }
    opened.sink.flush().await.unwrap_err();
    std::fs::remove_dir(obstacle).unwrap();
    assert_eq!(place.documents("right").await.len(), 2);
    assert_eq!(place.trial(&shard(2)).await.unwrap().committed.unwrap().sequence.0, 8);
    for table in ["left", "right"] {
        assert_eq!(place.documents(table).await, pairs(&[("a", "2")]), "{table}");
    }
}

#[tokio::test]
async fn columns_have_names_that_engines_take_and_never_change_their_type() {
    let place = Place::new("");
    let first = r#"{"a.b":1,"a_b":2,"A b":3,"_key":4,"":5,"Größe":6,"n":1}"#;
    put(&mut place.trial(&named("0", 1)).await.unwrap(), &changes(1, &[("a", Some(first))]))
        .await
        .unwrap();
    let second = changes(1, &[("x", Some(r#"{"n":"one","N":true}"#))]);
    put(&mut place.trial(&named("1", 1)).await.unwrap(), &second).await.unwrap();
    let log = place.log("items").await;
    let schema: Value =
        log.state().unwrap().metadata.as_ref().unwrap().schema_string.parse().unwrap();
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    let fields = schema["fields"]
        .as_array()
        .unwrap()
        .iter()
        .filter(|it| it["metadata"] != serde_json::json!({}));
    let fields: Vec<_> =
        fields.map(|it| format!("{} {}", text(&it["name"]), text(&it["type"]))).collect();
    let wanted =
        "Größe long, _key_2 long, a_b long, n long, _ long, A_b_2 long, a_b_3 long, N_2 boolean";
    assert_eq!(fields.join(", "), wanted);
}
