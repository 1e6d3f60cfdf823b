//! Removes the rows that newer changes of their keys replace.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use futures::{StreamExt as _, TryStreamExt as _};
use roaring::RoaringTreemap;

use super::file::{self, OldFile};
use super::index::FileIndex;
use super::journal::StoredFile;
use super::log::{Action, Add, Vector};
use super::names::{self, Paths};
use super::vectors::{self, VectorFile};
use super::{REQUESTS_MAX, SYSTEM, damaged};
use crate::error::{Error, Result};
use crate::kit::compute;
use crate::sinks::store::Store;

/// What one shard has read or written of one table's files. All of it can be read again.
#[derive(Debug)]
pub(super) struct Files {
    store: Store,
    paths: Paths,
    /// By their paths in the log.
    indexes: HashMap<String, Arc<FileIndex>>,
    dead: HashMap<String, (Vector, RoaringTreemap)>,
}

impl Files {
    pub(super) fn new(store: Store, paths: Paths) -> Self {
        Self { store, paths, indexes: HashMap::new(), dead: HashMap::new() }
    }

    /// Spares reading the keys of a file that was just written.
    pub(super) fn remember(&mut self, name: String, index: Arc<FileIndex>) {
        self.indexes.insert(name, index);
    }

    /// Forgets all others.
    pub(super) fn retain(&mut self, live: &[Arc<Add>]) {
        let live: HashSet<_> = live.iter().map(|file| &file.path).collect();
        self.indexes.retain(|path, _| live.contains(path));
        self.dead.retain(|path, _| live.contains(path));
    }

    pub(super) fn memory_bytes(&self) -> u64 {
        self.indexes.values().map(|index| index.memory_bytes()).sum()
    }

    /// Returns actions that remove all rows from `old` whose keys are in `new`. Stores the files that
    /// they refer to.
    pub(super) async fn replace(
        &mut self,
        old: &[Arc<Add>],
        new: &[&StoredFile],
        uses_vectors: bool,
    ) -> Result<Vec<Action>> {
        let all = old
            .iter()
            .map(|it| (&it.path, it.size))
            .chain(new.iter().map(|it| (&it.name, it.size)));
        self.read_indexes(all.collect()).await?;
        let index = |path: &String| Arc::clone(&self.indexes[path]);
        let searched: Vec<_> = old.iter().map(|file| index(&file.path)).collect();
        let keys: Vec<_> = new.iter().map(|file| index(&file.name)).collect();
        let search = move |file: &Arc<FileIndex>| {
            let mut rows: Vec<_> = keys.iter().flat_map(|keys| file.matches(keys)).collect();
            rows.sort_unstable();
            (file.rows, rows.into_iter().map(u64::from).collect::<RoaringTreemap>())
        };
        let found: Vec<_> =
            compute(SYSTEM, move || Ok(searched.iter().map(search).collect())).await?;
        let (mut actions, mut vectors) = (Vec::new(), VectorFile::new());
        for (file, (rows, found)) in
            old.iter().zip(found).filter(|(_, (_, found))| !found.is_empty())
        {
            let mut dead = self.dead_rows(file).await?;
            if found.is_subset(&dead) {
                continue;
            }
            dead |= found;
            actions.push(file.removed(true).into());
            if dead.len() < rows && uses_vectors {
                let vector = vectors.push(&dead)?;
                actions.push(file.with_vector(rows, vector.clone()).into());
                self.dead.insert(file.path.clone(), (vector, dead));
            } else if dead.len() < rows {
                let rewritten = self.rewrite(vec![(file, dead)], true).await?;
                actions.push(Add::new(&rewritten, true).into());
            }
        }
        vectors.store(&self.store, &self.paths).await?;
        Ok(actions)
    }

    /// Stores one file with all rows of `files` but those given. They must have the same tag.
    pub(super) async fn rewrite(
        &mut self,
        files: Vec<(&Arc<Add>, RoaringTreemap)>,
        is_indexed: bool,
    ) -> Result<StoredFile> {
        let tag = files.first().map_or(names::ANY_SHARD, |(file, _)| names::tag_of(&file.path));
        let name = names::file(names::DATA, tag, 0);
        let mut old = Vec::new();
        for (file, dead) in files {
            let path = self.paths.file(&file.path);
            let bytes =
                self.store.get(&path).await?.ok_or_else(|| damaged(&path, "it is missing"))?;
            old.push(OldFile { path, bytes, dead });
        }
        let path = self.paths.file(&name);
        let (path, new, index) = compute(SYSTEM, move || {
            let new = file::merge(&old)?;
            let index = is_indexed.then(|| FileIndex::of(&path, new.bytes.clone())).transpose()?;
            Ok((path, new, index))
        })
        .await?;
        self.store.put(&path, new.bytes.clone()).await?;
        self.indexes.extend(index.map(|index| (name.clone(), Arc::new(index))));
        Ok(new.stored_as(name))
    }

    pub(super) async fn dead_rows(&mut self, file: &Add) -> Result<RoaringTreemap> {
        let Some(vector) = &file.deletion_vector else { return Ok(RoaringTreemap::new()) };
        if let Some((_, rows)) = self.dead.get(&file.path).filter(|(known, _)| known == vector) {
            return Ok(rows.clone());
        }
        let rows = vectors::read(&self.store, &self.paths, vector).await?;
        self.dead.insert(file.path.clone(), (vector.clone(), rows.clone()));
        Ok(rows)
    }

    /// `files` are paths in the log, and sizes.
    async fn read_indexes(&mut self, files: Vec<(&String, u64)>) -> Result<()> {
        let missing = files.into_iter().filter(|(path, _)| !self.indexes.contains_key(*path));
        let missing: Vec<_> = missing.map(|(path, size)| (path.clone(), size)).collect();
        let (store, paths) = (&self.store, &self.paths);
        let reads = futures::stream::iter(missing).map(|(path, size)| async move {
            let index = FileIndex::read(store, paths.file(&path), size).await?;
            Ok::<_, Error>((path, Arc::new(index)))
        });
        let read: Vec<_> = reads.buffer_unordered(REQUESTS_MAX).try_collect().await?;
        self.indexes.extend(read);
        Ok(())
    }
}
