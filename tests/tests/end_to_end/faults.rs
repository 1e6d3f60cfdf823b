//! A short run of the fault harness.

use std::time::Duration;

use tidegate_tests::cluster::{binaries, machine_lock};
use tidegate_tests::faults::{ArenaConfig, Done, Kind, Plan, run};
use tidegate_tests::world::{Extra, is_isolated, run_isolated};

/// Its own name, to run it again.
const NAME: &str = "faults::every_change_arrives_once_although_owners_and_leaders_fail";

/// In a network of its own, three nodes under load are hit by the five faults that every commit
/// must survive, drawn from a fixed seed. The oracles of `tidegate_tests::oracle` judge
/// subscribers, sinks and checkpoints. Where no network can be created, the test fails and says
/// what is missing.
#[tokio::test(flavor = "multi_thread")]
async fn every_change_arrives_once_although_owners_and_leaders_fail() {
    if reran_isolated(NAME).await {
        return;
    }
    let kinds = vec![Kind::F1, Kind::F2, Kind::F5, Kind::F7, Kind::F9];
    let count = kinds.len();
    let done = run_faults(20_261_121, 300, kinds).await;
    assert_eq!(done.rounds.len(), count);
    assert!(done.verdict.generated > 10_000, "{:?}", done.verdict);
    assert!(done.verdict.stores["mongodb"] > 100, "{:?}", done.verdict);
}

/// Runs the test of this name again in a network of its own, while no other test runs a cluster.
/// Returns false in that run.
pub(crate) async fn reran_isolated(name: &str) -> bool {
    if is_isolated().unwrap() {
        return false;
    }
    let _lock = machine_lock().await;
    let ended = run_isolated([name, "--exact", "--nocapture"]).unwrap();
    assert!(ended.success(), "see above");
    true
}

/// Runs three nodes with one fault of each kind. Panics on a violation.
pub(crate) async fn run_faults(seed: u64, rate: u32, kinds: Vec<Kind>) -> Done {
    let mut extras = Kind::need(&kinds);
    extras.parts.extend([Extra::Collection, Extra::Delta]);
    let arena = ArenaConfig { seed, nodes: 3, rate, extras, binaries: binaries(), next: None };
    let plan = Plan { arena, length: Duration::from_secs(1), kinds, log: |_| {} };
    run(&plan).await.unwrap_or_else(|violation| panic!("{violation:#?}"))
}
