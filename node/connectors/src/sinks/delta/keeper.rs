//! What a writer does in the background for the tables that its shard has changes in.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use super::log::{Log, Tombstones};
use super::names::{self, Paths};
use super::writer::Writer;
use super::{compact, vacuum};
use crate::error::Result;
use crate::kit::backoff::Backoff;
use crate::kit::clock;
use crate::sinks::store::Store;

/// How often to ask whether the snapshot is complete, while a table waits for that.
const SNAPSHOT_INTERVAL: Duration = Duration::from_millis(500);
/// When tables are first cleaned, and how often then.
const FIRST_CLEANING: Duration = Duration::from_secs(60);
const CLEANING_INTERVAL: Duration = Duration::from_secs(3600);

struct Keeper {
    writer: Arc<Writer>,
    /// The names of tables to look at, and of those that wait for the snapshot.
    changed: BTreeSet<String>,
    staged: Option<BTreeSet<String>>,
    cleaning: Instant,
}

/// Never ends. What fails is logged, and tried again.
pub(super) async fn run(writer: Arc<Writer>) {
    let cleaning = Instant::now() + FIRST_CLEANING;
    let mut keeper = Keeper { writer, changed: BTreeSet::new(), staged: None, cleaning };
    let mut backoff = Backoff::default();
    loop {
        if let Err(error) = keeper.round().await {
            tracing::warn!(error = %error, "could not publish, merge or clean a table; trying again");
            tokio::time::sleep(backoff.wait()).await;
            continue;
        }
        backoff.reset();
        let waits = keeper.staged.as_ref().is_some_and(|staged| !staged.is_empty());
        tokio::select! {
            () = keeper.writer.has_changed.notified() => {}
            () = sleep_until(if waits { Instant::now() + SNAPSHOT_INTERVAL } else { keeper.cleaning }) => {}
        }
    }
}

/// Writes a checkpoint of the newest version. It reads the log anew, as writers keep no tombstones.
pub(super) async fn checkpoint(store: &Store, paths: &Paths, expiry_ms: i64) -> Result<()> {
    let mut log = Log::new(store.clone(), paths.clone(), Tombstones::Kept);
    log.refresh().await?;
    log.write_checkpoint(expiry_ms).await
}

impl Keeper {
    /// A table that fails is not tried again before its next commit or cleaning, so that it holds up no
    /// other; except to publish it.
    async fn round(&mut self) -> Result<()> {
        self.changed.extend(self.writer.take_changed());
        let mut staged = match self.staged.take() {
            Some(staged) => staged,
            None => self.find_staged().await?,
        };
        while let Some(name) = self.changed.pop_first() {
            if self.tend(&name).await? {
                staged.insert(name);
            }
        }
        if !staged.is_empty() && self.writer.around.has_snapshot() {
            for name in std::mem::take(&mut staged) {
                let table = &self.writer.target(&name).await?.table;
                table.log().await?.publish().await?;
                tracing::info!(table = name, "the table is published");
                Log::clean(&self.writer.store, &table.paths, i64::MIN).await?;
            }
        }
        self.staged = Some(staged);
        if Instant::now() >= self.cleaning {
            self.cleaning = Instant::now() + CLEANING_INTERVAL;
            self.clean().await;
        }
        Ok(())
    }

    /// Returns whether the table waits for the snapshot.
    async fn tend(&self, name: &str) -> Result<bool> {
        let (writer, target) = (&self.writer, self.writer.target(name).await?);
        loop {
            let is_due = target.table.log().await?.take_checkpoint_due().await?;
            if is_due {
                checkpoint(
                    &writer.store,
                    &target.table.paths,
                    writer.config.expiry_ms(clock::now_ms()),
                )
                .await?;
            }
            // Each step leaves fewer files or fewer dead rows. A table that waits is not kept waiting.
            let is_staged = target.table.log().await?.is_staged();
            if (is_staged && writer.around.has_snapshot())
                || !compact::step(writer, &target).await?
            {
                return Ok(is_staged);
            }
        }
    }

    async fn clean(&self) {
        let Writer { store, config, shard, .. } = &*self.writer;
        let now_ms = clock::now_ms();
        let since_ms = now_ms - i64::try_from(CLEANING_INTERVAL.as_millis() / 2).unwrap_or(0);
        for name in self.tables().await {
            let paths = Paths::new(&shard.export, &name);
            let cleaned = async {
                let table = &self.writer.target(&name).await?.table;
                match table.take_cleaning(since_ms, now_ms) {
                    true => vacuum::run(store, &paths, config.expiry_ms(now_ms)).await,
                    false => Ok(()),
                }
            };
            if let Err(error) = cleaned.await {
                tracing::warn!(error = %error, table = name, "could not clean a table");
            }
        }
    }

    /// Those of its tables that have a staged log.
    async fn find_staged(&self) -> Result<BTreeSet<String>> {
        let mut tables = self.tables().await;
        if !tables.is_empty() {
            let folder = names::staged(&self.writer.shard.export);
            let files = self.writer.store.names_after(&folder, &folder, usize::MAX).await?;
            let staged = files.iter().filter_map(|file| file.location.as_ref().rsplit('/').nth(1));
            let staged: BTreeSet<_> = staged.collect();
            tables.retain(|name| staged.contains(name.as_str()));
        }
        Ok(tables)
    }

    async fn tables(&self) -> BTreeSet<String> {
        self.writer.journal.lock().await.last.tables.keys().cloned().collect()
    }
}
