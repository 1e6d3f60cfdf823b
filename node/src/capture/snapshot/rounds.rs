//! Rounds after the first snapshot: when a reader begins one, and which rows it captures.

use tidegate_connectors::error::{Error, ErrorKind, Result};
use tidegate_connectors::sources::Rows;
use tidegate_proto::v1::{
    Outcome, Progress, RefusedKind, Scope, Shard, ShardId, SnapshotBegin, command, outcome,
};
use tidegate_proto::{Epoch, Key, KeyPart};

use crate::cluster::{Control, done_or_there};
use crate::roles::Context;
use crate::roles::exports::Job;
use crate::roles::role::Assignment;

/// Whether a round was requested that the log has not begun.
pub(crate) fn is_due(progress: &Progress, assignment: &Assignment) -> bool {
    progress.round < assignment.round
}

/// Divides the round that is due into chunks and records that. Returns the shard with its new
/// chunks. Safe to repeat: no row of the round was captured yet. If transforms move rows, the index
/// cannot tell which are in a scope, so only a round of all rows sweeps.
pub(crate) async fn begin(
    context: &Context,
    job: &Job,
    shard: Shard,
    assignment: &Assignment,
    moves_rows: bool,
) -> Result<Shard> {
    let spec = shard.spec.clone().unwrap_or_default();
    let only = shard.scope.as_ref().map_or("", |scope| &scope.collection);
    let anchor = job.source.anchor_of(&spec, only).await?;
    tracing::info!(round = assignment.round, chunks = anchor.chunks, "reading the rows again");
    let command = SnapshotBegin {
        shard: shard.id,
        epoch: assignment.epoch.0,
        round: assignment.round,
        chunks: anchor.chunks,
        rows_estimated: anchor.rows_estimated,
        // A source without chunks gets the last documents of all keys instead.
        sweeps: (job.spec.snapshot.sweep && !(moves_rows && shard.scope.is_some()))
            || job.source.traits().rows == Rows::Streamed,
        repeats: repeats(context, shard.id.unwrap_or_default())?,
    };
    let (chunks, rows_estimated, sweeps) = (command.chunks, command.rows_estimated, command.sweeps);
    check_begun(context.control.propose(command::Kind::SnapshotBegin(command)).await?)?;
    Ok(Shard { chunks, rows_estimated, sweeps, ..shard })
}

/// Whether this node knows all deletes that a sink may have missed.
fn repeats(context: &Context, id: ShardId) -> Result<bool> {
    let deletes = context.spool.log(id).map(|log| log.looked()).transpose()?;
    Ok(deletes.flatten().is_some_and(|deletes| deletes.whole))
}

/// Records that the current round deletes nothing after all.
pub(crate) async fn forgo_sweep(control: &Control, id: ShardId, epoch: Epoch) -> Result<()> {
    let begin = control.read(|state| {
        state.shard(id).map(|shard| SnapshotBegin {
            shard: Some(id),
            epoch: epoch.0,
            round: shard.round,
            chunks: shard.chunks,
            rows_estimated: shard.rows_estimated,
            sweeps: false,
            repeats: false,
        })
    });
    let begin = begin.ok_or_else(|| Error::new(ErrorKind::Fenced, "the shard was deleted"))?;
    check_begun(control.propose(command::Kind::SnapshotBegin(begin)).await?)
}

/// If the round was canceled or replaced meanwhile, the shard has not failed: its next reader will
/// know.
fn check_begun(outcome: Outcome) -> Result<()> {
    match &outcome.kind {
        Some(outcome::Kind::Refused(refused)) if refused.kind() == RefusedKind::Conflict => {
            Err(Error::new(ErrorKind::Unavailable, refused.reason.clone()))
        }
        _ => done_or_there(outcome),
    }
}

/// Whether a row with this key is in scope.
pub(crate) fn covers(scope: &Scope, collection: &str, key: &[u8]) -> Result<bool> {
    if !scope.collection.is_empty() && scope.collection != collection {
        return Ok(false);
    }
    if scope.key_prefix.is_empty() {
        return Ok(true);
    }
    let key = Key::from_bytes(bytes::Bytes::copy_from_slice(key));
    let parts = key.parts().map_err(|error| {
        Error::new(ErrorKind::Corrupt, "a key from the source does not decode").because(error)
    })?;
    Ok(match parts.first() {
        Some(KeyPart::String(text)) => text.starts_with(&scope.key_prefix),
        Some(part) => Key::encode(std::slice::from_ref(part))
            .is_ok_and(|first| first.to_string().starts_with(&scope.key_prefix)),
        None => false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn covered(collection: &str, prefix: &str, parts: &[KeyPart]) -> bool {
        let scope = Scope { collection: collection.to_owned(), key_prefix: prefix.to_owned() };
        covers(&scope, "orders", Key::encode(parts).unwrap().as_bytes()).unwrap()
    }

    #[test]
    fn a_scope_is_a_collection_and_a_prefix_of_the_first_part_of_a_key() {
        let text = |text: &str| KeyPart::String(text.to_owned());
        let key = [text("order-17"), KeyPart::number("9").unwrap()];
        assert!(covered("", "", &key) && covered("orders", "", &key));
        assert!(covered("", "order-1", &key) && !covered("", "order-2", &key));
        assert!(!covered("lines", "order-1", &key));
        assert!(!covered("", "9", &key), "only the first part counts");
        let number = [KeyPart::number("1742").unwrap()];
        assert!(covered("", "17", &number) && !covered("", "42", &number));
    }

    #[test]
    fn an_invalid_key_is_an_error() {
        let scope = Scope { key_prefix: "a".to_owned(), ..Scope::default() };
        assert_eq!(covers(&scope, "orders", &[0xff, 1]).unwrap_err().kind(), ErrorKind::Corrupt);
    }
}
