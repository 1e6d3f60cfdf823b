//! Records history that a source has lost, and how it was repaired.

use std::sync::Arc;
use std::time::Duration;

use tidegate_connectors::error::{Error, ErrorKind, Result};
use tidegate_connectors::sources::{Loss, Rows};
use tidegate_proto::v1::{Gap, GapKind, GapPolicy, Progress, RecordGap, RepairGap, command};
use tidegate_proto::{Epoch, Sequence};

use crate::capture::gaps::policy::policy;
use crate::clock;
use crate::cluster::{Control, done_or_there};
use crate::config::OnGap;
use crate::log::spool::ShardLog;
use crate::roles::exports::Job;

/// How often to try to record a repair while the cluster does not answer.
const TRIES_MAX: u32 = 60;
const RETRY_WAIT: Duration = Duration::from_secs(1);

/// The losses that one reader's source reports, and their repair.
#[derive(Debug)]
pub(crate) struct Losses {
    control: Control,
    log: Arc<ShardLog>,
    epoch: Epoch,
    on_gap: OnGap,
    rows: Rows,
    /// There may be losses that the source is still repairing.
    pending: bool,
    /// Where the log ended when the source had repaired them.
    repaired_at: Option<Sequence>,
}

impl Losses {
    pub(crate) fn new(control: Control, log: Arc<ShardLog>, epoch: Epoch, job: &Job) -> Self {
        let (on_gap, rows) = (job.spec.snapshot.on_gap(), job.source.traits().rows);
        Self { control, log, epoch, on_gap, rows, pending: true, repaired_at: None }
    }

    /// How the source provides rows.
    pub(crate) fn rows(&self) -> Rows {
        self.rows
    }

    /// Records a loss that the source reported, between the end of the log and what comes next.
    /// Returns the gap as it was recorded. If the export's file leaves the decision to an operator,
    /// fails until there is one, so that the source is read no further. `collection` is the only one
    /// that it concerns, or empty.
    pub(crate) async fn record(&mut self, loss: &Loss, collection: String) -> Result<Gap> {
        let (kind, detail) = (loss.kind.as_str_name(), &loss.detail);
        tracing::error!(kind, detail, "the source lost history");
        let last = self.log.last().0;
        let mut gap = Gap {
            shard: Some(self.log.shard()),
            epoch: self.epoch.0,
            kind: loss.kind.into(),
            detail: loss.detail.clone(),
            at_ms: clock::now_ms(),
            after: last,
            upto: last,
            collection,
            ..Gap::default()
        };
        let mut policy = policy(self.on_gap, self.rows);
        if policy == GapPolicy::Resnapshot && !loss.mended.is_empty() {
            policy = GapPolicy::Unspecified;
        }
        if !gap.collection.is_empty() {
            // Another owner would capture these changes again after the round has begun, and its
            // sweep would keep their keys although the collection was dropped.
            _ = self.log.safe().reached(Sequence(last)).await;
        }
        if policy == GapPolicy::Unspecified {
            gap.awaits.clone_from(&loss.mended);
        }
        let known = record(&self.control, gap, policy).await?;
        (self.pending, self.repaired_at) = (true, None);
        match policy == GapPolicy::Pause && !is_decided(&known) {
            true => Err(self.undecided(&known)),
            false => Ok(known),
        }
    }

    fn undecided(&self, gap: &Gap) -> Error {
        let (id, number, detail) = (gap.shard.unwrap_or_default(), gap.number, &gap.detail);
        let name = self.control.read(|state| Some(state.export(id.export_id)?.name.clone()));
        let name = name.unwrap_or_default();
        let again = match self.rows {
            Rows::Chunked => "--resnapshot to read all rows again, or ",
            Rows::Streamed => "",
        };
        Error::new(
            ErrorKind::Config,
            format!(
                "gap {number}: {detail}; the export waits for your decision: run `tidegate gap \
                 repair {name}/{id} {number}` with {again}--accept REASON to continue without \
                 what was lost"
            ),
        )
    }

    /// To be called after each step: once everything that repairs the losses is safe, they are
    /// recorded as repaired. `repairing` is what the stream says, `last` is where the log ends.
    pub(crate) fn record_repairs(&mut self, repairing: bool, last: Sequence, safe: Sequence) {
        if !self.pending {
            return;
        }
        if repairing {
            self.repaired_at = None;
            return;
        }
        if safe < *self.repaired_at.get_or_insert(last) {
            return;
        }
        self.pending = false;
        let shard = self.log.shard();
        let progress = self.log.tail().progress;
        let gaps: Vec<Gap> = self.control.read(|state| state.gaps_of(shard).cloned().collect());
        for command in repairs(&gaps, &progress) {
            tokio::spawn(record_repair(self.control.clone(), command));
        }
    }
}

/// The repairs to record once a log at `progress` matches its source. Skips losses that the log has
/// not reached, and positions that only the next reader applies.
fn repairs(gaps: &[Gap], progress: &Progress) -> Vec<RepairGap> {
    let is_reached = |gap: &&Gap| match gap.kind() {
        GapKind::PositionSet => gap.number <= progress.position_set,
        GapKind::Unspecified
        | GapKind::Trimmed
        | GapKind::Vanished
        | GapKind::Recreated
        | GapKind::SpoolLost
        | GapKind::Reread
        | GapKind::SinkLacks => progress.marked.contains(&gap.number),
    };
    let is_open = |gap: &&Gap| gap.repair.is_empty();
    let repair = |gap: &Gap| {
        // A later loss: not everything could be compared.
        let lacks = |it: &&Gap| {
            it.number > gap.number && it.kind() == GapKind::Trimmed && it.awaits.is_empty()
        };
        let repair = match gaps.iter().filter(is_open).find(lacks) {
            Some(it) => format!("everything was read again; for deletes, see gap {}", it.number),
            None => gap.awaits.clone(),
        };
        RepairGap { shard: gap.shard, number: gap.number, repair, by_source: true }
    };
    let awaiting = gaps.iter().filter(is_open).filter(|gap| !gap.awaits.is_empty());
    awaiting.filter(is_reached).map(repair).collect()
}

/// Records that the source repaired a gap. If this fails, a later reader does it.
async fn record_repair(control: Control, mut command: RepairGap) {
    let number = command.number;
    for _ in 0..TRIES_MAX {
        let kind = command::Kind::RepairGap(command.clone());
        if control.read(|state| state.is_known_to_all(&kind)).is_err() {
            command.by_source = false;
        }
        match control.propose(command::Kind::RepairGap(command.clone())).await {
            // Either recorded, or refused because somebody else has decided.
            Ok(_) => return,
            Err(error) => tracing::warn!(number, error = %error, "gap repair not recorded"),
        }
        tokio::time::sleep(RETRY_WAIT).await;
    }
}

/// Records a gap, and waits until this node has applied that, as its next steps depend on it.
/// Returns the gap as recorded, perhaps by an earlier reader.
pub(crate) async fn record(control: &Control, mut gap: Gap, policy: GapPolicy) -> Result<Gap> {
    let command = |gap: &Gap| {
        command::Kind::RecordGap(RecordGap { gap: Some(gap.clone()), policy: policy.into() })
    };
    let is_new = |gap: &Gap| control.read(|state| state.is_known_to_all(&command(gap)).is_err());
    if is_new(&gap) && gap.kind() == GapKind::Reread {
        gap.set_kind(GapKind::Trimmed);
    }
    if is_new(&gap) {
        // Nodes of an earlier version do not know `awaits`: for them the gap is repaired at once.
        gap.repair = std::mem::take(&mut gap.awaits);
    }
    done_or_there(control.propose(command(&gap)).await?)?;
    let shard = gap.shard.unwrap_or_default();
    control.until(|state| state.gaps_of(shard).find(|it| is_same(it, &gap)).cloned()).await
}

/// Whether `known` is `gap` as it was recorded.
pub(crate) fn is_same(known: &Gap, gap: &Gap) -> bool {
    let same_loss =
        known.kind() != GapKind::SpoolLost || (known.epoch, known.upto) == (gap.epoch, gap.upto);
    same_loss && (known.kind, &known.detail) == (gap.kind, &gap.detail)
}

/// Whether the gap is repaired or accepted, or a snapshot is to repair it.
fn is_decided(gap: &Gap) -> bool {
    !gap.repair.is_empty() || gap.round != 0 || gap.queued
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gap(number: u64, kind: GapKind, awaits: &str) -> Gap {
        Gap { number, kind: kind.into(), awaits: awaits.to_owned(), ..Gap::default() }
    }

    fn repaired(gaps: &[Gap], progress: &Progress) -> Vec<(u64, String)> {
        repairs(gaps, progress).into_iter().map(|it| (it.number, it.repair)).collect()
    }

    #[test]
    fn only_gaps_that_the_log_has_reached_are_repaired() {
        let gaps = [
            gap(1, GapKind::Reread, "compared"),
            gap(2, GapKind::PositionSet, "compared"),
            gap(3, GapKind::Vanished, ""),
            Gap { repair: "accepted".to_owned(), ..gap(4, GapKind::Trimmed, "compared") },
            gap(5, GapKind::Recreated, "compared"),
        ];
        let at = |marked: &[u64], position_set| {
            repaired(
                &gaps,
                &Progress { marked: marked.to_vec(), position_set, ..Progress::default() },
            )
        };
        let read = |number| (number, "compared".to_owned());
        assert_eq!(at(&[], 0), [], "recorded, but not in the log");
        assert_eq!(at(&[3, 4, 5], 0), [read(5)]);
        assert_eq!(at(&[1], 2), [read(1), read(2)]);
        assert_eq!(at(&[1], 1), [read(1)], "the position is not applied yet");
    }

    #[test]
    fn a_repair_says_if_deletes_may_have_been_missed() {
        let partly = gap(2, GapKind::Trimmed, "");
        let gaps = [gap(1, GapKind::Trimmed, "a"), partly, gap(3, GapKind::Trimmed, "c")];
        let progress = Progress { marked: vec![1, 2, 3], ..Progress::default() };
        let [first, third] = &repaired(&gaps, &progress)[..] else { panic!("two are repaired") };
        assert!(first.1.contains("for deletes, see gap 2"), "{first:?}");
        assert_eq!(*third, (3, "c".to_owned()));
    }
}
