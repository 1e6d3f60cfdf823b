//! Reads pages of the source, and says what each sink must have of their rows.

use std::collections::BTreeSet;
use std::sync::Arc;

use prost::Message as _;
use tidegate_connectors::error::{Error, ErrorKind, Result};
use tidegate_connectors::kit::compute;
use tidegate_connectors::sinks::{Content, FoundRow, ReadBack, Written};
use tidegate_connectors::sources::ChunkReader;
use tidegate_connectors::transform::{Earlier, Transformer};
use tidegate_proto::document::{Dictionary, Part};
use tidegate_proto::v1::{Details, Operation};
use tidegate_proto::{BatchBuilder, Draft};

use super::SYSTEM;
use super::entry::{Entry, PageStart};
use super::messages::{Digests, Entries, PageOrder};
use super::run::Run;

const PAGE_BYTES: usize = 1 << 20;

/// Reads one page after the other on this node.
pub(super) struct Digester {
    run: Arc<Run>,
    /// Away while it works, and lost with an error.
    transformer: Option<Transformer>,
    /// The shard of the last page.
    shard: Option<u32>,
    /// Its chunk, if that goes on.
    open: Option<(PageStart, Box<dyn ChunkReader>)>,
}

impl Digester {
    pub(super) fn new(run: &Arc<Run>) -> Self {
        Self { run: Arc::clone(run), transformer: None, shard: None, open: None }
    }

    /// As fast as it can: the caller keeps the pace.
    pub(super) async fn read(&mut self, PageOrder { start, bytes }: PageOrder) -> Result<Digests> {
        let (run, mut rows) = (Arc::clone(&self.run), BatchBuilder::default());
        if self.shard != Some(start.shard) {
            run.job.source.scan_chunks(&run.spec(start.shard)?).await?;
            self.shard = Some(start.shard);
        }
        let mut reader = match self.open.take() {
            Some((next, reader)) if next.is_at(&start) => reader,
            Some(_) | None => open(&run, &start).await?,
        };
        let page = reader.page(&mut rows, bytes.try_into().unwrap_or(PAGE_BYTES)).await?;
        let next = (!page.done).then(|| run.job.transforms.seal(&run.shape, page.cursor));
        self.open = next.clone().map(|cursor| (PageStart { cursor, ..start.clone() }, reader));
        let mut transformer = self.transformer.take().unwrap_or_else(|| transformer(&run));
        let work = move || digest(&run, &mut transformer, rows, &start).map(|it| (it, transformer));
        let (digests, transformer) = compute(SYSTEM, work).await?;
        self.transformer = Some(transformer);
        Ok(Digests { next, ..digests })
    }
}

fn digest(
    run: &Run,
    transformer: &mut Transformer,
    mut rows: BatchBuilder,
    start: &PageStart,
) -> Result<Digests> {
    let (count, bytes) = (rows.len() as u64, rows.bytes() as u64);
    let (mut collections, mut targets) =
        (BTreeSet::new(), vec![Entries::default(); run.targets.len()]);
    transformer.apply(&mut rows, Earlier::Nothing)?;
    for (row, details) in rows.drafts().filter(|(it, _)| run.covers(it.collection, it.key)) {
        collections.insert(row.collection);
        for (target, all) in run.targets.iter().zip(&mut targets).filter(|(it, _)| it.has(row.key))
        {
            let place = (start.shard, start.number);
            all.entries.push(entry_of(run, &*target.back, (&row, details), place)?);
        }
    }
    let collections = collections.into_iter().map(str::to_owned).collect();
    Ok(Digests { rows: count, bytes, next: None, collections, targets })
}

/// Its rows are as the source has them.
pub(super) async fn open(run: &Run, start: &PageStart) -> Result<Box<dyn ChunkReader>> {
    let transforms = &run.job.transforms;
    let only = if transforms.moves_rows(&run.shape) { "" } else { &run.scope.collection };
    let cursor = transforms.unseal(&start.cursor)?;
    run.job.source.scan(&run.spec(start.shard)?, only, start.chunk, &cursor).await
}

/// The bytes to read after a page with so many rows and bytes; both 0 before the first.
pub(super) fn portion(run: &Run, (rows, bytes): (usize, usize)) -> usize {
    run.job.transforms.portion(run.pace.portion(rows, bytes, PAGE_BYTES))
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
