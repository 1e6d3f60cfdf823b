//! Looks up what operators name. If it does not exist, the error says where to look.

use tidegate_proto::v1::{Export, Scope, Shard, ShardId};
use tidegate_raft_store::State;
use tonic::Status;

pub(crate) fn export<'a>(state: &'a State, name: &str) -> Result<&'a Export, Status> {
    state.export_named(name).ok_or_else(|| {
        Status::not_found(format!(
            "there is no export \"{name}\"; `tidegate export list` shows them"
        ))
    })
}

/// The id of an export to filter by; `None`, for all, if no name is given.
pub(crate) fn only(state: &State, name: &str) -> Result<Option<u64>, Status> {
    if name.is_empty() { Ok(None) } else { export(state, name).map(|it| Some(it.id)) }
}

/// Accepts a shard's name, or EXPORT/INDEX.
pub(crate) fn shard<'a>(state: &'a State, of: &Export, name: &str) -> Result<&'a Shard, Status> {
    let named = |it: &&Shard| {
        let id = it.id.unwrap_or_default();
        it.spec.as_ref().is_some_and(|spec| spec.name == *name) || id.to_string() == *name
    };
    state.shards_of(of.id).find(named).ok_or_else(|| {
        let export = &of.name;
        Status::not_found(format!(
            "export \"{export}\" has no shard \"{name}\"; see `tidegate shard list {export}`"
        ))
    })
}

/// The id of a node.
pub(super) fn node(state: &State, name: &str) -> Result<u64, Status> {
    let node = state.nodes().find(|node| node.name == name).map(|node| node.id);
    node.ok_or_else(|| {
        Status::not_found(format!("there is no node \"{name}\"; see `tidegate node list`"))
    })
}

/// The export of a shard; 0 if there is none.
pub(super) fn export_of(shard: Option<ShardId>) -> u64 {
    shard.unwrap_or_default().export_id
}

/// Fails unless the export has all these sinks.
pub(crate) fn sinks(export: &Export, names: &[String]) -> Result<(), Status> {
    let all = Vec::from_iter(export.sinks.iter().map(|it| it.name.as_str()));
    let Some(sink) = names.iter().find(|it| !all.contains(&it.as_str())) else { return Ok(()) };
    let (name, all) = (&export.name, all.join(", "));
    Err(Status::not_found(format!("export \"{name}\" has no sink \"{sink}\"; it has {all}")))
}

/// `None` for all rows.
pub(crate) fn scope(scope: Option<Scope>) -> Result<Option<Scope>, Status> {
    const BYTES_MAX: usize = 1024;
    if scope.iter().any(|it| it.collection.len().max(it.key_prefix.len()) > BYTES_MAX) {
        let why = format!("a collection and the beginning of keys have at most {BYTES_MAX} bytes");
        return Err(Status::invalid_argument(why));
    }
    Ok(scope.filter(|it| *it != Scope::default()))
}
