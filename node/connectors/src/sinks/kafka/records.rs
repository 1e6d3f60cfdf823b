//! Changes as records: key, value and headers.

use std::collections::BTreeMap;
use std::sync::Arc;

use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::BaseRecord;
use tidegate_proto::Key;
use tidegate_proto::document::{self, write_string};
use tidegate_proto::v1::{Change, Operation};

use super::config::{KafkaConfig, OnTooLarge, ValueFormat};
use super::debezium::Envelopes;
use super::fence::Owner;
use super::names::COLLECTION;
use super::topics::Topic;
use super::trace::TraceIds;
use super::typed::{Input, Subject};
use crate::error::{Error, ErrorKind, Result};
use crate::kit::operation_name;
use crate::sinks::line::{LineWriter, push_number};
use crate::sinks::{ChangeId, Rewound, SinkBatch, SinkShard};

/// At least what headers, except for the shard's name, and Kafka's framing add to key and value.
const OVERHEAD_BYTES: usize = 512;
/// About what the library allocates for a record, beside its copy of key and value.
const LIBRARY_BYTES: usize = 600;

/// The records of one batch, in order.
pub(super) struct Records {
    shard: String,
    transform: String,
    rewound: Option<Rewound>,
    format: ValueFormat,
    traces: TraceIds,
    /// With their collections, and sorted by them.
    topics: Vec<(String, Topic)>,
    /// Keys and values, one after the other.
    bytes: Vec<u8>,
    records: Vec<Record>,
}

#[derive(Clone, Copy)]
struct Record {
    /// An index into [`Records::topics`].
    topic: usize,
    /// Where key and value begin in [`Records::bytes`], and where the value ends. A tombstone has an
    /// empty one.
    key: usize,
    value: usize,
    end: usize,
    operation: &'static str,
    looked_up: bool,
    id: ChangeId,
    /// 0 if unknown.
    committed_ms: i64,
}

impl Records {
    /// `topics` has the collections of all changes, in order; `subjects` has them by their index in the
    /// batch, if values are typed. Marks of gaps are left out.
    pub(super) fn encode(
        owner: &Owner,
        topics: Vec<(String, Topic)>,
        subjects: &BTreeMap<u32, Arc<Subject>>,
        batch: &SinkBatch,
    ) -> Result<Self> {
        let Owner { config, shard, source, traces, .. } = owner;
        let lines = LineWriter::new(shard, batch, config.extended_json)?;
        let envelopes = (config.value == ValueFormat::Debezium)
            .then(|| Envelopes::new(shard, batch, config.schema == Some(true)))
            .transpose()?;
        let encoder =
            Encoder { config, shard, source, topics: &topics, subjects, batch, lines, envelopes };
        let (bytes, records) = encoder.all()?;
        let (shard, format) = (shard.shard.clone(), config.value);
        let (transform, rewound) = (batch.batch.transform.clone(), batch.rewound);
        Ok(Self { shard, transform, rewound, format, traces: *traces, topics, bytes, records })
    }

    /// The names of the topics that they go to.
    pub(super) fn topics(&self) -> impl Iterator<Item = &str> {
        self.topics.iter().map(|(_, topic)| topic.name.as_str())
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = BaseRecord<'_, [u8], [u8]>> {
        self.records.iter().map(move |record| BaseRecord {
            key: Some(&self.bytes[record.key..record.value]),
            payload: Some(&self.bytes[record.value..record.end]).filter(|value| !value.is_empty()),
            headers: Some(self.headers(record)),
            ..BaseRecord::to(&self.topics[record.topic].1.name)
        })
    }

    /// With the copy that the library holds during a commit.
    pub(super) fn memory_bytes(&self) -> u64 {
        (self.bytes.capacity() + self.bytes.len() + self.records.len() * LIBRARY_BYTES) as u64
    }

    fn headers(&self, record: &Record) -> OwnedHeaders {
        let mut buffers = [itoa::Buffer::new(); 5];
        let [sequence, part, time, rewind, original] = &mut buffers;
        let is_event = self.format == ValueFormat::CloudEvents && record.end > record.value;
        let Record { id, committed_ms, .. } = *record;
        let trace = self.traces.of(id.sequence);
        let all = [
            ("tidegate.operation", Some(record.operation)),
            ("tidegate.shard", Some(self.shard.as_str())),
            ("tidegate.sequence", Some(sequence.format(id.sequence))),
            ("tidegate.trace", str::from_utf8(&trace).ok()),
            ("tidegate.part", (id.part > 0).then(|| part.format(id.part))),
            ("tidegate.committed_ms", (committed_ms != 0).then(|| time.format(committed_ms))),
            ("tidegate.transform", Some(&self.transform[..]).filter(|it| !it.is_empty())),
            ("tidegate.looked_up", record.looked_up.then_some("true")),
            ("tidegate.rewind", self.rewound.map(|it| rewind.format(it.rewind))),
            ("tidegate.original_sequence", self.rewound.map(|it| original.format(it.original))),
            ("content-type", is_event.then_some("application/cloudevents+json")),
        ];
        let set = all.into_iter().filter(|(_, value)| value.is_some());
        set.fold(OwnedHeaders::new(), |headers, (key, value)| headers.insert(Header { key, value }))
    }
}

/// Encodes the changes of one batch.
struct Encoder<'a> {
    config: &'a KafkaConfig,
    shard: &'a SinkShard,
    /// The shard, as a path in a URI.
    source: &'a str,
    topics: &'a [(String, Topic)],
    subjects: &'a BTreeMap<u32, Arc<Subject>>,
    batch: &'a SinkBatch,
    lines: LineWriter<'a>,
    envelopes: Option<Envelopes<'a>>,
}

impl Encoder<'_> {
    fn all(&self) -> Result<(Vec<u8>, Vec<Record>)> {
        let mut bytes =
            Vec::with_capacity(usize::try_from(self.batch.memory_bytes() * 3 / 2).unwrap_or(0));
        let changes = &self.batch.batch.changes;
        let shares_topic = !self.config.topic.contains(COLLECTION);
        let (mut records, mut refusals) = (Vec::with_capacity(changes.len()), Vec::new());
        for (index, change) in changes.iter().enumerate() {
            if change.operation() == Operation::Gap {
                continue;
            }
            let record = match self.record(index, shares_topic, &mut bytes) {
                Err(error) if error.kind() == ErrorKind::Rejected => {
                    refusals.push(self.batch.refusal(index, error.to_string())?);
                    continue;
                }
                record => record?,
            };
            records.push(record);
            if change.operation() == Operation::Delete && self.config.tombstones {
                records.push(Record { end: record.value, ..record });
            }
        }
        match refusals.first() {
            Some(first) => {
                Err(Error::new(ErrorKind::Rejected, first.reason.clone()).refusing(refusals))
            }
            None => Ok((bytes, records)),
        }
    }

    fn record(&self, index: usize, shares_topic: bool, out: &mut Vec<u8>) -> Result<Record> {
        let (change, id) = (&self.batch.batch.changes[index], self.batch.place(index));
        let collection = self.batch.batch.collection(change)?;
        let topic = self.topics.partition_point(|(other, _)| other.as_str() < collection);
        let (key, name) = (out.len(), &self.topics[topic].1.name);
        match &self.envelopes {
            Some(envelopes) => envelopes.key(change, name, out)?,
            None => write_key(change, shares_topic.then_some(collection), out)?,
        }
        let value = out.len();
        self.value(index, name, None, out)?;
        let bytes = out.len() - key + self.shard.shard.len() + OVERHEAD_BYTES;
        if bytes > self.topics[topic].1.message_bytes {
            if self.config.on_too_large == OnTooLarge::Stop {
                return Err(too_large(id, bytes, &self.topics[topic].1));
            }
            tracing::warn!(sequence = id.sequence, bytes, "too large for Kafka; writing a note");
            out.truncate(value);
            self.value(index, name, Some(bytes), out)?;
        }
        let (operation, committed_ms) = (operation_name(change.operation())?, change.committed_ms);
        let looked_up = change.details.as_ref().is_some_and(|details| details.looked_up);
        Ok(Record { topic, key, value, end: out.len(), operation, looked_up, id, committed_ms })
    }

    /// With `too_large`, that size takes the place of the documents.
    fn value(
        &self,
        index: usize,
        topic: &str,
        too_large: Option<usize>,
        out: &mut Vec<u8>,
    ) -> Result<()> {
        if self.config.value == ValueFormat::Json {
            return self.lines.write_object(index, too_large, out);
        }
        let (change, id) = (&self.batch.batch.changes[index], self.batch.place(index));
        if let Some(subject) = self.subjects.get(&change.collection) {
            let (shard, documents) = (&self.shard.shard, self.lines.documents());
            return subject
                .write(&Input { shard, batch: self.batch, documents, index, too_large }, out);
        }
        if let Some(envelopes) = &self.envelopes {
            return envelopes.value(change, topic, too_large, out);
        }
        out.extend_from_slice(br#"{"specversion":"1.0","id":""#);
        push_number(id.sequence, out);
        if id.part > 0 {
            out.push(b'.');
            push_number(id.part, out);
        }
        let operation = operation_name(change.operation())?;
        let parts = [r#"","source":"/tidegate/"#, self.source, r#"","type":"tidegate."#, operation];
        for part in parts {
            out.extend_from_slice(part.as_bytes());
        }
        out.push(b'"');
        let known = Some(change.committed_ms).filter(|ms| *ms != 0);
        write_time(known.unwrap_or(self.batch.batch.captured_ms), out);
        out.extend_from_slice(br#","datacontenttype":"application/json","data":"#);
        self.lines.write_object(index, too_large, out)?;
        out.push(b'}');
        Ok(())
    }
}

/// In a topic that collections share, a key alone would not name a document.
fn write_key(change: &Change, collection: Option<&str>, out: &mut Vec<u8>) -> Result<()> {
    if let Some(collection) = collection {
        out.extend_from_slice(br#"{"collection":"#);
        write_string(collection, out);
        out.extend_from_slice(br#","key":"#);
    }
    let written = Key::from_bytes(change.key.clone()).write_json(out);
    written.map_err(|_| Error::new(ErrorKind::Corrupt, "a key does not decode"))?;
    out.extend(collection.map(|_| b'}'));
    Ok(())
}

/// The attribute `time`, unless RFC 3339 cannot express it.
fn write_time(ms: i64, out: &mut Vec<u8>) {
    let start = out.len();
    out.extend_from_slice(br#","time":""#);
    if document::write_time(ms.saturating_mul(1000), out) {
        out.splice(out.len() - "000Z".len().., *br#"Z""#);
    } else {
        out.truncate(start);
    }
}

fn too_large(id: ChangeId, bytes: usize, Topic { name, message_bytes }: &Topic) -> Error {
    let why = format!(
        "the change with sequence {} needs {bytes} bytes, and the topic {name} takes \
         {message_bytes}; raise its max.message.bytes, or set on-too-large = \"note\"",
        id.sequence
    );
    Error::new(ErrorKind::Rejected, why)
}
