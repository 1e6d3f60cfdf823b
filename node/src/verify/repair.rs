//! Writes what differs: a row, which is read from the source again, or a delete. Each goes through its
//! shard's log to only the sink that needs it, and so is ordered and fenced as any change is.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use tidegate_connectors::error::Result;
use tidegate_connectors::kit::{blocking, compute};
use tidegate_connectors::sinks::Content;
use tidegate_connectors::transform::Earlier;
use tidegate_proto::v1::{AskReaderRequest, Details, Operation, Repairs};
use tidegate_proto::{BatchBuilder, Codec, Draft, Key, Sequence, Stamp};
use tokio::time::Instant;

use super::entry::PageStart;
use super::look::{Look, Suspect};
use super::pages::{self, entry_of, portion, transformer};
use super::run::Run;
use super::scan::Scanned;
use super::{SYSTEM, readers};

/// Of the repairs that a reader gets at once, unless it is only one.
const BATCH_BYTES: usize = 1 << 20;
/// Rows may have been inserted into a page since. The search ends after twice its rows, and so many more.
const MORE_ROWS: u64 = 100;
/// And after so many pages, which may be empty.
const PAGES_MAX: usize = 1000;

/// By target and id, what a row must look like there.
type Wanted = HashMap<(usize, u128), Content>;

/// Repairs on their way to the readers.
struct Outbox<'a> {
    run: &'a Run,
    looks: BTreeMap<usize, &'a Look>,
    /// By target and shard.
    batches: BTreeMap<(usize, u32), BatchBuilder>,
}

/// `looks` are by the index of their target. A key that has changed since is left to that change.
pub(super) async fn write(
    run: &Arc<Run>,
    scanned: &Arc<Scanned>,
    looks: &[(usize, &Look)],
) -> Result<()> {
    run.doing.begin("repairs");
    let mut outbox =
        Outbox { run, looks: looks.iter().copied().collect(), batches: BTreeMap::new() };
    let mut pages = BTreeMap::<_, Wanted>::new();
    for (target, look) in looks {
        for (id, suspect) in &look.suspects {
            match (suspect.remedy, suspect.page) {
                (Some(Content::Absent), _) => outbox.delete(*target, *id, suspect).await?,
                (Some(row @ Content::Row { .. }), Some(page)) => {
                    pages.entry(page).or_default().insert((*target, *id), row);
                }
                _ => {}
            }
        }
    }
    for (start, wanted) in starts(run, scanned, pages).await? {
        reread(run, &start, wanted, &mut outbox).await?;
    }
    for place in Vec::from_iter(outbox.batches.keys().copied()) {
        outbox.send(place).await?;
    }
    Ok(())
}

/// Where these pages begin.
async fn starts(
    run: &Arc<Run>,
    scanned: &Arc<Scanned>,
    mut pages: BTreeMap<u64, Wanted>,
) -> Result<Vec<(PageStart, Wanted)>> {
    let (run, scanned) = (Arc::clone(run), Arc::clone(scanned));
    blocking(SYSTEM, move || {
        let mut all = scanned.spill(&run, run.targets.len())?.sorted::<PageStart>()?;
        let (mut next, mut found) = (Vec::new(), Vec::new());
        while let Some(id) = all.peek() {
            all.take(id, &mut next)?;
            found.extend(next.pop().and_then(|it| pages.remove(&it.number).map(|rows| (it, rows))));
        }
        Ok(found)
    })
    .await
}

async fn reread(
    run: &Arc<Run>,
    start: &PageStart,
    mut wanted: Wanted,
    outbox: &mut Outbox<'_>,
) -> Result<()> {
    let (mut reader, mut last, mut read) = (pages::open(run, start).await?, (0, 0), 0);
    for _ in 0..PAGES_MAX {
        let (mut rows, began) = (BatchBuilder::default(), Instant::now());
        let page = reader.page(&mut rows, portion(run, last)).await?;
        last = (rows.len(), rows.bytes());
        run.pace.after_since(rows.len(), began).await;
        read += rows.len() as u64;
        run.doing.count(rows.len() as u64);
        let shared = Arc::clone(run);
        let transformed =
            move || transformer(&shared).apply(&mut rows, Earlier::Nothing).map(|()| rows);
        let rows = compute(SYSTEM, transformed).await?;
        for row in rows.drafts() {
            for target in takers(run, row, start.shard, &mut wanted)? {
                outbox.push((target, start.shard), &row.0, row.1).await?;
            }
        }
        if wanted.is_empty() || page.done || read >= 2 * start.rows + MORE_ROWS {
            break;
        }
    }
    Ok(())
}

/// The targets that want this row. If it is not what was expected, it has a change on its way.
fn takers(
    run: &Run,
    (row, details): (Draft<'_>, &[u8]),
    shard: u32,
    wanted: &mut Wanted,
) -> Result<Vec<usize>> {
    let mut takers = Vec::new();
    for (index, target) in run.targets.iter().enumerate() {
        if let Some(expected) = wanted.remove(&(index, target.back.id(row.collection, row.key)?)) {
            let now = entry_of(run, &*target.back, (&row, details), (shard, 0))?.content();
            takers.extend((now == expected).then_some(index));
        }
    }
    Ok(takers)
}

impl Outbox<'_> {
    /// Does nothing for a key that the sink would not write as it was found, or whose shard is unknown.
    async fn delete(&mut self, target: usize, id: u128, suspect: &Suspect) -> Result<()> {
        let (Suspect { collection, key, .. }, back) = (suspect, &self.run.targets[target].back);
        let is_key =
            Key::from_bytes(Bytes::copy_from_slice(key)).parts().is_ok_and(|it| !it.is_empty());
        let is_exact = is_key && back.id(collection, key).is_ok_and(|it| it == id);
        let Some(shard) = suspect.shard.filter(|_| is_exact) else { return Ok(()) };
        self.push((target, shard), &Draft::bare(Operation::Delete, collection, key), &[]).await
    }

    async fn push(&mut self, place: (usize, u32), row: &Draft<'_>, details: &[u8]) -> Result<()> {
        let batch = self.batches.entry(place).or_default();
        batch.push(row);
        if let Some(details) = Details::decode(details).ok().filter(|_| !details.is_empty()) {
            batch.attach(&details);
        }
        if batch.bytes() >= BATCH_BYTES { self.send(place).await } else { Ok(()) }
    }

    async fn send(&mut self, (target, shard): (usize, u32)) -> Result<()> {
        let Some(mut batch) = self.batches.remove(&(target, shard)) else { return Ok(()) };
        let (run, shard) = (self.run, shard as usize);
        batch.name_transform(run.job.transforms.version());
        let frame = batch.encode(Stamp { first: Sequence(1), ..Stamp::default() }, Codec::None);
        let repairs = Repairs {
            sink: run.targets[target].name.clone(),
            after: self.looks[&target].ends[shard],
            frame: frame.bytes().clone(),
        };
        let request = AskReaderRequest {
            shard: run.shards[shard].id,
            repairs: Some(repairs),
            ..AskReaderRequest::default()
        };
        readers::ask(&run.context, request).await.map(drop)
    }
}
