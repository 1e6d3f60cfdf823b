//! When and where verifications run. Decided by the leader, except for those that an operator starts.

use std::collections::BTreeMap;

use tidegate_proto::v1::{
    Export, ExportState, NodeState, VerifyMove, VerifyOrder, VerifyStart, command,
};
use tidegate_raft_store::State;

use crate::clock;
use crate::cluster::Control;
use crate::config::{ExportSpec, VerifyConfig};

/// How long a verification waits for its node, which can continue it. Another one starts over.
const AWAITED_MS: i64 = 30_000;
/// How long a result stays before the schedule replaces it, unless that is shorter.
const PAUSE_MS: i64 = 60_000;

/// By export: the version of its file that was parsed last, and what that says.
#[derive(Debug, Default)]
pub(super) struct Schedule(BTreeMap<u64, (u64, VerifyConfig)>);

impl Schedule {
    /// Starts the verifications that are due, and moves those whose node is gone.
    pub(super) async fn step(&mut self, control: &Control) {
        let now_ms = clock::now_ms();
        // One at a time, so that each is placed knowing of the others.
        let decided = control.read(|state| {
            self.0.retain(|id, _| state.export(*id).is_some());
            state.exports().find_map(|export| self.decide(state, export, now_ms))
        });
        if let Some(kind) = decided
            && let Err(error) = control.insist(kind).await
        {
            tracing::debug!(error = %error, "a verification was not started or moved");
        }
    }

    fn decide(&mut self, state: &State, export: &Export, now_ms: i64) -> Option<command::Kind> {
        if let Some(running) = state.verifying(export.id) {
            let is_awaited = state.node(running.node).is_some_and(|node| {
                node.state() == NodeState::Up || now_ms - node.since_ms < AWAITED_MS
            });
            let node = place(state, export).filter(|_| !is_awaited)?;
            let (export_id, number) = (export.id, running.number);
            return Some(command::Kind::VerifyMove(VerifyMove { export_id, number, node }));
        }
        let config = self.config(export);
        let (every_ms, last) = (config.every?.ms, export.verification.as_ref());
        let (whole_ms, ended_ms) = last.map_or((0, 0), |it| (it.whole_ms, it.ended_ms));
        let due_ms =
            (export.created_ms.max(whole_ms) + every_ms).max(ended_ms + every_ms.min(PAUSE_MS));
        let has_work = export.state() == ExportState::Active && !export.sinks.is_empty();
        let order = VerifyOrder { repair: config.repair, ..VerifyOrder::default() };
        (now_ms >= due_ms && has_work).then(|| start(state, export, order))?
    }

    fn config(&mut self, export: &Export) -> VerifyConfig {
        let known = self.0.entry(export.id).or_default();
        if known.0 != export.version {
            let config = ExportSpec::parse(&export.spec).map(|spec| spec.verify);
            *known = (export.version, config.unwrap_or_default());
        }
        known.1
    }
}

/// The command for the export's next verification; `None` if no node can do it.
pub(crate) fn start(state: &State, export: &Export, order: VerifyOrder) -> Option<command::Kind> {
    let number = export.verification.as_ref().map_or(0, |it| it.number) + 1;
    let (export_id, node) = (export.id, place(state, export)?);
    Some(command::Kind::VerifyStart(VerifyStart { export_id, number, order: Some(order), node }))
}

/// Of the nodes that write the export's sinks, and so reach them, the one with the fewest verifications.
pub(crate) fn place(state: &State, export: &Export) -> Option<u64> {
    let writes =
        |node| state.shards_of(export.id).any(|it| it.writers.values().any(|it| *it == node));
    let running = |node| {
        state.exports().filter_map(|it| state.verifying(it.id)).filter(|it| it.node == node).count()
    };
    let up = state.nodes().filter(|node| node.state() == NodeState::Up);
    up.min_by_key(|node| (node.cordoned, !writes(node.id), running(node.id))).map(|node| node.id)
}
