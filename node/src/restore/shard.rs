//! Decides where one shard continues, from its row in a backup and from what its sinks have. Does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use tidegate_connectors::error::Result;
use tidegate_connectors::sinks::Committed;
use tidegate_proto::Epoch;
use tidegate_proto::v1::{Ahead, Checkpoint, Gap, Joined, Progress, Rewound, Shard, SnapshotState};

use super::place::place;
use crate::capture::restart::{anchored, record_of};
use crate::clock;
use crate::config::SnapshotMode;
use crate::roles::exports::Job;

/// Between the last sequence that is known and the new log. Subscribers may have seen more than any sink has.
const SKIPPED: u64 = 1 << 32;

pub(super) struct Restart<'a> {
    pub(super) job: &'a Job,
    pub(super) epoch: u64,
    /// Of the sinks that can tell.
    pub(super) committed: BTreeMap<String, Option<Committed>>,
    /// The sinks that lack changes of its ancestors; afterwards, also of it if it has ended.
    pub(super) lacking: BTreeSet<String>,
    pub(super) warnings: &'a mut BTreeSet<String>,
}

/// Sinks at one position of the source, and how far the one with the fewest rows is.
struct Group {
    sinks: Vec<String>,
    at: Checkpoint,
}

impl Restart<'_> {
    /// Returns the gap that records the lost spool, if there was one.
    pub(super) fn apply(&mut self, shard: &mut Shard) -> Result<Option<Gap>> {
        let before = shard.clone();
        release(shard, self.epoch);
        let has_begun = before.anchor.is_some() || self.committed.values().any(Option::is_some);
        if before.has_ended() {
            return self.pass_ended(shard).map(|()| None);
        }
        if !has_begun {
            let lacks = Joined { lacks: true, ..Joined::default() };
            shard.joined.extend(self.lacking.iter().map(|sink| (sink.clone(), lacks)));
            return Ok(None);
        }
        let sinks = self.job.spec.sinks()?.into_iter().map(|it| it.name);
        let wants_rows = self.job.spec.snapshot.mode == SnapshotMode::Initial;
        let places = Vec::from_iter(sinks.map(|sink| {
            let place = place(&before, &sink, &self.committed, wants_rows);
            (place.filter(|_| !self.lacking.contains(&sink)), sink)
        }));
        let groups = self.groups(&places)?;
        let captured = before.captured.clone().unwrap_or_default();
        let first =
            groups.first().map_or_else(|| anchored(captured.clone(), &before), |it| it.at.clone());
        let (after, progress) = (first.sequence, progress_of(&first));
        let start = self.start(&captured, progress.clone());
        let (upto, epoch) = (start.sequence, self.epoch);
        for (place, sink) in &places {
            let said = self.committed.get(sink).and_then(Option::as_ref);
            let recorded = before.delivered.get(sink).cloned().unwrap_or_default();
            let records = said.map_or(recorded.records, |it| it.records);
            shard.delivered.insert(
                sink.clone(),
                Checkpoint { records, bytes: recorded.bytes, ..start.clone() },
            );
            shard.joined.insert(
                sink.clone(),
                Joined { after: upto, lacks: place.is_none(), ..Joined::default() },
            );
        }
        let ahead =
            |it: &Group| Ahead { position: progress_of(&it.at).stream, sinks: it.sinks.clone() };
        shard.ahead = groups.iter().skip(1).map(ahead).collect();
        (shard.restored, shard.captured) = (upto, Some(start));
        shard.anchor.get_or_insert_with(|| Progress {
            stream: progress.stream.clone(),
            ..Progress::default()
        });
        let all = Vec::from_iter(
            places.iter().filter_map(|(place, _)| place.as_ref()?.progress.as_ref()),
        );
        continue_rounds(shard, &before, &progress, &all);
        self.warn(shard, &places);
        // Gaps that were recorded after the backup are forgotten, but not their numbers.
        let numbers = all.iter().flat_map(|it| it.marked.iter().chain([&it.position_set]));
        shard.gaps = numbers.copied().fold(shard.gaps, u64::max) + 1;
        let gap = record_of(shard, Epoch(epoch), Rewound { after, upto }, &progress);
        Ok(Some(Gap {
            number: shard.gaps,
            detail: "the export was restored from a backup".to_owned(),
            ..gap
        }))
    }

    /// A shard that has ended gets no new log: a sink without all of it is filled by its children.
    fn pass_ended(&mut self, shard: &mut Shard) -> Result<()> {
        let end = shard.captured.clone().unwrap_or_default();
        for sink in self.job.spec.sinks()?.into_iter().map(|it| it.name) {
            let said = self.committed.get(&sink).and_then(Option::as_ref).map(|it| it.sequence.0);
            let has_skipped = shard.joined.get(&sink).is_some_and(|it| it.after >= end.sequence);
            let has =
                if self.committed.contains_key(&sink) { said.unwrap_or(0) } else { end.sequence };
            if has < end.sequence {
                shard
                    .joined
                    .insert(sink.clone(), Joined { after: end.sequence, ..Joined::default() });
                self.lacking.extend((!has_skipped).then(|| sink.clone()));
            }
            shard.delivered.insert(sink, end.clone());
        }
        Ok(())
    }

    /// Where the new log begins.
    fn start(&self, captured: &Checkpoint, progress: Progress) -> Checkpoint {
        let said = self.committed.values().flatten();
        let upto = said.clone().map(|it| it.sequence.0).fold(captured.sequence, u64::max) + SKIPPED;
        let records = said.map(|it| it.records).fold(captured.records, u64::max);
        let bytes =
            records.saturating_mul(captured.bytes.checked_div(captured.records).unwrap_or(0));
        let (epoch, at_ms) = (self.epoch, clock::now_ms());
        Checkpoint {
            sequence: upto,
            progress: Some(progress),
            records,
            bytes,
            epoch,
            at_ms,
            ..Checkpoint::default()
        }
    }

    /// In the order of the source; only one if that cannot be told.
    fn groups(&mut self, places: &[(Option<Checkpoint>, String)]) -> Result<Vec<Group>> {
        let mut all = Vec::new();
        for (at, sink) in places.iter().filter_map(|(at, sink)| Some((at.clone()?, sink))) {
            all.push((self.job.transforms.unseal(&progress_of(&at).stream)?, at, sink));
        }
        let has_reached =
            |a: &[u8], b: &[u8]| self.job.source.has_reached(a, b).or((a == b).then_some(true));
        let compares =
            |a: &[u8], b: &[u8]| has_reached(a, b) == Some(true) || has_reached(b, a) == Some(true);
        let is_ordered = all.iter().all(|a| all.iter().all(|b| compares(&a.0, &b.0)));
        let rank = |a: &[u8]| {
            all.iter().filter(|b| is_ordered && has_reached(a, &b.0) == Some(true)).count()
        };
        let mut ranked =
            Vec::from_iter(all.iter().map(|(position, at, sink)| (rank(position), at, *sink)));
        ranked.sort_by_key(|(rank, at, _)| (*rank, at.sequence));
        let groups = ranked.chunk_by(|a, b| a.0 == b.0).map(|same| Group {
            sinks: same.iter().map(|it| it.2.clone()).collect(),
            at: same[0].1.clone(),
        });
        if !is_ordered {
            let why = "its sinks are at positions of the source that cannot be compared: those that were \
                       further get some changes again";
            self.warnings.insert(why.to_owned());
        }
        Ok(groups.collect())
    }

    fn warn(&mut self, shard: &Shard, places: &[(Option<Checkpoint>, String)]) {
        let export = &self.job.name;
        for (place, sink) in places {
            let has_rows = self.committed.get(sink).is_some_and(Option::is_some);
            if has_rows && (place.is_none() || shard.has_rows_to_come()) {
                self.warnings.insert(format!(
                    "sink {sink} was lost during a snapshot, and may get rows again; afterwards, run `tidegate \
                     verify {export} --repair`"
                ));
            }
        }
    }
}

/// Removes all that names a node, a writer or the lost log.
fn release(shard: &mut Shard, epoch: u64) {
    let Shard { id, spec, anchor, captured, delivered, joined, scope, .. } = shard.clone();
    let tally = captured.as_ref().and_then(|it| it.progress.as_ref()?.tally.as_deref().cloned());
    *shard = Shard {
        // No later window has changes of a shard that has ended.
        sealed: tally.filter(|_| shard.has_ended()),
        id,
        spec,
        epoch,
        anchor,
        captured,
        delivered,
        joined,
        scope,
        chunks: shard.chunks,
        rows_estimated: shard.rows_estimated,
        gaps: shard.gaps,
        splitting: shard.splitting,
        round: shard.round,
        canceled: shard.canceled,
        sweeps: shard.sweeps,
        position_set: shard.position_set,
        ..Shard::default()
    };
}

/// Without what refers to sequences of the lost log.
fn progress_of(at: &Checkpoint) -> Progress {
    Progress {
        cut: None,
        tally: None,
        rewind: None,
        whole: false,
        ..at.progress.clone().unwrap_or_default()
    }
}

/// Requests a round that any sink has begun. One that is under way at `start` continues only if the backup
/// knows its chunks.
fn continue_rounds(shard: &mut Shard, before: &Shard, start: &Progress, all: &[&Progress]) {
    let begun =
        before.anchor.as_ref().and(before.captured.as_ref()).map(|it| progress_of(it).round);
    let is_unknown = start.snapshot() == SnapshotState::Running && begun != Some(start.round);
    let round = all.iter().map(|it| it.round).fold(start.round + u32::from(is_unknown), u32::max);
    if round > shard.round {
        (shard.round, shard.scope, shard.canceled, shard.sweeps) = (round, None, false, false);
    }
}
