//! The outcome of a command as a result.

use tidegate_connectors::error::{Error, ErrorKind, Result};
use tidegate_proto::v1::{Outcome, RefusedKind, outcome};

/// Turns a refusal into an error of kind `Config`, and a stale epoch into one of kind `Fenced`.
pub(crate) fn done(outcome: Outcome) -> Result<Outcome> {
    match &outcome.kind {
        Some(outcome::Kind::Refused(refused)) => {
            Err(Error::new(ErrorKind::Config, refused.reason.clone()))
        }
        Some(outcome::Kind::Fenced(fenced)) => {
            let now = fenced.current;
            let why = format!("this shard has a newer owner, under epoch {now}");
            Err(Error::new(ErrorKind::Fenced, why))
        }
        Some(
            outcome::Kind::Done(_)
            | outcome::Kind::Created(_)
            | outcome::Kind::Checkpoints(_)
            | outcome::Kind::Many(_),
        )
        | None => Ok(outcome),
    }
}

/// As [`done`], but accepts that what was to be created exists: an earlier proposal may
/// have been applied and its answer lost.
pub(crate) fn done_or_there(outcome: Outcome) -> Result<()> {
    match &outcome.kind {
        Some(outcome::Kind::Refused(refused)) if refused.kind() == RefusedKind::Exists => Ok(()),
        _ => done(outcome).map(drop),
    }
}
