//! The position that a shard commits before it reads anything.

use bytes::Bytes;
use tidegate_connectors::error::Result;
use tidegate_connectors::sources::Anchor;
use tidegate_proto::Epoch;
use tidegate_proto::v1::{
    Anchor as AnchorCommand, Progress, Shard, ShardId, ShardSpec, SnapshotState, command,
};

use crate::cluster::done_or_there;
use crate::config::SnapshotMode;
use crate::roles::Context;
use crate::roles::exports::Job;
use crate::roles::role::under;

/// The shard with its anchor. Commits one if there is none yet.
pub(super) async fn anchor(
    context: &Context,
    job: &Job,
    id: ShardId,
    epoch: Epoch,
) -> Result<Shard> {
    let shard = context.control.read(|state| under(state, id, epoch))?;
    if shard.anchor.is_some() {
        return Ok(shard);
    }
    let spec = shard.spec.clone().unwrap_or_default();
    let anchor = match parent_end(context, id, &spec) {
        Some(position) => Anchor { position, ..Anchor::default() },
        None => {
            let (shape, anchor) =
                (job.transforms.shape_of(&*job.source).await?, job.source.anchor(&spec).await?);
            Anchor { position: job.transforms.seal(&shape, anchor.position), ..anchor }
        }
    };
    let wanted = !spec.continues && job.spec.snapshot.mode == SnapshotMode::Initial;
    let snapshot = if wanted { SnapshotState::Running } else { SnapshotState::Skipped };
    let progress =
        Progress { stream: anchor.position, snapshot: snapshot.into(), ..Progress::default() };
    let command = AnchorCommand {
        shard: Some(id),
        epoch: epoch.0,
        progress: Some(progress),
        chunks: if wanted { anchor.chunks } else { 0 },
        rows_estimated: anchor.rows_estimated,
    };
    let outcome = context.control.propose(command::Kind::Anchor(command)).await?;
    done_or_there(outcome)?;
    let known = context.control.until(|state| {
        let shard = under(state, id, epoch);
        let waits = shard.as_ref().is_ok_and(|it| it.anchor.is_none());
        (!waits).then_some(shard)
    });
    known.await?
}

/// Where the parent of a shard that was split off ended.
fn parent_end(context: &Context, id: ShardId, spec: &ShardSpec) -> Option<Bytes> {
    let parent = spec.parents.first().filter(|_| spec.continues)?;
    context.control.read(|state| {
        let named = |it: &&Shard| it.spec.as_ref().is_some_and(|spec| spec.name == *parent);
        let parent = state.shards_of(id.export_id).find(named)?;
        Some(parent.captured.as_ref()?.progress.as_ref()?.stream.clone())
    })
}
