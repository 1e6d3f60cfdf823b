//! Reads all rows of the source, once for all sinks. Several nodes take a chunk each at a time, and this one
//! keeps their digests. How far that is stays on the disk, so that it continues after a restart.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use serde::{Deserialize, Serialize};
use tidegate_connectors::error::Result;
use tidegate_connectors::kit::blocking;
use tidegate_proto::v1::Node;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::assistant::{self, Assistant};
use super::entry::PageStart;
use super::messages::{Digests, Entries, PageOrder, Terms};
use super::pages::{Digester, portion};
use super::run::Run;
use super::spill::Spill;
use super::{SYSTEM, report, spread};
use crate::clock;

/// How much work a restart may cost.
const SAVE_INTERVAL: Duration = Duration::from_secs(5);
const PROGRESS: &str = "progress.json";

/// How far the source is read. Stored as JSON.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(super) struct Scanned {
    /// [`Run::basis`]; with another, the entries are worthless.
    basis: String,
    /// When it began, and by shard, a sequence that covers all that the source had committed by then.
    pub(super) through_ms: i64,
    from: Vec<u64>,
    /// Those with rows, after the transforms.
    collections: BTreeSet<String>,
    /// The first chunk that is not begun.
    shard: u32,
    chunk: u32,
    /// Those that are begun and not done.
    open: Vec<OpenChunk>,
    /// The number of the next page.
    pages: u64,
    rows: u64,
    /// The runs of each target's entries, and last, of the pages.
    runs: Vec<Vec<u64>>,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
struct OpenChunk {
    shard: u32,
    chunk: u32,
    /// [`PageStart::cursor`] of its next page.
    cursor: Vec<u8>,
    /// A node is reading it.
    #[serde(skip)]
    is_taken: bool,
}

struct Scan {
    run: Arc<Run>,
    at: Scanned,
    /// Of the shard of [`Scanned::chunk`], once that is known.
    chunks: Option<u32>,
    /// As [`Scanned::runs`].
    spills: Vec<Spill>,
    saved: Instant,
}

/// Who reads chunks.
enum Worker {
    Here(Box<Digester>),
    There(Box<Assistant>),
}

pub(super) async fn scan(run: &Arc<Run>) -> Result<Arc<Scanned>> {
    let scan = Scan::open(run).await?;
    run.doing.begin("reads the source");
    run.doing.count(scan.at.rows);
    let scan = Arc::new(Mutex::new(scan));
    let nodes = run.context.control.read(|state| spread::readers(state, run));
    try_join_all(nodes.into_iter().map(|node| work(run, &scan, node))).await?;
    // What an assistant has given back after the others had ended.
    work(run, &scan, None).await?;
    let mut scan = scan.lock_owned().await;
    blocking(SYSTEM, move || scan.save().map(|()| Arc::new(scan.at.clone()))).await
}

/// Has `node`, or this one, read chunks until none is left. Another node that fails gives its chunk back.
async fn work(run: &Arc<Run>, scan: &Arc<Mutex<Scan>>, node: Option<Node>) -> Result<()> {
    let (mut worker, mut last) = (None, (0, 0));
    let mut next = scan.lock().await.take().await?;
    while let Some(start) = next {
        let order = PageOrder { start: start.clone(), bytes: portion(run, last) as u64 };
        let began = Instant::now();
        let digests = match (Worker::read(&mut worker, run, node.as_ref(), order).await, &node) {
            (Ok(digests), _) => digests,
            (Err(error), None) => return Err(error),
            (Err(error), Some(node)) => {
                assistant::log_failure(run, node, &error);
                scan.lock().await.give_back(&start);
                return Ok(());
            }
        };
        last = [digests.rows, digests.bytes].map(|it| it.try_into().unwrap_or(usize::MAX)).into();
        let mut locked = Arc::clone(scan).lock_owned().await;
        next = blocking(SYSTEM, move || locked.note(start, digests)).await?;
        run.pace.after_since(last.0, began).await;
        if next.is_none() {
            next = scan.lock().await.take().await?;
        }
    }
    Ok(())
}

impl Worker {
    /// Starts one first if there is none.
    async fn read(
        worker: &mut Option<Self>,
        run: &Arc<Run>,
        node: Option<&Node>,
        order: PageOrder,
    ) -> Result<Digests> {
        let worker = match (worker, node) {
            (Some(worker), _) => worker,
            (none, None) => none.insert(Self::Here(Box::new(Digester::new(run)))),
            (none, Some(node)) => {
                none.insert(Self::There(Box::new(Assistant::open(run, node, &run.targets).await?)))
            }
        };
        match worker {
            Self::Here(digester) => digester.read(order).await,
            Self::There(assistant) => assistant.read(&order).await,
        }
    }
}

impl Scanned {
    /// The entries of the target with this index; after the last target, the pages. Blocks.
    pub(super) fn spill(&self, run: &Run, index: usize) -> Result<Spill> {
        let runs = self.runs.get(index).cloned().unwrap_or_default();
        Spill::open(&run.work.join(format!("source-{index}")), runs)
    }

    /// For a look at `only` these keys, or at all.
    pub(super) fn terms(&self, upto: &[u64], only: Option<Entries>) -> Terms {
        let collections = self.collections.iter().cloned().collect();
        Terms { from: self.from.clone(), upto: upto.to_vec(), collections, runs: Vec::new(), only }
    }
}

impl Scan {
    async fn open(run: &Arc<Run>) -> Result<Self> {
        let (basis, path) = (run.basis(&run.targets), run.work.join(PROGRESS));
        let saved = blocking(SYSTEM, move || Ok(std::fs::read(path).unwrap_or_default())).await?;
        let at = match serde_json::from_slice::<Scanned>(&saved).ok().filter(|it| it.basis == basis)
        {
            Some(at) => {
                tracing::info!(
                    export = run.export.name,
                    rows = at.rows,
                    "a verification continues"
                );
                at
            }
            None => {
                let through_ms = clock::now_ms();
                Scanned { basis, through_ms, from: run.catch_up().await?, ..Scanned::default() }
            }
        };
        let run = Arc::clone(run);
        blocking(SYSTEM, move || {
            let spills = (0..=run.targets.len()).map(|index| at.spill(&run, index));
            let spills = spills.collect::<Result<_>>()?;
            let mut scan = Self { run, at, chunks: None, spills, saved: Instant::now() };
            // An older record must not describe the new files.
            scan.save().map(|()| scan)
        })
        .await
    }

    /// The next page of a chunk that no node is reading.
    async fn take(&mut self) -> Result<Option<PageStart>> {
        loop {
            if let Some(index) = self.at.open.iter().position(|it| !it.is_taken) {
                return Ok(Some(self.next_page(index)));
            }
            let Self { run, at, chunks, .. } = self;
            let Some(shard) = run.shards.get(at.shard as usize) else { return Ok(None) };
            // The keys of a shard that has ended are those of its children.
            let count = match (*chunks, shard.spec.as_ref().filter(|_| !shard.has_ended())) {
                (Some(count), _) => count,
                (None, Some(spec)) => *chunks.insert(run.job.source.scan_chunks(spec).await?),
                (None, None) => 0,
            };
            if at.chunk < count {
                let (shard, chunk) = (at.shard, at.chunk);
                at.open.push(OpenChunk { shard, chunk, cursor: Vec::new(), is_taken: false });
                at.chunk += 1;
            } else {
                (at.shard, at.chunk, *chunks) = (at.shard + 1, 0, None);
            }
        }
    }

    /// Takes the open chunk with this index.
    fn next_page(&mut self, index: usize) -> PageStart {
        let (number, open) = (self.at.pages, &mut self.at.open[index]);
        (self.at.pages, open.is_taken) = (number + 1, true);
        let (shard, chunk, cursor) = (open.shard, open.chunk, open.cursor.clone().into());
        PageStart { number, shard, chunk, cursor, rows: 0 }
    }

    fn give_back(&mut self, page: &PageStart) {
        let index = self.index_of(page);
        self.at.open[index].is_taken = false;
    }

    fn index_of(&self, page: &PageStart) -> usize {
        let is_its = |it: &OpenChunk| (it.shard, it.chunk) == (page.shard, page.chunk);
        self.at.open.iter().position(is_its).expect("a chunk is open until its last page is noted")
    }

    /// Returns the next page of its chunk, which stays taken. Blocks.
    fn note(&mut self, page: PageStart, digests: Digests) -> Result<Option<PageStart>> {
        let (index, Digests { rows, next, collections, targets, .. }) =
            (self.index_of(&page), digests);
        self.spills[self.run.targets.len()].push(&PageStart { rows, ..page })?;
        for (spill, target) in self.spills.iter_mut().zip(targets) {
            target.entries.iter().try_for_each(|entry| spill.push(entry))?;
        }
        self.at.collections.extend(collections);
        self.at.rows += rows;
        self.run.doing.count(rows);
        let next = match next {
            Some(cursor) => {
                self.at.open[index].cursor = cursor.into();
                Some(self.next_page(index))
            }
            None => {
                self.at.open.remove(index);
                None
            }
        };
        if self.saved.elapsed() >= SAVE_INTERVAL {
            self.save()?;
        }
        Ok(next)
    }

    fn save(&mut self) -> Result<()> {
        self.at.runs = self.spills.iter_mut().map(Spill::save).collect::<Result<_>>()?;
        self.saved = Instant::now();
        let json = serde_json::to_vec(&self.at).expect("all keys are text");
        report::replace(&self.run.work.join(PROGRESS), &json)
    }
}
