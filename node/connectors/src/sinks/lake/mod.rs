//! A lake: Parquet files in a folder or a bucket, with exactly-once delivery.
//!
//! A commit first writes data files, and then one manifest that lists them. A manifest is only
//! created if no other has its place. Readers follow the manifests, so a file that is in none does
//! not exist for them. [`chain`] separates the owners of a shard, and [`claim`] the exports of one
//! name. [`gather`] and [`encode`] build files from [`rows`]; [`shred`] decides which fields of
//! documents get columns, [`columns`] fills these, and [`form`] writes documents as JSON instead.
//! [`sweep`] deletes files that were never committed, and [`windows`] lists those of a window.
//!
//! Memory: for each collection, the rows of one row group and the encoded bytes of earlier ones;
//! all of it together less than `target-file-bytes`.

mod chain;
mod columns;
mod config;
mod encode;
mod export_owner;
mod form;
mod gather;
mod manifest;
mod names;
mod read_back;
mod rows;
mod shred;
mod sweep;
mod windows;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _};
use tidegate_proto::v1::Check;
use tokio::sync::Mutex;
use tonic::async_trait;

use self::chain::Chain;
pub use self::config::{Compression, LakeConfig};
use self::encode::FileSettings;
use self::gather::{OpenFiles, Sealed};
pub use self::manifest::read_manifest;
use self::read_back::LakeReadBack;
use self::sweep::Sweeper;
use self::windows::LakePublisher;
use crate::error::Result;
use crate::kit::{clock, compute, parse, unfinished};
use crate::schema::Collection;
use crate::sinks::config::{SinkConfig, SinkKind, SinkSettings, check_result};
use crate::sinks::store::{Location, Store};
use crate::sinks::{
    Extent, Limits, Opened, Publisher, ReadBack, Sink, SinkBatch, SinkShard, TargetKind, Unit,
};

/// What errors call the target.
const SYSTEM: &str = "the lake";
/// Most files that are written at the same time.
const UPLOADS_MAX: usize = 4;
/// A lake that may get more files in a day is slow to query within weeks.
const FILES_A_DAY: u64 = 3_000;
const DAY_MS: u64 = 86_400_000;

inventory::submit!(SinkKind {
    name: "lake",
    location_settings: &["path", "endpoint"],
    read: |section, table| {
        let config: LakeConfig = parse(section, table)?;
        config.validate()?;
        Ok(SinkConfig::Lake(config))
    },
});

#[async_trait]
impl SinkSettings for LakeConfig {
    async fn open(&self, shard: &SinkShard) -> Result<Opened> {
        let store = Store::open(&self.address())?;
        let chain = Chain::open(store.clone(), shard.clone(), self.documents).await?;
        let committed = chain.committed()?;
        let settings = FileSettings {
            compression: self.compression,
            documents: self.documents,
            extended_json: self.extended_json,
            details: self.details.unwrap_or(false),
            shred: self.shred,
        };
        let delay = Duration::from_millis(self.delay_ms);
        let limits = Limits { bytes: self.target_file_bytes, delay, ..Limits::default() };
        let lake =
            Lake { store, shard: shard.clone(), tail: Mutex::new(Tail { chain, sweeper: None }) };
        Ok(Opened {
            sink: Box::new(LakeSink { lake: Arc::new(lake), settings, limits }),
            committed,
        })
    }

    async fn admits(&self, shards: &[SinkShard]) -> Result<()> {
        let Some(shard) = shards.first() else { return Ok(()) };
        export_owner::is_claimed(&Store::open(&self.address())?, shard, self.documents)
            .await
            .map(drop)
    }

    async fn check(&self) -> Vec<Check> {
        vec![self.address().check().await]
    }

    async fn answers(&self) -> bool {
        self.address().answers().await
    }

    async fn read_back(&self, of: &SinkShard, _: &[Collection]) -> Result<Arc<dyn ReadBack>> {
        let store = Store::open(&self.address())?;
        Ok(Arc::new(LakeReadBack { store, of: of.clone(), extended: self.extended_json }))
    }

    async fn publisher(&self, of: &SinkShard) -> Result<Box<dyn Publisher>> {
        Ok(Box::new(LakePublisher::open(self, of)?))
    }

    fn target_kind(&self) -> TargetKind {
        TargetKind::Archive
    }

    async fn knows(&self, shard: &SinkShard) -> Result<bool> {
        Store::open(&self.address())?.exists(&names::manifest(shard, 1)).await
    }

    fn folder_of_windows(&self) -> Option<PathBuf> {
        let Ok(Location::Folder(folder)) = self.address().location() else { return None };
        Some(folder)
    }

    fn advice(&self, shards: usize, window_ms: Option<u64>) -> Option<Check> {
        let files =
            shards as u64 * DAY_MS / self.delay_ms.min(window_ms.unwrap_or(u64::MAX)).max(1);
        let detail = format!(
            "warning: up to {files} files a day for each collection that keeps changing, and a lake \
             never merges them; for tables to query, use kind = \"delta\", or raise delay-ms"
        );
        (files > FILES_A_DAY).then(|| check_result("files", Ok(detail)))
    }
}

/// The lake, open for one shard.
struct LakeSink {
    lake: Arc<Lake>,
    settings: FileSettings,
    limits: Limits,
}

/// Shared by the units of a shard.
struct Lake {
    store: Store,
    shard: SinkShard,
    tail: Mutex<Tail>,
}

/// Appends commits.
struct Tail {
    chain: Chain,
    /// Started by the first commit. Before that, files that are in no manifest may belong to
    /// manifests that the store has lost; afterwards they are leftovers.
    sweeper: Option<Sweeper>,
}

impl Sink for LakeSink {
    fn limits(&self) -> Limits {
        self.limits
    }

    fn is_repeatable(&self) -> bool {
        true
    }

    fn unit(&self) -> Box<dyn Unit> {
        let files = OpenFiles::new(self.lake.shard.clone(), self.settings);
        Box::new(LakeUnit { lake: Arc::clone(&self.lake), files: Some(files), sealed: None })
    }
}

/// Data files, and the manifest that will name them.
struct LakeUnit {
    lake: Arc<Lake>,
    /// `None` after sealing, even if that failed.
    files: Option<OpenFiles>,
    sealed: Option<Sealed>,
}

#[async_trait]
impl Unit for LakeUnit {
    fn add(&mut self, batch: &SinkBatch) -> Result<()> {
        self.files.as_mut().ok_or_else(|| unfinished(SYSTEM))?.add(batch)
    }

    async fn encode(&mut self, extent: &Extent) -> Result<()> {
        let (files, extent) =
            (self.files.take().ok_or_else(|| unfinished(SYSTEM))?, extent.clone());
        self.sealed = Some(compute(SYSTEM, move || files.seal(&extent)).await?);
        Ok(())
    }

    async fn commit(&mut self) -> Result<()> {
        let sealed = self.sealed.as_ref().ok_or_else(|| unfinished(SYSTEM))?;
        let Lake { store, shard, tail } = &*self.lake;
        let Tail { chain, sweeper } = &mut *tail.lock().await;
        chain.claim().await?;
        // Cheap, as the bytes are shared.
        let uploads = futures::stream::iter(sealed.files.clone())
            .map(|(path, bytes)| async move { store.put(&path, bytes).await });
        uploads.buffer_unordered(UPLOADS_MAX).try_collect::<()>().await?;
        let fence = chain.length();
        chain.append(&sealed.manifest).await?;
        sweeper.get_or_insert_with(|| {
            Sweeper::start(store.clone(), shard.clone(), fence, clock::now_ms)
        });
        Ok(())
    }

    fn memory_bytes(&self) -> u64 {
        let sealed = self.sealed.iter().flat_map(|sealed| &sealed.files);
        let sealed = sealed.map(|(_, bytes)| bytes.len() as u64).sum::<u64>();
        sealed + self.files.as_ref().map_or(0, OpenFiles::memory_bytes)
    }
}

#[cfg(test)]
mod tests;
