//! Tables in a PostgreSQL database, with exactly-once delivery.
//!
//! Rows are committed together with the checkpoint row, which records how far the shard is and is
//! only updated from the state that its owner knows. [`checkpoint`] separates owners, and
//! determines the outcome of a commit whose answer was lost. [`gather`] collects batches, [`infer`]
//! finds fields that should have columns, [`encode`] builds rows as defined by [`layout`], and
//! [`convert`] converts values. [`tables`] creates what is missing, [`staging`] receives rows,
//! [`write`] runs a transaction, and [`commits`] retries it. [`pooler`] detects poolers, and
//! [`errors`] explains the server's errors. With [`windows`], rows are [`pending`] at first.
//! [`refusals`] finds the rows that are to be parked.
//!
//! Snapshot rows need no special treatment: they never follow a newer change of their key, and
//! sequences order both. So the last write is correct, and a delete leaves nothing behind.
//!
//! Memory: the batches of one transaction, up to `batch-bytes`, and the rows of two.

mod check;
mod client;
mod commits;
mod config;
mod connect;
mod convert;
mod encode;
mod erase;
mod errors;
mod fence;
mod gather;
mod infer;
mod layout;
mod names;
mod numeric;
mod pending;
mod pooler;
mod read_back;
mod refusals;
mod rights;
mod staging;
mod tables;
mod tls;
mod windows;
mod write;

use std::sync::Arc;
use std::time::Duration;

use tidegate_proto::v1::Check;
use tokio::sync::Mutex;
use tonic::async_trait;

use self::client::Session;
use self::commits::Committer;
pub use self::config::PostgresConfig;
use self::gather::{PendingBatches, Sealed, TableNaming};
use self::infer::Columns;
use self::read_back::PostgresReadBack;
use self::refusals::Search;
use self::windows::PostgresPublisher;
use self::write::ClaimedSession;
use crate::error::{Error, ErrorKind, Result};
use crate::kit::{self, parse, unfinished};
use crate::schema::Collection;
use crate::sinks::config::{SinkConfig, SinkKind, SinkSettings};
use crate::sinks::{
    Erasing, Extent, Limits, Opened, Publisher, ReadBack, Remains, Sink, SinkBatch, SinkShard,
    Surroundings, TargetKind, Unit,
};

/// What errors call the target.
const SYSTEM: &str = "the database";
/// The most tables per transaction, if collections have their own: the server has a limited number
/// of locks for all sessions together.
const TABLES_MAX: usize = 64;

inventory::submit!(SinkKind {
    name: "postgres",
    location_settings: &["url", "host", "port", "database", "schema"],
    read: |section, table| {
        let config: PostgresConfig = parse(section, table)?;
        config.validate()?;
        Ok(SinkConfig::Postgres(config))
    },
});

#[async_trait]
impl SinkSettings for PostgresConfig {
    async fn open(&self, shard: &SinkShard) -> Result<Opened> {
        self.open_in(shard, Surroundings::default()).await
    }

    async fn open_in(&self, shard: &SinkShard, around: Surroundings) -> Result<Opened> {
        let has_windows = around.windows.is_some();
        let naming =
            TableNaming { template: self.table.clone(), shard: shard.clone(), has_windows };
        let session = ClaimedSession::open(self, &naming).await?;
        let (committed, row) = (session.claim.committed()?, session.claim.id);
        let columns = Arc::new(Columns::new(self, &naming.shard));
        let session = Mutex::new(Some(session));
        let committer = Committer { config: self.clone(), naming, row, session };
        let database =
            Arc::new(Database { committer, columns: Mutex::new(columns), parks: around.parks });
        Ok(Opened { sink: Box::new(PostgresSink(database)), committed })
    }

    async fn admits(&self, shards: &[SinkShard]) -> Result<()> {
        let Some(shard) = shards.first() else { return Ok(()) };
        let session = Session::connect(self).await?;
        fence::admits_export(&session, &self.schema, shard).await
    }

    async fn check(&self) -> Vec<Check> {
        check::check(self).await
    }

    async fn read_back(&self, of: &SinkShard, _: &[Collection]) -> Result<Arc<dyn ReadBack>> {
        Ok(Arc::new(PostgresReadBack::open(self, of).await?))
    }

    async fn publisher(&self, of: &SinkShard) -> Result<Box<dyn Publisher>> {
        Ok(Box::new(PostgresPublisher::open(self, of).await?))
    }

    fn target_kind(&self) -> TargetKind {
        match self.mode {
            config::Mode::Upsert => TargetKind::Table,
            config::Mode::Append => TargetKind::History,
        }
    }

    async fn knows(&self, shard: &SinkShard) -> Result<bool> {
        let session = Session::connect(self).await?;
        let table = tables::qualified(&self.schema, "tidegate_checkpoint");
        Ok(!tables::existing_columns(&session, &table).await?.is_empty()
            && fence::rows_of(&session, &self.schema, shard).await?.contains_key(&shard.shard))
    }

    async fn erase(&self, of: &SinkShard, erasing: Erasing) -> Result<Option<Remains>> {
        erase::run(self, of, &erasing).await.map(|()| None)
    }

    fn withholds(&self) -> bool {
        true
    }
}

/// The database, open for one shard.
struct PostgresSink(Arc<Database>);

/// Shared by the transactions of a shard.
struct Database {
    committer: Committer,
    /// Locked while columns are added for fields.
    columns: Mutex<Arc<Columns>>,
    /// See [`Surroundings::parks`].
    parks: bool,
}

impl Sink for PostgresSink {
    fn limits(&self) -> Limits {
        let Committer { config, naming, .. } = &self.0.committer;
        Limits {
            bytes: config.batch_bytes,
            changes: config.batch_changes,
            collections: if naming.is_by_collection() { TABLES_MAX } else { usize::MAX },
            delay: Duration::from_millis(config.delay_ms),
        }
    }

    fn holds_state(&self) -> bool {
        self.0.committer.config.mode == config::Mode::Upsert
    }

    fn needs_schemas(&self) -> bool {
        self.0.committer.config.columns_inferred() > 0
    }

    fn unit(&self) -> Box<dyn Unit> {
        let database = Arc::clone(&self.0);
        Box::new(Transaction { database, batches: PendingBatches::default(), sealed: None })
    }
}

struct Transaction {
    database: Arc<Database>,
    batches: PendingBatches,
    sealed: Option<Sealed>,
}

#[async_trait]
impl Unit for Transaction {
    fn add(&mut self, batch: &SinkBatch) -> Result<()> {
        self.batches.add(batch);
        Ok(())
    }

    async fn encode(&mut self, extent: &Extent) -> Result<()> {
        let columns = self.columns().await?;
        let extent = extent.clone();
        let sealed = self.compute(move |batches, Committer { naming, row, .. }| {
            batches.seal(&extent, naming, &columns, *row)
        });
        self.sealed = Some(sealed.await?);
        if !self.database.parks {
            self.batches = PendingBatches::default();
        }
        Ok(())
    }

    async fn commit(&mut self) -> Result<()> {
        let sealed = self.sealed.as_ref().ok_or_else(|| unfinished(SYSTEM))?;
        let Database { committer, parks, .. } = &*self.database;
        // The committer of a window could not park a row any more.
        if *parks && committer.naming.has_windows && committer.may_refuse(sealed).await? {
            self.search().await?;
        }
        let done = committer.commit(sealed).await;
        if *parks && done.as_ref().is_err_and(|error| error.kind() == ErrorKind::Rejected) {
            self.search().await?;
        }
        done
    }

    fn memory_bytes(&self) -> u64 {
        self.batches.memory_bytes() + self.sealed.as_ref().map_or(0, Sealed::memory_bytes)
    }
}

impl Transaction {
    /// Fails with the rows that the database refuses, if there are any.
    async fn search(&self) -> Result<()> {
        let columns = Arc::clone(&*self.database.columns.lock().await);
        let search = Search {
            committer: &self.database.committer,
            columns: &columns,
            batches: &self.batches,
        };
        let refusals = search.run().await?;
        match refusals.first() {
            Some(first) => {
                Err(Error::new(ErrorKind::Rejected, first.reason.clone()).refusing(refusals))
            }
            None => Ok(()),
        }
    }

    /// The columns for the rows, after adding missing ones for fields of pending documents, up to
    /// the limit. Uses a separate connection, as the other one is busy with the previous
    /// transaction.
    async fn columns(&self) -> Result<Arc<Columns>> {
        let mut columns = self.database.columns.lock().await;
        if !columns.infers() {
            return Ok(Arc::clone(&columns));
        }
        let known = Arc::clone(&columns);
        let found = self
            .compute(move |batches, committer| batches.search(&committer.naming, &known))
            .await?;
        if !found.is_empty() {
            let config = &self.database.committer.config;
            let session = Session::connect(config).await?;
            for (table, fields) in found {
                let (schema, known) = (&config.schema, &columns);
                let state = tables::extend(&session, schema, &table, known, &fields).await?;
                Arc::make_mut(&mut columns).set_table(table, state);
            }
        }
        Ok(Arc::clone(&columns))
    }

    /// Runs CPU-bound `work` on the pending batches.
    async fn compute<T: Send + 'static>(
        &self,
        work: impl FnOnce(&PendingBatches, &Committer) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let (batches, database) = (self.batches.clone(), Arc::clone(&self.database));
        kit::compute(SYSTEM, move || work(&batches, &database.committer)).await
    }
}

#[cfg(test)]
mod tests;
