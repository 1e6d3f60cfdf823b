//! Which copies of a spool are in sync: checked by its owner, recorded by the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use delays::Delays;
use tidegate_connectors::error::ErrorKind;
use tidegate_proto::v1::{InSync, NodeState, SetInSync, ShardId, command};
use tidegate_proto::{Epoch, NodeId, Sequence};
use tidegate_raft_store::State;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::clock::Delayed;
use crate::cluster::Control;
use crate::log::spool::{Copy, ShardLog};

mod delays;

/// How often the owner checks its copies while something is under way.
pub(crate) const INTERVAL: Duration = Duration::from_millis(50);
/// While nothing is, it checks after decisions of the cluster, at most this often.
const IDLE_INTERVAL: Duration = Duration::from_secs(2);
/// The same for a shard that has ended, as there may be thousands. The owner still notices at once
/// when a copy connects or disconnects.
const ENDED_INTERVAL: Duration = Duration::from_secs(30);
/// A copy may join once it has what was needed this long ago: one that is far away always lacks
/// what is on its way.
const NEAR: Duration = Duration::from_millis(500);

/// What the owner sees in one check of its copies.
#[derive(Debug)]
pub(crate) struct CopiesView {
    pub(crate) now: Instant,
    pub(crate) started: Instant,
    /// The nodes assigned to keep a copy, and below those recorded as in sync; without the owner.
    pub(crate) copies: BTreeSet<NodeId>,
    pub(crate) in_sync: BTreeSet<NodeId>,
    /// Nodes that the cluster considers down.
    pub(crate) down: BTreeSet<NodeId>,
    /// Copies that are waited for, but not recorded as in sync. Some of these nodes may no longer
    /// keep a copy.
    pub(crate) joining: BTreeSet<NodeId>,
    /// Copies proposed as in sync. They are waited for until the cluster refuses.
    pub(crate) proposed: BTreeSet<NodeId>,
    pub(crate) seen: BTreeMap<NodeId, Copy>,
    /// What a copy must have to be in sync, as it may have been read or reported already.
    pub(crate) needed: Sequence,
    pub(crate) appended: Sequence,
}

impl CopiesView {
    /// Whether all copies are in sync, connected, and have everything.
    fn is_idle(&self) -> bool {
        let whole = |node: &NodeId| {
            let copy = self.seen.get(node);
            copy.is_some_and(|copy| copy.connected && copy.acked >= self.appended)
        };
        self.copies == self.in_sync && self.joining.is_empty() && self.copies.iter().all(whole)
    }
}

/// What one check decides.
#[derive(Debug, Default, PartialEq, Eq)]
struct Decision {
    /// To be waited for from now on.
    join: BTreeSet<NodeId>,
    /// No longer to be waited for.
    leave: BTreeSet<NodeId>,
    /// To be recorded as in sync, if that is a change.
    in_sync: BTreeSet<NodeId>,
}

/// A copy joins in two steps. Once it has what was needed a moment ago (`recent`), nothing becomes
/// safe without it. Once it has everything that is needed, it is recorded as in sync. A copy that
/// still lacks rows of the key index could not take over from its owner, and has to wait for them.
fn decide(view: &CopiesView, delays: &Delays, recent: Sequence) -> Decision {
    let mut decision = Decision::default();
    for node in &view.in_sync {
        if view.copies.contains(node) && !delays.late(*node, view) {
            decision.in_sync.insert(*node);
        }
    }
    for node in view.copies.difference(&view.in_sync) {
        let has = |upto: Sequence| {
            let copy = view.seen.get(node);
            copy.is_some_and(|copy| copy.connected && !copy.lacks && copy.acked >= upto)
        };
        let late = delays.late(*node, view);
        if view.joining.contains(node) {
            if view.proposed.contains(node) {
                // It counts until the cluster refuses, and has all that is needed for as long as it
                // does: the proposal may be lost, or may still be applied.
                decision.in_sync.insert(*node);
            } else if late {
                decision.leave.insert(*node);
            } else if has(view.needed) {
                decision.in_sync.insert(*node);
            }
        } else if has(recent) && !late && delays.steady(*node) {
            decision.join.insert(*node);
        }
    }
    decision.leave.extend(view.joining.difference(&view.copies));
    decision
}

/// What an owner remembers between checks.
#[derive(Debug)]
pub(crate) struct Keeper {
    delays: Delays,
    /// What was needed a moment ago.
    past: Delayed<Sequence>,
}

/// What to do after one check.
#[derive(Debug)]
pub(crate) struct Round {
    /// To be waited for from now on.
    pub(crate) join: BTreeSet<NodeId>,
    /// No longer to be waited for.
    pub(crate) leave: BTreeSet<NodeId>,
    /// To be recorded as in sync; `None` if that is recorded already.
    pub(crate) record: Option<BTreeSet<NodeId>>,
}

impl Keeper {
    /// For copies that may lack what was appended within the last `lag_max`.
    pub(crate) fn new(lag_max: Duration) -> Self {
        Self { delays: Delays::new(lag_max), past: Delayed::new(NEAR) }
    }

    /// Decides what to do about what `view` shows.
    pub(crate) fn round(&mut self, view: &CopiesView) -> Round {
        self.delays.note(view);
        let recent = self.past.note(view.now, view.needed);
        if view.copies.is_empty() {
            // Appends do not lead to checks then, so the next may be far away.
            self.past = Delayed::new(NEAR);
        }
        let Decision { join, leave, in_sync } = decide(view, &self.delays, recent);
        let record = (in_sync != view.in_sync).then_some(in_sync);
        Round { join, leave, record }
    }
}

/// A shard's copies as recorded by the cluster; without the owner, `me`.
#[derive(Debug)]
pub(crate) struct RecordedCopies {
    /// Assigned.
    pub(crate) copies: BTreeSet<NodeId>,
    /// Recorded as in sync.
    pub(crate) in_sync: BTreeSet<NodeId>,
    /// All nodes that are down, whether they keep a copy or not.
    pub(crate) down: BTreeSet<NodeId>,
    runs: BTreeMap<NodeId, u64>,
}

impl RecordedCopies {
    /// Reads them from the state; `None` unless `epoch` is current.
    pub(crate) fn of(state: &State, id: ShardId, epoch: Epoch, me: NodeId) -> Option<Self> {
        let shard = state.shard(id).filter(|shard| shard.epoch == epoch.0)?;
        let others =
            |nodes: &[u64]| nodes.iter().map(|id| NodeId(*id)).filter(|id| *id != me).collect();
        let runs = state.nodes().map(|node| (NodeId(node.id), node.run)).collect();
        let down = state.nodes().filter(|node| node.state() == NodeState::Down);
        let down = down.map(|node| NodeId(node.id)).collect();
        let (copies, in_sync) = (others(&shard.copies), others(&shard.in_sync));
        Some(Self { copies, in_sync, down, runs })
    }

    /// `others` and `me`, each with the run in which it was last seen.
    pub(crate) fn in_runs(
        &self,
        others: &BTreeSet<NodeId>,
        me: NodeId,
        seen: &BTreeMap<NodeId, Copy>,
    ) -> Vec<InSync> {
        let copies = others.iter().copied().chain([me]).map(|node| {
            let seen = seen.get(&node).map(|copy| copy.run);
            let run = seen.or_else(|| self.runs.get(&node).copied()).unwrap_or(0);
            InSync { node: node.0, run }
        });
        copies.collect()
    }
}

/// Manages the copies of `log` for as long as this node owns it under `epoch`.
pub(crate) async fn keep(control: Control, log: Arc<ShardLog>, epoch: Epoch) {
    let (started, me, id) = (Instant::now(), control.node(), log.shard());
    let mut keeper = Keeper::new(control.times().lag());
    let mut topology = control.topology();
    loop {
        topology.mark_unchanged();
        let Some(known) = control.read(|state| RecordedCopies::of(state, id, epoch, me)) else {
            return;
        };
        log.set_in_sync(known.in_sync.clone());
        let view = observe(&known, &log, started);
        let round = keeper.round(&view);
        for node in &round.join {
            log.join_copy(*node);
        }
        for node in &round.leave {
            log.leave_copy(*node);
        }
        let Some(in_sync) = round.record else {
            if view.is_idle() {
                rest(&log, &mut topology).await;
            }
            tokio::time::sleep(INTERVAL).await;
            continue;
        };
        tracing::info!(shard = %id, ?in_sync, "copies in sync");
        let copies = known.in_runs(&in_sync, me, &view.seen);
        let command = SetInSync { shard: Some(id), epoch: epoch.0, copies };
        log.propose_copies(&in_sync);
        if let Err(error) = Box::pin(control.insist(command::Kind::SetInSync(command))).await {
            tracing::debug!(error = %error, shard = %id, "could not record copies; trying again");
            if matches!(error.kind(), ErrorKind::Config | ErrorKind::Fenced) {
                log.copies_refused(&in_sync);
            }
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Waits until something happens to the copies, or the cluster has decided something.
async fn rest(log: &ShardLog, topology: &mut watch::Receiver<u64>) {
    let interval = if log.tail().progress.ended { ENDED_INTERVAL } else { IDLE_INTERVAL };
    let decided = async {
        tokio::time::sleep(interval).await;
        topology.changed().await
    };
    tokio::select! {
        _ = decided => {}
        () = log.stirred() => {}
    }
}

fn observe(known: &RecordedCopies, log: &ShardLog, started: Instant) -> CopiesView {
    CopiesView {
        now: Instant::now(),
        started,
        joining: log.joining(),
        proposed: log.proposed(),
        copies: known.copies.clone(),
        in_sync: known.in_sync.clone(),
        down: known.down.clone(),
        seen: log.copies(),
        needed: log.needed(),
        appended: log.appended_mark().now(),
    }
}

#[cfg(test)]
mod tests;
