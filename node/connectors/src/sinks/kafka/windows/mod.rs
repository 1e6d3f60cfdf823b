//! Publishes a window as a record that names the end of each partition.
//!
//! Writers wait at the end of a window, so these offsets part it from the next one. The committer has a
//! transactional id of its own, and keeps its last manifest in the checkpoint topic, where its successor
//! finds it.

mod verify;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::{Offset, TopicPartitionList};
use serde::{Deserialize, Serialize};
use tonic::async_trait;

use super::checkpoint::{Reader, record};
use super::client::{Client, Events, lock};
use super::config::{Guarantee, KafkaConfig};
use super::errors::explain;
use super::fence::{BARRIER, EMPTY};
use super::producer::Producer;
use super::topics::Topics;
use super::{SYSTEM, names};
use crate::error::{Error, ErrorKind, Result};
use crate::kit::blocking;
use crate::sinks::publisher::{counted, expect};
use crate::sinks::{Due, Findings, Manifest, Publisher, SinkShard};

/// Committed records are below the end of the log at once, but below the last stable offset only when
/// their transaction's marker has arrived.
const ENDS: [(&str, &str); 2] = [("group.id", "tidegate"), ("isolation.level", "read_uncommitted")];

#[derive(Clone)]
pub(super) struct KafkaPublisher {
    config: Arc<KafkaConfig>,
    of: SinkShard,
    /// Opened by the first window that is published.
    committer: Arc<Mutex<Option<Committer>>>,
}

struct Committer {
    producer: Producer,
    /// Follows the checkpoint topic.
    checkpoints: Reader,
    ends: Client<BaseConsumer<Events>>,
    last: Option<Manifest>,
}

#[derive(Debug, Default, Deserialize, Serialize)]
struct Content {
    /// By topic and partition.
    offsets: BTreeMap<String, Vec<Offsets>>,
}

/// The window's records are from `start` on, and before `end`.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
struct Offsets {
    start: i64,
    end: i64,
}

impl KafkaPublisher {
    pub(super) fn new(config: &KafkaConfig, of: &SinkShard) -> Self {
        Self { config: Arc::new(config.clone()), of: of.clone(), committer: Arc::default() }
    }

    /// Fences earlier committers, and finds their last window.
    fn open(&self) -> Result<Committer> {
        let Self { config, of, .. } = self;
        let (topic, key) =
            (names::checkpoint_topic(config, &of.export), names::last_window_key(config, of));
        let id = names::committer_id(config, of);
        let producer =
            Producer::new(config, (config.delivery == Guarantee::ExactlyOnce).then_some(&id))?;
        for topic in [&topic, &names::windows_topic(config, &of.export)] {
            Topics::new(config, &producer).prepare_for_checkpoints(topic)?;
        }
        producer.fence(&topic)?;
        let mut checkpoints = Reader::all(config, &topic)?;
        checkpoints.read_upto(producer.write([], record(&topic, BARRIER, EMPTY))?)?;
        let last =
            checkpoints.value(&key).map(|it| Manifest::parse(it.to_vec().into(), of, &topic));
        Ok(Committer {
            last: last.transpose()?,
            producer,
            checkpoints,
            ends: Client::new(config, &ENDS)?,
        })
    }

    fn commit(&self, committer: &mut Committer, due: &Due) -> Result<Manifest> {
        let (Self { config, of, .. }, number) = (self, due.window.number);
        if let Some(last) = committer.last.as_ref().filter(|it| it.window().number >= number) {
            let later = || Error::new(ErrorKind::Unavailable, "Kafka has a later window");
            return if last.window().number == number {
                Ok(last.clone())
            } else {
                self.read(number)?.ok_or_else(later)
            };
        }
        for (name, expected) in due.shards() {
            let key =
                names::checkpoint_key(config, &SinkShard { shard: name.to_owned(), ..of.clone() });
            expect(
                name,
                expected,
                committer.checkpoints.read_until(&key, &of.uid, *expected.start())?,
            )?;
        }
        let before: Content =
            committer.last.as_ref().map(Manifest::content).transpose()?.unwrap_or_default();
        let topics =
            committer.checkpoints.keys().filter_map(|key| names::written_topic(config, of, key));
        let content = self.offsets(committer, &topics.collect::<Vec<_>>(), &before)?;
        let manifest = Manifest::new(of, due, summary(&content), &content);
        let (windows, key) =
            (names::windows_topic(config, &of.export), names::window_key(config, of, number));
        let (checkpoints, last) =
            (names::checkpoint_topic(config, &of.export), names::last_window_key(config, of));
        committer.producer.write(
            [record(&windows, &key, manifest.bytes())],
            record(&checkpoints, &last, manifest.bytes()),
        )?;
        Ok(committer.last.insert(manifest).clone())
    }

    fn offsets(
        &self,
        committer: &Committer,
        topics: &[String],
        before: &Content,
    ) -> Result<Content> {
        let failed = |error| explain("find the ends of topics", &error);
        let (mut asked, mut content) = (TopicPartitionList::new(), Content::default());
        for topic in topics {
            let metadata = committer.producer.metadata(topic)?;
            for partition in
                metadata.topics().iter().flat_map(rdkafka::metadata::MetadataTopic::partitions)
            {
                asked.add_partition_offset(topic, partition.id(), Offset::End).map_err(failed)?;
            }
        }
        if asked.count() == 0 {
            return Ok(content);
        }
        let found = committer
            .ends
            .offsets_for_times(asked, self.config.connect_timeout())
            .map_err(failed)?;
        let mut found = found.elements();
        found.sort_by_key(rdkafka::topic_partition_list::TopicPartitionListElem::partition);
        for partition in found {
            partition.error().map_err(failed)?;
            let Offset::Offset(end) = partition.offset() else {
                return Err(Error::new(ErrorKind::Unavailable, "a partition has not told its end"));
            };
            let all = content.offsets.entry(partition.topic().to_owned()).or_default();
            let known = before.offsets.get(partition.topic()).and_then(|it| it.get(all.len()));
            all.push(Offsets { start: known.map_or(0, |it| it.end.min(end)), end });
        }
        Ok(content)
    }

    fn read(&self, number: u64) -> Result<Option<Manifest>> {
        let Self { config, of, .. } = self;
        let (topic, key) =
            (names::windows_topic(config, &of.export), names::window_key(config, of, number));
        self.read_at(&topic, &key, &self.place(number))
    }

    /// `place` is for errors.
    fn read_at(&self, topic: &str, key: &str, place: &str) -> Result<Option<Manifest>> {
        let reader = Reader::find_in_any(&self.config, topic, &[key.to_owned()])?;
        let found = reader.as_ref().and_then(|it| it.value(key));
        found.map(|it| Manifest::parse(it.to_vec().into(), &self.of, place)).transpose()
    }
}

#[async_trait]
impl Publisher for KafkaPublisher {
    async fn publish(&mut self, due: &Due) -> Result<Manifest> {
        let (this, due) = (self.clone(), due.clone());
        blocking(SYSTEM, move || {
            let mut slot = lock(&this.committer);
            let mut committer = slot.take().map_or_else(|| this.open(), Ok)?;
            this.commit(&mut committer, &due).inspect(|_| *slot = Some(committer))
        })
        .await
    }

    async fn manifest(&mut self, number: u64) -> Result<Option<Manifest>> {
        let this = self.clone();
        blocking(SYSTEM, move || this.read(number)).await
    }

    async fn newest(&mut self) -> Result<Option<Manifest>> {
        let this = self.clone();
        let (topic, key) = (
            names::checkpoint_topic(&this.config, &this.of.export),
            names::last_window_key(&this.config, &this.of),
        );
        blocking(SYSTEM, move || this.read_at(&topic, &key, &topic)).await
    }

    async fn verify(&mut self, manifest: &Manifest) -> Result<Findings> {
        let (Self { config, of, .. }, manifest) = (self.clone(), manifest.clone());
        blocking(SYSTEM, move || verify::records(&config, &of, &manifest)).await
    }

    fn place(&self, number: u64) -> String {
        format!(
            "window {number} in the topic {}",
            names::windows_topic(&self.config, &self.of.export)
        )
    }
}

fn summary(Content { offsets }: &Content) -> String {
    let partitions: usize = offsets.values().map(Vec::len).sum();
    format!(
        "offsets of {} in {}",
        counted(partitions, "partition"),
        counted(offsets.len(), "topic")
    )
}
