//! Delivers one shard's changes to one sink.

use std::collections::VecDeque;
use std::future::{pending, ready};
use std::sync::Arc;

use tidegate_connectors::delivery::stage::{Sample, Stages};
use tidegate_connectors::delivery::{self, Added, Delivered, Delivery, Parking};
use tidegate_connectors::error::{Error, ErrorKind, Refusal, Result};
use tidegate_connectors::memory::Account;
use tidegate_connectors::sinks::{self, Opened, SinkConfig, SinkShard};
use tidegate_proto::v1::ShardId;
use tidegate_proto::{Frame, Sequence};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::clock;
use crate::cluster::folder::strangers;
use crate::delivery::gate::GateWatch;
use crate::delivery::ledger::ClusterLedger;
use crate::delivery::rejoin::Rejoin;
use crate::delivery::sink_watch::{SLOW, SinkWatch};
use crate::delivery::start::{Aim, open_fetch, start};
use crate::delivery::surroundings::{parks, surroundings};
use crate::log::checkpoint::Reporter;
use crate::log::exchange::Fetch;
use crate::roles::Context;
use crate::roles::exports::Job;
use crate::roles::role::{Assignment, under};
use crate::telemetry;

/// Runs until it is stopped, or fails with the reason why it cannot continue.
pub(crate) async fn run(
    context: Context,
    id: ShardId,
    name: String,
    assignment: Assignment,
    mut stop: watch::Receiver<bool>,
) -> Result<()> {
    let job = context.exports.job(id.export_id).await?;
    let watch = SinkWatch { context, id, epoch: assignment.epoch, sink: name };
    while let Some((mut writer, fetch)) = begin(&watch, &job, assignment.tells, &mut stop).await? {
        let gate =
            GateWatch::new(&watch.context.control, id, &watch.sink, job.spec.window().is_some());
        match writer.deliver(fetch, gate, &mut stop).await {
            Err(error) if parks(&watch, &job) && !error.refusals().is_empty() => {
                writer.park(error.refusals()).await?;
            }
            done => return done,
        }
        if *stop.borrow() {
            break;
        }
    }
    Ok(())
}

/// Opens the sink, and the log after what that has. `None` if it is stopped first; a writer that only
/// `tells` what its sink has waits for that.
async fn begin(
    watch: &SinkWatch,
    job: &Job,
    tells: bool,
    stop: &mut watch::Receiver<bool>,
) -> Result<Option<(Writer, Box<dyn Fetch>)>> {
    let SinkWatch { context, id, epoch, sink: name } = watch;
    let (id, epoch, config) = (*id, *epoch, job.sink(name)?);
    let replays = context.control.read(|state| under(state, id, epoch))?.replays;
    let Opened { sink, committed } = open(&config, watch, job).await?;
    // What the previous writer reported applies to the target that it wrote to.
    if let Err(error) = context.checkpointer.flush().await {
        tracing::debug!(error = %error, "earlier deliveries are not reported yet");
    }
    let shard = context.control.read(|state| under(state, id, epoch))?;
    let committed = committed.as_ref();
    let rejoin = Rejoin { context, job, shard: &shard, sink: name, committed };
    if sinks::remembers(&config) && rejoin.has_less() {
        return Err(rejoin.resume().await);
    }
    let recorded = shard.delivered.get(name).cloned().unwrap_or_default();
    let start = start(&shard, &recorded, committed);
    let reporter = context.checkpointer.reporter(id, epoch);
    // A reader that has lost its spool waits for this.
    reporter.delivered(name, start.sequence, start.report);
    if tells {
        // Also ends when the sender is dropped.
        stopped(stop).await;
        return Ok(None);
    }
    let mut aim = Aim::new(epoch, start.sequence);
    let after = context.control.read(|state| aim.begin(state.gaps_of(id)));
    tracing::info!(after = %after, "delivering");
    let fetch = tokio::select! {
        fetch = open_fetch(context, id, aim) => fetch,
        () = stopped(stop) => return Ok(None),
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
    let delivery =
        delivery(watch, job, Delivery::new(sink, stages(job, name)?, begin, memory.clone()));
    let (watch, export, frames) = (watch.clone(), job.name.clone(), VecDeque::new());
    Ok(Some((
        Writer { delivery, frames, memory, watch, export, reporter, probed: false, replays },
        fetch,
    )))
}

fn stages(job: &Job, sink: &str) -> Result<Stages> {
    let shadow = job.spec.shadows()?.remove(sink).filter(|it| it.percent < 100);
    Ok(Stages::new(shadow.map(|it| Arc::new(Sample(it.percent)) as _)))
}

/// Adds what the export's file says to a `plain` delivery.
fn delivery(watch: &SinkWatch, job: &Job, plain: Delivery) -> Delivery {
    let ledger = ClusterLedger {
        writer: watch.clone(),
        export: job.name.clone(),
        limits: job.spec.dead_letters,
    };
    let parking = Parking::new(Arc::new(ledger), &watch.sink, Arc::clone(&job.transforms));
    plain.with_schemas(Arc::clone(&job.schemas)).with_parking(parking)
}

/// A sink that has nothing in a folder may only be on a node that has another folder there, such as
/// one that joined later. It would begin a second copy of the data.
async fn open(config: &SinkConfig, watch: &SinkWatch, job: &Job) -> Result<Opened> {
    let (target, has_windows) = (&target(watch, job)?, job.spec.window().is_some());
    let (settings, control) = (config.settings(), &watch.context.control);
    let opened = watch.wait_for(settings.open_in(target, surroundings(watch, job))).await?;
    let folder = if has_windows { settings.folder_of_windows() } else { settings.shared_folder() };
    if let Some(folder) = folder.filter(|_| opened.committed.is_none())
        && let Some(why) = strangers(control, &folder).await?.complaint(&folder)
    {
        return Err(Error::new(ErrorKind::Config, why));
    }
    Ok(opened)
}

/// What the sink must know about its writer.
fn target(watch: &SinkWatch, job: &Job) -> Result<SinkShard> {
    let (SinkWatch { context, sink, .. }, id, epoch) = (watch, watch.id, watch.epoch);
    let cluster_id = &context.control.identity().cluster_id;
    let (shard, uid) = context.control.read(|state| {
        (under(state, id, epoch), state.export(id.export_id).map(|it| it.uid(cluster_id)))
    });
    let shard = shard?;
    Ok(SinkShard {
        export: job.name.clone(),
        uid: uid.unwrap_or_default(),
        shard: shard.spec.unwrap_or_default().name,
        sink: sink.to_owned(),
        epoch,
    })
}

struct Writer {
    delivery: Delivery,
    /// Fetched, but not taken by the delivery yet.
    frames: VecDeque<Frame>,
    /// For what the delivery keeps in memory.
    memory: Account,
    watch: SinkWatch,
    export: String,
    reporter: Reporter,
    /// The sink was probed since its last commit.
    probed: bool,
    /// The shard's `replays` before the sink was opened.
    replays: u64,
}

impl Writer {
    /// A sink that was opened before a replay was asked for may not know that its target was mended. So
    /// it is only opened again.
    async fn park(&mut self, refusals: &[Refusal]) -> Result<()> {
        let SinkWatch { context, id, epoch, .. } = &self.watch;
        let is_outdated =
            context.control.read(|state| under(state, *id, *epoch))?.replays != self.replays;
        if is_outdated && refusals.iter().any(|it| self.delivery.is_replay(it.sequence)) {
            return Ok(());
        }
        self.delivery.park(refusals).await
    }

    async fn deliver(
        &mut self,
        mut fetch: Box<dyn Fetch>,
        mut gate: GateWatch,
        stop: &mut watch::Receiver<bool>,
    ) -> Result<()> {
        self.follow(&gate);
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
                () = gate.changed() => self.follow(&gate),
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

    fn follow(&mut self, gate: &GateWatch) {
        if let Some(gate) = gate.now() {
            self.delivery.set_gate(gate);
        }
    }

    /// If the export's contract pauses at `frame`, or too much is parked, everything before it is still delivered.
    async fn take(&mut self, frame: &Frame) -> Result<()> {
        let taken = self.delivery.take(frame).await;
        if taken.as_ref().is_err_and(|error| error.kind() == ErrorKind::Rejected) {
            self.finish().await?;
        }
        taken
    }

    /// Commits everything that was taken and need not wait for a window.
    async fn finish(&mut self) -> Result<()> {
        self.delivery.wind_down();
        while self.delivery.can_commit() {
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
        telemetry::delivered(&self.export, &self.watch.sink, added.records, added.bytes, lag_ms);
        self.reporter.delivered(&self.watch.sink, upto, added);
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
