//! Windows: the leader decides when an export is cut, and for each sink one node publishes (adr/0021).

mod committer; // publishes the windows of one sink
pub(crate) mod cutter; // decides on the cuts of one export
pub(crate) mod verify; // compares a window with the spool and the sinks

use std::collections::BTreeMap;
use std::time::Duration;

use tidegate_connectors::kit::OwnedTask;
use tidegate_connectors::sinks::{Manifest, Publisher, SinkShard};
use tidegate_proto::v1::{Export, NodeState, Publication};
use tidegate_proto::{Epoch, NodeId};
use tidegate_raft_store::State;

use crate::cluster::Control;
use crate::roles::Context;

/// The longest time until a change of the leader or the lease is noticed.
const INTERVAL: Duration = Duration::from_millis(200);

/// A task for one version of an export's file.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Duty {
    export_id: u64,
    version: u64,
    /// The sink to publish in; `None` to cut.
    sink: Option<String>,
}

/// Runs this node's cutters and committers, for as long as it lives. Two nodes may do the same for a
/// moment; the cluster and the sinks let each cut and each window through once.
pub(crate) async fn run(context: Context) {
    let (control, mut running) = (&context.control, BTreeMap::<Duty, OwnedTask<()>>::new());
    let mut topology = control.topology();
    loop {
        let is_member = control.lease().held() && control.knows_itself();
        let leads = control.leads();
        let wanted = control.read(|state| duties(state, control.node(), leads));
        running.retain(|duty, _| is_member && wanted.contains(duty));
        for duty in wanted.into_iter().filter(|_| is_member) {
            running.entry(duty).or_insert_with_key(|Duty { export_id, sink, .. }| match sink {
                Some(sink) => OwnedTask::spawn_on(
                    &context.work,
                    committer::run(context.clone(), *export_id, sink.clone()),
                ),
                None => OwnedTask::spawn(cutter::run(context.clone(), *export_id)),
            });
        }
        drop(tokio::time::timeout(INTERVAL, topology.changed()).await);
    }
}

/// A sink's committer runs with the writer of its first shard: in its region, and in reach of it.
fn duties(state: &State, node: NodeId, leads: bool) -> Vec<Duty> {
    let is_up = |id: &&u64| state.node(**id).is_some_and(|it| it.state() == NodeState::Up);
    let mut duties = Vec::new();
    for export in state.exports().filter(|it| state.windowing(it.id).is_some()) {
        let is_here = |sink: &&String| {
            let mut writers =
                state.shards_of(export.id).filter_map(|shard| shard.writers.get(*sink));
            writers.find(is_up) == Some(&node.0)
        };
        let sinks = export.sinks.iter().map(|sink| &sink.name).filter(is_here).cloned().map(Some);
        let duty = |sink| Duty { export_id: export.id, version: export.version, sink };
        duties.extend(sinks.chain(leads.then_some(None)).map(duty));
    }
    duties
}

/// Names a sink of an export to its connector, for no shard in particular.
pub(crate) fn sink_of(control: &Control, export: &Export, sink: &str) -> SinkShard {
    SinkShard {
        export: export.name.clone(),
        uid: export.uid(&control.identity().cluster_id),
        shard: String::new(),
        sink: sink.to_owned(),
        epoch: Epoch(0),
    }
}

/// What the cluster records of a manifest.
pub(crate) fn publication(publisher: &dyn Publisher, manifest: &Manifest) -> Publication {
    Publication {
        manifest: publisher.place(manifest.window().number),
        hash: manifest.hash().to_owned(),
        summary: manifest.summary().to_owned(),
        without: manifest.without().clone(),
        parked: manifest.parked().values().map(|it| it.len() as u64).sum(),
        ..Publication::default()
    }
}
