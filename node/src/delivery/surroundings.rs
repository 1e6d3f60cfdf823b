//! What a sink learns about the other shards of its export.

use std::sync::Arc;

use tidegate_connectors::sinks::{SnapshotWatch, Surroundings, WindowWatch};
use tidegate_proto::Sequence;
use tidegate_proto::v1::{Checkpoint, Shard, ShardId, SnapshotState};
use tidegate_raft_store::State;

use crate::cluster::Control;
use crate::delivery::sink_watch::SinkWatch;
use crate::roles::exports::Job;

pub(super) fn surroundings(writer: &SinkWatch, job: &Job) -> Surroundings {
    let (control, id) = (&writer.context.control, writer.id);
    let watch = Arc::new(Watch { control: control.clone(), id, sink: writer.sink.clone() });
    let ancestors = control.read(|state| {
        let shards = Vec::from_iter(state.shards_of(id.export_id));
        state.shard(id).map(|it| ancestors(it, &shards)).unwrap_or_default()
    });
    let windows = job.spec.window().map(|_| Arc::clone(&watch) as _);
    Surroundings { ancestors, snapshot: Some(watch), windows, parks: parks(writer, job) }
}

/// Whether the sink parks what it refuses.
pub(super) fn parks(writer: &SinkWatch, job: &Job) -> bool {
    let by_default = |state: &State| state.export(writer.id.export_id).is_some_and(|it| it.parks);
    job.spec.parks(&writer.sink).unwrap_or_else(|| writer.context.control.read(by_default))
}

/// See [`Surroundings::ancestors`]. `shards` are all of the export.
pub(crate) fn ancestors(of: &Shard, shards: &[&Shard]) -> Vec<String> {
    let parents = |shard: &Shard| shard.spec.iter().flat_map(|it| it.parents.clone()).collect();
    let mut waiting: Vec<String> = parents(of);
    let mut all = Vec::new();
    while let Some(name) = waiting.pop() {
        if !all.contains(&name) {
            let parent = shards.iter().copied().find(|shard| shard.name() == name);
            waiting.extend(parent.map(parents).unwrap_or_default());
            all.push(name);
        }
    }
    all
}

#[derive(Debug)]
struct Watch {
    control: Control,
    id: ShardId,
    sink: String,
}

impl SnapshotWatch for Watch {
    fn is_delivered(&self) -> bool {
        self.control
            .read(|state| state.shards_of(self.id.export_id).all(|it| has_rows(it, &self.sink)))
    }
}

impl WindowWatch for Watch {
    fn published(&self) -> Sequence {
        let ShardId { export_id, index } = self.id;
        let found = self.control.read(|state| {
            let number = state.windowing(export_id)?.sinks.get(&self.sink)?.published;
            Some(state.window(export_id, number)?.upto(index))
        });
        found.unwrap_or_default()
    }
}

/// Whether `sink` has all rows of the shard's latest snapshot.
fn has_rows(shard: &Shard, sink: &str) -> bool {
    if shard.anchor.is_none() {
        // A child has not begun, as its parent still has its keys.
        return shard.spec.as_ref().is_some_and(|spec| !spec.parents.is_empty());
    }
    let is_over = |at: &Checkpoint| {
        let progress = at.progress.as_ref();
        progress.is_some_and(|it| {
            let is_known =
                !matches!(it.snapshot(), SnapshotState::Running | SnapshotState::Unspecified);
            it.round >= shard.round && is_known
        })
    };
    // The end of a snapshot reaches a sink only with the next change.
    let delivered = shard.delivered.get(sink);
    let has_all = |at: &Checkpoint| at.sequence <= delivered.map_or(0, |it| it.sequence);
    delivered.is_some_and(is_over)
        || shard.captured.as_ref().is_some_and(|it| is_over(it) && has_all(it))
}

#[cfg(test)]
mod tests {
    use tidegate_proto::v1::Progress;

    use super::*;

    fn at(sequence: u64, snapshot: SnapshotState) -> Checkpoint {
        let progress = Some(Progress { snapshot: snapshot.into(), ..Progress::default() });
        Checkpoint { sequence, progress, ..Checkpoint::default() }
    }

    #[test]
    fn a_sink_has_a_snapshot_once_it_has_committed_the_last_row() {
        use SnapshotState::{Complete, Running};
        let shard = |captured, delivered| Shard {
            anchor: Some(Progress::default()),
            captured: Some(captured),
            delivered: [("out".to_owned(), delivered)].into(),
            ..Shard::default()
        };
        assert!(!has_rows(&Shard::default(), "out"), "it has not begun");
        assert!(!has_rows(&shard(at(5, Running), at(5, Running)), "out"));
        assert!(!has_rows(&shard(at(9, Complete), at(5, Running)), "out"));
        assert!(has_rows(&shard(at(9, Complete), at(9, Running)), "out"), "no change has followed");
        let done = shard(at(90, Complete), at(10, Complete));
        assert!(has_rows(&done, "out") && !has_rows(&done, "new"));
        assert!(!has_rows(&Shard { round: 1, ..done }, "out"), "its rows are read again");
    }
}
