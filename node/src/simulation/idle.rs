//! Checks ten times a second that each shard has an owner, and whether the cluster is idle.

use std::collections::{BTreeMap, BTreeSet};

use tidegate_proto::v1::{NodeState, Shard, ShardId};
use tidegate_proto::{Epoch, NodeId};

use super::event::{Event, MS, Machine, Micros};
use super::world::World;
use crate::roles::role::Role;

const INTERVAL: Micros = 100 * MS;
/// How long a shard may be without an owner while one of its copies in sync can be reached and
/// nothing breaks.
const OWNERLESS_MAX: Micros = 8_000 * MS;
/// After this long without a change, the cluster is idle.
const IDLE_AFTER: Micros = 3_000 * MS;
/// How many assignments of one shard a single fault may cause.
const ASSIGNED_MAX: u64 = 4;

/// What is watched over time.
#[derive(Debug, Default)]
pub(super) struct Watch {
    ownerless: BTreeMap<ShardId, Micros>,
    idle_since: Option<(Micros, u64)>,
    pub(super) longest_ownerless: Micros,
}

impl World {
    pub(super) fn observe(&mut self) {
        self.push(INTERVAL, Event::Observe);
        self.watch_owners();
        if self.now.is_multiple_of(1_000 * MS) {
            self.remove_leaving();
            if self.now > self.scenario.heal_at {
                self.start_all();
                self.restore();
            }
        }
        self.watch_idle();
    }

    fn watch_owners(&mut self) {
        for id in self.shard_ids() {
            let Some(shard) = self.raft.truth.shard(id) else { continue };
            let could = shard.in_sync.iter().any(|node| self.is_ready(*node));
            // A node that stops hands over its shards one by one, and the last one takes as long as
            // its sink does.
            let stops = self.machine_of(shard.reader).is_some_and(|machine| {
                self.nodes[machine].runs() && self.nodes[machine].memory.closing
            });
            if !could || stops || self.owner(shard).is_some() {
                self.watch.ownerless.remove(&id);
                continue;
            }
            let since = *self.watch.ownerless.entry(id).or_insert(self.now);
            let lasted = self.now - since.max(self.last_fault);
            self.watch.longest_ownerless = self.watch.longest_ownerless.max(lasted);
            if lasted > OWNERLESS_MAX {
                self.fail(format!("shard {id}: no owner for {} ms", lasted / MS));
            }
        }
    }

    /// Whether the node could capture: it is up, in this run, and follows a leader.
    fn is_ready(&self, id: u64) -> bool {
        let Some(machine) = self.machine_of(id) else { return false };
        let (node, known) = (&self.nodes[machine], self.raft.truth.node(id));
        let known =
            known.is_some_and(|it| it.state() == NodeState::Up && it.run == node.memory.run);
        known && node.runs() && !node.torn && self.could_follow(machine)
    }

    /// Who captures the shard right now.
    fn owner(&self, shard: &Shard) -> Option<Machine> {
        let machine = self.machine_of(shard.reader)?;
        let (node, id) = (&self.nodes[machine], shard.id.unwrap_or_default());
        let log = node.disk.logs.get(&id)?;
        let owns = log.log_state.owned_under(Epoch(shard.epoch));
        let runs = node.memory.actors.contains_key(&Role::Reader(id));
        (node.runs() && self.lease_held(machine) && owns && runs).then_some(machine)
    }

    fn watch_idle(&mut self) {
        if self.now < self.scenario.heal_at + 3_000 * MS || self.busy_with().is_some() {
            self.watch.idle_since = None;
            return;
        }
        let assigned = self.checks.assigned;
        let (since, then) = *self.watch.idle_since.get_or_insert((self.now, assigned));
        if then != assigned {
            self.watch.idle_since = None;
        } else if self.now - since > IDLE_AFTER {
            self.end();
        }
    }

    fn end(&mut self) {
        self.idle = true;
        let most = u64::from(self.scenario.shards) * (2 + ASSIGNED_MAX * self.checks.faults);
        let assigned = self.checks.assigned;
        if assigned > most {
            self.fail(format!("{assigned} assignments, at most {most} expected"));
        }
    }

    pub(super) fn why_not_idle(&self) -> String {
        self.busy_with().unwrap_or_else(|| "shards are still being assigned".to_owned())
    }

    /// What keeps the cluster from being idle.
    fn busy_with(&self) -> Option<String> {
        if let Some(id) = self.leaving.front() {
            return Some(format!("node {id} is not removed yet"));
        }
        let may =
            |node: &&tidegate_proto::v1::Node| node.state() == NodeState::Up && !node.cordoned;
        let up = self.raft.truth.nodes().filter(may).count();
        let here = self.nodes.iter().filter(|node| !node.gone).count();
        if up != here {
            return Some(format!("{up} nodes of {here} are up"));
        }
        self.raft.truth.shards().find_map(|shard| self.shard_busy_with(shard, here))
    }

    /// How many regions need a copy: the reader's, and those of the writers.
    fn regions_of(&self, shard: &Shard) -> usize {
        let workers = shard.writers.values().chain([&shard.reader]);
        let regions = workers.filter_map(|id| Some(&self.raft.truth.node(*id)?.region));
        regions.collect::<BTreeSet<_>>().len()
    }

    fn shard_busy_with(&self, shard: &Shard, here: usize) -> Option<String> {
        let id = shard.id.unwrap_or_default();
        let Some(owner) = self.owner(shard) else {
            return Some(format!("shard {id} has no owner"));
        };
        let wanted = self.scenario.copies.min(here).max(self.regions_of(shard));
        if shard.in_sync.len() != wanted || shard.copies.len() != wanted {
            let (copies, in_sync) = (&shard.copies, &shard.in_sync);
            return Some(format!(
                "shard {id}: copies {copies:?}, {in_sync:?} in sync; there must be {wanted}"
            ));
        }
        let all = self.sources.get(&id)?.end(self.now);
        for sink in 0..self.scenario.sinks {
            let name = format!("s{sink}");
            let has = self.checks.delivered(&(id, name.clone()));
            if has != all {
                return Some(format!("shard {id}, sink {name}: has {has:?} of {all:?}"));
            }
            let delivered = shard.last_delivered(&name);
            let last = self.nodes[owner].disk.logs.get(&id)?.log_state.head().last().0;
            let captured = shard.last_captured();
            if delivered != last || captured != last {
                return Some(format!(
                    "shard {id}: the log ends at {last}, captured {captured}, {name} {delivered}"
                ));
            }
        }
        (self.nodes[owner].id == NodeId(0)).then(|| "node 0".to_owned())
    }
}
