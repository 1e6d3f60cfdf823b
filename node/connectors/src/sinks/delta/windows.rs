//! Publishes a window: one commit for each table that it changes, and then a manifest with the version
//! of every table.

use std::collections::BTreeMap;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use serde::{Deserialize, Serialize};
use tonic::async_trait;

use super::config::Shape;
use super::journal::Journal;
use super::log::{self, Log, Tombstones};
use super::names::{self, Paths};
use super::{Delta, REQUESTS_MAX, expired, keeper, vectors};
use crate::error::{ErrorKind, Result};
use crate::kit::{OwnedTask, clock};
use crate::sinks::publisher::{counted, expect};
use crate::sinks::store::{Manifests, Store};
use crate::sinks::{Due, Findings, Manifest, Publisher, SinkShard, Wanted};

pub(super) struct DeltaPublisher {
    sink: Delta,
    store: Store,
    manifests: Manifests,
    /// By name.
    tables: BTreeMap<String, Table>,
    /// The journals were found where the cluster expects them, so this is where the writers write.
    is_confirmed: bool,
}

struct Table {
    paths: Paths,
    pending: Log,
    real: Log,
    /// In the last window.
    version: Option<Version>,
    checkpoint: Option<OwnedTask<()>>,
}

#[derive(Debug, Default, Deserialize, Serialize)]
pub(super) struct Content {
    /// By name.
    pub(super) tables: BTreeMap<String, Version>,
}

#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
pub(super) struct Version {
    pub(super) version: u64,
    /// Of its entry in the log.
    blake3: String,
}

impl DeltaPublisher {
    pub(super) fn open(sink: &Delta, of: &SinkShard) -> Result<Self> {
        let (store, folder) = (sink.store()?, names::windows(&of.export));
        let manifests = Manifests::new(store.clone(), &sink.config.path, folder, of.clone());
        Ok(Self {
            sink: sink.clone(),
            store,
            manifests,
            tables: BTreeMap::new(),
            is_confirmed: false,
        })
    }

    /// The last published window that is `wanted`. Reads about twice log2 of their number.
    pub(super) async fn find(&self, wanted: Wanted) -> Result<Option<Manifest>> {
        let (mut best, mut low, mut high, mut step) = (None, 1, u64::MAX, 1_u64);
        while low < high {
            let middle = low + (step - 1).min((high - low) / 2);
            step = step.saturating_mul(2);
            match self.manifests.first_from(middle).await?.filter(|it| wanted.admits(it.window())) {
                Some(found) => (low, best) = (found.window().number + 1, Some(found)),
                None => high = middle,
            }
        }
        Ok(best)
    }

    async fn confirm(&mut self, due: &Due) -> Result<()> {
        for (name, expected) in due.shards().filter(|_| !self.is_confirmed) {
            let shard = SinkShard { shard: name.to_owned(), ..self.manifests.of.clone() };
            expect(name, expected, Journal::sequence(self.store.clone(), &shard).await?)?;
        }
        self.is_confirmed = true;
        Ok(())
    }

    /// Tables that have had no change since the export got windows are among them.
    async fn find_tables(&mut self) -> Result<()> {
        let export = &self.manifests.of.export;
        let mut found = self.store.folders(&names::export(export)).await?;
        found.retain(|name| names::is_table(name) && !self.tables.contains_key(name));
        for name in found {
            let paths = Paths::new(export, &name);
            Log::fork(&self.store, &paths).await?;
            let log = |paths| Log::new(self.store.clone(), paths, Tombstones::Skipped);
            let (pending, real) = (log(paths.pending()), log(paths.clone()));
            self.tables
                .insert(name, Table { paths, pending, real, version: None, checkpoint: None });
        }
        Ok(())
    }

    /// The entry of this version, and the files that it adds; returns how many.
    async fn verify_table(
        &self,
        paths: &Paths,
        at: &Version,
        damage: &mut Vec<String>,
    ) -> Result<usize> {
        if let Some(found) =
            self.store.damage(&names::entry(&paths.log, at.version), &at.blake3).await?
        {
            damage.push(found);
            return Ok(0);
        }
        let files = log::added_by(&self.store, paths, at.version).await?;
        for file in &files {
            if let Some(hash) = file.hash() {
                damage.extend(self.store.damage(&paths.file(&file.path), hash).await?);
            }
            let Some(vector) = &file.deletion_vector else { continue };
            match vectors::read(&self.store, paths, vector).await {
                Err(error) if error.kind() == ErrorKind::Corrupt => damage.push(error.to_string()),
                read => drop(read?),
            }
        }
        Ok(files.len())
    }
}

impl Table {
    async fn publish(
        &mut self,
        store: &Store,
        of: &SinkShard,
        due: &Due,
        expiry_ms: i64,
    ) -> Result<()> {
        self.pending.refresh().await?;
        let pending = self.pending.state()?;
        // A committer that has slept finds the changes of later windows.
        for (shard, expected) in due.shards() {
            expect(shard, &(0..=*expected.end()), pending.txn(&names::app_id(of, shard)))?;
        }
        if pending.metadata.is_none() {
            return Ok(());
        }
        let version = self.real.mirror(pending, due.window.number).await?;
        if self.version.as_ref().is_none_or(|known| known.version != version) {
            let path = names::entry(&self.paths.log, version);
            let entry =
                store.get(&path).await?.ok_or_else(|| super::damaged(&path, "it is missing"))?;
            self.version =
                Some(Version { version, blake3: blake3::hash(&entry).to_hex().to_string() });
        }
        if self.real.take_checkpoint_due().await? {
            self.checkpoint =
                Some(OwnedTask::spawn(checkpoint(store.clone(), self.paths.clone(), expiry_ms)));
        }
        Ok(())
    }
}

#[async_trait]
impl Publisher for DeltaPublisher {
    async fn publish(&mut self, due: &Due) -> Result<Manifest> {
        if let Some(found) = self.manifests.get(due.window.number).await? {
            return Ok(found);
        }
        self.confirm(due).await?;
        self.find_tables().await?;
        let (store, of) = (&self.store, &self.manifests.of);
        let expiry_ms = self.sink.config.expiry_ms(clock::now_ms());
        let each = Vec::from_iter(
            self.tables.values_mut().map(|it| it.publish(store, of, due, expiry_ms)),
        );
        stream::iter(each).buffer_unordered(REQUESTS_MAX).try_collect::<()>().await?;
        let tables =
            self.tables.iter().filter_map(|(name, it)| Some((name.clone(), it.version.clone()?)));
        let content = Content { tables: tables.collect() };
        self.manifests.create(Manifest::new(of, due, summary(&content), &content)).await
    }

    async fn manifest(&mut self, number: u64) -> Result<Option<Manifest>> {
        self.manifests.get(number).await
    }

    async fn newest(&mut self) -> Result<Option<Manifest>> {
        self.manifests.newest().await
    }

    async fn verify(&mut self, manifest: &Manifest) -> Result<Findings> {
        let Content { tables } = manifest.content()?;
        let (mut damage, mut files) = (Vec::new(), 0);
        for (name, version) in &tables {
            let paths = Paths::new(&self.manifests.of.export, name);
            files += self.verify_table(&paths, version, &mut damage).await?;
        }
        if manifest.window().sealed_ms < self.sink.config.expiry_ms(clock::now_ms())
            && !damage.is_empty()
        {
            if self.sink.config.shape == Shape::Changes {
                let paths = tables.keys().map(|name| Paths::new(&self.manifests.of.export, name));
                return expired::verify(&self.store, paths.collect(), manifest).await;
            }
            damage.insert(0, "the window is older than the sink's `retention-hours`".to_owned());
        }
        let checked =
            format!("{} with {}", counted(tables.len(), "commit"), counted(files, "file"));
        Ok(Findings { checked, damage })
    }

    fn place(&self, number: u64) -> String {
        self.manifests.place(number)
    }
}

async fn checkpoint(store: Store, paths: Paths, expiry_ms: i64) {
    if let Err(error) = keeper::checkpoint(&store, &paths, expiry_ms).await {
        tracing::warn!(error = %error, "could not write the checkpoint of a table");
    }
}

fn summary(Content { tables }: &Content) -> String {
    const NAMED_MAX: usize = 3;
    let named =
        tables.iter().take(NAMED_MAX).map(|(name, it)| format!("{name} at version {}", it.version));
    let more =
        (tables.len() > NAMED_MAX).then(|| format!("{} more tables", tables.len() - NAMED_MAX));
    let all: Vec<_> = named.chain(more).collect();
    if all.is_empty() { "no tables yet".to_owned() } else { all.join(", ") }
}
