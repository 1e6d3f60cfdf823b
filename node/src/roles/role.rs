//! What this node should run, compared with what it runs. Does no I/O.

use std::collections::BTreeMap;

use tidegate_connectors::error::{Error, ErrorKind, Result};
use tidegate_proto::v1::{ExportState, Rate, Shard, ShardId};
use tidegate_proto::{Epoch, NodeId};
use tidegate_raft_store::State;

/// The job of one actor.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Role {
    /// Captures a shard.
    Reader(ShardId),
    /// Delivers a shard's changes to the sink of this name.
    Writer(ShardId, String),
    /// Keeps a copy of the spool of a shard that another node reads.
    Copy(ShardId),
}

impl Role {
    /// The shard it works on.
    pub(crate) fn shard(&self) -> ShardId {
        match self {
            Self::Reader(shard) | Self::Writer(shard, _) | Self::Copy(shard) => *shard,
        }
    }
}

impl std::fmt::Display for Role {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Reader(shard) => write!(f, "reader {shard}"),
            Self::Writer(shard, sink) => write!(f, "writer {shard} {sink}"),
            Self::Copy(shard) => write!(f, "copy {shard}"),
        }
    }
}

/// The parameters of a role. When they change, the role is stopped and started again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Assignment {
    /// The shard's epoch.
    pub(crate) epoch: Epoch,
    /// The export's version: its file may have changed.
    pub(crate) version: u64,
    /// The limits an operator set for readers.
    pub(crate) rate: Option<Rate>,
    /// The shard is being split: its reader ends it, and its children continue.
    pub(crate) splitting: bool,
    /// The number of the gap that records the last position set by an operator; 0 for none.
    pub(crate) position_set: u64,
    /// The latest round that was requested.
    pub(crate) round: u32,
    /// How many positions of sinks the reader of a restored shard has yet to reach.
    pub(crate) ahead: usize,
    /// What its reader does about that round.
    pub(crate) snapshot: SnapshotGoal,
    /// Its writer only reports what its sink has, and delivers nothing.
    pub(crate) tells: bool,
}

/// What a reader should do about its snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SnapshotGoal {
    /// Continue until it is complete.
    Running,
    /// Capture only the stream: the snapshot or its export is paused.
    Paused,
    /// Drop what is left of it.
    Canceled,
}

impl Assignment {
    /// For a role that depends on nothing but the epoch.
    pub(crate) fn plain(epoch: Epoch) -> Self {
        Self {
            epoch,
            version: 0,
            rate: None,
            splitting: false,
            position_set: 0,
            round: 0,
            ahead: 0,
            snapshot: SnapshotGoal::Running,
            tells: false,
        }
    }
}

/// One step towards what should run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Stop it. Its replacement starts only once it has ended.
    Stop(Role),
    /// Start it.
    Start(Role, Assignment),
}

/// What `node` should run, according to the state.
///
/// The writers of a paused export do not run, unless its reader waits for them to report what their
/// sinks have. A failed shard runs nothing until an operator clears the failure.
pub(crate) fn wanted(state: &State, node: NodeId) -> BTreeMap<Role, Assignment> {
    let mut wanted = BTreeMap::new();
    for shard in state.shards() {
        let id = shard.id.unwrap_or_default();
        let Some(export) = state.export(id.export_id) else { continue };
        if !shard.failure.is_empty() || shard.epoch == 0 {
            continue;
        }
        let paused = export.state() == ExportState::Paused;
        let plain = Assignment::plain(Epoch(shard.epoch));
        let assignment = Assignment { version: export.version, ..plain };
        if shard.reader == node.0 {
            let assignment = Assignment {
                rate: export.rate,
                splitting: shard.splitting,
                position_set: shard.position_set,
                round: shard.round,
                ahead: shard.ahead.len(),
                snapshot: match shard.canceled {
                    true => SnapshotGoal::Canceled,
                    false if paused || export.snapshot_paused => SnapshotGoal::Paused,
                    // Sinks that are ahead would miss the rows.
                    false if !shard.ahead.is_empty() => SnapshotGoal::Paused,
                    false => SnapshotGoal::Running,
                },
                ..assignment
            };
            wanted.insert(Role::Reader(id), assignment);
        } else if shard.reader != 0 && shard.copies.contains(&node.0) {
            // A copy does not depend on the export's file.
            wanted.insert(Role::Copy(id), plain);
        }
        let writers = shard.writers.iter().filter(|(_, at)| **at == node.0);
        for (sink, _) in writers.filter(|(sink, _)| parents_delivered(state, shard, sink)) {
            if !paused || shard.waits_for(sink) {
                wanted.insert(
                    Role::Writer(id, sink.clone()),
                    Assignment { tells: paused || shard.is_ahead(sink), ..assignment },
                );
            }
        }
    }
    wanted
}

/// Whether the sink has everything from the shard's parents, dead letters too: a key's changes must arrive in order.
fn parents_delivered(state: &State, shard: &Shard, sink: &str) -> bool {
    let spec = shard.spec.as_ref();
    spec.into_iter().flat_map(|spec| &spec.parents).all(|parent| {
        let export = shard.id.unwrap_or_default().export_id;
        let named = |it: &&Shard| it.spec.as_ref().is_some_and(|spec| spec.name == *parent);
        state.shards_of(export).find(named).is_none_or(|parent| {
            let delivered = parent.last_delivered(sink);
            parent.captured.as_ref().is_none_or(|at| delivered >= at.sequence)
                && state.letters_of(parent.id.unwrap_or_default()).all(|it| it.sink != sink)
        })
    })
}

/// The steps from `running` to `wanted`. A role whose assignment changed is only stopped here, and
/// started by a later call: two of them never run at once.
pub(crate) fn steps(
    wanted: &BTreeMap<Role, Assignment>,
    running: &BTreeMap<Role, Assignment>,
) -> Vec<Step> {
    let stale = running.iter().filter(|(role, assignment)| wanted.get(*role) != Some(*assignment));
    let missing = wanted.iter().filter(|(role, _)| !running.contains_key(*role));
    let stops = stale.map(|(role, _)| Step::Stop(role.clone()));
    stops.chain(missing.map(|(role, assignment)| Step::Start(role.clone(), *assignment))).collect()
}

/// What to do, given the state and the lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Act {
    /// Nothing yet. This node has not applied its own start, so its state is old, and what it read
    /// then may belong to another node by now.
    Wait,
    /// Stop readers and writers without draining: another node may start them at any moment.
    StopOwners,
    /// Take these steps.
    Steps(Vec<Step>),
}

/// Decides what to do about the `running` roles of this node in its run `run`.
pub(crate) fn act(
    state: &State,
    node: NodeId,
    run: u64,
    lease_held: bool,
    running: &BTreeMap<Role, Assignment>,
) -> Act {
    if state.node(node.0).is_none_or(|it| it.run != run) {
        return Act::Wait;
    }
    if !lease_held {
        return Act::StopOwners;
    }
    Act::Steps(steps(&wanted(state, node), running))
}

/// The shard, or `Fenced` unless `epoch` is current. What is recorded under another owner may refer
/// to another log, although its sequences look alike.
pub(crate) fn under(state: &State, id: ShardId, epoch: Epoch) -> Result<Shard> {
    let fenced = |why: &str| Error::new(ErrorKind::Fenced, why);
    let shard = state.shard(id).ok_or_else(|| fenced("the shard was deleted"))?;
    if shard.epoch != epoch.0 {
        return Err(fenced("the shard has another owner"));
    }
    Ok(shard.clone())
}

/// Whether this node's log of the shard can be deleted: other nodes keep the shard, or it no longer
/// exists.
pub(crate) fn is_stale(state: &State, id: ShardId, node: NodeId) -> bool {
    let Some(shard) = state.shard(id) else { return true };
    let keeps = |nodes: &[u64]| nodes.contains(&node.0);
    shard.reader != node.0
        && !keeps(&shard.copies)
        && !keeps(&shard.in_sync)
        && !shard.in_sync.is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::test_state::Sample;

    const SHARD: ShardId = ShardId { export_id: 1, index: 0 };

    fn assignment(epoch: u64) -> Assignment {
        Assignment { version: 1, ..Assignment::plain(Epoch(epoch)) }
    }

    #[test]
    fn a_role_with_a_new_assignment_is_stopped_before_it_is_started() {
        let role = Role::Reader(SHARD);
        let wanted = BTreeMap::from([(role.clone(), assignment(2))]);
        let running = BTreeMap::from([(role.clone(), assignment(1))]);
        assert_eq!(steps(&wanted, &running), [Step::Stop(role.clone())]);
        assert_eq!(steps(&wanted, &BTreeMap::new()), [Step::Start(role, assignment(2))]);
        assert!(steps(&wanted, &wanted).is_empty());
    }

    #[test]
    fn only_the_owner_of_the_current_epoch_gets_the_shard() {
        let sample = Sample::new(&["a"]);
        let now = sample.state.shard(sample.shard).map_or(0, |shard| shard.epoch);
        let under_epoch = |epoch| under(&sample.state, sample.shard, Epoch(epoch));
        assert_eq!(under_epoch(now).map(|shard| shard.epoch).ok(), Some(now));
        let gone = ShardId { export_id: 99, index: 0 };
        for (other, id) in [(now - 1, sample.shard), (now + 1, sample.shard), (now, gone)] {
            let refused = under(&sample.state, id, Epoch(other)).map_err(|error| error.kind());
            assert_eq!(refused.err(), Some(ErrorKind::Fenced), "{id} under {other}");
        }
    }
}
