//! Reads the records between the offsets of a window, and compares their sequences with its record.

use std::collections::{BTreeMap, BTreeSet};

use rdkafka::message::BorrowedMessage;
use tidegate_proto::v1::WindowShard;

use super::{Content, Offsets};
use crate::error::Result;
use crate::sinks::kafka::config::KafkaConfig;
use crate::sinks::kafka::partitions::{PartitionReader, header, place, sequence_of};
use crate::sinks::kafka::producer::Producer;
use crate::sinks::kafka::topics::Topics;
use crate::sinks::kafka::trace::TraceIds;
use crate::sinks::{Findings, Manifest, SinkShard};

/// What was found of one shard.
struct Seen<'a> {
    range: &'a WindowShard,
    traces: TraceIds,
    /// One bit for each sequence of the window: a change may have several records.
    found: Vec<u64>,
    later: u64,
}

struct Scan<'a> {
    reader: PartitionReader,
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
        reader: PartitionReader::new(config, "read_committed")?,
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
        let for_all = counts.changes() - counts.gaps - counts.letters - counts.lane_rows;
        let lacks =
            if manifest.sample().is_some() { 0 } else { for_all.saturating_sub(found + parked) };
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
        let (place, (first, last)) =
            (place(topic, partition), self.reader.offsets(topic, partition)?);
        // The first window may begin before what the topic has kept.
        if start > 0 && first > start {
            self.damage.push(format!(
                "{place} no longer has the offsets from {start} to {}",
                first.min(end) - 1
            ));
        }
        if first < last {
            let damage = self.reader.read(topic, partition, start.max(first)..end, |record| {
                note(&mut self.shards, record);
                Ok(())
            });
            self.damage.extend(damage?);
        }
        Ok(())
    }
}

/// Records of other programs and exports do not count.
fn note(shards: &mut BTreeMap<&[u8], Seen<'_>>, record: &BorrowedMessage<'_>) {
    let sequence = sequence_of(record);
    let Some((seen, sequence)) =
        header(record, "tidegate.shard").and_then(|it| shards.get_mut(it)).zip(sequence)
    else {
        return;
    };
    if header(record, "tidegate.trace") != Some(&seen.traces.of(sequence))
        || sequence <= seen.range.after
    {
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
