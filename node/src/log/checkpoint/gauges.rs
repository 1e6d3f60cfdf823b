//! Metrics of each export, computed from the cluster's state.

use std::time::Duration;

use tidegate_proto::NodeId;
use tidegate_proto::v1::{ChunkProgress, Export, NodeState, Shard, SnapshotState};
use tidegate_raft_store::State;
use tokio::time::Instant;

use crate::clock;
use crate::log::checkpoint::motion::Motion;
use crate::log::checkpoint::troubles::troubles;
use crate::telemetry::{self, Delivery, Trouble};

/// An undelivered change that is older than this counts in the delivery lag before it arrives.
const LATE: Duration = Duration::from_secs(2);

/// Sets the gauges that `node` exports for the whole cluster.
pub fn tell(motion: &Motion, state: &State, node: NodeId) {
    let down = state.nodes().filter(|it| it.state() == NodeState::Down).count();
    telemetry::nodes_down(down as u64);
    for export in state.exports() {
        telemetry::trouble(&export.name, &trouble(motion, state, export));
        for sink in &export.sinks {
            deliver(motion, state, export, &sink.name, node);
            let letters = state.letters_of_export(export.id).filter(|it| it.sink == sink.name);
            telemetry::dead_letters(&export.name, &sink.name, letters.count());
        }
        for subscription in state.subscriptions_of(export.id) {
            let behind = state
                .shards_of(export.id)
                .map(|it| it.last_captured().saturating_sub(subscription.acknowledged_of(it)));
            telemetry::subscription_behind(&export.name, &subscription.name, behind.sum());
        }
    }
}

fn trouble(motion: &Motion, state: &State, export: &Export) -> Trouble {
    let shards = || state.shards_of(export.id);
    let lacking =
        |shard: &Shard| shard.copies.iter().filter(|it| !shard.in_sync.contains(it)).count();
    let found = troubles(motion, state, export);
    let count = |failed: bool, of_sink: bool| {
        found
            .iter()
            .filter(|it| it.parked == 0 && it.failed == failed && it.sink.is_empty() != of_sink)
            .count() as u64
    };
    Trouble {
        copies_behind: shards().map(lacking).sum::<usize>() as u64,
        shards_still: count(false, false),
        sinks_failed: count(true, true),
        sinks_still: count(false, true),
        snapshot: snapshot(shards()),
    }
}

fn deliver(motion: &Motion, state: &State, export: &Export, sink: &str, node: NodeId) {
    let now = Instant::now();
    let (mut delivery, mut last_ms) = (Delivery::default(), 0);
    for shard in state.shards_of(export.id) {
        let age = motion.undelivered(shard.id.unwrap_or_default(), sink, now);
        delivery.oldest = delivery.oldest.max(age);
        last_ms = last_ms.max(shard.delivered.get(sink).map_or(0, |at| at.at_ms));
        if shard.writers.get(sink) == Some(&node.0) && age >= LATE {
            telemetry::held_back(&export.name, sink, age);
        }
    }
    // Wall-clock time of several nodes: for display, not for decisions.
    let age_ms = u64::try_from(clock::now_ms().saturating_sub(last_ms)).unwrap_or(0);
    delivery.last = (last_ms > 0).then(|| Duration::from_millis(age_ms));
    telemetry::delivery(&export.name, sink, &delivery);
}

/// How much of the latest snapshot is captured, from 0 to 1; all shards have the same weight.
fn snapshot<'a>(shards: impl Iterator<Item = &'a Shard>) -> f64 {
    let shares: Vec<_> = shards.map(share).collect();
    shares.iter().sum::<f64>() / (shares.len().max(1) as f64)
}

fn share(shard: &Shard) -> f64 {
    let captured = shard.captured.as_ref().and_then(|at| at.progress.as_ref());
    let Some(progress) = captured.filter(|it| it.round >= shard.round) else {
        return f64::from(u8::from(shard.canceled));
    };
    if progress.snapshot() != SnapshotState::Running {
        return f64::from(u8::from(progress.snapshot() != SnapshotState::Unspecified));
    }
    let chunks = || progress.chunks.values();
    let (part, whole) = match shard.rows_estimated {
        0 => (chunks().filter(|it| it.done).count() as u64, u64::from(shard.chunks)),
        rows => (chunks().map(|it: &ChunkProgress| it.rows).sum(), rows),
    };
    // The estimate may be too low, and only a complete snapshot is 1.
    (part as f64 / whole.max(1) as f64).min(0.999)
}

#[cfg(test)]
mod tests {
    use tidegate_proto::v1::{Checkpoint, Progress};

    use super::*;

    #[test]
    fn the_share_of_a_snapshot_is_1_only_when_it_is_complete() {
        let shard = |snapshot: SnapshotState, rows| {
            let chunk = ChunkProgress { rows, ..ChunkProgress::default() };
            let progress = Progress {
                snapshot: snapshot.into(),
                chunks: [(0, chunk)].into(),
                ..Progress::default()
            };
            let captured = Checkpoint { progress: Some(progress), ..Checkpoint::default() };
            Shard { captured: Some(captured), rows_estimated: 100, ..Shard::default() }
        };
        let share = |shards: &[Shard]| snapshot(shards.iter());
        assert_eq!(share(&[shard(SnapshotState::Running, 50)]), 0.5);
        assert!(share(&[shard(SnapshotState::Running, 500)]) < 1.0);
        let done = shard(SnapshotState::Complete, 0);
        assert_eq!(share(&[done.clone(), shard(SnapshotState::Running, 0)]), 0.5);
        assert_eq!(share(&[done.clone(), done]), 1.0);
        assert_eq!(share(&[Shard::default()]), 0.0);
    }
}
