//! Where a new reader continues: at the end of its own log, or from the delivered checkpoints.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tidegate_connectors::delivery::Added;
use tidegate_connectors::error::Result;
use tidegate_proto::v1::{Checkpoint, Gap, GapKind, GapPolicy, Progress, Rewound, Shard};
use tidegate_proto::{Epoch, NodeId, Sequence};
use tidegate_raft_store::absorb;

use crate::capture::gaps::losses::record;
use crate::capture::stamps::{follow_log, follow_parents};
use crate::clock;
use crate::log::spool::{AHEAD_MAX, ShardLog};
use crate::roles::Context;
use crate::roles::role::under;

/// Bytes of batches read at once.
const READ_BYTES_MAX: usize = 4 << 20;

/// A log to append to, and what its first batch must say.
#[derive(Debug)]
pub(crate) struct Restart {
    pub(crate) log: Arc<ShardLog>,
    /// Set when the last copy of the spool was lost.
    pub(crate) rewound: Option<Rewound>,
    /// What of the log is not recorded as captured, with the shard's whole progress.
    pub(crate) unrecorded: Added,
}

/// Opens the log of an anchored shard for the owner of `epoch`.
///
/// If this node was in sync, its log has everything that anybody has seen, and the reader continues
/// at its end. Otherwise all copies are lost: the shard is read again from the least that any sink
/// has, under new sequences, and a gap records that.
pub(crate) async fn restart(context: &Context, shard: &Shard, epoch: Epoch) -> Result<Restart> {
    let id = shard.id.unwrap_or_default();
    let captured = shard.captured.clone().unwrap_or_default();
    let me = context.control.node();
    let others: BTreeSet<NodeId> = shard.in_sync.iter().map(|node| NodeId(*node)).collect();
    let others: BTreeSet<NodeId> = others.into_iter().filter(|node| *node != me).collect();
    // Taken first, as the previous reader may still append: that is not part of what is read here.
    let existing = context.spool.log(id).map(|log| (log.next(), log));
    if let Some((next, log)) = existing
        && continues_log(shard, next, log.made())
    {
        let known = context.control.read(|state| {
            under(state, id, epoch).map(|_| recorded(state.gaps_of(id), &captured))
        })?;
        let mut unrecorded = unrecorded(&log, &known)?;
        // The report of this owner's last mark may still be on its way.
        let tail = log.tail();
        if let Some(mark) = tail.progress.cut.filter(|_| log.owned_under(epoch)) {
            unrecorded.progress.cut = Some(mark);
        }
        log.take_over(epoch, (next, unrecorded.progress.clone()), others)?;
        log.set_stable(Sequence(captured.sequence));
        follow_log(&context.clock, &log);
        let rewound = context.control.read(|state| unmarked_loss(state.gaps_of(id), next));
        return Ok(Restart { log, rewound, unrecorded });
    }
    let from = match is_fresh(shard, &captured) {
        true => {
            follow_parents(context, shard).await;
            captured.clone()
        }
        false => least_delivered(context, shard, epoch, &captured).await?,
    };
    let (last, rewound) = new_log_start(shard, &captured, from.sequence);
    let progress = from.progress.unwrap_or_default();
    if let Some(lost) = rewound {
        let Rewound { after, upto } = lost;
        tracing::warn!(after, upto, "all copies of the spool are lost; reading again");
        let gap = record_of(shard, epoch, lost, &progress);
        record(&context.control, gap, GapPolicy::Unspecified).await?;
    }
    let log = context.spool.begin(id, epoch, last.next(), progress.clone())?;
    log.take_over(epoch, (last.next(), progress.clone()), others)?;
    // A restore has recorded its loss already.
    let rewound = rewound
        .or_else(|| context.control.read(|state| unmarked_loss(state.gaps_of(id), last.next())));
    Ok(Restart { log, rewound, unrecorded: Added { progress, ..Added::default() } })
}

/// Whether the owner can continue at the end of its log, which ends before `next` and was begun
/// under the epoch `made`: then the log has everything that anybody has seen. A log from before all
/// copies were lost does not, even if it is longer than what was captured. This also holds for
/// later owners, if the one that was to start a new log never did.
pub(crate) fn continues_log(shard: &Shard, next: Sequence, made: Epoch) -> bool {
    let captured = shard.last_captured();
    next > Sequence(captured) && made >= Epoch(shard.anew)
}

/// Whether nobody can have seen anything of the shard's log.
pub(crate) fn is_fresh(shard: &Shard, captured: &Checkpoint) -> bool {
    captured.sequence == shard.restored && !shard.copied
}

/// The sequence after which a new log begins if the shard is read again from `from`, and the range
/// that is lost.
pub(crate) fn new_log_start(
    shard: &Shard,
    captured: &Checkpoint,
    from: u64,
) -> (Sequence, Option<Rewound>) {
    // What other copies had may have been seen before it was recorded.
    let ahead = if shard.copied { AHEAD_MAX } else { 0 };
    let last = captured.sequence.max(from) + ahead;
    (Sequence(last), (from < last).then_some(Rewound { after: from, upto: last }))
}

/// The latest record about a log: what was captured of it or, if it was replaced since, where the
/// new one begins.
pub(crate) fn recorded<'a>(
    gaps: impl Iterator<Item = &'a Gap>,
    captured: &Checkpoint,
) -> Checkpoint {
    let lost = gaps.filter(|gap| gap.kind() == GapKind::SpoolLost).last();
    match lost {
        Some(gap) if gap.epoch > captured.epoch => Checkpoint {
            sequence: gap.upto,
            progress: gap.progress.clone(),
            epoch: gap.epoch,
            ..Checkpoint::default()
        },
        _ => captured.clone(),
    }
}

/// What a log has beyond `captured`: the size of those batches, and how far they bring the shard in
/// its source.
pub(crate) fn unrecorded(log: &ShardLog, captured: &Checkpoint) -> Result<Added> {
    let progress = captured.progress.clone().unwrap_or_default();
    let mut sum = Added { progress, ..Added::default() };
    let mut after = Sequence(captured.sequence);
    loop {
        let frames = log.read_appended(after, READ_BYTES_MAX)?;
        let Some(last) = frames.last() else { return Ok(sum) };
        for frame in frames.iter().filter(|frame| frame.first() > after) {
            let batch = frame.decode()?;
            absorb(&mut sum.progress, &batch.progress.unwrap_or_default());
            sum.records += batch.changes.len() as u64;
            sum.bytes += frame.bytes().len() as u64;
            let newest = batch.changes.iter().map(|change| change.committed_ms).max();
            sum.committed_ms = sum.committed_ms.max(newest.unwrap_or(0));
        }
        after = last.last();
    }
}

/// The checkpoint of the sink that has least, once every sink has reported to the owner of this
/// epoch. Without sinks, what was captured.
async fn least_delivered(
    context: &Context,
    shard: &Shard,
    epoch: Epoch,
    captured: &Checkpoint,
) -> Result<Checkpoint> {
    let id = shard.id.unwrap_or_default();
    let mut changed = context.control.changed();
    let mut reminder = tokio::time::interval(Duration::from_secs(5));
    reminder.tick().await;
    loop {
        changed.borrow_and_update();
        let now = context.control.read(|state| under(state, id, epoch))?;
        if let Some(sinks) = reported_by_all(&now, epoch) {
            let gaps: Vec<_> = context.control.read(|state| state.gaps_of(id).cloned().collect());
            return Ok(restart_point(sinks, &gaps, captured, shard));
        }
        tokio::select! {
            _ = changed.changed() => {}
            _ = reminder.tick() => {
                tracing::info!("waiting for every sink to report what it has");
            }
        }
    }
}

/// What each sink has, once all have reported to the owner of `epoch`. A sink that needs an
/// operator is not waited for: it has at least what is recorded. One that was set aside does not
/// count.
pub(crate) fn reported_by_all(shard: &Shard, epoch: Epoch) -> Option<Vec<Checkpoint>> {
    let has = |sink: &String| {
        let recorded = shard.delivered.get(sink);
        if shard.sink_failures.contains_key(sink) {
            return Some(recorded.cloned().unwrap_or_default());
        }
        recorded.filter(|at| at.epoch == epoch.0).cloned()
    };
    let sinks = shard.writers.keys().filter(|sink| !shard.set_aside.contains_key(*sink));
    sinks.map(has).collect()
}

/// Where to read the shard from for a new log, given what each sink has.
pub(crate) fn restart_point(
    sinks: Vec<Checkpoint>,
    gaps: &[Gap],
    captured: &Checkpoint,
    shard: &Shard,
) -> Checkpoint {
    let alone = sinks.len() == 1;
    let sinks = sinks.into_iter().map(|at| if alone { at } else { before_losses(at, gaps) });
    match sinks.min_by_key(|at| at.sequence) {
        Some(least) if least.sequence != captured.sequence => anchored(least, shard),
        // No undelivered change was lost, so the captured checkpoint holds. It may have moved on
        // since without a change.
        _ => captured.clone(),
    }
}

/// Reduces what a sink has to what can be compared with other sinks.
///
/// ```text
///   lost log       ... 48 49 50 51 52 53
///   read again               \ 54 55 56 ...
/// ```
///
/// A sink at 52 and one at 55 do not have less and more of the same log: the first may have changes
/// and rows that the second will only get again. Both have what came before the loss, 50.
fn before_losses(at: Checkpoint, gaps: &[Gap]) -> Checkpoint {
    let lost = gaps.iter().filter(|gap| {
        gap.kind() == GapKind::SpoolLost && gap.after < at.sequence && at.sequence <= gap.upto
    });
    match lost.min_by_key(|gap| gap.after) {
        Some(gap) => Checkpoint { sequence: gap.after, progress: gap.progress.clone(), ..at },
        None => at,
    }
}

/// The loss that the batch at `next` must mention: an owner began a new log after it, and stopped
/// before its first batch.
pub(crate) fn unmarked_loss<'a>(
    gaps: impl Iterator<Item = &'a Gap>,
    next: Sequence,
) -> Option<Rewound> {
    let lost = |gap: &&Gap| gap.kind() == GapKind::SpoolLost && Sequence(gap.upto).next() == next;
    gaps.filter(lost).last().map(|gap| Rewound { after: gap.after, upto: gap.upto })
}

/// Completes the progress of a sink with the shard's anchor, where a sink without changes begins.
pub(crate) fn anchored(mut at: Checkpoint, shard: &Shard) -> Checkpoint {
    let mut progress = shard.anchor.clone().unwrap_or_default();
    if let Some(delivered) = &at.progress {
        absorb(&mut progress, delivered);
    }
    at.progress = Some(progress);
    at
}

/// The gap that records a lost spool; `progress` is where the shard is read again.
pub(crate) fn record_of(shard: &Shard, epoch: Epoch, lost: Rewound, progress: &Progress) -> Gap {
    Gap {
        shard: shard.id,
        epoch: epoch.0,
        after: lost.after,
        upto: lost.upto,
        kind: GapKind::SpoolLost.into(),
        detail: "all copies of the spool that were in sync are lost".to_owned(),
        at_ms: clock::now_ms(),
        repair: "read again from the delivered checkpoint, under new sequences".to_owned(),
        progress: Some(progress.clone()),
        ..Gap::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sink_that_needs_an_operator_is_not_waited_for() {
        let at = |sequence, epoch| Checkpoint { sequence, epoch, ..Checkpoint::default() };
        let name = |it: &str| it.to_owned();
        let shard = Shard {
            writers: [(name("lake"), 1), (name("pg"), 1), (name("slow"), 1)].into(),
            delivered: [(name("lake"), at(9, 3)), (name("pg"), at(5, 2))].into(),
            set_aside: [(name("slow"), name("much"))].into(),
            ..Shard::default()
        };
        assert_eq!(reported_by_all(&shard, Epoch(3)), None);
        let failed = Shard { sink_failures: [(name("pg"), name("refused"))].into(), ..shard };
        assert_eq!(reported_by_all(&failed, Epoch(3)), Some(vec![at(9, 3), at(5, 2)]));
    }

    #[test]
    fn a_log_from_before_all_copies_were_lost_is_not_continued() {
        let captured = Some(Checkpoint { sequence: 100, ..Checkpoint::default() });
        let shard = Shard { epoch: 3, anew: 2, captured, ..Shard::default() };
        let continues = |last: u64, made| continues_log(&shard, Sequence(last).next(), Epoch(made));
        assert!(
            !continues(105, 1),
            "the owner of epoch 2 never started a new log: 106 may have been seen"
        );
        assert!(continues(105, 2) && continues(100, 3), "started since");
        assert!(!continues(99, 2), "it lacks what was captured");
    }
}
