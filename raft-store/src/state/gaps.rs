//! The table of recorded losses.

use tidegate_proto::v1::{
    Gap, GapKind, GapPolicy, Outcome, RecordGap, RepairGap, Scope, SetPosition, Shard, ShardId,
};

use super::outcome::{Verdict, conflict, created, done, exists, invalid, not_found};
use super::shards::no_shard;
use super::snapshots::{has_ended, request, request_snapshot};
use super::{At, State};
use crate::keys::Row;

/// What remains to do if it is unknown what a sink had to delete.
const STAYS: &str = "meanwhile may still be at this sink: delete it there, or move the sink to \
                     another place, which is filled from scratch";
/// Repaired gaps of single collections that a shard keeps. Some applications drop one every minute.
pub(super) const REPAIRED_MAX: usize = 1000;

impl State {
    /// Returns the gap's number; numbers start at 1 in each shard.
    pub(super) fn record_gap(&mut self, at: At, command: RecordGap) -> Verdict {
        let policy = command.policy();
        let mut gap = command.gap.ok_or_else(|| invalid("the command has no gap"))?;
        if gap.kind() == GapKind::Unspecified {
            return Err(invalid("a gap must have a kind"));
        }
        let id = gap.shard.unwrap_or_default();
        self.fenced_shard(id, gap.epoch)?;
        if let Some(known) = self.gaps_of(id).find(|known| is_repeat(known, &gap)) {
            return Err(exists(format!("gap {} of shard {id} records this already", known.number)));
        }
        if gap.at_ms == 0 {
            gap.at_ms = at.ms;
        }
        let shard = self.fenced_shard(id, gap.epoch)?;
        shard.gaps += 1;
        gap.number = shard.gaps;
        match policy {
            GapPolicy::Resnapshot => read_again(shard, &mut gap),
            GapPolicy::Accept => "accepted by the export's file".clone_into(&mut gap.repair),
            GapPolicy::Pause | GapPolicy::Unspecified => {}
        }
        self.forget_repaired(id);
        Ok(self.add_gap(gap))
    }

    fn forget_repaired(&mut self, id: ShardId) {
        let repaired =
            self.gaps_of(id).filter(|gap| !gap.collection.is_empty() && !gap.repair.is_empty());
        let numbers: Vec<_> = repaired.map(|gap| gap.number).collect();
        for number in numbers.into_iter().rev().skip(REPAIRED_MAX) {
            self.gaps.remove(&(id, number));
            self.touch(Row::Gap(id, number));
        }
    }

    /// Returns the number of the gap that records it, also for a repeat. A shard that has stopped
    /// continues.
    pub(super) fn set_position(&mut self, at: At, command: SetPosition) -> Verdict {
        let SetPosition { shard, replaces, position, reason, repair, awaits } = command;
        let id = shard.unwrap_or_default();
        let shard = self.shards.get(&id).ok_or_else(|| no_shard(id))?;
        let last = shard.position_set;
        if last != replaces {
            let same = |gap: &Gap| gap.position == position && gap.detail == reason;
            return match self.gaps.get(&(id, last)).is_some_and(same) {
                true => Ok(created(last)),
                false => Err(conflict(format!(
                    "the position of shard {id} was set by another command, see its gap {last}; \
                     check that, then set the position again"
                ))),
            };
        }
        has_position(shard)?;
        if position.is_empty() {
            return Err(invalid("a position must not be empty"));
        }
        let captured = shard.captured.clone().unwrap_or_default();
        let shard = self.shards.get_mut(&id).ok_or_else(|| no_shard(id))?;
        shard.gaps += 1;
        shard.position_set = shard.gaps;
        shard.failure.clear();
        let repaired = !repair.is_empty() || !awaits.is_empty();
        let round = if repaired { 0 } else { request_snapshot(shard) };
        let gap = Gap {
            shard: Some(id),
            number: shard.gaps,
            kind: GapKind::PositionSet.into(),
            after: captured.sequence,
            upto: captured.sequence,
            detail: reason,
            at_ms: at.ms,
            repair,
            awaits,
            epoch: shard.epoch,
            progress: captured.progress,
            round,
            position,
            ..Gap::default()
        };
        Ok(self.add_gap(gap))
    }

    /// Adds a gap under the number it has, and returns that.
    pub(super) fn add_gap(&mut self, gap: Gap) -> Outcome {
        let (id, number) = (gap.shard.unwrap_or_default(), gap.number);
        if gap.kind() == GapKind::SpoolLost {
            self.reopen_letters(id, None);
        }
        self.gaps.insert((id, number), gap);
        self.touch(Row::Shard(id));
        self.touch(Row::Gap(id, number));
        created(number)
    }

    pub(super) fn repair_gap(&mut self, command: RepairGap) -> Verdict {
        let (id, number) = (command.shard.unwrap_or_default(), command.number);
        let RepairGap { repair, by_source, .. } = command;
        let gap = self.gaps.get_mut(&(id, number));
        let gap = gap.ok_or_else(|| not_found(format!("shard {id} has no gap {number}")))?;
        if !gap.repair.is_empty() {
            return Err(conflict(format!(
                "gap {number} of shard {id} is repaired: {}",
                gap.repair
            )));
        }
        if gap.round != 0 && repair.is_empty() {
            let round = gap.round;
            let why = format!("gap {number} of shard {id} is being repaired by snapshot {round}");
            return Err(conflict(why));
        }
        let shard = self.shards.get_mut(&id).ok_or_else(|| no_shard(id))?;
        match repair {
            nothing if nothing.is_empty() => read_again(shard, gap),
            repair => gap.repair = repair,
        }
        if !by_source {
            shard.failure.clear();
        }
        self.touch(Row::Shard(id));
        self.touch(Row::Gap(id, number));
        Ok(done())
    }

    /// The shard's rows were read again in `round`. That repairs the gaps that waited for it: one
    /// for all rows never waits for a round with a scope. Then the next queued gap has its turn.
    pub(super) fn close_gaps(&mut self, id: ShardId, round: u32) {
        let Some(shard) = self.shards.get(&id) else { return };
        let scope = shard.scope.clone();
        let (swept, repeated) = (shard.sweeps, shard.sweeps || shard.repeats);
        self.update_waiting(id, round, |gap| {
            let rows = match &scope {
                None => "all rows",
                Some(_) if gap.round == round => "the collection's rows",
                Some(_) => return,
            };
            let gone = match (gap.kind() == GapKind::SinkLacks, repeated, swept) {
                (true, true, _) => "was deleted there",
                (true, false, _) => STAYS,
                (false, _, true) => "was deleted",
                (false, _, false) => "may still be at sinks",
            };
            gap.repair =
                format!("{rows} were read again, by snapshot {round}; what was gone {gone}");
        });
        self.read_queued(id);
    }

    /// Has the collection of the oldest queued gap read again, for all that are queued for it.
    fn read_queued(&mut self, id: ShardId) {
        let Some(shard) = self.shards.get_mut(&id).filter(|it| !it.has_rows_to_come()) else {
            return;
        };
        let gaps = self.gaps.range_mut((id, 0)..=(id, u64::MAX)).map(|(_, gap)| gap);
        let mut queued = gaps.filter(|gap| gap.queued && gap.repair.is_empty());
        let Some(first) = queued.next() else { return };
        read_again(shard, first);
        let mut rows = vec![Row::Shard(id), Row::Gap(id, first.number)];
        for gap in queued.filter(|gap| gap.collection == first.collection) {
            (gap.queued, gap.round) = (false, first.round);
            rows.push(Row::Gap(id, gap.number));
        }
        for row in rows {
            self.touch(row);
        }
    }

    /// `round` will not repair the gaps that wait for it: its own, and those of earlier rounds that
    /// it replaced. Those that are queued behind it are open again, too.
    pub(super) fn reopen_gaps(&mut self, id: ShardId, round: u32) {
        self.update_waiting(id, round, |gap| gap.round = 0);
        let queued = self.gaps_of(id).filter(|gap| gap.queued);
        for gap in Vec::from_iter(queued.cloned()) {
            self.add_gap(Gap { queued: false, ..gap });
        }
    }

    /// Updates the open gaps that wait for `round` or an earlier one.
    fn update_waiting(&mut self, id: ShardId, round: u32, update: impl Fn(&mut Gap)) {
        let mut updated = Vec::new();
        for ((_, number), gap) in self.gaps.range_mut((id, 0)..=(id, u64::MAX)) {
            if gap.repair.is_empty() && gap.round != 0 && gap.round <= round {
                update(gap);
                updated.push(*number);
            }
        }
        for number in updated {
            self.touch(Row::Gap(id, number));
        }
    }
}

/// Requests the rows that repair `gap`. One collection is no reason to start a snapshot over: its gap
/// is queued if one is under way.
fn read_again(shard: &mut Shard, gap: &mut Gap) {
    let collection = Some(gap.collection.clone()).filter(|name| !name.is_empty());
    gap.queued = collection.is_some() && shard.has_rows_to_come();
    if !gap.queued {
        gap.round =
            request(shard, collection.map(|it| Scope { collection: it, ..Scope::default() }));
    }
}

/// Fails unless the shard's stream has a position that may be changed.
fn has_position(shard: &Shard) -> Result<(), Outcome> {
    let id = shard.id.unwrap_or_default();
    if shard.anchor.is_none() {
        return Err(conflict(format!("shard {id} has not started, and has no position yet")));
    }
    if shard.has_rows_to_come() {
        return Err(conflict(format!(
            "a snapshot of shard {id} still has rows to come, which are merged with its stream; \
             wait until it is complete, or cancel it"
        )));
    }
    if has_ended(shard) {
        return Err(conflict(format!(
            "shard {id} has ended; set the positions of those that continue it"
        )));
    }
    Ok(())
}

/// Whether it is the same loss. A loss at the source is found again by each reader that starts
/// before it, under its own epoch; a spool is lost once.
fn is_repeat(known: &Gap, gap: &Gap) -> bool {
    if gap.kind() == GapKind::SpoolLost {
        return *known == Gap { number: known.number, at_ms: known.at_ms, ..gap.clone() };
    }
    (known.kind, &known.detail) == (gap.kind, &gap.detail)
}
