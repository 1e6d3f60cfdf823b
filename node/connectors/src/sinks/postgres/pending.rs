//! Rows that wait for their window. A writer commits them as they would be copied, one value for each
//! table of a unit, together with its checkpoint row.

use std::sync::Arc;

use bytes::Bytes;

use super::client::{Session, get};
use super::fence::CREATION_LOCK;
use super::gather::{Sealed, TableRows};
use super::layout::Layout;
use super::names::quoted;
use crate::error::{Error, ErrorKind, Result};

/// The tables of windows in one schema, by their quoted names.
#[derive(Debug)]
pub(super) struct Pending {
    rows: String,
    pub(super) windows: String,
}

/// The rows of one unit for one table, without their bytes.
#[derive(Debug)]
pub(super) struct Waiting {
    id: i64,
    /// The id of its checkpoint row.
    pub(super) shard: i32,
    /// The unit has the sequences after the first, up to the second.
    pub(super) range: (i64, i64),
    pub(super) rows: TableRows,
}

impl Pending {
    pub(super) fn new(schema: &str) -> Self {
        let table = |name| format!("{}.{name}", quoted(schema));
        Self { rows: table("tidegate_pending"), windows: table("tidegate_window") }
    }

    pub(super) async fn exists(&self, session: &Session) -> Result<bool> {
        let sql = "SELECT to_regclass($1) IS NOT NULL AND to_regclass($2) IS NOT NULL";
        get(
            &session
                .one("look for the tables of windows", sql, &[&self.rows, &self.windows])
                .await?,
            0,
        )
    }

    /// The schema must exist. If the tables do, no right to create any is needed.
    pub(super) async fn create(&self, session: &Session) -> Result<()> {
        if self.exists(session).await? {
            return Ok(());
        }
        let (Self { rows, windows }, begin) = (self, session.begin());
        // Compressing the rows would take longer than writing them.
        let sql = format!(
            "{begin}; {CREATION_LOCK}; CREATE TABLE IF NOT EXISTS {rows} ( \
             id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, shard integer NOT NULL, \
             after bigint NOT NULL, upto bigint NOT NULL, name text NOT NULL, \
             number integer NOT NULL, layout text NOT NULL, puts bigint NOT NULL, \
             deletes bigint NOT NULL, rows bytea NOT NULL); \
             ALTER TABLE {rows} ALTER rows SET STORAGE EXTERNAL; \
             CREATE TABLE IF NOT EXISTS {windows} (export text, sink text, number bigint, \
             cut_at timestamp with time zone NOT NULL, changes bigint NOT NULL, \
             published_at timestamp with time zone NOT NULL DEFAULT clock_timestamp(), \
             manifest json NOT NULL, PRIMARY KEY (export, sink, number)); COMMIT"
        );
        session.run("create the tables of windows", &sql).await
    }

    /// Fails if the shard has rows that wait: a writer without windows would pass them by.
    pub(super) async fn check_none(&self, session: &Session, shard: i32) -> Result<()> {
        let sql = format!("SELECT FROM {} WHERE shard = $1 LIMIT 1", self.rows);
        if !self.exists(session).await?
            || session.all("look for rows that wait", &sql, &[&shard]).await?.is_empty()
        {
            return Ok(());
        }
        let why =
            format!("{} has rows that wait for a window; the export needs [window]", self.rows);
        Err(Error::new(ErrorKind::Config, why))
    }

    /// Call this in the transaction that updates the checkpoint row.
    pub(super) async fn add(&self, session: &Session, shard: i32, sealed: &Sealed) -> Result<()> {
        let sql = format!(
            "INSERT INTO {} (shard, after, upto, name, number, layout, puts, deletes, rows) \
             VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9)",
            self.rows
        );
        for TableRows { table, number, layout, copy, puts, deletes } in &sealed.tables {
            let [after, upto, puts, deletes] =
                [sealed.before, sealed.upto, *puts, *deletes].map(u64::cast_signed);
            let layout = serde_json::to_string(&**layout).expect("it has no map");
            let rows = copy.concat();
            session
                .execute(
                    "store rows until their window is published",
                    &sql,
                    &[&shard, &after, &upto, table, number, &layout, &puts, &deletes, &rows],
                )
                .await?;
        }
        Ok(())
    }

    /// What waits of these shards, up to these sequences, in the order in which it was committed.
    pub(super) async fn list(
        &self,
        session: &Session,
        (shards, ends): &(Vec<i32>, Vec<i64>),
    ) -> Result<Vec<Waiting>> {
        let sql = format!(
            "SELECT id, shard, after, upto, name, number, layout, puts, deletes FROM {} \
             JOIN unnest($1::integer[], $2::bigint[]) ends (shard, last) USING (shard) \
             WHERE upto <= last ORDER BY id",
            self.rows
        );
        let mut all: Vec<Waiting> = Vec::new();
        for row in session.all("list the rows of a window", &sql, &[shards, ends]).await? {
            let layout: Layout = serde_json::from_str(get(&row, 6)?).map_err(|error| {
                let why = format!("{} has rows of a newer version; upgrade this node", self.rows);
                Error::new(ErrorKind::Config, why).because(error)
            })?;
            // Most have that of the one before.
            let known =
                all.last().map(|it| Arc::clone(&it.rows.layout)).filter(|it| **it == layout);
            let count = |column| get::<i64>(&row, column).map(i64::cast_unsigned);
            let rows = TableRows {
                table: get(&row, 4)?,
                number: get(&row, 5)?,
                layout: known.unwrap_or_else(|| layout.into()),
                copy: Vec::new(),
                puts: count(7)?,
                deletes: count(8)?,
            };
            all.push(Waiting {
                id: get(&row, 0)?,
                shard: get(&row, 1)?,
                range: (get(&row, 2)?, get(&row, 3)?),
                rows,
            });
        }
        Ok(all)
    }

    /// The bytes of `waiting`, as a binary COPY.
    pub(super) async fn read(&self, session: &Session, waiting: &Waiting) -> Result<Bytes> {
        let sql = format!("SELECT rows FROM {} WHERE id = $1", self.rows);
        let row = session.all("read the rows of a window", &sql, &[&waiting.id]).await?.pop();
        let row = row.ok_or_else(|| {
            Error::new(ErrorKind::Unavailable, "another node has published these rows")
        })?;
        get::<Vec<u8>>(&row, 0).map(Bytes::from)
    }

    pub(super) async fn remove(&self, session: &Session, waiting: &Waiting) -> Result<()> {
        let sql = format!("DELETE FROM {} WHERE id = $1", self.rows);
        session.execute("remove published rows", &sql, &[&waiting.id]).await.map(drop)
    }
}
