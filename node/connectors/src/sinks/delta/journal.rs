//! How far one shard is in all tables together.
//!
//! A unit may have files for several tables, and no Delta commit spans two. So it is committed here:
//! as the next entry, which must not exist yet. Whoever opens the sink adds a copy of the last entry,
//! which takes the number that the previous owner needs, and completes what that has left undone.

use std::collections::BTreeMap;

use prost::Message as _;
use serde::{Deserialize, Serialize};
use tidegate_proto::v1::Progress;
use tidegate_proto::{Sequence, hex};

use super::log::json;
use super::{contended, damaged, names};
use crate::error::{Error, ErrorKind, Result};
use crate::kit::clock;
use crate::sinks::store::{CreateOutcome, Store};
use crate::sinks::{Committed, Extent, SinkShard};

const FORMAT: u32 = 1;
const FENCE_TRIES_MAX: u32 = 32;
/// A fence is kept for this long. An owner that sleeps for longer is stopped by the tables.
const FENCE_KEPT_MS: i64 = 7 * 86_400_000;

#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
pub(super) struct Entry {
    format: u32,
    shard: String,
    epoch: u64,
    /// Random, and another one each time that the sink is opened.
    writer: u64,
    pub(super) sequence: u64,
    records: u64,
    /// Protobuf, in hex.
    progress: String,
    /// For each table with changes of the shard, the last sequence of the last unit with any.
    pub(super) tables: BTreeMap<String, u64>,
    /// Of the last unit. All earlier ones are in their tables.
    pub(super) parts: Vec<Part>,
}

/// What a unit has for one table.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
pub(super) struct Part {
    pub(super) table: String,
    /// Of the table whose columns `data` has.
    pub(super) table_id: String,
    /// The shard's sequence in the table before the unit.
    pub(super) before: u64,
    pub(super) data: Option<StoredFile>,
    pub(super) deletes: Option<StoredFile>,
}

/// A durable Parquet file in the folder of a table.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
pub(super) struct StoredFile {
    pub(super) name: String,
    pub(super) size: u64,
    pub(super) rows: u64,
    pub(super) blake3: Option<String>,
}

#[derive(Debug)]
pub(super) struct Journal {
    store: Store,
    folder: String,
    number: u64,
    /// That of this owner's first entry.
    fence: u64,
    pub(super) last: Entry,
}

impl Journal {
    /// Fences all earlier owners. `Fenced` if a newer one has opened it.
    pub(super) async fn open(store: Store, shard: &SinkShard) -> Result<Self> {
        let folder = names::journal(shard);
        let mut journal = Self { store, folder, number: 0, fence: 0, last: Entry::default() };
        for _ in 0..FENCE_TRIES_MAX {
            if journal.try_fence(shard).await? {
                return Ok(journal);
            }
        }
        Err(contended(&journal.folder))
    }

    /// The last sequence of a shard. Fences nobody.
    pub(super) async fn sequence(store: Store, shard: &SinkShard) -> Result<u64> {
        let folder = names::journal(shard);
        let journal = Self { store, folder, number: 0, fence: 0, last: Entry::default() };
        let Some((number, _)) = journal.list(0).await?.pop() else { return Ok(0) };
        Ok(journal.read(number).await?.ok_or_else(|| contended(&journal.folder))?.sequence)
    }

    /// What the tables have once the parts of the last entry are in them.
    pub(super) fn committed(&self) -> Result<Option<Committed>> {
        let Entry { sequence, records, progress, .. } = &self.last;
        let progress = hex::decode(progress).and_then(|it| Progress::decode(it.as_slice()).ok());
        let progress = progress.ok_or_else(|| damaged(&self.path(self.number), "its progress"))?;
        let committed = Committed { sequence: Sequence(*sequence), progress, records: *records };
        Ok((*sequence > 0).then_some(committed))
    }

    /// Commits a unit; sets `before` of its parts. May be repeated after `Unavailable`.
    pub(super) async fn append(&mut self, extent: &Extent, mut parts: Vec<Part>) -> Result<()> {
        let mut tables = self.last.tables.clone();
        for part in &mut parts {
            part.before = tables.insert(part.table.clone(), extent.upto.0).unwrap_or(0);
        }
        let (sequence, progress) = (extent.upto.0, hex::encode(&extent.progress.encode_to_vec()));
        let (records, last) = (extent.records, self.last.clone());
        let entry = Entry { sequence, records, progress, tables, parts, ..last };
        if !self.store.exists(&self.path(self.number)).await? {
            return Err(Error::new(ErrorKind::Unknown, "the journal of the tables was deleted"));
        }
        match self.create(&entry).await? {
            Some(found) if found == entry => {}
            Some(found) if found.epoch > entry.epoch => return Err(fenced(found.epoch)),
            _ => return Err(Error::new(ErrorKind::Unknown, "the tables were opened again")),
        }
        let previous = self.number;
        (self.number, self.last) = (previous + 1, entry);
        if previous != self.fence {
            // One that is left is deleted with the fences.
            drop(self.store.delete(&self.path(previous)).await);
        }
        Ok(())
    }

    /// False if somebody else was faster.
    async fn try_fence(&mut self, shard: &SinkShard) -> Result<bool> {
        let listed = self.list(0).await?;
        self.number = listed.last().map_or(0, |(number, _)| *number);
        let last =
            if self.number == 0 { Some(Entry::default()) } else { self.read(self.number).await? };
        let Some(last) = last else { return Ok(false) };
        if last.epoch > shard.epoch.0 {
            return Err(fenced(last.epoch));
        }
        let (epoch, writer) = (shard.epoch.0, rand::random());
        self.last = Entry { format: FORMAT, shard: shard.shard.clone(), epoch, writer, ..last };
        // The number may also be free because a running owner has deleted that entry again.
        let is_ours = self.create(&self.last).await?.as_ref() == Some(&self.last);
        if !is_ours || !self.list(self.number + 1).await?.is_empty() {
            return Ok(false);
        }
        (self.number, self.fence) = (self.number + 1, self.number + 1);
        let expiry_ms = clock::now_ms() - FENCE_KEPT_MS;
        for (number, _) in listed.into_iter().filter(|(_, at_ms)| *at_ms < expiry_ms) {
            self.store.delete(&self.path(number)).await?;
        }
        Ok(true)
    }

    /// Returns what has the next number afterwards.
    async fn create(&self, entry: &Entry) -> Result<Option<Entry>> {
        match self.store.create(&self.path(self.number + 1), json(entry).into()).await? {
            CreateOutcome::Created => Ok(Some(entry.clone())),
            // Perhaps by an earlier try of this request.
            CreateOutcome::Existed => self.read(self.number + 1).await,
        }
    }

    async fn read(&self, number: u64) -> Result<Option<Entry>> {
        let path = self.path(number);
        let Some(bytes) = self.store.get(&path).await? else { return Ok(None) };
        let entry: Entry = serde_json::from_slice(&bytes).map_err(|error| damaged(&path, error))?;
        if entry.format != FORMAT {
            let why = format!("{path} was written by a newer version; upgrade this node");
            return Err(Error::new(ErrorKind::Config, why));
        }
        Ok(Some(entry))
    }

    /// The numbers above `after`, in order, and when their entries were written.
    async fn list(&self, after: u64) -> Result<Vec<(u64, i64)>> {
        let files = self.store.names_after(&self.folder, &self.path(after), usize::MAX).await?;
        let numbers = files.iter().filter_map(|file| {
            let (number, _) = names::numbered(file.location.filename()?)?;
            Some((number, file.last_modified.timestamp_millis()))
        });
        let mut numbers: Vec<_> = numbers.collect();
        numbers.sort_unstable();
        Ok(numbers)
    }

    fn path(&self, number: u64) -> String {
        names::entry(&self.folder, number)
    }
}

pub(super) fn fenced(epoch: u64) -> Error {
    Error::new(ErrorKind::Fenced, format!("epoch {epoch} has opened the tables for this shard"))
}
