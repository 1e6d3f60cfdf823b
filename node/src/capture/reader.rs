//! Captures one shard: merges its stream and its snapshot into the spool.

mod ahead;
mod anchor;
mod begin;
mod ended;
mod reports;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tidegate_connectors::error::{Error, ErrorKind, Result};
use tidegate_connectors::kit::OwnedTask;
use tidegate_connectors::memory::Account;
use tidegate_connectors::schema::Schemas;
use tidegate_connectors::sources::{ChangeStream, Loss, Read, Rows};
use tidegate_proto::v1::{GapKind, ShardId, ShardSpec};
use tidegate_proto::{BatchBuilder, Epoch};
use tokio::sync::watch;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use self::ahead::Goal;
use self::anchor::anchor;
use self::begin::begin;
use self::reports::Reports;
use crate::capture::cuts::{Cuts, READ_WAIT_MAX};
use crate::capture::errands::Errands;
use crate::capture::gaps::losses::Losses;
use crate::capture::gaps::mark::mark;
use crate::capture::gaps::position;
use crate::capture::letters::{LETTERS_WAIT_MAX, Letters};
use crate::capture::merge::Merge;
use crate::capture::pace::Pace;
use crate::capture::restart::restart;
use crate::capture::snapshot::chunks::{ChunkLimits, Chunks};
use crate::capture::snapshot::give_way::GiveWay;
use crate::capture::snapshot::rounds;
use crate::capture::transforms::Transforming;
use crate::clock;
use crate::copies::in_sync;
use crate::log::spool::room::room;
use crate::log::spool::{MarkWatch, ShardLog};
use crate::roles::Context;
use crate::roles::exports::Job;
use crate::roles::role::{Assignment, SnapshotGoal};

/// How long to wait for a change when idle. Doubles after each wait in vain, up to the maximum.
const IDLE: Duration = Duration::from_millis(100);
const IDLE_MAX: Duration = Duration::from_secs(5);
/// The same while snapshot pages arrive.
const BUSY: Duration = Duration::from_millis(2);
/// Batches that may be unsafe before the reader waits for the copies.
const UNSAFE_MAX: usize = 256;
/// How often to ask how long the source keeps unread changes, and how soon again if unknown.
const HEADROOM_INTERVAL: Duration = Duration::from_secs(20);
const HEADROOM_RETRY: Duration = Duration::from_secs(1);
/// How long a planned stop waits for the copies.
const FINISH_WAIT: Duration = Duration::from_secs(5);
/// Bytes that a batch may have however little memory there is.
const BATCH_MIN: u64 = 16 << 10;
/// Snapshot pages that may wait for the stream.
const PAGES_MAX: usize = 4;

/// Runs until it is stopped, or fails with the reason why it cannot continue.
pub(crate) async fn run(
    context: Context,
    id: ShardId,
    assignment: Assignment,
    mut stop: watch::Receiver<bool>,
) -> Result<()> {
    let job = context.exports.job(id.export_id).await?;
    let mut shard = anchor(&context, &job, id, assignment.epoch).await?;
    let restarted = restart(&context, &shard, assignment.epoch).await?;
    let log = Arc::clone(&restarted.log);
    let spec = shard.spec.clone().unwrap_or_default();
    if let Some(keeps) = job.keeps(&spec) {
        log.keep_index(keeps)?;
    }
    let transforming = Transforming::new(&job, Arc::clone(&log)).await?;
    let canceled = assignment.snapshot == SnapshotGoal::Canceled;
    let due = rounds::is_due(&log.tail().progress, &assignment) && !canceled;
    if due {
        shard =
            rounds::begin(&context, &job, shard, &assignment, transforming.moves_rows()).await?;
    }
    let mut merge = begin(&context, &job, &shard, restarted, due.then_some(assignment.round))?;
    if canceled {
        merge.cancel(assignment.round)?;
    }
    position::apply(&context.control, id, &assignment, &mut merge)?;
    if assignment.splitting {
        ended::end(&context, &job, &shard, &mut merge).await?;
    }
    tracing::info!(next = %log.next(), "capturing");

    let rows = assignment.rate.map_or(job.spec.snapshot.rows_per_second, |rate| rate.rows);
    let reads_rows = merge.in_snapshot() && assignment.snapshot == SnapshotGoal::Running;
    let limits = reads_rows.then(|| ChunkLimits::new(&context, rows));
    let memory = context.spool.memory().captures.account();
    let reporter = context.checkpointer.reporter(id, assignment.epoch);
    let pace = Pace::new(assignment.rate.map_or(0, |rate| rate.changes));
    let traits = job.source.traits();
    let (control, epoch) = (context.control.clone(), assignment.epoch);
    let mut reader = Reader {
        cuts: job.spec.window().map(|_| Cuts::new(control.clone(), id)),
        letters: Letters::new(control.clone(), Arc::clone(&log), epoch, job.spec.retention.clone()),
        errands: Errands::new(&context, Arc::clone(&log), epoch, &job),
        goal: Goal::of(&job, &shard)?,
        transforming,
        losses: Losses::new(control, Arc::clone(&log), epoch, &job),
        context,
        memory,
        reports: Reports { log: Arc::clone(&log), pending: merge.pending().clone(), reporter },
        log,
        epoch,
        merge,
        schemas: Arc::clone(&job.schemas),
        pace,
        give_way: GiveWay::new(traits.keeps),
        paused: assignment.snapshot == SnapshotGoal::Paused,
        gone: false,
    };
    let _helpers = reader.start_helpers();
    match reader.read(&job, &shard, limits, &mut stop).await {
        Err(error) if reader.gone => reader.skip_loss(&job, &spec, &error).await,
        outcome => outcome,
    }
}

struct Reader {
    context: Context,
    /// For the stream's changes.
    memory: Account,
    log: Arc<ShardLog>,
    reports: Reports,
    epoch: Epoch,
    merge: Merge,
    schemas: Arc<Schemas>,
    /// Limits the stream's changes.
    pace: Pace,
    /// Decides when the snapshot waits for the stream.
    give_way: GiveWay,
    losses: Losses,
    letters: Letters,
    errands: Errands,
    transforming: Transforming,
    /// `None` unless sinks are ahead of the log.
    goal: Option<Goal>,
    /// `None` without windows.
    cuts: Option<Cuts>,
    /// The snapshot is paused.
    paused: bool,
    /// The source no longer has the next changes.
    gone: bool,
}

impl Reader {
    /// Starts the tasks that run beside the capture. They end when the result is dropped.
    fn start_helpers(&self) -> [OwnedTask<()>; 2] {
        let reports = OwnedTask::spawn(self.reports.clone().run());
        let (control, log) = (self.context.control.clone(), Arc::clone(&self.log));
        let copies = OwnedTask::spawn(in_sync::keep(control, log, self.epoch));
        [reports, copies]
    }

    /// Opens the stream where the log ends.
    async fn open(&mut self, job: &Job, spec: &ShardSpec) -> Result<Box<dyn ChangeStream>> {
        let captured = self.transforming.index(&self.merge.progress().transform);
        let position = &job.transforms.unseal(&self.merge.progress().stream)?;
        let opened = job.source.stream_from(spec, position, captured).await;
        let mut stream = opened.map_err(|error| self.note_gone(error))?;
        self.goal.iter().try_for_each(|goal| goal.limit(&mut *stream)).map(|()| stream)
    }

    fn note_gone(&mut self, error: Error) -> Error {
        self.gone = error.kind() == ErrorKind::Gone && self.losses.rows() == Rows::Chunked;
        error
    }

    /// Records the next changes as lost, and moves the shard to where its source is now.
    async fn skip_loss(&mut self, job: &Job, spec: &ShardSpec, error: &Error) -> Result<()> {
        tracing::error!(error = %error, "the source no longer has the next changes");
        let now = job.source.anchor(spec).await?;
        let position = xxh3_64(&self.merge.progress().stream);
        let detail = format!("the source no longer has what follows position {position:016x}");
        let loss = Loss { kind: GapKind::Trimmed, detail, mended: String::new() };
        let mut out = BatchBuilder::default();
        let gap = self.losses.record(&loss, String::new()).await?;
        mark(&mut out, std::slice::from_ref(&gap))?;
        let read = Read { position: self.transforming.seal(now.position), ..Read::default() };
        self.merge.take_stream(&out, read, vec![gap.number])?;
        // The next reader starts from what the cluster has recorded.
        self.finish(&mut self.log.safe()).await;
        Err(Error::new(ErrorKind::Unavailable, "the stream continues after a gap"))
    }

    async fn capture(
        &mut self,
        stream: &mut dyn ChangeStream,
        mut chunks: Option<Chunks>,
        stop: &mut watch::Receiver<bool>,
    ) -> Result<()> {
        let mut out = BatchBuilder::default();
        let mut safe = self.log.safe();
        let mut idle = IDLE;
        let mut headroom_due = Instant::now();
        while !*stop.borrow() && !self.captured_to_the_end() && !self.is_at_goal() {
            // Do not read more than the spool has room for.
            tokio::select! {
                () = room(&self.context.spool) => {}
                _ = stop.changed() => break,
            }
            let busy = (chunks.is_some() && !self.give_way.waits())
                || self.merge.pages_waiting() > 0
                || self.is_sweeping();
            let has_letters = self.letters.step(&mut self.merge)?;
            let longest = if has_letters { LETTERS_WAIT_MAX } else { IDLE_MAX };
            let wait = if busy { BUSY } else { idle.min(longest) };
            let wait = wait.min(self.errands.step(&mut self.merge, stream)?);
            let count = tokio::select! {
                count = self.take_stream(stream, &mut out, wait) => count?,
                // The next reader reads again what this call has taken.
                _ = stop.changed() => break,
            };
            idle = if count == 0 { (idle * 2).min(IDLE_MAX) } else { IDLE };
            if idle == IDLE_MAX {
                // Frees the buffers, which are as large as the largest batch.
                out = BatchBuilder::default();
                self.transforming.rest();
            }
            if let Some(source) = &mut chunks
                && !self.give_way.waits()
                && self.take_pages(source).await?
            {
                chunks = None;
            }
            self.merge.release(|seen| stream.passed(seen))?;
            if self.is_sweeping() {
                self.sweep().await?;
            }
            self.report_headroom(&mut headroom_due, stream);
            self.losses.record_repairs(stream.mends(), self.merge.last(), safe.now());
            tokio::select! {
                () = self.pace.after(count) => {}
                _ = stop.changed() => {}
            }
            // Otherwise a source at full speed would keep its thread from all other tasks.
            tokio::task::yield_now().await;
            // An idle step appends nothing: it is safe if everything before it is.
            self.reports.rest(safe.see());
            while self.merge.pending().len() > UNSAFE_MAX && !*stop.borrow() {
                tokio::select! {
                    _ = safe.moved() => self.reports.rest(safe.see()),
                    _ = stop.changed() => {}
                }
            }
        }
        self.finish(&mut safe).await;
        Ok(())
    }

    fn is_sweeping(&self) -> bool {
        self.merge.is_sweeping() && !self.paused
    }

    /// Deletes some of the keys that the snapshot did not find. If the log does not know all keys,
    /// it cannot: that is recorded before the snapshot is completed without a sweep.
    async fn sweep(&mut self) -> Result<()> {
        if self.merge.can_sweep()? {
            return self.merge.sweep();
        }
        tracing::warn!("this node's index lacks keys: this snapshot captures no deletes");
        let id = self.log.shard();
        rounds::forgo_sweep(&self.context.control, id, self.epoch).await?;
        self.merge.complete()
    }

    /// Reports how long the source keeps what follows, if that is due.
    fn report_headroom(&mut self, due: &mut Instant, stream: &dyn ChangeStream) {
        let now = Instant::now();
        if now < *due {
            return;
        }
        let until_ms = stream.kept_until_ms();
        *due = now + until_ms.map_or(HEADROOM_RETRY, |_| HEADROOM_INTERVAL);
        let Some(until_ms) = until_ms else { return };
        self.merge.kept_until(until_ms);
        self.give_way.note(until_ms - clock::now_ms());
    }

    /// Waits until the rest is safe, so that after a planned stop the new owner need not read it
    /// again. Ends if there is a new epoch: the copies follow that owner then.
    async fn finish(&mut self, safe: &mut MarkWatch) {
        let (id, epoch, last) = (self.log.shard(), self.epoch.0, self.merge.last());
        let over = self
            .context
            .control
            .until(|state| state.shard(id).is_none_or(|shard| shard.epoch != epoch).then_some(()));
        let rest = safe.reached(last);
        tokio::select! {
            biased;
            _ = over => {}
            _ = rest => self.reports.rest(last),
            () = tokio::time::sleep(FINISH_WAIT) => {
                tracing::warn!("the copies are slow; the next owner reads again what they lack");
            }
        }
    }

    /// Reads the stream once, unless it has ended: then the shard only waits for its rows. Returns the
    /// number of changes before transforms.
    async fn take_stream(
        &mut self,
        stream: &mut dyn ChangeStream,
        out: &mut BatchBuilder,
        mut wait: Duration,
    ) -> Result<usize> {
        if self.merge.progress().ended {
            tokio::time::sleep(wait).await;
            return Ok(0);
        }
        let most = self.pace.portion(out.len(), out.bytes(), self.context.limits.batch_bytes);
        let bytes = self.memory.room(BATCH_MIN.min(most as u64), most as u64);
        out.clear();
        if let Some(cuts) = &mut self.cuts {
            cuts.listen(&self.merge, stream);
            wait = wait.min(READ_WAIT_MAX);
        }
        let bytes = self.transforming.transforms.portion(usize::try_from(bytes).unwrap_or(most));
        let read = stream.read(out, bytes, wait).await;
        let mut read = read.map_err(|error| self.note_gone(error))?;
        // It may be a slice of a larger message, which would stay in memory with it.
        read.position = self.transforming.seal(Bytes::copy_from_slice(&read.position));
        let count = out.len();
        self.transforming.stream(out, self.merge.awaits_pages()).await?;
        let _held = self.memory.hold(out.bytes() as u64);
        self.schemas.learn(out).await?;
        let mut gaps = Vec::new();
        for loss in &read.losses {
            gaps.push(self.losses.record(loss, stream.collection_of(loss)).await?);
        }
        mark(out, &gaps)?;
        self.mark_cut(stream, false)?;
        self.merge.take_stream(out, read, gaps.iter().map(|gap| gap.number).collect())?;
        self.merge.indexed(self.transforming.indexed())?;
        self.mark_cut(stream, true).map(|()| count)
    }

    fn mark_cut(&mut self, stream: &mut dyn ChangeStream, is_appended: bool) -> Result<()> {
        let Some(cuts) = &mut self.cuts else { return Ok(()) };
        cuts.mark_if_due(&mut self.merge, stream, is_appended)
    }

    /// Takes the pages that are ready; true when there will be no more.
    async fn take_pages(&mut self, chunks: &mut Chunks) -> Result<bool> {
        while self.merge.pages_waiting() < PAGES_MAX {
            let next = chunks.next();
            match tokio::time::timeout(Duration::ZERO, next).await {
                Ok(Some(page)) => {
                    let mut page = page?;
                    self.transforming
                        .page(&mut page, self.merge.scope(), self.merge.progress().round == 0)
                        .await?;
                    self.schemas.learn(&mut page.rows).await?;
                    self.merge.add_page(page);
                }
                Ok(None) => return Ok(true),
                Err(_) => break,
            }
        }
        Ok(false)
    }
}
