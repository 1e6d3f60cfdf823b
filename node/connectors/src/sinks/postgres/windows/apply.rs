//! Moves rows that have waited for their window into their tables.

use std::collections::HashMap;
use std::sync::Arc;

use tokio_postgres::Statement;

use super::checks::{self, COLUMN, Covered};
use crate::error::{Error, ErrorKind, Result};
use crate::sinks::postgres::client::{Session, get};
use crate::sinks::postgres::config::Mode;
use crate::sinks::postgres::errors::{explain, is_conflict};
use crate::sinks::postgres::gather::TableRows;
use crate::sinks::postgres::layout::Layout;
use crate::sinks::postgres::names::quoted;
use crate::sinks::postgres::{staging, tables};

/// The most sets of statements that stay prepared from one window to the next.
const PREPARED_MAX: usize = 256;

/// The statements of one session, by table.
#[derive(Default)]
pub(super) struct Appliers(HashMap<String, Vec<Applier>>);

/// For rows of one layout in one table.
pub(super) struct Applier {
    layout: Arc<Layout>,
    covered: Covered,
    staging: String,
    copy: Statement,
    write: Statement,
    /// With one row per key: deletes rows, and counts those that `write` will replace.
    keyed: Option<[Statement; 2]>,
}

impl Appliers {
    pub(super) fn forget_if_many(&mut self) {
        if self.0.values().map(Vec::len).sum::<usize>() > PREPARED_MAX {
            self.0.clear();
        }
    }

    /// Creates what is missing for `rows`. `covered` are the table's columns in any rows of the
    /// window. Must not be called in a transaction.
    pub(super) async fn prepare(
        &mut self,
        session: &mut Session,
        schema: &str,
        rows: &TableRows,
        covered: &Covered,
    ) -> Result<()> {
        let known = self.0.entry(rows.table.clone()).or_default();
        known.retain(|it| it.covered == *covered);
        if known.iter().all(|it| it.layout != rows.layout) {
            let table = tables::qualified(schema, &rows.table);
            tables::create_missing(session, &table, &rows.layout).await?;
            tables::add_own_column(session, &table, COLUMN, "bigint").await?;
            known.push(Applier::prepare(session, &table, &rows.layout, covered).await?);
        }
        Ok(())
    }

    pub(super) fn of(&self, rows: &TableRows) -> Result<&Applier> {
        let mut known = self.0.get(&rows.table).into_iter().flatten();
        let missing = || Error::new(ErrorKind::Unknown, "a table of the window was not prepared");
        known.find(|it| it.layout == rows.layout).ok_or_else(missing)
    }
}

impl Applier {
    async fn prepare(
        session: &mut Session,
        table: &str,
        layout: &Arc<Layout>,
        covered: &Covered,
    ) -> Result<Self> {
        let (doing, staging) =
            ("prepare for the rows of a window", staging::table_for(session, layout).await?);
        let mut keyed = None;
        if layout.mode == Mode::Upsert {
            let replaced = format!(
                "SELECT count(*) FROM {staging} new WHERE {} = $1 AND document IS NOT NULL \
                 AND EXISTS (SELECT FROM {table} old WHERE old.tidegate_key = new.tidegate_key)",
                staging::TABLE
            );
            let delete = session.prepare(doing, &Layout::delete(table, &staging)).await?;
            keyed = Some([delete, session.prepare(doing, &replaced).await?]);
        }
        Ok(Self {
            copy: session.prepare(doing, &layout.copy_staged(&staging)).await?,
            write: session.prepare(doing, &write(table, &staging, layout, covered)).await?,
            layout: Arc::clone(layout),
            covered: covered.clone(),
            staging,
            keyed,
        })
    }

    /// Stages `rows` and applies their deletes; returns how many rows these have removed.
    pub(super) async fn stage(&self, session: &Session, rows: &TableRows) -> Result<u64> {
        session.run("empty a staging table", &format!("TRUNCATE {}", self.staging)).await?;
        session.copy(&self.copy, rows).await?;
        match self.keyed.as_ref().filter(|_| rows.deletes > 0) {
            Some([delete, _]) => {
                session.execute_prepared("delete rows", delete, &[&rows.number]).await
            }
            None => Ok(0),
        }
    }

    /// Has the rows that staged ones will replace give up their unique values.
    pub(super) async fn clear(
        &self,
        session: &Session,
        schema: &str,
        rows: &TableRows,
    ) -> Result<()> {
        let table = tables::qualified(schema, &rows.table);
        match self.keyed {
            Some(_) => {
                tables::clear_unique(session, &table, &self.layout, (&self.staging, rows.number))
                    .await
            }
            None => Ok(()),
        }
    }

    /// Writes the staged rows, and returns how many are new. The inner error is a conflict between
    /// unique values.
    pub(super) async fn write(&self, session: &Session, rows: &TableRows) -> Result<Result<u64>> {
        let doing = &format!("write rows to table \"{}\"", rows.table);
        let (mut all, mut replaced) = (rows.puts + rows.deletes, 0);
        if let Some([_, count]) = &self.keyed {
            let found = session.all_prepared(doing, count, &[&rows.number]).await?.pop();
            (all, replaced) = (rows.puts, found.map_or(Ok(0), |row| get::<i64>(&row, 0))?);
        }
        match session.try_execute(doing, &self.write, &[&rows.number]).await? {
            Ok(written) if written == all => Ok(Ok(all - replaced.cast_unsigned())),
            Ok(written) => {
                let why = format!(
                    "table \"{}\" took {written} of {all} rows: it has newer ones than its checkpoint \
                     rows say, or a trigger drops some",
                    rows.table
                );
                Err(Error::new(ErrorKind::Config, why))
            }
            Err(error) if is_conflict(&error) => Ok(Err(explain(doing, error))),
            Err(error) => Err(explain(doing, error)),
        }
    }
}

/// As [`Layout::merge`], with the check of each row; and for a history, a plain insert.
fn write(table: &str, staging: &str, layout: &Layout, covered: &Covered) -> String {
    let check = checks::expression("new", layout.cells.iter().map(|it| (it.name(), it.sql_type())));
    let (names, staged, number) = (layout.names(), layout.staged_names(), staging::TABLE);
    let insert = format!(
        "INSERT INTO {table} AS old ({names}, {COLUMN}) SELECT new.*, {check} \
         FROM (SELECT {staged} FROM {staging} WHERE {number} = $1) new ({names})"
    );
    if layout.mode == Mode::Append {
        return insert;
    }
    let others =
        covered.iter().filter(|(name, _)| layout.cells.iter().all(|it| it.name() != *name));
    let kept = checks::expression("old", others.map(|(name, kind)| (name.as_str(), kind.as_str())));
    format!(
        "{insert} WHERE new.{} IS NOT NULL {}",
        quoted("document"),
        layout.on_conflict(&format!(", {COLUMN} = EXCLUDED.{COLUMN} # {kept}"))
    )
}
