//! Gathers reports, and proposes them to the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tidegate_connectors::delivery::Added;
use tidegate_connectors::error::Result;
use tidegate_connectors::kit::backoff::Backoff;
use tidegate_proto::v1::{Checkpoints, CheckpointsTaken, Outcome, ShardId, command, outcome};
use tidegate_proto::{Epoch, Sequence};
use tokio::sync::Notify;

use crate::clock;
use crate::cluster::Control;
use crate::log::checkpoint::pending::{Pending, Report};
use crate::log::checkpoint::ticks::Ticks;
use crate::log::spool::Spool;

/// How often readers without new changes report that they have read their source to the end:
/// one log entry for all readers of a node.
pub(super) const IDLE_INTERVAL: Duration = Duration::from_secs(30);

/// Proposes the reports of this node, one entry per tick.
#[derive(Debug)]
pub struct Checkpointer {
    control: Control,
    spool: Arc<Spool>,
    reports: Arc<Reports>,
    /// Counts the calls of [`Checkpointer::flush`].
    flushes: AtomicU64,
    /// Reports add up, so commands are proposed one at a time, each until it is recorded.
    outbox: tokio::sync::Mutex<Outbox>,
}

#[derive(Debug, Default)]
struct Outbox {
    /// Proposed again until its outcome is known: the state recognizes checkpoints that it has.
    command: Option<Checkpoints>,
    /// The reports from before this many flushes are recorded.
    flushed: u64,
}

#[derive(Debug, Default)]
struct Reports {
    pending: Mutex<Pending>,
    waiting: Notify,
    /// A feed waits for one of them.
    awaited: Notify,
}

/// Reports of one shard under one epoch.
#[derive(Clone, Debug)]
pub struct Reporter {
    reports: Arc<Reports>,
    shard: ShardId,
    epoch: Epoch,
}

impl Reporter {
    /// Everything up to and including `at` is on this node's disk.
    pub fn captured(&self, at: Sequence, added: Added) {
        let report = Report { epoch: self.epoch, sequence: at, added };
        self.pending(|pending| pending.capture(self.shard, report));
    }

    /// A feed waits for what was reported as captured, so the next tick comes early.
    pub(crate) fn hurry(&self) {
        self.reports.awaited.notify_one();
    }

    /// The reader has captured everything that its source has, up to and including `at`.
    /// Ignored while captured batches are `waiting` to be safe, since they are not reported yet.
    pub fn rests(&self, at: Sequence, waiting: usize) {
        if waiting > 0 {
            return;
        }
        let report = Report { epoch: self.epoch, sequence: at, added: Added::default() };
        let mut pending = self.reports.pending.lock().unwrap_or_else(PoisonError::into_inner);
        pending.set_idle(self.shard, report);
    }

    /// Everything up to and including `at` is durable at `sink`, according to a
    /// `Durable` or to the sink when it was opened.
    pub fn delivered(&self, sink: &str, at: Sequence, added: Added) {
        let report = Report { epoch: self.epoch, sequence: at, added };
        self.pending(|pending| pending.deliver(self.shard, sink, report));
    }

    fn pending(&self, report: impl FnOnce(&mut Pending)) {
        report(&mut self.reports.pending.lock().unwrap_or_else(PoisonError::into_inner));
        self.reports.waiting.notify_one();
    }
}

impl Checkpointer {
    /// Proposes through `control`, and moves the stable marks in `spool` when captures are
    /// recorded.
    #[must_use]
    pub fn new(control: Control, spool: Arc<Spool>) -> Self {
        let (reports, flushes, outbox) = Default::default();
        Self { control, spool, reports, flushes, outbox }
    }

    /// For the owner of `shard` under `epoch`.
    #[must_use]
    pub fn reporter(&self, shard: ShardId, epoch: Epoch) -> Reporter {
        Reporter { reports: Arc::clone(&self.reports), shard, epoch }
    }

    /// Proposes reports for as long as the node runs. All idle shards together cost one log
    /// entry per `IDLE_INTERVAL`.
    pub async fn run(self: Arc<Self>) {
        let mut ticks = Ticks::new(self.control.times().tick());
        let mut idle_ticks = tokio::time::interval(IDLE_INTERVAL);
        idle_ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                () = self.reports.waiting.notified() => {}
                _ = idle_ticks.tick() => if !self.report_idle() { continue },
            }
            ticks.run(&self.reports.awaited, Box::pin(self.flush_until_recorded())).await;
        }
    }

    /// Records all earlier reports without waiting for a tick; callers that come together share one
    /// command. If this fails or is dropped, the reports go out with the next.
    pub async fn flush(&self) -> Result<()> {
        let earlier = self.flushes.fetch_add(1, Ordering::SeqCst);
        let mut outbox = self.outbox.lock().await;
        if outbox.flushed > earlier {
            return Ok(());
        }
        self.send(&mut outbox).await?;
        let flushes = self.flushes.load(Ordering::SeqCst);
        outbox.command = self.take();
        self.send(&mut outbox).await?;
        outbox.flushed = flushes;
        Ok(())
    }

    async fn send(&self, outbox: &mut Outbox) -> Result<()> {
        if let Some(command) = &outbox.command {
            self.propose(command).await?;
        }
        outbox.command = None;
        Ok(())
    }

    fn report_idle(&self) -> bool {
        self.reports.pending.lock().unwrap_or_else(PoisonError::into_inner).report_idle()
    }

    fn take(&self) -> Option<Checkpoints> {
        let mut pending = self.reports.pending.lock().unwrap_or_else(PoisonError::into_inner);
        pending.take(self.control.node(), clock::now_ms())
    }

    async fn flush_until_recorded(&self) {
        let mut backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1));
        while let Err(error) = self.flush().await {
            tracing::warn!(error = %error, "cannot record checkpoints yet; trying again");
            tokio::time::sleep(backoff.wait()).await;
        }
    }

    async fn propose(&self, command: &Checkpoints) -> Result<()> {
        let kind = command::Kind::Checkpoints(command.clone());
        let outcome = self.control.insist(kind).await?;
        if let Some(outcome::Kind::Checkpoints(taken)) = &outcome.kind {
            for fenced in &taken.fenced {
                let (shard, current) = (fenced.shard.unwrap_or_default(), fenced.current);
                tracing::info!(%shard, current, "checkpoint fenced: the shard has another owner");
            }
            for refusal in &taken.refused {
                let shard = refusal.shard.unwrap_or_default();
                tracing::error!(%shard, reason = refusal.reason, "checkpoint refused");
            }
        }
        for (shard, upto) in recorded(command, &outcome) {
            if let Some(log) = self.spool.log(shard) {
                log.set_stable(upto);
            }
        }
        Ok(())
    }
}

/// What `outcome` says is recorded as captured of `command`.
pub(crate) fn recorded(command: &Checkpoints, outcome: &Outcome) -> Vec<(ShardId, Sequence)> {
    let all = CheckpointsTaken::default();
    let taken = match &outcome.kind {
        Some(outcome::Kind::Checkpoints(taken)) => taken,
        Some(_) | None => &all,
    };
    let current = taken.fenced.iter().map(|it| (it.shard.unwrap_or_default(), it.current));
    let current: BTreeMap<_, _> = current.collect();
    let refused = taken.refused.iter().filter(|it| it.sink.is_empty());
    let refused: BTreeSet<_> = refused.map(|it| it.shard.unwrap_or_default()).collect();
    let captured = command.captured.iter().filter_map(|captured| {
        let shard = captured.shard.unwrap_or_default();
        // The fenced entry may be a delivery of an older owner's writer in the same command.
        let fenced = current.get(&shard).is_some_and(|current| *current != captured.epoch);
        let sequence = captured.checkpoint.as_ref().map_or(0, |at| at.sequence);
        (!fenced && !refused.contains(&shard)).then_some((shard, Sequence(sequence)))
    });
    captured.collect()
}

#[cfg(test)]
mod tests {
    use tidegate_proto::v1::{Captured, Checkpoint, Delivered, Fenced, RefusedCheckpoint};

    use super::*;

    #[test]
    fn a_capture_counts_even_if_an_older_owners_delivery_is_fenced() {
        let shard = Some(ShardId { export_id: 1, index: 0 });
        let checkpoint = Some(Checkpoint { sequence: 40, ..Checkpoint::default() });
        let captured = Captured { shard, epoch: 3, checkpoint };
        let delivered = Delivered { shard, epoch: 2, ..Delivered::default() };
        let command = Checkpoints {
            captured: vec![captured],
            delivered: vec![delivered],
            ..Checkpoints::default()
        };
        let with = |taken| {
            let kind = Some(outcome::Kind::Checkpoints(taken));
            recorded(&command, &Outcome { kind })
        };
        let fenced = |current| CheckpointsTaken {
            fenced: vec![Fenced { shard, current }],
            ..CheckpointsTaken::default()
        };
        let refused = |sink: &str| CheckpointsTaken {
            refused: vec![RefusedCheckpoint {
                shard,
                sink: sink.to_owned(),
                ..RefusedCheckpoint::default()
            }],
            ..CheckpointsTaken::default()
        };
        let counts = vec![(ShardId { export_id: 1, index: 0 }, Sequence(40))];
        assert_eq!(with(fenced(3)), counts, "its own epoch is current");
        assert!(with(fenced(4)).is_empty());
        assert_eq!(with(refused("lake")), counts);
        assert!(with(refused("")).is_empty());
    }
}
