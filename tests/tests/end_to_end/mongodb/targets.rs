//! Each kind of sink twice, with our own JSON or Variant and with canonical extended JSON.

use std::path::{Path, PathBuf};
use std::process::Command;

use mongodb::bson::doc;
use serde_json::{Value, json};
use tidegate_tests::bson_samples::normalized;
use tidegate_tests::cluster::Cluster;
use tidegate_tests::kafka::{Kafka, KafkaOptions};
use tidegate_tests::lake;
use tidegate_tests::machine::stdout_of;
use tidegate_tests::mongodb_server::Mongodb;
use tidegate_tests::postgres::Postgres;

use super::EXPORT;
use super::expected::{State, canonical, own};
use crate::verify;

const KINDS: [&str; 4] = ["jsonl", "kafka", "lake", "postgres"];
const FORMS: [&str; 2] = ["own", "canonical"];

pub(super) struct Targets {
    pub(super) broker: Kafka,
    database: Postgres,
    folder: PathBuf,
}

fn sinks() -> impl Iterator<Item = (&'static str, &'static str)> {
    KINDS.into_iter().flat_map(|kind| FORMS.map(|form| (kind, form)))
}

impl Targets {
    pub(super) async fn start(folder: &Path) -> Self {
        let (broker, database) =
            tokio::join!(Kafka::start(KafkaOptions::default()), Postgres::start(&["fsync=on"]));
        Self { broker, database, folder: folder.to_owned() }
    }

    pub(super) fn settings(&self) -> String {
        let each = sinks().map(|(kind, form)| {
            let folder = self.folder.join(kind).join(form).display().to_string();
            let (documents, json) = match form {
                "own" => ("variant", ""),
                _ => ("json", "extended-json = 'canonical'"),
            };
            let place = match kind {
                "jsonl" => format!("path = '{folder}'"),
                "kafka" => format!("brokers = '{}'\ntopic = '{form}'", self.broker.address()),
                "lake" => format!("path = '{folder}'\ndocuments = '{documents}'\ndelay-ms = 2000"),
                _ => format!("url = '{}'\ntls = false\nschema = '{form}'", self.database.url()),
            };
            let details = if matches!(kind, "lake" | "postgres") { "details = true" } else { "" };
            format!(
                "[[sink]]\nname = '{kind}-{form}'\nkind = '{kind}'\n{place}\n{json}\n{details}\n"
            )
        });
        each.collect()
    }

    /// Waits until all that was written so far is delivered.
    pub(super) async fn assert_equal(&self, cluster: &Cluster, server: &Mongodb) {
        let last = format!("last-{}", cluster.captured(EXPORT));
        server.collection("orders").insert_one(doc! { "_id": &last, "n": 0_i64 }).await.unwrap();
        cluster.until("the last write arrives", |_| self.lines("own").contains(&last)).await;
        let expected = canonical(server).await;
        for (kind, form) in sinks() {
            let name = format!("{kind}-{form}");
            cluster.until(&name, |it| it.delivered(EXPORT, &name) == it.captured(EXPORT)).await;
            let mut found = state(self.changes(kind, form));
            let convert = if form == "own" { own } else { Value::clone };
            for (key, document) in &expected {
                assert_eq!(found.remove(key), Some(normalized(convert(document))), "{name}");
            }
            assert_eq!(found, State::new(), "{name} has more");
        }
        verify::assert_equal(cluster, EXPORT);
    }

    /// Of the first increment of a document, in the lake and in the database.
    pub(super) fn details(&self) -> [Value; 2] {
        let sql = r#"SELECT details FROM lake WHERE details LIKE '%{"n":1}%' LIMIT 1"#;
        let in_lake = lake::select(&self.folder.join("lake/own"), EXPORT, sql).unwrap();
        let in_table = self.database.query(
            "SELECT tidegate_details FROM own.orders \
             WHERE tidegate_details #>> '{update,updatedFields,n}' = '1' LIMIT 1",
        );
        [in_lake[0][0].as_str().unwrap(), &in_table].map(|text| text.parse().unwrap())
    }

    /// Objects with `collection`, `key` and `document`, in order.
    fn changes(&self, kind: &str, form: &str) -> Vec<Value> {
        let parse = |line: &str| line.parse().unwrap();
        match kind {
            "jsonl" => self.lines(form).lines().map(parse).collect(),
            "kafka" => self
                .broker
                .read(form)
                .iter()
                .filter_map(|it| it.value.as_deref())
                .map(parse)
                .collect(),
            "lake" => lake::latest_rows(&self.folder.join(kind).join(form), EXPORT),
            _ => ["orders", "carts", "carts_old"].map(|table| self.rows(form, table)).concat(),
        }
    }

    fn lines(&self, form: &str) -> String {
        let mut cat = Command::new("sh");
        cat.args(["-c", "find . -name '*.jsonl' | sort | xargs cat"]);
        cat.current_dir(self.folder.join("jsonl").join(form));
        stdout_of(cat).unwrap_or_default()
    }

    fn rows(&self, schema: &str, table: &str) -> Vec<Value> {
        // `jsonb` has no U+0000, so such a document is there as text.
        let document = "coalesce(document ->> '$json', document::text)";
        let rows =
            self.database.query(&format!("SELECT key || ' ' || {document} FROM {schema}.{table}"));
        let each = rows.lines().filter_map(|row| row.split_once(' ')).map(|(key, document)| {
            let key = key.parse().unwrap_or_else(|_| json!(key));
            json!({ "collection": table, "key": key, "document": document.parse::<Value>().unwrap() })
        });
        each.collect()
    }
}

fn state(changes: Vec<Value>) -> State {
    let mut state = State::new();
    for mut change in changes.into_iter().filter(|change| change["operation"] != "gap") {
        let key = (change["collection"].as_str().unwrap().to_owned(), change["key"].to_string());
        state.insert(key, normalized(change["document"].take()));
    }
    state.retain(|_, document| !document.is_null());
    state
}
