//! The dead letters of one shard and sink, in the cluster's state.

use std::time::Duration;

use tidegate_connectors::delivery::{Decisions, Ledger};
use tidegate_connectors::error::{Error, ErrorKind, Result};
use tidegate_connectors::kit::backoff::Backoff;
use tidegate_proto::v1::{DeadLetter, LettersParked, command, outcome};
use tokio::time::Instant;
use tonic::async_trait;

use crate::config::DeadLettersConfig;
use crate::delivery::sink_watch::SinkWatch;
use crate::telemetry;

/// How long a proposal is repeated while its outcome is unknown.
const PATIENCE: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(super) struct ClusterLedger {
    pub(super) writer: SinkWatch,
    pub(super) export: String,
    pub(super) limits: DeadLettersConfig,
}

#[async_trait]
impl Ledger for ClusterLedger {
    fn letters(&self, known: Option<u64>) -> Option<(u64, Vec<DeadLetter>)> {
        let SinkWatch { context, id, sink, .. } = &self.writer;
        context.control.read(|state| {
            let changes = Some(state.shard(*id)?.letter_changes).filter(|it| Some(*it) != known)?;
            Some((changes, state.letters_of(*id).filter(|it| it.sink == *sink).cloned().collect()))
        })
    }

    async fn record(&self, decisions: Decisions) -> Result<()> {
        let (SinkWatch { context, id, epoch, sink }, Decisions { parked, due, ordered }) =
            (&self.writer, decisions);
        let refused: Vec<_> = parked.iter().filter(|it| !it.error.is_empty()).collect();
        let (count, first) =
            (refused.len(), refused.first().map(|it| (it.sequence, it.error.clone())));
        let kind = command::Kind::LettersParked(LettersParked {
            shard: Some(*id),
            epoch: epoch.0,
            sink: sink.clone(),
            parked,
            due,
            ordered,
            count_max: self.limits.count,
            bytes_max: self.limits.bytes,
        });
        let changes =
            self.propose(kind).await.map_err(|error| match error.kind() == ErrorKind::Config {
                true => self.stopped(&error, first.as_ref().map(|(_, why)| why)),
                false => error,
            })?;
        if let Some((sequence, error)) = first {
            tracing::warn!(count, sequence, error, "changes are parked; see `tidegate dlq list`");
            telemetry::parked(&self.export, sink, count as u64);
        }
        let is_applied = |state: &tidegate_raft_store::State| {
            state.shard(*id).is_none_or(|it| it.letter_changes >= changes)
        };
        context.control.until(|state| is_applied(state).then_some(())).await
    }
}

impl ClusterLedger {
    /// Returns the shard's `letter_changes` afterwards.
    async fn propose(&self, kind: command::Kind) -> Result<u64> {
        let (until, mut backoff) = (Instant::now() + PATIENCE, Backoff::default());
        loop {
            match self.writer.context.control.insist(kind.clone()).await.map(|it| it.kind) {
                Ok(Some(outcome::Kind::Created(created))) => return Ok(created.id),
                Ok(_) => {
                    return Err(Error::new(ErrorKind::Unknown, "parking changes had no outcome"));
                }
                Err(error)
                    if matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::Unknown)
                        && Instant::now() < until => {}
                Err(error) => return Err(error),
            }
            tokio::time::sleep(backoff.wait()).await;
        }
    }

    fn stopped(&self, refusal: &Error, next: Option<&String>) -> Error {
        let next = next.map_or(String::new(), |why| format!(". The next one: {why}"));
        let why = format!(
            "the sink stops, as {refusal}; raise that, or replay or purge what `tidegate dlq list {}` shows{next}",
            self.export
        );
        Error::new(ErrorKind::Rejected, why)
    }
}

#[cfg(test)]
mod tests;
