//! Which commands all nodes know.
//!
//! A node stops at a command that it does not know. So each node reports up to which level it knows
//! commands, and none above the lowest of these levels is proposed: what is new works once all
//! nodes are upgraded. After such a command was applied, the state depends on it, and a node with a
//! lower level is refused.
//!
//! So that an upgrade can be undone, what the version before the upgrade does not know is used only
//! once an operator has finished the upgrade. A new cluster uses everything from the start.

use tidegate_proto::v1::command::Kind;
use tidegate_proto::v1::{FinishUpgrade, Gap, GapKind, Node, Outcome};

use super::State;
use super::outcome::{Verdict, conflict, done, invalid};
use crate::keys::Row;

/// The highest level this build knows.
pub const LEVEL: u32 = 10;

/// The level at which the audit trail began.
pub(super) const AUDIT: u32 = 5;

/// The level of the first released version, whose clusters do not record what they may use.
const RELEASED: u32 = 3;

/// The level that a node must have to know a command.
#[expect(clippy::too_many_lines, reason = "each command is named, so that a new one must be too")]
pub(super) fn needed(kind: &Kind) -> u32 {
    match kind {
        Kind::NodeUp(_)
        | Kind::NodeDown(_)
        | Kind::NodeCordon(_)
        | Kind::NodeRemove(_)
        | Kind::NodePromote(_)
        | Kind::ExportSetState(_)
        | Kind::ExportDelete(_)
        | Kind::ExportSetRate(_)
        | Kind::ShardsDiscovered(_)
        | Kind::Anchor(_)
        | Kind::Checkpoints(_)
        | Kind::ShardFailed(_)
        | Kind::SetCopies(_)
        | Kind::SetInSync(_)
        | Kind::MoveShard(_)
        | Kind::SplitShard(_)
        | Kind::SnapshotStart(_)
        | Kind::SnapshotCancel(_)
        | Kind::SnapshotPause(_) => 0,
        Kind::ClusterCreate(create) => u32::from(create.secured) * 5,
        Kind::NodeJoin(join) => u32::from(!join.invitation.is_empty()) * 5,
        Kind::GrantPut(_)
        | Kind::GrantRevoke(_)
        | Kind::AccessRequire(_)
        | Kind::NodeEncrypts(_) => 5,
        Kind::Audited(_) => wrapped(kind).map_or(0, needed).max(AUDIT),
        Kind::AuditTrim(_) => AUDIT,
        Kind::SchemaSeen(_) => 6,
        Kind::WindowCut(_) | Kind::WindowPassed(_) | Kind::PublishFailed(_) | Kind::LeaveOut(_) => {
            7
        }
        Kind::LettersParked(_)
        | Kind::LettersMoved(_)
        | Kind::LettersReplay(_)
        | Kind::LettersPurge(_)
        | Kind::SubscriptionJoin(_)
        | Kind::SubscriptionReport(_)
        | Kind::SubscriptionReset(_)
        | Kind::SubscriptionDelete(_) => 8,
        Kind::VerifyStart(start) if start.order.as_ref().is_some_and(|it| it.percent > 0) => 10,
        Kind::SinkRejoin(rejoin) if rejoin.lane => 10,
        Kind::ExportRestore(_)
        | Kind::SinksReached(_)
        | Kind::RewindStart(_)
        | Kind::RewindCancel(_)
        | Kind::ErasureStart(_)
        | Kind::ErasureStep(_) => 10,
        Kind::VerifyStart(_) | Kind::VerifyMove(_) | Kind::VerifyEnd(_) => 9,
        Kind::ExportPut(put) => put.level.max(u32::from(put.parks) * 8),
        // From then on, no node goes back.
        Kind::FinishUpgrade(finish) => finish.level.max(4),
        Kind::SinkFailed(_) | Kind::SinkRejoin(_) | Kind::SinkSetAside(_) => 4,
        Kind::Assign(assign) => u32::from(!assign.rescues.is_empty()),
        Kind::RecordGap(record) => record.gap.as_ref().map_or(0, needed_for_gap),
        Kind::SnapshotBegin(begin) => u32::from(begin.repeats) * 4,
        Kind::RepairGap(repair) => u32::from(repair.by_source) * 3,
        Kind::SetPosition(set) => 1 + u32::from(!set.awaits.is_empty()),
        Kind::SetOutOfReach(_) => 1,
        Kind::Many(many) => {
            let kinds = many.commands.iter().filter_map(|command| command.kind.as_ref());
            kinds.map(needed).max().unwrap_or(0)
        }
    }
}

fn needed_for_gap(gap: &Gap) -> u32 {
    match gap {
        _ if !gap.collection.is_empty() => 5,
        _ if gap.kind > GapKind::Reread.into() => 4,
        _ if gap.kind > GapKind::PositionSet.into() => 3,
        _ => 2 * u32::from(!gap.awaits.is_empty()),
    }
}

/// The command that is to be audited.
fn wrapped(kind: &Kind) -> Option<&Kind> {
    let Kind::Audited(audited) = kind else { return None };
    audited.command.as_ref()?.kind.as_ref()
}

impl State {
    /// Whether a command may be proposed: every node must know it, even if the upgrade is undone.
    /// Call this before it goes into the log.
    ///
    /// # Errors
    ///
    /// A refusal that names the node, or tells how to finish the upgrade.
    pub fn is_known_to_all(&self, kind: &Kind) -> Result<(), Outcome> {
        let needed = needed(kind);
        let behind = |node: &&Node| node.level < needed;
        if let Some(node) = self.nodes.values().find(behind) {
            return Err(conflict(format!(
                "node {} runs a version that does not know this command; upgrade all nodes first",
                node.name
            )));
        }
        let ends_upgrade = matches!(wrapped(kind).unwrap_or(kind), Kind::FinishUpgrade(_));
        if needed > self.finished() && !ends_upgrade {
            return Err(conflict(
                "the version that this cluster was upgraded from does not know this; if no node \
                 will go back to it, run `tidegate cluster finish-upgrade`, then try again",
            ));
        }
        Ok(())
    }

    /// The highest level of commands that may be used. No node goes back to a version that does not
    /// know them.
    #[must_use]
    pub fn finished(&self) -> u32 {
        self.cluster.as_ref().map_or(LEVEL, |cluster| cluster.finished.max(RELEASED))
    }

    pub(super) fn finish_upgrade(&mut self, command: &FinishUpgrade) -> Verdict {
        if let Some(node) = self.nodes.values().find(|node| node.level < command.level) {
            return Err(conflict(format!(
                "node {} runs an older version; upgrade it, or remove it, first",
                node.name
            )));
        }
        let cluster = self.cluster.as_mut().filter(|cluster| cluster.finished < command.level);
        if let Some(cluster) = cluster {
            cluster.finished = command.level;
            self.touch(Row::Cluster);
        }
        Ok(done())
    }

    /// Fails if a node with this level could not apply everything that may be in the log.
    pub(super) fn check_level(&self, level: u32) -> Result<(), Outcome> {
        let used = self.cluster.as_ref().map_or(0, |cluster| cluster.level);
        if level < used {
            return Err(invalid(
                "this node's version is older than what the cluster already uses; start the \
                 version that the other nodes run",
            ));
        }
        Ok(())
    }

    /// A command of this level was applied: from now on, every node must know it.
    pub(super) fn raise_level(&mut self, level: u32) {
        let cluster = self.cluster.as_mut().filter(|cluster| cluster.level < level);
        if let Some(cluster) = cluster {
            cluster.level = level;
            self.touch(Row::Cluster);
        }
    }
}
