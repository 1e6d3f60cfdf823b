//! Moves a shard's stream to another position, step by step.

use std::time::Duration;

use bytes::Bytes;
use tidegate_connectors::error::{Error, ErrorKind};
use tidegate_connectors::sources::{Rows, Source};
use tidegate_proto::BatchBuilder;
use tidegate_proto::v1::{SetPosition, SetPositionRequest, Shard, ShardId, ShardSpec, command};
use tidegate_raft_store::State;
use tokio::time::Instant;
use tonic::Status;

use crate::api::admin::gaps::REASON_BYTES_MAX;
use crate::api::admin::snapshots::check_rereads;
use crate::api::admin::steps::{Steps, until};
use crate::api::admin::{names, plan};
use crate::cluster::{Control, status};

/// The longest position, in bytes: that of a table with tens of thousands of shards.
const POSITION_BYTES_MAX: usize = 1 << 20;
/// How long to read from a position before the source counts as silent, and how long each read
/// waits.
const LISTEN_MAX: Duration = Duration::from_secs(2);
const READ_WAIT: Duration = Duration::from_millis(200);

/// A request with its names looked up.
#[derive(Debug)]
pub(super) struct PositionChange {
    id: ShardId,
    epoch: u64,
    spec: ShardSpec,
    /// The gap that records the previous position.
    replaces: u64,
    /// The export's file.
    file: String,
    request: SetPositionRequest,
}

/// Looks up the names in a request, and refuses invalid ones.
pub(super) fn resolve(
    state: &State,
    request: SetPositionRequest,
) -> Result<PositionChange, Status> {
    let bounds = [
        ("a reason", request.reason.len(), REASON_BYTES_MAX),
        ("a position", request.position.len(), POSITION_BYTES_MAX),
    ];
    for (what, bytes, most) in bounds {
        if bytes > most {
            let why = format!("{what} has at most {most} bytes; this one has {bytes}");
            return Err(Status::invalid_argument(why));
        }
    }
    if request.reason.is_empty() {
        return Err(Status::invalid_argument("a reason is missing; it is kept with the gap"));
    }
    let export = names::export(state, &request.export)?;
    let shard = names::shard(state, export, &request.shard)?;
    Ok(PositionChange {
        id: shard.id.unwrap_or_default(),
        epoch: shard.epoch,
        spec: shard.spec.clone().unwrap_or_default(),
        replaces: shard.position_set,
        file: export.spec.clone(),
        request,
    })
}

/// Sets the position and reports each step.
pub(super) async fn carry_out(
    control: &Control,
    change: PositionChange,
    steps: &Steps,
) -> Result<(), Status> {
    let PositionChange { id, epoch, spec, replaces, file, request } = change;
    let SetPositionRequest { export, position, reason, resnapshot, .. } = request;
    if resnapshot {
        check_rereads(control, &export).await?;
    }
    let source = plan::source(&file).await.map_err(|error| status(&error))?;
    let position = match position.is_empty() {
        true => source.anchor(&spec).await.map_err(|error| status(&error))?.position,
        false => checked(&*source, &spec, position).await?,
    };
    steps.report("the source can continue from there", epoch).await;
    let (repair, awaits) = match (resnapshot, source.traits().rows) {
        (true, _) => ("", ""),
        (false, Rows::Chunked) => ("none was requested when the position was set", ""),
        (false, Rows::Streamed) => ("", "everything was read again and compared"),
    };
    let (repair, awaits) = (repair.to_owned(), awaits.to_owned());
    let command = SetPosition { shard: Some(id), replaces, position, reason, repair, awaits };
    steps.propose(control, command::Kind::SetPosition(command)).await?;
    let set = until(control, id, |shard| shard.position_set > replaces).await?;
    let number = set.position_set;
    steps.report(format!("recorded as gap {number}"), set.epoch).await;
    let moved = until(control, id, |shard| position_applied(shard) >= number).await?;
    let sequence = moved.last_captured();
    steps.report(format!("captured from there to sequence {sequence}"), moved.epoch).await;
    if resnapshot {
        let step = format!("snapshot {} reads all rows again meanwhile", moved.round);
        steps.report(step, moved.epoch).await;
    }
    Ok(())
}

/// The gap of the last position that was set and that the stream has moved to.
fn position_applied(shard: &Shard) -> u64 {
    let progress = shard.captured.as_ref().and_then(|at| at.progress.as_ref());
    progress.map_or(0, |it| it.position_set)
}

/// Returns the position if the source still has everything after it.
async fn checked(source: &dyn Source, spec: &ShardSpec, position: Bytes) -> Result<Bytes, Status> {
    let traits = source.traits();
    if traits.rows == Rows::Streamed {
        let kind = traits.kind;
        return Err(Status::failed_precondition(format!(
            "what {kind} sends depends on what was captured before, so it cannot start at another \
             position; to have everything read again and compared, say `now`"
        )));
    }
    let mut stream = source.stream(spec, &position).await.map_err(|error| cannot_start(&error))?;
    let mut out = BatchBuilder::default();
    let silent = Instant::now() + LISTEN_MAX;
    while out.is_empty() && Instant::now() < silent {
        let read =
            stream.read(&mut out, 1, READ_WAIT).await.map_err(|error| cannot_start(&error))?;
        if let Some(loss) = read.losses.first() {
            return Err(Status::failed_precondition(format!(
                "the source cannot continue from there: {}; say `now`, with --resnapshot to read \
                 all rows again",
                loss.detail
            )));
        }
        if read.ended {
            break;
        }
    }
    Ok(position)
}

/// Why no stream can start at a position.
fn cannot_start(error: &Error) -> Status {
    if error.kind() == ErrorKind::Corrupt {
        // The position comes from an operator, not from storage.
        let why = "this is no position of this source; see `tidegate position show`";
        return Status::invalid_argument(why);
    }
    status(error)
}
