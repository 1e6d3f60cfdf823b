//! Windows: what sinks and feeds show is the source as of a cut.

mod bank;
mod filtered;
mod ledger;
mod operate;
mod targets;
mod unordered;
mod verify;

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use serde_json::Value;
use tidegate_tests::cluster::Cluster;
use tidegate_tests::documents::Documents;

pub(crate) use self::bank::beside;

const EXPORT: &str = "bank";
const COLLECTION: &str = "accounts";

fn embedded(store: &Documents, shards: u32) -> String {
    format!("kind = 'embedded'\nendpoint = '{}'\nshards = {shards}", store.endpoint())
}

/// Without `window`, the export has none.
fn spec(source: &str, window: Option<&str>, sinks: &str) -> String {
    let window = window.map(|it| format!("[window]\n{it}\n")).unwrap_or_default();
    format!("name = '{EXPORT}'\n[source]\n{source}\n{window}{sinks}")
}

/// A sink in the folder of its name, below the cluster's.
fn folder_sink(cluster: &Cluster, name: &str, kind: &str) -> String {
    format!(
        "[[sink]]\nname = '{name}'\nkind = '{kind}'\npath = {:?}\n",
        cluster.folder().join(name)
    )
}

/// All that the cluster keeps, each with its `window` and its `sinks`.
fn list(cluster: &Cluster) -> Vec<Value> {
    let listed = cluster.json(&["window", "list", EXPORT, "--last", "2000"]);
    listed["windows"].as_array().cloned().unwrap_or_default()
}

fn number(entry: &Value) -> u64 {
    entry["window"]["number"].as_u64().unwrap()
}

/// The last window that so many sinks have dealt with; 0 for none.
fn published(cluster: &Cluster, sinks: usize) -> u64 {
    let is_done = |it: &&Value| it["sinks"].as_object().is_some_and(|it| it.len() == sinks);
    list(cluster).iter().rfind(is_done).map_or(0, number)
}

/// Cuts a window, and returns its entry when it is published.
fn cut(cluster: &Cluster) -> Value {
    cut_of(cluster, EXPORT)
}

pub(crate) fn cut_of(cluster: &Cluster, export: &str) -> Value {
    let mut command = Command::new("timeout");
    command.arg("90").arg(cluster.binaries().join("tidegate"));
    command.args(["--output", "json", "--endpoint", &cluster.endpoints(), "window", "cut", export]);
    let output = command.output().unwrap();
    assert!(output.status.success(), "{}\n{}", text(&output), cluster.logs());
    serde_json::from_slice(&output.stdout).unwrap()
}

/// The sum of one of the counts over all shards.
fn count(entry: &Value, name: &str) -> u64 {
    let shards = entry["window"]["shards"].as_array().unwrap().iter();
    shards.map(|shard| shard["counts"][name].as_u64().unwrap()).sum()
}

fn verify(cluster: &Cluster, number: u64) -> Output {
    cluster.cli(&["window", "verify", EXPORT, &number.to_string()])
}

fn assert_verifies(cluster: &Cluster, number: u64) {
    let output = verify(cluster, number);
    assert!(output.status.success(), "{}", text(&output));
}

fn text(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

/// All below `folder`, in order.
pub(crate) fn all_files(folder: &Path) -> Vec<PathBuf> {
    let paths = std::fs::read_dir(folder).into_iter().flatten().map(|it| it.unwrap().path());
    let mut found: Vec<_> =
        paths.flat_map(|path| if path.is_dir() { all_files(&path) } else { vec![path] }).collect();
    found.sort();
    found
}

/// Those of them with this extension.
pub(crate) fn files(folder: &Path, extension: &str) -> Vec<PathBuf> {
    let mut found = all_files(folder);
    found.retain(|path| path.extension().is_some_and(|it| it == extension));
    found
}
