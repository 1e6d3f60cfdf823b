//! A unit: the records of some batches, which are committed together.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::sync::Arc;

use tidegate_proto::v1::{Change, Operation};
use tonic::async_trait;

use super::SYSTEM;
use super::fence::Owner;
use super::names;
use super::records::Records;
use crate::error::Result;
use crate::kit::{blocking, compute, unfinished};
use crate::sinks::{Extent, SinkBatch, Unit};

pub(super) struct Transaction {
    owner: Arc<Owner>,
    /// A batch is encoded when it is added, while it is in the processor's cache.
    records: Vec<Records>,
    /// The batches from the first on whose topics or schemas were not known yet, with their collections.
    waiting: Vec<(SinkBatch, BTreeSet<String>)>,
    /// Takes the place of both.
    encoded: Option<(Arc<[Records]>, Extent)>,
    memory_bytes: u64,
}

impl Transaction {
    pub(super) fn new(owner: Arc<Owner>) -> Self {
        Self { owner, records: Vec::new(), waiting: Vec::new(), encoded: None, memory_bytes: 0 }
    }

    async fn encode_waiting(&mut self) -> Result<()> {
        let owner = Arc::clone(&self.owner);
        let all = self.waiting.iter().flat_map(|(_, collections)| collections).cloned().collect();
        blocking(SYSTEM, move || owner.prepare(&all)).await?;
        self.register_waiting().await?;
        let (owner, waiting) = (Arc::clone(&self.owner), self.waiting.clone());
        let encode = move |(batch, collections)| {
            encode(&owner, &batch, &collections)?.ok_or_else(|| unfinished(SYSTEM))
        };
        let records: Vec<_> = compute(SYSTEM, || waiting.into_iter().map(encode).collect()).await?;
        self.records.extend(records);
        self.waiting.clear();
        self.memory_bytes = self.records.iter().map(Records::memory_bytes).sum();
        Ok(())
    }

    /// Newest first, as that schema covers the earlier batches too.
    async fn register_waiting(&self) -> Result<()> {
        let Owner { subjects: Some(subjects), config, shard, .. } = &*self.owner else {
            return Ok(());
        };
        for (batch, _) in self.waiting.iter().rev() {
            for index in indexes_of(batch) {
                let collection = batch.schema(index)?;
                let topic = names::topic(config, shard, &collection.schema.collection);
                subjects.register(collection, &topic).await?;
            }
        }
        Ok(())
    }
}

/// `None` if a topic or a schema is not known yet.
fn encode(
    owner: &Owner,
    batch: &SinkBatch,
    collections: &BTreeSet<String>,
) -> Result<Option<Records>> {
    let Some(topics) = owner.topics_of(collections) else { return Ok(None) };
    let mut covering = BTreeMap::new();
    if let Some(subjects) = &owner.subjects {
        for index in indexes_of(batch) {
            let Some(subject) = subjects.covering(batch.schema(index)?) else { return Ok(None) };
            covering.insert(index, subject);
        }
    }
    Records::encode(owner, topics, &covering, batch).map(Some)
}

#[async_trait]
impl Unit for Transaction {
    fn add(&mut self, batch: &SinkBatch) -> Result<()> {
        let collections = collections_of(batch)?;
        let is_next = self.waiting.is_empty();
        match is_next.then(|| encode(&self.owner, batch, &collections)).transpose()?.flatten() {
            Some(records) => {
                self.memory_bytes += records.memory_bytes();
                self.records.push(records);
            }
            None => {
                self.memory_bytes += batch.memory_bytes();
                self.waiting.push((batch.clone(), collections));
            }
        }
        Ok(())
    }

    async fn encode(&mut self, extent: &Extent) -> Result<()> {
        if !self.waiting.is_empty() {
            self.encode_waiting().await?;
        }
        self.encoded.get_or_insert_with(|| (take(&mut self.records).into(), extent.clone()));
        Ok(())
    }

    async fn commit(&mut self) -> Result<()> {
        let (records, extent) = self.encoded.clone().ok_or_else(|| unfinished(SYSTEM))?;
        let owner = Arc::clone(&self.owner);
        blocking(SYSTEM, move || owner.commit(&records, &extent)).await
    }

    fn memory_bytes(&self) -> u64 {
        self.memory_bytes
    }
}

/// The collections with a change that becomes a record.
fn indexes_of(batch: &SinkBatch) -> BTreeSet<u32> {
    let mut indexes = BTreeSet::new();
    let changes = batch.batch.changes.iter().filter(|it| it.operation() != Operation::Gap);
    indexes.extend(changes.map(|change| change.collection));
    indexes
}

fn collections_of(batch: &SinkBatch) -> Result<BTreeSet<String>> {
    let name = |collection| batch.batch.collection(&Change { collection, ..Change::default() });
    indexes_of(batch).into_iter().map(|index| Ok(name(index)?.to_owned())).collect()
}
