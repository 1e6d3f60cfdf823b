//! A sink of every kind, and what a reader finds in each at every window.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use serde_json::Value;
use tidegate_tests::cluster::Cluster;
use tidegate_tests::kafka::{Kafka, KafkaOptions};
use tidegate_tests::lake::python;
use tidegate_tests::postgres::Postgres;

use super::ledger::{Account, Accounts};
use super::{COLLECTION, EXPORT, files, folder_sink};

pub(super) const SINKS: usize = 6;
/// Copies the accounts in the transaction that adds a row to the table of windows.
const KEEP_EACH_WINDOW: &str = "
    CREATE TABLE seen (number bigint, key text, document jsonb);
    CREATE FUNCTION keep() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
        INSERT INTO seen SELECT new.number, key, document FROM accounts; RETURN NULL; END $$;
    CREATE FUNCTION watch() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN
        IF to_regclass('tidegate_window') IS NOT NULL THEN
            CREATE OR REPLACE TRIGGER keep AFTER INSERT ON tidegate_window FOR EACH ROW EXECUTE FUNCTION keep();
        END IF; END $$;
    CREATE EVENT TRIGGER watch ON ddl_command_end WHEN TAG IN ('CREATE TABLE') EXECUTE FUNCTION watch()";

/// By window.
pub(super) type Seen = BTreeMap<u64, Accounts>;

pub(super) struct Targets {
    pub(super) database: Postgres,
    pub(super) broker: Kafka,
}

impl Targets {
    pub(super) async fn start() -> Self {
        let (database, broker) =
            tokio::join!(Postgres::start(&[]), Kafka::start(KafkaOptions::default()));
        database.query(KEEP_EACH_WINDOW);
        Self { database, broker }
    }

    pub(super) fn settings(&self, cluster: &Cluster) -> String {
        let (others, brokers) = (settings(cluster, &self.database), self.broker.address());
        format!("{others}[[sink]]\nkind = 'kafka'\nbrokers = '{brokers}'\npartitions = 3\n")
    }

    /// By sink.
    pub(super) fn read(&self, cluster: &Cluster) -> [(&'static str, Seen); SINKS] {
        let folder = cluster.folder();
        // What was lost with a spool comes again, under new sequences.
        let may_repeat = !cluster.gaps(EXPORT).is_empty();
        let is_history = |before: usize, after: usize| may_repeat || before < after;
        [
            ("lake", by_python("lake", &folder.join("lake"), |_, _| false)),
            ("files", jsonl(&folder.join("files"))),
            ("tables", by_python("delta", &folder.join("tables"), |_, _| false)),
            ("history", by_python("delta", &folder.join("history"), is_history)),
            ("postgres", self.postgres()),
            ("kafka", self.kafka()),
        ]
    }

    fn postgres(&self) -> Seen {
        let mut seen = Seen::new();
        for line in
            self.database.query("SELECT json_build_array(number, key, document) FROM seen").lines()
        {
            let (number, key, document): (u64, String, Value) = serde_json::from_str(line).unwrap();
            seen.entry(number).or_default().insert(key, Account::read(&document));
        }
        seen
    }

    fn kafka(&self) -> Seen {
        let (mut seen, mut accounts) = (Seen::new(), Accounts::new());
        let windows = self.broker.read(&format!("tidegate-windows.{EXPORT}"));
        let topic = format!("{EXPORT}.{COLLECTION}");
        let mut records = self.broker.read(&topic);
        for window in windows {
            let manifest: Value = window.value.unwrap().parse().unwrap();
            let end = |partition| {
                manifest["content"]["offsets"][&topic][usize::try_from(partition).unwrap()]["end"]
                    .as_i64()
            };
            let within = records.extract_if(.., |it| Some(it.offset) < end(it.partition));
            within
                .filter_map(|it| it.value)
                .for_each(|it| take(&mut accounts, &it.parse().unwrap()));
            let number = manifest["window"]["number"].as_u64().unwrap();
            assert!(
                seen.insert(number, accounts.clone()).is_none(),
                "window {number} is there twice"
            );
        }
        seen
    }
}

/// Of all sinks but Kafka.
pub(super) fn settings(cluster: &Cluster, database: &Postgres) -> String {
    let folders = [("lake", "lake"), ("files", "jsonl"), ("tables", "delta"), ("history", "delta")];
    let folders = folders.map(|(name, kind)| folder_sink(cluster, name, kind)).concat();
    format!(
        "{folders}shape = 'changes'\n\
         [[sink]]\nkind = 'postgres'\nurl = '{}'\ntls = false\ncolumns-inferred = true\n",
        database.url()
    )
}

/// `may_follow` says, by their transfers, whether a key may have one row after another.
fn by_python(kind: &str, folder: &Path, may_follow: impl Fn(usize, usize) -> bool) -> Seen {
    let mut reader = Command::new(python());
    reader.args([concat!(env!("CARGO_MANIFEST_DIR"), "/readers/windows.py"), kind]);
    let output = reader.arg(folder.join(EXPORT)).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let found: BTreeMap<u64, Vec<(String, i64, usize)>> =
        serde_json::from_slice(&output.stdout).unwrap();
    let accounts = |(number, mut rows): (u64, Vec<(String, i64, usize)>)| {
        let mut accounts = Accounts::new();
        rows.sort_by_key(|(.., transfer)| *transfer);
        for (key, balance, transfer) in rows {
            let before = accounts.insert(key, Account { balance, transfer });
            assert!(
                before.is_none_or(|it| may_follow(it.transfer, transfer)),
                "{} has a row twice in window {number}",
                folder.display()
            );
        }
        (number, accounts)
    };
    found.into_iter().map(accounts).collect()
}

/// The parts of a manifest have a shard's lines before those of its children.
pub(super) fn jsonl(folder: &Path) -> Seen {
    let (mut seen, mut accounts) = (Seen::new(), Accounts::new());
    for path in files(&folder.join(format!("{EXPORT}.windows")), "json") {
        let manifest: Value = serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap();
        for part in manifest["content"]["parts"].as_array().unwrap() {
            let text =
                std::fs::read_to_string(folder.join(part["file"].as_str().unwrap())).unwrap();
            let [offset, bytes] =
                ["offset", "bytes"].map(|it| usize::try_from(part[it].as_u64().unwrap()).unwrap());
            text[offset..][..bytes]
                .lines()
                .for_each(|it| take(&mut accounts, &it.parse().unwrap()));
        }
        seen.insert(manifest["window"]["number"].as_u64().unwrap(), accounts.clone());
    }
    seen
}

/// From the lines of `feed tail --sealed`.
pub(super) fn feed(lines: &[Value]) -> Seen {
    let (mut seen, mut accounts) = (Seen::new(), Accounts::new());
    for line in lines {
        match line["window"]["number"].as_u64() {
            Some(number) => drop(seen.insert(number, accounts.clone())),
            None => take(&mut accounts, line),
        }
    }
    seen
}

/// A Redis string is the account's JSON, and a DynamoDB key has the account's as its first part.
fn take(accounts: &mut Accounts, change: &Value) {
    let (key, document) = (&change["key"], &change["document"]);
    let key = key.as_str().or(key[0].as_str()).unwrap().to_owned();
    let text = document["value"].as_str().map(|it| it.parse().unwrap());
    match document.is_null() {
        true => accounts.remove(&key),
        false => accounts.insert(key, Account::read(text.as_ref().unwrap_or(document))),
    };
}
