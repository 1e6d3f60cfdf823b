//! The `Keys` service.

use bytes::Bytes;
use futures::stream::{BoxStream, StreamExt as _};
use tidegate_connectors::sinks::{key_hash, keys_named};
use tidegate_proto::Key;
use tidegate_proto::v1::keys_server::Keys;
use tidegate_proto::v1::{
    EraseKeysRequest, Erasure, ErasureStart, Export, ListErasuresRequest, ListErasuresResponse,
    ListedErasure, TraceKeyRequest, TraceKeyResponse, command, outcome,
};
use tidegate_raft_store::State;
use tonic::{Request, Response, Status, async_trait};

use crate::access::{Caller, ended_by};
use crate::api::admin::names;
use crate::api::admin::propose::{act, applied, open};
use crate::cluster::status;
use crate::keys::{self, Trace};
use crate::roles::Context;
use crate::secret::new_secret;
use crate::verify::readers;

const LISTED: usize = 20;
const LISTED_MAX: usize = 1000;
/// Of one erasure.
const KEYS_MAX: usize = 1000;

type Answer<T> = Result<Response<T>, Status>;

#[derive(Clone, Debug)]
pub(crate) struct KeysService(pub(crate) Context);

#[async_trait]
impl Keys for KeysService {
    type TraceKeyStream = BoxStream<'static, Result<TraceKeyResponse, Status>>;

    async fn trace_key(&self, request: Request<TraceKeyRequest>) -> Answer<Self::TraceKeyStream> {
        let caller = request.extensions().get::<Caller>().cloned();
        let TraceKeyRequest { export: name, collection, key, limit, spool_only } =
            request.into_inner();
        caller.as_ref().map(|it| it.check_feed(&name)).transpose()?;
        let export = self.0.control.read(|state| names::export(state, &name).cloned())?;
        let keys = encoded(&key)?.into_iter().map(Key::into_bytes).collect();
        let trace =
            Trace { context: self.0.clone(), export, collection, keys, limit: listed(limit) };
        let answers = trace.answers(spool_only).map(Ok).boxed();
        Ok(Response::new(match caller {
            Some(caller) => ended_by(answers, caller.lost(Some(name))).boxed(),
            None => answers,
        }))
    }

    async fn erase_keys(&self, request: Request<EraseKeysRequest>) -> Answer<ListedErasure> {
        let ((actor, request), control) = (open(request), &self.0.control);
        if !(1..=KEYS_MAX).contains(&request.keys.len()) {
            return Err(Status::invalid_argument(format!("an erasure has 1 to {KEYS_MAX} keys")));
        }
        let (export_id, shards, mut erasure) = control.read(|state| {
            let export = names::export(state, &request.export)?;
            let known = state.erasures_of(export.id).next_back().map(|it| it.secret.clone());
            let secret = known.unwrap_or_else(|| Bytes::copy_from_slice(&new_secret()));
            let collection = collection(state, export, &request.collection)?;
            let shards = Vec::from_iter(state.shards_of(export.id).cloned());
            Ok::<_, Status>((
                export.id,
                shards,
                Erasure { collection, secret, ..Erasure::default() },
            ))
        })?;
        if shards.is_empty() {
            return Err(Status::failed_precondition("the export has not reached its source yet"));
        }
        let mut requested = Vec::new();
        for (index, name) in (0..).zip(&request.keys) {
            for key in encoded(name)? {
                requested.push(index);
                erasure.keys.push(erasure.hash(&key_hash(&erasure.collection, key.as_bytes())));
            }
        }
        // The deletes may have been committed a moment ago.
        erasure.upto =
            readers::ends(&self.0, &shards, true).await.map_err(|error| status(&error))?;
        let start = command::Kind::ErasureStart(ErasureStart { export_id, erasure: Some(erasure) });
        let Some(outcome::Kind::Created(created)) = act(control, actor, start).await? else {
            return Err(Status::internal("the erasure has got no number"));
        };
        let find = |state: &State| {
            let erasure = state.erasures_of(export_id).rfind(|it| it.number == created.id)?;
            Some(shown(state, state.export(export_id)?, erasure))
        };
        Ok(Response::new(ListedErasure { requested, ..applied(control, find).await? }))
    }

    async fn list_erasures(
        &self,
        request: Request<ListErasuresRequest>,
    ) -> Answer<ListErasuresResponse> {
        let ListErasuresRequest { export, number, limit } = request.into_inner();
        self.0.control.read(|state| {
            let export = names::export(state, &export)?;
            let all =
                state.erasures_of(export.id).rev().filter(|it| number == 0 || it.number == number);
            let mut erasures =
                Vec::from_iter(all.take(listed(limit)).map(|it| shown(state, export, it)));
            erasures.reverse();
            Ok(Response::new(ListErasuresResponse { erasures }))
        })
    }
}

fn listed(limit: u32) -> usize {
    if limit == 0 { LISTED } else { LISTED_MAX.min(limit as usize) }
}

/// The error does not repeat the key.
fn encoded(name: &str) -> Result<Vec<Key>, Status> {
    let keys = Some(keys_named(name)).filter(|it| !it.is_empty() && !name.is_empty());
    keys.ok_or_else(|| Status::invalid_argument("a key is empty, or too long"))
}

/// A misspelled name would erase nothing. The names are known only if the export learns schemas.
fn collection(state: &State, export: &Export, named: &str) -> Result<String, Status> {
    let all = Vec::from_iter(state.schemas_of(export.id).map(|it| it.collection.as_str()));
    match all[..] {
        [only] if named.is_empty() => Ok(only.to_owned()),
        [] if named.is_empty() => Err(Status::invalid_argument("name the keys' --collection")),
        _ if all.is_empty() || all.contains(&named) => Ok(named.to_owned()),
        _ => Err(Status::invalid_argument(format!(
            "name the keys' --collection, one of: {}",
            all.join(", ")
        ))),
    }
}

fn shown(state: &State, export: &Export, erasure: &Erasure) -> ListedErasure {
    let waits = keys::waits(state, export, erasure);
    ListedErasure {
        erasure: Some(Erasure { secret: Bytes::new(), ..erasure.clone() }),
        waits,
        requested: Vec::new(),
    }
}
