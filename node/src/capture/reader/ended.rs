//! A shard that is captured to its end: its source is no longer read, but its log is kept.
//!
//! Sinks that are behind need it, and so do feeds that start from the earliest change, before
//! anything from the shard's children. So its copies are managed like any others, even by a reader
//! that takes over much later: a copy that was away must be added again, or it would be missing
//! when the next node fails.

use tidegate_connectors::error::Result;
use tidegate_connectors::sources::Read;
use tidegate_proto::BatchBuilder;
use tidegate_proto::v1::{Gap, GapKind, Shard, ShardId};
use tidegate_raft_store::State;
use tokio::sync::watch;

use super::Reader;
use crate::capture::gaps::losses::record;
use crate::capture::gaps::mark::mark;
use crate::capture::gaps::policy::policy;
use crate::capture::merge::Merge;
use crate::capture::restart::unmarked_loss;
use crate::capture::snapshot::chunks::{ChunkLimits, Chunks};
use crate::clock;
use crate::roles::Context;
use crate::roles::exports::Job;

/// Ends a shard that is being split. Once that is recorded, its children continue from there.
///
/// If all copies of its log are lost before every sink had it, the missing part is not read again
/// here: sinks that had it may have its children's changes by now, and would go back in time. It
/// becomes a gap of the children, whose rows are read again if the export's file says so.
pub(crate) async fn end(
    context: &Context,
    job: &Job,
    shard: &Shard,
    merge: &mut Merge,
) -> Result<()> {
    if shard.has_ended() && !merge.progress().ended {
        let policy = policy(job.spec.snapshot.on_gap(), job.source.traits().rows);
        let lost = shard.last_captured();
        let name = shard.spec.as_ref().map_or("", |spec| spec.name.as_str());
        let detail = format!(
            "all copies of the spool of {name}, from which this shard was split, are lost, and \
             not every sink had it up to sequence {lost}"
        );
        for (id, epoch, last) in context.control.read(|state| heirs(state, shard)) {
            let gap = Gap {
                shard: Some(id),
                epoch,
                kind: GapKind::Trimmed.into(),
                detail: detail.clone(),
                at_ms: clock::now_ms(),
                after: last,
                upto: last,
                ..Gap::default()
            };
            record(&context.control, gap, policy).await?;
        }
        merge.cancel(merge.progress().round)?;
    }
    merge.end()
}

/// The shards that continue where `shard`, or a child of it, was split: each with its epoch and the
/// last sequence that was captured of it.
fn heirs(state: &State, shard: &Shard) -> Vec<(ShardId, u64, u64)> {
    let export = shard.id.unwrap_or_default().export_id;
    let (mut ended, mut heirs) = (vec![shard], Vec::new());
    while let Some(name) = ended.pop().and_then(|it| it.spec.as_ref()).map(|spec| &spec.name) {
        let is_child =
            |it: &&Shard| it.spec.as_ref().is_some_and(|spec| spec.parents.contains(name));
        for child in state.shards_of(export).filter(is_child) {
            if child.has_ended() {
                ended.push(child);
            } else {
                let last = child.last_captured();
                heirs.push((child.id.unwrap_or_default(), child.epoch, last));
            }
        }
    }
    heirs
}

impl Reader {
    /// Captures the shard to its end, and then keeps its log until stopped. Without `limits`, it reads no
    /// rows.
    pub(crate) async fn read(
        &mut self,
        job: &Job,
        shard: &Shard,
        limits: Option<ChunkLimits>,
        stop: &mut watch::Receiver<bool>,
    ) -> Result<()> {
        // The source may have forgotten a stream that ended long ago.
        if !self.captured_to_the_end() && !self.is_at_goal() {
            let mut stream = self.open(job, &shard.spec.clone().unwrap_or_default()).await?;
            let chunks = limits.map(|it| Chunks::start(job, shard, self.merge.progress(), it));
            self.capture(&mut *stream, chunks, stop).await?;
        }
        if self.is_at_goal() {
            self.finish(&mut self.log.safe()).await;
            tokio::select! {
                admitted = self.admit_sinks() => admitted?,
                _ = stop.wait_for(|stop| *stop) => {}
            }
            // Its copies are kept until the next reader starts.
            drop(stop.wait_for(|stop| *stop).await);
        } else if self.captured_to_the_end() {
            self.mark_loss()?;
            self.finish(&mut self.log.safe()).await;
            self.replay_until(stop).await?;
        }
        Ok(())
    }

    /// Dead letters can still be replayed.
    async fn replay_until(&mut self, stop: &mut watch::Receiver<bool>) -> Result<()> {
        let mut topology = self.context.control.topology();
        loop {
            self.letters.step(&mut self.merge)?;
            tokio::select! {
                // Also ends when the sender is dropped.
                _ = stop.wait_for(|stop| *stop) => return Ok(()),
                Ok(()) = topology.changed() => {}
            }
        }
    }

    /// Whether no more changes and no more rows will come.
    pub(crate) fn captured_to_the_end(&self) -> bool {
        self.merge.progress().ended && !self.merge.in_snapshot()
    }

    /// A new log reports the loss before it in its first batch, but after the end of a shard there
    /// is none. Sinks, feeds and the shard's children would wait forever for what counts as
    /// captured. So the mark of the loss becomes that batch.
    fn mark_loss(&mut self) -> Result<()> {
        let (id, next) = (self.log.shard(), self.log.next());
        let lost = self.context.control.read(|state| {
            let lost = unmarked_loss(state.gaps_of(id), next)?;
            let mut gaps = state.gaps_of(id).filter(|gap| gap.kind() == GapKind::SpoolLost);
            gaps.find(|gap| gap.upto == lost.upto).cloned()
        });
        let Some(gap) = lost else { return Ok(()) };
        let mut out = BatchBuilder::default();
        mark(&mut out, std::slice::from_ref(&gap))?;
        self.merge.take_stream(&out, Read::default(), vec![gap.number])
    }
}
