//! The state that the cluster agrees on: a pure function of the commands in the log.
//!
//! [`State::apply`] has no errors, clock or I/O. A refusal is an outcome, and the same on every
//! node. Each table has a file of its own, which enforces the rules in the comments of
//! `state.proto`.

mod access;
mod audit;
mod checkpoints;
mod cluster;
mod copies;
mod cuts;
mod erasures;
mod exports;
mod gaps;
mod letters;
mod level;
mod nodes;
mod outcome;
mod restores;
mod rewinds;
mod rows;
mod schemas;
mod shards;
mod sinks;
mod snapshots;
mod subscriptions;
mod verifications;
mod windows;

use std::collections::{BTreeMap, BTreeSet};

use tidegate_proto::v1::command::Kind;
use tidegate_proto::v1::{
    AuditEntry, Cluster, Command, DeadLetter, Erasure, Export, Gap, Grant, ManyOutcomes, Node,
    Outcome, Schema, Shard, ShardId, Subscription, WindowEntry,
};

pub use self::level::LEVEL;
pub use self::windows::Standing;
use crate::keys::Row;
use crate::types::COMMAND_VERSION;

/// The tables, in memory. Borrowed through [`crate::StateHandle::read`].
#[derive(Clone, Debug, Default, PartialEq)]
pub struct State {
    cluster: Option<Cluster>,
    nodes: BTreeMap<u64, Node>,
    exports: BTreeMap<u64, Export>,
    shards: BTreeMap<ShardId, Shard>,
    gaps: BTreeMap<(ShardId, u64), Gap>,
    grants: BTreeMap<u64, Grant>,
    audit: BTreeMap<u64, AuditEntry>,
    /// By export, and numbered from 0 within it.
    schemas: BTreeMap<(u64, u64), Schema>,
    /// By export and number.
    windows: BTreeMap<(u64, u64), WindowEntry>,
    letters: BTreeMap<(ShardId, u64), DeadLetter>,
    /// By export and id.
    subscriptions: BTreeMap<(u64, u64), Subscription>,
    /// By export and number.
    erasures: BTreeMap<(u64, u64), Erasure>,
    /// Rows that differ from those on disk.
    dirty: BTreeSet<Row>,
    /// More than checkpoints changed since this was last reset.
    topology_changed: bool,
}

/// Whether commands of this kind may share a log entry: none of their outcomes is an id that is the
/// entry's index.
#[must_use]
pub fn gathers(kind: &Kind) -> bool {
    matches!(
        kind,
        Kind::Assign(_)
            | Kind::Anchor(_)
            | Kind::Checkpoints(_)
            | Kind::ShardFailed(_)
            | Kind::SetCopies(_)
            | Kind::SetInSync(_)
            | Kind::MoveShard(_)
            | Kind::RecordGap(_)
            | Kind::RepairGap(_)
            | Kind::SnapshotBegin(_)
            | Kind::SetOutOfReach(_)
            | Kind::SinkFailed(_)
            | Kind::SinkRejoin(_)
            | Kind::SinkSetAside(_)
            | Kind::SchemaSeen(_)
            | Kind::WindowCut(_)
            | Kind::WindowPassed(_)
            | Kind::LettersParked(_)
            | Kind::LettersMoved(_)
            | Kind::SubscriptionReport(_)
    )
}

/// A command's index in the log, and when it was proposed.
#[derive(Clone, Copy, Debug)]
struct At {
    index: u64,
    ms: i64,
}

impl State {
    /// Applies the command at `index` of the log to the tables.
    ///
    /// Indexes must rise from call to call: they become ids and versions.
    pub fn apply(&mut self, index: u64, command: Command) -> Outcome {
        let at = At { index, ms: command.proposed_ms };
        let Some(kind) = command.kind else {
            return outcome::invalid("a command must have a kind");
        };
        if let Kind::Audited(audited) = kind {
            return self.apply_audited(at, *audited);
        }
        let Kind::Many(many) = kind else { return self.apply_one(at, kind) };
        let outcomes = many.commands.into_iter().map(|it| self.apply_one_of_many(index, it));
        let outcomes = outcomes.collect();
        outcome::of(outcome::Kind::Many(ManyOutcomes { outcomes }))
    }

    fn apply_one_of_many(&mut self, index: u64, command: Command) -> Outcome {
        let at = At { index, ms: command.proposed_ms };
        match command.kind.filter(gathers) {
            Some(kind) if command.version == COMMAND_VERSION => self.apply_one(at, kind),
            _ => outcome::invalid("a command of this kind needs a log entry of its own"),
        }
    }

    fn apply_one(&mut self, at: At, kind: Kind) -> Outcome {
        let level = level::needed(&kind);
        match self.decide(at, kind) {
            Ok(outcome) => {
                self.raise_level(level);
                outcome
            }
            Err(refusal) => refusal,
        }
    }

    #[expect(clippy::too_many_lines, reason = "one line for each command")]
    fn decide(&mut self, at: At, kind: Kind) -> outcome::Verdict {
        match kind {
            Kind::ClusterCreate(command) => self.create_cluster(at, command),
            Kind::NodeJoin(command) => self.join_node(at, command),
            Kind::NodeUp(command) => self.node_up(at, command),
            Kind::NodeDown(command) => self.node_down(at, command),
            Kind::NodeCordon(command) => self.cordon_node(command),
            Kind::NodePromote(command) => self.promote_node(command),
            Kind::NodeRemove(command) => self.remove_node(command),
            Kind::FinishUpgrade(command) => self.finish_upgrade(&command),
            Kind::ExportPut(command) => self.put_export(at, command),
            Kind::ExportSetState(command) => self.set_export_state(&command),
            Kind::ExportSetRate(command) => self.set_export_rate(&command),
            Kind::ExportDelete(command) => self.delete_export(&command),
            Kind::ShardsDiscovered(command) => self.discover_shards(command),
            Kind::Assign(command) => self.assign(command),
            Kind::Anchor(command) => self.anchor(at, command),
            Kind::Checkpoints(command) => Ok(self.take_checkpoints(at, command)),
            Kind::ShardFailed(command) => self.fail_shard(command),
            Kind::SinkFailed(command) => self.fail_sink(command),
            Kind::SinkRejoin(command) => self.rejoin_sink(at, command),
            Kind::SinkSetAside(command) => self.set_sink_aside(command),
            Kind::SetCopies(command) => self.set_copies(command),
            Kind::SetInSync(command) => self.set_in_sync(&command),
            Kind::MoveShard(command) => self.move_shard(command),
            Kind::SplitShard(command) => self.split_shard(command),
            Kind::SnapshotStart(command) => self.start_snapshot(&command),
            Kind::SnapshotBegin(command) => self.begin_snapshot(command),
            Kind::SnapshotCancel(command) => self.cancel_snapshot(&command),
            Kind::SnapshotPause(command) => self.pause_snapshot(&command),
            Kind::SetPosition(command) => self.set_position(at, command),
            Kind::SetOutOfReach(command) => self.set_out_of_reach(&command),
            Kind::RecordGap(command) => self.record_gap(at, command),
            Kind::RepairGap(command) => self.repair_gap(command),
            Kind::GrantPut(command) => self.put_grant(at, command),
            Kind::GrantRevoke(command) => self.revoke_grant(at, command),
            Kind::AccessRequire(_) => self.require_access(),
            Kind::NodeEncrypts(command) => self.node_encrypts(command),
            Kind::AuditTrim(command) => self.trim_audit(&command),
            Kind::SchemaSeen(command) => self.add_to_schema(at, command),
            Kind::WindowCut(command) => self.open_cut(at, &command),
            Kind::WindowPassed(command) => self.pass_window(at, command),
            Kind::PublishFailed(command) => self.fail_publishing(command),
            Kind::LeaveOut(command) => self.leave_out(at, &command),
            Kind::LettersParked(command) => self.park(at, &command),
            Kind::LettersMoved(command) => self.move_letters(&command),
            Kind::LettersReplay(command) => self.replay_letters(&command),
            Kind::LettersPurge(command) => self.purge_letters(&command),
            Kind::SubscriptionJoin(command) => self.join_subscription(at, command),
            Kind::SubscriptionReport(command) => self.take_report(at, command),
            Kind::SubscriptionReset(command) => self.reset_subscription(&command),
            Kind::SubscriptionDelete(command) => self.delete_subscription(&command),
            Kind::VerifyStart(command) => self.start_verification(at, command),
            Kind::VerifyMove(command) => self.move_verification(&command),
            Kind::VerifyEnd(command) => self.end_verification(at, command),
            Kind::ExportRestore(command) => self.restore_export(at, command),
            Kind::SinksReached(command) => self.reach_sinks(at, &command),
            Kind::RewindStart(command) => self.start_rewind(at, command),
            Kind::RewindCancel(command) => self.cancel_rewind(at, &command),
            Kind::ErasureStart(command) => self.start_erasure(at, command),
            Kind::ErasureStep(command) => self.advance_erasures(at, &command),
            Kind::Many(_) | Kind::Audited(_) => Err(outcome::invalid("commands are not nested")),
        }
    }

    /// The cluster's own row; `None` before it was created.
    #[must_use]
    pub fn cluster(&self) -> Option<&Cluster> {
        self.cluster.as_ref()
    }

    /// All nodes, by id.
    pub fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.nodes.values()
    }

    /// The node with this id.
    #[must_use]
    pub fn node(&self, id: u64) -> Option<&Node> {
        self.nodes.get(&id)
    }

    /// All exports, in the order they were created.
    pub fn exports(&self) -> impl Iterator<Item = &Export> {
        self.exports.values()
    }

    /// The export with this id.
    #[must_use]
    pub fn export(&self, id: u64) -> Option<&Export> {
        self.exports.get(&id)
    }

    /// The export with this name.
    #[must_use]
    pub fn export_named(&self, name: &str) -> Option<&Export> {
        self.exports.values().find(|export| export.name == name)
    }

    /// All shards, by export, in the order they were discovered.
    pub fn shards(&self) -> impl Iterator<Item = &Shard> {
        self.shards.values()
    }

    /// The shards of one export, in the order they were discovered.
    pub fn shards_of(&self, export_id: u64) -> impl Iterator<Item = &Shard> {
        self.shards.range(shards::all_of(export_id)).map(|(_, shard)| shard)
    }

    /// The shard with this id.
    #[must_use]
    pub fn shard(&self, id: ShardId) -> Option<&Shard> {
        self.shards.get(&id)
    }

    /// All recorded losses, by shard, oldest first.
    pub fn gaps(&self) -> impl Iterator<Item = &Gap> {
        self.gaps.values()
    }

    /// The recorded losses of one shard, oldest first.
    pub fn gaps_of(&self, shard: ShardId) -> impl Iterator<Item = &Gap> {
        self.gaps.range((shard, 0)..=(shard, u64::MAX)).map(|(_, gap)| gap)
    }

    /// A row has changed, but only for those who watch progress.
    fn touch_progress(&mut self, row: Row) {
        self.dirty.insert(row);
    }

    /// A row has changed, and loops over the topology must see it.
    fn touch(&mut self, row: Row) {
        self.dirty.insert(row);
        self.topology_changed = true;
    }
}

#[cfg(test)]
mod tests;
