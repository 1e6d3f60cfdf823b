//! A sink that has less than the cluster has recorded, or lacks changes that are no longer spooled.
//!
//! What a sink has, it reports itself. If it was given another target, or was restored to an older
//! state, it continues from there. If the log begins after that point, the rows are read again.

use tidegate_connectors::error::{Error, ErrorKind, Result};
use tidegate_connectors::sinks::Committed;
use tidegate_proto::v1::{Checkpoint, Shard, SinkRejoin, command};
use tidegate_proto::{Epoch, Sequence};

use crate::config::{OnGap, SnapshotMode};
use crate::delivery::failed_sink::sink_failed;
use crate::roles::Context;
use crate::roles::exports::Job;

/// Records where a sink continues.
pub(crate) struct Rejoin<'a> {
    pub(crate) context: &'a Context,
    pub(crate) job: &'a Job,
    pub(crate) shard: &'a Shard,
    pub(crate) sink: &'a str,
    pub(crate) committed: Option<&'a Committed>,
}

impl Rejoin<'_> {
    /// Whether the sink has less than is recorded as delivered.
    pub(crate) fn has_less(&self) -> bool {
        let recorded = self.shard.last_delivered(self.sink);
        last_of(self.shard, self.sink, self.committed) < Sequence(recorded)
    }

    /// Lets the sink continue from what it has. Returns why its writer ends: another one starts
    /// there.
    pub(crate) async fn resume(&self) -> Error {
        let has = self.has();
        tracing::warn!(%has, "the sink has less than was delivered: continuing from there");
        // Letters that it had got by a replay may have been parked before what it has now.
        let lacks_letters =
            has.0 > 0 && self.shard.replayed.get(self.sink).is_some_and(|at| *at > has.0);
        self.writer_ends(self.record(lacks_letters).await)
    }

    /// The changes after what the sink has are no longer spooled. It continues after what is
    /// captured by now, and rows bring the rest. Fails for a sink that could not keep up with that
    /// before, until an operator lets it try again.
    pub(crate) async fn fill(&self) -> Error {
        if let Err(error) = may_be_filled(self.shard, self.sink) {
            return error;
        }
        let has = self.has();
        tracing::warn!(%has, "the sink lacks what is no longer spooled: rows bring it");
        self.writer_ends(self.record(true).await)
    }

    /// Whether the sink is recorded to have skipped changes, and has none after them yet.
    pub(crate) fn skipped_changes(&self) -> bool {
        self.shard.joined.get(self.sink).is_some_and(|joined| self.has().0 < joined.after)
    }

    /// Clears the recorded failure of a sink that has everything: no delivery will show that it
    /// works.
    pub(crate) async fn clear_failure(&self) -> Result<()> {
        let (shard, sink) = (self.shard, self.sink);
        let behind = shard.last_delivered(sink) < shard.last_captured();
        if behind || !shard.sink_failures.contains_key(sink) {
            return Ok(());
        }
        let id = shard.id.unwrap_or_default();
        let works = sink_failed(id, Epoch(shard.epoch), sink, String::new());
        self.context.control.insist(works).await.map(drop)
    }

    fn has(&self) -> Sequence {
        self.committed.map_or(Sequence(0), |committed| committed.sequence)
    }

    async fn record(&self, lacks: bool) -> Result<()> {
        let (id, epoch) = (self.shard.id.unwrap_or_default(), self.shard.epoch);
        let has = self.committed.map(|committed| Checkpoint {
            sequence: committed.sequence.0,
            progress: Some(committed.progress.clone()),
            records: committed.records,
            ..Checkpoint::default()
        });
        let rows = lacks && wants_rows(self.job, self.has());
        let sink = self.sink.to_owned();
        let in_lane = command::Kind::SinkRejoin(SinkRejoin { lane: true, ..SinkRejoin::default() });
        let lane = self.context.control.read(|state| state.is_known_to_all(&in_lane)).is_ok();
        let command = SinkRejoin { shard: Some(id), epoch, sink, has, lacks, rows, lane };
        self.context.control.insist(command::Kind::SinkRejoin(command)).await?;
        // The next writer starts from the state of this node.
        let over = |shard: Option<&Shard>| shard.is_none_or(|shard| shard.epoch != epoch);
        self.context.control.until(|state| over(state.shard(id)).then_some(())).await
    }

    fn writer_ends(&self, recorded: Result<()>) -> Error {
        match recorded {
            Ok(()) => Error::new(ErrorKind::Fenced, "the sink continues under the next epoch"),
            Err(error) => error,
        }
    }
}

/// The last sequence that a sink has, given what it reports. After skipping changes, it has nothing
/// to report until its next one.
fn last_of(shard: &Shard, sink: &str, committed: Option<&Committed>) -> Sequence {
    let said = committed.map_or(Sequence(0), |committed| committed.sequence);
    let recorded = shard.last_delivered(sink);
    let waits = shard.joined.get(sink).is_some_and(|joined| recorded <= joined.after);
    if waits { said.max(Sequence(recorded)) } else { said }
}

/// Fails for a sink that was set aside while it was being filled: that would repeat forever.
fn may_be_filled(shard: &Shard, sink: &str) -> Result<()> {
    let filling = shard.joined.get(sink).is_some_and(|joined| joined.round != 0);
    match shard.set_aside.get(sink).filter(|_| filling) {
        None => Ok(()),
        Some(why) => Err(Error::new(
            ErrorKind::Config,
            format!(
                "sink \"{sink}\" was set aside again before it had all rows: {why}. Make it \
                 faster, or raise [retention] behind-bytes; then run `tidegate export resume`"
            ),
        )),
    }
}

/// Whether the export's file asks for rows for a sink that lacks the changes after `has`.
fn wants_rows(job: &Job, has: Sequence) -> bool {
    let snapshot = &job.spec.snapshot;
    match has {
        Sequence(0) => snapshot.mode == SnapshotMode::Initial,
        _ => snapshot.on_gap() != OnGap::Accept,
    }
}

#[cfg(test)]
mod tests {
    use tidegate_proto::v1::{Joined, Progress};

    use super::*;

    fn at(sequence: u64) -> Checkpoint {
        Checkpoint { sequence, ..Checkpoint::default() }
    }

    fn said(sequence: u64) -> Committed {
        Committed { sequence: Sequence(sequence), progress: Progress::default(), records: 0 }
    }

    #[test]
    fn a_sink_has_what_it_reports_unless_it_waits_for_its_first_change() {
        let pg = || "pg".to_owned();
        let plain = Shard { delivered: [(pg(), at(50))].into(), ..Shard::default() };
        assert_eq!(last_of(&plain, "pg", Some(&said(50))), Sequence(50));
        assert_eq!(
            last_of(&plain, "pg", Some(&said(20))),
            Sequence(20),
            "it was restored to an older state"
        );
        assert_eq!(last_of(&plain, "pg", None), Sequence(0), "it is another target");
        let joined = |after| {
            let joined = [(pg(), Joined { after, ..Joined::default() })].into();
            Shard { joined, ..plain.clone() }
        };
        assert_eq!(last_of(&joined(50), "pg", Some(&said(7))), Sequence(50), "rows are to come");
        assert_eq!(last_of(&joined(40), "pg", None), Sequence(0), "it had some of them");
    }

    #[test]
    fn a_sink_that_could_not_be_filled_waits_for_an_operator() {
        let aside = [("pg".to_owned(), "it holds back 3 MiB".to_owned())];
        let shard = |round| Shard {
            set_aside: aside.clone().into(),
            joined: [("pg".to_owned(), Joined { round, ..Joined::default() })].into(),
            ..Shard::default()
        };
        assert!(may_be_filled(&shard(0), "pg").is_ok());
        let refused = may_be_filled(&shard(2), "pg").unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::Config);
        assert!(refused.to_string().contains("it holds back 3 MiB"), "{refused}");
        assert!(may_be_filled(&shard(2), "lake").is_ok());
    }
}
