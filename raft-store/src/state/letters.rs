//! The table of dead letters: one row for each change that a sink has not taken (adr/0023).
//!
//! A letter goes with the checkpoint that covers its `due`, so it is never both delivered and listed
//! as not delivered, whoever fails when.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use tidegate_proto::v1::{
    DeadLetter, GapKind, LettersMoved, LettersParked, LettersPurge, LettersReplay, Outcome, ShardId,
};

use super::outcome::{Verdict, conflict, created, done, not_found};
use super::shards::{all_of, no_export};
use super::{At, State};
use crate::keys::Row;

/// The most letters of a cluster, as every node has them in memory. It may not change: every version
/// must decide alike.
const LETTERS_MAX: usize = 500_000;

impl State {
    /// The dead letters of one shard, in the order in which they were parked.
    pub fn letters_of(&self, shard: ShardId) -> impl Iterator<Item = &DeadLetter> {
        self.letters.range((shard, 0)..=(shard, u64::MAX)).map(|(_, letter)| letter)
    }

    /// Those of all shards of an export, by shard.
    pub fn letters_of_export(&self, export_id: u64) -> impl Iterator<Item = &DeadLetter> {
        let (first, last) = all_of(export_id).into_inner();
        self.letters.range((first, 0)..=(last, u64::MAX)).map(|(_, letter)| letter)
    }

    /// Whether its change was lost with all copies of a spool.
    #[must_use]
    pub fn is_letter_lost(&self, letter: &DeadLetter) -> bool {
        let mut gaps = self.gaps_of(letter.shard.unwrap_or_default());
        gaps.any(|gap| gap.kind() == GapKind::SpoolLost && letter.at <= gap.upto)
    }

    /// Returns the shard's `letter_changes`.
    pub(super) fn park(&mut self, at: At, command: &LettersParked) -> Verdict {
        let (id, sink) = (command.shard.unwrap_or_default(), &command.sink);
        let shard = self.fenced_shard(id, command.epoch)?;
        if !shard.writers.contains_key(sink) {
            return Err(not_found(format!("shard {id} has no writer for sink {sink:?}")));
        }
        // What the sink has already was reported by a writer that has ended since.
        let delivered = shard.last_delivered(sink);
        let parked = command.parked.iter().filter(|letter| letter.tried > delivered);
        let known = self.letters_of(id).filter(|letter| letter.sink == *sink);
        let known: HashMap<_, _> = known.map(|letter| (letter.sequence, letter.number)).collect();
        let (again, new): (Vec<_>, Vec<_>) =
            parked.partition(|it| known.contains_key(&it.sequence));
        self.check_limits(command, &new)?;
        self.hold_keys(command, again.iter().chain(&new).copied());
        for refused in again {
            self.change_letter(id, known[&refused.sequence], |letter| {
                letter.attempts += u32::from(letter.tried != refused.tried);
                letter.error.clone_from(&refused.error);
                (letter.tried, letter.tried_ms, letter.wanted) = (refused.tried, at.ms, false);
            });
        }
        for letter in new {
            self.add_letter(at, command, letter);
        }
        self.change_letters(id, |letter| {
            let due = command
                .due
                .get(&letter.sequence)
                .filter(|due| letter.sink == *sink && **due > delivered);
            due.map(|due| letter.due = *due).is_some()
        });
        Ok(created(self.shard(id).map_or(0, |shard| shard.letter_changes)))
    }

    /// Changes that only wait may exceed the limits during a replay, which lies behind them in the log.
    fn check_limits(&self, command: &LettersParked, new: &[&DeadLetter]) -> Result<(), Outcome> {
        let known = || {
            self.letters_of(command.shard.unwrap_or_default()).filter(|it| it.sink == command.sink)
        };
        let is_replaying = known().any(|letter| letter.wanted);
        let all = || known().filter(|it| it.due == 0).chain(new.iter().copied());
        let why = if new.is_empty() {
            return Ok(());
        } else if self.letters.len() + new.len() > LETTERS_MAX {
            format!("the cluster would have more than {LETTERS_MAX} dead letters")
        } else if is_replaying && new.iter().all(|letter| letter.error.is_empty()) {
            return Ok(());
        } else if all().count() as u64 > command.count_max {
            format!(
                "it would have more dead letters than [dead-letters] count = {}",
                command.count_max
            )
        } else if all().map(|letter| letter.bytes).sum::<u64>() > command.bytes_max {
            format!("its dead letters would exceed [dead-letters] bytes = {}", command.bytes_max)
        } else {
            return Ok(());
        };
        Err(conflict(why))
    }

    /// Nothing is delivered at the sequences of refused changes, and in a history, nothing of their keys
    /// after that.
    fn hold_keys<'a>(
        &mut self,
        command: &LettersParked,
        parked: impl Iterator<Item = &'a DeadLetter>,
    ) {
        let mut first = HashMap::new();
        for letter in parked.filter(|letter| !letter.error.is_empty()) {
            let tried = first.entry(&letter.key_hash).or_insert(letter.tried);
            *tried = letter.tried.min(*tried);
        }
        self.change_letters(command.shard.unwrap_or_default(), |letter| {
            let tried = first.get(&letter.key_hash).filter(|_| letter.sink == command.sink);
            let is_held = tried
                .is_some_and(|tried| letter.due >= *tried || (command.ordered && letter.due == 0));
            if is_held {
                (letter.due, letter.wanted) = (0, letter.wanted && !command.ordered);
            }
            is_held
        });
    }

    fn add_letter(&mut self, at: At, command: &LettersParked, letter: &DeadLetter) {
        let id = command.shard.unwrap_or_default();
        let Some(export) = self.exports.get_mut(&id.export_id) else { return };
        export.letters += 1;
        let letter = DeadLetter {
            number: export.letters,
            shard: Some(id),
            sink: command.sink.clone(),
            attempts: u32::from(!letter.error.is_empty()),
            parked_ms: at.ms,
            tried_ms: at.ms,
            at: letter.tried,
            ..letter.clone()
        };
        self.touch_progress(Row::Export(id.export_id));
        self.touch_letter(id, letter.number);
        self.letters.insert((id, letter.number), letter);
    }

    pub(super) fn move_letters(&mut self, command: &LettersMoved) -> Verdict {
        let id = command.shard.unwrap_or_default();
        self.fenced_shard(id, command.epoch)?;
        for (number, at) in &command.at {
            self.change_letter(id, *number, |letter| letter.at = letter.at.max(*at));
        }
        Ok(done())
    }

    /// A sink that has stopped at a limit tries again.
    pub(super) fn replay_letters(&mut self, command: &LettersReplay) -> Verdict {
        for (id, letters) in self.selected(command.export_id, &command.numbers)? {
            let keys: BTreeSet<_> = letters.iter().map(|it| (&it.sink, &it.key_hash)).collect();
            self.want_letters(id, |letter| keys.contains(&(&letter.sink, &letter.key_hash)));
            self.retry_sinks(id, &letters);
        }
        Ok(done())
    }

    pub(super) fn purge_letters(&mut self, command: &LettersPurge) -> Verdict {
        let selected = self.selected(command.export_id, &command.numbers)?;
        for (id, letters) in &selected {
            let delivered = |sink: &str| self.shard(*id)?.delivered.get(sink).map(|at| at.sequence);
            let is_open = |it: &&DeadLetter| {
                it.due != 0 || (delivered(&it.sink) < Some(it.tried) && !self.is_letter_lost(it))
            };
            if let Some(DeadLetter { number, sink, .. }) = letters.iter().find(is_open) {
                return Err(conflict(format!(
                    "dead letter {number} is in changes that sink {sink} has not committed yet; try again when it has"
                )));
            }
        }
        for (id, letters) in selected {
            self.remove_letters(id, letters.iter().map(|letter| letter.number).collect());
            self.retry_sinks(id, &letters);
        }
        Ok(done())
    }

    fn selected(
        &self,
        export_id: u64,
        numbers: &[u64],
    ) -> Result<BTreeMap<ShardId, Vec<DeadLetter>>, Outcome> {
        self.export(export_id).ok_or_else(|| no_export(export_id))?;
        let (numbers, mut found) = (BTreeSet::from_iter(numbers), BTreeMap::<_, Vec<_>>::new());
        for letter in self.letters_of_export(export_id).filter(|it| numbers.contains(&it.number)) {
            found.entry(letter.shard.unwrap_or_default()).or_default().push(letter.clone());
        }
        Ok(found)
    }

    fn retry_sinks(&mut self, id: ShardId, letters: &[DeadLetter]) {
        let Some(shard) = self.shards.get_mut(&id) else { return };
        shard.sink_failures.retain(|sink, _| letters.iter().all(|letter| letter.sink != *sink));
        self.touch(Row::Shard(id));
    }

    /// Call this when a checkpoint was taken; `sink` is `None` for a captured one.
    pub(super) fn settle_letters(&mut self, id: ShardId, sink: Option<&str>) {
        let Some((sink, at)) = sink.and_then(|it| self.shard(id)?.delivered.get_key_value(it))
        else {
            return;
        };
        let is_done = |it: &&DeadLetter| it.due != 0 && it.due <= at.sequence && it.sink == *sink;
        let done: Vec<_> = self.letters_of(id).filter(is_done).collect();
        if done.is_empty() {
            return;
        }
        let replays = done.iter().filter(|it| it.wanted || it.error.is_empty());
        let replayed = replays.map(|letter| letter.due).max().map(|due| (sink.clone(), due));
        self.remove_letters(id, done.iter().map(|letter| letter.number).collect());
        if let Some(shard) = self.shards.get_mut(&id) {
            shard.replayed.extend(replayed);
        }
    }

    /// Changes that then wait behind nothing are replayed.
    fn remove_letters(&mut self, id: ShardId, numbers: Vec<u64>) {
        for number in numbers {
            self.letters.remove(&(id, number));
            self.touch_letter(id, number);
        }
        let mut first = HashMap::<_, &DeadLetter>::new();
        for letter in self.letters_of(id).filter(|letter| letter.due == 0) {
            let known =
                first.entry((letter.sink.clone(), letter.key_hash.clone())).or_insert(letter);
            *known = if letter.sequence < known.sequence { letter } else { known };
        }
        let free = first.into_iter().filter(|(_, it)| it.error.is_empty() && !it.wanted);
        let free: BTreeSet<_> = free.map(|(key, _)| key).collect();
        self.want_letters(id, |it| free.contains(&(it.sink.clone(), it.key_hash.clone())));
        // The shard's children may have waited for this.
        self.touch(Row::Shard(id));
    }

    /// One sink, or all, will skip changes: letters that were due with those stay.
    pub(super) fn reopen_letters(&mut self, id: ShardId, sink: Option<&str>) {
        self.change_letters(id, |letter| {
            let reopens =
                sink.is_none_or(|it| it == letter.sink) && (letter.due != 0 || letter.wanted);
            if reopens {
                (letter.due, letter.wanted) = (0, false);
            }
            reopens
        });
        let Some(shard) = self.shards.get_mut(&id) else { return };
        shard.replayed.retain(|other, _| sink.is_some_and(|it| it != other));
    }

    /// Fails if the shard cannot be split, as its children would wait for its letters.
    pub(super) fn check_no_letters(&self, id: ShardId) -> Result<(), Outcome> {
        if self.shard(id).is_some_and(|shard| shard.splitting)
            || self.letters_of(id).next().is_none()
        {
            return Ok(());
        }
        Err(conflict(format!("shard {id} has dead letters; replay or purge them, then split it")))
    }

    pub(super) fn delete_letters(&mut self, export_id: u64, is_gone: impl Fn(&DeadLetter) -> bool) {
        let gone = self.letters_of_export(export_id).filter(|letter| is_gone(letter));
        for (id, number) in
            gone.map(|it| (it.shard.unwrap_or_default(), it.number)).collect::<Vec<_>>()
        {
            self.letters.remove(&(id, number));
            self.touch_letter(id, number);
        }
    }

    /// A key with a lost letter is not replayed until that is purged.
    fn want_letters(&mut self, id: ShardId, is_wanted: impl Fn(&DeadLetter) -> bool) {
        let lost = self.letters_of(id).filter(|it| self.is_letter_lost(it));
        let lost: BTreeSet<_> = lost.map(|it| (&it.sink, &it.key_hash)).collect();
        let wanted = self
            .letters_of(id)
            .filter(|it| is_wanted(it) && !lost.contains(&(&it.sink, &it.key_hash)));
        let wanted: Vec<_> = wanted.map(|letter| letter.number).collect();
        if let Some(shard) = self.shards.get_mut(&id).filter(|_| !wanted.is_empty()) {
            shard.replays += 1;
        }
        for number in wanted {
            self.change_letter(id, number, |letter| letter.wanted = true);
        }
    }

    /// `change` returns whether it has changed the letter.
    fn change_letters(&mut self, id: ShardId, mut change: impl FnMut(&mut DeadLetter) -> bool) {
        let all = self.letters.range_mut((id, 0)..=(id, u64::MAX));
        let changed: Vec<_> =
            all.filter_map(|((_, number), it)| change(it).then_some(*number)).collect();
        for number in changed {
            self.touch_letter(id, number);
        }
    }

    fn change_letter(&mut self, id: ShardId, number: u64, change: impl FnOnce(&mut DeadLetter)) {
        if let Some(letter) = self.letters.get_mut(&(id, number)) {
            change(letter);
            self.touch_letter(id, number);
        }
    }

    fn touch_letter(&mut self, id: ShardId, number: u64) {
        if let Some(shard) = self.shards.get_mut(&id) {
            shard.letter_changes += 1;
            self.touch_progress(Row::Shard(id));
        }
        self.touch_progress(Row::Letter(id, number));
    }
}
