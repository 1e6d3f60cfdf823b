//! Turns the rows of a backup into those of an export that continues beside its sinks (adr/0027).
//!
//! ```text
//!   source   ──────┬────────────┬─────────┬──────────►
//!               backup       sink A     sink B
//!   new log                     ╞═════════╪══════════►   A gets all of it, B what follows its own position
//! ```
//!
//! A backup only says which shards there are. Where each continues, the sinks say.

mod ask; // opens the sinks
mod place; // how far one sink is in the source
mod shard; // where one shard continues

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::StreamExt as _;
use tidegate_connectors::error::{Error, ErrorKind, Result};
use tidegate_connectors::sources::Source;
use tidegate_proto::v1::{
    Checkpoint, Export, ExportRows, Shard, ShardId, SinkWindowing, WindowEntry,
};

use self::ask::Sinks;
use self::shard::Restart;
use crate::clock;
use crate::roles::exports::Job;

/// The most shards that ask their sinks at a time.
const ASKED_MAX: usize = 16;

/// What is to be proposed.
#[derive(Debug)]
pub(crate) struct Prepared {
    pub(crate) rows: ExportRows,
    /// For the operator.
    pub(crate) warnings: BTreeSet<String>,
}

/// Fences all earlier writers. `rows` has the export's `origin`, and only the sinks of `job`. `report` is
/// told how many shards are done, and of how many.
pub(crate) async fn prepare(
    job: &Job,
    mut rows: ExportRows,
    report: impl Fn(usize, usize) + Sync,
) -> Result<Prepared> {
    let mut export = rows.export.take().unwrap_or_default();
    if rows.shards.is_empty() {
        rows.shards = discovered(&job.source).await?;
    }
    export.shards = u32::try_from(rows.shards.len()).unwrap_or(u32::MAX);
    let (before, mut warnings) = (rows.shards.clone(), BTreeSet::new());
    // Epochs have risen since the backup, but by less than one a millisecond.
    let epoch = before.iter().map(|it| it.epoch + 1).fold(clock::now_ms().unsigned_abs(), u64::max);
    let sinks = Sinks { job, export: &export, shards: &before, epoch };
    sinks.check_not_split().await?;
    let answers = Vec::from_iter(before.iter().map(|shard| sinks.committed(shard)));
    let mut answers = futures::stream::iter(answers).buffered(ASKED_MAX).enumerate();
    // Parents come before their children.
    let mut lacking_of = BTreeMap::<_, BTreeSet<_>>::new();
    while let Some((index, committed)) = answers.next().await {
        let parents = before[index].spec.iter().flat_map(|it| &it.parents);
        let lacking =
            parents.filter_map(|it| lacking_of.get(it.as_str())).flatten().cloned().collect();
        let mut restart =
            Restart { job, epoch, committed: committed?, lacking, warnings: &mut warnings };
        rows.gaps.extend(restart.apply(&mut rows.shards[index])?);
        lacking_of.insert(before[index].name(), restart.lacking);
        report(index + 1, before.len());
    }
    drop(answers);
    let newest = sinks.newest_windows().await?;
    rows.windows = continue_windows(&mut export, newest);
    forget_work(&mut export, &mut rows);
    warnings.extend(losses(&export, &rows));
    Ok(Prepared { rows: ExportRows { export: Some(export), ..rows }, warnings })
}

/// For a backup from before the shards were known.
async fn discovered(source: &Arc<dyn Source>) -> Result<Vec<Shard>> {
    let shard = |(index, spec)| Shard {
        id: Some(ShardId { export_id: 0, index }),
        spec: Some(spec),
        captured: Some(Checkpoint::default()),
        ..Shard::default()
    };
    Ok((0..).zip(source.discover().await?).map(shard).collect())
}

/// Takes each sink's newest window. The number after the highest is skipped: a sink may have begun to publish
/// a window with it.
fn continue_windows(export: &mut Export, newest: Vec<WindowEntry>) -> Vec<WindowEntry> {
    let Some(windowing) = &mut export.windowing else { return Vec::new() };
    let number = |entry: &WindowEntry| entry.window.as_ref().map_or(0, |it| it.number);
    let sealed = newest.iter().map(number).fold(windowing.sealed, u64::max) + 1;
    (windowing.sealed, windowing.cuts, windowing.open) = (sealed, windowing.cuts.max(sealed), None);
    let passed = |published| SinkWindowing {
        passed: sealed,
        published,
        at_ms: clock::now_ms(),
        failure: String::new(),
    };
    windowing.sinks = export.sinks.iter().map(|it| (it.name.clone(), passed(0))).collect();
    let mut entries: Vec<WindowEntry> = Vec::new();
    for entry in newest {
        windowing.sinks.extend(entry.sinks.keys().map(|it| (it.clone(), passed(number(&entry)))));
        match entries.iter_mut().find(|it| number(it) == number(&entry)) {
            Some(known) => known.sinks.extend(entry.sinks),
            None => entries.push(entry),
        }
    }
    entries
}

/// Removes what belonged to the lost nodes.
fn forget_work(export: &mut Export, rows: &mut ExportRows) {
    (export.verification, export.rewind) = (None, None);
    export.verified.clear();
    for subscription in &mut rows.subscriptions {
        subscription.members.clear();
        subscription.owners.clear();
    }
    for erasure in &mut rows.erasures {
        erasure.truncated.clear();
        erasure.compacted.clear();
    }
}

fn losses(export: &Export, rows: &ExportRows) -> impl Iterator<Item = String> {
    let name = &export.name;
    let letters = (!rows.letters.is_empty()).then(|| {
        format!("its dead letters have lost their changes; see `tidegate dlq list {name}`")
    });
    let subscriptions = rows.subscriptions.iter().map(move |it| {
        format!(
            "subscription {0} lacks the changes that it had not acknowledged; `tidegate subscription \
             reset {name} {0}` lets it go on",
            it.name
        )
    });
    letters.into_iter().chain(subscriptions)
}

fn split(shard: &Shard) -> Error {
    let why = format!(
        "shard {} was split after this backup, or while it was taken; restore a later one. Without one, \
         apply the export's file with other locations for its sinks",
        shard.name()
    );
    Error::new(ErrorKind::Config, why)
}
