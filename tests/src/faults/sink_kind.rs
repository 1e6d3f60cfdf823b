//! The sinks of one kind fail, and the others do not fall behind.

use std::collections::BTreeMap;
use std::time::Duration;

use tidegate_proto::v1::{Checkpoint, Shard};
use tokio::time::{Instant, sleep};
use tonic::async_trait;

use super::exports::{exports_of, sinks_of};
use super::{Arena, Fault};
use crate::Outcome;
use crate::kafka::Kafka;
use crate::world::{Database, ProxyMode, Volume, World};

/// How long the lag of the others is measured before the fault.
const BASELINE: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The largest lag of the others: their delay, a commit, and a machine that does all of this at
/// once.
const LATE_SECONDS_MAX: f64 = 8.0;

/// How a sink fails.
#[derive(Clone, Copy, Debug)]
enum Failure {
    /// Refuses every row.
    Refuses,
    /// Accepts requests and does not answer.
    Hangs,
    /// Is gone.
    IsGone,
}

/// All sinks of one kind fail, for all nodes.
pub(super) struct SinkKindOutage {
    sink: &'static str,
    failure: Failure,
    duration: Duration,
    /// The largest lag of the others, before the fault and during it.
    late_seconds: [f64; 2],
    /// How many changes the failing sink missed.
    missed: u64,
    caught_up: Duration,
}

impl SinkKindOutage {
    /// One of the combinations, chosen by `pick`.
    pub(super) fn new(pick: usize, duration: Duration) -> Self {
        let sink = ["lake", "postgres", "jsonl", "kafka"][pick % 4];
        // The broker has no rights that could be withdrawn.
        let failures = if sink == "kafka" { 2 } else { 3 };
        let failure = [Failure::Hangs, Failure::IsGone, Failure::Refuses][pick / 4 % failures];
        let (late_seconds, missed, caught_up) = ([0.0; 2], 0, Duration::ZERO);
        Self { sink, failure, duration, late_seconds, missed, caught_up }
    }

    /// The largest lag of the other sinks during this time, in seconds of changes.
    async fn worst_lag_of_others(&self, arena: &mut Arena, duration: Duration) -> Outcome<f64> {
        let (started, first) = (Instant::now(), captured(&arena.permanent_shards()));
        let mut most = 0;
        while started.elapsed() < duration {
            arena.check()?;
            sleep(POLL_INTERVAL).await;
            let mut behind = behind(&arena.permanent_shards());
            behind.remove(self.sink);
            most = most.max(behind.into_values().max().unwrap_or(0));
        }
        let made = captured(&arena.permanent_shards()) - first;
        #[expect(clippy::cast_precision_loss, reason = "millions at most")]
        let (most, made) = (most as f64, made.max(1) as f64);
        Ok(most * started.elapsed().as_secs_f64() / made)
    }
}

#[async_trait]
impl Fault for SinkKindOutage {
    fn duration(&self) -> Duration {
        // The whole fault happens in `inject`, which measures all the while.
        Duration::ZERO
    }

    async fn inject(&mut self, arena: &mut Arena) -> Outcome<String> {
        // Earlier faults may have left some sinks far behind.
        caught_up(arena, &sinks_of(&arena.world)).await?;
        let before = self.worst_lag_of_others(arena, BASELINE).await?;
        fail(&mut arena.world, self.sink, self.failure)?;
        let meanwhile = self.worst_lag_of_others(arena, self.duration).await?;
        self.late_seconds = [before, meanwhile];
        self.missed = behind(&arena.permanent_shards()).remove(self.sink).unwrap_or(0);
        Ok(format!("every {} sink {:?} for {:?}", self.sink, self.failure, self.duration))
    }

    async fn heal(&mut self, arena: &mut Arena) -> Outcome<()> {
        repair(&mut arena.world, self.sink, self.failure).await?;
        let started = Instant::now();
        for export in exports_of(&arena.world) {
            arena.cli(&["export", "resume", export]).await?;
        }
        caught_up(arena, &[self.sink]).await?;
        self.caught_up = started.elapsed();
        Ok(())
    }

    async fn proof(&self, _: &Arena) -> Outcome<String> {
        let (missed, [before, meanwhile]) = (self.missed, self.late_seconds);
        if missed == 0 {
            return Err("the sink missed nothing".into());
        }
        let summary = format!(
            "it missed {missed} changes and had them {:.1?} later; the others lagged by \
             {meanwhile:.1} s at most, and by {before:.1} s before",
            self.caught_up
        );
        if meanwhile > LATE_SECONDS_MAX { Err(summary.into()) } else { Ok(summary) }
    }
}

fn sum<'a>(all: impl Iterator<Item = &'a Checkpoint>) -> u64 {
    all.map(|it| it.sequence).sum()
}

/// Changes captured by all shards.
fn captured(shards: &[Shard]) -> u64 {
    sum(shards.iter().filter_map(|shard| shard.captured.as_ref()))
}

/// Changes of all shards that a sink has.
fn delivered(shards: &[Shard], sink: &str) -> u64 {
    sum(shards.iter().filter_map(|shard| shard.delivered.get(sink)))
}

/// By sink, how many changes it still lacks.
fn behind(shards: &[Shard]) -> BTreeMap<String, u64> {
    let captured = captured(shards);
    let names = shards.iter().flat_map(|shard| shard.delivered.keys());
    names.map(|sink| (sink.clone(), captured - delivered(shards, sink).min(captured))).collect()
}

/// Waits until these sinks have what has been captured by now, and then the little that was
/// captured meanwhile.
async fn caught_up(arena: &mut Arena, sinks: &[&str]) -> Outcome<()> {
    for _ in 0..2 {
        let wanted = captured(&arena.permanent_shards());
        let has_all = |it: &Arena| {
            let shards = it.permanent_shards();
            sinks.iter().all(|sink| delivered(&shards, sink) >= wanted)
        };
        arena.until("the sinks have what is captured", has_all).await?;
    }
    Ok(())
}

fn database(world: &mut World) -> Outcome<&mut Database> {
    world.database.as_mut().ok_or_else(|| "this world has no database".into())
}

fn broker(world: &mut World) -> Outcome<&mut Kafka> {
    Ok(&mut world.broker.as_mut().ok_or("this world has no broker")?.server)
}

fn volume(world: &World) -> Outcome<&Volume> {
    world.volume.as_ref().ok_or_else(|| "this world has no volume".into())
}

/// Its error is not about a row, so nothing is parked.
const REFUSE: &str = "CREATE OR REPLACE FUNCTION refuse() RETURNS boolean LANGUAGE plpgsql \
                      AS 'BEGIN RAISE insufficient_privilege; END'";

fn fail(world: &mut World, sink: &str, failure: Failure) -> Outcome<()> {
    match (sink, failure) {
        ("lake", Failure::Refuses) => world.bucket.proxy.set(ProxyMode::Denied),
        ("lake", Failure::Hangs) => world.bucket.proxy.set(ProxyMode::Silent),
        ("lake", Failure::IsGone) => world.bucket.proxy.set(ProxyMode::Gone),
        ("postgres", Failure::Refuses) => {
            database(world)?.server.try_query(REFUSE)?;
            alter(world, "ADD CONSTRAINT nothing CHECK (refuse()) NOT VALID")?;
        }
        ("postgres", Failure::Hangs) => database(world)?.server.signal("STOP"),
        ("postgres", Failure::IsGone) => database(world)?.server.stop(),
        ("kafka", Failure::Hangs) => broker(world)?.signal("STOP"),
        ("kafka", _) => broker(world)?.kill(),
        (_, Failure::Refuses) => volume(world)?.make_read_only()?,
        (_, Failure::Hangs) => volume(world)?.freeze()?,
        (_, Failure::IsGone) => volume(world)?.unmount()?,
    }
    Ok(())
}

async fn repair(world: &mut World, sink: &str, failure: Failure) -> Outcome<()> {
    match (sink, failure) {
        ("lake", _) => world.bucket.proxy.set(ProxyMode::Normal),
        ("postgres", Failure::Refuses) => alter(world, "DROP CONSTRAINT nothing")?,
        ("postgres", Failure::Hangs) => database(world)?.server.signal("CONT"),
        ("postgres", Failure::IsGone) => database(world)?.server.resume().await,
        ("kafka", Failure::Hangs) => broker(world)?.signal("CONT"),
        ("kafka", _) => broker(world)?.resume().await,
        (_, Failure::Refuses) => volume(world)?.make_writable()?,
        (_, Failure::Hangs) => volume(world)?.thaw()?,
        (_, Failure::IsGone) => volume(world)?.mount()?,
    }
    Ok(())
}

/// Alters the table of every export.
fn alter(world: &mut World, how: &str) -> Outcome<()> {
    let tables = exports_of(world);
    for table in tables {
        database(world)?.server.try_query(&format!("ALTER TABLE {table} {how}"))?;
    }
    Ok(())
}
