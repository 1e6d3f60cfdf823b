//! Where a writer begins, and how it gets its first batches.

use std::time::Duration;

use tidegate_connectors::delivery::Added;
use tidegate_connectors::error::{Error, ErrorKind, Result};
use tidegate_connectors::sinks::Committed;
use tidegate_proto::v1::{Checkpoint, Gap, GapKind, Progress, Shard, ShardId};
use tidegate_proto::{Epoch, Sequence};
use tidegate_raft_store::absorb;

use crate::log::exchange::Fetch;
use crate::roles::Context;
use crate::roles::role::under;

/// How often to ask again for changes that are reported as no longer retained, before believing it.
const GONE_MAX: u32 = 60;
/// How long to wait before asking again for a shard that has no owner yet.
const OWNER_WAIT: Duration = Duration::from_millis(50);

/// Where a writer starts, and what it reports to the cluster about that.
#[derive(Debug)]
pub(crate) struct Start {
    pub(crate) sequence: Sequence,
    pub(crate) progress: Progress,
    pub(crate) report: Added,
}

/// Starts from what the sink reports or from what the cluster recorded, whichever is further.
pub(crate) fn start(shard: &Shard, recorded: &Checkpoint, committed: Option<&Committed>) -> Start {
    let at_recorded = Sequence(recorded.sequence);
    let ahead = committed.filter(|committed| committed.sequence > at_recorded);
    if let Some(committed) = ahead {
        let records = committed.records.saturating_sub(recorded.records);
        return Start {
            sequence: committed.sequence,
            progress: committed.progress.clone(),
            report: Added { progress: committed.progress.clone(), records, ..Added::default() },
        };
    }
    let mut progress = shard.anchor.clone().unwrap_or_default();
    absorb(&mut progress, &recorded.progress.clone().unwrap_or_default());
    Start { sequence: at_recorded, progress, report: Added::default() }
}

/// Skips ranges that were lost with their spools, as they come again under new sequences: only
/// those that `owner` found lost, or without an owner, those of earlier owners too.
fn skip_lost<'a>(
    gaps: impl Iterator<Item = &'a Gap>,
    owner: Option<Epoch>,
    after: Sequence,
) -> Sequence {
    let lost = gaps.filter(|gap| {
        gap.kind() == GapKind::SpoolLost
            && owner.is_none_or(|epoch| gap.epoch == epoch.0)
            && (gap.after..gap.upto).contains(&after.0)
    });
    lost.map(|gap| Sequence(gap.upto)).max().unwrap_or(after)
}

/// Where a writer asks for batches, from one try to the next. Does no I/O.
///
/// The start moves if the shard's owner finds meanwhile that its spool is lost, or if the spool of
/// an earlier owner was lost before this sink had what came again.
#[derive(Debug)]
pub(crate) struct Aim {
    epoch: Epoch,
    after: Sequence,
    patience: u32,
}

impl Aim {
    /// For a writer under `epoch` whose sink has everything up to `after`.
    pub(crate) fn new(epoch: Epoch, after: Sequence) -> Self {
        Self { epoch, after, patience: GONE_MAX }
    }

    /// The sequence after which the first try begins.
    pub(crate) fn begin<'a>(&mut self, gaps: impl Iterator<Item = &'a Gap>) -> Sequence {
        self.after = skip_lost(gaps, Some(self.epoch), self.after);
        self.after
    }

    /// The sequence after which to ask now.
    pub(crate) fn from<'a>(&self, gaps: impl Iterator<Item = &'a Gap>) -> Sequence {
        skip_lost(gaps, Some(self.epoch), self.after)
    }

    /// Notes that asking for what follows `from` failed with this kind of error. True to ask again.
    pub(crate) fn missed<'a>(
        &mut self,
        kind: ErrorKind,
        from: Sequence,
        gaps: impl Iterator<Item = &'a Gap> + Clone,
    ) -> bool {
        let lost = skip_lost(gaps.clone(), Some(self.epoch), from) > from;
        let behind = skip_lost(gaps, None, from);
        if kind == ErrorKind::Gone && behind > from {
            // The present log begins after the loss.
            self.after = behind;
        } else if kind == ErrorKind::Gone && !lost && self.patience > 0 {
            // The record of a loss may reach this node later than the new log.
            self.patience -= 1;
        } else if kind != ErrorKind::Unavailable && !lost {
            return false;
        }
        true
    }
}

/// Asks for the shard until it has an owner.
pub(super) async fn open_fetch(
    context: &Context,
    id: ShardId,
    mut aim: Aim,
) -> Result<Box<dyn Fetch>> {
    loop {
        let from = context.control.read(|state| aim.from(state.gaps_of(id)));
        let error = match context.exchange.fetch(id, from).await {
            Ok(fetch) => return Ok(fetch),
            Err(error) => error,
        };
        let gaps: Vec<_> = context.control.read(|state| state.gaps_of(id).cloned().collect());
        let shard = context.control.read(|state| under(state, id, aim.epoch))?;
        if !aim.missed(error.kind(), from, gaps.iter()) {
            return Err(unless_loss_unknown(error, &shard, &gaps));
        }
        tokio::time::sleep(OWNER_WAIT).await;
    }
}

/// Turns `Gone` into `Unavailable` if the owner has replaced its log after a loss that this node
/// does not know yet, because it lags.
fn unless_loss_unknown(error: Error, shard: &Shard, gaps: &[Gap]) -> Error {
    let is_loss = |gap: &Gap| gap.kind() == GapKind::SpoolLost && gap.epoch == shard.epoch;
    // A node that knows what the owner captured also knows the loss before that.
    let lags = shard.captured.as_ref().is_none_or(|captured| captured.epoch < shard.epoch);
    let is_unknown = lags && shard.anew == shard.epoch && !gaps.iter().any(is_loss);
    if error.kind() != ErrorKind::Gone || !is_unknown {
        return error;
    }
    let what = "the shard's log was replaced after a loss that this node does not know yet";
    Error::new(ErrorKind::Unavailable, what).because(error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_writer_that_is_before_or_inside_a_lost_range_skips_it() {
        let gap = |epoch, after, upto| Gap {
            kind: GapKind::SpoolLost.into(),
            epoch,
            after,
            upto,
            ..Gap::default()
        };
        let elsewhere = Gap { kind: GapKind::Trimmed.into(), ..gap(3, 0, 900) };
        let gaps = [gap(2, 5, 10), gap(3, 5, 15), elsewhere];
        let skip = |owner, after| skip_lost(gaps.iter(), owner, Sequence(after)).0;
        assert_eq!(skip(Some(Epoch(2)), 5), 10);
        assert_eq!(skip(Some(Epoch(3)), 7), 15);
        assert_eq!(skip(Some(Epoch(4)), 7), 7, "this owner lost nothing");
        assert_eq!(skip(None, 7), 15, "any owner's loss");
        for outside in [4, 15, 16] {
            assert_eq!(skip(None, outside), outside, "not in a lost range");
        }
    }
}
