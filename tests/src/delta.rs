//! Reads Delta tables with engines that share no code with their writer.

use std::io::Write as _;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use serde::Deserialize;
use serde_json::{Map, Value, json};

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
    let tables = cluster.json(&["sink", "sql", export]);
    let locations = tables["tables"].as_array().into_iter().flatten().filter_map(|table| {
        Some((table["duckdb"].as_str()?.split('"').nth(1)?.to_owned(), table["location"].clone()))
    });
    let known = if engine == "clickhouse" { "duckdb" } else { engine };
    let script =
        cluster.cli(&["sink", "sql", export, "--engine", known, "--output", "table"]).stdout;
    let (script, locations) = (String::from_utf8_lossy(&script), locations.collect::<Map<_, _>>());
    let request = json!({ "script": script, "locations": locations, "queries": queries });
    let mut command = Command::new(python_of(engine));
    command.args([concat!(env!("CARGO_MANIFEST_DIR"), "/readers/delta.py"), engine]);
    command.current_dir(cluster.folder()).stdin(Stdio::piped()).stdout(Stdio::piped());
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
