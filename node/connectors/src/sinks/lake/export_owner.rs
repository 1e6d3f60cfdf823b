//! Records which export owns a folder in a lake.
//!
//! A chain only separates the owners of one shard. An export that was created again may have shards
//! with other names than its predecessor, and would add its rows beside the outdated ones of that
//! export. So the first export that delivers claims the folder. The claim also records the form of
//! documents, as no reader accepts both forms in one column.

use serde::{Deserialize, Serialize};
use tidegate_proto::Sequence;

use super::config::DocumentForm;
use super::manifest::REMEDY;
use super::names;
use crate::error::{Error, ErrorKind, Result};
use crate::sinks::SinkShard;
use crate::sinks::store::{CreateOutcome, Store};

#[derive(Debug, Deserialize, Serialize)]
struct Owner {
    export: String,
    /// See [`SinkShard::uid`].
    uid: String,
    /// Omitted for the first form, so that versions that know no other can still read the claim.
    #[serde(default, skip_serializing_if = "is_default")]
    documents: DocumentForm,
}

fn is_default(documents: &DocumentForm) -> bool {
    *documents == DocumentForm::default()
}

/// Whether the folder is claimed. `Config` if another export of the same name has claimed it, or if
/// its files have documents of another form.
pub(super) async fn is_claimed(
    store: &Store,
    shard: &SinkShard,
    documents: DocumentForm,
) -> Result<bool> {
    let path = names::owner(&shard.export);
    let Some(bytes) = store.get(&path).await? else { return Ok(false) };
    let owner: Owner = serde_json::from_slice(&bytes).map_err(|error| {
        let what = format!("{path} in the lake does not decode; restore it");
        Error::new(ErrorKind::Corrupt, what).because(error)
    })?;
    // An export that claims the folder has delivered something, or is about to.
    let claimed = shard.owns(&owner.uid, Sequence(1), "the lake", REMEDY)?;
    if owner.documents != documents {
        let what = format!(
            "the lake's files have `documents = \"{}\"`, and the sink is set to \"{}\": readers \
             could not take them for one table. Set it back, or give the sink another `path`",
            owner.documents.name(),
            documents.name()
        );
        return Err(Error::new(ErrorKind::Config, what));
    }
    Ok(claimed)
}

/// Claims the folder, unless it is claimed: then like [`is_claimed`]. Call this before delivering
/// anything. A repeat has no effect.
pub(super) async fn claim(store: &Store, shard: &SinkShard, documents: DocumentForm) -> Result<()> {
    let (export, uid) = (shard.export.clone(), shard.uid.clone());
    let owner = Owner { export, uid, documents };
    let bytes = serde_json::to_vec(&owner).map_err(|error| {
        Error::new(ErrorKind::Corrupt, "encode the claim of the lake's folder").because(error)
    })?;
    match store.create(&names::owner(&shard.export), bytes.into()).await? {
        CreateOutcome::Created => Ok(()),
        CreateOutcome::Existed => is_claimed(store, shard, documents).await.map(drop),
    }
}
