//! Single keys: where their rows came from, and erasing them (adr/0028).
//!
//! ```text
//!   erase ── check ──► spools truncated ──► spools compacted ──► sinks ──► ended
//!            one node  each node, by        each node            one node
//!                      retention
//! ```
//!
//! The cluster records each step, so any node can take the next.

mod check; // whether the keys of an erasure are deleted
mod eraser; // takes an export's erasures through its sinks
mod files; // removes erased keys from this node's files
mod search; // reads spools and sinks for some keys
mod trace; // all that is known of a key

use std::collections::BTreeMap;
use std::time::Duration;

use tidegate_connectors::kit::OwnedTask;
use tidegate_proto::v1::{Erasure, Export, Node, NodeState};
use tidegate_raft_store::State;

pub(crate) use self::files::run as run_files;
pub(crate) use self::trace::Trace;
use crate::roles::Context;

/// What errors call this node's own work.
const SYSTEM: &str = "the search for keys";
/// How often the next step of an erasure is looked for.
const INTERVAL: Duration = Duration::from_millis(500);

/// Runs this node's erasers, for as long as it lives.
pub(crate) async fn run_erasers(context: Context) {
    let (control, mut running) = (&context.control, BTreeMap::new());
    loop {
        tokio::time::sleep(INTERVAL).await;
        let is_member = control.lease().held() && control.knows_itself();
        let wanted = control.read(|state| {
            let erasing = state.exports().filter(|it| state.erasing(it.id).next().is_some());
            let here =
                erasing.filter(|it| is_member && eraser(state, it) == Some(control.node().0));
            Vec::from_iter(here.map(|it| (it.id, it.version)))
        });
        running.retain(|duty, _| wanted.contains(duty));
        for duty in wanted {
            let start = || OwnedTask::spawn_on(&context.work, eraser::run(context.clone(), duty.0));
            running.entry(duty).or_insert_with(start);
        }
    }
}

/// A node that writes the export's sinks reaches them.
fn eraser(state: &State, export: &Export) -> Option<u64> {
    let writers = state.shards_of(export.id).flat_map(|it| it.writers.values().copied());
    let mut nodes = writers.filter_map(|id| state.node(id)).chain(state.nodes());
    nodes.find(|it| it.state() == NodeState::Up).map(|it| it.id)
}

/// Whether each node that is up is among `nodes`.
fn has_all_up(state: &State, nodes: &[u64]) -> bool {
    state.nodes().all(|it| it.state() != NodeState::Up || nodes.contains(&it.id))
}

/// What an erasure waits for, in words; nothing once all is done.
pub(crate) fn waits(state: &State, export: &Export, erasure: &Erasure) -> Vec<String> {
    if erasure.ended_ms != 0 {
        return Vec::new();
    }
    let nodes = |is_meant: &dyn Fn(&Node) -> bool, what: &str| {
        let names =
            Vec::from_iter(state.nodes().filter(|it| is_meant(it)).map(|it| it.name.as_str()));
        (!names.is_empty()).then(|| format!("node {}: {what}", names.join(", ")))
    };
    let (truncated, compacted) = (&erasure.truncated, &erasure.compacted);
    let spools = match erasure.is_checked() {
        false => [Some("the check that the keys are deleted".to_owned()), None],
        true => [
            nodes(
                &|it| !truncated.contains(&it.id),
                "its spool keeps them for the export's [retention], or for whoever is behind",
            ),
            nodes(
                &|it| truncated.contains(&it.id) && !compacted.contains(&it.id),
                "the spool's files are still to be rewritten",
            ),
        ],
    };
    let sinks = export.sinks.iter().filter_map(|sink| {
        let why = erasure.sinks.get(&sink.name).map_or("it follows the spools", |it| &it.waits);
        (!why.is_empty()).then(|| format!("sink {}: {why}", sink.name))
    });
    spools.into_iter().flatten().chain(sinks).collect()
}
