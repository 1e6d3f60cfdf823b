//! Deletes the files of a table that no version within the retention needs.

use std::collections::{HashMap, HashSet};

use super::config::DeltaConfig;
use super::log::{Log, State, Tombstones};
use super::names::{self, Paths};
use super::vectors;
use crate::error::Result;
use crate::kit::parse;
use crate::sinks::store::Store;

/// Deletes what was removed or abandoned before `expiry_ms`, and cleans the log.
pub(super) async fn run(store: &Store, paths: &Paths, expiry_ms: i64) -> Result<()> {
    let listed = store.names_after(&paths.folder, &paths.folder, usize::MAX).await?;
    let table = paths.folder.rsplit('/').next();
    let old = listed.iter().filter(|file| file.last_modified.timestamp_millis() < expiry_ms);
    let old = old.filter_map(|file| {
        let mut parts = file.location.as_ref().rsplit('/');
        let name = parts.next().filter(|name| is_data(name))?;
        (parts.next() == table).then(|| name.to_owned())
    });
    let old: Vec<_> = old.collect();
    if !old.is_empty() {
        let mut log = Log::new(store.clone(), paths.clone(), Tombstones::Kept);
        log.refresh().await?;
        for name in unneeded(old, log.state()?, paths, expiry_ms) {
            store.delete(&format!("{}/{name}", paths.folder)).await?;
        }
    }
    Log::clean(store, paths, expiry_ms).await
}

/// Checkpoints and cleans the table of a collection as a writer would at `now_ms`; for benchmarks.
#[doc(hidden)]
pub async fn clean_table(
    settings: toml::Table,
    export: &str,
    collection: &str,
    now_ms: i64,
) -> Result<()> {
    let config: DeltaConfig = parse("[[sink]]", settings)?;
    let (store, paths) =
        (Store::open(&config.address())?, Paths::new(export, &names::table(collection)));
    super::keeper::checkpoint(&store, &paths, config.expiry_ms(now_ms)).await?;
    run(&store, &paths, config.expiry_ms(now_ms)).await
}

fn is_data(name: &str) -> bool {
    let is_hidden = name.starts_with(['_', '.']) && names::parse_file(name).is_none();
    !is_hidden && (name.ends_with(".parquet") || name.starts_with("deletion_vector_"))
}

fn unneeded(mut names: Vec<String>, state: &State, paths: &Paths, expiry_ms: i64) -> Vec<String> {
    let live = state.files.values().map(|it| (&it.path, &it.deletion_vector));
    let recent =
        state.removed_since(expiry_ms).into_iter().map(|it| (&it.path, &it.deletion_vector));
    let mut needed = HashSet::new();
    for (path, vector) in live.chain(recent) {
        // By name alone: another program may have written an absolute path.
        needed.extend(paths.file(path).rsplit('/').next().map(str::to_owned));
        needed.extend(vector.as_ref().and_then(vectors::file_of));
    }
    // A file that a journal lists is needed however old it is, until its shard has committed it.
    let sequences: HashMap<_, _> =
        state.app_ids().map(|id| (names::tag(id), state.txn(id))).collect();
    let is_awaited =
        |(tag, sequence): (&str, u64)| sequence > sequences.get(tag).copied().unwrap_or(0);
    // Without a log, nothing says which files are the table.
    let is_known = state.version.is_some();
    names.retain(|name| {
        is_known && !needed.contains(name) && !names::parse_file(name).is_some_and(is_awaited)
    });
    names
}
