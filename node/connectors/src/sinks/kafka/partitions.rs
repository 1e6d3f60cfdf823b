//! Reads the records of a partition between two offsets. The library checks Kafka's own checksums.

use std::ops::Range;
use std::time::Duration;

use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::message::{BorrowedMessage, Headers as _};
use rdkafka::{Message as _, Offset, TopicPartitionList};

use super::client::{Client, Events};
use super::config::KafkaConfig;
use super::errors::explain;
use crate::error::{Error, ErrorKind, Result};

const CONSUMER: [(&str, &str); 7] = [
    // The library needs a group, which is never joined.
    ("group.id", "tidegate"),
    ("enable.auto.commit", "false"),
    ("enable.partition.eof", "true"),
    ("auto.offset.reset", "earliest"),
    ("check.crcs", "true"),
    ("fetch.wait.max.ms", "10"),
    ("fetch.queue.backoff.ms", "10"),
];

/// All its calls block.
pub(super) struct PartitionReader {
    consumer: Client<BaseConsumer<Events>>,
    /// The longest wait for a record.
    patience: Duration,
}

impl PartitionReader {
    /// With this `isolation.level`.
    pub(super) fn new(config: &KafkaConfig, isolation: &str) -> Result<Self> {
        let properties = [&CONSUMER[..], &[("isolation.level", isolation)]].concat();
        Ok(Self { consumer: Client::new(config, &properties)?, patience: config.connect_timeout() })
    }

    /// The first offset, and the end of what it can read.
    pub(super) fn offsets(&self, topic: &str, partition: i32) -> Result<(i64, i64)> {
        let found = self.consumer.fetch_watermarks(topic, partition, self.patience);
        found.map_err(|error| explain(&format!("read {}", place(topic, partition)), &error))
    }

    /// Stops at a damaged record, and says so.
    pub(super) fn read(
        &self,
        topic: &str,
        partition: i32,
        Range { start, end }: Range<i64>,
        mut each: impl FnMut(&BorrowedMessage<'_>) -> Result<()>,
    ) -> Result<Option<String>> {
        let place = place(topic, partition);
        let failed = |error| explain(&format!("read {place}"), &error);
        if start >= end {
            return Ok(None);
        }
        let mut assigned = TopicPartitionList::new();
        assigned.add_partition_offset(topic, partition, Offset::Offset(start)).map_err(failed)?;
        self.consumer.assign(&assigned).map_err(failed)?;
        loop {
            match self.consumer.poll(self.patience) {
                Some(Ok(record)) if record.offset() < end => each(&record)?,
                Some(Ok(_) | Err(KafkaError::PartitionEOF(_))) => return Ok(None),
                Some(Err(error)) if is_damage(&error) => {
                    let damage = format!("{place} has a damaged record between {start} and {end}");
                    return Ok(Some(damage));
                }
                Some(Err(error))
                    if error.rdkafka_error_code()
                        == Some(RDKafkaErrorCode::GroupAuthorizationFailed) => {}
                Some(Err(error)) => return Err(failed(error)),
                None => {
                    let why = format!("{place} does not answer");
                    return Err(Error::new(ErrorKind::Unavailable, why));
                }
            }
        }
    }
}

pub(super) fn place(topic: &str, partition: i32) -> String {
    format!("partition {partition} of {topic}")
}

pub(super) fn header<'a>(record: &'a BorrowedMessage<'_>, name: &str) -> Option<&'a [u8]> {
    record.headers()?.iter().find(|it| it.key == name)?.value
}

pub(super) fn sequence_of(record: &BorrowedMessage<'_>) -> Option<u64> {
    str::from_utf8(header(record, "tidegate.sequence")?).ok()?.parse().ok()
}

fn is_damage(error: &KafkaError) -> bool {
    use RDKafkaErrorCode::{BadCompression, BadMessage, InvalidMessage};
    matches!(error.rdkafka_error_code(), Some(BadMessage | BadCompression | InvalidMessage))
}
