//! Collects what a look reads of a sink, or of the spool.

use std::collections::{BTreeSet, HashSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use tidegate_connectors::error::Result;
use tidegate_connectors::kit::{blocking, unfinished};
use tidegate_connectors::sinks::{Coverage, FoundRow, Reading};
use tidegate_proto::v1::Shard;

use super::entry::Entry;
use super::run::{Run, Target};
use super::spill::{Sorted, Spill};
use super::{SYSTEM, sinks};

/// Takes the entries of a sink, or of the spool, from any thread.
pub(super) struct Notes {
    pub(super) run: Arc<Run>,
    target: usize,
    /// `None` for all keys.
    only: Option<Arc<HashSet<u128>>>,
    /// Taken when the look ends or is dropped, which stops those who still read.
    spill: Mutex<Option<Spill>>,
    /// Those of the batches that it was given.
    collections: Mutex<BTreeSet<String>>,
}

pub(super) struct OpenNotes(pub(super) Arc<Notes>);

impl Notes {
    pub(super) fn target(&self) -> &Target {
        &self.run.targets[self.target]
    }

    pub(super) fn wants(&self, id: u128, collection: &str, key: &[u8]) -> bool {
        self.only.as_ref().is_none_or(|only| only.contains(&id))
            && self.target().has(key)
            && self.run.covers(collection, key)
    }

    pub(super) fn collections(&self) -> BTreeSet<String> {
        self.collections.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(super) fn note_collections(&self, names: &[String]) {
        let mut all = self.collections.lock().unwrap_or_else(PoisonError::into_inner);
        all.extend(names.iter().filter(|it| !it.is_empty()).cloned());
    }

    pub(super) fn push(&self, entry: &Entry) -> Result<()> {
        self.spill().as_mut().ok_or_else(|| unfinished(SYSTEM))?.push(entry)
    }

    fn take(&self, row: &FoundRow<'_>) -> Result<()> {
        self.run.doing.count(1);
        match self.wants(row.id, row.collection, row.key) {
            true => self.push(&Entry::new(row)),
            false => self.spill().as_ref().map(drop).ok_or_else(|| unfinished(SYSTEM)),
        }
    }

    fn spill(&self) -> MutexGuard<'_, Option<Spill>> {
        self.spill.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl OpenNotes {
    pub(super) async fn new(
        run: &Arc<Run>,
        target: usize,
        only: Option<Arc<HashSet<u128>>>,
    ) -> Result<Self> {
        let folder = run.work.clone();
        let spill = blocking(SYSTEM, move || Spill::unnamed(&folder)).await?;
        Ok(Self(Arc::new(Notes {
            run: Arc::clone(run),
            target,
            only,
            spill: Some(spill).into(),
            collections: Mutex::default(),
        })))
    }

    /// Takes what its sink has of these collections, and unless `keys` is empty, may read only those.
    pub(super) async fn read_sink(
        &self,
        shards: &[Shard],
        collections: BTreeSet<String>,
        keys: Vec<Bytes>,
    ) -> Result<Coverage> {
        let (notes, Target { name, back, .. }) = (Arc::clone(&self.0), self.0.target());
        let (shards, take) =
            (sinks::positions(shards, name), Box::new(move |row: FoundRow<'_>| notes.take(&row)));
        let ids = self.0.only.clone();
        Arc::clone(back).read(Arc::new(Reading { shards, collections, keys, ids, take })).await
    }

    pub(super) fn sorted(self) -> Result<Sorted<Entry>> {
        let spill = self.0.spill().take();
        spill.ok_or_else(|| unfinished(SYSTEM))?.sorted()
    }
}

impl Drop for OpenNotes {
    fn drop(&mut self) {
        self.0.spill().take();
    }
}
