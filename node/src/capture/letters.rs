//! Appends the changes of dead letters to their shard's log again: to replay them, and to move them ahead
//! of what retention would drop. So they are on all copies, and are fenced as any change is (adr/0023).

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;
use std::time::Duration;

use tidegate_connectors::delivery::letter_at;
use tidegate_connectors::error::{ErrorKind, Result};
use tidegate_connectors::kit::OwnedTask;
use tidegate_connectors::sinks::key_hash;
use tidegate_connectors::sources::Read;
use tidegate_proto::v1::{
    ChangeBatch, DeadLetter, Details, Erasure, Letter, LettersMoved, Operation, Shard, ShardId,
    command,
};
use tidegate_proto::{BatchBuilder, Draft, Epoch, Frame, Sequence};
use tokio::time::Instant;

use crate::capture::merge::Merge;
use crate::clock;
use crate::cluster::Control;
use crate::config::RetentionConfig;
use crate::log::spool::ShardLog;

/// The longest read of an idle stream while a replay may be asked for.
pub(super) const LETTERS_WAIT_MAX: Duration = Duration::from_millis(200);

/// How often to see whether letters hold back the log.
const MOVE_INTERVAL: Duration = Duration::from_secs(5);

/// Letters stay where they are unless they hold back this many changes, and twice their own bytes.
const HELD_MIN: u64 = 1000;

/// Of a batch of letters, unless it has only one.
const BATCH_BYTES: usize = 1 << 20;

/// How much of the log's end a replay searches for changes that will wait behind it.
const SEARCH_CHANGES_MAX: u64 = 200_000;
const SEARCH_BYTES_MAX: usize = 16 << 20;

pub(super) struct Letters {
    control: Control,
    log: Arc<ShardLog>,
    epoch: Epoch,
    retention: RetentionConfig,
    /// The shard's `replays` that were dealt with.
    replays: Option<u64>,
    move_due: Instant,
    /// Records the last move.
    recording: Option<OwnedTask<()>>,
}

impl Letters {
    pub(super) fn new(
        control: Control,
        log: Arc<ShardLog>,
        epoch: Epoch,
        retention: RetentionConfig,
    ) -> Self {
        Self {
            control,
            log,
            epoch,
            retention,
            replays: None,
            move_due: Instant::now(),
            recording: None,
        }
    }

    /// Appends what is due. Returns whether the shard has letters.
    pub(super) fn step(&mut self, merge: &mut Merge) -> Result<bool> {
        let id = self.log.shard();
        let replays = self
            .control
            .read(|state| state.letters_of(id).next().and(state.shard(id)).map(|it| it.replays));
        let (is_asked, now) = (replays != self.replays, Instant::now());
        if replays.is_none() || !(is_asked || now >= self.move_due) {
            return Ok(replays.is_some());
        }
        let (shard, letters): (_, Vec<_>) = self.control.read(|state| {
            let kept = state.letters_of(id).filter(|it| !state.is_letter_lost(it));
            (state.shard(id).cloned().unwrap_or_default(), kept.cloned().collect())
        });
        if is_asked {
            self.replay(merge, &shard, &letters)?;
            self.replays = Some(shard.replays);
        } else {
            self.move_due = now + MOVE_INTERVAL;
            if !merge.progress().ended && self.hold_too_much(&shard, &letters)? {
                self.move_ahead(merge, &letters)?;
            }
        }
        Ok(true)
    }

    fn replay(&self, merge: &mut Merge, shard: &Shard, letters: &[DeadLetter]) -> Result<()> {
        let wanted = || letters.iter().filter(|it| it.wanted && it.due == 0);
        for sink in wanted().map(|it| &it.sink).collect::<BTreeSet<_>>() {
            let keys: HashSet<_> =
                wanted().filter(|it| it.sink == *sink).map(|it| &it.key_hash[..]).collect();
            let own = || letters.iter().filter(|it| it.sink == *sink);
            let mut changes =
                self.read(own().filter(|it| it.due == 0 && keys.contains(&it.key_hash[..])))?;
            changes.sort_by_key(|(letter, _)| letter.sequence);
            let seen = own()
                .map(|it| it.sequence)
                .chain(shard.delivered.get(sink).map(|at| at.sequence))
                .max();
            let later = self.search(Sequence(seen.unwrap_or(0)), &keys)?;
            let frames = changes.into_iter().map(|(_, frame)| frame).chain(later);
            append(
                merge,
                frames.map(|frame| Letter {
                    sink: sink.clone(),
                    frame: frame.bytes().clone(),
                    replay: true,
                    ..Letter::default()
                }),
            )?;
        }
        Ok(())
    }

    /// The changes of these keys after `after`. The writer will have parked them when it comes to the
    /// replay; without them, a key that keeps changing would never catch up.
    fn search(&self, mut after: Sequence, keys: &HashSet<&[u8]>) -> Result<Vec<Frame>> {
        let (mut found, mut bytes) = (Vec::new(), 0);
        while after < self.log.last()
            && self.log.last().0 - after.0 <= SEARCH_CHANGES_MAX
            && bytes < SEARCH_BYTES_MAX
        {
            let Some((frame, batch)) = self.batch_at(after.next())? else { break };
            let changes = batch.changes.iter().zip(frame.first().0..);
            for (change, sequence) in changes.filter(|(_, sequence)| *sequence > after.0) {
                let hash = key_hash(batch.collection(change)?, &change.key);
                let own = keys
                    .contains(&hash[..])
                    .then(|| letter_at(&frame, &batch, Sequence(sequence)))
                    .transpose()?;
                bytes += own.as_ref().map_or(0, |it| it.bytes().len());
                found.extend(own);
            }
            after = frame.last();
        }
        Ok(found)
    }

    fn hold_too_much(&self, shard: &Shard, letters: &[DeadLetter]) -> Result<bool> {
        let Some(oldest) =
            letters.iter().map(|it| it.at).filter(|at| *at >= self.log.first().0).min()
        else {
            return Ok(false);
        };
        let held = shard.bytes_after(oldest);
        let is_worth = self.log.last().0.saturating_sub(oldest) > HELD_MIN + letters.len() as u64
            && held > 2 * letters.iter().map(|it| it.bytes).sum::<u64>();
        let ShardId { export_id, index } = self.log.shard();
        let holds =
            |it: &Erasure| it.spooled.get(index as usize).is_some_and(|upto| oldest <= *upto);
        let is_worth = is_worth || self.control.read(|state| state.erasing(export_id).any(holds));
        let is_old = |(_, batch): (Frame, ChangeBatch)| {
            clock::now_ms() - batch.captured_ms >= i64::from(self.retention.hours) * 3_600_000
        };
        Ok(is_worth
            && (held > self.retention.bytes
                || self.batch_at(Sequence(oldest))?.is_some_and(is_old)))
    }

    fn move_ahead(&mut self, merge: &mut Merge, letters: &[DeadLetter]) -> Result<()> {
        let changes = self.read(letters.iter())?;
        let at: BTreeMap<_, _> =
            changes.iter().map(|(letter, _)| letter.number).zip(merge.last().next().0..).collect();
        append(
            merge,
            changes.iter().map(|(it, frame)| Letter {
                sink: it.sink.clone(),
                frame: frame.bytes().clone(),
                ..Letter::default()
            }),
        )?;
        let (control, id, last) = (self.control.clone(), self.log.shard(), merge.last().0);
        let kind =
            command::Kind::LettersMoved(LettersMoved { shard: Some(id), epoch: self.epoch.0, at });
        self.recording = Some(OwnedTask::spawn(async move {
            let captured = control.until(|state| {
                (state.shard(id)?.captured.as_ref()?.sequence >= last).then_some(())
            });
            if let Err(error) = async {
                captured.await?;
                control.insist(kind).await
            }
            .await
            {
                tracing::debug!(error = %error, "dead letters stay where they were");
            }
        }));
        Ok(())
    }

    /// Each with its change, without those that the log no longer has.
    fn read<'a>(
        &self,
        letters: impl Iterator<Item = &'a DeadLetter>,
    ) -> Result<Vec<(&'a DeadLetter, Frame)>> {
        let mut letters: Vec<_> = letters.collect();
        letters.sort_by_key(|letter| letter.at);
        let (mut found, mut last) = (Vec::new(), None::<(Frame, ChangeBatch)>);
        for letter in letters {
            let at = Sequence(letter.at);
            if last.as_ref().is_none_or(|(frame, _)| frame.last() < at) {
                last = self.batch_at(at)?;
            }
            if let Some((frame, batch)) = &last {
                found.push((letter, letter_at(frame, batch, at)?));
            }
        }
        Ok(found)
    }

    fn batch_at(&self, at: Sequence) -> Result<Option<(Frame, ChangeBatch)>> {
        let frames = match self.log.read_appended(Sequence(at.0 - 1), 1) {
            Err(error) if error.kind() == ErrorKind::Gone => return Ok(None),
            frames => frames?,
        };
        Ok(frames
            .into_iter()
            .next()
            .map(|frame| frame.decode().map(|batch| (frame, batch)))
            .transpose()?)
    }
}

pub(super) fn append(merge: &mut Merge, letters: impl Iterator<Item = Letter>) -> Result<()> {
    let mut out = BatchBuilder::default();
    for letter in letters {
        if !out.is_empty() && out.bytes() + letter.frame.len() > BATCH_BYTES {
            merge.take_stream(&out, Read::default(), Vec::new())?;
            out.clear();
        }
        push(&mut out, letter);
    }
    merge.take_stream(&out, Read::default(), Vec::new())
}

/// `out` must have nothing but letters.
pub(super) fn push(out: &mut BatchBuilder, letter: Letter) {
    out.push(&Draft::bare(Operation::Letter, "", &[]));
    out.attach(&Details { letter: Some(letter.into()), ..Details::default() });
}
