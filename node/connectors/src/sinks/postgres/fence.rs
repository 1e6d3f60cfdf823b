//! The row that records how far a shard is in this database, and who may update it.
//!
//! ```text
//!   id | export | shard | sink | uid | epoch | opened | sequence | records | progress | ...
//!                               |      |       |         |
//!        another: refused or replaced   |       any other: reopen
//!                     a higher one: fenced
//! ```
//!
//! It is updated in the transaction that writes the rows, only from the state that the owner knows,
//! and only by the last one that opened it: of two owners with the same epoch, one has been
//! replaced.

use std::collections::BTreeMap;

use prost::Message as _;
use tidegate_proto::Sequence;
use tidegate_proto::v1::Progress;
use tokio_postgres::Row;

use super::client::{Session, get};
use super::connect::APPLICATION;
use super::gather::Sealed;
use super::names::{constant, quoted};
use super::pooler::Pooling;
use super::tables::qualified;
use crate::error::{Error, ErrorKind, Result};
use crate::sinks::{Committed, SinkShard};

/// The table of these rows. Each schema that is written to has one.
pub(super) const TABLE: &str = "tidegate_checkpoint";
/// Held while tables are created: two simultaneous `CREATE .. IF NOT EXISTS` can fail.
pub(super) const CREATION_LOCK: &str = "SELECT pg_advisory_xact_lock(8387236824967669861)";

/// For transactions that add a column: they wait for everyone who uses the table, and block
/// everyone who comes later. So they give up soon, and try again later.
pub(super) const LOCK_TIMEOUT: &str = "SET LOCAL lock_timeout = '2s'";

/// The right to update one row.
#[derive(Debug)]
pub(super) struct Fence {
    /// The row's id, which identifies the shard in other tables.
    pub(super) id: i32,
    pub(super) sequence: u64,
    pub(super) records: u64,
    progress: Vec<u8>,
    epoch: i64,
    opened: i64,
    /// Prepared in the session that claimed the row.
    update: tokio_postgres::Statement,
    table: String,
}

impl Fence {
    /// Takes the row from an owner with this epoch or an older one, and ends that owner's session.
    pub(super) async fn take(session: &Session, schema: &str, shard: &SinkShard) -> Result<Self> {
        let doing = "claim the checkpoint row";
        let table = qualified(schema, TABLE);
        create_table(session, schema).await?;
        let epoch = whole(shard.epoch.0)?;
        let key = RowKey::of(shard);
        if session.pooling == Pooling::None {
            key.end_session(session, &table, epoch, &shard.uid).await?;
        }
        session.run(doing, session.begin()).await?;
        let row = key.row(session, &table).await?;
        let (id, opened): (i32, i64) = (get(&row, 0)?, get(&row, 2)?);
        let admitted = match admits(&row, &table, shard) {
            Ok(()) => check_other_exports(session, &table, &key, shard).await,
            refused => refused,
        };
        if let Err(error) = admitted {
            session.run(doing, "ROLLBACK").await?;
            return Err(error);
        }
        let claim = format!(
            "UPDATE {table} SET uid = $3, epoch = $2, opened = opened + 1, updated_at = now(), \
             backend = CASE WHEN $4 THEN pg_backend_pid() END, backend_start = (SELECT \
             backend_start FROM pg_stat_activity WHERE pid = pg_backend_pid() AND $4) WHERE id = $1"
        );
        let own = session.pooling == Pooling::None;
        session.execute(doing, &claim, &[&id, &epoch, &shard.uid, &own]).await?;
        session.run(doing, "COMMIT").await?;
        let update = format!(
            "UPDATE {table} SET sequence = $1, records = $2, progress = $3, updated_at = now() \
             WHERE id = $4 AND epoch = $5 AND opened = $6 AND sequence = $7"
        );
        let update = session.prepare(doing, &update).await?;
        let (sequence, records) = (counted(&row, 3)?, counted(&row, 4)?);
        let progress = get(&row, 5)?;
        Ok(Self { id, sequence, records, progress, epoch, opened: opened + 1, update, table })
    }

    /// What the database has of the shard.
    pub(super) fn committed(&self) -> Result<Option<Committed>> {
        if self.sequence == 0 {
            return Ok(None);
        }
        let progress = Progress::decode(&self.progress[..]).map_err(|error| {
            Error::new(ErrorKind::Corrupt, "decode the progress in a tidegate_checkpoint row")
                .because(error)
        })?;
        Ok(Some(Committed { sequence: Sequence(self.sequence), progress, records: self.records }))
    }

    /// Updates the row, in the transaction that writes the rows. After an error, that transaction
    /// must not be committed.
    pub(super) async fn advance(&self, session: &Session, sealed: &Sealed) -> Result<()> {
        let doing = "update the checkpoint row";
        let (upto, records) = (whole(sealed.upto)?, whole(sealed.records)?);
        let before = whole(sealed.before)?;
        let values: [&(dyn tokio_postgres::types::ToSql + Sync); 7] =
            [&upto, &records, &sealed.progress, &self.id, &self.epoch, &self.opened, &before];
        if session.execute_prepared(doing, &self.update, &values).await? == 1 {
            return Ok(());
        }
        let select = format!("SELECT epoch FROM {} WHERE id = $1", self.table);
        let rows = session.all(doing, &select, &[&self.id]).await?;
        let found: Option<i64> = rows.first().map(|row| get(row, 0)).transpose()?;
        match found {
            Some(found) if found > self.epoch => Err(fenced(found, self.epoch)),
            _ => Err(Error::new(
                ErrorKind::Unknown,
                "the checkpoint row has changed since this owner wrote it; reopen the postgres \
                 sink",
            )),
        }
    }

    /// Call this after committing `sealed`.
    pub(super) fn record_commit(&mut self, sealed: &Sealed) {
        assert!(self.sequence == sealed.before, "commits follow one another");
        (self.sequence, self.records) = (sealed.upto, sealed.records);
    }
}

/// The columns that identify a row.
struct RowKey {
    export: String,
    shard: String,
    sink: String,
}

impl RowKey {
    /// Replaces U+0000, which PostgreSQL's text cannot contain.
    fn of(shard: &SinkShard) -> Self {
        let [export, shard, sink] =
            [&shard.export, &shard.shard, &shard.sink].map(|text| text.replace('\0', "\u{fffd}"));
        Self { export, shard, sink }
    }

    /// Ends the previous owner's session, so that a hanging transaction does not block this one.
    ///
    /// Rows only refer to sessions that end with their connection. Older versions also recorded
    /// sessions of poolers, which may serve other clients in the meantime. So sessions are not
    /// ended from behind a pooler, nor if they have another application name.
    async fn end_session(
        &self,
        session: &Session,
        table: &str,
        epoch: i64,
        uid: &str,
    ) -> Result<()> {
        let end = format!(
            "SELECT pg_terminate_backend(a.pid) FROM {table} c JOIN pg_stat_activity a \
             ON a.pid = c.backend AND a.backend_start = c.backend_start \
             WHERE (c.export, c.shard, c.sink) = ($1, $2, $3) AND c.epoch <= $4 \
             AND c.uid IN ('', $5) AND a.usename = current_user \
             AND a.application_name = '{APPLICATION}' AND a.pid <> pg_backend_pid()"
        );
        let Self { export, shard, sink } = self;
        let doing = "end the previous owner's session";
        session.all(doing, &end, &[export, shard, sink, &epoch, &uid]).await.map(drop)
    }

    /// Returns the row, locked until the transaction ends, and creates it if it is missing. It
    /// selects first, because even an insert that does nothing uses up an id.
    async fn row(&self, session: &Session, table: &str) -> Result<Row> {
        let doing = "claim the checkpoint row";
        let names: [&(dyn tokio_postgres::types::ToSql + Sync); 3] =
            [&self.export, &self.shard, &self.sink];
        let select = format!(
            "SELECT id, epoch, opened, sequence, records, progress, uid FROM {table} \
             WHERE (export, shard, sink) = ($1, $2, $3) FOR UPDATE"
        );
        if let Some(row) = session.all(doing, &select, &names).await?.pop() {
            return Ok(row);
        }
        let insert = format!(
            "INSERT INTO {table} (export, shard, sink) VALUES ($1, $2, $3) ON CONFLICT DO NOTHING"
        );
        session.execute(doing, &insert, &names).await?;
        session.one(doing, &select, &names).await
    }
}

/// Checks that the shard may update the row.
fn admits(row: &Row, table: &str, shard: &SinkShard) -> Result<()> {
    let (found, own): (i64, i64) = (get(row, 1)?, whole(shard.epoch.0)?);
    let (uid, delivered): (String, _) = (get(row, 6)?, Sequence(counted(row, 3)?));
    if shard.owns(&uid, delivered, "the database", &remedy(table, shard))? && found > own {
        return Err(fenced(found, own));
    }
    Ok(())
}

/// Refuses the shard if another export of the same name has delivered, even if its shards have
/// other names: both would write the same tables.
async fn check_other_exports(
    session: &Session,
    table: &str,
    key: &RowKey,
    shard: &SinkShard,
) -> Result<()> {
    // Invalidate claims of exports that have delivered nothing: they check again before they write.
    let invalidate = format!(
        "UPDATE {table} SET opened = opened + 1 WHERE (export, sink) = ($1, $2) \
         AND shard <> $3 AND sequence = 0 AND uid NOT IN ('', $4)"
    );
    let doing = "look for another export's checkpoint rows";
    let RowKey { export, shard: of_shard, sink } = key;
    session.execute(doing, &invalidate, &[export, sink, of_shard, &shard.uid]).await?;
    check_not_delivered(session, table, key, shard).await
}

/// Refuses the shard if another export of the same name has delivered. Changes nothing.
pub(super) async fn admits_export(
    session: &Session,
    schema: &str,
    shard: &SinkShard,
) -> Result<()> {
    let table = qualified(schema, TABLE);
    let found = "SELECT EXISTS (SELECT FROM pg_attribute WHERE attrelid = to_regclass($1) \
                 AND attname = 'uid' AND NOT attisdropped)";
    let found = session.one("look for the checkpoint table", found, &[&table]).await?;
    if !get::<bool>(&found, 0)? {
        return Ok(());
    }
    check_not_delivered(session, &table, &RowKey::of(shard), shard).await
}

/// The id and the sequence of each row of an export's sink, by shard.
pub(super) async fn rows_of(
    session: &Session,
    schema: &str,
    of: &SinkShard,
) -> Result<BTreeMap<String, (i32, u64)>> {
    let table = qualified(schema, TABLE);
    let sql =
        format!("SELECT shard, id, sequence FROM {table} WHERE (export, sink, uid) = ($1, $2, $3)");
    let rows =
        session.all("read the checkpoint rows", &sql, &[&of.export, &of.sink, &of.uid]).await?;
    rows.iter().map(|row| Ok((get(row, 0)?, (get(row, 1)?, counted(row, 2)?)))).collect()
}

/// Checks that no other export of the same name has delivered.
async fn check_not_delivered(
    session: &Session,
    table: &str,
    key: &RowKey,
    shard: &SinkShard,
) -> Result<()> {
    let doing = "look for another export's checkpoint rows";
    let RowKey { export, sink, .. } = key;
    let others = format!(
        "SELECT uid, sequence FROM {table} WHERE (export, sink) = ($1, $2) AND sequence > 0 \
         AND uid NOT IN ('', $3) LIMIT 1"
    );
    match session.all(doing, &others, &[export, sink, &shard.uid]).await?.pop() {
        None => Ok(()),
        Some(row) => {
            let (uid, delivered): (String, _) = (get(&row, 0)?, Sequence(counted(&row, 1)?));
            shard.owns(&uid, delivered, "the database", &remedy(table, shard)).map(drop)
        }
    }
}

fn remedy(table: &str, shard: &SinkShard) -> String {
    format!(
        "To start over, drop the tables it wrote and DELETE FROM {table} WHERE export = {} AND \
         sink = {}; or set another `schema`",
        constant(&shard.export),
        constant(&shard.sink)
    )
}

/// Creates schema and table if they are missing. If they exist, no right to create any is needed.
pub(super) async fn create_table(session: &Session, schema: &str) -> Result<()> {
    let table = qualified(schema, TABLE);
    let (doing, begin) = ("create the checkpoint table", session.begin());
    let found = "SELECT to_regnamespace($1) IS NOT NULL, to_regclass($2) IS NOT NULL, \
                 EXISTS (SELECT FROM pg_attribute WHERE attrelid = to_regclass($2) \
                 AND attname = 'uid' AND NOT attisdropped)";
    let found = session.one(doing, found, &[&quoted(schema), &table]).await?;
    let (namespace, relation): (bool, bool) = (get(&found, 0)?, get(&found, 1)?);
    if relation {
        // Tables of older versions lack this column.
        let uid = format!(
            "{begin}; {CREATION_LOCK}; {LOCK_TIMEOUT}; ALTER TABLE {table} \
             ADD COLUMN IF NOT EXISTS uid text NOT NULL DEFAULT ''; COMMIT"
        );
        let doing = "add the column uid (text NOT NULL DEFAULT '') to tidegate_checkpoint; its \
                     owner can also do it by hand";
        return if get(&found, 2)? { Ok(()) } else { session.run(doing, &uid).await };
    }
    let schema = match namespace {
        true => String::new(),
        false => format!("CREATE SCHEMA IF NOT EXISTS {};", quoted(schema)),
    };
    let sql = format!(
        "{begin}; {CREATION_LOCK}; {schema} \
         CREATE TABLE IF NOT EXISTS {table} ( \
         id integer GENERATED ALWAYS AS IDENTITY PRIMARY KEY, \
         export text NOT NULL, shard text NOT NULL, sink text NOT NULL, \
         uid text NOT NULL DEFAULT '', \
         epoch bigint NOT NULL DEFAULT 0, opened bigint NOT NULL DEFAULT 0, \
         sequence bigint NOT NULL DEFAULT 0, records bigint NOT NULL DEFAULT 0, \
         progress bytea NOT NULL DEFAULT '', \
         backend integer, backend_start timestamp with time zone, \
         updated_at timestamp with time zone, \
         UNIQUE (export, shard, sink)); COMMIT"
    );
    session.run(doing, &sql).await
}

fn fenced(found: i64, own: i64) -> Error {
    let what = format!("the checkpoint row is at epoch {found}, this owner has {own}");
    Error::new(ErrorKind::Fenced, what)
}

fn whole(number: u64) -> Result<i64> {
    i64::try_from(number).map_err(|_| {
        Error::new(ErrorKind::Corrupt, "a number of 2^63 or more for the checkpoint row")
    })
}

fn counted(row: &Row, column: usize) -> Result<u64> {
    u64::try_from(get::<i64>(row, column)?).map_err(|_| {
        Error::new(ErrorKind::Corrupt, "a negative number in a tidegate_checkpoint row")
    })
}
