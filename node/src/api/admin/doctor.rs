//! What `tidegate doctor` checks besides the sources and sinks themselves.

use std::path::Path;
use std::time::Duration;

use tidegate_proto::v1::{Check, Export, ExportState, NodeState, Trouble};
use tidegate_raft_store::State;

use crate::access::{CERTIFICATE_WARNING, certificate_left};
use crate::clock;
use crate::cluster::Control;
use crate::config::address::{is_loopback, split};
use crate::log::checkpoint::{self, HEADROOM_MIN, Motion};
use crate::log::spool::Spool;

/// Checks this node and the cluster, whatever is exported.
pub(super) fn cluster(control: &Control, data: &Path, spool: &Spool) -> Vec<Check> {
    let leader = control.leadership().leader;
    let voters = control.voters().len();
    let mut checks = vec![
        Check {
            name: "leader".to_owned(),
            passed: leader.is_some(),
            detail: leader.map_or("none".to_owned(), |id| format!("node {id}")),
            remedy: "start enough nodes for a majority; see `tidegate node list`".to_owned(),
        },
        Check {
            name: "lease".to_owned(),
            passed: control.lease().held(),
            detail: "this node may run shards only while it holds one".to_owned(),
            remedy: "check the network between this node and the leader".to_owned(),
        },
        Check {
            name: "quorum".to_owned(),
            passed: voters != 2,
            detail: format!("{voters} voting nodes"),
            remedy: "two nodes survive no loss: add a third".to_owned(),
        },
        Check {
            name: "data folder".to_owned(),
            passed: data.is_dir(),
            detail: data.display().to_string(),
            remedy: "mount it again, then restart the node".to_owned(),
        },
        room(spool),
        control.read(nodes_up),
    ];
    checks.push(match control.tls().and_then(|tls| certificate_left(tls)) {
        Some(left) => certificate(left),
        None => plain_text(control),
    });
    let without_remedy = |check: Check| Check { remedy: String::new(), ..check };
    checks.into_iter().map(|it| if it.passed { without_remedy(it) } else { it }).collect()
}

fn certificate(left: Duration) -> Check {
    Check {
        name: "certificate".to_owned(),
        passed: left >= CERTIFICATE_WARNING,
        detail: format!("valid for {} more days", left.as_secs() / 86_400),
        remedy:
            "replace it, for example with `tidegate cert renew`, or its authority if that ends \
                 first; the node takes up the new files by itself"
                .to_owned(),
    }
}

/// Passes: it is what clusters on trusted networks have chosen.
fn plain_text(control: &Control) -> Check {
    let address = control.read(|state| {
        state.node(control.node().0).map_or_else(String::new, |node| node.address.clone())
    });
    let is_local = split(&address).is_some_and(|(host, _)| is_loopback(&host));
    let detail = match is_local {
        true => "none: this node is reached only from its own machine".to_owned(),
        false => format!(
            "warning: none, so everybody who reaches {address} may read and change everything; \
             see `tidegate cert --help`"
        ),
    };
    Check { name: "encryption".to_owned(), passed: true, detail, ..Check::default() }
}

fn nodes_up(state: &State) -> Check {
    let down = state.nodes().filter(|node| node.state() == NodeState::Down);
    let down: Vec<_> = down.map(|node| node.name.as_str()).collect();
    Check {
        name: "nodes".to_owned(),
        passed: down.is_empty(),
        detail: if down.is_empty() { "all are up".to_owned() } else { down.join(", ") + " down" },
        remedy: "start what is down; to replace a lost machine, let another one join, then \
                 remove the old one with `tidegate node remove`"
            .to_owned(),
    }
}

fn room(spool: &Spool) -> Check {
    let room = spool.check_room().err();
    Check {
        name: "disk room".to_owned(),
        passed: room.is_none(),
        detail: room.map_or("enough for the spool".to_owned(), |error| error.to_string()),
        remedy: "free some, or fix the sinks; capture then continues by itself".to_owned(),
    }
}

/// The troubles of one export, or of all.
pub(super) fn troubles(motion: &Motion, state: &State, only: Option<u64>) -> Vec<Trouble> {
    let exports = state.exports().filter(|export| only.is_none_or(|id| export.id == id));
    exports.flat_map(|export| checkpoint::troubles(motion, state, export)).collect()
}

/// Checks whether an export's shards are read and its sinks take their changes: one check for each
/// that does not work, or a single one if all do.
pub(super) fn shards(motion: &Motion, state: &State, export: &Export) -> Vec<Check> {
    let troubles = checkpoint::troubles(motion, state, export);
    if troubles.is_empty() {
        let count = state.shards_of(export.id).count();
        let detail = match (count, export.state()) {
            (0, _) => "its shards were not discovered yet".to_owned(),
            (_, ExportState::Paused) => format!("{count} are read; paused: no sink gets changes"),
            _ => format!("{count} are read, and every sink takes its changes"),
        };
        let name = format!("{}: shards", export.name);
        return vec![Check { name, passed: true, detail, ..Check::default() }];
    }
    troubles.into_iter().map(check).collect()
}

fn check(trouble: Trouble) -> Check {
    let Trouble { place, sink, failed, still_ms, parked, reason, remedy, .. } = trouble;
    let name = if sink.is_empty() { place } else { format!("{place}, sink {sink}") };
    let detail = match failed {
        true => format!("failed: {reason}"),
        false if parked > 0 => format!("dead letters: {parked}; the first: {reason}"),
        false => format!("nothing has moved for {} s: {reason}", still_ms / 1000),
    };
    Check { name, passed: false, detail, remedy }
}

/// How long a source still keeps the next changes; `None` if it keeps everything, or has not
/// reported yet.
pub(super) fn headroom(state: &State, export: &Export) -> Option<Check> {
    let left = checkpoint::headroom(state, export.id, clock::now_ms())?;
    let passed = left >= HEADROOM_MIN;
    let remedy = "find out with `tidegate shard list` what delays the export, and let the source \
                  keep its log for longer";
    Some(Check {
        name: format!("{}: headroom", export.name),
        passed,
        detail: format!(
            "{} s until the source deletes the next changes, if capture stops now",
            left.as_secs()
        ),
        remedy: if passed { "" } else { remedy }.to_owned(),
    })
}
