//! Writes one transaction: rows, then the checkpoint row, then the commit.

use super::client::Session;
use super::config::PostgresConfig;
use super::errors::{explain, is_conflict};
use super::fence::Fence;
use super::gather::{Sealed, TableNaming, TableRows};
use super::pending::Pending;
use super::tables::{self, Merge};
use crate::error::{Error, ErrorKind, Result};

/// A session with the right to update a shard's checkpoint row.
pub(super) struct ClaimedSession {
    pub(super) session: Session,
    pub(super) claim: Fence,
    /// With windows, rows go there.
    pending: Option<Pending>,
}

/// Why a transaction failed.
#[derive(Debug)]
pub(super) enum Failure {
    /// It was not committed, and never will be.
    NotCommitted(Error),
    /// It was not committed, because a row has a unique value that another row has. If that row
    /// belongs to another shard, it may be about to give up the value. The session is still usable.
    Conflict(Error),
    /// The commit was sent, but its outcome is unknown.
    Unknown(Error),
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::NotCommitted(error)
    }
}

impl ClaimedSession {
    /// Connects and claims the row. From then on, older owners are refused.
    pub(super) async fn open(config: &PostgresConfig, naming: &TableNaming) -> Result<Self> {
        let session = Session::connect(config).await?;
        let claim = Fence::take(&session, &config.schema, &naming.shard).await?;
        let pending = Pending::new(&config.schema);
        match naming.has_windows {
            true => pending.create(&session).await?,
            false => pending.check_none(&session, claim.id).await?,
        }
        Ok(Self { session, claim, pending: naming.has_windows.then_some(pending) })
    }

    /// Writes `sealed`, all or nothing. The session must not be used after an error, except for
    /// `Conflict`.
    pub(super) async fn write(
        &mut self,
        config: &PostgresConfig,
        sealed: &Sealed,
    ) -> Result<(), Failure> {
        tables::forget(&mut self.session);
        for TableRows { table, layout, .. } in self.direct(sealed) {
            tables::prepare(&mut self.session, &config.schema, table, layout).await?;
        }
        let mut conflict = None;
        // A row may need a value that another row of the transaction is about to give up.
        for order in [MergeOrder::Direct, MergeOrder::ClearFirst] {
            let Some(error) = self.transact(config, sealed, order).await? else {
                self.claim.record_commit(sealed);
                return Ok(());
            };
            self.session.run("roll back", "ROLLBACK").await?;
            conflict = Some(Failure::Conflict(error));
        }
        conflict.map_or(Ok(()), Err)
    }

    /// The rows that go straight to their tables.
    fn direct<'a>(&self, sealed: &'a Sealed) -> &'a [TableRows] {
        if self.pending.is_some() { &[] } else { &sealed.tables }
    }

    /// Returns an error if a row conflicts with another one; the transaction is then still open.
    async fn transact(
        &self,
        config: &PostgresConfig,
        sealed: &Sealed,
        order: MergeOrder,
    ) -> Result<Option<Error>, Failure> {
        // Deferrable constraints are checked at the end.
        let begin = format!("{}; SET CONSTRAINTS ALL DEFERRED", self.session.begin());
        self.session.run("begin", &begin).await?;
        let mut dropped = None;
        if let Some(pending) = &self.pending {
            pending.add(&self.session, self.claim.id, sealed).await?;
        }
        for rows in self.direct(sealed) {
            match put(&self.session, config, rows, order).await? {
                Put::All => {}
                Put::Some(error) => dropped = Some(error),
                Put::Conflict(error) => return Ok(Some(error)),
            }
            tables::check_unaltered(&self.session, &config.schema, &rows.table).await?;
        }
        // If a successor has written newer rows, this reports it.
        self.claim.advance(&self.session, sealed).await?;
        if let Some(error) = dropped {
            return Err(error.into());
        }
        // A commit that waits for a standby would look successful if the timeout interrupted it,
        // and would be lost with this server.
        let commit = "SET CONSTRAINTS ALL IMMEDIATE; SET LOCAL statement_timeout = 0; COMMIT";
        match self.session.try_run("commit", commit).await.map_err(Failure::Unknown)? {
            Ok(()) => Ok(None),
            Err(error) if is_conflict(&error) => Ok(Some(explain("commit", error))),
            Err(error) => {
                // If a deferred constraint refuses a row, nothing was committed.
                let error = explain("commit", error);
                let refused = [ErrorKind::Rejected, ErrorKind::Config].contains(&error.kind());
                Err(if refused { Failure::NotCommitted(error) } else { Failure::Unknown(error) })
            }
        }
    }
}

/// Writes the rows of one table. Deletes come first, as other rows may need their values.
pub(super) async fn put(
    session: &Session,
    config: &PostgresConfig,
    rows: &TableRows,
    order: MergeOrder,
) -> Result<Put> {
    let TableRows { table, number, puts, deletes, .. } = rows;
    let prepared = session.tables.get(table);
    let prepared = prepared.ok_or_else(|| table_error(table, "was not prepared"))?;
    check_count(table, session.copy(&prepared.copy, rows).await?, puts + deletes)?;
    let Some(Merge { merge, delete, .. }) = &prepared.merge else { return Ok(Put::All) };
    if *deletes > 0 {
        session.execute_prepared("delete rows", delete, &[number]).await?;
    }
    if *puts == 0 {
        return Ok(Put::All);
    }
    if order == MergeOrder::ClearFirst {
        tables::clear_unique_columns(session, &config.schema, table, *number).await?;
    }
    // The server's error for a row that is too large does not name the table.
    let doing = &format!("merge rows into table \"{table}\"");
    match session.try_execute(doing, merge, &[number]).await? {
        Ok(merged) if merged == *puts => Ok(Put::All),
        Ok(_) => Ok(Put::Some(newer_rows(table))),
        Err(error) if is_conflict(&error) => Ok(Put::Conflict(explain(doing, error))),
        Err(error) => Err(explain(doing, error)),
    }
}

/// How unique values are handled in a merge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MergeOrder {
    /// Rows are merged directly.
    Direct,
    /// Rows are merged after all of them have given up their unique values.
    ClearFirst,
}

/// The outcome for the rows of one table.
pub(super) enum Put {
    All,
    /// Some rows were not written although they should be.
    Some(Error),
    /// A row has a unique value that another row has.
    Conflict(Error),
}

/// The error for rows that are newer than the checkpoint row allows.
fn newer_rows(table: &str) -> Error {
    let what = format!(
        "table \"{table}\" has rows of this shard that are newer than its checkpoint row, or a \
         trigger drops rows; set the checkpoint row back no further than the table, or delete it \
         to start over"
    );
    Error::new(ErrorKind::Config, what)
}

fn check_count(table: &str, arrived: u64, sent: u64) -> Result<()> {
    if arrived == sent {
        return Ok(());
    }
    Err(table_error(
        table,
        &format!("received {arrived} of {sent} rows; check for a trigger that drops some"),
    ))
}

fn table_error(table: &str, what: &str) -> Error {
    Error::new(ErrorKind::Config, format!("table \"{table}\" of the postgres sink {what}"))
}
