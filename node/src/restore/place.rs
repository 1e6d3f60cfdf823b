//! Decides how far one sink is in the source, from a shard's row in a backup and from what the sink says.

use std::collections::BTreeMap;

use tidegate_connectors::sinks::Committed;
use tidegate_proto::v1::{Checkpoint, Shard, SnapshotState};

use crate::capture::restart::anchored;

/// `None` if it needs all rows. `committed` has the sinks that can tell; `wants_rows` is whether the export
/// begins with a snapshot.
pub(super) fn place(
    shard: &Shard,
    sink: &str,
    committed: &BTreeMap<String, Option<Committed>>,
    wants_rows: bool,
) -> Option<Checkpoint> {
    let captured = shard.captured.clone().unwrap_or_default();
    let recorded = shard.delivered.get(sink).cloned().unwrap_or_default();
    let joined = shard.joined.get(sink).copied().unwrap_or_default();
    // It had skipped changes, has got none since, and still has what it had.
    let is_as_recorded = |said: Option<&Committed>| {
        let (sequence, records) = said.map_or((0, 0), |it| (it.sequence.0, it.records));
        recorded.sequence.max(sequence) <= joined.after
            && records >= recorded.records
            && !shard.is_ahead(sink)
    };
    let has = match committed.get(sink) {
        None => recorded,
        Some(said) if is_as_recorded(said.as_ref()) => recorded,
        Some(Some(said)) if said.sequence.0 > 0 => Checkpoint {
            sequence: said.sequence.0,
            progress: Some(said.progress.clone()),
            ..Checkpoint::default()
        },
        Some(_) if recorded.sequence == 0 => recorded,
        Some(_) => return None,
    };
    // The anchor may be long gone from the source.
    if has.sequence == 0 && (shard.anchor.is_none() || (captured.sequence > 0 && wants_rows)) {
        return None;
    }
    // The shard may have moved on without a change.
    let has_all = has.sequence == captured.sequence && !shard.is_ahead(sink);
    let has = anchored(if has_all { captured } else { has }, shard);
    let progress = has.progress.as_ref()?;
    let has_rows = joined.round == 0
        || (joined.until > 0 && has.sequence >= joined.until)
        || (progress.round >= joined.round && progress.snapshot() == SnapshotState::Complete);
    (has_rows && !joined.lacks && !shard.set_aside.contains_key(sink)).then_some(has)
}

#[cfg(test)]
mod tests {
    use tidegate_proto::Sequence;
    use tidegate_proto::v1::{Joined, Progress};

    use super::*;

    const SINK: &str = "lake";

    fn progress(position: &str) -> Progress {
        Progress { stream: position.to_owned().into(), ..Progress::default() }
    }

    fn at(sequence: u64, records: u64, position: &str) -> Checkpoint {
        Checkpoint {
            sequence,
            records,
            progress: Some(progress(position)),
            ..Checkpoint::default()
        }
    }

    /// It has captured up to 100.
    fn shard(recorded: Checkpoint, joined: Joined) -> Shard {
        Shard {
            anchor: Some(progress("anchor")),
            captured: Some(at(100, 100, "captured")),
            delivered: [(SINK.to_owned(), recorded)].into(),
            joined: [(SINK.to_owned(), joined)].into(),
            ..Shard::default()
        }
    }

    /// Where a sink continues that says it has so many changes, all in a row.
    fn position(shard: &Shard, has: u64) -> Option<String> {
        let said = Committed { sequence: Sequence(has), records: has, progress: progress("said") };
        let committed = [(SINK.to_owned(), (has > 0).then_some(said))].into();
        let stream = place(shard, SINK, &committed, true)?.progress?.stream;
        Some(String::from_utf8(stream.into()).unwrap())
    }

    #[test]
    fn a_sink_continues_where_it_says_and_an_empty_one_gets_all_rows() {
        let shard = shard(at(90, 90, "recorded"), Joined::default());
        for (has, expected) in
            [(120, Some("said")), (100, Some("captured")), (50, Some("said")), (0, None)]
        {
            assert_eq!(position(&shard, has).as_deref(), expected, "{has}");
        }
        assert_eq!(place(&shard, SINK, &BTreeMap::new(), true).unwrap().sequence, 90);
    }

    #[test]
    fn what_a_sink_has_skipped_counts_only_while_it_has_what_it_had() {
        let skipped = Joined { after: 90, ..Joined::default() };
        let had_some = shard(at(90, 40, "recorded"), skipped);
        for (has, expected) in
            [(95, Some("said")), (40, Some("recorded")), (30, Some("said")), (0, None)]
        {
            assert_eq!(position(&had_some, has).as_deref(), expected, "{has}");
        }
        assert_eq!(position(&shard(at(90, 0, "recorded"), skipped), 0).unwrap(), "recorded");
    }

    #[test]
    fn a_sink_that_lacks_rows_gets_all() {
        let with = |joined| position(&shard(at(90, 90, "recorded"), joined), 95);
        assert_eq!(with(Joined { lacks: true, ..Joined::default() }), None);
        assert_eq!(with(Joined { round: 1, until: 96, ..Joined::default() }), None);
        assert_eq!(with(Joined { round: 1, until: 95, ..Joined::default() }).unwrap(), "said");
    }
}
