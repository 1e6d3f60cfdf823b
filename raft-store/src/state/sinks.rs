//! Sinks that do not get a shard's changes in one sequence from the first on.
//!
//! ```text
//!   log   1 .... had | no longer spooled | after ...... rows of `round` .. until ....
//!         it has                          it gets all of this
//! ```
//!
//! A sink that was added late or set aside continues after what was captured by then, and the
//! shard's rows are read again for it.

use tidegate_proto::v1::{
    Checkpoint, Gap, GapKind, Joined, Outcome, Shard, ShardId, SinkRejoin, SinkSetAside,
};

use super::copies::start_epoch;
use super::outcome::{Verdict, done, not_found};
use super::snapshots::{has_ended, request_for_sink, request_in_lane};
use super::{At, State};
use crate::keys::Row;

/// A sink that lacks changes.
struct IncompleteSink<'a> {
    sink: &'a str,
    has: Checkpoint,
    /// Requests the round whose rows fill it; `None` if none are read again.
    rows: Option<fn(&mut Shard) -> u32>,
}

impl State {
    pub(super) fn rejoin_sink(&mut self, at: At, command: SinkRejoin) -> Verdict {
        let id = command.shard.unwrap_or_default();
        let SinkRejoin { sink, has, lacks, rows, lane, epoch, .. } = command;
        let rows = rows.then_some(if lane { request_in_lane } else { request_for_sink } as _);
        let shard = self.fenced_shard(id, epoch)?;
        if !shard.writers.contains_key(&sink) {
            return Err(not_written(id, &sink));
        }
        let has = has.unwrap_or_default();
        if !lacks {
            shard.joined.remove(&sink);
            let delivered = Checkpoint { epoch: epoch + 1, at_ms: at.ms, ..has };
            shard.delivered.insert(sink, delivered);
            self.begin_next_epoch(id);
            return Ok(done());
        }
        let others = self.successors(id);
        self.join(at, id, IncompleteSink { sink: &sink, has, rows });
        for other in others {
            self.join(at, other, IncompleteSink { sink: &sink, has: Checkpoint::default(), rows });
        }
        Ok(done())
    }

    pub(super) fn set_sink_aside(&mut self, command: SinkSetAside) -> Verdict {
        let id = command.shard.unwrap_or_default();
        let SinkSetAside { sink, reason, epoch, .. } = command;
        let shard = self.fenced_shard(id, epoch)?;
        if !shard.writers.contains_key(&sink) {
            return Err(not_written(id, &sink));
        }
        match (shard.set_aside.contains_key(&sink), reason.is_empty()) {
            (true, true) => drop(shard.set_aside.remove(&sink)),
            (false, false) => drop(shard.set_aside.insert(sink, reason)),
            // The first reason is the one to keep.
            (true, false) | (false, true) => return Ok(done()),
        }
        self.touch(Row::Shard(id));
        Ok(done())
    }

    /// All rows of `round` are captured: the sinks that wait for them are complete once they have
    /// everything captured so far.
    pub(super) fn rows_captured(&mut self, id: ShardId, round: u32) {
        let Some(shard) = self.shards.get_mut(&id).filter(|it| it.scope.is_none()) else { return };
        let upto = shard.last_captured();
        let Shard { joined, delivered, .. } = shard;
        let theirs = joined.iter_mut().filter(|(_, it)| waits_for_rows(it) && it.round <= round);
        for (sink, joined) in theirs {
            let there = delivered.get(sink).map_or(0, |at| at.sequence);
            match there >= upto {
                true => set_complete(joined),
                false => joined.until = upto,
            }
        }
    }

    /// These sinks get more keys than before: rows bring those.
    pub(super) fn fill_widened(&mut self, export_id: u64, sinks: &[String]) {
        let begun = self.shards_of(export_id).filter(|it| it.anchor.is_some() && !has_ended(it));
        for id in Vec::from_iter(begun.filter_map(|it| it.id).filter(|_| !sinks.is_empty())) {
            let Some(shard) = self.shards.get_mut(&id) else { continue };
            for sink in sinks {
                let joined = shard.joined.entry(sink.clone()).or_default();
                (joined.until, joined.lacks) = (0, true);
            }
            fill_in_lane(shard);
            // A writer with the old sample must not take those rows.
            self.begin_next_epoch(id);
        }
    }

    /// Lets a sink continue after what is captured by now.
    fn join(&mut self, at: At, id: ShardId, incomplete: IncompleteSink<'_>) {
        let IncompleteSink { sink, has, rows } = incomplete;
        self.reopen_letters(id, Some(sink));
        let Some(shard) = self.shards.get_mut(&id) else { return };
        let captured = shard.captured.clone().unwrap_or_default();
        // A sink that still waits to be filled lacks what it did before.
        let before = shard.joined.get(sink).filter(|it| it.lacks || it.round != 0);
        let had = before.map_or(0, |it| it.had);
        let had = if had > 0 { had } else { has.sequence };
        let after = captured.sequence;
        // The rows of a shard that has ended are read from its successors.
        let round = rows.filter(|_| !has_ended(shard)).map_or(0, |request| request(shard));
        let joined = Joined { after, had, round, ..Joined::default() };
        shard.joined.insert(sink.to_owned(), joined);
        shard.set_aside.remove(sink);
        shard.sink_failures.remove(sink);
        let delivered = Checkpoint {
            records: has.records,
            bytes: has.bytes,
            kept_until_ms: 0,
            at_ms: at.ms,
            epoch: shard.epoch + 1,
            ..captured
        };
        shard.delivered.insert(sink.to_owned(), delivered);
        self.begin_next_epoch(id);
        if had > 0 && had < after {
            self.record_lack(at, id, missed_changes(sink, had, after, round));
        }
    }

    fn record_lack(&mut self, at: At, id: ShardId, gap: Gap) {
        let Some(shard) = self.shards.get_mut(&id) else { return };
        shard.gaps += 1;
        let (number, epoch) = (shard.gaps, shard.epoch);
        let gap = Gap { shard: Some(id), number, at_ms: at.ms, epoch, ..gap };
        let _: Outcome = self.add_gap(gap);
    }

    /// Starts the next epoch, with the same owners.
    fn begin_next_epoch(&mut self, id: ShardId) {
        let Some(shard) = self.shards.get_mut(&id) else { return };
        // Epoch 0 has no owners.
        if shard.epoch > 0 {
            shard.epoch += 1;
            shard.out_of_reach.clear();
            if shard.moving_to != 0 {
                shard.moving_to = 0;
                let why = "a sink of the shard started over meanwhile; move the shard again";
                why.clone_into(&mut shard.move_given_up);
            }
            start_epoch(shard, &self.nodes);
        }
        self.touch(Row::Shard(id));
    }

    /// The shards that continue this one if it has ended, and those that continue them.
    fn successors(&self, id: ShardId) -> Vec<ShardId> {
        let name = |shard: &Shard| shard.spec.as_ref().map(|spec| spec.name.clone());
        let over = self.shards.get(&id).filter(|shard| has_ended(shard));
        let mut parents: Vec<String> = over.and_then(name).into_iter().collect();
        let mut found = Vec::new();
        while let Some(parent) = parents.pop() {
            let follows = |shard: &&Shard| {
                shard.spec.as_ref().is_some_and(|spec| spec.parents.contains(&parent))
            };
            let next: Vec<_> = self.shards_of(id.export_id).filter(follows).collect();
            parents.extend(next.iter().filter_map(|shard| name(shard)));
            found.extend(next.iter().filter_map(|shard| shard.id));
        }
        found.sort_unstable();
        found.dedup();
        found
    }
}

/// Whether the sink waits for rows.
fn waits_for_rows(joined: &Joined) -> bool {
    joined.round != 0 && joined.until == 0
}

fn set_complete(joined: &mut Joined) {
    *joined = Joined { after: joined.after, ..Joined::default() };
}

/// A snapshot of all rows was requested: it fills the sinks that lack rows.
pub(super) fn fill_sinks(shard: &mut Shard) {
    for joined in shard.joined.values_mut().filter(|it| waits_for_rows(it) || it.lacks) {
        (joined.round, joined.lacks) = (shard.round, false);
    }
}

/// Has all rows read for the sinks that lack some.
pub(super) fn fill_in_lane(shard: &mut Shard) {
    request_in_lane(shard);
    fill_sinks(shard);
}

/// The snapshot under way was canceled: the sinks that waited for it lack rows.
pub(super) fn stop_filling_sinks(shard: &mut Shard) {
    for joined in shard.joined.values_mut().filter(|it| waits_for_rows(it)) {
        (joined.round, joined.lacks) = (0, true);
    }
}

/// An operator lets sinks that were set aside before they were filled try again.
pub(super) fn retry_filling(shard: &mut Shard) {
    let Shard { joined, set_aside, .. } = shard;
    for (_, joined) in joined.iter_mut().filter(|(sink, _)| set_aside.contains_key(*sink)) {
        if joined.round != 0 {
            (joined.round, joined.until, joined.lacks) = (0, 0, true);
        }
    }
}

/// A sink has advanced; true if it now has everything it lacked.
pub(super) fn complete_sink(shard: &mut Shard, sink: Option<&str>) -> bool {
    let Some(sink) = sink else { return false };
    let there = shard.last_delivered(sink);
    let joined = shard.joined.get_mut(sink).filter(|it| it.until != 0 && it.until <= there);
    joined.map(set_complete).is_some()
}

/// The changes behind `after` up to `upto` that a sink did not get. If `round` is 0, no rows are
/// read again for it.
fn missed_changes(sink: &str, after: u64, upto: u64, round: u32) -> Gap {
    let repair = match round {
        0 => "no rows are read again: the export's file accepts this, or the shard has ended",
        _ => "",
    };
    Gap {
        kind: GapKind::SinkLacks.into(),
        after,
        upto,
        detail: format!(
            "sink {sink} did not get these changes: they were no longer spooled when it asked \
             for them"
        ),
        repair: repair.to_owned(),
        round,
        ..Gap::default()
    }
}

fn not_written(id: ShardId, sink: &str) -> Outcome {
    not_found(format!("shard {id} has no writer for sink {sink:?}"))
}
