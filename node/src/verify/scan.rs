//! Reads all rows of the source, once for all sinks, and notes what each sink must have of them. How far
//! that is stays on the disk, so that a node continues after a restart.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::OptionFuture;
use prost::Message as _;
use serde::{Deserialize, Serialize};
use tidegate_connectors::error::{Error, ErrorKind, Result};
use tidegate_connectors::kit::{blocking, compute};
use tidegate_connectors::sinks::{Content, FoundRow, ReadBack, Written};
use tidegate_connectors::sources::{ChunkReader, Page};
use tidegate_connectors::transform::{Earlier, Transformer};
use tidegate_proto::document::{Dictionary, Part};
use tidegate_proto::v1::{Details, Operation};
use tidegate_proto::{BatchBuilder, Draft};
use tokio::time::Instant;

use super::entry::{Entry, PageStart};
use super::run::Run;
use super::spill::Spill;
use super::{SYSTEM, report};
use crate::clock;

const PAGE_BYTES: usize = 1 << 20;
/// How much work a restart may cost.
const SAVE_INTERVAL: Duration = Duration::from_secs(5);
const PROGRESS: &str = "progress.json";

/// How far the source is read. Stored as JSON.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(super) struct Scanned {
    /// What the entries depend on; with another, they are worthless.
    basis: String,
    /// When it began, and by shard, a sequence that covers all that the source had committed by then.
    pub(super) through_ms: i64,
    pub(super) from: Vec<u64>,
    /// Those with rows, after the transforms.
    pub(super) collections: BTreeSet<String>,
    /// The next page. Its cursor is sealed, if keys are hidden.
    shard: u32,
    chunk: u32,
    cursor: Vec<u8>,
    pages: u64,
    rows: u64,
    /// The runs of each target's entries, and last, of the pages.
    runs: Vec<Vec<u64>>,
}

/// Reads the pages of one chunk, no faster than the run may.
pub(super) struct Pages {
    reader: Box<dyn ChunkReader>,
    /// The rows and bytes of the last one.
    last: (usize, usize),
}

/// Moves to a thread that may block, and back.
struct Scan {
    run: Arc<Run>,
    at: Scanned,
    /// As [`Scanned::runs`].
    spills: Vec<Spill>,
    transformer: Transformer,
    saved: Instant,
}

pub(super) async fn scan(run: &Arc<Run>) -> Result<Arc<Scanned>> {
    let mut scan = Box::new(Scan::open(run).await?);
    run.doing.begin("reads the source");
    run.doing.count(scan.at.rows);
    while let Some(shard) = run.shards.get(scan.at.shard as usize) {
        // The keys of a shard that has ended are those of its children.
        let chunks = match shard.spec.as_ref().filter(|_| !shard.has_ended()) {
            Some(spec) => run.job.source.scan_chunks(spec).await?,
            None => 0,
        };
        while scan.at.chunk < chunks {
            scan = scan.read_chunk().await?;
        }
        (scan.at.shard, scan.at.chunk) = (scan.at.shard + 1, 0);
    }
    blocking(SYSTEM, move || scan.save().map(|()| Arc::new(scan.at))).await
}

impl Scanned {
    /// The entries of the target with this index; after the last target, the pages. Blocks.
    pub(super) fn spill(&self, run: &Run, index: usize) -> Result<Spill> {
        let runs = self.runs.get(index).cloned().unwrap_or_default();
        Spill::open(&run.work.join(format!("source-{index}")), runs)
    }

    fn next_page(&self) -> PageStart {
        let Self { pages: number, shard, chunk, .. } = *self;
        PageStart { number, shard, chunk, cursor: self.cursor.clone().into(), rows: 0 }
    }
}

impl Scan {
    async fn open(run: &Arc<Run>) -> Result<Self> {
        let targets = Vec::from_iter(run.targets.iter().map(|it| (&it.name, it.back.columns())));
        let (version, shards) = (run.export.version, run.shards.len());
        let basis = format!("{} {version} {shards} {targets:?}", env!("CARGO_PKG_VERSION"));
        let path = run.work.join(PROGRESS);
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
            let (spills, transformer) = (spills.collect::<Result<_>>()?, transformer(&run));
            let mut scan = Self { run, at, spills, transformer, saved: Instant::now() };
            // An older record must not describe the new files.
            scan.save().map(|()| scan)
        })
        .await
    }

    async fn read_chunk(mut self: Box<Self>) -> Result<Box<Self>> {
        let run = Arc::clone(&self.run);
        let mut pages = Pages::open(&run, &self.at.next_page()).await?;
        let mut next = Some(pages.next(&run).await?);
        while let Some((rows, page)) = next {
            let is_done = page.done;
            let noted = compute(SYSTEM, move || self.note(rows, page).map(|()| self));
            let read = OptionFuture::from((!is_done).then(|| pages.next(&run)));
            let (noted, read) = tokio::join!(noted, read);
            (self, next) = (noted?, read.transpose()?);
        }
        Ok(self)
    }

    fn note(&mut self, mut rows: BatchBuilder, page: Page) -> Result<()> {
        let Self { run, at, spills, transformer, .. } = self;
        let count = rows.len() as u64;
        spills[run.targets.len()].push(&PageStart { rows: count, ..at.next_page() })?;
        transformer.apply(&mut rows, Earlier::Nothing)?;
        for (row, details) in rows.drafts().filter(|(it, _)| run.covers(it.collection, it.key)) {
            if !at.collections.contains(row.collection) {
                at.collections.insert(row.collection.to_owned());
            }
            for (target, spill) in
                run.targets.iter().zip(&mut *spills).filter(|(it, _)| it.has(row.key))
            {
                spill.push(&entry_of(
                    run,
                    &*target.back,
                    (&row, details),
                    (at.shard, at.pages),
                )?)?;
            }
        }
        (at.pages, at.rows) = (at.pages + 1, at.rows + count);
        (at.chunk, at.cursor) = match page.done {
            true => (at.chunk + 1, Vec::new()),
            false => (at.chunk, run.job.transforms.seal(&run.shape, page.cursor).into()),
        };
        run.doing.count(count);
        if self.saved.elapsed() >= SAVE_INTERVAL { self.save() } else { Ok(()) }
    }

    fn save(&mut self) -> Result<()> {
        self.at.runs = self.spills.iter_mut().map(Spill::save).collect::<Result<_>>()?;
        self.saved = Instant::now();
        let json = serde_json::to_vec(&self.at).expect("all keys are text");
        report::replace(&self.run.work.join(PROGRESS), &json)
    }
}

impl Pages {
    pub(super) async fn open(run: &Run, start: &PageStart) -> Result<Self> {
        let (transforms, source) = (&run.job.transforms, &run.job.source);
        let only = if transforms.moves_rows(&run.shape) { "" } else { &run.scope.collection };
        let spec = run.shards[start.shard as usize].spec.clone().unwrap_or_default();
        let cursor: Bytes = transforms.unseal(&start.cursor)?;
        Ok(Self { reader: source.scan(&spec, only, start.chunk, &cursor).await?, last: (0, 0) })
    }

    /// Its rows are as the source has them.
    pub(super) async fn next(&mut self, run: &Run) -> Result<(BatchBuilder, Page)> {
        let bytes =
            run.job.transforms.portion(run.pace.portion(self.last.0, self.last.1, PAGE_BYTES));
        let (mut rows, began) = (BatchBuilder::default(), Instant::now());
        let page = self.reader.page(&mut rows, bytes).await?;
        self.last = (rows.len(), rows.bytes());
        run.pace.after_since(rows.len(), began).await;
        Ok((rows, page))
    }
}

pub(super) fn transformer(run: &Run) -> Transformer {
    Transformer::new(Arc::clone(&run.job.transforms), run.shape.clone())
}

/// What a sink must have of a row of the source, after the transforms. `place` is its shard and page.
pub(super) fn entry_of(
    run: &Run,
    back: &dyn ReadBack,
    (row, details): (&Draft<'_>, &[u8]),
    place: (u32, u64),
) -> Result<Entry> {
    let damaged = || Error::new(ErrorKind::Corrupt, "a row of the source does not decode");
    let details = Details::decode(details).map_err(|error| damaged().because(error))?;
    let Draft { collection, key, .. } = *row;
    let content = match row.document {
        _ if details.looked_up || row.operation == Operation::Untransformed => Content::Unknown,
        None => Content::Absent,
        Some((names, value)) => {
            let names = Dictionary::parse(names).map_err(|error| damaged().because(error))?;
            let (shard, document) = (run.shards[place.0 as usize].name(), Part::new(names, value));
            back.content(&Written { shard, collection, key, document, layout: &details.layout })?
        }
    };
    let (id, change) = (back.id(collection, key)?, Some(place));
    Ok(Entry::new(&FoundRow { change, ..FoundRow::with_id(id, collection, key, content) }))
}
