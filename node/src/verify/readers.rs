//! Asks the readers of shards, on whichever nodes they are.

use futures::{StreamExt as _, TryStreamExt as _};
use tidegate_connectors::error::{Error, ErrorKind, Result};
use tidegate_connectors::kit::backoff::Backoff;
use tidegate_proto::v1::{AskReaderRequest, Shard, ShardId};
use tidegate_raft_store::State;

use crate::cluster::explain;
use crate::roles::Context;

/// The most readers that are asked at a time.
const ASKED_MAX: usize = 64;
/// How often a request is made, with growing pauses: longer than any failover takes.
const TRIES_MAX: usize = 12;

/// By shard, where its log ends; with `catch_up`, once it has all that the source has committed by now.
pub(crate) async fn ends(context: &Context, shards: &[Shard], catch_up: bool) -> Result<Vec<u64>> {
    let request = |shard: &Shard| AskReaderRequest {
        shard: shard.id,
        catch_up,
        ..AskReaderRequest::default()
    };
    let asked: Vec<_> = shards.iter().map(|shard| ask(context, request(shard))).collect();
    futures::stream::iter(asked).buffered(ASKED_MAX).try_collect().await
}

/// Follows the shard to other owners. Repairs may then be appended twice, which changes no state.
pub(super) async fn ask(context: &Context, request: AskReaderRequest) -> Result<u64> {
    let (mut backoff, mut tries) = (Backoff::default(), 1);
    loop {
        match ask_once(context, request.clone()).await {
            Err(error) if is_passing(&error) && tries < TRIES_MAX => tries += 1,
            outcome => return outcome,
        }
        tokio::time::sleep(backoff.wait()).await;
    }
}

/// Whether another try may succeed.
pub(super) fn is_passing(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::Unknown | ErrorKind::Fenced)
}

async fn ask_once(context: &Context, request: AskReaderRequest) -> Result<u64> {
    let (control, id) = (&context.control, request.shard.unwrap_or_default());
    let (address, shard) = control.read(|state| {
        let shard = state.shard(id).cloned().unwrap_or_default();
        (state.node(shard.reader).map(|node| node.address.clone()), shard)
    });
    if shard.has_ended() {
        return Ok(shard.last_captured());
    }
    if shard.reader == control.node().0 {
        return answer(context, request).await;
    }
    let address = address.ok_or_else(|| moved(id))?;
    let mut client = control.peers().verifications(&address)?;
    tokio::select! {
        answer = client.ask_reader(request) => answer
            .map(|it| it.into_inner().sequence)
            .map_err(|status| explain(&address, "ask the reader of a shard", &status)),
        error = control.until(|state| over(state, id, shard.epoch)) => Err(error?),
    }
}

/// Leaves the request for this node's reader of the shard. Returns once its answer is captured, so that
/// no later owner has another change at that sequence.
pub(crate) async fn answer(context: &Context, request: AskReaderRequest) -> Result<u64> {
    let (control, id) = (&context.control, request.shard.unwrap_or_default());
    let epoch = control.read(|state| {
        state.shard(id).filter(|it| it.reader == control.node().0).map(|it| it.epoch)
    });
    let epoch = epoch.ok_or_else(|| moved(id))?;
    let answered = async {
        let (by, last) = context.alone.errands.leave(request).await.map_err(|_| moved(id))??;
        let is_captured = |state: &State| {
            let shard = state.shard(id).filter(|it| it.epoch == by.0)?;
            (shard.last_captured() >= last.0).then_some(last.0)
        };
        if by.0 == epoch { control.until(is_captured).await } else { Err(moved(id)) }
    };
    tokio::select! {
        answer = answered => answer,
        error = control.until(|state| over(state, id, epoch)) => Err(error?),
    }
}

/// Why no answer will come from the reader of this epoch, if none will.
fn over(state: &State, id: ShardId, epoch: u64) -> Option<Error> {
    let Some(shard) = state.shard(id).filter(|it| it.epoch == epoch && !it.has_ended()) else {
        return Some(moved(id));
    };
    let why = || format!("shard {} has failed: {}", shard.name(), shard.failure);
    (!shard.failure.is_empty()).then(|| Error::new(ErrorKind::Config, why()))
}

fn moved(id: ShardId) -> Error {
    Error::new(ErrorKind::Unavailable, format!("the reader of shard {id} has stopped or moved"))
}
