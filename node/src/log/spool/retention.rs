//! Truncating logs: delivered changes go once they are old or too many.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use tidegate_connectors::error::{Error, ErrorKind, Result};
use tidegate_proto::Sequence;
use tidegate_proto::v1::{Export, Shard, ShardId, SinkRef};
use tidegate_raft_store::State;
use tokio::time::Instant;

use crate::log::spool::log::ShardLog;
use crate::log::spool::store::Spool;

/// How often logs are truncated.
pub(crate) const INTERVAL: Duration = Duration::from_secs(5);
/// How long one log is scanned for deletes at a time.
const SCAN_MAX: Duration = Duration::from_secs(1);

/// What a shard's log must keep, and for how long it may keep the rest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Keep {
    /// Every sink has everything up to and including this.
    pub delivered: Sequence,
    /// How long delivered changes stay.
    pub age: Duration,
    /// About how many bytes of delivered changes stay.
    pub bytes: u64,
    /// Set if a sink misses the changes after this one: their deletes are recorded.
    pub deletes: Option<Sequence>,
}

impl Keep {
    /// Keeps no delivered changes.
    fn without_delivered(self) -> Self {
        Self { age: Duration::ZERO, bytes: 0, ..self }
    }
}

/// The last sequence of a shard that nobody needs any longer: every sink has it, except those
/// that are set aside, and it is recorded as captured. The next owner reads everything after
/// the captured checkpoint to compute its progress.
#[must_use]
pub fn not_needed(shard: &Shard, export: &Export) -> Sequence {
    let captured = shard.last_captured();
    let delivered = |sink: &SinkRef| shard.last_delivered(&sink.name);
    let kept_for = export.sinks.iter().filter(|sink| !shard.set_aside.contains_key(&sink.name));
    let least = kept_for.map(delivered).min();
    Sequence(least.unwrap_or(captured).min(captured))
}

/// The last sequence of a shard that no dead letter needs, and no subscription, verification or
/// rewind that is at most `behind_bytes` behind.
pub(crate) fn not_held(state: &State, shard: &Shard, behind_bytes: u64) -> Sequence {
    let id = shard.id.unwrap_or_default();
    let letters = state.letters_of(id).filter(|it| !state.is_letter_lost(it)).map(|it| it.at - 1);
    let subscriptions = state.subscriptions_of(id.export_id).map(|it| it.acknowledged_of(shard));
    let verification = state.verifying(id.export_id).map(|it| it.held.get(id.index as usize));
    let readers = subscriptions.chain(verification.map(|held| held.copied().unwrap_or(0)));
    let rewind = state.export(id.export_id).and_then(|it| it.rewind.as_ref());
    let rewind = rewind
        .filter(|it| state.is_refilling(id.export_id) || it.remaining(shard).next().is_some());
    let readers = readers.chain(rewind.and_then(|it| it.begins_after(id.index)));
    let readers = readers.filter(|has| shard.bytes_after(*has) <= behind_bytes);
    Sequence(letters.chain(readers).min().unwrap_or(u64::MAX))
}

/// The change after which sinks miss deletes: sinks that are set aside, or are back but not yet
/// complete.
#[must_use]
pub fn deletes_wanted(shard: &Shard) -> Option<Sequence> {
    let sinks = shard.set_aside.keys().chain(shard.joined.keys());
    let since = sinks.map(|sink| shard.missed_since(sink)).filter(|since| *since > 0);
    since.min().map(Sequence)
}

/// Where a log ended at some moment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Mark {
    pub(crate) at: Instant,
    pub(crate) next: Sequence,
    pub(crate) bytes: u64,
}

/// Decides how far one log may be truncated. Its marks are coarse, so that they cost little.
#[derive(Debug, Default)]
pub(crate) struct Marks(VecDeque<Mark>);

impl Marks {
    /// Adds where the log ends.
    pub(crate) fn note(&mut self, mark: Mark) {
        if self.0.back().is_some_and(|last| mark.next < last.next || mark.bytes < last.bytes) {
            // The log was created again, or its end was cut off.
            self.0.clear();
        }
        if self.0.back().is_none_or(|last| last.next < mark.next) {
            self.0.push_back(mark);
        }
    }

    /// The last sequence that may be dropped, if any. Names each only once.
    pub(crate) fn cut(&mut self, keep: &Keep, now: Instant) -> Option<Sequence> {
        let total = self.0.back()?.bytes;
        let mut cut = None;
        while let [first, second, ..] = self.0.make_contiguous() {
            let old = now.duration_since(second.at) >= keep.age;
            let much = total - first.bytes > keep.bytes;
            let upto = Sequence(second.next.0 - 1);
            if !(old || much) || upto > keep.delivered {
                break;
            }
            cut = Some(upto);
            self.0.pop_front();
        }
        cut
    }
}

/// Truncates the logs of `spool` as `keep` says for each, for as long as the node runs;
/// while the disk is nearly full, drops all delivered changes. Logs for which `keep`
/// returns `None` stay as they are.
pub async fn run(spool: Arc<Spool>, mut keep: impl FnMut(ShardId) -> Option<Keep> + Send) {
    let mut marks: HashMap<ShardId, Marks> = HashMap::new();
    let mut ticks = tokio::time::interval(INTERVAL);
    let mut was_short = false;
    loop {
        ticks.tick().await;
        let now = Instant::now();
        let short = spool.is_short();
        if short && !was_short {
            let free = spool.free_bytes() >> 20;
            tracing::warn!(free_mib = free, "the disk is nearly full: dropping delivered changes");
        }
        was_short = short;
        marks.retain(|shard, _| spool.log(*shard).is_some());
        for shard in spool.held() {
            tokio::task::consume_budget().await;
            let (Some(log), Some(keep)) = (spool.log(shard), keep(shard)) else { continue };
            let keep = if short { keep.without_delivered() } else { keep };
            // Without a mark at its start, a log that no longer grows would never be truncated.
            let start = || Marks([Mark { at: now, next: log.first(), bytes: 0 }].into());
            let marks = marks.entry(shard).or_insert_with(start);
            marks.note(Mark { at: now, next: log.next(), bytes: log.appended_bytes() });
            let keep = match record_deletes(&log, keep.deletes).await {
                Ok(upto) => Keep { delivered: keep.delivered.min(upto), ..keep },
                Err(error) => {
                    tracing::warn!(
                        error = %error, %shard,
                        "cannot record deletes; the log is not truncated"
                    );
                    continue;
                }
            };
            let Some(upto) = marks.cut(&keep, now) else { continue };
            if let Err(error) = log.truncate_front(upto) {
                tracing::warn!(error = %error, %shard, "cannot truncate the log");
            }
        }
    }
}

/// Records the deletes after `since` that sinks miss; `None` if they miss none. Returns the last
/// sequence that may be dropped afterwards.
async fn record_deletes(log: &Arc<ShardLog>, since: Option<Sequence>) -> Result<Sequence> {
    if since.is_none() && !log.may_have_deletes() {
        return Ok(Sequence(u64::MAX));
    }
    let log = Arc::clone(log);
    let scanned = tokio::task::spawn_blocking(move || {
        let Some(since) = since else {
            return log.forget_deletes().map(|()| Sequence(u64::MAX));
        };
        let started = Instant::now();
        let mut upto = Sequence(0);
        loop {
            let scanned = log.scan_deletes(since)?.upto;
            if scanned == upto || started.elapsed() > SCAN_MAX {
                return Ok(scanned);
            }
            upto = scanned;
        }
    });
    scanned.await.map_err(|error| {
        Error::new(ErrorKind::Unknown, "the scan for deletes was aborted").because(error)
    })?
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keep(delivered: u64) -> Keep {
        let (age, deletes) = (Duration::from_secs(60), None);
        Keep { delivered: Sequence(delivered), age, bytes: 1000, deletes }
    }

    #[test]
    fn delivered_changes_are_needed_until_they_are_recorded_as_captured() {
        use tidegate_proto::v1::Checkpoint;
        let at = |sequence| Checkpoint { sequence, ..Checkpoint::default() };
        let sink = |name: &str| SinkRef { name: name.to_owned(), ..SinkRef::default() };
        let shard = Shard {
            captured: Some(at(20)),
            delivered: [("a".to_owned(), at(25)), ("b".to_owned(), at(22))].into(),
            ..Shard::default()
        };
        let export = |sinks: &[&str]| Export {
            sinks: sinks.iter().map(|name| sink(name)).collect(),
            ..Export::default()
        };
        assert_eq!(not_needed(&shard, &export(&["a", "b"])), Sequence(20));
        assert_eq!(not_needed(&shard, &export(&["a", "c"])), Sequence(0), "c has nothing yet");
        assert_eq!(not_needed(&shard, &export(&[])), Sequence(20));
        let aside = Shard { set_aside: [("c".to_owned(), "much".to_owned())].into(), ..shard };
        assert_eq!(not_needed(&aside, &export(&["a", "c"])), Sequence(20), "nothing is kept for c");
        assert_eq!(deletes_wanted(&aside), None, "it has no rows that could be deleted");
    }

    #[test]
    fn undelivered_changes_stay_whatever_their_age() {
        let start = Instant::now();
        let mut marks = Marks::default();
        for step in 0..10u32 {
            let at = start + Duration::from_secs(10) * step;
            let step = u64::from(step);
            marks.note(Mark { at, next: Sequence(1 + step * 10), bytes: step * 10 });
        }
        let late = start + Duration::from_secs(3600);
        assert_eq!(marks.cut(&keep(0), late), None);
        assert_eq!(marks.cut(&keep(35), late), Some(Sequence(30)));
        assert_eq!(marks.cut(&keep(35), late), None, "a repeat finds nothing more");
    }

    #[test]
    fn marks_of_a_log_that_was_created_again_do_not_count() {
        let start = Instant::now();
        let mut marks = Marks::default();
        marks.note(Mark { at: start, next: Sequence(50), bytes: 5000 });
        marks.note(Mark { at: start, next: Sequence(90), bytes: 10 });
        marks.note(Mark { at: start, next: Sequence(95), bytes: 20 });
        assert_eq!(marks.cut(&keep(100), start), None);
    }

    #[test]
    fn delivered_changes_stay_until_they_are_old_or_too_many() {
        let start = Instant::now();
        let mut marks = Marks::default();
        for step in 0..4u64 {
            marks.note(Mark { at: start, next: Sequence(1 + step * 10), bytes: step * 300 });
        }
        assert_eq!(marks.cut(&keep(100), start), None);
        marks.note(Mark { at: start, next: Sequence(41), bytes: 1200 });
        assert_eq!(marks.cut(&keep(100), start), Some(Sequence(10)), "over 1000 bytes");
        assert_eq!(marks.cut(&keep(100), start + Duration::from_secs(61)), Some(Sequence(40)));
    }

    #[test]
    fn only_undelivered_changes_stay_while_the_disk_is_nearly_full() {
        let start = Instant::now();
        let mut marks = Marks::default();
        for step in 0..4u64 {
            marks.note(Mark { at: start, next: Sequence(1 + step * 10), bytes: step * 10 });
        }
        assert_eq!(marks.cut(&keep(25), start), None);
        assert_eq!(marks.cut(&keep(25).without_delivered(), start), Some(Sequence(20)));
    }
}
