//! Reads topics back as a `read_committed` consumer: the last record of a key is its state, whoever has
//! written that.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rdkafka::Message as _;
use rdkafka::message::BorrowedMessage;
use rdkafka::metadata::MetadataTopic;
use tidegate_proto::{KEY_BYTES_MAX, Key};
use tokio::time::Instant;
use tonic::async_trait;

use super::config::{Guarantee, KafkaConfig, ValueFormat};
use super::names::{self, COLLECTION};
use super::partitions::{PartitionReader, header, sequence_of};
use super::producer::Producer;
use super::topics::Topics;
use super::trace::TraceIds;
use super::typed::TypedValues;
use super::{SYSTEM, debezium};
use crate::error::{Error, ErrorKind, Result};
use crate::kit::blocking;
use crate::schema::Collection;
use crate::sinks::digest::{self, Members};
use crate::sinks::line::content_of;
use crate::sinks::read_back::{ColumnSum, row_id};
use crate::sinks::{
    Commit, Content, Coverage, FoundRow, Keeps, ReadBack, Reading, SinkShard, Written,
};

/// How often to ask whether open transactions have ended.
const INTERVAL: Duration = Duration::from_millis(20);

pub(super) struct KafkaReadBack {
    config: KafkaConfig,
    /// Its shard is the export's first.
    of: SinkShard,
    /// `None` without a registry.
    typed: Option<TypedValues>,
}

/// What all partitions are read with.
struct Scan<'a> {
    committed: PartitionReader,
    uncommitted: PartitionReader,
    /// By name: the index of each shard, and its trace ids.
    shards: HashMap<&'a [u8], (u32, TraceIds)>,
    reading: &'a Reading,
}

impl KafkaReadBack {
    pub(super) fn new(
        config: &KafkaConfig,
        of: &SinkShard,
        schemas: &[Collection],
    ) -> Result<Self> {
        if config.value == ValueFormat::Debezium && !config.topic.contains(COLLECTION) {
            let why = "Debezium's keys do not name a collection, so `topic` needs {collection}";
            return Err(Error::new(ErrorKind::Config, why));
        }
        Ok(Self {
            config: config.clone(),
            of: of.clone(),
            typed: TypedValues::new(config, schemas)?,
        })
    }

    fn read_all(&self, reading: &Reading) -> Result<Coverage> {
        let shard = |name: &str| SinkShard { shard: name.to_owned(), ..self.of.clone() };
        let shards =
            reading.names().map(|(at, it)| (it.as_bytes(), (at, TraceIds::new(&shard(it)))));
        let scan = Scan {
            committed: PartitionReader::new(&self.config, "read_committed")?,
            uncommitted: PartitionReader::new(&self.config, "read_uncommitted")?,
            shards: shards.collect(),
            reading,
        };
        let producer = Producer::new(&self.config, None)?;
        let (topics, collections) = (Topics::new(&self.config, &producer), &reading.collections);
        let named = collections.iter().map(|it| (names::topic(&self.config, &self.of, it), it));
        let may_repeat = self.config.delivery != Guarantee::ExactlyOnce;
        let mut coverage = Coverage { may_repeat, ..Coverage::default() };
        for (topic, collection) in BTreeMap::from_iter(named) {
            if !topics.exists(&topic)? {
                continue;
            }
            let (metadata, mut is_cut) = (producer.metadata(&topic)?, false);
            for partition in metadata.topics().iter().flat_map(MetadataTopic::partitions) {
                let place = (topic.as_str(), partition.id());
                coverage.damage.extend(self.read_partition(&scan, place, collection)?);
                // Asked afterwards, since retention may have moved on meanwhile.
                is_cut |= scan.committed.offsets(&topic, partition.id())?.0 > 0;
            }
            coverage.keeps = coverage.keeps.max(match topics.is_compacted(&topic)? {
                _ if is_cut && topics.expires(&topic)? => Keeps::RecentChanges,
                true => Keeps::LastChanges,
                false => Keeps::Changes,
            });
        }
        Ok(coverage)
    }

    /// Returns its damage.
    fn read_partition(
        &self,
        scan: &Scan<'_>,
        (topic, partition): (&str, i32),
        collection: &str,
    ) -> Result<Option<String>> {
        let (first, end) = scan.uncommitted.offsets(topic, partition)?;
        // An open transaction hides all that was committed after its first record.
        let until = Instant::now() + self.config.commit_timeout() + self.config.connect_timeout();
        while scan.committed.offsets(topic, partition)?.1 < end {
            if Instant::now() >= until {
                let why = format!(
                    "a transaction stays open in partition {partition} of {topic}, and consumers see \
                     nothing behind it; see `kafka-transactions.sh find-hanging`"
                );
                return Err(Error::new(ErrorKind::Config, why));
            }
            std::thread::park_timeout(INTERVAL);
        }
        // Within a partition, offsets decide. Times do only between partitions.
        let mut time = 0;
        scan.committed.read(topic, partition, first..end, |record| {
            time = time.max(record.timestamp().to_millis().unwrap_or(0));
            let arrival = (time.cast_unsigned(), record.offset().cast_unsigned());
            self.take(record, collection, arrival, scan)
        })
    }

    fn take(
        &self,
        record: &BorrowedMessage<'_>,
        collection: &str,
        arrival: (u64, u64),
        scan: &Scan<'_>,
    ) -> Result<()> {
        let trace = header(record, "tidegate.trace");
        let shard = header(record, "tidegate.shard").and_then(|it| scan.shards.get(it));
        let own = shard
            .zip(sequence_of(record))
            .filter(|((_, traces), sequence)| trace == Some(&traces.of(*sequence)));
        if own.is_none() && trace.is_some() {
            // Another export shares the topic.
            return Ok(());
        }
        // A tombstone has the sequence of its delete.
        let change = own.filter(|_| record.payload().is_some()).map(|((at, _), it)| (*at, it));
        let written = record.key().unwrap_or_default();
        let (collection, key, id) = match self.key_of(written, collection) {
            Some((collection, key)) if self.config.value != ValueFormat::Debezium => {
                let id = row_id(&collection, key.as_bytes());
                (collection, key, id)
            }
            Some((collection, key)) => (collection.clone(), key, row_id(&collection, written)),
            None => (collection.to_owned(), shown(written), row_id(collection, written)),
        };
        let (collection, key) = (collection.as_str(), key.as_bytes());
        let commit = Commit::Record(record.topic(), record.partition(), record.offset());
        let found = FoundRow::with_id(id, collection, key, Content::Unknown);
        scan.reading.report(FoundRow { change, arrival, commit, ..found }, || {
            let content = match (record.payload(), &self.typed) {
                (None, _) => Some(Content::Absent),
                (Some(value), Some(typed)) => typed.found(collection, value, own.is_some())?,
                (Some(value), None) => self.content_of(value),
            };
            Ok(content.unwrap_or_else(|| ColumnSum::default().with(b"")))
        })
    }

    /// `None` if it has not the form of this sink's values.
    fn content_of(&self, value: &[u8]) -> Option<Content> {
        if self.config.value == ValueFormat::Debezium {
            return debezium::content_of(value, self.has_schema());
        }
        let mut line = Members::of(value)?;
        if self.config.value == ValueFormat::CloudEvents {
            line = Members::of(line.get("data")?.text)?;
        }
        line.get("operation").map(|_| content_of(&line))
    }

    /// With its collection, which is that of the topic unless collections share one.
    fn key_of(&self, written: &[u8], collection: &str) -> Option<(String, Key)> {
        if self.config.value == ValueFormat::Debezium {
            return Some((collection.to_owned(), debezium::key_of(written, self.has_schema())?));
        }
        if self.config.topic.contains(COLLECTION) {
            return Some((collection.to_owned(), digest::key_of(written)?));
        }
        let both = Members::of(written)?;
        Some((both.string("collection")?.into_owned(), digest::key_of(both.get("key")?.text)?))
    }

    fn has_schema(&self) -> bool {
        self.config.schema == Some(true)
    }
}

#[async_trait]
impl ReadBack for KafkaReadBack {
    fn columns(&self) -> String {
        format!("{:?}", self.typed.as_ref().map(TypedValues::versions))
    }

    fn id(&self, collection: &str, key: &[u8]) -> Result<u128> {
        if self.config.value != ValueFormat::Debezium {
            return Ok(row_id(collection, key));
        }
        let (topic, mut written) = (names::topic(&self.config, &self.of, collection), Vec::new());
        let key = Key::from_bytes(Bytes::copy_from_slice(key));
        debezium::write_key(&key, self.has_schema().then_some(&topic), &mut written)?;
        Ok(row_id(collection, &written))
    }

    fn content(&self, row: &Written<'_>) -> Result<Content> {
        if let Some(typed) = &self.typed {
            return typed.expected(row);
        }
        let json = match self.config.value == ValueFormat::Debezium {
            true => debezium::strict_json(row.document, row.layout)?,
            false => row.json(self.config.extended_json)?,
        };
        Ok(ColumnSum::default().with(&json))
    }

    async fn read(self: Arc<Self>, reading: Arc<Reading>) -> Result<Coverage> {
        blocking(SYSTEM, move || self.read_all(&reading)).await
    }
}

/// A key to show in place of one that this sink would not have written.
fn shown(written: &[u8]) -> Key {
    let text = String::from_utf8_lossy(&written[..written.len().min(KEY_BYTES_MAX / 8)]);
    Key::string(&text).unwrap_or_else(|_| Key::from_bytes(Bytes::new()))
}
