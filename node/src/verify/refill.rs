//! For a rewind: finds the changes that a history lacks, by comparing it with the spool, and has the readers
//! append them (adr/0026).

use std::collections::BTreeMap;
use std::sync::Arc;

use tidegate_connectors::error::{Error, ErrorKind, Result};
use tidegate_connectors::kit::blocking;
use tidegate_proto::v1::{AskReaderRequest, Refill, Rewind};

use super::look::{each_key, until_delivered};
use super::notes::OpenNotes;
use super::run::Run;
use super::spill::Spill;
use super::{SYSTEM, judge, logged, readers};

/// Of one request to a reader.
const SEQUENCES_MAX: usize = 10_000;

/// A repeat appends only what is still lacking.
pub(super) async fn fill(run: &Arc<Run>, target: usize) -> Result<()> {
    let (rewind, sink) = (run.export.rewind.clone().unwrap_or_default(), &run.targets[target].name);
    let lacking = find(run, target, &rewind).await?;
    run.doing.begin(format!("writes what sink {sink} lacks"));
    for (index, sequences) in lacking {
        for sequences in sequences.chunks(SEQUENCES_MAX) {
            let refill =
                Refill { sink: sink.clone(), rewind: rewind.number, sequences: sequences.to_vec() };
            let shard = run.shards[index as usize].id;
            readers::ask(
                &run.context,
                AskReaderRequest { shard, refill: Some(refill), ..AskReaderRequest::default() },
            )
            .await?;
            run.doing.count(sequences.len() as u64);
        }
    }
    Ok(())
}

/// By the index of their shard, and in order.
async fn find(run: &Arc<Run>, target: usize, rewind: &Rewind) -> Result<BTreeMap<u32, Vec<u64>>> {
    let sink = &run.targets[target];
    // Up to the end, since an earlier rewind may have letters on their way.
    let shards =
        until_delivered(run, sink, &readers::ends(&run.context, &run.shards, false).await?).await?;
    run.doing.begin(format!("reads the changes that sink {} should have", sink.name));
    let changes = OpenNotes::new(run, target, None).await?;
    for (index, shard) in (0..).zip(&shards) {
        let Some(after) = rewind.begins_after(index) else { continue };
        let after = after.max(shard.joined.get(&sink.name).map_or(0, |it| it.after));
        logged::read(&changes.0, index, after, after..rewind.upto[index as usize]).await?;
    }
    run.doing.begin(format!("reads sink {}", sink.name));
    let mut collections = run.collections([]);
    collections.extend(changes.0.collections());
    let found = OpenNotes::new(run, target, None).await?;
    if let Some(damage) = found.read_sink(&shards, collections, Vec::new()).await?.damage.first() {
        let why = format!(
            "{damage}, and may have changes that seem to be lacking; restore or correct that first"
        );
        return Err(Error::new(ErrorKind::Config, why));
    }
    let folder = run.work.clone();
    blocking(SYSTEM, move || {
        let mut lacking = BTreeMap::<_, Vec<_>>::new();
        let sides = [Spill::unnamed(&folder)?.sorted()?, changes.sorted()?, found.sorted()?];
        each_key(sides, |_, known| {
            judge::lacking(known)
                .into_iter()
                .for_each(|(shard, at)| lacking.entry(shard).or_default().push(at));
        })?;
        lacking.values_mut().for_each(|it| it.sort_unstable());
        Ok(lacking)
    })
    .await
}
