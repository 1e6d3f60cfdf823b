//! Reads a shard's spool, or a sink, from end to end, and keeps what concerns some keys.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use tidegate_connectors::error::{Error, ErrorKind, Result};
use tidegate_connectors::kit::compute;
use tidegate_connectors::sinks::{FoundRow, Reading};
use tidegate_proto::Frame;
use tidegate_proto::v1::{Export, ShardId};

use super::SYSTEM;
use crate::roles::Context;
use crate::verify::sinks;

/// Folds the retained batches of a shard, up to the one with `upto`, into `found`. `each` may take long.
pub(super) async fn spool<T: Send + 'static>(
    context: &Context,
    (id, upto): (ShardId, u64),
    mut found: T,
    each: fn(&mut T, &Frame) -> Result<()>,
) -> Result<T> {
    let mut frames = context.exchange.frames(id, 0..upto).retained(upto);
    while let Some(frames) = frames.next().await? {
        let fold = move || frames.iter().try_for_each(|it| each(&mut found, it)).map(|()| found);
        found = compute(SYSTEM, fold).await?;
    }
    Ok(found)
}

/// What to read of a sink.
pub(super) struct SinkSearch<'a> {
    pub(super) export: &'a Export,
    pub(super) sink: &'a str,
    /// Empty for all.
    pub(super) collection: &'a str,
    /// Encoded; other rows may come too. Empty for all.
    pub(super) keys: Vec<Bytes>,
}

impl SinkSearch<'_> {
    /// What `pick` makes of the rows, in any order. Fails if a file cannot be read: it may have more.
    pub(super) async fn run<T: Send + 'static>(
        self,
        context: &Context,
        pick: impl Fn(FoundRow<'_>) -> Option<T> + Send + Sync + 'static,
    ) -> Result<Vec<T>> {
        let (Self { export, sink, collection, keys }, control) = (self, &context.control);
        let back =
            sinks::open(control, &*context.exports.job(export.id).await?, export, sink).await?;
        let (shards, known) = control.read(|state| {
            let known = state.schemas_of(export.id).map(|it| it.collection.clone());
            (Vec::from_iter(state.shards_of(export.id).cloned()), BTreeSet::from_iter(known))
        });
        let only = collection.to_owned();
        let collections = if only.is_empty() { known } else { [only.clone()].into() };
        let found = Arc::new(Mutex::new(Vec::new()));
        let shared = Arc::clone(&found);
        let take = Box::new(move |row: FoundRow<'_>| {
            if let Some(picked) =
                (only.is_empty() || row.collection == only).then(|| pick(row)).flatten()
            {
                shared.lock().unwrap_or_else(PoisonError::into_inner).push(picked);
            }
            Ok(())
        });
        let shards = sinks::positions(&shards, sink);
        let reading = Reading { shards, collections, keys, ids: None, take };
        if let Some(damage) = back.read(Arc::new(reading)).await?.damage.first() {
            return Err(Error::new(
                ErrorKind::Corrupt,
                format!("{damage}; restore or correct that"),
            ));
        }
        Ok(std::mem::take(&mut *found.lock().unwrap_or_else(PoisonError::into_inner)))
    }
}
