//! Checkpoints, proposed together at each tick; group commits and retention of the spool.

use std::time::Duration;

use rand::Rng as _;
use tidegate_proto::v1::{ShardId, command};

use super::event::{Answer, MS, Machine, Micros, Timer};
use super::node::Purpose;
use super::spool::{Log, Unsynced};
use super::world::World;
use crate::cluster::outcome::done;
use crate::log::checkpoint::pending::Report;
use crate::log::checkpoint::ticker::recorded;
use crate::log::spool::retention::{INTERVAL, Mark};
use crate::log::spool::{Keep, not_needed};

/// The first and the longest wait between attempts of a tick, as in `log/checkpoint/ticker.rs`.
const RETRY: (Micros, Micros) = (20 * MS, 1_000 * MS);
/// How long delivered changes are kept.
const RETAINED: Duration = Duration::from_secs(6);
/// The share of retention runs at which the disk is short of space.
const SHORT: f64 = 0.3;

impl World {
    pub(super) fn captured(&mut self, machine: Machine, id: ShardId, report: Report) {
        self.nodes[machine].memory.pending.capture(id, report);
        self.tick_soon(machine);
    }

    pub(super) fn delivered(&mut self, machine: Machine, id: ShardId, sink: &str, report: Report) {
        self.nodes[machine].memory.pending.deliver(id, sink, report);
        self.tick_soon(machine);
    }

    fn tick_soon(&mut self, machine: Machine) {
        let memory = &mut self.nodes[machine].memory;
        if memory.proposed.is_none() && !std::mem::replace(&mut memory.tick_due, true) {
            self.timer(machine, self.times.tick_ms * MS, Timer::Tick);
        }
    }

    /// Proposes the checkpoints that are pending, or repeats a proposal that was not answered.
    pub(super) fn tick(&mut self, machine: Machine) {
        let (id, at_ms) = (self.nodes[machine].id, i64::try_from(self.now / MS).unwrap());
        let memory = &mut self.nodes[machine].memory;
        memory.tick_due = false;
        if memory.proposed.is_none() {
            memory.tick_wait = RETRY.0;
            memory.proposed = memory.pending.take(id, at_ms);
        }
        if let Some(command) = memory.proposed.clone() {
            self.propose(machine, command::Kind::Checkpoints(command), Purpose::Tick);
        }
    }

    pub(super) fn on_tick_answer(&mut self, machine: Machine, answer: Answer) {
        let memory = &mut self.nodes[machine].memory;
        let Ok(outcome) = answer.and_then(|it| done(it).map_err(|error| error.kind())) else {
            let wait = memory.tick_wait;
            memory.tick_wait = (wait * 2).min(RETRY.1);
            self.timer(machine, wait, Timer::Tick);
            return;
        };
        let Some(command) = memory.proposed.take() else { return };
        self.check_answer(&outcome);
        for (shard, upto) in recorded(&command, &outcome) {
            if let Some(log) = self.nodes[machine].disk.logs.get_mut(&shard) {
                log.log_state.set_stable(upto);
                self.log_changed(machine, shard);
            }
        }
        if self.nodes[machine].memory.closing {
            self.flush_and_exit(machine);
        } else {
            self.tick_soon(machine);
        }
    }

    /// Must follow every change to a log: reports and sends what that has made possible.
    pub(super) fn log_changed(&mut self, machine: Machine, shard: ShardId) {
        self.report_captured(machine, shard);
        self.pump_all(machine, shard);
        let node = &mut self.nodes[machine];
        let unsynced = |log: &Log| log.log_state.unsynced().is_some();
        if !node.memory.syncing && node.disk.logs.get(&shard).is_some_and(unsynced) {
            self.sync(machine);
        }
    }

    /// Starts a group commit of all logs of a node.
    fn sync(&mut self, machine: Machine) {
        let logs = &mut self.nodes[machine].disk.logs;
        let unsynced = logs.iter().filter_map(|(shard, log)| log.unsynced(*shard)).collect();
        self.nodes[machine].memory.syncing = true;
        let delay = self.rng.random_range(MS..6 * MS);
        self.timer(machine, delay, Timer::Synced(unsynced));
    }

    pub(super) fn on_synced(&mut self, machine: Machine, logs: Vec<Unsynced>) {
        self.nodes[machine].memory.syncing = false;
        for synced in logs {
            if let Some(log) = self.nodes[machine].disk.logs.get_mut(&synced.shard) {
                log.set_synced(&synced);
                self.log_changed(machine, synced.shard);
            }
        }
    }

    /// Removes what is delivered and old; while the disk is short of space, everything delivered,
    /// even if a copy that is catching up still needs it.
    pub(super) fn retain(&mut self, machine: Machine) {
        let interval = u64::try_from(INTERVAL.as_micros()).unwrap();
        self.timer(machine, interval, Timer::Retain);
        let now = self.instant(machine);
        let is_short = self.rng.random_bool(SHORT);
        let age = if is_short { Duration::ZERO } else { RETAINED };
        let disk = &mut self.nodes[machine].disk;
        for (id, log) in &mut disk.logs {
            let Some(shard) = disk.state.shard(*id) else { continue };
            let Some(export) = disk.state.export(id.export_id) else { continue };
            let (delivered, bytes, deletes) = (not_needed(shard, export), u64::MAX, None);
            let keep = Keep { delivered, age, bytes, deletes };
            let next = log.log_state.head().next;
            log.marks.note(Mark { at: now, next, bytes: 0 });
            if let Some(upto) = log.marks.cut(&keep, now) {
                log.cut_front(upto.min(log.log_state.marks().stable));
            }
        }
    }
}
