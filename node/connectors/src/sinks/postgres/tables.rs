//! Creates, checks and extends tables on first use.

use std::sync::Arc;

use tokio_postgres::{Row, Statement};

use super::client::{Session, get};
use super::config::{Mode, refuse};
use super::fence::{CREATION_LOCK, LOCK_TIMEOUT};
use super::infer::{self, Columns, ExistingColumn, Fields, TableColumns};
use super::layout::{Cell, Layout, OWNER_PREFIX};
use super::names::{constant, quoted};
use super::staging;
use crate::error::{Error, ErrorKind, Result};

/// The most tables that stay prepared in a session: the server stores four statements for each.
const PREPARED_MAX: usize = 256;

/// A table that was checked, with its prepared statements.
pub(super) struct Table {
    /// The layout that it was prepared for.
    layout: Arc<Layout>,
    /// Copies rows into the staging table if there is one, or else directly into the table.
    pub(super) copy: Statement,
    /// Merges staged rows.
    pub(super) merge: Option<Merge>,
    /// Queries its current columns, see [`existing_columns`].
    columns_query: Statement,
}

/// Statements for staged rows. `$1` is the table's number in the transaction.
pub(super) struct Merge {
    /// The staging table that contains the rows.
    staging: String,
    pub(super) merge: Statement,
    pub(super) delete: Statement,
}

/// Clears the prepared tables of a session that has too many.
pub(super) fn forget(session: &mut Session) {
    if session.tables.len() >= PREPARED_MAX {
        session.tables.clear();
    }
}

/// Prepares this session to write rows of this layout to `name`. Must not be called in a
/// transaction.
pub(super) async fn prepare(
    session: &mut Session,
    schema: &str,
    name: &str,
    layout: &Arc<Layout>,
) -> Result<()> {
    let before = session.tables.get(name);
    let is_same = |table: &Table| Arc::ptr_eq(&table.layout, layout) || table.layout == *layout;
    if before.is_some_and(is_same) {
        return Ok(());
    }
    let qualified = qualified(schema, name);
    create_missing(session, &qualified, layout).await?;
    let (copy, merge) = match layout.mode {
        Mode::Append => (session.prepare("prepare a copy", &layout.copy(&qualified)).await?, None),
        Mode::Upsert => prepare_staged(session, &qualified, layout).await?,
    };
    let columns_query = session.prepare("query the columns of a table", TABLE_COLUMNS).await?;
    let table = Table { layout: Arc::clone(layout), copy, merge, columns_query };
    session.tables.insert(name.to_owned(), table);
    Ok(())
}

/// The columns of `$1` that are part of a unique or exclusion constraint, directly or through a
/// generated column or an expression, and that can be cleared: nullable, and without foreign keys
/// that would follow the change.
const CLEARABLE: &str = "SELECT DISTINCT a.attname::text FROM pg_attribute a \
    JOIN pg_index i ON i.indrelid = a.attrelid AND NOT i.indisprimary \
    AND (i.indisunique OR i.indisexclusion) \
    WHERE a.attrelid = to_regclass($1) AND a.attnum > 0 AND NOT a.attisdropped \
    AND NOT a.attnotnull AND a.attgenerated = '' \
    AND (a.attnum = ANY (i.indkey) OR 0 = ANY (i.indkey) OR EXISTS (SELECT FROM pg_attribute g \
    WHERE g.attrelid = a.attrelid AND g.attnum = ANY (i.indkey) AND g.attgenerated <> '')) \
    AND NOT EXISTS (SELECT FROM pg_constraint f WHERE f.confrelid = a.attrelid \
    AND a.attnum = ANY (f.confkey) AND f.confupdtype NOT IN ('a', 'r'))";

/// Clears unique columns in the rows that staged ones are about to replace. If rows hand over or
/// swap values, no order of updates avoids conflicts. Must be called in the transaction that fills
/// the columns again.
pub(super) async fn clear_unique_columns(
    session: &Session,
    schema: &str,
    name: &str,
    number: i32,
) -> Result<()> {
    let Some(Table { layout, merge: Some(merge), .. }) = session.tables.get(name) else {
        return Ok(());
    };
    clear_unique(session, &qualified(schema, name), layout, (&merge.staging, number)).await
}

/// Removes the rows that were staged for `name`, for a transaction that stages others after them.
pub(super) async fn empty_staging(session: &Session, name: &str) -> Result<()> {
    let Some(Table { merge: Some(merge), .. }) = session.tables.get(name) else { return Ok(()) };
    session.run("empty a staging table", &format!("DELETE FROM {}", merge.staging)).await
}

/// As [`clear_unique_columns`], for the rows with this number in any staging table.
pub(super) async fn clear_unique(
    session: &Session,
    qualified: &str,
    layout: &Layout,
    (staging, number): (&str, i32),
) -> Result<()> {
    let doing = "clear unique columns of rows that are replaced";
    let rows = session.all(doing, CLEARABLE, &[&qualified]).await?;
    let mut columns = rows.iter().map(|row| get(row, 0)).collect::<Result<Vec<String>>>()?;
    // Only clear columns that the merge writes, and never the key.
    columns.retain(|column| {
        let own = layout.cells.iter().find(|cell| cell.name() == column);
        own.is_some_and(|cell| cell.is_part() || matches!(cell, Cell::Document))
    });
    if !columns.is_empty() {
        let clear = Layout::clear(qualified, staging, &columns);
        session.execute(doing, &clear, &[&number]).await?;
    }
    Ok(())
}

/// `Unavailable` if columns of `name` were altered after it was prepared, as the values have the
/// old types. Call this in the transaction, after writing to the table: from then on nobody can
/// alter it.
pub(super) async fn check_unaltered(session: &Session, schema: &str, name: &str) -> Result<()> {
    let Some(Table { layout, columns_query, .. }) = session.tables.get(name) else { return Ok(()) };
    let qualified = qualified(schema, name);
    let rows =
        session.all_prepared("query the columns of a table", columns_query, &[&qualified]).await?;
    let existing = rows.iter().map(ExistingColumn::read).collect::<Result<Vec<_>>>()?;
    let is_unchanged = |cell: &Cell| {
        existing.iter().any(|it| it.name == cell.name() && it.kind == cell.sql_type())
    };
    match layout.cells.iter().find(|cell| !is_unchanged(cell)) {
        None => Ok(()),
        Some(cell) => {
            let what = format!("column \"{}\" of table {qualified} was altered", cell.name());
            Err(Error::new(ErrorKind::Unavailable, what))
        }
    }
}

/// Adds columns for `fields`, up to the limit, and returns the table's new state. Needs a session
/// that is not used for writing.
///
/// Several writers of one table may do this at once. Each one only adds what is missing while it
/// holds the lock, so all arrive at the same columns.
pub(super) async fn extend(
    session: &Session,
    schema: &str,
    name: &str,
    columns: &Columns,
    fields: &Fields,
) -> Result<TableColumns> {
    let qualified = qualified(schema, name);
    create_missing(session, &qualified, &columns.base).await?;
    let mut decision = columns.decide(&existing_columns(session, &qualified).await?, fields)?;
    if !decision.add.is_empty() {
        session
            .run("add a column", &format!("{}; {CREATION_LOCK}; {LOCK_TIMEOUT}", session.begin()))
            .await?;
        decision = columns.decide(&existing_columns(session, &qualified).await?, fields)?;
        let add: String = decision.add.iter().map(|cell| add_column(&qualified, cell)).collect();
        session.run("add a column", &format!("{add} COMMIT")).await?;
    }
    for cell in &decision.add {
        let (column, kind) = (cell.name(), cell.sql_type());
        tracing::info!(table = qualified, column, kind, "added a column for a field of documents");
    }
    for column in &decision.foreign {
        tracing::warn!(
            table = qualified,
            column,
            "the column was not created by Tidegate: its field is not written"
        );
    }
    if decision.state.is_full() {
        let max = columns.max_inferred();
        tracing::warn!(
            table = qualified,
            max,
            "the limit of columns is reached: other fields remain in the document only"
        );
    }
    Ok(decision.state)
}

async fn prepare_staged(
    session: &mut Session,
    qualified: &str,
    layout: &Layout,
) -> Result<(Statement, Option<Merge>)> {
    let doing = "prepare for staged rows";
    let staging = staging::table_for(session, layout).await?;
    let copy = session.prepare(doing, &layout.copy_staged(&staging)).await?;
    let merge = session.prepare(doing, &layout.merge(qualified, &staging)).await?;
    let delete = session.prepare(doing, &Layout::delete(qualified, &staging)).await?;
    Ok((copy, Some(Merge { staging, merge, delete })))
}

/// Creates the table if it is missing, and adds missing columns for parts of documents.
pub(super) async fn create_missing(
    session: &Session,
    qualified: &str,
    layout: &Layout,
) -> Result<()> {
    let mut existing = existing_columns(session, qualified).await?;
    if existing.is_empty() {
        create(session, qualified, layout).await?;
        existing = existing_columns(session, qualified).await?;
    }
    check_owner(qualified, layout, &existing)?;
    for cell in &layout.cells {
        let (name, wanted) = (cell.name(), cell.sql_type());
        match existing.iter().find(|column| column.name == name) {
            Some(ExistingColumn { kind, .. }) if kind == wanted => {}
            Some(_) if matches!(cell, Cell::Inferred(_)) => {
                let what = format!(
                    "inferred column \"{name}\" of table {qualified} was altered; reopen the \
                     postgres sink"
                );
                return Err(Error::new(ErrorKind::Unknown, what));
            }
            Some(ExistingColumn { kind, .. }) => {
                return Err(refuse(&format!(
                    "column \"{name}\" of table {qualified} is {kind}, and should be {wanted}; \
                     alter it, or declare another type or name"
                )));
            }
            None if matches!(cell, Cell::Part) => {
                add_part_to_key(session, qualified, layout).await?;
            }
            None if cell.is_part() || matches!(cell, Cell::Details) => {
                let (begin, add) = (session.begin(), add_column(qualified, cell));
                let sql = format!("{begin}; {CREATION_LOCK}; {LOCK_TIMEOUT}; {add} COMMIT");
                session.run("add a column", &sql).await?;
            }
            None => {
                return Err(refuse(&format!(
                    "table {qualified} is there already, without the column \"{name}\"; rename it, \
                     or set `schema` or `table`"
                )));
            }
        }
    }
    Ok(())
}

/// Adds a column that no layout has, unless it exists.
pub(super) async fn add_own_column(
    session: &Session,
    qualified: &str,
    name: &str,
    kind: &str,
) -> Result<()> {
    if existing_columns(session, qualified).await?.iter().any(|column| column.name == name) {
        return Ok(());
    }
    let add = format!("ALTER TABLE {qualified} ADD COLUMN IF NOT EXISTS {name} {kind}");
    session
        .run(
            "add a column",
            &format!("{}; {CREATION_LOCK}; {LOCK_TIMEOUT}; {add}; COMMIT", session.begin()),
        )
        .await
}

/// Extends the primary key, so that a change may have several rows. Existing rows do not change.
/// The table cannot be read while its index is rebuilt.
async fn add_part_to_key(session: &Session, qualified: &str, layout: &Layout) -> Result<()> {
    let (doing, begin) = ("add the column tidegate_part to the primary key", session.begin());
    let key = "SELECT conname::text FROM pg_constraint \
               WHERE conrelid = to_regclass($1) AND contype = 'p'";
    let key = session.all(doing, key, &[&qualified]).await?.pop();
    let drop = match key.map(|row| get::<String>(&row, 0)).transpose()? {
        Some(key) => format!("DROP CONSTRAINT {},", quoted(&key)),
        None => String::new(),
    };
    let (part, kind, primary) = (Cell::Part.name(), Cell::Part.sql_type(), layout.primary());
    let sql = format!(
        "{begin}; {CREATION_LOCK}; {LOCK_TIMEOUT}; ALTER TABLE {qualified} {drop} \
         ADD COLUMN {part} {kind} NOT NULL DEFAULT 0, ADD PRIMARY KEY ({primary}); COMMIT"
    );
    session.run(doing, &sql).await
}

/// Returns the SQL that adds a column unless it exists.
fn add_column(qualified: &str, cell: &Cell) -> String {
    let (name, kind) = (quoted(cell.name()), cell.sql_type());
    let add = format!("ALTER TABLE {qualified} ADD COLUMN IF NOT EXISTS {name} {kind};");
    let Cell::Inferred(column) = cell else { return add };
    let comment = constant(&infer::comment(&column.path().concat()));
    format!("{add} COMMENT ON COLUMN {qualified}.{name} IS {comment};")
}

/// Creates the table, unless another writer has done so.
async fn create(session: &Session, qualified: &str, layout: &Layout) -> Result<()> {
    let doing = "create a table";
    session.run(doing, &format!("{}; {CREATION_LOCK}", session.begin())).await?;
    let missing = existing_columns(session, qualified).await?.is_empty();
    let create = if missing { layout.create(qualified) } else { String::new() };
    session.run(doing, &format!("{create} COMMIT")).await?;
    if missing {
        tracing::info!(table = qualified, "created a table: it gets changes from now on");
    }
    Ok(())
}

/// Checks that no other export, and no other sink of this one, writes to the table.
fn check_owner(qualified: &str, layout: &Layout, existing: &[ExistingColumn]) -> Result<()> {
    let Some(own) = &layout.owner else { return Ok(()) };
    let shard = existing.iter().find(|column| column.name == Cell::Shard.name());
    let other = shard.and_then(|column| column.comment.as_ref());
    match other.filter(|other| other.starts_with(OWNER_PREFIX) && *other != own) {
        None => Ok(()),
        Some(other) => Err(refuse(&format!(
            "table {qualified} is written by another, whose keys could be the same ({other}; this \
             is {own}); put {{export}} into `table`, or set `schema`"
        ))),
    }
}

/// The columns of table `$1`.
const TABLE_COLUMNS: &str = "SELECT attname::text, format_type(atttypid, atttypmod), \
    col_description(attrelid, attnum) FROM pg_attribute \
    WHERE attrelid = to_regclass($1) AND attnum > 0 AND NOT attisdropped";

/// The columns of a table; empty if it does not exist.
pub(super) async fn existing_columns(
    session: &Session,
    qualified: &str,
) -> Result<Vec<ExistingColumn>> {
    let rows = session.all("query the columns of a table", TABLE_COLUMNS, &[&qualified]).await?;
    rows.iter().map(ExistingColumn::read).collect()
}

impl ExistingColumn {
    fn read(row: &Row) -> Result<Self> {
        Ok(Self { name: get(row, 0)?, kind: get(row, 1)?, comment: get(row, 2)? })
    }
}

pub(super) fn qualified(schema: &str, name: &str) -> String {
    format!("{}.{}", quoted(schema), quoted(name))
}
