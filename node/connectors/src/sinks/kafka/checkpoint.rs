//! The checkpoint topic: its records, and how to find the newest of a key.
//!
//! Only its first partition is used.

use std::collections::BTreeMap;
use std::time::Duration;

use prost::Message as _;
use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::producer::BaseRecord;
use rdkafka::{Message as _, Offset, TopicPartitionList};
use serde::{Deserialize, Serialize};
use tidegate_proto::v1::Progress;
use tidegate_proto::{Sequence, hex};
use tokio::time::Instant;

use super::client::{Client, Events};
use super::config::KafkaConfig;
use super::errors::explain;
use super::producer::Producer;
use super::topics::Topics;
use crate::error::{Error, ErrorKind, Result};
use crate::sinks::{Committed, Extent, SinkShard};

const FORMAT: u32 = 1;
const PARTITION: i32 = 0;
/// How many offsets before the end a search begins, and the factor by which it goes further back.
const LOOK_BACK: i64 = 256;
const LOOK_BACK_GROWTH: i64 = 16;
const CONSUMER: [(&str, &str); 7] = [
    // The library needs a group, which is never joined.
    ("group.id", "tidegate"),
    ("enable.auto.commit", "false"),
    ("isolation.level", "read_committed"),
    ("enable.partition.eof", "true"),
    ("auto.offset.reset", "earliest"),
    ("fetch.wait.max.ms", "10"),
    ("fetch.queue.backoff.ms", "10"),
];

/// Who owns a shard, and how far it is. Stored as JSON.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Checkpoint {
    format: u32,
    pub(super) uid: String,
    pub(super) epoch: u64,
    pub(super) sequence: u64,
    records: u64,
    /// Protobuf, in hexadecimal.
    progress: String,
}

impl Checkpoint {
    pub(super) fn new(shard: &SinkShard, extent: &Extent) -> Self {
        Self {
            format: FORMAT,
            uid: shard.uid.clone(),
            epoch: shard.epoch.0,
            sequence: extent.upto.0,
            records: extent.records,
            progress: hex::encode(&extent.progress.encode_to_vec()),
        }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("it has only numbers and text")
    }

    /// `None` if nothing was delivered yet.
    pub(super) fn committed(&self) -> Result<Option<Committed>> {
        let progress = hex::decode(&self.progress).and_then(|it| Progress::decode(&it[..]).ok());
        let (progress, sequence) = (progress.ok_or_else(unreadable)?, Sequence(self.sequence));
        Ok((self.sequence > 0).then_some(Committed { sequence, progress, records: self.records }))
    }
}

fn unreadable() -> Error {
    let why = "the shard's checkpoint in Kafka is damaged, or of a newer version; upgrade this \
               node, or start over with another `checkpoint-topic`";
    Error::new(ErrorKind::Corrupt, why)
}

pub(super) fn record<'a>(
    topic: &'a str,
    key: &'a str,
    value: &'a [u8],
) -> BaseRecord<'a, [u8], [u8]> {
    BaseRecord::to(topic).partition(PARTITION).key(key.as_bytes()).payload(value)
}

/// Reads the committed records of some keys.
pub(super) struct Reader {
    consumer: Client<BaseConsumer<Events>>,
    topic: String,
    /// The longest wait for a record.
    patience: Duration,
    /// For each key: its newest value so far.
    newest: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
    /// It keeps every key that it meets.
    keeps_all: bool,
}

impl Reader {
    /// Finds the newest records of `keys` before the oldest open transaction, whoever's that is. Newer
    /// ones may lie behind it: see [`Reader::read_upto`].
    pub(super) fn find(config: &KafkaConfig, topic: &str, keys: &[String]) -> Result<Self> {
        let mut reader = Self {
            consumer: Client::new(config, &CONSUMER)?,
            topic: topic.to_owned(),
            patience: config.connect_timeout(),
            newest: keys.iter().map(|key| (key.clone().into_bytes(), None)).collect(),
            keeps_all: false,
        };
        let (first, end) = reader.offsets()?;
        let mut distance = LOOK_BACK;
        loop {
            let start = first.max(end - distance);
            reader.seek(start).map_err(|error| reader.failed(&error))?;
            while reader.next()?.is_some_and(|offset| offset < end) {}
            if start == first || reader.newest.values().all(Option::is_some) {
                return Ok(reader);
            }
            distance = distance.saturating_mul(LOOK_BACK_GROWTH);
        }
    }

    /// Begins at the start, and has read nothing yet.
    pub(super) fn all(config: &KafkaConfig, topic: &str) -> Result<Self> {
        // It stays open: the broker answers as soon as there is a record.
        let properties = [&CONSUMER[..], &[("fetch.wait.max.ms", "500")]].concat();
        let (consumer, patience) = (Client::new(config, &properties)?, config.connect_timeout());
        let reader = Self {
            consumer,
            topic: topic.to_owned(),
            patience,
            newest: BTreeMap::new(),
            keeps_all: true,
        };
        reader.seek(reader.offsets()?.0).map_err(|error| reader.failed(&error))?;
        Ok(reader)
    }

    /// Reads on until the checkpoint of this export with `key` has at least `sequence`; returns what
    /// it has then.
    pub(super) fn read_until(&mut self, key: &str, uid: &str, sequence: u64) -> Result<u64> {
        let end = Instant::now() + self.patience;
        loop {
            let has = self.checkpoint(key)?.filter(|it| it.uid == uid).map_or(0, |it| it.sequence);
            if has >= sequence || Instant::now() >= end {
                return Ok(has);
            }
            self.next()?;
        }
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.newest.keys().map(Vec::as_slice)
    }

    /// Reads on up to the committed record at `offset`, which waits for all transactions before it.
    pub(super) fn read_upto(&mut self, offset: i64) -> Result<()> {
        while self.next()?.is_none_or(|at| at < offset) {}
        Ok(())
    }

    pub(super) fn value(&self, key: &str) -> Option<&[u8]> {
        self.newest.get(key.as_bytes())?.as_deref()
    }

    /// As [`Reader::find`]; `None` if the topic does not exist.
    pub(super) fn find_in_any(
        config: &KafkaConfig,
        topic: &str,
        keys: &[String],
    ) -> Result<Option<Self>> {
        let exists = Topics::new(config, &Producer::new(config, None)?).exists(topic)?;
        exists.then(|| Self::find(config, topic, keys)).transpose()
    }

    pub(super) fn checkpoint(&self, key: &str) -> Result<Option<Checkpoint>> {
        let Some(value) = self.value(key) else { return Ok(None) };
        let checkpoint = serde_json::from_slice::<Checkpoint>(value).ok();
        checkpoint.filter(|it| it.format == FORMAT).map(Some).ok_or_else(unreadable)
    }

    /// The first offset and the end. A partition that is new, or has a new leader, refuses at first.
    fn offsets(&self) -> Result<(i64, i64)> {
        let end = Instant::now() + self.patience;
        loop {
            let found = self.consumer.fetch_watermarks(&self.topic, PARTITION, self.patience);
            match found.map_err(|error| self.failed(&error)) {
                Err(error) if error.kind() == ErrorKind::Unavailable && Instant::now() < end => {
                    std::thread::park_timeout(Duration::from_millis(20));
                }
                found => return found,
            }
        }
    }

    fn seek(&self, offset: i64) -> Result<(), KafkaError> {
        let mut partitions = TopicPartitionList::new();
        partitions.add_partition_offset(&self.topic, PARTITION, Offset::Offset(offset))?;
        self.consumer.assign(&partitions)
    }

    /// Takes the next record and returns its offset; `None` on reaching the end of what is readable.
    fn next(&mut self) -> Result<Option<i64>> {
        let end = Instant::now() + self.patience;
        while let Some(left) = end.checked_duration_since(Instant::now()) {
            match self.consumer.poll(left) {
                Some(Ok(record)) => {
                    let key = record.key().unwrap_or_default();
                    let is_kept = self.keeps_all || self.newest.contains_key(key);
                    self.newest.extend(
                        is_kept.then(|| (key.to_vec(), record.payload().map(<[u8]>::to_vec))),
                    );
                    return Ok(Some(record.offset()));
                }
                Some(Err(KafkaError::PartitionEOF(_))) => return Ok(None),
                Some(Err(error)) if !is_harmless(&error) => return Err(self.failed(&error)),
                Some(Err(_)) | None => {}
            }
        }
        let why = format!(
            "the topic {} cannot be read to its end: its broker is down, or another writer has left \
             a transaction open, which ends after its `commit-timeout-ms`",
            self.topic
        );
        Err(Error::new(ErrorKind::Unavailable, why))
    }

    fn failed(&self, error: &KafkaError) -> Error {
        explain(&format!("read the topic {}", self.topic), error)
    }
}

/// Whether the library goes on after `error` without skipping a record.
fn is_harmless(error: &KafkaError) -> bool {
    use RDKafkaErrorCode::{
        AllBrokersDown, BrokerTransportFailure, GroupAuthorizationFailed, Resolve,
    };
    let code = error.rdkafka_error_code();
    matches!(
        code,
        Some(AllBrokersDown | BrokerTransportFailure | GroupAuthorizationFailed | Resolve)
    )
}
