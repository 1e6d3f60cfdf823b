//! Deletes data files that an earlier owner wrote and never committed.

use std::collections::HashSet;
use std::time::Duration;

use super::chain::Chain;
use super::names;
use crate::error::Result;
use crate::kit::{OwnedTask, path_part};
use crate::sinks::SinkShard;
use crate::sinks::store::Store;

/// Younger files are kept: their owner may not know yet that it was fenced.
const AGE_MS_MIN: i64 = 60 * 60 * 1000;
/// When to sweep again, for files that were too young the first time.
const SECOND_SWEEP_AFTER: Duration = Duration::from_secs(70 * 60);
/// Manifests to read, counted back from the fence. Files of earlier commits are kept.
const MANIFESTS_MAX: u64 = 256;
/// Most names to read in one folder.
const FILES_MAX: usize = 100_000;

/// Sweeps now and once again later, in the background, until dropped.
#[derive(Debug)]
pub(super) struct Sweeper(#[expect(dead_code, reason = "sweeps until dropped")] OwnedTask<()>);

impl Sweeper {
    /// `now_ms` returns the time of the wall clock.
    pub(super) fn start(store: Store, shard: SinkShard, fence: u64, now_ms: fn() -> i64) -> Self {
        Self(OwnedTask::spawn(async move {
            log_result(sweep(&store, &shard, fence, now_ms()).await);
            tokio::time::sleep(SECOND_SWEEP_AFTER).await;
            log_result(sweep(&store, &shard, fence, now_ms()).await);
        }))
    }
}

fn log_result(swept: Result<usize>) {
    match swept {
        Ok(0) => {}
        Ok(files) => tracing::info!(files, "deleted unlisted files of the lake"),
        Err(error) => tracing::warn!(%error, "could not delete unlisted files of the lake"),
    }
}

/// Deletes the shard's files that are old enough, have a lower epoch than the shard, and are in no
/// manifest up to link `fence`. Returns how many.
///
/// This is safe because the fence stops those epochs: files that they have not listed by then are
/// never listed.
pub(super) async fn sweep(
    store: &Store,
    shard: &SinkShard,
    fence: u64,
    now_ms: i64,
) -> Result<usize> {
    let (listed, from) = listed(store, shard, fence).await?;
    let mut deleted = 0;
    let data = names::data_folder(&shard.export);
    for collection in store.folders(&data).await? {
        let folder = format!("{data}/{collection}");
        let first = format!("{folder}/{}", path_part(&shard.shard));
        for object in store.names_after(&folder, &first, FILES_MAX).await? {
            let Some(name) = object.location.filename() else { continue };
            let Some((epoch, start)) = names::parse_data(&shard.shard, name) else { continue };
            let path = format!("{folder}/{name}");
            let old = object.last_modified.timestamp_millis() < now_ms - AGE_MS_MIN;
            if epoch < shard.epoch.0 && start >= from && old && !listed.contains(&path) {
                store.delete(&path).await?;
                deleted += 1;
            }
        }
    }
    Ok(deleted)
}

/// The files of the last manifests up to link `fence`, and the first sequence from which the list
/// is complete.
async fn listed(store: &Store, shard: &SinkShard, fence: u64) -> Result<(HashSet<String>, u64)> {
    let oldest = fence.saturating_sub(MANIFESTS_MAX).max(1);
    let mut paths = HashSet::new();
    let mut from = u64::MAX;
    for number in (oldest..=fence).rev() {
        let manifest = Chain::manifest(store, shard, number).await?;
        from = from.min(manifest.from);
        paths.extend(manifest.files.into_iter().map(|file| file.path));
    }
    Ok((paths, if oldest == 1 { 0 } else { from }))
}
