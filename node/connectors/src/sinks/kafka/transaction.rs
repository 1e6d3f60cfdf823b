//! A unit: the records of some batches, which are committed together.

use std::collections::BTreeSet;
use std::mem::take;
use std::sync::Arc;

use tidegate_proto::v1::Operation;
use tonic::async_trait;

use super::SYSTEM;
use super::fence::Owner;
use super::records::Records;
use crate::error::Result;
use crate::kit::{blocking, compute, unfinished};
use crate::sinks::{Extent, SinkBatch, Unit};

pub(super) struct Transaction {
    owner: Arc<Owner>,
    /// A batch is encoded when it is added, while it is in the processor's cache.
    records: Vec<Records>,
    /// The batches from the first on whose topics were not known yet, with their collections.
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
        let (owner, waiting) = (Arc::clone(&self.owner), self.waiting.clone());
        let encode = move |(batch, collections)| {
            let topics = owner.topics_of(&collections).ok_or_else(|| unfinished(SYSTEM))?;
            Records::encode(&owner.config, &owner.shard, topics, &batch)
        };
        let records: Vec<_> = compute(SYSTEM, || waiting.into_iter().map(encode).collect()).await?;
        self.records.extend(records);
        self.waiting.clear();
        self.memory_bytes = self.records.iter().map(Records::memory_bytes).sum();
        Ok(())
    }
}

#[async_trait]
impl Unit for Transaction {
    fn add(&mut self, batch: &SinkBatch) -> Result<()> {
        let collections = collections_of(batch)?;
        match self.owner.topics_of(&collections).filter(|_| self.waiting.is_empty()) {
            Some(topics) => {
                let records =
                    Records::encode(&self.owner.config, &self.owner.shard, topics, batch)?;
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

/// Those with a change that becomes a record.
fn collections_of(batch: &SinkBatch) -> Result<BTreeSet<String>> {
    let mut collections = BTreeSet::new();
    for change in batch.batch.changes.iter().filter(|it| it.operation() != Operation::Gap) {
        collections.insert(batch.batch.collection(change)?);
    }
    Ok(collections.into_iter().map(str::to_owned).collect())
}
