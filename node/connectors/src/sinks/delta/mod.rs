//! Delta tables in a folder or a bucket, one for each collection, with exactly-once delivery
//! (adr/0020).
//!
//! A [`unit`](mod@unit) turns changes into [`rows`] of a data [`file`](mod@file), with the [`columns`] of each table.
//! The shard's [`writer`] commits it to the [`journal`], and then to each table's [`log`]. For one row
//! per key, it first has the old rows [`replace`]d: the [`index`] finds them, and [`vectors`] mark
//! them. A [`keeper`] publishes new tables, has files [`compact`]ed, and runs the [`vacuum`]. The
//! [`owner`] file keeps other exports out. With [`windows`], engines see only what is published.
//!
//! Memory: the batches or the files of up to three units, the files that are being merged, and for
//! one row per key, 16 bytes for each row of the shard.

mod columns;
mod compact;
mod config;
mod erase;
mod expired;
mod file;
mod index;
mod journal;
mod keeper;
mod log;
mod names;
mod owner;
mod read_back;
mod replace;
mod rows;
mod table;
mod unit;
mod vacuum;
mod values;
mod vectors;
mod windows;
mod writer;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tidegate_proto::v1::{Check, Table};
use tonic::async_trait;

use self::config::DeltaConfig;
use self::read_back::DeltaReadBack;
use self::table::Tables;
use self::unit::DeltaUnit;
pub use self::vacuum::clean_table;
use self::windows::{Content, DeltaPublisher};
use self::writer::Writer;
use crate::error::{Error, ErrorKind, Result};
use crate::kit::{OwnedTask, parse};
use crate::schema::Collection;
use crate::sinks::config::{SinkConfig, SinkKind, SinkSettings};
use crate::sinks::store::{Location, Store};
use crate::sinks::{
    Erasing, Limits, Opened, Publisher, ReadBack, Remains, Sink, SinkShard, Surroundings,
    TargetKind, Unit, Wanted,
};

/// What errors call the target.
const SYSTEM: &str = "the tables";
/// The most collections per unit: each needs a file and a commit.
const COLLECTIONS_MAX: usize = 256;
/// The most requests of one kind that a writer sends at the same time.
const REQUESTS_MAX: usize = 8;

inventory::submit!(SinkKind {
    name: "delta",
    location_settings: &["path", "endpoint"],
    read: |section, table| {
        let config: DeltaConfig = parse(section, table)?;
        config.validate()?;
        Ok(SinkConfig::Other(Arc::new(Delta::new(config))))
    },
});

/// One `[[sink]]` table. The shards on a node share it, and so what they know of each table.
#[derive(Clone, Debug)]
struct Delta {
    config: Arc<DeltaConfig>,
    tables: Arc<Tables>,
}

impl Delta {
    fn new(config: DeltaConfig) -> Self {
        Self { config: Arc::new(config), tables: Arc::default() }
    }

    fn store(&self) -> Result<Store> {
        Store::open(&self.config.address())
    }

    fn table(&self, export: &str, name: String) -> Table {
        let (root, folder) =
            (self.config.path.trim_end_matches('/'), names::Paths::new(export, &name).folder);
        let deletion_vectors = self.config.uses_vectors();
        Table { location: format!("{root}/{folder}"), deletion_vectors, name, ..Table::default() }
    }
}

#[async_trait]
impl SinkSettings for Delta {
    async fn open(&self, shard: &SinkShard) -> Result<Opened> {
        self.open_in(shard, Surroundings::default()).await
    }

    async fn open_in(&self, shard: &SinkShard, around: Surroundings) -> Result<Opened> {
        let (writer, committed) = Writer::open(self, shard.clone(), around).await?;
        let keeper = OwnedTask::spawn(keeper::run(Arc::clone(&writer)));
        Ok(Opened { sink: Box::new(DeltaSink { writer, _keeper: keeper }), committed })
    }

    async fn admits(&self, shards: &[SinkShard]) -> Result<()> {
        let Some(shard) = shards.first() else { return Ok(()) };
        owner::is_claimed(&self.store()?, shard, self.config.shape).await.map(drop)
    }

    async fn check(&self) -> Vec<Check> {
        vec![self.config.address().check().await]
    }

    async fn answers(&self) -> bool {
        self.config.address().answers().await
    }

    fn shared_folder(&self) -> Option<PathBuf> {
        let Ok(Location::Folder(folder)) = self.config.address().location() else { return None };
        Some(folder)
    }

    async fn tables(&self, export: &str) -> Result<Vec<Table>> {
        let store = self.store()?;
        let mut folders = store.folders(&names::export(export)).await?;
        folders.retain(|name| names::is_table(name));
        folders.sort();
        let mut tables = Vec::new();
        for name in folders {
            let published = log::is_published(&store, &names::Paths::new(export, &name)).await?;
            tables.push(Table { published, ..self.table(export, name) });
        }
        Ok(tables)
    }

    async fn tables_at(&self, of: &SinkShard, wanted: Wanted) -> Result<Option<Vec<Table>>> {
        let Some(manifest) = DeltaPublisher::open(self, of)?.find(wanted).await? else {
            return Ok(None);
        };
        let (Content { tables }, window) = (manifest.content()?, manifest.window());
        let tables = tables.into_iter().map(|(name, at)| Table {
            published: true,
            version: Some(at.version),
            window: window.number,
            window_ms: window.at_ms,
            ..self.table(&of.export, name)
        });
        Ok(Some(tables.collect()))
    }

    async fn read_back(&self, of: &SinkShard, _: &[Collection]) -> Result<Arc<dyn ReadBack>> {
        Ok(Arc::new(
            DeltaReadBack::open(Arc::clone(&self.config), self.store()?, &of.export).await?,
        ))
    }

    async fn publisher(&self, of: &SinkShard) -> Result<Box<dyn Publisher>> {
        Ok(Box::new(DeltaPublisher::open(self, of)?))
    }

    fn target_kind(&self) -> TargetKind {
        match self.config.shape {
            config::Shape::Current => TargetKind::Table,
            config::Shape::Changes => TargetKind::History,
        }
    }

    async fn knows(&self, shard: &SinkShard) -> Result<bool> {
        Ok(journal::Journal::sequence(self.store()?, shard).await? > 0)
    }

    async fn erase(&self, of: &SinkShard, erasing: Erasing) -> Result<Option<Remains>> {
        erase::run(&self.config, &self.store()?, &of.export, erasing).await
    }

    fn withholds(&self) -> bool {
        true
    }
}

/// The tables, open for one shard.
struct DeltaSink {
    writer: Arc<Writer>,
    _keeper: OwnedTask<()>,
}

impl Sink for DeltaSink {
    fn limits(&self) -> Limits {
        let config = &self.writer.config;
        Limits {
            bytes: config.batch_bytes,
            collections: COLLECTIONS_MAX,
            delay: Duration::from_millis(config.delay_ms),
            ..Limits::default()
        }
    }

    fn holds_state(&self) -> bool {
        self.writer.config.shape == config::Shape::Current
    }

    fn needs_schemas(&self) -> bool {
        true
    }

    fn unit(&self) -> Box<dyn Unit> {
        Box::new(DeltaUnit::new(Arc::clone(&self.writer)))
    }
}

/// The error for a file that is missing or does not decode.
fn damaged(path: &str, why: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Error {
    Error::new(ErrorKind::Corrupt, format!("{path} in {SYSTEM} is damaged; restore it"))
        .because(why)
}

/// The error for a commit that has lost too many races.
fn contended(what: &str) -> Error {
    Error::new(ErrorKind::Unavailable, format!("others keep writing to {what} first"))
}

#[cfg(test)]
mod tests;
