//! Checks of what is committed to the Raft log.

use tidegate_proto::v1::{
    Assign, Checkpoints, Command, GapKind, NodeDown, NodeState, Outcome, RecordGap, ShardId,
    command, outcome,
};
use tidegate_proto::{Epoch, NodeId};

use super::Broken;
use super::world::World;

impl World {
    pub(super) fn before_apply(&mut self, command: &Command) {
        self.checks.before = match &command.kind {
            Some(command::Kind::Assign(assign)) => {
                self.raft.truth.shard(assign.shard.unwrap_or_default()).cloned()
            }
            _ => None,
        };
    }

    pub(super) fn after_apply(&mut self, command: &Command, outcome: &Outcome) {
        let done = matches!(outcome.kind, Some(outcome::Kind::Done(_) | outcome::Kind::Created(_)));
        match &command.kind {
            Some(command::Kind::Assign(assign)) if done => self.after_assign(assign),
            Some(command::Kind::NodeDown(down)) if done => self.after_down(down),
            Some(command::Kind::RecordGap(gap)) if done => self.after_gap(gap),
            Some(command::Kind::Checkpoints(reports)) => self.after_checkpoints(reports),
            _ => {}
        }
    }

    pub(super) fn after_assign(&mut self, assign: &Assign) {
        let id = assign.shard.unwrap_or_default();
        let (Some(before), Some(now)) = (self.checks.before.take(), self.raft.truth.shard(id))
        else {
            return;
        };
        self.checks.assigned += 1;
        let (from, to) = (before.epoch, now.epoch);
        let starts_over = now.anew == now.epoch;
        let could_own = before.in_sync.iter().find(|node| {
            let up = self.raft.truth.node(**node).is_some_and(|it| it.state() == NodeState::Up);
            starts_over
                && !before.torn
                && up
                && self.machine_of(**node).is_some_and(|machine| !self.nodes[machine].gone)
        });
        let could_own = could_own.copied();
        if to != from + 1 {
            self.fail(format!("shard {id}: epoch {from} became {to}"));
        }
        if let Some(node) = could_own {
            self.fail(format!(
                "shard {id}: epoch {to} starts a new log although node {node} is up and in sync"
            ));
        }
    }

    /// A node that is declared down for silence no longer holds its lease.
    pub(super) fn after_down(&mut self, down: &NodeDown) {
        if self.is_broken(Broken::StartBeforeStop) {
            // Other checks must notice what follows from it.
            return;
        }
        let id = NodeId(down.node);
        let Some(machine) = self.machine_of(down.node) else { return };
        let node = &self.nodes[machine];
        let acts = node.alive && node.memory.run == down.run && self.lease_held(machine);
        if acts && !self.checks.refused.contains(&(id, down.run)) {
            self.fail(format!("node {id} is declared down for silence and still holds its lease"));
        }
    }

    /// A loss is recorded only if there was one.
    pub(super) fn after_gap(&mut self, gap: &RecordGap) {
        let Some(gap) = gap.gap.as_ref().filter(|gap| gap.kind() == GapKind::SpoolLost) else {
            return;
        };
        let (id, epoch) = (gap.shard.unwrap_or_default(), Epoch(gap.epoch));
        let shard = self.raft.truth.shard(id);
        // The last epoch that had to start a new log. If it never did, a later one must.
        let (reader, anew) = shard.map_or((0, 0), |shard| (shard.reader, shard.anew));
        let begun = self.checks.owners.contains_key(&(id, Epoch(anew)));
        let due = anew > 0 && (anew == epoch.0 || !begun);
        let torn = self.machine_of(reader).is_some_and(|machine| self.nodes[machine].torn);
        if !torn && !due {
            self.fail(format!(
                "shard {id}: epoch {epoch} started a new log although its reader had all changes"
            ));
        }
    }

    /// Called with the outcome of a node's report, whose checkpoints must all be taken. Only a late
    /// duplicate, whose outcome nobody receives, may go back.
    pub(super) fn check_answer(&mut self, outcome: &Outcome) {
        if let Some(outcome::Kind::Checkpoints(taken)) = &outcome.kind
            && let Some(refused) = taken.refused.first().cloned()
        {
            self.fail(format!("a checkpoint was refused: {refused:?}"));
        }
    }

    /// No delivered checkpoint is ahead of its sink, and no captured one ahead of a copy in sync.
    pub(super) fn after_checkpoints(&mut self, reports: &Checkpoints) {
        for report in &reports.delivered {
            let id = report.shard.unwrap_or_default();
            let known =
                self.raft.truth.shard(id).and_then(|shard| shard.delivered.get(&report.sink));
            let (recorded, sink) = (known.map_or(0, |at| at.sequence), (id, report.sink.clone()));
            let has = self.checks.sinks.get(&sink).map_or(0, |it| it.last.0);
            if recorded > has {
                self.fail(format!(
                    "shard {id}: {recorded} counts as delivered, the sink has {has}"
                ));
            }
        }
        for report in &reports.captured {
            self.check_captured(report.shard.unwrap_or_default());
        }
    }

    /// Every copy in sync has what counts as captured, unless a power cut hit its disk.
    fn check_captured(&mut self, id: ShardId) {
        // A log that starts over in this epoch may not exist yet.
        let shard = self.raft.truth.shard(id).filter(|shard| shard.anew != shard.epoch);
        let Some(shard) = shard else { return };
        let captured = shard.last_captured();
        let lacking = shard.in_sync.iter().find(|node| {
            let Some(machine) = self.machine_of(**node) else { return false };
            let last = self.nodes[machine]
                .disk
                .logs
                .get(&id)
                .map_or(0, |log| log.log_state.head().last().0);
            !self.nodes[machine].torn && last < captured && captured > 0
        });
        if let Some(node) = lacking.copied() {
            self.fail(format!(
                "shard {id}: {captured} counts as captured, node {node} in sync has less"
            ));
        }
    }
}
