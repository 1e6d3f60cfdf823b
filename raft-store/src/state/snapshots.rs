//! Snapshots after the first: requested, started, paused, canceled.

use tidegate_proto::v1::{
    Outcome, Progress, Scope, Shard, ShardId, SnapshotBegin, SnapshotCancel, SnapshotPause,
    SnapshotStart,
};

use super::State;
use super::outcome::{Verdict, conflict, done, fenced};
use super::shards::{all_of, no_export, no_shard, owns};
use super::sinks::{fill_sinks, stop_filling_sinks};
use crate::keys::Row;

/// The progress of what was captured; `None` before the anchor.
pub(super) fn progress(shard: &Shard) -> Option<&Progress> {
    shard.captured.as_ref().and_then(|at| at.progress.as_ref())
}

/// Whether other shards continue this one, or will once it is split.
pub(super) fn has_ended(shard: &Shard) -> bool {
    shard.splitting || shard.has_ended()
}

/// Requests another snapshot, of all rows, and returns its round. It replaces one that is under
/// way.
pub(super) fn request_snapshot(shard: &mut Shard) -> u32 {
    request(shard, None)
}

/// Sinks that lack rows get them from the next snapshot of all rows.
pub(super) fn request(shard: &mut Shard, scope: Option<Scope>) -> u32 {
    shard.round = shard.round.saturating_add(1);
    shard.canceled = false;
    (shard.sweeps, shard.repeats, shard.lane) = (false, false, false);
    if scope.is_none() {
        fill_sinks(shard);
    }
    shard.scope = scope;
    shard.round
}

/// Has all rows read for a sink that lacks some, by a snapshot that has not started yet if there is
/// one. Returns its round.
pub(super) fn request_for_sink(shard: &mut Shard) -> u32 {
    let begun = progress(shard).is_some_and(|it| it.round >= shard.round);
    match begun || shard.round == 0 || shard.canceled || shard.scope.is_some() || shard.lane {
        true => request_snapshot(shard),
        false => shard.round,
    }
}

/// As [`request_for_sink`], but other sinks get the rows only if they wait for a round themselves.
pub(super) fn request_in_lane(shard: &mut Shard) -> u32 {
    let is_own = shard.lane || !shard.has_rows_to_come();
    let round = request_for_sink(shard);
    shard.lane = is_own;
    round
}

impl State {
    pub(super) fn start_snapshot(&mut self, command: &SnapshotStart) -> Verdict {
        let export_id = command.export_id;
        if !self.exports.contains_key(&export_id) {
            return Err(no_export(export_id));
        }
        let named = command.shards.iter().map(|index| ShardId { export_id, index: *index });
        let mut ids: Vec<ShardId> = named.collect();
        if ids.is_empty() {
            ids = self.shards.range(all_of(export_id)).map(|(id, _)| *id).collect();
        }
        for id in &ids {
            let shard = self.shards.get(id).ok_or_else(|| no_shard(*id))?;
            if shard.anchor.is_none() || shard.has_rows_to_come() {
                return Err(still_running(*id));
            }
        }
        for id in ids {
            let shard = self.shards.get_mut(&id).ok_or_else(|| no_shard(id))?;
            if shard.has_ended() {
                continue;
            }
            request(shard, command.scope.clone());
            self.touch(Row::Shard(id));
        }
        Ok(done())
    }

    pub(super) fn begin_snapshot(&mut self, command: SnapshotBegin) -> Verdict {
        let id = command.shard.unwrap_or_default();
        let shard = self.fenced_shard(id, command.epoch)?;
        if !owns(shard, command.epoch) {
            return Err(fenced(id, shard.epoch));
        }
        if command.round != shard.round || shard.canceled {
            return Err(conflict(format!(
                "shard {id} must be read for snapshot {}, not {}",
                shard.round, command.round
            )));
        }
        shard.chunks = command.chunks;
        shard.rows_estimated = command.rows_estimated;
        (shard.sweeps, shard.repeats) = (command.sweeps, command.repeats);
        self.touch(Row::Shard(id));
        Ok(done())
    }

    pub(super) fn cancel_snapshot(&mut self, command: &SnapshotCancel) -> Verdict {
        let export_id = command.export_id;
        if !self.exports.contains_key(&export_id) {
            return Err(no_export(export_id));
        }
        let running = self.shards_of(export_id).filter(|shard| shard.has_rows_to_come());
        let ids: Vec<ShardId> = running.filter_map(|shard| shard.id).collect();
        if ids.is_empty() {
            return Err(conflict("no snapshot of this export is under way"));
        }
        for id in ids {
            let shard = self.shards.get_mut(&id).ok_or_else(|| no_shard(id))?;
            shard.canceled = true;
            let round = shard.round;
            stop_filling_sinks(shard);
            self.touch(Row::Shard(id));
            self.reopen_gaps(id, round);
        }
        Ok(done())
    }

    pub(super) fn pause_snapshot(&mut self, command: &SnapshotPause) -> Verdict {
        let id = command.export_id;
        let export = self.exports.get_mut(&id).ok_or_else(|| no_export(id))?;
        if export.snapshot_paused != command.paused {
            export.snapshot_paused = command.paused;
            self.touch(Row::Export(id));
        }
        Ok(done())
    }
}

fn still_running(id: ShardId) -> Outcome {
    conflict(format!(
        "a snapshot of shard {id} still has rows to come; wait until it is complete, or cancel it"
    ))
}
