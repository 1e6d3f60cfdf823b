//! Merges small files, and rewrites those with many dead rows.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::config::Shape;
use super::journal::StoredFile;
use super::log::{Action, Add, Log, TRIES_MAX};
use super::names::{self, ANY_SHARD};
use super::writer::{Target, Writer};
use crate::error::Result;

/// So many small files with about the same number of rows become one. A row is so rewritten once for
/// each time that its file grows by this factor, and not with every merge.
const FAN_IN: usize = 8;
/// Files of this size and above are not merged.
const SMALL_BYTES: u64 = 8 << 20;
/// The most bytes that are merged at once.
const MERGED_BYTES: u64 = 64 << 20;
/// A file with this share of dead rows is rewritten, unless they are too few to matter.
const DEAD_PERCENT: u64 = 30;
const DEAD_ROWS_MIN: u64 = 1000;

/// Does one merge, if any is due; returns whether. The shard's commits to this table wait meanwhile:
/// they would keep changing the files.
pub(super) async fn step(writer: &Writer, target: &Target) -> Result<bool> {
    let mut files = target.files.lock().await;
    let chosen = choose(&writer.mergeable(target.table.log().await?.state()?));
    if chosen.is_empty() {
        return Ok(false);
    }
    let mut old = Vec::new();
    for file in &chosen {
        old.push((file, files.dead_rows(file).await?));
    }
    let merged = files.rewrite(old, writer.config.shape == Shape::Current).await?;
    commit(&mut *target.table.log().await?, &chosen, &merged).await.map(|_| true)
}

/// Commits `new` in place of `old`, as no change of data. False if another writer has changed one of them;
/// the new file is then left to the vacuum.
pub(super) async fn commit(log: &mut Log, old: &[Arc<Add>], new: &StoredFile) -> Result<bool> {
    let removes = old.iter().map(|file| Action::from(file.removed(false)));
    let actions: Vec<_> = removes.chain([Add::new(new, false).into()]).collect();
    for _ in 0..TRIES_MAX {
        let live = &log.state()?.files;
        if old.iter().any(|file| live.get(&file.path) != Some(file)) {
            break;
        }
        if log.commit("OPTIMIZE", actions.clone()).await? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The files to merge next. Only files of one shard are merged, and none of other programs.
fn choose(files: &[Arc<Add>]) -> Vec<Arc<Add>> {
    let mut tiers = BTreeMap::<_, Vec<_>>::new();
    for file in files {
        let Some(rows) = file.rows() else { continue };
        let dead = file.deletion_vector.as_ref().map_or(0, |vector| vector.cardinality);
        if dead >= DEAD_ROWS_MIN && dead * 100 >= rows * DEAD_PERCENT {
            return vec![Arc::clone(file)];
        }
        let tag = names::tag_of(&file.path);
        if file.size < SMALL_BYTES && tag != ANY_SHARD {
            let tier = rows.saturating_sub(dead).max(1).ilog(FAN_IN as u64);
            tiers.entry((tier, tag)).or_default().push(Arc::clone(file));
        }
    }
    let mut bytes = 0;
    let full = tiers.into_values().find(|tier| tier.len() >= FAN_IN).unwrap_or_default();
    let fits = |file: &Arc<Add>| {
        bytes += file.size;
        bytes <= MERGED_BYTES
    };
    full.into_iter().take_while(fits).collect()
}
