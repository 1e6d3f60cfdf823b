//! Records which sink of which export owns the tables, and their shape. The first that delivers claims
//! them: sequences of another export would not be comparable.

use serde::{Deserialize, Serialize};
use tidegate_proto::Sequence;

use super::config::Shape;
use super::log::json;
use super::{damaged, names};
use crate::error::{Error, ErrorKind, Result};
use crate::sinks::SinkShard;
use crate::sinks::store::{CreateOutcome, Store};

pub(super) const REMEDY: &str =
    "To start over, move the export's whole folder away, or give the sink another `path`";

#[derive(Debug, Deserialize, Serialize)]
struct Owner {
    /// See [`SinkShard::uid`].
    uid: String,
    sink: String,
    shape: Shape,
}

/// Whether the tables are claimed. `Config` if by another.
pub(super) async fn is_claimed(store: &Store, shard: &SinkShard, shape: Shape) -> Result<bool> {
    let path = names::owner(&shard.export);
    let Some(bytes) = store.get(&path).await? else { return Ok(false) };
    let owner: Owner = serde_json::from_slice(&bytes).map_err(|error| damaged(&path, error))?;
    shard.owns(&owner.uid, Sequence(1), "the folder of the tables", REMEDY)?;
    if owner.sink != shard.sink || owner.shape != shape {
        let (sink, shape) = (owner.sink, serde_json::json!(owner.shape));
        let why =
            format!("these tables are those of the sink \"{sink}\" with shape = {shape}. {REMEDY}");
        return Err(Error::new(ErrorKind::Config, why));
    }
    Ok(true)
}

/// Call this before anything is written to a table. A repeat has no effect.
pub(super) async fn claim(store: &Store, shard: &SinkShard, shape: Shape) -> Result<()> {
    let owner = Owner { uid: shard.uid.clone(), sink: shard.sink.clone(), shape };
    match store.create(&names::owner(&shard.export), json(&owner).into()).await? {
        CreateOutcome::Created => Ok(()),
        CreateOutcome::Existed => is_claimed(store, shard, shape).await.map(drop),
    }
}
