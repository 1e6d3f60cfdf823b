//! Where changes come from.
//!
//! A source lists its shards. For each, a reader takes an [`Anchor`], commits it, and then reads
//! the stream from there and the snapshot's chunks alongside. Merging the two is the reader's job
//! (`capture/` in the node), not the source's. To add a source, create its folder and declare it
//! here.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tidegate_proto::BatchBuilder;
use tidegate_proto::v1::{Check, GapKind, ShardSpec};
use tonic::async_trait;

use crate::error::{Error, ErrorKind, Result};

mod captured;
mod config;
#[cfg(test)]
mod contract;
#[cfg(feature = "datagen")]
pub mod datagen;
#[cfg(feature = "dynamodb")]
pub mod dynamodb;
#[cfg(feature = "embedded")]
pub mod embedded;
#[cfg(feature = "mongodb")]
mod mongodb;
#[cfg(feature = "redis")]
pub mod redis;
mod stop;

pub use captured::{Captured, Known, Last};
pub use config::{SourceConfig, SourceSettings, open};
pub use stop::{Stop, Stopping};

/// Properties of a source that readers rely on.
#[derive(Clone, Copy, Debug)]
pub struct SourceTraits {
    /// Its name in an export file.
    pub kind: &'static str,
    /// How its rows are delivered.
    pub rows: Rows,
    /// How long it keeps a change; `None` if it does not delete changes by age.
    pub keeps: Option<Duration>,
    /// The longest wait before a failed stream is reopened: short where changes may be deleted
    /// within seconds, [`retry::MOST`](crate::kit::backoff::MOST) elsewhere.
    pub again: Duration,
}

/// How a source delivers its rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rows {
    /// In chunks, which can be read again at any time.
    Chunked,
    /// With the stream, whenever the source sends them. Changes are computed from what was
    /// captured before: the last document of each key is kept beside the log, and streams are
    /// opened with [`Source::stream_from`]. The source repairs its own losses where possible.
    Streamed,
}

/// A store to capture changes from. Shared by all shards that a node reads from it.
///
/// `stream` and `chunk` may be called again at any time, after an error or on
/// another node; what they return is used by one task at a time.
#[async_trait]
pub trait Source: Send + Sync {
    /// Its properties.
    fn traits(&self) -> SourceTraits;

    /// The current shards. Names are stable: a shard has the same name each time. Called at start
    /// and on a timer.
    async fn discover(&self) -> Result<Vec<ShardSpec>>;

    /// Whether this node reaches the store; asked while a stream is silent. An answer that takes most
    /// of a second counts as none, so a source whose discovery is slow asks in a cheaper way.
    async fn answers(&self) -> bool {
        self.discover().await.is_ok()
    }

    /// The time by the clock that a [`Stop`] refers to; `None` if its streams cannot stop.
    async fn now_ms(&self) -> Result<Option<i64>> {
        Ok(None)
    }

    /// The stream's current position, and into how many chunks the snapshot is divided. Committed
    /// before anything is read.
    async fn anchor(&self, shard: &ShardSpec) -> Result<Anchor>;

    /// Like [`Source::anchor`], but may estimate only the rows of `collection`, unless that is empty.
    async fn anchor_of(&self, shard: &ShardSpec, _collection: &str) -> Result<Anchor> {
        self.anchor(shard).await
    }

    /// Estimated number of rows of the largest shard; 0 if unknown.
    async fn rows_estimated(&self) -> Result<u64> {
        Ok(0)
    }

    /// The changes after `position`, which comes from an anchor or a [`Read`]. Fails with `Gone` if
    /// the source no longer has all of them.
    async fn stream(&self, shard: &ShardSpec, position: &[u8]) -> Result<Box<dyn ChangeStream>>;

    /// Whether a stream at `position` has returned all changes that one at `other` has; `None` if that
    /// cannot be told. A source that tells implements [`ChangeStream::end_at`].
    fn has_reached(&self, _position: &[u8], _other: &[u8]) -> Option<bool> {
        None
    }

    /// Like [`Source::stream`], for sources whose rows are [`Rows::Streamed`]. `captured` is what
    /// was captured of the shard up to `position`; it includes what a read pushed by the time of
    /// the next read.
    async fn stream_from(
        &self,
        shard: &ShardSpec,
        position: &[u8],
        _captured: Arc<dyn Captured>,
    ) -> Result<Box<dyn ChangeStream>> {
        self.stream(shard, position).await
    }

    /// Rows of one chunk after `cursor`, which comes from a [`Page`]; empty to start. Each page
    /// must be at least as new as the moment it was requested: the merge keeps it back until the
    /// stream has passed [`Page::seen`], and drops rows whose keys the stream has changed since,
    /// so that no row overwrites a newer change. The shard's stream is opened first, so it is also
    /// enough if a page is as new as that moment, and as that stream's position.
    async fn chunk(
        &self,
        shard: &ShardSpec,
        chunk: u32,
        cursor: &[u8],
    ) -> Result<Box<dyn ChunkReader>>;

    /// Like [`Source::chunk`], but may leave out rows that are not of `collection`, unless that is
    /// empty.
    async fn chunk_of(
        &self,
        shard: &ShardSpec,
        _collection: &str,
        chunk: u32,
        cursor: &[u8],
    ) -> Result<Box<dyn ChunkReader>> {
        self.chunk(shard, chunk, cursor).await
    }

    /// What [`Page::seen`] would be for a page that is read now. Without it, the source cannot be
    /// compared with its sinks.
    async fn seen_now(&self) -> Result<Bytes> {
        let why = format!("a {} source has no rows to compare a sink with", self.traits().kind);
        Err(Error::new(ErrorKind::Config, why))
    }

    /// The number of chunks of [`Source::scan`], the same each time. Call this before a scan.
    async fn scan_chunks(&self, shard: &ShardSpec) -> Result<u32> {
        Ok(self.anchor(shard).await?.chunks)
    }

    /// Like [`Source::chunk_of`], for a comparison with sinks: on any node, without a stream, and always
    /// from the store itself. Rows are at least as new as this value's last [`Source::scan_chunks`]. One that
    /// the stream may give otherwise is `Details.looked_up`, and is not compared. `Gone` if rows may have been
    /// missed.
    async fn scan(
        &self,
        shard: &ShardSpec,
        collection: &str,
        chunk: u32,
        cursor: &[u8],
    ) -> Result<Box<dyn ChunkReader>> {
        self.chunk_of(shard, collection, chunk, cursor).await
    }

    /// Whether changes of this key belong to `shard`.
    fn owns(&self, _shard: &ShardSpec, _collection: &str, _key: &[u8]) -> bool {
        true
    }

    /// The top-level fields that keys are made of, if it knows. Hiding one of them hides the key.
    async fn key_fields(&self) -> Result<Vec<String>> {
        Ok(Vec::new())
    }

    /// For a source whose chunks have no rows: pushes the rows with these `keys`, or without keys, some
    /// rows, of `collection` unless that is empty. False if its chunks are to be searched instead.
    async fn look_up(
        &self,
        _collection: &str,
        _keys: &[String],
        _out: &mut BatchBuilder,
    ) -> Result<bool> {
        Ok(false)
    }

    /// The two halves of a shard, which together deliver what it would; its positions are valid for
    /// both. Fails if the source itself determines its shards.
    fn split(&self, _shard: &ShardSpec) -> Result<[ShardSpec; 2]> {
        let why = "the source itself determines its shards: they cannot be split";
        Err(Error::new(ErrorKind::Config, why))
    }

    /// Checks what an export needs from the store, for `plan` and `doctor`: that it is reachable,
    /// that it may be read, and that its log is kept as required. Changes nothing. Every failed
    /// check names its remedy.
    async fn check(&self) -> Vec<Check>;
}

/// Where a shard starts.
#[derive(Clone, Debug, Default)]
pub struct Anchor {
    /// The stream's current position.
    pub position: Bytes,
    /// How many chunks the snapshot has, numbered from 0.
    pub chunks: u32,
    /// The source's own estimate of rows; 0 if it has none.
    pub rows_estimated: u64,
}

/// A shard's changes, in the shard's order.
#[async_trait]
pub trait ChangeStream: Send {
    /// Pushes changes into `out` until it has about `bytes_max` bytes or no more are available.
    /// Waits at most `wait` for the first one, then returns without any: an idle source still
    /// moves its position. Dropping the call may lose changes that it had already taken: reopen
    /// the stream afterwards.
    async fn read(
        &mut self,
        out: &mut BatchBuilder,
        bytes_max: usize,
        wait: Duration,
    ) -> Result<Read>;

    /// `read` has returned all changes up to `seen`, which comes from a [`Page`].
    fn passed(&self, seen: &[u8]) -> bool;

    /// Reads return no change that a stream at `position` had not returned, and come to a position that
    /// [has reached](Source::has_reached) it. Call this before the first read, or never.
    fn end_at(&mut self, _position: &[u8]) -> Result<()> {
        Ok(())
    }

    /// From now on, reads end at `stop`; with `None`, at nothing.
    fn stop_at(&mut self, _stop: Option<Stop>) {}

    /// How far the reads so far have come towards the stop.
    fn stopping(&self) -> Stopping {
        Stopping::Unordered
    }

    /// The only collection that a loss of the last `read` concerns: then only its rows are read
    /// again. Empty if it may concern any.
    fn collection_of(&self, _loss: &Loss) -> String {
        String::new()
    }

    /// A reported loss that the source repairs itself is still being repaired: true from the
    /// `read` that reports the loss until after the one that returns the last of the repair, even
    /// if the stream is reopened in between.
    fn mends(&self) -> bool {
        false
    }

    /// When the source will delete what follows the last read, if nothing more is read:
    /// milliseconds since 1970, an estimate if it deletes by size. `None` if it deletes nothing,
    /// or if the time is not known yet. Called every few seconds.
    fn kept_until_ms(&self) -> Option<i64> {
        None
    }
}

/// What one call of [`ChangeStream::read`] did.
#[derive(Clone, Debug, Default)]
pub struct Read {
    /// The stream's position after the pushed changes; empty if it has not moved.
    pub position: Bytes,
    /// The stream has ended: there will be no more changes.
    pub ended: bool,
    /// History that the source has lost; the stream continues after it.
    pub losses: Vec<Loss>,
}

/// History that the source no longer had when it was to be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loss {
    /// How it was lost.
    pub kind: GapKind,
    /// Names the part of the source and its bounds, but no data of a row. Identical for the same
    /// loss, whichever node and version finds it: by this a repeat is known.
    pub detail: String,
    /// How the source repairs it on its own; the repair is complete once [`ChangeStream::mends`] is
    /// false. Empty if it does not repair it.
    pub mended: String,
}

/// The rows of one chunk, in pages.
#[async_trait]
pub trait ChunkReader: Send {
    /// Pushes the next rows (operation snapshot) into `out`, about `bytes_max`
    /// bytes of them. An empty page that is not `done` is allowed.
    async fn page(&mut self, out: &mut BatchBuilder, bytes_max: usize) -> Result<Page>;
}

/// What one call of [`ChunkReader::page`] did.
#[derive(Clone, Debug, Default)]
pub struct Page {
    /// Where to continue after the pushed rows.
    pub cursor: Bytes,
    /// The chunk has no more rows.
    pub done: bool,
    /// The stream position at which the rows were read, for
    /// [`ChangeStream::passed`]; empty if unknown.
    pub seen: Bytes,
}
