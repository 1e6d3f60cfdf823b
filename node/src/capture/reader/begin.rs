//! Sets up the merge of a reader that starts.

use std::sync::Arc;

use tidegate_connectors::error::Result;
use tidegate_proto::Epoch;
use tidegate_proto::v1::Shard;

use crate::capture::merge::{Merge, Owner};
use crate::capture::restart::Restart;
use crate::roles::Context;
use crate::roles::exports::Job;

pub(super) fn begin(
    context: &Context,
    job: &Job,
    shard: &Shard,
    restarted: Restart,
    begins: Option<u32>,
) -> Result<Merge> {
    let owner = Owner {
        export: job.name.clone(),
        epoch: Epoch(shard.epoch),
        chunks: shard.chunks,
        scope: shard.scope.clone().unwrap_or_default(),
        begins,
        sweeps: shard.sweeps,
        transform: job.transforms.version().to_owned(),
        lane: shard.lane_sinks(),
    };
    let recorded_ms = shard.captured.as_ref().map_or(0, |at| at.committed_ms);
    let newest_ms = recorded_ms.max(restarted.unrecorded.committed_ms);
    let mut merge = Merge::begin(restarted, owner, Arc::clone(&context.clock))?;
    if job.spec.window().is_some() {
        merge.keep_tally(newest_ms)?;
    }
    Ok(merge)
}
