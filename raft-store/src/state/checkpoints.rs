//! Checkpoints of each shard: captured, and delivered to each sink.

use std::collections::BTreeSet;

use tidegate_proto::absorb;
use tidegate_proto::v1::outcome::Kind;
use tidegate_proto::v1::{
    Checkpoint, Checkpoints, CheckpointsTaken, Fenced, Outcome, RefusedCheckpoint, Shard, ShardId,
    SnapshotState,
};

use super::exports::has_sink;
use super::outcome::of;
use super::shards::owns;
use super::sinks::complete_sink;
use super::{At, State};
use crate::keys::Row;

/// One entry of a report, captured or delivered.
struct Report {
    shard: ShardId,
    epoch: u64,
    /// `None` for captured.
    sink: Option<String>,
    delta: Option<Checkpoint>,
}

/// Why an entry was not taken; the others of its command may have been.
enum NotTaken {
    Fenced(Fenced),
    Refused(RefusedCheckpoint),
}

impl State {
    pub(super) fn take_checkpoints(&mut self, at: At, command: Checkpoints) -> Outcome {
        let captured = command.captured.into_iter().map(|entry| Report {
            shard: entry.shard.unwrap_or_default(),
            epoch: entry.epoch,
            sink: None,
            delta: entry.checkpoint,
        });
        let delivered = command.delivered.into_iter().map(|entry| Report {
            shard: entry.shard.unwrap_or_default(),
            epoch: entry.epoch,
            sink: Some(entry.sink),
            delta: entry.checkpoint,
        });
        let (mut taken, mut exports) = (CheckpointsTaken::default(), BTreeSet::new());
        for report in captured.chain(delivered) {
            match self.take(at, &report) {
                Ok(()) => {
                    self.settle_letters(report.shard, report.sink.as_deref());
                    self.take_back(report.shard, report.sink.as_deref());
                    exports.extend(report.sink.is_none().then_some(report.shard.export_id));
                }
                Err(NotTaken::Fenced(fenced)) => taken.fenced.push(fenced),
                Err(NotTaken::Refused(refused)) => taken.refused.push(refused),
            }
        }
        for export_id in exports {
            self.seal_if_marked(at, export_id);
        }
        of(Kind::Checkpoints(taken))
    }

    fn take(&mut self, at: At, report: &Report) -> Result<(), NotTaken> {
        let id = report.shard;
        let refuse = |reason: &str| refused(id, report.sink.as_deref(), reason);
        let Some(shard) = self.shards.get_mut(&id) else {
            return Err(refuse(&format!("there is no shard {id}")));
        };
        if !owns(shard, report.epoch) {
            return Err(NotTaken::Fenced(Fenced { shard: Some(id), current: shard.epoch }));
        }
        let export = self.exports.get(&id.export_id);
        let unknown = |sink: &str| export.is_none_or(|export| !has_sink(export, sink));
        if report.sink.as_deref().is_some_and(unknown) {
            return Err(refuse("its export has no such sink"));
        }
        let Some(delta) = &report.delta else {
            return Err(refuse("the entry has no checkpoint"));
        };
        let total = total_of(shard, report.sink.as_ref());
        if delta.sequence < total.sequence {
            return Err(refuse(&format!(
                "it would go back from sequence {} to {}",
                total.sequence, delta.sequence
            )));
        }
        let (before, last) = (milestone(total), total.sequence);
        advance(total, delta, report.epoch, at.ms);
        let reached = milestone(total);
        // If the sequence has advanced, the source or sink is in reach and works.
        let recovered = delta.sequence > last && set_recovered(shard, report.sink.as_deref());
        let completed = complete_sink(shard, report.sink.as_deref());
        if reached == before && !recovered && !completed {
            self.touch_progress(Row::Shard(id));
            return Ok(());
        }
        self.touch(Row::Shard(id));
        if report.sink.is_none() && reached.snapshot == SnapshotState::Complete {
            self.rows_captured(id, reached.round);
            self.close_gaps(id, reached.round);
        }
        Ok(())
    }
}

/// Clears a source or sink that was out of reach, and a sink's failure; true if there was any.
fn set_recovered(shard: &mut Shard, sink: Option<&str>) -> bool {
    let before = shard.out_of_reach.len();
    shard.out_of_reach.retain(|it| it != sink.unwrap_or_default());
    let failed = sink.is_some_and(|sink| shard.sink_failures.remove(sink).is_some());
    failed || shard.out_of_reach.len() < before
}

fn total_of<'a>(shard: &'a mut Shard, sink: Option<&String>) -> &'a mut Checkpoint {
    match sink {
        None => shard.captured.get_or_insert_default(),
        Some(sink) => shard.delivered.entry(sink.clone()).or_default(),
    }
}

/// A repeat at the same sequence adds no records, but may change the progress: the position of an
/// idle source advances without a change.
fn advance(total: &mut Checkpoint, delta: &Checkpoint, epoch: u64, at_ms: i64) {
    assert!(delta.sequence >= total.sequence, "checkpoints never go back");
    assert!(epoch >= total.epoch, "epochs never fall");
    if delta.sequence > total.sequence {
        total.records = total.records.saturating_add(delta.records);
        total.bytes = total.bytes.saturating_add(delta.bytes);
    }
    if let Some(progress) = &delta.progress {
        absorb(total.progress.get_or_insert_default(), progress);
    }
    total.sequence = delta.sequence;
    total.committed_ms = total.committed_ms.max(delta.committed_ms);
    if delta.kept_until_ms != 0 {
        total.kept_until_ms = delta.kept_until_ms;
    }
    total.epoch = epoch;
    total.at_ms = at_ms;
}

/// The parts of a checkpoint that others act on: children start when their parents have ended, and
/// snapshots repair gaps.
#[derive(PartialEq)]
struct Milestone {
    round: u32,
    snapshot: SnapshotState,
    ended: bool,
}

fn milestone(checkpoint: &Checkpoint) -> Milestone {
    let none = (0, SnapshotState::Unspecified, false);
    let progress = checkpoint.progress.as_ref();
    let (round, snapshot, ended) = progress.map_or(none, |it| (it.round, it.snapshot(), it.ended));
    Milestone { round, snapshot, ended }
}

fn refused(shard: ShardId, sink: Option<&str>, reason: &str) -> NotTaken {
    let sink = sink.unwrap_or_default().to_owned();
    NotTaken::Refused(RefusedCheckpoint { shard: Some(shard), sink, reason: reason.to_owned() })
}
