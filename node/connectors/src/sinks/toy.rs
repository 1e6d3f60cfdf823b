//! The smallest possible sink, in memory. It shows what a connector has to implement, and tests
//! that one file and its `mod` line are enough.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use serde::Deserialize;
use tidegate_proto::v1::Check;
use tidegate_proto::{Epoch, Sequence};
use tonic::async_trait;

use crate::error::{Error, ErrorKind, Result};
use crate::kit::parse;
use crate::sinks::config::{SinkConfig, SinkKind, SinkSettings};
use crate::sinks::contract::{Target, keeps_the_contract};
use crate::sinks::{Committed, Extent, Limits, Opened, Sink, SinkBatch, SinkShard, Unit};

inventory::submit!(SinkKind {
    name: "toy",
    location_settings: &[],
    read: |section, table| parse::<Toy>(section, table).map(|toy| SinkConfig::Other(Arc::new(toy))),
});

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct Toy {
    /// By name.
    #[serde(skip)]
    shards: Arc<Mutex<HashMap<String, Stored>>>,
}

/// What the toy has of one shard.
#[derive(Debug, Default)]
struct Stored {
    uid: String,
    epoch: Epoch,
    committed: Option<Committed>,
    sequences: Vec<u64>,
}

struct ToySink {
    toy: Toy,
    shard: SinkShard,
}

struct ToyUnit {
    toy: Toy,
    shard: SinkShard,
    sequences: Vec<u64>,
    extent: Extent,
}

impl Toy {
    fn shards(&self) -> MutexGuard<'_, HashMap<String, Stored>> {
        self.shards.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn fenced() -> Error {
    Error::new(ErrorKind::Fenced, "a newer owner has opened the toy")
}

#[async_trait]
impl SinkSettings for Toy {
    async fn open(&self, shard: &SinkShard) -> Result<Opened> {
        let mut shards = self.shards();
        let stored = shards.entry(shard.shard.clone()).or_default();
        let delivered = stored.committed.as_ref().map_or(Sequence(0), |it| it.sequence);
        if !shard.owns(&stored.uid, delivered, "the toy", "To start over, create another")? {
            *stored = Stored::default();
        }
        if stored.epoch > shard.epoch {
            return Err(fenced());
        }
        (stored.uid, stored.epoch) = (shard.uid.clone(), shard.epoch);
        let committed = stored.committed.clone();
        Ok(Opened {
            sink: Box::new(ToySink { toy: self.clone(), shard: shard.clone() }),
            committed,
        })
    }

    async fn admits(&self, _: &[SinkShard]) -> Result<()> {
        Ok(())
    }

    async fn check(&self) -> Vec<Check> {
        Vec::new()
    }
}

impl Sink for ToySink {
    fn limits(&self) -> Limits {
        Limits::default()
    }

    fn unit(&self) -> Box<dyn Unit> {
        let (toy, shard) = (self.toy.clone(), self.shard.clone());
        Box::new(ToyUnit { toy, shard, sequences: Vec::new(), extent: Extent::default() })
    }
}

#[async_trait]
impl Unit for ToyUnit {
    fn add(&mut self, batch: &SinkBatch) -> Result<()> {
        self.sequences.extend(batch.changes().map(|(place, _)| place.sequence));
        Ok(())
    }

    async fn encode(&mut self, extent: &Extent) -> Result<()> {
        self.extent = extent.clone();
        Ok(())
    }

    async fn commit(&mut self) -> Result<()> {
        let mut shards = self.toy.shards();
        let stored = shards.get_mut(&self.shard.shard).ok_or_else(fenced)?;
        if (&stored.uid, stored.epoch) != (&self.shard.uid, self.shard.epoch) {
            return Err(fenced());
        }
        let Extent { upto, records, progress, .. } = self.extent.clone();
        stored.sequences.append(&mut self.sequences);
        stored.committed =
            Some(Committed { sequence: upto, progress: (*progress).clone(), records });
        Ok(())
    }

    fn memory_bytes(&self) -> u64 {
        8 * self.sequences.len() as u64
    }
}

#[async_trait]
impl Target for Toy {
    async fn open(&self, shard: &SinkShard) -> Result<Opened> {
        SinkSettings::open(self, shard).await
    }

    async fn read(&self, shard: &SinkShard) -> Vec<u64> {
        self.shards().get(&shard.shard).map_or_else(Vec::new, |stored| stored.sequences.clone())
    }
}

#[tokio::test]
async fn a_sink_in_one_file_keeps_the_contract() {
    keeps_the_contract(Toy::default).await;
}
