//! What one step of a rewind reads, and the letters that it appends.

use std::collections::HashSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tidegate_connectors::error::{Error, ErrorKind, Result};
use tidegate_connectors::sinks::{TargetKind, key_hash};
use tidegate_proto::v1::{Change, ChangeBatch, Letter, Operation, RewindProgress, Scope, ShardId};
use tidegate_proto::{BatchBuilder, Codec, Epoch, Frame, Sequence, Stamp, Told, is_sampled};
use tidegate_raft_store::State;

use crate::capture::merge::Merge;
use crate::capture::{covers, letters};
use crate::log::spool::ShardLog;
use crate::roles::erased::ErasedKeys;

/// The most bytes that a step decodes and appends, give or take one batch and one change. The stream waits
/// meanwhile.
const READ_BYTES: u64 = 4 << 20;
const LETTER_BYTES: usize = 1 << 20;
/// With a limit on changes, a step has those of this part of a second.
const STEPS_A_SECOND: u32 = 20;
/// Nothing is appended for a sink that is this many bytes of the spool behind.
const HELD_BYTES_MAX: u64 = 256 << 20;

/// What the cluster wants for one sink of a rewind.
pub(super) struct Task {
    pub(super) sink: String,
    /// `None` if the export no longer has the sink.
    pub(super) kind: Option<TargetKind>,
    pub(super) is_held: bool,
    /// The changes after its start, up to and including its end.
    pub(super) range: Range<u64>,
    scope: Scope,
    /// Of all keys, the sink gets so many.
    percent: u32,
    changes_per_second: u32,
    left_out: LeftOut,
}

struct LeftOut {
    /// The keys with dead letters, by their hashes.
    parked: HashSet<Bytes>,
    erased: ErasedKeys,
}

/// A change of a key that the sink has got or will get.
pub(super) struct Logged {
    pub(super) sequence: u64,
    batch: Arc<ChangeBatch>,
    index: usize,
}

pub(super) struct Portion<'a> {
    pub(super) task: &'a Task,
    pub(super) progress: RewindProgress,
    pub(super) log: &'a ShardLog,
    epoch: Epoch,
    out: BatchBuilder,
    read_bytes: u64,
    /// The letters that count against the limit: catching up with the end of the log must not.
    limited: u32,
}

impl Task {
    /// For `history`, or else for the next table or topic, if there is work. `known` is the log's progress.
    pub(super) fn new(
        state: &State,
        id: ShardId,
        known: Option<&RewindProgress>,
        history: Option<&String>,
    ) -> Option<(Self, RewindProgress)> {
        let (export, shard) = (state.export(id.export_id)?, state.shard(id)?);
        let rewind = export.rewind.as_ref().filter(|it| !it.canceled)?;
        let range = rewind.begins_after(id.index)?..rewind.upto[id.index as usize];
        let known = known.filter(|it| it.number == rewind.number);
        let done = known.map_or(0, |it| it.sinks as usize);
        let sink = history.or_else(|| rewind.appended_for().nth(done))?;
        let letters = state.letters_of(id).filter(|it| it.sink == *sink);
        let is_removed = export.sinks.iter().all(|it| it.name != *sink);
        let appended =
            if rewind.tables.contains(sink) { TargetKind::Table } else { TargetKind::Topic };
        let kind = history.map_or(appended, |_| TargetKind::History);
        let task = Self {
            sink: sink.clone(),
            kind: (!is_removed).then_some(kind),
            is_held: !is_removed && shard.held_back(sink) > HELD_BYTES_MAX,
            range,
            scope: rewind.scope.clone().unwrap_or_default(),
            percent: export.percent(sink),
            changes_per_second: rewind.changes_per_second,
            left_out: LeftOut {
                parked: letters.map(|it| it.key_hash.clone()).collect(),
                erased: ErasedKeys::new(state.erasing(id.export_id)),
            },
        };
        let new = || RewindProgress { number: rewind.number, ..RewindProgress::default() };
        Some((task, known.cloned().unwrap_or_else(new)))
    }
}

impl Logged {
    fn change(&self) -> &Change {
        &self.batch.changes[self.index]
    }

    pub(super) fn key(&self) -> Result<(&str, &[u8])> {
        Ok((self.batch.collection(self.change())?, &self.change().key))
    }
}

impl<'a> Portion<'a> {
    pub(super) fn new(
        task: &'a Task,
        progress: RewindProgress,
        log: &'a ShardLog,
        epoch: Epoch,
    ) -> Self {
        Self { task, progress, log, epoch, out: BatchBuilder::default(), read_bytes: 0, limited: 0 }
    }

    /// The sequences of the batch with the change `at`, as in [`Task::range`], and its changes that are in
    /// scope. A repair of the sink is among them: it may be newer than what was captured of its key.
    pub(super) fn read(&mut self, at: u64) -> Result<(Range<u64>, Vec<Logged>)> {
        let frame = self.log.read_appended(Sequence(at - 1), 1)?.into_iter().next();
        let frame =
            frame.ok_or_else(|| Error::new(ErrorKind::Gone, "the log ends before the rewind"))?;
        let (batch, sink, mut found) = (Arc::new(frame.decode()?), &self.task.sink, Vec::new());
        self.read_bytes += u64::from(frame.raw_bytes());
        for (index, sequence) in
            (0..batch.changes.len()).zip(frame.first().0..).filter(|_| batch.is_for(sink))
        {
            let logged = match batch.changes[index].letter() {
                Some(letter) if letter.repair && letter.sink == *sink => {
                    let (captured_ms, clock) = (batch.captured_ms, batch.clock + index as u64);
                    let own = ChangeBatch {
                        captured_ms,
                        clock,
                        ..Frame::parse(letter.frame.clone())?.decode()?
                    };
                    Logged { sequence, batch: Arc::new(own), index: 0 }
                }
                _ => Logged { sequence, batch: Arc::clone(&batch), index },
            };
            let (collection, key) = logged.key()?;
            if logged.change().operation().is_of_key()
                && is_sampled(key, self.task.percent)
                && covers(&self.task.scope, collection, key)?
            {
                found.push(logged);
            }
        }
        Ok((frame.first().0 - 1..frame.last().0, found))
    }

    /// Whether it takes no more letters.
    pub(super) fn has_enough(&self) -> bool {
        let rate = self.task.changes_per_second;
        self.out.bytes() >= LETTER_BYTES
            || (rate > 0 && self.limited >= rate.div_ceil(STEPS_A_SECOND))
    }

    /// Whether it reads no more batches.
    pub(super) fn is_full(&self) -> bool {
        self.has_enough() || self.read_bytes >= READ_BYTES
    }

    /// Adds a letter with this change, unless the sink would park it again, or it is being erased.
    pub(super) fn push(&mut self, logged: &Logged) -> Result<()> {
        let (Logged { sequence, batch, index }, change) = (logged, logged.change());
        let ((collection, key), LeftOut { parked, erased }) = (logged.key()?, &self.task.left_out);
        if change.operation() == Operation::Untransformed
            || (!parked.is_empty() && parked.contains(&key_hash(collection, key)[..]))
            || !erased.of(collection, key, Some((self.log.shard().index, *sequence))).is_empty()
        {
            return Ok(());
        }
        let mut own = BatchBuilder::default();
        batch.copy_to(change, &mut own)?;
        own.name_transform(&batch.transform);
        own.name_schemas(|_| batch.schema_version(change).unwrap_or(0));
        let stamp = Stamp {
            epoch: self.epoch,
            // By this it is known if the sink parks it.
            first: self.log.next().plus(self.out.len() as u64),
            captured_ms: batch.captured_ms,
            clock: batch.clock + *index as u64,
            told: vec![Told::of(change)],
            ..Stamp::default()
        };
        let (sink, frame) =
            (self.task.sink.clone(), own.encode(stamp, Codec::None).bytes().clone());
        let (rewind, original, refill) =
            (self.progress.number, *sequence, self.task.kind == Some(TargetKind::History));
        letters::push(
            &mut self.out,
            Letter { sink, frame, rewind, original, refill, ..Letter::default() },
        );
        self.limited += u32::from(*sequence <= self.task.range.end);
        Ok(())
    }

    /// Returns the pause that the limit on changes asks for.
    pub(super) fn append(mut self, merge: &mut Merge) -> Result<Duration> {
        let (sink, count) = (&self.task.sink, self.out.len() as u64);
        if count > 0 {
            *self.progress.changes.entry(sink.clone()).or_default() += count;
            self.progress.last.insert(sink.clone(), merge.last().0 + count);
        }
        merge.take_rewound(&self.out, self.progress)?;
        let pause =
            Duration::from_secs(self.limited.into()).checked_div(self.task.changes_per_second);
        Ok(pause.unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use proptest::prelude::*;
    use tidegate_proto::Draft;
    use tidegate_proto::v1::Progress;
    use tidegate_raft_store::Stop;

    use super::super::newest::Newest;
    use super::*;
    use crate::log::spool::{Spool, SpoolOptions};

    /// Notes in `last` the sequence of each key's last change.
    fn append(log: &ShardLog, keys: &[u8], last: &mut BTreeMap<u8, u64>) {
        let mut out = BatchBuilder::default();
        for (sequence, key) in (log.next().0..).zip(keys) {
            out.push(&Draft::bare(Operation::Delete, "c", &[*key]));
            last.insert(*key, sequence);
        }
        let stamp = Stamp { epoch: Epoch(1), first: log.next(), ..Stamp::default() };
        log.append(&out.encode(stamp, Codec::None), &Progress::default(), None).unwrap();
    }

    /// Three letters in each step.
    fn table(range: Range<u64>) -> Task {
        Task {
            sink: "table".to_owned(),
            kind: Some(TargetKind::Table),
            is_held: false,
            range,
            scope: Scope::default(),
            percent: 100,
            changes_per_second: 3 * STEPS_A_SECOND,
            left_out: LeftOut { parked: HashSet::new(), erased: ErasedKeys::default() },
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]

        /// There are more keys than `Newest` remembers. Between steps, keys change, and successors take over.
        #[test]
        fn a_table_gets_the_last_change_of_each_key(
            batches in prop::collection::vec(prop::collection::vec(0..60_u8, 1..20), 2..10),
            between in prop::collection::vec((0..60_u8, any::<bool>()), 0..20),
        ) {
            let dir = tempfile::tempdir().unwrap();
            let options = SpoolOptions { dir: dir.path().to_owned(), recent_bytes: 1 << 20, disk_free_bytes: 0 };
            let spool = Spool::open(options, Stop::Process).unwrap();
            let log = spool.begin(ShardId::default(), Epoch(1), Sequence(1), Progress::default()).unwrap();
            log.take_over(Epoch(1), (log.next(), Progress::default()), BTreeSet::new()).unwrap();
            let (mut last, mut written, mut between) = (BTreeMap::new(), BTreeSet::new(), between.into_iter());
            batches.iter().for_each(|keys| append(&log, keys, &mut last));
            let (task, mut newest) = (table(1..log.last().0), Newest::default());
            let mut progress = Some(RewindProgress::default());
            for _ in 0..1000 {
                let Some(before) = progress else { break };
                let mut portion = Portion::new(&task, before, &log, Epoch(1));
                let is_done = newest.step(&mut portion).unwrap();
                let letters = portion.out.encode(Stamp::default(), Codec::None).decode().unwrap();
                for original in letters.changes.iter().map(|it| it.letter().unwrap().original) {
                    prop_assert!(last.values().any(|it| *it == original));
                    prop_assert!(written.insert(original) || portion.progress.halvings > 0);
                }
                progress = (!is_done).then_some(portion.progress);
                let Some((key, fails_over)) = between.next() else { continue };
                append(&log, &[key], &mut last);
                newest = if fails_over { Newest::default() } else { newest };
            }
            prop_assert!(last.values().all(|it| written.contains(it) == (2..=task.range.end).contains(it)));
        }
    }
}
