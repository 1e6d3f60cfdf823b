//! What the cluster has decided about the windows that a writer delivers.

use std::future::pending;

use tidegate_connectors::delivery::Gate;
use tidegate_proto::Sequence;
use tidegate_proto::v1::ShardId;
use tidegate_raft_store::State;
use tokio::sync::watch;

use crate::cluster::Control;

pub(super) struct GateWatch {
    control: Control,
    shard: ShardId,
    sink: String,
    /// `None` without windows.
    topology: Option<watch::Receiver<u64>>,
}

impl GateWatch {
    pub(super) fn new(control: &Control, shard: ShardId, sink: &str, has_windows: bool) -> Self {
        let topology = has_windows.then(|| control.topology());
        Self { control: control.clone(), shard, sink: sink.to_owned(), topology }
    }

    /// `None` without windows.
    pub(super) fn now(&self) -> Option<Gate> {
        self.topology.as_ref()?;
        Some(self.control.read(|state| gate(state, self.shard, &self.sink)))
    }

    /// Ends when the gate may have changed. Cancel-safe.
    pub(super) async fn changed(&mut self) {
        let Some(topology) = &mut self.topology else { return pending().await };
        if topology.changed().await.is_err() {
            pending::<()>().await;
        }
    }
}

/// If the export has no windows any more, this writer is about to be stopped.
fn gate(state: &State, shard: ShardId, sink: &str) -> Gate {
    let Some(windowing) = state.windowing(shard.export_id) else { return Gate::default() };
    let sealed = state.window(shard.export_id, windowing.sealed);
    Gate {
        decided: windowing.cuts - u64::from(windowing.open.is_some()),
        next: state.next_window(shard.export_id, sink).map(|window| window.upto(shard.index)),
        sealed: sealed.map_or(Sequence(0), |window| window.upto(shard.index)),
    }
}
