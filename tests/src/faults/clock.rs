//! A node whose wall clock is an hour off and jumps.

use std::ffi::OsString;
use std::time::Duration;

use tonic::async_trait;

use super::{Arena, Fault};
use crate::Outcome;
use crate::clock::Clock;

/// How far it is off, in seconds, and how much of that must be observed, in milliseconds.
const STEP_SECONDS: i64 = 3600;
const SEEN_MS: i64 = 3_000_000;

/// A node starts an hour ahead, steps back to an hour behind while it runs, and
/// starts again with the right time.
pub(super) struct WrongClock {
    pick: usize,
    duration: Duration,
    node: usize,
    clock: Clock,
    /// The node's normal environment.
    before: Vec<(String, OsString)>,
    ahead_ms: i64,
    behind_ms: i64,
}

impl WrongClock {
    pub(super) fn new(pick: usize, duration: Duration) -> Self {
        Self {
            pick,
            duration,
            node: 0,
            clock: Clock::default(),
            before: Vec::new(),
            ahead_ms: 0,
            behind_ms: 0,
        }
    }

    fn skew_ms(&self, arena: &Arena) -> i64 {
        let (its, ours) = arena.watch.view_of(self.node).clocks_ms;
        its - ours
    }
}

#[async_trait]
impl Fault for WrongClock {
    fn duration(&self) -> Duration {
        self.duration
    }

    async fn inject(&mut self, arena: &mut Arena) -> Outcome<String> {
        self.node = self.pick % arena.world.size();
        self.clock = Clock(arena.world.cluster.folder().join(format!("clock{}", self.node)));
        self.clock.set(STEP_SECONDS)?;
        let node = self.node;
        arena.world.cluster.kill(node).await;
        let environment = &mut arena.world.cluster.setup(node).environment;
        self.before.clone_from(environment);
        // A library that is normally preloaded is left out for the time being.
        environment.retain(|(name, _)| name != "LD_PRELOAD");
        environment.extend(self.clock.environment()?);
        arena.world.cluster.start_node(node);
        arena
            .until("a node is an hour ahead", |it| {
                let (its, ours) = it.watch.view_of(node).clocks_ms;
                its - ours > SEEN_MS
            })
            .await?;
        self.ahead_ms = self.skew_ms(arena);
        arena.until_healthy().await?;
        self.clock.set(-STEP_SECONDS)?;
        Ok(format!("node{node} is an hour ahead, then an hour behind for {:?}", self.duration))
    }

    async fn heal(&mut self, arena: &mut Arena) -> Outcome<()> {
        self.behind_ms = self.skew_ms(arena);
        arena.world.cluster.kill(self.node).await;
        arena.world.cluster.setup(self.node).environment.clone_from(&self.before);
        arena.world.cluster.start_node(self.node);
        Ok(())
    }

    async fn proof(&self, _: &Arena) -> Outcome<String> {
        if self.behind_ms > -SEEN_MS {
            return Err(
                format!("the clock was off by {} ms, not an hour behind", self.behind_ms).into()
            );
        }
        Ok(format!("its clock was off by {} and {} ms", self.ahead_ms, self.behind_ms))
    }
}
