//! A sink of every kind and shape, and what independent readers find in each.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use serde_json::Value;
use tidegate_tests::cluster::Cluster;
use tidegate_tests::kafka::{Kafka, KafkaOptions};
use tidegate_tests::postgres::Postgres;
use tidegate_tests::{delta, lake};

pub(crate) const EXPORT: &str = "shop";
pub(crate) const COLLECTION: &str = "orders";
pub(crate) const TOPIC: &str = "shop.orders";
pub(crate) const ALL: [&str; 7] =
    ["lake", "files", "history", "log", "kafka", "tables", "postgres"];
pub(crate) const HISTORIES: [&str; 5] = ["lake", "files", "history", "log", "kafka"];
pub(crate) const STATES: [&str; 2] = ["tables", "postgres"];

/// By key, its documents in the order in which they came; null for a delete.
pub(crate) type History = BTreeMap<String, Vec<Value>>;
/// By key.
pub(crate) type Rows = BTreeMap<String, Value>;

pub(crate) struct EverySink {
    pub(crate) database: Postgres,
    pub(crate) broker: Kafka,
}

impl EverySink {
    pub(crate) async fn start() -> Self {
        let (database, broker) =
            tokio::join!(Postgres::start(&[]), Kafka::start(KafkaOptions::default()));
        Self { database, broker }
    }

    pub(crate) fn settings(&self, cluster: &Cluster) -> String {
        self.settings_of(cluster, &ALL, 300)
    }

    /// Of only these sinks.
    pub(crate) fn settings_of(&self, cluster: &Cluster, names: &[&str], delay_ms: u64) -> String {
        let folder = |name: &str| format!("path = {:?}", cluster.folder().join(name));
        let database = format!("url = '{}'\ntls = false\ndetails = true", self.database.url());
        let sinks = [
            ("lake", "lake", folder("lake") + "\ndetails = true"),
            ("files", "jsonl", folder("files")),
            ("tables", "delta", folder("tables")),
            ("history", "delta", folder("history") + "\nshape = 'changes'"),
            ("postgres", "postgres", database.clone()),
            ("log", "postgres", database + "\nmode = 'append'\ntable = 'log'"),
            ("kafka", "kafka", format!("brokers = '{}'", self.broker.address())),
        ];
        let table = |(name, kind, more)| {
            format!("[[sink]]\nname = '{name}'\nkind = '{kind}'\ndelay-ms = {delay_ms}\n{more}\n")
        };
        sinks.into_iter().filter(|it| names.contains(&it.0)).map(table).collect()
    }

    /// Of one of [`HISTORIES`].
    pub(crate) fn history(&self, cluster: &Cluster, sink: &str) -> History {
        let folder = cluster.folder().join(sink);
        match sink {
            "lake" => {
                let sql = "SELECT key, document FROM lake ORDER BY shard, sequence";
                let rows = lake::select(&folder, EXPORT, sql).unwrap().into_iter();
                history(rows.map(|it| (parse(it[0].as_str().unwrap()), it[1].clone())))
            }
            "files" => jsonl(&folder),
            "history" => delta_history(&folder.join(EXPORT).join(COLLECTION)),
            "log" => history(self.select("log ORDER BY tidegate_shard, tidegate_sequence")),
            _ => of_lines(
                self.broker.read(TOPIC).iter().filter_map(|it| it.value.as_deref()).map(parse),
            ),
        }
    }

    /// What any of the sinks has now.
    pub(crate) fn rows(&self, cluster: &Cluster, sink: &str) -> Rows {
        match sink {
            "tables" => {
                let rows = delta::documents(&cluster.folder().join(sink).join(EXPORT))
                    .unwrap()
                    .into_iter();
                last(&history(rows.map(|(key, document)| (parse(&key), document))))
            }
            "postgres" => last(&history(self.select(COLLECTION))),
            _ => last(&self.history(cluster, sink)),
        }
    }

    fn select(&self, from: &str) -> Vec<(Value, Value)> {
        let rows =
            self.database.query(&format!("SELECT json_build_array(key, document) FROM {from}"));
        rows.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }
}

/// Waits until every sink has dealt with all that is captured.
pub(crate) async fn settle(cluster: &Cluster) {
    let is_done = |shard: &Value| {
        let mut sinks = shard["sinks"].as_array().into_iter().flatten();
        sinks.all(|sink| sink["behind"] == 0)
    };
    let are_done = |shards: Vec<Value>| !shards.is_empty() && shards.iter().all(is_done);
    cluster.until("the sinks have all", |it| are_done(it.shards(EXPORT))).await;
}

/// The rows at its end.
pub(crate) fn last(history: &History) -> Rows {
    let rows = history.iter().map(|(key, all)| (key.clone(), all.last().unwrap().clone()));
    rows.filter(|(_, document)| !document.is_null()).collect()
}

/// Of the sink `jsonl` in this folder.
pub(crate) fn jsonl(folder: &Path) -> History {
    let mut lines = jsonl_lines(folder);
    lines.sort_by_key(|line| line["sequence"].as_u64());
    of_lines(lines)
}

pub(crate) fn jsonl_lines(folder: &Path) -> Vec<Value> {
    let paths = std::fs::read_dir(folder).into_iter().flatten().map(|it| it.unwrap().path());
    let paths = paths.filter(|path| path.extension().is_some_and(|it| it == "jsonl"));
    paths.flat_map(|path| crate::followed::changes(&path)).collect()
}

/// From the lines of a feed, or the like.
pub(crate) fn of_lines(lines: impl IntoIterator<Item = Value>) -> History {
    let changes = lines
        .into_iter()
        .filter(|line| line["operation"] != "gap" && line["operation"] != "erased");
    history(changes.map(|line| (line["key"].clone(), line["document"].clone())))
}

pub(crate) fn delta_history(table: &Path) -> History {
    let reader = concat!(env!("CARGO_MANIFEST_DIR"), "/readers/history.py");
    let output = Command::new(lake::python()).arg(reader).arg(table).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    history(serde_json::from_slice::<Vec<_>>(&output.stdout).unwrap())
}

fn history(changes: impl IntoIterator<Item = (Value, Value)>) -> History {
    let mut history = History::new();
    for (key, document) in changes {
        let key = key.as_str().map_or_else(|| key.to_string(), str::to_owned);
        history.entry(key).or_default().push(document);
    }
    history
}

fn parse(json: &str) -> Value {
    json.parse().unwrap()
}
