//! Reads the records between the offsets of a window, and compares their sequences with its record.
//! The library checks Kafka's own checksums.

use std::collections::{BTreeMap, BTreeSet};

use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::message::{BorrowedMessage, Headers as _};
use rdkafka::{Message as _, Offset, TopicPartitionList};
use tidegate_proto::v1::WindowShard;

use super::{Content, Offsets};
use crate::error::{Error, ErrorKind, Result};
use crate::sinks::kafka::client::{Client, Events};
use crate::sinks::kafka::config::KafkaConfig;
use crate::sinks::kafka::errors::explain;
use crate::sinks::kafka::producer::Producer;
use crate::sinks::kafka::topics::Topics;
use crate::sinks::kafka::trace::TraceIds;
use crate::sinks::{Findings, Manifest, SinkShard};

const CONSUMER: [(&str, &str); 7] = [
    ("group.id", "tidegate"),
    ("enable.auto.commit", "false"),
    ("isolation.level", "read_committed"),
    ("enable.partition.eof", "true"),
    ("check.crcs", "true"),
    ("fetch.wait.max.ms", "10"),
    ("fetch.queue.backoff.ms", "10"),
];

/// What was found of one shard.
struct Seen<'a> {
    range: &'a WindowShard,
    traces: TraceIds,
    /// One bit for each sequence of the window: a change may have several records.
    found: Vec<u64>,
    later: u64,
}

struct Scan<'a> {
    config: &'a KafkaConfig,
    consumer: Client<BaseConsumer<Events>>,
    shards: BTreeMap<&'a [u8], Seen<'a>>,
    damage: Vec<String>,
}

/// Blocks.
pub(super) fn records(
    config: &KafkaConfig,
    of: &SinkShard,
    manifest: &Manifest,
) -> Result<Findings> {
    let (Content { offsets }, producer) = (manifest.content()?, Producer::new(config, None)?);
    let waited_for =
        manifest.window().shards.iter().filter(|it| !manifest.without().contains_key(&it.name));
    let shards = waited_for.map(|range| {
        let traces = TraceIds::new(&SinkShard { shard: range.name.clone(), ..of.clone() });
        (range.name.as_bytes(), Seen { range, traces, found: Vec::new(), later: 0 })
    });
    let mut scan = Scan {
        config,
        consumer: Client::new(config, &CONSUMER)?,
        shards: shards.collect(),
        damage: Vec::new(),
    };
    let (topics, mut compacted) = (Topics::new(config, &producer), BTreeSet::new());
    for (topic, partitions) in &offsets {
        if !topics.exists(topic)? {
            scan.damage.push(format!("the topic {topic} is missing"));
            continue;
        }
        compacted.extend(topics.is_compacted(topic)?.then_some(topic));
        for (partition, offsets) in (0..).zip(partitions).filter(|(_, it)| it.start < it.end) {
            scan.read(topic, partition, *offsets)?;
        }
    }
    let (mut damage, mut all, mut missing) = (scan.damage, 0, 0);
    for Seen { range, found, later, .. } in scan.shards.into_values() {
        let (name, counts) = (&range.name, range.counts.clone().unwrap_or_default());
        let found: u64 = found.iter().map(|bits| u64::from(bits.count_ones())).sum();
        let parked = manifest
            .parked()
            .get(name)
            .into_iter()
            .flatten()
            .filter(|it| **it > range.after)
            .count() as u64;
        let lacks =
            (counts.changes() - counts.gaps - counts.letters).saturating_sub(found + parked);
        (all, missing) = (all + found, missing + lacks);
        damage.extend(
            (later > 0).then(|| format!("{later} records of shard {name} are of a later window")),
        );
        damage.extend(
            (lacks > 0 && compacted.is_empty())
                .then(|| format!("{lacks} changes of shard {name} are missing")),
        );
    }
    let checked = match missing > 0 && !compacted.is_empty() {
        true => {
            format!("{all} changes; {missing} more are gone, as they may be from compacted topics")
        }
        false => format!("{all} changes"),
    };
    Ok(Findings { checked, damage })
}

impl Scan<'_> {
    fn read(&mut self, topic: &str, partition: i32, Offsets { start, end }: Offsets) -> Result<()> {
        let place = format!("partition {partition} of {topic}");
        let (failed, patience) =
            (|error| explain(&format!("read {place}"), &error), self.config.connect_timeout());
        let (first, last) =
            self.consumer.fetch_watermarks(topic, partition, patience).map_err(failed)?;
        // The first window may begin before what the topic has kept.
        if start > 0 && first > start {
            self.damage.push(format!(
                "{place} no longer has the offsets from {start} to {}",
                first.min(end) - 1
            ));
        }
        if first >= end.min(last) {
            return Ok(());
        }
        let mut assigned = TopicPartitionList::new();
        assigned
            .add_partition_offset(topic, partition, Offset::Offset(start.max(first)))
            .map_err(failed)?;
        self.consumer.assign(&assigned).map_err(failed)?;
        loop {
            match self.consumer.poll(patience) {
                Some(Ok(record)) if record.offset() < end => note(&mut self.shards, &record),
                Some(Ok(_) | Err(KafkaError::PartitionEOF(_))) => return Ok(()),
                Some(Err(error)) if is_damage(&error) => {
                    self.damage
                        .push(format!("{place} has a damaged record between {start} and {end}"));
                    return Ok(());
                }
                Some(Err(error))
                    if error.rdkafka_error_code()
                        == Some(RDKafkaErrorCode::GroupAuthorizationFailed) => {}
                Some(Err(error)) => return Err(failed(error)),
                None => {
                    return Err(Error::new(
                        ErrorKind::Unavailable,
                        format!("{place} does not answer"),
                    ));
                }
            }
        }
    }
}

/// Records of other programs and exports do not count.
fn note(shards: &mut BTreeMap<&[u8], Seen<'_>>, record: &BorrowedMessage<'_>) {
    let header = |name| record.headers()?.iter().find(|it| it.key == name)?.value;
    let sequence =
        header("tidegate.sequence").and_then(|it| str::from_utf8(it).ok()?.parse::<u64>().ok());
    let Some((seen, sequence)) =
        header("tidegate.shard").and_then(|it| shards.get_mut(it)).zip(sequence)
    else {
        return;
    };
    if header("tidegate.trace") != Some(&seen.traces.of(sequence)) || sequence <= seen.range.after {
        return;
    }
    if sequence > seen.range.upto {
        seen.later += 1;
        return;
    }
    let index = usize::try_from(sequence - seen.range.after).unwrap_or(0);
    seen.found.resize(seen.found.len().max(index / 64 + 1), 0);
    seen.found[index / 64] |= 1 << (index % 64);
}

fn is_damage(error: &KafkaError) -> bool {
    use RDKafkaErrorCode::{BadCompression, BadMessage, InvalidMessage};
    matches!(error.rdkafka_error_code(), Some(BadMessage | BadCompression | InvalidMessage))
}
