//! The `Rewinds` service.

mod point; // where a rewind goes back to

use std::collections::BTreeMap;
use std::time::Duration;

use tidegate_connectors::error::Result;
use tidegate_connectors::sinks::TargetKind;
use tidegate_proto::v1::rewinds_server::Rewinds;
use tidegate_proto::v1::{
    CancelRewindRequest, Export, GetRewindRequest, Rewind, RewindCancel, RewindStart, RewindStatus,
    Shard, SinkRewind, StartRewindRequest, command,
};
use tidegate_raft_store::State;
use tonic::{Request, Response, Status, async_trait};

use self::point::Point;
use crate::api::admin::names;
use crate::api::admin::propose::{act, applied, open};
use crate::cluster::status;
use crate::roles::Context;
use crate::roles::exports::Job;
use crate::verify::schedule;

type Answer<T> = Result<Response<T>, Status>;

#[derive(Clone, Debug)]
pub(crate) struct RewindsService(pub(crate) Context);

#[async_trait]
impl Rewinds for RewindsService {
    async fn start_rewind(&self, request: Request<StartRewindRequest>) -> Answer<RewindStatus> {
        let ((actor, request), control) = (open(request), &self.0.control);
        let StartRewindRequest { export, to, sinks, scope, changes_per_second } = request;
        let (export, shards, point) = control.read(|state| {
            let export = names::export(state, &export)?;
            let shards = Vec::from_iter(state.shards_of(export.id).cloned());
            Ok::<_, Status>((export.clone(), shards, Point::parse(state, export, &to)?))
        })?;
        let job = self.0.exports.job(export.id).await.map_err(|error| status(&error))?;
        let number = export.rewind.as_ref().map_or(0, |it| it.number) + 1;
        let upto = shards.iter().map(Shard::last_captured).collect();
        let (scope, to) = (names::scope(scope)?, to.trim().to_owned());
        let rewind = Rewind {
            number,
            to,
            scope,
            upto,
            changes_per_second,
            ..for_sinks(&job, &export, &sinks)?
        };
        let (mut after, mut clipped) = (Vec::new(), BTreeMap::new());
        let kept = Duration::from_hours(job.spec.retention.hours.into());
        for shard in &shards {
            let found =
                point.find(&self.0.exchange, shard, kept).await.map_err(|error| status(&error))?;
            clipped.extend(found.oldest_ms.map(|ms| (shard.name().to_owned(), ms)));
            after.push(found.after);
        }
        let node =
            control.read(|state| schedule::place(state, &export)).unwrap_or(control.node().0);
        let rewind = Some(Rewind { after, ..rewind }.into());
        act(
            control,
            actor,
            command::Kind::RewindStart(RewindStart { export_id: export.id, rewind, node }),
        )
        .await?;
        let now = self.once(export.id, |it| it.number >= number).await?;
        Ok(Response::new(RewindStatus { clipped, ..now }))
    }

    async fn get_rewind(&self, request: Request<GetRewindRequest>) -> Answer<RewindStatus> {
        let name = request.into_inner().export;
        self.0
            .control
            .read(|state| Ok(Response::new(status_of(state, names::export(state, &name)?))))
    }

    async fn cancel_rewind(&self, request: Request<CancelRewindRequest>) -> Answer<RewindStatus> {
        let ((actor, request), control) = (open(request), &self.0.control);
        let cancel = control.read(|state| {
            let export = names::export(state, &request.export)?;
            let none =
                || Status::not_found(format!("export \"{}\" is not being rewound", export.name));
            let number = state.rewinding(export.id).ok_or_else(none)?.number;
            Ok::<_, Status>(RewindCancel { export_id: export.id, number })
        })?;
        act(control, actor, command::Kind::RewindCancel(cancel)).await?;
        let is_over = |state: &State| {
            state.rewinding(cancel.export_id).is_none_or(|it| it.number > cancel.number)
        };
        applied(control, |state| is_over(state).then_some(())).await?;
        self.once(cancel.export_id, |_| true).await.map(Response::new)
    }
}

impl RewindsService {
    async fn once(
        &self,
        export_id: u64,
        is_so: impl Fn(&Rewind) -> bool + Sync,
    ) -> Result<RewindStatus, Status> {
        let find = |state: &State| {
            let export =
                state.export(export_id).filter(|it| it.rewind.as_ref().is_some_and(&is_so))?;
            Some(status_of(state, export))
        };
        applied(&self.0.control, find).await
    }
}

/// A rewind with only its sinks: those that are `named`, or else all that can be rewound.
fn for_sinks(job: &Job, export: &Export, named: &[String]) -> Result<Rewind, Status> {
    names::sinks(export, named)?;
    let mut rewind = Rewind::default();
    let all = export.sinks.iter().map(|it| &it.name);
    for sink in all.filter(|it| named.is_empty() || named.contains(it)) {
        match job.sink(sink).map_err(|error| status(&error))?.settings().target_kind() {
            TargetKind::Table => rewind.tables.push(sink.clone()),
            TargetKind::Topic => rewind.topics.push(sink.clone()),
            TargetKind::History => rewind.histories.push(sink.clone()),
            TargetKind::Archive if named.is_empty() => {}
            TargetKind::Archive => {
                return Err(Status::invalid_argument(format!(
                    "sink \"{sink}\" is a lake, whose files never change; to write it again, give it \
                     another `path`"
                )));
            }
        }
    }
    if rewind == Rewind::default() {
        return Err(Status::invalid_argument(format!(
            "export \"{}\" has no sink to rewind",
            export.name
        )));
    }
    Ok(rewind)
}

fn status_of(state: &State, export: &Export) -> RewindStatus {
    let Some(rewind) = &export.rewind else { return RewindStatus::default() };
    let stays = |sink: &&String| export.sinks.iter().any(|it| it.name == **sink);
    let sinks = rewind.appended_for().chain(&rewind.histories).filter(stays);
    RewindStatus {
        sinks: sinks
            .map(|sink| (sink.clone(), sink_status(state, export.id, rewind, sink)))
            .collect(),
        rewind: Some(rewind.clone().without_keys()),
        clipped: BTreeMap::new(),
    }
}

fn sink_status(state: &State, export_id: u64, rewind: &Rewind, sink: &String) -> SinkRewind {
    let is_filled = rewind.histories.contains(sink) && state.is_refilling(export_id);
    let failure = rewind.failures.get(sink).cloned().unwrap_or_default();
    let mut all = SinkRewind { changes: 0, done: !is_filled, failure };
    for shard in state.shards_of(export_id) {
        let progress = rewind.progress(shard).cloned().unwrap_or_default();
        let has_all =
            progress.last.get(sink).is_none_or(|last| shard.last_delivered(sink) >= *last);
        let is_done = has_all && rewind.remaining(shard).all(|it| it != sink);
        let obstacle =
            shard.sink_failures.get(sink).or(Some(&shard.failure).filter(|it| !it.is_empty()));
        if let Some(why) = obstacle.filter(|_| !is_done) {
            all.failure = format!("shard {} waits for an operator: {why}", shard.name());
        } else if progress.lost {
            all.failure =
                format!("the spool of shard {} no longer had all the changes", shard.name());
        }
        all.changes += progress.changes.get(sink).copied().unwrap_or(0);
        all.done &= is_done;
    }
    all
}
