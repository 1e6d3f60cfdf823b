//! Reads Delta tables with engines that share no code with their writer.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde::Deserialize;
use serde_json::{Map, Value, json};
use tidegate_proto::{Key, hex};

use crate::Outcome;
use crate::cluster::Cluster;
use crate::lake::python;

/// Those that every run of the tests has.
const SMALL: [&str; 2] = ["python", "polars"];
/// The Python of `make engines`, below the home folder.
const LARGE_PYTHON: &str = ".cache/tidegate/engines/bin/python";

/// The result of a query.
#[derive(Debug, Deserialize)]
pub struct Answer {
    /// By column, as Arrow names them.
    pub types: Map<String, Value>,
    /// Objects. Numbers, times and bytes are text.
    pub rows: Vec<Value>,
}

/// The engines to read with; `make engines` names more.
#[must_use]
#[expect(clippy::disallowed_methods, reason = "tests have no other settings")]
pub fn engines() -> Vec<String> {
    let names = std::env::var("ENGINES").unwrap_or_else(|_| SMALL.join(","));
    names.split(',').map(str::to_owned).collect()
}

/// Runs `queries` on the tables of an export, which have the names that `tidegate sink sql` gives them.
///
/// # Panics
///
/// If the engine is missing or fails.
#[must_use]
pub fn query(cluster: &Cluster, export: &str, engine: &str, queries: &[&str]) -> Vec<Answer> {
    query_at(cluster, export, engine, "", queries)
}

/// As [`query`]; unless `at` is empty, at that window.
#[must_use]
pub fn query_at(
    cluster: &Cluster,
    export: &str,
    engine: &str,
    at: &str,
    queries: &[&str],
) -> Vec<Answer> {
    let tables = cluster.json(&["sink", "sql", export]);
    let locations = tables["tables"].as_array().into_iter().flatten().filter_map(|table| {
        Some((table["duckdb"].as_str()?.split('"').nth(1)?.to_owned(), table["location"].clone()))
    });
    let known = if engine == "clickhouse" { "duckdb" } else { engine };
    let mut arguments = vec!["sink", "sql", export, "--engine", known, "--output", "table"];
    arguments.extend(["--at", at].into_iter().filter(|_| !at.is_empty()));
    let script = cluster.cli(&arguments).stdout;
    let (script, locations) = (String::from_utf8_lossy(&script), locations.collect::<Map<_, _>>());
    let request = json!({ "script": script, "locations": locations, "queries": queries });
    ask(engine, cluster.folder(), &request)
}

/// The documents in the only table below `folder`, by their keys as JSON.
///
/// # Errors
///
/// If there is no such table, or a key has two rows.
///
/// # Panics
///
/// If the `deltalake` package cannot read it.
pub fn documents(folder: &Path) -> Outcome<BTreeMap<String, Value>> {
    let script = format!(
        "from deltalake import DeltaTable, QueryBuilder\n\
         tables = QueryBuilder().register('t', DeltaTable({}))",
        json!(only_table(folder)?)
    );
    let request = json!({ "script": script, "queries": ["SELECT _key_bytes, _document FROM t"] });
    let mut documents = BTreeMap::new();
    for row in ask("python", folder, &request).into_iter().flat_map(|answer| answer.rows) {
        let (key, mut name) = (row["_key_bytes"].as_str().and_then(hex::decode), Vec::new());
        Key::from_bytes(key.ok_or("a row has no key")?.into()).write_json(&mut name)?;
        let key = serde_json::from_slice::<Value>(&name)?.to_string();
        let document = row["_document"].as_str().ok_or("a row has no document")?.parse()?;
        if documents.insert(key.clone(), document).is_some() {
            return Err(format!("{key} has two rows in {}", folder.display()).into());
        }
    }
    Ok(documents)
}

/// By shard, how far the only table below `folder` is.
///
/// # Errors
///
/// If there is no such table.
pub fn sequences(folder: &Path) -> Outcome<BTreeMap<String, u64>> {
    let of_shard = |action: Value| {
        let shard = action["txn"]["appId"].as_str()?.rsplit('/').next()?;
        let version = action["txn"]["version"].as_u64()?;
        (shard != "epoch").then(|| (shard.to_owned(), version))
    };
    Ok(actions(&only_table(folder)?).into_iter().filter_map(of_shard).collect())
}

/// All that a table's log has, in order. It must not have been cleaned.
#[must_use]
pub fn actions(table: &Path) -> Vec<Value> {
    let entry = |version| table.join(format!("_delta_log/{version:020}.json"));
    let text: String =
        (0..u64::MAX).map_while(|version| std::fs::read_to_string(entry(version)).ok()).collect();
    text.lines().filter_map(|line| line.parse().ok()).collect()
}

fn only_table(folder: &Path) -> Outcome<PathBuf> {
    let all = std::fs::read_dir(folder)?.flatten().map(|entry| entry.path());
    let tables: Vec<_> = all.filter(|path| path.join("_delta_log").exists()).collect();
    let [table] = tables.try_into().map_err(|all| format!("not one table, but {all:?}"))?;
    Ok(table)
}

fn ask(engine: &str, folder: &Path, request: &Value) -> Vec<Answer> {
    let mut command = Command::new(python_of(engine));
    command.args([concat!(env!("CARGO_MANIFEST_DIR"), "/readers/delta.py"), engine]);
    command.current_dir(folder).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut reader =
        command.stderr(Stdio::piped()).spawn().expect("deploy/install-deps.sh was run");
    let sent = reader.stdin.take().map(|mut input| input.write_all(request.to_string().as_bytes()));
    let output = reader.wait_with_output().expect("the reader was started");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{engine}: {sent:?}: {errors}");
    let last = output.stdout.trim_ascii_end().rsplit(|byte| *byte == b'\n').next();
    serde_json::from_slice(last.unwrap_or_default()).expect("the reader prints JSON")
}

fn python_of(engine: &str) -> PathBuf {
    match SMALL.contains(&engine) {
        true => python(),
        false => std::env::home_dir().unwrap_or_default().join(LARGE_PYTHON),
    }
}
