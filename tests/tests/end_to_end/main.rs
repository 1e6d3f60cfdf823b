//! End-to-end tests with real nodes, real sources and an independent reader.
//!
//! Processes are started from the binaries beside this test. What sinks and feeds hold is compared
//! with what the source holds, document by document.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

mod access;
mod credential;
mod damage;
mod dead_letters;
mod delta;
mod documented;
mod dynamodb;
mod erasure;
mod every_sink;
mod failover;
mod faults;
mod files;
mod followed;
mod gaps;
mod kafka;
mod leaders;
mod limits;
mod majority;
mod masks;
mod members;
mod mongodb;
mod novelty;
mod operate;
mod outage;
mod package;
mod positions;
mod postgres;
mod reach;
mod redis;
mod redis_moves;
mod refusals;
mod regions;
mod released;
mod restore;
mod retention;
mod rewind;
mod schemas;
mod scripts;
mod search;
mod secrets;
mod shadows;
mod shop;
mod sinks;
mod stage;
mod strangers;
mod subscribers;
mod subscriptions;
mod tamper;
mod tokens;
mod transforms;
mod troubles;
mod verify;
mod windows;
mod wrong_credentials;
mod zombies;

use std::process::Command;

use tidegate_tests::cluster::{binary, cluster_lock};
use tidegate_tests::ports::free_ports;

/// The store, three nodes, and their metrics.
const DEMO_PORTS: u16 = 7;

/// A smaller run of the demo: a snapshot under write load, the busiest node killed half way, and
/// store, lake and feed compared.
#[tokio::test]
async fn the_demo_verifies_every_document() {
    let _lock = cluster_lock().await;
    let root = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
    let folder = tempfile::tempdir().unwrap();
    let output = Command::new("bash")
        .arg(format!("{root}/deploy/demo.sh"))
        .env("BIN", binary("x").parent().unwrap())
        .env("DEMO_DIR", folder.path().join("demo"))
        .env("DOCUMENTS", "20000")
        .env("PORT", free_ports(DEMO_PORTS).to_string())
        .output()
        .unwrap();
    let out = String::from_utf8_lossy(&output.stdout);
    let all = format!("{out}\n{}", String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{all}");
    let last = out.lines().last().unwrap_or_default();
    assert!(last.starts_with("verified: "), "{all}");
    assert!(last.ends_with(" 0 missing, 0 extra, 0 different"), "{all}");
    assert!(out.contains("its shards run elsewhere"), "a node was killed: {all}");
}
