//! Keeps the schemas of exports in the replicated state.

use std::time::Duration;

use tidegate_connectors::error::{Result, Verdict};
use tidegate_connectors::kit::backoff::Backoff;
use tidegate_connectors::schema::Registry;
use tidegate_proto::v1::{Observation, Schema, SchemaSeen, command, outcome};
use tonic::async_trait;

use crate::cluster::Control;
use crate::roles::Context;

/// How often to look for counts that are due.
const COUNTS_INTERVAL: Duration = Duration::from_secs(2);
/// Enough to outlast an election: a reader that fails may have to read its source again.
const TRIES_MAX: u32 = 8;

/// The schemas of one export.
#[derive(Debug)]
pub(super) struct ClusterRegistry {
    pub(super) control: Control,
    pub(super) export_id: u64,
}

#[async_trait]
impl Registry for ClusterRegistry {
    fn is_open(&self) -> bool {
        let kind = command::Kind::SchemaSeen(SchemaSeen::default());
        self.control.read(|state| state.is_known_to_all(&kind).is_ok())
    }

    async fn get(&self, collection: &str, version: u32) -> Result<Schema> {
        let empty = || Schema { collection: collection.to_owned(), ..Schema::default() };
        // Waits for ever if the export is deleted; then its readers and writers are stopped.
        let found = self.control.until(|state| match state.schema(self.export_id, collection) {
            Some(schema) => (schema.version() >= version).then(|| schema.clone()),
            None => (version == 0).then(empty),
        });
        found.await
    }

    async fn record(&self, collection: &str, seen: Observation) -> Result<Option<u32>> {
        let (export_id, seen) = (self.export_id, Some(seen));
        let command = SchemaSeen { export_id, collection: collection.to_owned(), seen };
        let (mut backoff, mut tries) = (Backoff::default(), 1..TRIES_MAX);
        let outcome = loop {
            match self.control.propose(command::Kind::SchemaSeen(command.clone())).await {
                Err(error)
                    if matches!(error.verdict(), Verdict::Retry | Verdict::Reopen)
                        && tries.next().is_some() => {}
                outcome => break outcome?,
            }
            tokio::time::sleep(backoff.wait()).await;
        };
        if let Some(outcome::Kind::Refused(refused)) = &outcome.kind {
            let reason = &refused.reason;
            tracing::warn!(export_id, collection, reason, "the schema is kept by this node alone");
        }
        let Some(outcome::Kind::Created(version)) = outcome.kind else { return Ok(None) };
        Ok(version.id.try_into().ok())
    }
}

/// Records how often this node's readers have seen each field. Never ends.
pub(crate) async fn run_counts(context: Context) {
    loop {
        tokio::time::sleep(COUNTS_INTERVAL).await;
        let ids: Vec<_> = context.control.read(|state| state.exports().map(|it| it.id).collect());
        for job in ids.into_iter().filter_map(|id| context.exports.opened(id)) {
            if let Err(error) = job.schemas.record_counts().await {
                tracing::debug!(error = %error, "some counts of fields are lost");
            }
        }
    }
}
