//! Commits the units of one shard: first to its journal, then to each table.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, PoisonError};

use futures::{StreamExt as _, TryStreamExt as _};
use tokio::sync::{Mutex, Notify, OnceCell};

use super::config::{DeltaConfig, Shape};
use super::journal::{Journal, Part, fenced};
use super::log::{Action, Add, Log, Protocol, State, TRIES_MAX};
use super::names::{self, Paths};
use super::replace::Files;
use super::table::{Table, Tables};
use super::unit::Prepared;
use super::{Delta, REQUESTS_MAX, contended, owner};
use crate::error::{Error, ErrorKind, Result};
use crate::sinks::store::Store;
use crate::sinks::{Committed, Extent, SinkShard, Surroundings};

/// What the index needs for one row.
const INDEX_ROW_BYTES: u64 = 16;

pub(super) struct Writer {
    pub(super) config: Arc<DeltaConfig>,
    pub(super) store: Store,
    pub(super) shard: SinkShard,
    pub(super) around: Surroundings,
    /// Of the shard's own files, and then of all others that may have its keys.
    pub(super) tags: Vec<String>,
    app_id: String,
    shared: Arc<Tables>,
    claimed: OnceCell<()>,
    /// Locked during a commit.
    pub(super) journal: Mutex<Journal>,
    /// By name, those that this writer has used.
    targets: std::sync::Mutex<BTreeMap<String, Arc<Target>>>,
    /// The names of tables with commits that the keeper has not looked at.
    changed: std::sync::Mutex<BTreeSet<String>>,
    pub(super) has_changed: Notify,
}

/// A table, as one shard writes it.
#[derive(Debug)]
pub(super) struct Target {
    pub(super) table: Arc<Table>,
    /// Locked from when changes of these files are planned until they are committed.
    pub(super) files: Mutex<Files>,
}

impl Writer {
    /// Fences earlier owners, and completes their last commit.
    pub(super) async fn open(
        sink: &Delta,
        shard: SinkShard,
        around: Surroundings,
    ) -> Result<(Arc<Self>, Option<Committed>)> {
        let store = sink.store()?;
        let is_claimed = owner::is_claimed(&store, &shard, sink.config.shape).await?;
        let journal = Journal::open(store.clone(), &shard).await?;
        let (committed, last) = (journal.committed()?, journal.last.clone());
        let shards = [&shard.shard].into_iter().chain(&around.ancestors);
        let tags = shards.map(|name| names::tag(&names::app_id(&shard, name)));
        let writer = Self {
            config: Arc::clone(&sink.config),
            store,
            tags: tags.chain([names::ANY_SHARD.to_owned()]).collect(),
            app_id: names::app_id(&shard, &shard.shard),
            shard,
            around,
            shared: Arc::clone(&sink.tables),
            claimed: OnceCell::new_with(is_claimed.then_some(())),
            journal: Mutex::new(journal),
            targets: std::sync::Mutex::default(),
            changed: std::sync::Mutex::default(),
            has_changed: Notify::new(),
        };
        writer.apply_all(&last.parts, last.sequence).await?;
        Ok((Arc::new(writer), committed))
    }

    /// Call this before anything is written to a table.
    pub(super) async fn claim(&self) -> Result<()> {
        let claim = || owner::claim(&self.store, &self.shard, self.config.shape);
        self.claimed.get_or_try_init(claim).await.map(drop)
    }

    /// The table with this name, which need not exist.
    pub(super) async fn target(&self, name: &str) -> Result<Arc<Target>> {
        if let Some(known) = lock(&self.targets).get(name) {
            return Ok(Arc::clone(known));
        }
        let mut paths = Paths::new(&self.shard.export, name);
        if self.around.windows.is_some() {
            Log::fork(&self.store, &paths).await?;
            paths = paths.pending();
        }
        let table = self.shared.get(&self.store, paths.clone());
        table.log().await?.refresh().await?;
        let target = Target { table, files: Mutex::new(Files::new(self.store.clone(), paths)) };
        Ok(Arc::clone(lock(&self.targets).entry(name.to_owned()).or_insert(Arc::new(target))))
    }

    /// A repeat continues where the call before it failed.
    pub(super) async fn commit(&self, extent: &Extent, tables: &[Prepared]) -> Result<()> {
        let mut journal = self.journal.lock().await;
        if journal.last.sequence < extent.upto.0 {
            self.check_room(tables).await?;
            let files = tables.iter().flat_map(|it| &it.files);
            let files: Vec<_> = files.map(|it| (it.path.clone(), it.bytes.clone())).collect();
            let uploads = futures::stream::iter(files)
                .map(|(path, bytes)| async move { self.store.put(&path, bytes).await });
            uploads.buffer_unordered(REQUESTS_MAX).try_collect::<()>().await?;
            journal.append(extent, tables.iter().map(|it| it.part.clone()).collect()).await?;
        }
        for table in tables {
            let target = self.target(&table.part.table).await?;
            let mut known = target.files.lock().await;
            for (name, index) in table.files.iter().filter_map(|it| it.index.clone()) {
                known.remember(name, index);
            }
        }
        self.apply_all(&journal.last.parts, journal.last.sequence).await
    }

    /// The tables with commits since the last call.
    pub(super) fn take_changed(&self) -> BTreeSet<String> {
        std::mem::take(&mut lock(&self.changed))
    }

    /// The files that may have keys of this shard.
    fn files_in(&self, state: &State) -> Vec<Arc<Add>> {
        let is_ours = |file: &&Arc<Add>| {
            let tag = names::tag_of(&file.path);
            self.tags.iter().any(|it| it == tag)
        };
        state.files.values().filter(is_ours).cloned().collect()
    }

    /// The files that may be merged. A history with windows keeps published rows apart from others.
    pub(super) fn mergeable(&self, state: &State) -> Vec<Arc<Add>> {
        let mut files = self.files_in(state);
        if let Some(windows) =
            self.around.windows.as_ref().filter(|_| self.config.shape == Shape::Changes)
        {
            let upto = windows.published().0;
            let is_published =
                |(tag, sequence): (&str, u64)| tag == self.tags[0] && sequence <= upto;
            files.retain(|file| names::parse_file(&file.path).is_some_and(is_published));
        }
        files
    }

    /// The files whose rows a change may replace.
    fn replaceable(&self, state: &State) -> Vec<Arc<Add>> {
        if self.config.shape == Shape::Current { self.files_in(state) } else { Vec::new() }
    }

    /// Refuses before the unit is committed, and before the node runs out of memory.
    async fn check_room(&self, tables: &[Prepared]) -> Result<()> {
        if self.config.shape == Shape::Changes {
            return Ok(());
        }
        let rows: u64 = tables.iter().flat_map(|it| &it.part.data).map(|file| file.rows).sum();
        let (mut bytes, targets) = (rows * INDEX_ROW_BYTES, lock(&self.targets).clone());
        for target in targets.values() {
            bytes += target.files.lock().await.memory_bytes();
        }
        if bytes > self.config.index_bytes {
            let why = format!(
                "finding the rows of this shard needs {bytes} bytes of memory, {INDEX_ROW_BYTES} for \
                 each; raise `index-bytes`, or use shape = \"changes\""
            );
            return Err(Error::new(ErrorKind::Config, why));
        }
        Ok(())
    }

    async fn apply_all(&self, parts: &[Part], upto: u64) -> Result<()> {
        let each = futures::stream::iter(parts.to_vec()).map(|part| async move {
            let target = self.target(&part.table).await?;
            self.apply(&target, &part, upto).await?;
            if let Some(deletes) = &part.deletes {
                // One that is left goes with the next vacuum.
                drop(self.store.delete(&target.table.paths.file(&deletes.name)).await);
            }
            let mut log = target.table.log().await?;
            if log.is_staged() && self.around.has_snapshot() {
                log.publish().await?;
            }
            lock(&self.changed).insert(part.table);
            Ok::<_, Error>(())
        });
        each.buffer_unordered(REQUESTS_MAX).try_collect::<()>().await?;
        self.has_changed.notify_one();
        Ok(())
    }

    /// Commits `part` to its table, unless that has it.
    async fn apply(&self, target: &Target, part: &Part, upto: u64) -> Result<()> {
        let mut files = target.files.lock().await;
        // The actions that remove old rows, and the files that they were planned for.
        let mut plan: (Vec<Action>, Vec<Arc<Add>>) = Default::default();
        let mut log = target.table.log().await?;
        for _ in 0..TRIES_MAX {
            if log.state()?.txn(&self.app_id) != part.before {
                log.refresh().await?;
            }
            let state = log.state()?;
            let old = self.replaceable(state);
            if self.has_part(state, part, upto)? {
                files.retain(&old);
                return Ok(());
            }
            if old != plan.1 {
                let uses_vectors = self.config.uses_vectors()
                    && state.protocol.as_ref().is_some_and(Protocol::has_vectors);
                // Other shards commit meanwhile.
                drop(log);
                let new: Vec<_> = part.data.iter().chain(&part.deletes).collect();
                plan = (files.replace(&old, &new, uses_vectors).await?, old);
                log = target.table.log().await?;
                continue;
            }
            let mut actions = plan.0.clone();
            actions.extend(part.data.iter().map(|file| Action::from(Add::new(file, true))));
            actions.push(Action::txn(self.app_id.clone(), upto));
            actions.push(Action::txn(names::epoch_id(&self.app_id), self.shard.epoch.0));
            if log.commit(if plan.0.is_empty() { "WRITE" } else { "MERGE" }, actions).await? {
                files.retain(&self.replaceable(log.state()?));
                return Ok(());
            }
        }
        Err(contended(&target.table.paths.folder))
    }

    /// Fails unless the table has `part`, or is ready for it.
    fn has_part(&self, state: &State, part: &Part, upto: u64) -> Result<bool> {
        let (has, epoch) = (state.txn(&self.app_id), state.txn(&names::epoch_id(&self.app_id)));
        if epoch > self.shard.epoch.0 {
            return Err(fenced(epoch));
        }
        if state.has_windows() {
            let why = format!("the table {} has windows; its export needs [window]", part.table);
            return Err(Error::new(ErrorKind::Config, why));
        }
        let is_same = state.metadata.as_ref().is_some_and(|it| it.id == part.table_id);
        if is_same && (has >= upto || has == part.before) {
            return Ok(has >= upto);
        }
        let why = format!(
            "the table {} was deleted, replaced or set back: it has this shard up to sequence {has}, \
             and should have it up to {}. Restore it. {}",
            part.table,
            part.before,
            owner::REMEDY
        );
        Err(Error::new(ErrorKind::Config, why))
    }
}

fn lock<T>(mutex: &std::sync::Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
