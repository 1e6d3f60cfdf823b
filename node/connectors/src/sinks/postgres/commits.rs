//! Commits a transaction, and determines the outcome if the answer was lost.

use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::Instant;

use super::config::PostgresConfig;
use super::gather::{Sealed, TableNaming};
use super::refusals;
use super::write::{ClaimedSession, Failure};
use crate::error::{Error, ErrorKind, Result};

/// How many flush delays to wait for another shard to give up a unique value, before a row with
/// that value counts as refused.
const CONFLICT_DELAYS_MAX: u32 = 10;
/// The first wait; each further one is twice as long.
const FIRST_WAIT: Duration = Duration::from_millis(50);

/// Commits the transactions of a shard.
pub(super) struct Committer {
    pub(super) config: PostgresConfig,
    pub(super) naming: TableNaming,
    /// The id of the checkpoint row, which identifies the shard in other tables.
    pub(super) row: i32,
    /// `None` during a commit and after a failure. The next commit then first checks whether its
    /// transaction was committed after all.
    pub(super) session: Mutex<Option<ClaimedSession>>,
}

/// The session if it is still usable, and the outcome of the transaction.
type Outcome = (Option<ClaimedSession>, Result<()>);

impl Committer {
    /// Whether a table may refuse one of these rows. True if there is no session to ask.
    pub(super) async fn may_refuse(&self, sealed: &Sealed) -> Result<bool> {
        let session = self.session.lock().await;
        let Some(claimed) = &*session else { return Ok(true) };
        refusals::may_refuse(&claimed.session, &self.config.schema, sealed).await
    }

    /// Commits `sealed`, all or nothing. A repeat has no further effect.
    pub(super) async fn commit(&self, sealed: &Sealed) -> Result<()> {
        let mut session = self.session.lock().await;
        let (left, done) = write_once(self, session.take(), sealed).await;
        *session = left;
        done
    }
}

/// Writes `sealed`, unless it was committed already.
async fn write_once(
    committer: &Committer,
    session: Option<ClaimedSession>,
    sealed: &Sealed,
) -> Outcome {
    let (mut session, is_committed) = match session {
        Some(session) => (session, false),
        None => match reconnect(committer, sealed).await {
            Ok(found) => found,
            Err(error) => return (None, Err(error)),
        },
    };
    if is_committed {
        return (Some(session), Ok(()));
    }
    let max_wait = Duration::from_millis(committer.config.delay_ms) * CONFLICT_DELAYS_MAX;
    let (started, mut wait) = (Instant::now(), FIRST_WAIT);
    loop {
        return match session.write(&committer.config, sealed).await {
            Ok(()) => (Some(session), Ok(())),
            Err(Failure::Conflict(_)) if started.elapsed() < max_wait => {
                tokio::time::sleep(wait).await;
                wait *= 2;
                continue;
            }
            Err(Failure::NotCommitted(error)) if is_final(error.kind()) => (None, Err(error)),
            Err(failure) => {
                // Close the session first. If the connection was lost, a successor may have ended
                // it; if a row was refused, its transaction may block the successor's rows.
                drop(session);
                read_back(committer, sealed, failure).await
            }
        };
    }
}

/// Whether the error is final, whoever owns the shard by now.
fn is_final(kind: ErrorKind) -> bool {
    ![ErrorKind::Unavailable, ErrorKind::Rejected].contains(&kind)
}

/// Opens a new session, and returns whether `sealed` was committed already.
async fn reconnect(committer: &Committer, sealed: &Sealed) -> Result<(ClaimedSession, bool)> {
    let session = ClaimedSession::open(&committer.config, &committer.naming).await?;
    let what = "another owner has updated the checkpoint row; reopen the postgres sink";
    match session.claim.sequence {
        _ if session.claim.id != committer.row => Err(Error::new(ErrorKind::Unknown, what)),
        at if at == sealed.before => Ok((session, false)),
        at if at == sealed.upto => Ok((session, true)),
        _ => Err(Error::new(ErrorKind::Unknown, what)),
    }
}

/// Determines from the checkpoint row whether `sealed` was committed.
async fn read_back(committer: &Committer, sealed: &Sealed, failure: Failure) -> Outcome {
    let answer = reconnect(committer, sealed).await;
    let (error, is_unknown) = match failure {
        Failure::NotCommitted(error) | Failure::Conflict(error) => (error, false),
        Failure::Unknown(error) => (error, true),
    };
    match answer {
        Ok((session, true)) => (Some(session), Ok(())),
        Ok((session, false)) => (Some(session), Err(error)),
        Err(new_error) if new_error.kind() != ErrorKind::Unavailable => (None, Err(new_error)),
        Err(_) if is_unknown => {
            let what = "the answer to a commit was lost; reopen the postgres sink";
            (None, Err(Error::new(ErrorKind::Unknown, what).because(error)))
        }
        Err(_) => (None, Err(error)),
    }
}
