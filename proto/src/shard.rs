//! What follows from the stored row of a shard alone.

use crate::v1::{Progress, Shard, SnapshotState, Subscription};

impl Shard {
    /// Its name, unique within the export.
    #[must_use]
    pub fn name(&self) -> &str {
        self.spec.as_ref().map_or("", |spec| spec.name.as_str())
    }

    /// All copies of its spool are lost, and its reader does not continue before this sink has
    /// reported, under the shard's epoch, what it has. False for a sink that needs an operator
    /// or was set aside, and for a shard of which nothing was captured.
    #[must_use]
    pub fn waits_for(&self, sink: &str) -> bool {
        let reported = self.delivered.get(sink).is_some_and(|at| at.epoch == self.epoch);
        let begun = self.copied || self.captured.as_ref().is_some_and(|at| at.sequence > 0);
        let counts = !self.sink_failures.contains_key(sink) && !self.set_aside.contains_key(sink);
        begun && self.anew == self.epoch && !reported && counts
    }

    /// After a restore: the sink has more of the source than the log has yet.
    #[must_use]
    pub fn is_ahead(&self, sink: &str) -> bool {
        self.ahead.iter().flat_map(|it| &it.sinks).any(|it| it == sink)
    }

    /// The only sinks that get the rows of the current round; none if all do.
    #[must_use]
    pub fn lane_sinks(&self) -> Vec<String> {
        let filled = self.joined.iter().filter(|(_, it)| self.lane && it.round == self.round);
        filled.map(|(sink, _)| sink.clone()).collect()
    }

    /// The last sequence that is recorded as captured; 0 for none.
    #[must_use]
    pub fn last_captured(&self) -> u64 {
        self.captured.as_ref().map_or(0, |at| at.sequence)
    }

    /// The last sequence that is recorded as delivered to this sink; 0 for none.
    #[must_use]
    pub fn last_delivered(&self, sink: &str) -> u64 {
        self.delivered.get(sink).map_or(0, |at| at.sequence)
    }

    /// It is captured to its end, and will have no more changes.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.captured.as_ref().and_then(|at| at.progress.as_ref()).is_some_and(|it| it.ended)
    }

    /// Its source is not being read, as the shard [waits](Shard::waits_for) for a sink.
    #[must_use]
    pub fn waits_for_sinks(&self) -> bool {
        let resumed = self.captured.as_ref().is_some_and(|at| at.epoch == self.epoch);
        !resumed && self.writers.keys().any(|sink| self.waits_for(sink))
    }

    /// The shard, or one of its sinks, has failed and needs an operator.
    #[must_use]
    pub fn needs_operator(&self) -> bool {
        !self.failure.is_empty() || !self.sink_failures.is_empty()
    }

    /// About how many bytes of its spool are kept for this sink: the changes that the sink does
    /// not have yet, times the average size of a change.
    #[must_use]
    pub fn held_back(&self, sink: &str) -> u64 {
        self.bytes_after(self.last_delivered(sink))
    }

    /// Whether rows of the snapshot requested last are still to come.
    #[must_use]
    pub fn has_rows_to_come(&self) -> bool {
        let progress = self.captured.as_ref().and_then(|at| at.progress.as_ref());
        let is_over =
            |it: &Progress| it.round >= self.round && it.snapshot() != SnapshotState::Running;
        !self.canceled && !progress.is_some_and(is_over)
    }

    /// About how many bytes of its spool follow the sequence `has`.
    #[must_use]
    pub fn bytes_after(&self, has: u64) -> u64 {
        let Some(captured) = &self.captured else { return 0 };
        let average = captured.bytes.checked_div(captured.records).unwrap_or(0);
        captured.sequence.saturating_sub(has).saturating_mul(average)
    }

    /// Until when its source keeps what is to be read next, in milliseconds since 1970. `None` if
    /// the source deletes nothing or has not reported a time, if the shard has ended, and while it
    /// is unknown where reading will continue.
    #[must_use]
    pub fn kept_until_ms(&self) -> Option<i64> {
        let captured = self.captured.as_ref().filter(|at| at.kept_until_ms != 0)?;
        (!self.has_ended() && !self.waits_for_sinks()).then_some(captured.kept_until_ms)
    }

    /// The last change before those that a sink missed and that no snapshot has made up for; 0 if
    /// there are none: the sink was not set aside, or it had nothing at that time.
    #[must_use]
    pub fn missed_since(&self, sink: &str) -> u64 {
        let joined = self.joined.get(sink);
        let unfilled = joined.filter(|it| it.lacks || (it.round != 0 && it.until == 0));
        let had = unfilled.map_or(0, |it| it.had);
        let delivered = self.last_delivered(sink);
        if had == 0 && self.set_aside.contains_key(sink) { delivered } else { had }
    }
}

impl Subscription {
    /// The last sequence of `shard` that it has acknowledged; 0 for none.
    #[must_use]
    pub fn acknowledged_of(&self, shard: &Shard) -> u64 {
        self.acknowledged.get(&shard.id.unwrap_or_default().index).copied().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::v1::{Checkpoint, Joined};

    fn under(epoch: u64) -> Checkpoint {
        Checkpoint { epoch, ..Checkpoint::default() }
    }

    fn lost() -> Shard {
        let writers = BTreeMap::from([("lake".to_owned(), 1)]);
        Shard { epoch: 3, anew: 3, copied: true, writers, ..Shard::default() }
    }

    #[test]
    fn a_shard_whose_spool_is_lost_waits_for_each_sink_to_report() {
        let by = |epoch| BTreeMap::from([("lake".to_owned(), under(epoch))]);
        for (shard, waits) in [
            (lost(), true),
            (Shard { delivered: by(2), ..lost() }, true),
            (Shard { delivered: by(3), ..lost() }, false),
            (Shard { anew: 2, ..lost() }, false),
            (Shard { copied: false, ..lost() }, false),
        ] {
            assert_eq!((shard.waits_for("lake"), shard.waits_for_sinks()), (waits, waits));
        }
    }

    #[test]
    fn a_shard_does_not_wait_for_sinks_that_need_an_operator() {
        let failed = BTreeMap::from([("lake".to_owned(), "refused".to_owned())]);
        assert!(!Shard { sink_failures: failed.clone(), ..lost() }.waits_for_sinks());
        assert!(!Shard { set_aside: failed, ..lost() }.waits_for_sinks());
    }

    #[test]
    fn a_sink_holds_back_what_it_lacks_and_misses_changes_once_it_is_set_aside() {
        let at = |sequence| Checkpoint { sequence, ..Checkpoint::default() };
        let captured = Some(Checkpoint { records: 50, bytes: 5000, ..at(90) });
        let pg = || "pg".to_owned();
        let shard = Shard { captured, delivered: [(pg(), at(60))].into(), ..Shard::default() };
        assert_eq!((shard.held_back("pg"), shard.held_back("new")), (3000, 9000));
        assert_eq!(shard.missed_since("pg"), 0);
        let aside = Shard { set_aside: [(pg(), "much".to_owned())].into(), ..shard.clone() };
        assert_eq!(aside.missed_since("pg"), 60);
        let joined = |had, until| {
            let joined = Joined { after: 90, had, round: 1, until, ..Joined::default() };
            Shard { joined: [(pg(), joined)].into(), ..shard.clone() }.missed_since("pg")
        };
        assert_eq!([joined(40, 0), joined(0, 0), joined(40, 95)], [40, 0, 0]);
    }

    #[test]
    fn a_shard_that_has_resumed_does_not_wait_for_new_sinks() {
        let shard = Shard { captured: Some(under(3)), ..lost() };
        assert!(shard.waits_for("lake") && !shard.waits_for_sinks());
    }
}
