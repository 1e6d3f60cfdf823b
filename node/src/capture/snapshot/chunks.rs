//! Tasks that read a snapshot's chunks, a few at a time.

use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use tidegate_connectors::error::{Result, Verdict};
use tidegate_connectors::kit::backoff::Backoff;
use tidegate_connectors::memory::Account;
use tidegate_connectors::sources::Source;
use tidegate_connectors::transform::Transforms;
use tidegate_proto::BatchBuilder;
use tidegate_proto::v1::{Progress, Shard, ShardId, ShardSpec};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::capture::pace::Pace;
use crate::capture::snapshot::keep_up::keep_up;
use crate::capture::snapshot::waiting::ReadPage;
use crate::cluster::Control;
use crate::roles::Context;
use crate::roles::exports::Job;

/// Bytes that a page may have however little memory there is.
const PAGE_MIN: u64 = 32 << 10;

/// Reads the chunks that are not done, and hands over their pages. Stops when dropped.
#[derive(Debug)]
pub(crate) struct Chunks {
    pages: mpsc::Receiver<Result<ReadPage>>,
    _tasks: JoinSet<()>,
}

/// Chunks that no task has begun, the first at the end, each with the cursor to continue from.
type Todo = Vec<(u32, Bytes)>;

/// Limits on reading the chunks of one shard.
#[derive(Debug)]
pub(crate) struct ChunkLimits {
    /// Rows per second.
    pub(crate) pace: Pace,
    /// The most bytes of one page.
    pub(crate) page_bytes: usize,
    /// For pages that are not spooled yet.
    pub(crate) memory: Account,
}

impl ChunkLimits {
    /// Those of a node, with the pace of one export.
    pub(crate) fn new(context: &Context, rows_per_second: u32) -> Self {
        let memory = context.spool.memory().captures.account();
        let page_bytes = context.limits.page_bytes;
        Self { pace: Pace::new(rows_per_second), page_bytes, memory }
    }
}

/// What all chunk tasks of one shard share.
#[derive(Clone)]
struct Work {
    source: Arc<dyn Source>,
    transforms: Arc<Transforms>,
    spec: ShardSpec,
    /// The only one whose rows are needed, or empty.
    collection: String,
    page_bytes: usize,
    memory: Account,
    pace: Arc<Pace>,
    /// The cluster's state, the shard, and the bytes that each of its sinks may hold back.
    sinks: Option<(Control, ShardId, u64)>,
}

impl Chunks {
    /// Continues each chunk of the shard where `progress` says it is. All of them together keep
    /// within `limits`.
    pub(crate) fn start(
        job: &Job,
        shard: &Shard,
        progress: &Progress,
        limits: ChunkLimits,
    ) -> Self {
        let settings = &job.spec.snapshot;
        let mut todo = Vec::new();
        for chunk in (0..shard.chunks).rev() {
            let at = progress.chunks.get(&chunk).cloned().unwrap_or_default();
            if !at.done {
                todo.push((chunk, at.cursor));
            }
        }
        let lanes = settings.chunks_in_flight.min(todo.len());
        let (sender, pages) = mpsc::channel(lanes.max(1));
        let todo = Arc::new(Mutex::new(todo));
        let work = Work {
            source: Arc::clone(&job.source),
            transforms: Arc::clone(&job.transforms),
            spec: shard.spec.clone().unwrap_or_default(),
            collection: shard.scope.clone().unwrap_or_default().collection,
            page_bytes: limits.page_bytes,
            memory: limits.memory,
            pace: Arc::new(limits.pace),
            sinks: job
                .control
                .clone()
                .map(|it| (it, shard.id.unwrap_or_default(), job.spec.retention.behind_bytes)),
        };
        let mut tasks = JoinSet::new();
        for _ in 0..lanes {
            tasks.spawn(read_all(work.clone(), Arc::clone(&todo), sender.clone()));
        }
        Self { pages, _tasks: tasks }
    }

    /// The next page of any chunk; `None` when all are done.
    pub(crate) async fn next(&mut self) -> Option<Result<ReadPage>> {
        self.pages.recv().await
    }
}

/// Reads chunks until none is left.
async fn read_all(work: Work, todo: Arc<Mutex<Todo>>, pages: mpsc::Sender<Result<ReadPage>>) {
    let next = || todo.lock().unwrap_or_else(PoisonError::into_inner).pop();
    while let Some((chunk, cursor)) = next() {
        if !read(&work, chunk, cursor, &pages).await {
            return;
        }
    }
}

/// Reads one chunk to its end and retries temporary failures. False if the reader has gone, or was
/// sent a permanent failure.
async fn read(
    work: &Work,
    chunk: u32,
    mut cursor: Bytes,
    pages: &mpsc::Sender<Result<ReadPage>>,
) -> bool {
    let mut backoff = Backoff::default();
    loop {
        let before = cursor.clone();
        let error = match read_from(work, chunk, &mut cursor, pages).await {
            Ok(ended) => return ended,
            Err(error) => error,
        };
        if cursor != before {
            backoff.reset();
        }
        if !matches!(error.verdict(), Verdict::Retry | Verdict::Reopen) {
            drop(pages.send(Err(error)).await);
            return false;
        }
        let wait = backoff.wait();
        let retry_in_ms = wait.as_millis();
        tracing::warn!(error = %error, chunk, retry_in_ms, "could not read a chunk; trying again");
        tokio::time::sleep(wait).await;
    }
}

async fn read_from(
    work: &Work,
    chunk: u32,
    cursor: &mut Bytes,
    pages: &mpsc::Sender<Result<ReadPage>>,
) -> Result<bool> {
    let from = work.transforms.unseal(cursor)?;
    let mut reader = work.source.chunk_of(&work.spec, &work.collection, chunk, &from).await?;
    loop {
        if let Some((control, id, limit)) = &work.sinks {
            keep_up(control, *id, *limit).await;
        }
        work.memory.wait_for(PAGE_MIN).await;
        let bytes = work.memory.room(PAGE_MIN, work.page_bytes as u64);
        let mut memory = work.memory.hold(bytes);
        let mut rows = BatchBuilder::default();
        let bytes = work.transforms.portion(usize::try_from(bytes).unwrap_or(work.page_bytes));
        let mut page = reader.page(&mut rows, bytes).await?;
        // These may be slices of a larger message, which would stay in memory with them.
        for kept in [&mut page.cursor, &mut page.seen] {
            *kept = Bytes::copy_from_slice(kept);
        }
        memory.resize(rows.bytes() as u64);
        let (done, count) = (page.done, rows.len());
        *cursor = page.cursor.clone();
        if pages
            .send(Ok(ReadPage { read: None, chunk, rows, page, memory: Some(memory) }))
            .await
            .is_err()
        {
            return Ok(false);
        }
        work.pace.after(count).await;
        if done {
            return Ok(true);
        }
    }
}

#[cfg(test)]
#[path = "chunks/tests.rs"]
mod tests;
