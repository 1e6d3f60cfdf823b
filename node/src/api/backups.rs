//! The `Backups` service.

use std::collections::BTreeMap;

use tidegate_connectors::error::{Error, ErrorKind, Result};
use tidegate_proto::v1::backups_server::Backups;
use tidegate_proto::v1::{
    Actor, Backup, ExportRestore, ExportRows, RestoreExportRequest, RestoreStep, TakeBackupRequest,
    command, outcome,
};
use tidegate_raft_store::LEVEL;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, async_trait};

use crate::api::admin::propose::{act, open};
use crate::api::admin::{names, plan};
use crate::clock;
use crate::cluster::{Control, status};
use crate::restore::{self, Prepared};
use crate::roles::exports::Job;

/// Reports of progress that wait for the caller; further ones are dropped.
const STEPS_MAX: usize = 16;

type Answer<T> = Result<Response<T>, Status>;
type Steps = mpsc::Sender<Result<RestoreStep, Status>>;

#[derive(Clone, Debug)]
pub(crate) struct BackupsService(pub(crate) Control);

#[async_trait]
impl Backups for BackupsService {
    type RestoreExportStream = ReceiverStream<Result<RestoreStep, Status>>;

    async fn take_backup(&self, request: Request<TakeBackupRequest>) -> Answer<Backup> {
        let (wanted, control) = (request.into_inner().exports, &self.0);
        // A node that is cut off may not know of a split.
        if !control.lease().held() {
            return Err(Status::unavailable("this node has no contact with a leader"));
        }
        let (cluster_id, taken_ms) = (control.identity().cluster_id.clone(), clock::now_ms());
        control.read(|state| {
            wanted.iter().try_for_each(|name| names::export(state, name).map(drop))?;
            let exports =
                state.exports().filter(|it| wanted.is_empty() || wanted.contains(&it.name));
            let exports = exports.map(|it| state.rows_of(it)).collect();
            let level = state.cluster().map_or(0, |it| it.level);
            Ok(Response::new(Backup { cluster_id, taken_ms, level, exports }))
        })
    }

    async fn restore_export(
        &self,
        request: Request<RestoreExportRequest>,
    ) -> Answer<Self::RestoreExportStream> {
        let ((actor, request), control) = (open(request), self.0.clone());
        let rows = rows(request).map_err(|error| status(&error))?;
        check_free(&control, &rows)?;
        let (steps, answers) = mpsc::channel(STEPS_MAX);
        tokio::spawn(async move {
            tokio::select! {
                last = restore(&control, actor, rows, &steps) => drop(steps.send(last).await),
                () = steps.closed() => {}
            }
        });
        Ok(Response::new(ReceiverStream::new(answers)))
    }
}

/// Those of the backup, changed as the request's file says.
fn rows(RestoreExportRequest { backup, spec }: RestoreExportRequest) -> Result<ExportRows> {
    let refused = |why: &str| Error::new(ErrorKind::Config, why.to_owned());
    let Backup { cluster_id, level, exports, .. } = backup.unwrap_or_default();
    if level > LEVEL {
        return Err(refused("the backup is of a newer version; upgrade the nodes first"));
    }
    let [mut rows] =
        <[_; 1]>::try_from(exports).map_err(|_| refused("restore one export at a time"))?;
    let export = rows.export.get_or_insert_default();
    let put = plan::command(if spec.is_empty() { &export.spec } else { &spec }, 0)?;
    let has_windows = export.windowing.as_ref().is_some_and(|it| it.enabled);
    if (&put.name, &put.source_kind, put.windows)
        != (&export.name, &export.source_kind, has_windows)
    {
        return Err(refused(
            "the file has another name, kind of source or [window] than the export in the backup",
        ));
    }
    let stayed = Vec::from_iter(
        export.sinks.iter().filter(|it| put.sinks.contains(it)).map(|it| it.name.clone()),
    );
    // The shares of shadows change by `apply`, which also fills them.
    let shadows = put.shadows.iter().filter(|(name, _)| stayed.contains(name));
    if !shadows.eq(export.shadows.iter().filter(|(name, _)| stayed.contains(name))) {
        return Err(refused(
            "the file changes a shadow; restore the export first, then apply that",
        ));
    }
    export.origin = export.uid(&cluster_id);
    (export.spec, export.sinks, export.shadows) = (put.spec, put.sinks, put.shadows);
    rows.letters.retain(|it| stayed.contains(&it.sink));
    for shard in &mut rows.shards {
        keep(&mut shard.delivered, &stayed);
        keep(&mut shard.joined, &stayed);
    }
    Ok(rows)
}

fn keep<T>(by_sink: &mut BTreeMap<String, T>, sinks: &[String]) {
    by_sink.retain(|sink, _| sinks.contains(sink));
}

/// Fails before any sink is fenced if the cluster would refuse the export.
fn check_free(control: &Control, rows: &ExportRows) -> Result<(), Status> {
    let name = rows.export.as_ref().map_or("", |it| &it.name);
    control.read(|state| {
        let known = state.is_known_to_all(&command::Kind::ExportRestore(ExportRestore::default()));
        if let Err(Some(outcome::Kind::Refused(refused))) = known.map_err(|it| it.kind) {
            return Err(Status::failed_precondition(refused.reason));
        }
        state.export_named(name).map_or(Ok(()), |_| {
            Err(Status::already_exists(format!(
                "export \"{name}\" exists; a backup is for a cluster that does not have it"
            )))
        })
    })
}

async fn restore(
    control: &Control,
    actor: Actor,
    rows: ExportRows,
    steps: &Steps,
) -> Result<RestoreStep, Status> {
    let count = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
    let step = |asked, shards| RestoreStep {
        asked: count(asked),
        shards: count(shards),
        ..RestoreStep::default()
    };
    let export = rows.export.clone().unwrap_or_default();
    let prepared = async {
        let job = Job::open(export.name, &export.spec, control, 0).await?;
        restore::prepare(&job, rows, |asked, shards| drop(steps.try_send(Ok(step(asked, shards)))))
            .await
    };
    let Prepared { rows, warnings } = prepared.await.map_err(|error| status(&error))?;
    let last = step(rows.shards.len(), rows.shards.len());
    act(control, actor, command::Kind::ExportRestore(ExportRestore { rows: Some(rows.into()) }))
        .await?;
    Ok(RestoreStep { restored: true, warnings: warnings.into_iter().collect(), ..last })
}
