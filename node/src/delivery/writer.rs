//! Delivers one shard's changes to one sink.

use std::collections::VecDeque;
use std::future::{pending, ready};
use std::sync::Arc;
use std::time::Duration;

use tidegate_connectors::delivery::Added;
use tidegate_connectors::delivery::stage::Stages;
use tidegate_connectors::delivery::{self, Delivered, Delivery};
use tidegate_connectors::error::{Error, ErrorKind, Result};
use tidegate_connectors::memory::Account;
use tidegate_connectors::sinks::{self, Committed, Opened, SinkConfig, SinkShard};
use tidegate_proto::v1::{Checkpoint, Gap, GapKind, Progress, Shard, ShardId};
use tidegate_proto::{Epoch, Frame, Sequence};
use tidegate_raft_store::absorb;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::clock;
use crate::cluster::folder::strangers;
use crate::delivery::rejoin::Rejoin;
use crate::delivery::sink_watch::{SLOW, SinkWatch};
use crate::delivery::surroundings::surroundings;
use crate::log::checkpoint::Reporter;
use crate::log::exchange::Fetch;
use crate::roles::Context;
use crate::roles::exports::Job;
use crate::roles::role::{Assignment, under};
use crate::telemetry;

/// How often to ask again for changes that are reported as no longer retained, before believing it.
const GONE_MAX: u32 = 60;
/// How long to wait before asking again for a shard that has no owner yet.
const OWNER_WAIT: Duration = Duration::from_millis(50);

/// Runs until it is stopped, or fails with the reason why it cannot continue.
pub(crate) async fn run(
    context: Context,
    id: ShardId,
    name: String,
    assignment: Assignment,
    mut stop: watch::Receiver<bool>,
) -> Result<()> {
    let job = context.exports.job(id.export_id).await?;
    let config = job.sink(&name)?;
    let epoch = assignment.epoch;
    let target = target(&context, id, &name, &job, epoch)?;
    let watch = SinkWatch { context: context.clone(), id, epoch, sink: name.clone() };
    let Opened { sink, committed } = open(&config, &target, &watch).await?;
    // What the previous writer reported applies to the target that it wrote to.
    if let Err(error) = context.checkpointer.flush().await {
        tracing::debug!(error = %error, "earlier deliveries are not reported yet");
    }
    let shard = context.control.read(|state| under(state, id, epoch))?;
    let committed = committed.as_ref();
    let rejoin = Rejoin { context: &context, job: &job, shard: &shard, sink: &name, committed };
    if sinks::remembers(&config) && rejoin.has_less() {
        return Err(rejoin.resume().await);
    }
    let recorded = shard.delivered.get(&name).cloned().unwrap_or_default();
    let start = start(&shard, &recorded, committed);
    let reporter = context.checkpointer.reporter(id, epoch);
    // A reader that has lost its spool waits for this.
    reporter.delivered(&name, start.sequence, start.report);
    if assignment.tells {
        // Also ends when the sender is dropped.
        stopped(&mut stop).await;
        return Ok(());
    }
    let mut aim = Aim::new(epoch, start.sequence);
    let after = context.control.read(|state| aim.begin(state.gaps_of(id)));
    tracing::info!(after = %after, "delivering");
    let fetch = tokio::select! {
        fetch = open_fetch(&context, id, aim) => fetch,
        () = stopped(&mut stop) => return Ok(()),
    };
    let fetch = match fetch {
        Err(error) if error.kind() == ErrorKind::Gone => return Err(rejoin.fill().await),
        fetch => fetch?,
    };
    rejoin.clear_failure().await?;
    let has = committed.map_or(Sequence(0), |committed| committed.sequence);
    let begin = delivery::Start {
        after,
        has: if sinks::remembers(&config) { has } else { after },
        records: committed.map_or(0, |committed| committed.records),
        progress: start.progress,
        lacks: rejoin.skipped_changes(),
    };
    let memory = context.spool.memory().sinks.account();
    let delivery = Delivery::new(sink, Stages::default(), begin, memory.clone());
    let mut writer = Writer {
        delivery: delivery.with_schemas(Arc::clone(&job.schemas)),
        frames: VecDeque::new(),
        memory,
        watch,
        name: name.clone(),
        export: job.name.clone(),
        reporter,
        probed: false,
    };
    writer.deliver(fetch, &mut stop).await
}

/// A sink that has nothing in a folder may only be on a node that has another folder there, such as
/// one that joined later. It would begin a second copy of the data.
async fn open(config: &SinkConfig, target: &SinkShard, watch: &SinkWatch) -> Result<Opened> {
    let (settings, control) = (config.settings(), &watch.context.control);
    let around = surroundings(control, watch.id, &watch.sink);
    let opened = watch.wait_for(settings.open_in(target, around)).await?;
    if let Some(folder) = settings.shared_folder().filter(|_| opened.committed.is_none())
        && let Some(why) = strangers(control, &folder).await?.complaint(&folder)
    {
        return Err(Error::new(ErrorKind::Config, why));
    }
    Ok(opened)
}

/// What the sink must know about its writer.
fn target(
    context: &Context,
    id: ShardId,
    sink: &str,
    job: &Job,
    epoch: Epoch,
) -> Result<SinkShard> {
    let shard = context.control.read(|state| under(state, id, epoch))?;
    Ok(SinkShard {
        export: job.name.clone(),
        uid: format!("{}/{}", context.control.identity().cluster_id, id.export_id),
        shard: shard.spec.unwrap_or_default().name,
        sink: sink.to_owned(),
        epoch,
    })
}

/// Where a writer starts, and what it reports to the cluster about that.
#[derive(Debug)]
pub(crate) struct Start {
    pub(crate) sequence: Sequence,
    pub(crate) progress: Progress,
    pub(crate) report: Added,
}

/// Starts from what the sink reports or from what the cluster recorded, whichever is further.
pub(crate) fn start(shard: &Shard, recorded: &Checkpoint, committed: Option<&Committed>) -> Start {
    let at_recorded = Sequence(recorded.sequence);
    let ahead = committed.filter(|committed| committed.sequence > at_recorded);
    if let Some(committed) = ahead {
        let records = committed.records.saturating_sub(recorded.records);
        return Start {
            sequence: committed.sequence,
            progress: committed.progress.clone(),
            report: Added { progress: committed.progress.clone(), records, ..Added::default() },
        };
    }
    let mut progress = shard.anchor.clone().unwrap_or_default();
    absorb(&mut progress, &recorded.progress.clone().unwrap_or_default());
    Start { sequence: at_recorded, progress, report: Added::default() }
}

/// Skips ranges that were lost with their spools, as they come again under new sequences: only
/// those that `owner` found lost, or without an owner, those of earlier owners too.
fn skip_lost<'a>(
    gaps: impl Iterator<Item = &'a Gap>,
    owner: Option<Epoch>,
    after: Sequence,
) -> Sequence {
    let lost = gaps.filter(|gap| {
        gap.kind() == GapKind::SpoolLost
            && owner.is_none_or(|epoch| gap.epoch == epoch.0)
            && (gap.after..gap.upto).contains(&after.0)
    });
    lost.map(|gap| Sequence(gap.upto)).max().unwrap_or(after)
}

/// Where a writer asks for batches, from one try to the next. Does no I/O.
///
/// The start moves if the shard's owner finds meanwhile that its spool is lost, or if the spool of
/// an earlier owner was lost before this sink had what came again.
#[derive(Debug)]
pub(crate) struct Aim {
    epoch: Epoch,
    after: Sequence,
    patience: u32,
}

impl Aim {
    /// For a writer under `epoch` whose sink has everything up to `after`.
    pub(crate) fn new(epoch: Epoch, after: Sequence) -> Self {
        Self { epoch, after, patience: GONE_MAX }
    }

    /// The sequence after which the first try begins.
    pub(crate) fn begin<'a>(&mut self, gaps: impl Iterator<Item = &'a Gap>) -> Sequence {
        self.after = skip_lost(gaps, Some(self.epoch), self.after);
        self.after
    }

    /// The sequence after which to ask now.
    pub(crate) fn from<'a>(&self, gaps: impl Iterator<Item = &'a Gap>) -> Sequence {
        skip_lost(gaps, Some(self.epoch), self.after)
    }

    /// Notes that asking for what follows `from` failed with this kind of error. True to ask again.
    pub(crate) fn missed<'a>(
        &mut self,
        kind: ErrorKind,
        from: Sequence,
        gaps: impl Iterator<Item = &'a Gap> + Clone,
    ) -> bool {
        let lost = skip_lost(gaps.clone(), Some(self.epoch), from) > from;
        let behind = skip_lost(gaps, None, from);
        if kind == ErrorKind::Gone && behind > from {
            // The present log begins after the loss.
            self.after = behind;
        } else if kind == ErrorKind::Gone && !lost && self.patience > 0 {
            // The record of a loss may reach this node later than the new log.
            self.patience -= 1;
        } else if kind != ErrorKind::Unavailable && !lost {
            return false;
        }
        true
    }
}

/// Asks for the shard until it has an owner.
async fn open_fetch(context: &Context, id: ShardId, mut aim: Aim) -> Result<Box<dyn Fetch>> {
    loop {
        let from = context.control.read(|state| aim.from(state.gaps_of(id)));
        let error = match context.exchange.fetch(id, from).await {
            Ok(fetch) => return Ok(fetch),
            Err(error) => error,
        };
        let gaps: Vec<_> = context.control.read(|state| state.gaps_of(id).cloned().collect());
        let shard = context.control.read(|state| under(state, id, aim.epoch))?;
        if !aim.missed(error.kind(), from, gaps.iter()) {
            return Err(unless_loss_unknown(error, &shard, &gaps));
        }
        tokio::time::sleep(OWNER_WAIT).await;
    }
}

/// Turns `Gone` into `Unavailable` if the owner has replaced its log after a loss that this node
/// does not know yet, because it lags.
fn unless_loss_unknown(error: Error, shard: &Shard, gaps: &[Gap]) -> Error {
    let is_loss = |gap: &Gap| gap.kind() == GapKind::SpoolLost && gap.epoch == shard.epoch;
    // A node that knows what the owner captured also knows the loss before that.
    let lags = shard.captured.as_ref().is_none_or(|captured| captured.epoch < shard.epoch);
    let is_unknown = lags && shard.anew == shard.epoch && !gaps.iter().any(is_loss);
    if error.kind() != ErrorKind::Gone || !is_unknown {
        return error;
    }
    let what = "the shard's log was replaced after a loss that this node does not know yet";
    Error::new(ErrorKind::Unavailable, what).because(error)
}

struct Writer {
    delivery: Delivery,
    /// Fetched, but not taken by the delivery yet.
    frames: VecDeque<Frame>,
    /// For what the delivery keeps in memory.
    memory: Account,
    watch: SinkWatch,
    name: String,
    export: String,
    reporter: Reporter,
    /// The sink was probed since its last commit.
    probed: bool,
}

impl Writer {
    async fn deliver(
        &mut self,
        mut fetch: Box<dyn Fetch>,
        stop: &mut watch::Receiver<bool>,
    ) -> Result<()> {
        loop {
            let (due, slow) = (self.delivery.due(), self.slow());
            let next = self.frames.front().filter(|_| self.delivery.has_room());
            let needs = next.map_or(0, sinks::memory_of);
            let (has_next, fits) =
                (next.is_some(), next.is_some_and(|next| self.delivery.fits(next)));
            let memory = self.memory.clone();
            tokio::select! {
                biased;
                () = stopped(stop) => break,
                delivered = self.delivery.next() => self.report(delivered).await?,
                // Batches that are here already need no waiting for. With a unit for each, a sink with a
                // short delay and slow commits would never catch up.
                () = until(due), if !fits => self.delivery.close(),
                () = until(slow) => self.probe(),
                () = memory.wait_for(needs), if has_next && !fits => {}
                () = ready(()), if fits => {
                    if let Some(frame) = self.frames.pop_front() {
                        self.take(&frame).await?;
                        fetch.acknowledge(frame.last());
                    }
                    tokio::task::yield_now().await;
                }
                fetched = fetch.next(), if self.frames.is_empty() => {
                    self.frames.extend(fetched?.frames);
                }
            }
        }
        // After a planned stop, the next owner need not write anything again.
        self.finish().await
    }

    /// If the export's contract pauses at `frame`, everything before it is still delivered.
    async fn take(&mut self, frame: &Frame) -> Result<()> {
        let taken = self.delivery.take(frame).await;
        if taken.as_ref().is_err_and(|error| error.kind() == ErrorKind::Rejected) {
            self.finish().await?;
        }
        taken
    }

    /// Commits everything that was taken.
    async fn finish(&mut self) -> Result<()> {
        self.delivery.close();
        while !self.delivery.is_idle() {
            let slow = self.slow();
            tokio::select! {
                delivered = self.delivery.next() => self.report(delivered).await?,
                () = until(slow) => self.probe(),
            }
        }
        Ok(())
    }

    /// When to probe the sink; `None` if it is not waited for, or was probed already.
    fn slow(&self) -> Option<Instant> {
        self.delivery.since().filter(|_| !self.probed).map(|since| since + SLOW)
    }

    fn probe(&mut self) {
        self.probed = true;
        self.watch.probe();
    }

    async fn report(&mut self, delivered: Result<Delivered>) -> Result<()> {
        let Delivered { upto, added } = self.watch.check(delivered).await?;
        self.probed = false;
        if added == Added::default() {
            return Ok(());
        }
        let now_ms = clock::now_ms();
        let captured_ms = if added.captured_ms == 0 { now_ms } else { added.captured_ms };
        let lag_ms = now_ms.saturating_sub(captured_ms);
        telemetry::delivered(&self.export, &self.name, added.records, added.bytes, lag_ms);
        self.reporter.delivered(&self.name, upto, added);
        Ok(())
    }
}

/// Ends when the writer is stopped or its actor is gone.
async fn stopped(stop: &mut watch::Receiver<bool>) {
    drop(stop.wait_for(|stop| *stop).await);
}

/// Ends at that time; never without one.
async fn until(at: Option<Instant>) {
    match at {
        Some(at) => tokio::time::sleep_until(at).await,
        None => pending().await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_writer_that_is_before_or_inside_a_lost_range_skips_it() {
        let gap = |epoch, after, upto| Gap {
            kind: GapKind::SpoolLost.into(),
            epoch,
            after,
            upto,
            ..Gap::default()
        };
        let elsewhere = Gap { kind: GapKind::Trimmed.into(), ..gap(3, 0, 900) };
        let gaps = [gap(2, 5, 10), gap(3, 5, 15), elsewhere];
        let skip = |owner, after| skip_lost(gaps.iter(), owner, Sequence(after)).0;
        assert_eq!(skip(Some(Epoch(2)), 5), 10);
        assert_eq!(skip(Some(Epoch(3)), 7), 15);
        assert_eq!(skip(Some(Epoch(4)), 7), 7, "this owner lost nothing");
        assert_eq!(skip(None, 7), 15, "any owner's loss");
        for outside in [4, 15, 16] {
            assert_eq!(skip(None, outside), outside, "not in a lost range");
        }
    }
}
