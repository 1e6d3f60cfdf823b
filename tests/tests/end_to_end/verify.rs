//! `tidegate verify`: what differs between a source and its sinks is found and repaired, and nothing else.

mod damage;
mod operate;
mod sources;

use std::collections::BTreeSet;

use serde_json::Value;
use tidegate_tests::cluster::Cluster;

/// The exit code and the answer, without a limit on the source or on the keys that are listed.
pub(crate) fn verify(cluster: &Cluster, export: &str, flags: &[&str]) -> (i32, Value) {
    run(cluster, export, &[&["--rows-per-second", "0", "--limit", "1000000"], flags].concat())
}

fn run(cluster: &Cluster, export: &str, flags: &[&str]) -> (i32, Value) {
    let output = cluster.cli(&[&["verify", export], flags].concat());
    let answer = serde_json::from_slice(&output.stdout);
    let answer = answer.unwrap_or_else(|_| panic!("{}", String::from_utf8_lossy(&output.stderr)));
    (output.status.code().unwrap(), answer)
}

/// Fails unless all sinks have rows, and every one of them was compared and is equal.
pub(crate) fn assert_equal(cluster: &Cluster, export: &str) -> Value {
    let (code, answer) = verify(cluster, export, &[]);
    assert_eq!((code, &answer["state"]), (0, &"equal".into()), "{answer:#}");
    for sink in answer["sinks"].as_array().unwrap() {
        let counts = ["sink_rows", "unchecked", "excused"].map(|it| sink[it].as_u64().unwrap());
        assert!(counts[0] > 0 && counts[1..] == [0, 0], "{sink:#}");
    }
    answer
}

/// Each as `SINK KEY KIND STATE`, with the key as JSON, but without quotes.
pub(crate) fn found(answer: &Value) -> BTreeSet<String> {
    let words = |it: &Value| {
        ["sink", "key", "kind", "state"].map(|name| it[name].as_str().unwrap().to_owned())
    };
    let all = answer["differences"].as_array().unwrap();
    all.iter().map(|it| words(it).join(" ").replace('"', "")).collect()
}

/// The sum of a count over all sinks.
fn total(answer: &Value, count: &str) -> u64 {
    answer["sinks"].as_array().unwrap().iter().map(|it| it[count].as_u64().unwrap()).sum()
}
