//! After a restore, brings the log to the position of the next sinks that are ahead of it, and no further.
//! They get all changes that follow, and so none twice (adr/0027). The next reader continues from there.

use std::sync::Arc;

use bytes::Bytes;
use tidegate_connectors::error::Result;
use tidegate_connectors::sources::{ChangeStream, Source};
use tidegate_connectors::transform::Transforms;
use tidegate_proto::v1::{Shard, SinksReached, command};

use super::Reader;
use crate::roles::exports::Job;
use crate::roles::role::under;

pub(super) struct Goal {
    source: Arc<dyn Source>,
    transforms: Arc<Transforms>,
    /// As it is recorded, and as the source has it.
    sealed: Bytes,
    position: Bytes,
}

impl Goal {
    pub(super) fn of(job: &Job, shard: &Shard) -> Result<Option<Self>> {
        let Some(next) = shard.ahead.first() else { return Ok(None) };
        let (source, transforms) = (Arc::clone(&job.source), Arc::clone(&job.transforms));
        let position = transforms.unseal(&next.position)?;
        Ok(Some(Self { source, transforms, sealed: next.position.clone(), position }))
    }

    pub(super) fn limit(&self, stream: &mut dyn ChangeStream) -> Result<()> {
        stream.end_at(&self.position)
    }
}

impl Reader {
    /// Also true if the stream has moved to where it cannot be compared: a change twice is better than none.
    pub(super) fn is_at_goal(&self) -> bool {
        self.goal.as_ref().is_some_and(|Goal { source, transforms, position, .. }| {
            let now = transforms.unseal(&self.merge.progress().stream).ok();
            now.and_then(|now| source.has_reached(&now, position)) != Some(false)
        })
    }

    /// Records that those sinks continue at the end of the log, once that is captured.
    pub(super) async fn admit_sinks(&self) -> Result<()> {
        let Some(goal) = &self.goal else { return Ok(()) };
        let (control, id, last) = (&self.context.control, self.log.shard(), self.merge.last().0);
        let captured = control.until(|state| {
            let shard = under(state, id, self.epoch).map(|it| it.last_captured() >= last);
            shard.map(|is_captured| is_captured.then_some(())).transpose()
        });
        captured.await??;
        let (epoch, position) = (self.epoch.0, goal.sealed.clone());
        let reached = SinksReached { shard: Some(id), epoch, position, sequence: last };
        control.insist(command::Kind::SinksReached(reached)).await.map(drop)
    }
}
