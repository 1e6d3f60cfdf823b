//! Deletes the files of a table that no version within the retention needs.

use std::collections::{HashMap, HashSet};

use super::config::DeltaConfig;
use super::log::{self, Log, State, Tombstones};
use super::names::{self, Paths};
use super::vectors;
use crate::error::Result;
use crate::kit::parse;
use crate::sinks::store::Store;

/// Deletes what was removed or abandoned before `expiry_ms`, and cleans the log. `paths` are those of
/// the real one.
pub(super) async fn run(store: &Store, paths: &Paths, expiry_ms: i64) -> Result<()> {
    let old = data_files(store, paths).await?.into_iter().filter(|(_, at_ms)| *at_ms < expiry_ms);
    let mut old: Vec<_> = old.map(|(name, _)| name).collect();
    let pending = paths.pending();
    let has_windows = log::is_published(store, &pending).await?;
    // The log that writers commit to comes first: a file passes from there to the real one.
    let logs: Vec<_> = has_windows.then_some(&pending).into_iter().chain([paths]).collect();
    for (index, paths) in logs.iter().enumerate() {
        if !old.is_empty() {
            let mut log = Log::new(store.clone(), Paths::clone(paths), Tombstones::Kept);
            log.refresh().await?;
            old = unneeded(old, log.state()?, paths, expiry_ms);
            if index == 0 {
                drop_awaited(&mut old, log.state()?);
            }
        }
    }
    for name in old {
        store.delete(&format!("{}/{name}", paths.folder)).await?;
    }
    for paths in logs {
        Log::clean(store, paths, expiry_ms).await?;
    }
    Ok(())
}

/// The names of all data files and files of vectors in a table's folder, and when each was written.
pub(super) async fn data_files(store: &Store, paths: &Paths) -> Result<Vec<(String, i64)>> {
    let listed = store.names_after(&paths.folder, &paths.folder, usize::MAX).await?;
    let table = paths.folder.rsplit('/').next();
    let files = listed.iter().filter_map(|file| {
        let mut parts = file.location.as_ref().rsplit('/');
        let name = parts.next().filter(|name| is_data(name))?;
        (parts.next() == table).then(|| (name.to_owned(), file.last_modified.timestamp_millis()))
    });
    Ok(files.collect())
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
    // Without a log, nothing says which files are the table.
    names.retain(|name| state.version.is_some() && !needed.contains(name));
    names
}

/// A file that a journal lists is needed however old it is, until its shard has committed it.
fn drop_awaited(names: &mut Vec<String>, state: &State) {
    let sequences: HashMap<_, _> =
        state.app_ids().map(|id| (names::tag(id), state.txn(id))).collect();
    let is_awaited =
        |(tag, sequence): (&str, u64)| sequence > sequences.get(tag).copied().unwrap_or(0);
    names.retain(|name| !names::parse_file(name).is_some_and(is_awaited));
}
