//! Finds the rows of a unit that the database refuses. It names none, so ever smaller parts are tried in a
//! transaction that is rolled back: each part under a savepoint, on top of those that were accepted.

use std::collections::HashSet;

use super::client::{Session, get};
use super::commits::Committer;
use super::config::Mode;
use super::errors::explain;
use super::gather::{PendingBatches, Sealed, TableNaming};
use super::infer::Columns;
use super::tables;
use super::write::{MergeOrder, Put, put};
use crate::error::{Error, ErrorKind, Refusal, Result};
use crate::sinks::Extent;

/// The most that one search finds. It holds the locks of its rows meanwhile.
const REFUSALS_MAX: usize = 500;

/// Whether one of the tables `$1` has more than we create: a constraint, a trigger, an index, a required
/// or generated column, or partitions.
const HAS_RULES: &str = "SELECT EXISTS (SELECT FROM unnest($1::text[]) name JOIN pg_class c ON c.oid = to_regclass(name) \
    WHERE c.relchecks > 0 OR c.relhastriggers OR c.relkind = 'p' \
    OR EXISTS (SELECT FROM pg_index WHERE indrelid = c.oid AND NOT indisprimary) \
    OR EXISTS (SELECT FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0 AND attname <> 'key' \
    AND attname NOT LIKE 'tidegate\\_%' AND (attnotnull AND attname <> 'document' OR attgenerated <> '')))";

/// Whether a table may refuse one of these rows.
pub(super) async fn may_refuse(session: &Session, schema: &str, sealed: &Sealed) -> Result<bool> {
    let names: Vec<_> =
        sealed.tables.iter().map(|rows| tables::qualified(schema, &rows.table)).collect();
    get(&session.one("look for constraints", HAS_RULES, &[&names]).await?, 0)
}

/// A search in the batches of one unit.
pub(super) struct Search<'a> {
    pub(super) committer: &'a Committer,
    pub(super) columns: &'a Columns,
    pub(super) batches: &'a PendingBatches,
}

impl Search<'_> {
    /// In the order of their sequences. Empty if the rows are accepted after all, or only refused together.
    pub(super) async fn run(&self) -> Result<Vec<Refusal>> {
        let config = &self.committer.config;
        let mut session = Session::connect(config).await?;
        for rows in self.seal(self.batches)?.tables {
            tables::prepare(&mut session, &config.schema, &rows.table, &rows.layout).await?;
        }
        session.run("begin", session.begin()).await?;
        let sequences = self.batches.sequences();
        let (mut parts, mut refusals, mut waiting) =
            (vec![&sequences[..]], Vec::new(), HashSet::new());
        while let Some(part) = parts.pop().filter(|_| refusals.len() < REFUSALS_MAX) {
            let batches = self.batches.part(part, &waiting)?;
            let Some(error) = self.try_rows(&session, &self.seal(&batches)?).await? else {
                continue;
            };
            if part.len() > 1 {
                let (first, second) = part.split_at(part.len() / 2);
                parts.extend([second, first]);
                continue;
            }
            // Our own key says that the table is ahead of its checkpoint, which is no fault of a row.
            if error.to_string().contains("_pkey\"") {
                return Err(error);
            }
            let refusal = batches.first_refusal(error.to_string())?;
            waiting.extend(
                refusal.iter().map(|it| it.key_hash).filter(|_| config.mode == Mode::Append),
            );
            refusals.extend(refusal);
        }
        session.run("roll back", "ROLLBACK").await.map(|()| refusals)
    }

    /// As rows that go straight to their tables.
    fn seal(&self, batches: &PendingBatches) -> Result<Sealed> {
        let Committer { naming, row, .. } = self.committer;
        let naming = TableNaming { has_windows: false, ..naming.clone() };
        batches.seal(&Extent::default(), &naming, self.columns, *row)
    }

    /// Returns why the rows are refused; if they are not, they stay.
    async fn try_rows(&self, session: &Session, sealed: &Sealed) -> Result<Option<Error>> {
        session.run("try rows", "SAVEPOINT part; SET CONSTRAINTS ALL DEFERRED").await?;
        match self.write(session, sealed).await {
            Ok(()) => Ok(None),
            Err(error) if error.kind() == ErrorKind::Rejected => session
                .run("try rows", "ROLLBACK TO part; RELEASE part")
                .await
                .map(|()| Some(error)),
            Err(error) => Err(error),
        }
    }

    async fn write(&self, session: &Session, sealed: &Sealed) -> Result<()> {
        for rows in &sealed.tables {
            if let Put::Conflict(error) =
                put(session, &self.committer.config, rows, MergeOrder::ClearFirst).await?
            {
                return Err(error);
            }
            tables::empty_staging(session, &rows.table).await?;
        }
        let done =
            session.try_run("try rows", "SET CONSTRAINTS ALL IMMEDIATE; RELEASE part").await?;
        done.map_err(|error| explain("commit", error))
    }
}
