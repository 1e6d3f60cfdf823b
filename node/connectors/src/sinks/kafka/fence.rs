//! Makes sure that one owner writes a shard, and that it knows what the topics have.
//!
//! Kafka lets the producer win that comes last, not the one with the newest epoch. So an owner
//!
//! 1. reads the checkpoint, and leaves if that belongs to a newer owner, without disturbing it;
//! 2. takes the shard's transactional id, which ends what earlier producers have begun;
//! 3. commits a barrier and reads up to it, as the newest checkpoint may be hidden behind another
//!    shard's open transaction, and decides again;
//! 4. commits the checkpoint with its own epoch.
//!
//! An old owner that gets past the first step makes the new one open the sink again, but writes no
//! change. Without transactions the second step does nothing, and an open sink is not fenced.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

use tidegate_proto::Sequence;

use super::checkpoint::{Checkpoint, Reader, record};
use super::client::lock;
use super::config::{Guarantee, KafkaConfig};
use super::names;
use super::producer::Producer;
use super::records::Records;
use super::topics::{Topic, Topics};
use super::trace::TraceIds;
use super::typed::Subjects;
use crate::error::{Error, ErrorKind, Result};
use crate::kit::path_part;
use crate::sinks::{Committed, Extent, SinkShard};

/// The key of barriers; compaction keeps one.
pub(super) const BARRIER: &str = r#"["barrier"]"#;
/// The value of records whose key says everything.
pub(super) const EMPTY: &[u8] = b"{}";

/// The writer of one shard.
pub(super) struct Owner {
    pub(super) config: KafkaConfig,
    pub(super) shard: SinkShard,
    pub(super) producer: Producer,
    pub(super) subjects: Option<Subjects>,
    pub(super) traces: TraceIds,
    /// The shard, as a path in a URI.
    pub(super) source: String,
    checkpoint_topic: String,
    checkpoint_key: String,
    has_windows: bool,
    /// By collection: those that are known to exist.
    topics: Mutex<BTreeMap<String, Topic>>,
    /// Locked while the brokers are asked about topics, so that the next unit does not ask again.
    preparing: Mutex<()>,
    /// Locked during a commit.
    written: Mutex<Written>,
}

#[derive(Default)]
struct Written {
    upto: Sequence,
    /// The topics that this owner has recorded as having changes.
    topics: BTreeSet<String>,
    /// The error after which nothing more is written.
    failure: Option<(ErrorKind, String)>,
}

impl Owner {
    pub(super) fn open(
        config: KafkaConfig,
        shard: SinkShard,
        has_windows: bool,
    ) -> Result<(Self, Option<Committed>)> {
        let id = names::transactional_id(&config, &shard);
        let id = (config.delivery == Guarantee::ExactlyOnce).then_some(id.as_str());
        let owner = Self {
            producer: Producer::new(&config, id)?,
            subjects: Subjects::new(&config)?,
            traces: TraceIds::new(&shard),
            source: [&shard.export, &shard.uid, &shard.shard].map(|it| path_part(it)).join("/"),
            checkpoint_topic: names::checkpoint_topic(&config, &shard.export),
            checkpoint_key: names::checkpoint_key(&config, &shard),
            has_windows,
            topics: Mutex::default(),
            preparing: Mutex::default(),
            written: Mutex::default(),
            config,
            shard,
        };
        let committed = owner.claim()?;
        Ok((owner, committed))
    }

    fn claim(&self) -> Result<Option<Committed>> {
        let (topic, key) = (&self.checkpoint_topic, &self.checkpoint_key);
        Topics::new(&self.config, &self.producer).prepare_for_checkpoints(topic)?;
        let mut reader = self.read()?;
        self.inherited(&reader)?;
        self.producer.fence(topic)?;
        reader.read_upto(self.producer.write([], record(topic, BARRIER, EMPTY))?)?;
        let first = || Checkpoint::new(&self.shard, &Extent::default());
        let mut checkpoint = self.inherited(&reader)?.unwrap_or_else(first);
        checkpoint.epoch = self.shard.epoch.0;
        self.producer.write([], record(topic, key, &checkpoint.encode()))?;
        checkpoint.committed()
    }

    fn read(&self) -> Result<Reader> {
        let keys = std::slice::from_ref(&self.checkpoint_key);
        Reader::find(&self.config, &self.checkpoint_topic, keys)
    }

    /// The checkpoint to continue from. `Fenced` if a newer owner has written it.
    fn inherited(&self, reader: &Reader) -> Result<Option<Checkpoint>> {
        match own_checkpoint(&self.config, &self.shard, reader)? {
            Some(Checkpoint { epoch, .. }) if epoch > self.shard.epoch.0 => {
                let why = format!("epoch {epoch} has opened Kafka for this shard");
                Err(Error::new(ErrorKind::Fenced, why))
            }
            found => Ok(found),
        }
    }

    /// The topic of each of `collections`; `None` until [`Owner::prepare`] was called for all.
    pub(super) fn topics_of(&self, collections: &BTreeSet<String>) -> Option<Vec<(String, Topic)>> {
        let known = lock(&self.topics);
        collections.iter().map(|it| Some((it.clone(), known.get(it)?.clone()))).collect()
    }

    /// Finds or creates the topics of `collections`.
    pub(super) fn prepare(&self, collections: &BTreeSet<String>) -> Result<()> {
        let _turn = lock(&self.preparing);
        let name = |collection: &String| names::topic(&self.config, &self.shard, collection);
        let new: Vec<_> =
            collections.iter().filter(|it| !lock(&self.topics).contains_key(*it)).collect();
        if !new.is_empty() {
            let names = new.iter().copied().map(name).collect();
            let topics = Topics::new(&self.config, &self.producer);
            let ready = topics.prepare_for_changes(&names, &self.checkpoint_topic)?;
            lock(&self.topics)
                .extend(new.into_iter().map(|it| (it.clone(), ready[&name(it)].clone())));
        }
        Ok(())
    }

    /// A repeat has no effect, or fails as the first call did. Never `Unavailable`.
    pub(super) fn commit(&self, records: &[Records], extent: &Extent) -> Result<()> {
        let mut written = lock(&self.written);
        if written.failure.is_none() && written.upto < extent.upto {
            match self.write(records, extent, &mut written.topics) {
                Ok(()) => written.upto = extent.upto,
                Err(error) => written.failure = Some(self.diagnose(&error)),
            }
        }
        written.failure.as_ref().map_or(Ok(()), |(kind, why)| Err(Error::new(*kind, why)))
    }

    fn write(
        &self,
        records: &[Records],
        extent: &Extent,
        used: &mut BTreeSet<String>,
    ) -> Result<()> {
        let topic = &self.checkpoint_topic;
        let new = records.iter().flat_map(Records::topics);
        let new = new.filter(|name| used.insert((*name).to_owned()));
        let of_sink =
            |name| self.has_windows.then(|| names::written_key(&self.config, &self.shard, name));
        let new: Vec<_> =
            new.flat_map(|name| [Some(names::topic_key(name)), of_sink(name)]).flatten().collect();
        let changes = records.iter().flat_map(Records::iter);
        let all = changes.chain(new.iter().map(|key| record(topic, key, EMPTY)));
        let checkpoint = Checkpoint::new(&self.shard, extent).encode();
        self.producer.write(all, record(topic, &self.checkpoint_key, &checkpoint)).map(drop)
    }

    /// Kafka also calls a producer fenced whose transaction has timed out, or whose id an old owner
    /// has taken. Only the checkpoint says whether there is a newer one.
    fn diagnose(&self, error: &Error) -> (ErrorKind, String) {
        if error.kind() != ErrorKind::Unavailable {
            return (error.kind(), error.to_string());
        }
        match self.read().and_then(|reader| self.inherited(&reader)) {
            Err(newer) if newer.kind() == ErrorKind::Fenced => (newer.kind(), newer.to_string()),
            _ => (ErrorKind::Unknown, error.to_string()),
        }
    }
}

/// Fails if another export of the same name has delivered one of `shards`.
pub(super) fn admits(config: &KafkaConfig, shards: &[SinkShard]) -> Result<()> {
    let Some(first) = shards.first() else { return Ok(()) };
    let topic = names::checkpoint_topic(config, &first.export);
    let keys: Vec<_> = shards.iter().map(|shard| names::checkpoint_key(config, shard)).collect();
    let Some(reader) = Reader::find_in_any(config, &topic, &keys)? else { return Ok(()) };
    shards.iter().try_for_each(|shard| own_checkpoint(config, shard, &reader).map(drop))
}

/// Whether the shard has a checkpoint. Blocks.
pub(super) fn knows(config: &KafkaConfig, shard: &SinkShard) -> Result<bool> {
    let (topic, key) =
        (names::checkpoint_topic(config, &shard.export), names::checkpoint_key(config, shard));
    let Some(reader) = Reader::find_in_any(config, &topic, &[key])? else { return Ok(false) };
    Ok(own_checkpoint(config, shard, &reader)?.is_some())
}

/// The shard's checkpoint, if it is this export's; see [`SinkShard::owns`].
fn own_checkpoint(
    config: &KafkaConfig,
    shard: &SinkShard,
    reader: &Reader,
) -> Result<Option<Checkpoint>> {
    let Some(found) = reader.checkpoint(&names::checkpoint_key(config, shard))? else {
        return Ok(None);
    };
    let location = format!("the topic {}", names::checkpoint_topic(config, &shard.export));
    let remedy = "To start over, delete it and the export's other topics, or set another `topic`";
    Ok(shard.owns(&found.uid, Sequence(found.sequence), &location, remedy)?.then_some(found))
}
