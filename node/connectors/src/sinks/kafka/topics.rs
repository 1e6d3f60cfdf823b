//! Creates topics, and checks those that exist.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::executor::block_on;
use rdkafka::admin::{AdminClient, AdminOptions, NewTopic, ResourceSpecifier, TopicReplication};
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use tokio::time::Instant;

use super::checkpoint::Reader;
use super::client::{Client, Events};
use super::config::KafkaConfig;
use super::errors::explain;
use super::names;
use super::producer::Producer;
use crate::error::{Error, ErrorKind, Result};

/// Kafka's default of `max.message.bytes`, assumed if the user may not read the topic's.
const MESSAGE_BYTES: usize = 1_048_588;
/// The library's default of `batch.size`.
const BATCH_BYTES: usize = 1_000_000;
/// The newest segment is never compacted, and a new shard reads everything: so segments are as small
/// as managed services allow.
const CHECKPOINTS: [(&str, &str); 2] =
    [("cleanup.policy", "compact"), ("segment.bytes", "52428800")];
/// How often to ask whether a new topic is there yet.
const INTERVAL: Duration = Duration::from_millis(20);

type Admin = Client<AdminClient<Events>>;

/// A topic that exists.
#[derive(Clone, Debug)]
pub(super) struct Topic {
    pub(super) name: String,
    /// Its `max.message.bytes`.
    pub(super) message_bytes: usize,
}

pub(super) struct Topics<'a> {
    config: &'a KafkaConfig,
    producer: &'a Producer,
}

impl<'a> Topics<'a> {
    pub(super) fn new(config: &'a KafkaConfig, producer: &'a Producer) -> Self {
        Self { config, producer }
    }

    pub(super) fn exists(&self, name: &str) -> Result<bool> {
        let metadata = self.producer.metadata(name)?;
        match metadata.topics().first().map(|topic| topic.error().map(Code::from)) {
            None | Some(Some(Code::UnknownTopicOrPartition)) => Ok(false),
            Some(None | Some(Code::LeaderNotAvailable)) => Ok(true),
            Some(Some(code)) => {
                Err(explain(&format!("look up the topic {name}"), &KafkaError::AdminOp(code)))
            }
        }
    }

    pub(super) fn prepare_for_checkpoints(&self, name: &str) -> Result<()> {
        let admin = Admin::new(self.config, &[])?;
        if !self.exists(name)? {
            self.create(&admin, &[self.new_topic(name, 1, CHECKPOINTS)])?;
        }
        match self.property(&admin, name, "cleanup.policy")? {
            Some(policy) if policy != "compact" => Err(refuse(format!(
                "the topic {name} would forget how far the export is, and changes would be written \
                 again; set its cleanup.policy to compact"
            ))),
            _ => Ok(()),
        }
    }

    /// Also if the user may not read that.
    pub(super) fn is_compacted(&self, name: &str) -> Result<bool> {
        self.may_have_policy(name, "compact")
    }

    /// Whether it drops old records whatever their keys; also if the user may not read that.
    pub(super) fn expires(&self, name: &str) -> Result<bool> {
        self.may_have_policy(name, "delete")
    }

    fn may_have_policy(&self, name: &str, policy: &str) -> Result<bool> {
        let all = self.property(&Admin::new(self.config, &[])?, name, "cleanup.policy")?;
        Ok(all.is_none_or(|it| it.contains(policy)))
    }

    /// Whether the broker with this id knows the setting `name`, and the user may see that.
    pub(super) fn broker_has(&self, id: i32, name: &str) -> Result<bool> {
        let (admin, asked) = (Admin::new(self.config, &[])?, [ResourceSpecifier::Broker(id)]);
        let found = block_on(admin.describe_configs(&asked, &self.options()));
        let found = found.map_err(|error| explain("read the settings of a broker", &error))?;
        Ok(found.iter().flatten().any(|settings| settings.get(name).is_some()))
    }

    /// Returns all of `names`.
    pub(super) fn prepare_for_changes(
        &self,
        names: &BTreeSet<String>,
        checkpoint_topic: &str,
    ) -> Result<BTreeMap<String, Topic>> {
        if names.contains(checkpoint_topic) {
            let why =
                format!("changes would go to {checkpoint_topic}; set another `checkpoint-topic`");
            return Err(refuse(why));
        }
        let (admin, mut missing) = (Admin::new(self.config, &[])?, Vec::new());
        let partitions = self.config.partitions.map_or(-1, i32::from);
        let properties = self.config.topic_properties.0.iter();
        let properties = properties.map(|(name, value)| (name.as_str(), value.as_str()));
        for name in names {
            if !self.exists(name)? {
                missing.push(self.new_topic(name, partitions, properties.clone()));
            }
        }
        if !missing.is_empty() {
            self.refuse_deleted(&missing, checkpoint_topic)?;
            self.create(&admin, &missing)?;
        }
        names.iter().map(|name| Ok((name.clone(), self.describe(&admin, name)?))).collect()
    }

    /// A topic that was created again would lack its earlier changes, and nobody would know.
    fn refuse_deleted(&self, missing: &[NewTopic<'_>], checkpoint_topic: &str) -> Result<()> {
        let keys: Vec<_> = missing.iter().map(|topic| names::topic_key(topic.name)).collect();
        let used = Reader::find(self.config, checkpoint_topic, &keys)?;
        for (NewTopic { name, .. }, key) in missing.iter().zip(&keys) {
            // Another shard may have created it meanwhile.
            if used.value(key).is_some() && !self.exists(name)? {
                return Err(refuse(format!(
                    "the topic {name} was deleted, with the changes in it; create it again, and \
                     fill it with `tidegate snapshot start`"
                )));
            }
        }
        Ok(())
    }

    fn describe(&self, admin: &Admin, name: &str) -> Result<Topic> {
        let limit = self.property(admin, name, "max.message.bytes")?;
        let message_bytes = limit.and_then(|it| it.parse().ok()).unwrap_or(MESSAGE_BYTES);
        // The limit applies to a batch of records, and the library does not split one that is refused.
        let batch = self.config.properties.0.get("batch.size").and_then(|it| it.parse().ok());
        if batch.unwrap_or(BATCH_BYTES) > message_bytes {
            return Err(refuse(format!(
                "the topic {name} takes only {message_bytes} bytes at a time; set the property \
                 batch.size below that, or raise its max.message.bytes"
            )));
        }
        Ok(Topic { name: name.to_owned(), message_bytes })
    }

    fn new_topic<'b>(
        &self,
        name: &'b str,
        partitions: i32,
        properties: impl IntoIterator<Item = (&'b str, &'b str)>,
    ) -> NewTopic<'b> {
        let replicas = TopicReplication::Fixed(self.config.replicas.map_or(-1, i32::from));
        let topic = NewTopic::new(name, partitions, replicas);
        properties.into_iter().fold(topic, |topic, (name, value)| topic.set(name, value))
    }

    /// Returns when they can be used, whoever has created them.
    fn create(&self, admin: &Admin, topics: &[NewTopic<'_>]) -> Result<()> {
        if !self.config.create_topics {
            let names = topics.iter().map(|topic| topic.name).collect::<Vec<_>>().join(", ");
            let why = format!("Kafka has no topic {names}; create it, or set create-topics = true");
            return Err(refuse(why));
        }
        let results = block_on(admin.create_topics(topics, &self.options()));
        let results = results.map_err(|error| explain("create topics", &error))?;
        let mut refused = results.into_iter().filter_map(Result::err);
        if let Some((name, code)) = refused.find(|(_, code)| *code != Code::TopicAlreadyExists) {
            return Err(explain(&format!("create the topic {name}"), &KafkaError::AdminOp(code)));
        }
        let end = Instant::now() + self.config.connect_timeout();
        for topic in topics {
            while !self.exists(topic.name)? && Instant::now() < end {
                std::thread::park_timeout(INTERVAL);
            }
        }
        Ok(())
    }

    /// `None` if the user may not read it.
    fn property(&self, admin: &Admin, topic: &str, name: &str) -> Result<Option<String>> {
        let failed = |error| explain(&format!("read the settings of the topic {topic}"), &error);
        let asked = [ResourceSpecifier::Topic(topic)];
        let found = admin.describe_configs(&asked, &self.options());
        match block_on(found).map_err(failed)?.pop() {
            Some(Ok(found)) => Ok(found.get(name).and_then(|entry| entry.value.clone())),
            None | Some(Err(Code::TopicAuthorizationFailed)) => Ok(None),
            Some(Err(code)) => Err(failed(KafkaError::AdminOp(code))),
        }
    }

    fn options(&self) -> AdminOptions {
        AdminOptions::new().request_timeout(Some(self.config.connect_timeout()))
    }
}

fn refuse(why: String) -> Error {
    Error::new(ErrorKind::Config, why)
}
