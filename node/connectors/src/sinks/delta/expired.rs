//! Verifies a window of a history whose version is no longer kept, by the rows of the newest version.

use std::collections::BTreeMap;

use arrow::array::AsArray as _;
use arrow::datatypes::Int64Type;
use tidegate_proto::v1::{Window, WindowShard};

use super::SYSTEM;
use super::file::{self, OldFile};
use super::names::Paths;
use super::read_back::{fetch, newest};
use crate::error::Result;
use crate::kit::compute;
use crate::sinks::erasing::ERASED;
use crate::sinks::publisher::counted;
use crate::sinks::store::Store;
use crate::sinks::{Findings, Manifest};

const COLUMNS: [&str; 3] = ["_shard", "_sequence", "_operation"];

#[derive(Default)]
struct Found {
    /// By shard, with those that are erased.
    rows: BTreeMap<String, u64>,
    erased: u64,
}

/// Reads all of `tables`.
pub(super) async fn verify(
    store: &Store,
    tables: Vec<Paths>,
    manifest: &Manifest,
) -> Result<Findings> {
    let (mut found, mut damage) = (Found::default(), Vec::new());
    for paths in tables {
        for add in newest(store, &paths).await?.state()?.files.clone().values() {
            let Some(file) = fetch(store, &paths, add).await? else {
                damage.push(format!("{} is missing", paths.file(&add.path)));
                continue;
            };
            let window = manifest.window().clone();
            found = compute(SYSTEM, move || found.count(&file, &window).map(|()| found)).await?;
        }
    }
    for range in &manifest.window().shards {
        let (rows, least) =
            (found.rows.get(&range.name).copied().unwrap_or(0), least(manifest, range));
        damage.extend(
            (rows < least).then(|| format!("shard {} has {rows} of {least} rows", range.name)),
        );
    }
    let rows = counted(found.rows.values().sum::<u64>(), "row");
    let checked = format!("only the number of its {rows}, as it is older than `retention-hours`");
    Ok(Findings { checked, damage }.with_erased(found.erased))
}

/// The fewest rows that the sink has got of a shard.
fn least(manifest: &Manifest, range: &WindowShard) -> u64 {
    if manifest.sample().is_some() || manifest.without().contains_key(&range.name) {
        return 0;
    }
    let (all, parked) =
        (range.counts.clone().unwrap_or_default(), manifest.parked().get(&range.name));
    let changes = all.inserts + all.updates + all.upserts + all.deletes + all.rows;
    changes.saturating_sub(all.lane_rows + parked.map_or(0, Vec::len) as u64)
}

impl Found {
    /// CPU-bound.
    fn count(&mut self, file: &OldFile, window: &Window) -> Result<()> {
        let ranges =
            BTreeMap::from_iter(window.shards.iter().map(|it| (&*it.name, it.after + 1..=it.upto)));
        for rows in file::columns(file, COLUMNS)? {
            let rows = rows?;
            let [shards, sequences, operations] = COLUMNS.map(|name| rows.column_by_name(name));
            let [shards, operations] = [shards, operations].map(|it| it?.as_string_opt::<i32>());
            let sequences = sequences.and_then(|it| it.as_primitive_opt::<Int64Type>());
            let Some(((shards, sequences), operations)) = shards.zip(sequences).zip(operations)
            else {
                continue;
            };
            let places = shards.iter().zip(sequences).zip(operations);
            let own = places.filter_map(|((shard, sequence), operation)| {
                ranges
                    .get(shard?)?
                    .contains(&sequence?.cast_unsigned())
                    .then_some((shard?, operation))
            });
            for (shard, operation) in own {
                *self.rows.entry(shard.to_owned()).or_default() += 1;
                self.erased += u64::from(operation == Some(ERASED));
            }
        }
        Ok(())
    }
}
