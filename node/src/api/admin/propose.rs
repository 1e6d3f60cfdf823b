//! Proposes what callers ask for. Each command is recorded in the audit trail.

use std::time::Duration;

use tidegate_connectors::error::ErrorKind;
use tidegate_proto::v1::{Actor, Outcome, Refused, RefusedKind, command, outcome};
use tidegate_raft_store::State;
use tokio::time::{Instant, sleep, timeout};
use tonic::{Request, Status};

use crate::access::Caller;
use crate::api::admin::audit::audited;
use crate::cluster::{Control, status};

/// How long a command waits for the cluster to have a leader: longer than an election takes.
const LEADER_WAIT: Duration = Duration::from_secs(5);
const LEADER_RETRY: Duration = Duration::from_millis(100);

/// Takes a request apart: who makes it, and what it asks for.
pub(crate) fn open<T>(request: Request<T>) -> (Actor, T) {
    let actor = request.extensions().get::<Caller>().map(Caller::actor);
    (actor.unwrap_or_default(), request.into_inner())
}

/// Proposes a command, and tries again for [`LEADER_WAIT`] while there is no leader. A refusal
/// becomes the matching gRPC status.
pub(crate) async fn act(
    control: &Control,
    actor: Actor,
    kind: command::Kind,
) -> Result<Option<outcome::Kind>, Status> {
    let kind = control.read(|state| audited(state, actor, kind));
    let until = Instant::now() + LEADER_WAIT;
    let outcome = loop {
        match control.propose(kind.clone()).await {
            Err(error) if error.kind() == ErrorKind::Unavailable && Instant::now() < until => {}
            other => break other.map_err(|error| status(&error))?,
        }
        sleep(LEADER_RETRY).await;
    };
    match outcome.kind {
        Some(outcome::Kind::Refused(refused)) => Err(refusal(&refused)),
        other => Ok(other),
    }
}

/// What `find` returns, once this node has applied the command that makes it return something.
pub(crate) async fn applied<T>(
    control: &Control,
    find: impl Fn(&State) -> Option<T> + Sync,
) -> Result<T, Status> {
    let found = timeout(LEADER_WAIT, control.until(&find)).await;
    found
        .map_err(|_| Status::unknown("this node is behind the others"))?
        .map_err(|error| status(&error))
}

/// As [`act`], for a shard that may have another owner by now, which is an error, too.
pub(super) async fn insist(
    control: &Control,
    actor: Actor,
    kind: command::Kind,
) -> Result<Outcome, Status> {
    let kind = control.read(|state| audited(state, actor, kind));
    control.insist(kind).await.map_err(|error| status(&error))
}

fn refusal(refused: &Refused) -> Status {
    let reason = refused.reason.clone();
    match refused.kind() {
        RefusedKind::NotFound => Status::not_found(reason),
        RefusedKind::Exists => Status::already_exists(reason),
        RefusedKind::Conflict => Status::failed_precondition(reason),
        RefusedKind::Invalid | RefusedKind::Unspecified => Status::invalid_argument(reason),
    }
}
