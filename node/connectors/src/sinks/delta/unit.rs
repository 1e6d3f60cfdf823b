//! A unit: batches that become one data file for each of their tables.

use std::collections::BTreeMap;
use std::mem::take;
use std::sync::Arc;

use bytes::Bytes;
use tidegate_proto::v1::{Change, Operation};
use tonic::async_trait;

use super::SYSTEM;
use super::columns::Columns;
use super::config::Shape;
use super::file::NewFile;
use super::index::FileIndex;
use super::journal::{Part, StoredFile};
use super::names::{self, Paths};
use super::rows::{Place, Rows};
use super::writer::Writer;
use crate::error::Result;
use crate::kit::{compute, unfinished};
use crate::schema::Collection;
use crate::sinks::{Extent, SinkBatch, Unit};

pub(super) struct DeltaUnit {
    writer: Arc<Writer>,
    batches: Arc<Vec<SinkBatch>>,
    /// By collection: its newest schema, and its changes.
    changes: BTreeMap<String, (Arc<Collection>, Arc<Vec<Place>>)>,
    /// Takes the place of both.
    encoded: Option<(Extent, Vec<Prepared>)>,
}

/// What a unit has for one table, before any of it is stored.
#[derive(Debug)]
pub(super) struct Prepared {
    pub(super) part: Part,
    pub(super) files: Vec<Upload>,
}

#[derive(Debug)]
pub(super) struct Upload {
    pub(super) path: String,
    pub(super) bytes: Bytes,
    /// With the file's name; only for one row per key.
    pub(super) index: Option<(String, Arc<FileIndex>)>,
}

impl DeltaUnit {
    pub(super) fn new(writer: Arc<Writer>) -> Self {
        Self { writer, batches: Arc::default(), changes: BTreeMap::new(), encoded: None }
    }
}

#[async_trait]
impl Unit for DeltaUnit {
    fn add(&mut self, batch: &SinkBatch) -> Result<()> {
        let mut places = BTreeMap::<_, Vec<_>>::new();
        let changes = batch.batch.changes.iter().enumerate();
        for (index, change) in changes.filter(|(_, it)| it.operation() != Operation::Gap) {
            places.entry(change.collection).or_default().push((self.batches.len(), index));
        }
        for (collection, places) in places {
            let schema = batch.schema(collection)?;
            let entry = self.changes.entry(schema.schema.collection.clone());
            let (newest, all) = entry.or_insert_with(|| (Arc::clone(schema), Arc::default()));
            *newest = Arc::clone(schema);
            Arc::make_mut(all).extend(places);
        }
        Arc::make_mut(&mut self.batches).push(batch.clone());
        Ok(())
    }

    async fn encode(&mut self, extent: &Extent) -> Result<()> {
        self.writer.claim().await?;
        let mut tables = Vec::new();
        for (collection, (schema, places)) in &self.changes {
            let table = names::table(collection);
            let target = self.writer.target(&table).await?;
            let (table_id, columns) =
                target.table.prepare(&self.writer.config, &schema.columns()).await?;
            let encoder = Encoder {
                writer: Arc::clone(&self.writer),
                batches: Arc::clone(&self.batches),
                columns,
                paths: target.table.paths.clone(),
                upto: extent.upto.0,
            };
            let part = Part { table, table_id, before: 0, data: None, deletes: None };
            let places = Arc::clone(places);
            tables.push(compute(SYSTEM, move || encoder.prepare(part, &places)).await?);
        }
        drop((take(&mut self.batches), take(&mut self.changes)));
        self.encoded.get_or_insert((extent.clone(), tables));
        Ok(())
    }

    async fn commit(&mut self) -> Result<()> {
        let (extent, tables) = self.encoded.as_ref().ok_or_else(|| unfinished(SYSTEM))?;
        self.writer.commit(extent, tables).await
    }

    fn memory_bytes(&self) -> u64 {
        let files = self.encoded.iter().flat_map(|(_, tables)| tables).flat_map(|it| &it.files);
        let encoded: u64 = files.map(|file| file.bytes.len() as u64).sum();
        encoded + self.batches.iter().map(SinkBatch::memory_bytes).sum::<u64>()
    }
}

/// Makes the files of one table. CPU-bound.
struct Encoder {
    writer: Arc<Writer>,
    batches: Arc<Vec<SinkBatch>>,
    columns: Columns,
    paths: Paths,
    upto: u64,
}

impl Encoder {
    fn prepare(&self, mut part: Part, places: &[Place]) -> Result<Prepared> {
        let (batches, columns) = (&self.batches[..], &self.columns);
        let (shard, extended_json) = (&self.writer.shard.shard, self.writer.config.extended_json);
        let (rows, mut files) = (Rows { batches, columns, shard, extended_json }, Vec::new());
        if self.writer.config.shape == Shape::Changes {
            part.data = Some(self.upload(names::DATA, &rows.data(places)?, None, &mut files));
            return Ok(Prepared { part, files });
        }
        // Of several changes of a key, only the last one counts.
        let all = self.index(places);
        let last = all.last_rows().into_iter().map(|row| places[row]);
        let (deletes, puts): (Vec<_>, Vec<_>) =
            last.partition(|it| self.change(*it).document.is_empty());
        if !puts.is_empty() {
            let index = if puts.len() == places.len() { all } else { self.index(&puts) };
            part.data = Some(self.upload(names::DATA, &rows.data(&puts)?, Some(index), &mut files));
        }
        if !deletes.is_empty() {
            let index = Some(self.index(&deletes));
            part.deletes =
                Some(self.upload(names::DELETES, &rows.keys(&deletes)?, index, &mut files));
        }
        Ok(Prepared { part, files })
    }

    fn upload(
        &self,
        kind: &str,
        file: &NewFile,
        index: Option<FileIndex>,
        files: &mut Vec<Upload>,
    ) -> StoredFile {
        let name = names::file(kind, &self.writer.tags[0], self.upto);
        let index = index.map(|index| (name.clone(), Arc::new(index)));
        files.push(Upload { path: self.paths.file(&name), bytes: file.bytes.clone(), index });
        file.stored_as(name)
    }

    fn index(&self, places: &[Place]) -> FileIndex {
        FileIndex::new(places.iter().map(|place| &self.change(*place).key[..]))
    }

    fn change(&self, (batch, index): Place) -> &Change {
        &self.batches[batch].batch.changes[index]
    }
}
