//! Since when shards and sinks have made no progress.
//!
//! The cluster's state says how far each shard and each sink is, but not since when. So every node
//! watches the state by its own clock, and can distinguish what is up to date from what is stalled.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tidegate_proto::v1::{Shard, ShardId};
use tidegate_raft_store::State;
use tokio::time::Instant;

use crate::clock;
use crate::cluster::Control;
use crate::log::checkpoint::ticker::IDLE_INTERVAL;

/// How often the state is checked.
const INTERVAL: Duration = Duration::from_secs(2);
/// A reader without a report for this long is stalled: normally there is one every
/// [`IDLE_INTERVAL`].
pub(super) const READER_STALLED: Duration = IDLE_INTERVAL.saturating_mul(3);
/// The most captured checkpoints kept of a shard that is ahead of its sinks.
const HISTORY_MAX: usize = 64;

/// When each shard last sent a report, and each sink last made progress or lacked nothing.
#[derive(Debug, Default)]
pub struct Motion(Mutex<HashMap<ShardId, Activity>>);

/// The activity of one shard.
#[derive(Debug)]
struct Activity {
    /// The shard's epoch, and when its last report was proposed, which together identify the
    /// report.
    report: (u64, i64),
    /// When that report was first seen here.
    reported: Instant,
    /// Captured sequences that a sink lacks, and when each was captured; oldest first.
    history: VecDeque<(u64, Instant)>,
    /// By sink: the last sequence delivered, and since when; the time moves on while it lacks
    /// nothing.
    sinks: BTreeMap<String, (u64, Instant)>,
}

impl Motion {
    /// Watches the state that `control` has until the result is dropped.
    #[must_use]
    pub fn watch(control: Control) -> Arc<Self> {
        let motion = Arc::new(Self::default());
        let watched = Arc::downgrade(&motion);
        tokio::spawn(async move {
            let mut ticks = tokio::time::interval(INTERVAL);
            while let Some(motion) = watched.upgrade() {
                control.read(|state| motion.observe(state, Instant::now(), clock::now_ms()));
                drop(motion);
                ticks.tick().await;
            }
        });
        motion
    }

    /// Records `state` as it is at `now`. The wall-clock time `now_ms` is only used for sinks that
    /// were stalled before this node began to watch.
    pub fn observe(&self, state: &State, now: Instant, now_ms: i64) {
        let mut shards = self.shards();
        shards.retain(|id, _| state.shard(*id).is_some());
        for shard in state.shards() {
            let id = shard.id.unwrap_or_default();
            let first = || Activity::first(shard, now, now_ms);
            shards.entry(id).or_insert_with(first).observe(shard, now);
        }
    }

    /// How long ago the oldest change that a sink lacks was captured; zero if it lacks none.
    #[must_use]
    pub fn undelivered(&self, shard: ShardId, sink: &str, now: Instant) -> Duration {
        let shards = self.shards();
        let age = shards.get(&shard).and_then(|activity| {
            let (delivered, _) = activity.sinks.get(sink)?;
            let (_, since) = activity.history.iter().find(|(captured, _)| captured > delivered)?;
            Some(now.saturating_duration_since(*since))
        });
        age.unwrap_or_default()
    }

    /// The time since the last report of a shard's reader.
    pub(super) fn unreported(&self, shard: ShardId, now: Instant) -> Duration {
        let shards = self.shards();
        shards.get(&shard).map_or(Duration::ZERO, |it| now.saturating_duration_since(it.reported))
    }

    /// How long a sink that lacks changes has received none; about zero if it lacks nothing.
    pub(super) fn stalled(&self, shard: ShardId, sink: &str, now: Instant) -> Duration {
        let shards = self.shards();
        let since = shards.get(&shard).and_then(|activity| activity.sinks.get(sink));
        since.map_or(Duration::ZERO, |(_, since)| now.saturating_duration_since(*since))
    }

    fn shards(&self) -> MutexGuard<'_, HashMap<ShardId, Activity>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Activity {
    fn first(shard: &Shard, now: Instant, now_ms: i64) -> Self {
        // What a sink lacks now was captured after its last delivery.
        let lacks = |sink: &&String| shard.last_delivered(sink) < shard.last_captured();
        let times = shard.writers.keys().filter(lacks).filter_map(|sink| shard.delivered.get(sink));
        let since_ms = times.map(|at| at.at_ms).filter(|at_ms| *at_ms != 0).min();
        let age = since_ms.map_or(0, |at_ms| now_ms.saturating_sub(at_ms).max(0));
        let age = Duration::from_millis(u64::try_from(age).unwrap_or(0));
        let since = now.checked_sub(age).unwrap_or(now);
        Self {
            report: report(shard),
            reported: now,
            history: VecDeque::from([(shard.last_captured(), since)]),
            sinks: BTreeMap::new(),
        }
    }

    fn observe(&mut self, shard: &Shard, now: Instant) {
        let (report, end) = (report(shard), shard.last_captured());
        if report != self.report {
            self.report = report;
            self.reported = now;
        }
        if self.history.back().is_none_or(|(captured, _)| *captured < end) {
            self.history.push_back((end, now));
        }
        self.sinks.retain(|sink, _| shard.writers.contains_key(sink));
        for sink in shard.writers.keys() {
            let at = shard.last_delivered(sink);
            let known = self.sinks.entry(sink.clone()).or_insert((at, now));
            if known.0 != at || at >= end {
                *known = (at, now);
            }
        }
        let least = self.sinks.values().map(|(at, _)| *at).min().unwrap_or(end);
        while self.history.front().is_some_and(|(captured, _)| *captured <= least) {
            self.history.pop_front();
        }
        if self.history.len() > HISTORY_MAX {
            self.thin();
        }
    }

    /// Merges the two neighbours that are closest in time into one, with the later sequence and
    /// the earlier time.
    fn thin(&mut self) {
        let distance = |at: &usize| self.history[at + 1].1 - self.history[*at].1;
        let closest = (0..self.history.len() - 1).min_by_key(distance);
        if let Some(closest) = closest
            && let Some((_, since)) = self.history.remove(closest)
        {
            self.history[closest].1 = since;
        }
    }
}

/// Identifies the last report of a shard.
fn report(shard: &Shard) -> (u64, i64) {
    (shard.epoch, shard.captured.as_ref().map_or(0, |at| at.at_ms))
}

#[cfg(test)]
mod tests {
    use tidegate_proto::v1::Checkpoint;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// A shard with these checkpoints, reported at `at_ms`.
    fn shard(captured: u64, delivered: u64, at_ms: i64) -> Shard {
        let at = |sequence| Checkpoint { sequence, at_ms, ..Checkpoint::default() };
        Shard {
            epoch: 1,
            writers: [("lake".to_owned(), 1)].into(),
            captured: Some(at(captured)),
            delivered: [("lake".to_owned(), at(delivered))].into(),
            ..Shard::default()
        }
    }

    fn watched(shard: &Shard, now: Instant) -> Motion {
        let motion = Motion::default();
        observe(&motion, shard, now);
        motion
    }

    fn observe(motion: &Motion, shard: &Shard, now: Instant) {
        let mut shards = motion.shards();
        let first = || Activity::first(shard, now, 100_000);
        shards.entry(ShardId::default()).or_insert_with(first).observe(shard, now);
    }

    #[tokio::test]
    async fn lag_is_the_age_of_the_oldest_change_that_a_sink_lacks() {
        let start = Instant::now();
        let motion = watched(&shard(5, 5, 1), start);
        let age = |now| motion.undelivered(ShardId::default(), "lake", now);
        assert_eq!(age(start + SECOND * 500), Duration::ZERO, "it lacks nothing");
        // Idle for long, then a change every second that the sink does not take.
        for second in 500..1000 {
            let now = start + SECOND * second;
            observe(&motion, &shard(u64::from(second), 5, 1), now);
            assert_eq!(age(now), SECOND * (second - 500), "since the first of them");
        }
        assert!(motion.shards()[&ShardId::default()].history.len() <= HISTORY_MAX);
        // The sink takes half of them: the age of the rest is approximate.
        let now = start + SECOND * 1000;
        observe(&motion, &shard(999, 750, 1), now);
        let left = age(now).as_secs();
        assert!((249..=275).contains(&left), "{left}");
        observe(&motion, &shard(999, 999, 1), now);
        assert_eq!(age(now), Duration::ZERO);
    }

    #[tokio::test]
    async fn a_node_that_starts_during_an_outage_estimates_its_length() {
        let start = Instant::now();
        let motion = watched(&shard(9, 5, 97_000), start);
        assert!(motion.undelivered(ShardId::default(), "lake", start) <= SECOND * 3);
        let stalled = |now| motion.stalled(ShardId::default(), "lake", now);
        assert_eq!(stalled(start + SECOND * 70), SECOND * 70);
        observe(&motion, &shard(9, 6, 97_000), start + SECOND * 70);
        assert_eq!(stalled(start + SECOND * 70), Duration::ZERO, "it makes progress again");
    }

    #[tokio::test]
    async fn reports_without_changes_count_as_reports_of_the_reader() {
        let start = Instant::now();
        let motion = watched(&shard(5, 5, 1), start);
        let unreported = |now| motion.unreported(ShardId::default(), now);
        observe(&motion, &shard(5, 5, 1), start + SECOND * 40);
        assert_eq!(unreported(start + SECOND * 40), SECOND * 40);
        observe(&motion, &shard(5, 5, 2), start + SECOND * 41);
        assert_eq!(unreported(start + SECOND * 41), Duration::ZERO);
    }
}
