//! Reads tables back in the order of their primary keys. Each page is a statement of its own: a long
//! transaction would hold back the vacuum, and keep writers from adding columns.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::error::Error as StdError;
use std::sync::Arc;

use bytes::Bytes;
use tidegate_proto::{Key, hex};
use tokio_postgres::Row;
use tokio_postgres::types::{FromSql, Type};
use tonic::async_trait;

use super::client::{Session, get};
use super::config::{Column, ColumnType, Mode, PostgresConfig};
use super::encode::{KEY_BYTES_MAX, corrupt, key_text, stored_key, without_nul};
use super::infer::{Columns, ExistingColumn, Fields};
use super::layout::Cell;
use super::names::{self, quoted};
use super::{SYSTEM, convert, tables};
use crate::error::Result;
use crate::kit::blocking;
use crate::sinks::read_back::ColumnSum;
use crate::sinks::{
    Commit, Content, Coverage, FoundRow, Keeps, ReadBack, Reading, SinkShard, Written, digest,
};

/// A page has about this size. It begins with one row, since that may have many megabytes.
const PAGE_BYTES: usize = 4 << 20;
const PAGE_ROWS_MAX: usize = 20_000;
/// The columns before those with parts of the document.
const OWN: usize = 7;
/// The tables in schema `$1` that may be ours.
const TABLES: &str = "SELECT relname::text FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace \
    JOIN pg_attribute ON attrelid = c.oid AND attname = 'tidegate_key' \
    WHERE nspname = $1 AND relkind IN ('r', 'p')";

pub(super) struct PostgresReadBack {
    config: PostgresConfig,
    of: SinkShard,
    /// By table, its declared and inferred columns; empty unless columns are inferred.
    tables: BTreeMap<String, Vec<Column>>,
}

/// One table that is read.
#[derive(Clone)]
struct Scan {
    table: String,
    collection: String,
    /// The index of each shard, by its id in the checkpoint table.
    shards: Arc<HashMap<i32, u32>>,
    reading: Arc<Reading>,
}

/// A value in the wire format of its type.
struct Wire<'a>(&'a [u8]);

impl<'a> FromSql<'a> for Wire<'a> {
    fn from_sql(_: &Type, raw: &'a [u8]) -> Result<Self, Box<dyn StdError + Sync + Send>> {
        Ok(Self(raw))
    }

    fn accepts(_: &Type) -> bool {
        true
    }
}

impl PostgresReadBack {
    pub(super) async fn open(config: &PostgresConfig, of: &SinkShard) -> Result<Self> {
        let (session, columns) = (Session::connect(config).await?, Columns::new(config, of));
        let mut tables = BTreeMap::new();
        let listed = session.all("list tables", TABLES, &[&config.schema]).await?;
        for row in listed.iter().filter(|_| columns.infers()) {
            let name: String = get(row, 0)?;
            let qualified = tables::qualified(&config.schema, &name);
            let existing = tables::existing_columns(&session, &qualified).await?;
            let state = columns.decide(&existing, &Fields::new())?.state;
            tables
                .insert(name, state.layout.cells.iter().filter_map(Cell::part).cloned().collect());
        }
        Ok(Self { config: config.clone(), of: of.clone(), tables })
    }

    fn table(&self, shard: &str, collection: &str) -> String {
        let shard = SinkShard { shard: shard.to_owned(), ..self.of.clone() };
        names::table(&self.config.table, &shard, collection)
    }

    fn parts(&self, table: &str) -> &[Column] {
        self.tables.get(table).unwrap_or(&self.config.columns)
    }

    async fn shard_ids(&self, session: &Session, reading: &Reading) -> Result<HashMap<i32, u32>> {
        let table = tables::qualified(&self.config.schema, "tidegate_checkpoint");
        if tables::existing_columns(session, &table).await?.is_empty() {
            return Ok(HashMap::new());
        }
        let sql = format!("SELECT id, shard FROM {table} WHERE export = $1 AND sink = $2");
        let rows = session.all("list shards", &sql, &[&self.of.export, &self.of.sink]).await?;
        let (indexes, mut ids) =
            (HashMap::<_, _>::from_iter(reading.names().map(|(at, it)| (it, at))), HashMap::new());
        for row in &rows {
            let (id, name): (i32, &str) = (get(row, 0)?, get(row, 1)?);
            ids.extend(indexes.get(name).map(|index| (id, *index)));
        }
        Ok(ids)
    }

    /// The query for the rows after `$1` (and `$2`), without its limit. A missing column is null.
    fn query(&self, table: &str, existing: &[ExistingColumn], keys: &[Bytes]) -> String {
        let own = [Cell::KeyBytes, Cell::Shard, Cell::Sequence, Cell::Key, Cell::Document];
        let names = own.iter().chain([&Cell::Collection]).map(Cell::name);
        let names = names.chain(self.parts(table).iter().map(|it| it.name.as_str())).map(|name| {
            if existing.iter().any(|it| it.name == name) { quoted(name) } else { "NULL".to_owned() }
        });
        // Of a row that another program has written, only the stored key may be known.
        let keys = BTreeSet::from_iter(keys.iter().flat_map(|it| [stored_key(it), it.clone()]));
        let keys =
            Vec::from_iter(keys.iter().map(|it| format!("decode('{}', 'hex')", hex::encode(it))));
        let (transaction, only) = match keys.is_empty() {
            true => ("NULL::bigint", String::new()),
            false => ("xmin::text::bigint", format!("AND tidegate_key IN ({})", keys.join(", "))),
        };
        let mut names = Vec::from_iter(names);
        names.insert(OWN - 1, transaction.to_owned());
        let (order, after) = match self.config.mode {
            Mode::Upsert => ("tidegate_key", "$1"),
            Mode::Append => ("tidegate_shard, tidegate_sequence", "$1, $2"),
        };
        let (names, table) = (names.join(", "), tables::qualified(&self.config.schema, table));
        format!("SELECT {names} FROM {table} WHERE ({order}) > ({after}) {only} ORDER BY {order}")
    }

    async fn read_table(self: &Arc<Self>, session: &Session, scan: Scan) -> Result<()> {
        let qualified = tables::qualified(&self.config.schema, &scan.table);
        let existing = tables::existing_columns(session, &qualified).await?;
        let (query, doing) =
            (self.query(&scan.table, &existing, &scan.reading.keys), format!("read {qualified}"));
        let (mut key, mut shard, mut sequence, mut limit) = (Vec::<u8>::new(), i32::MIN, 0_i64, 1);
        while !existing.is_empty() {
            let sql = format!("{query} LIMIT {limit}");
            let rows = match self.config.mode {
                Mode::Upsert => session.all(&doing, &sql, &[&key]).await?,
                Mode::Append => session.all(&doing, &sql, &[&shard, &sequence]).await?,
            };
            let Some(last) = rows.last() else { break };
            match self.config.mode {
                Mode::Upsert => key = get(last, 0)?,
                Mode::Append => (shard, sequence) = (get(last, 1)?, get(last, 2)?),
            }
            let (database, scan, is_last) = (Arc::clone(self), scan.clone(), rows.len() < limit);
            let bytes = rows.iter().map(Row::raw_size_bytes).sum::<usize>().max(1);
            limit = (PAGE_BYTES * limit / bytes).clamp(1, PAGE_ROWS_MAX.min(limit * 4));
            blocking(SYSTEM, move || rows.iter().try_for_each(|row| database.take(row, &scan)))
                .await?;
            if is_last {
                break;
            }
        }
        Ok(())
    }

    fn take(&self, row: &Row, scan: &Scan) -> Result<()> {
        let wire = |index| get::<Option<Wire<'_>>>(row, index).map(|it| it.map(|it| it.0));
        let (text, is_history) = (wire(3)?.unwrap_or_default(), self.config.mode == Mode::Append);
        let key = whole_key(wire(0)?.unwrap_or_default(), text);
        let shard = get::<Option<i32>>(row, 1)?.and_then(|id| scan.shards.get(&id).copied());
        let change = shard.zip(get::<Option<i64>>(row, 2)?.map(i64::cast_unsigned));
        let collection = match is_history {
            // Other exports may share the table. The marks of gaps have no key.
            true if shard.is_none() || key.is_empty() => return Ok(()),
            true => get::<Option<&str>>(row, 5)?.unwrap_or_default(),
            false => &scan.collection,
        };
        let commit = get::<Option<i64>>(row, 6)?
            .map_or(Commit::Unknown, |id| Commit::Transaction(&scan.table, id));
        let found = FoundRow::new(collection, &key, Content::Unknown);
        scan.reading.report(FoundRow { change, commit, ..found }, || {
            let mut columns = ColumnSum::default();
            columns.add(Cell::Key.name(), text);
            for (index, column) in (OWN..).zip(self.parts(&scan.table)) {
                wire(index)?.inspect(|value| add(column, value, &mut columns));
            }
            Ok(match wire(4)? {
                None if is_history => Content::Absent,
                jsonb => columns.with(jsonb.and_then(|it| it.get(1..)).unwrap_or_default()),
            })
        })
    }
}

#[async_trait]
impl ReadBack for PostgresReadBack {
    fn columns(&self) -> String {
        format!("{:?}", self.tables)
    }

    fn content(&self, row: &Written<'_>) -> Result<Content> {
        let (mut columns, mut wire) = (ColumnSum::default(), Vec::new());
        let key = Key::from_bytes(Bytes::copy_from_slice(row.key));
        key_text(&key, &mut wire)?;
        columns.add(Cell::Key.name(), &wire);
        for column in self.parts(&self.table(row.shard, row.collection)) {
            let value = row.document.at(&column.path());
            let value = value.map_err(|error| corrupt("a document").because(error))?;
            wire.clear();
            if convert::write(column.kind, value, &mut wire) == Ok(true) {
                add(column, &wire, &mut columns);
            }
        }
        let json = row.json(self.config.extended_json)?;
        Ok(columns.with(&without_nul(&json)?.unwrap_or(json)))
    }

    async fn read(self: Arc<Self>, reading: Arc<Reading>) -> Result<Coverage> {
        let session = Session::connect(&self.config).await?;
        let (shards, mut tables) =
            (Arc::new(self.shard_ids(&session, &reading).await?), BTreeMap::new());
        for collection in &reading.collections {
            tables.extend(reading.names().map(|(_, it)| (self.table(it, collection), collection)));
        }
        for (table, collection) in tables {
            let (shards, reading) = (Arc::clone(&shards), Arc::clone(&reading));
            let scan = Scan { table, collection: collection.clone(), shards, reading };
            self.read_table(&session, scan).await?;
        }
        let keeps = if self.config.mode == Mode::Upsert { Keeps::Rows } else { Keeps::Changes };
        Ok(Coverage { keeps, ..Coverage::default() })
    }
}

fn add(column: &Column, wire: &[u8], columns: &mut ColumnSum) {
    match (column.kind, wire) {
        (ColumnType::Jsonb, [_version, json @ ..]) => {
            columns.add(&column.name, &digest::of(json).to_le_bytes());
        }
        // Its fourth field is only the number of places to show.
        (ColumnType::Numeric, _) if wire.len() >= 8 => {
            columns.add(&column.name, &[&wire[..6], &wire[8..]].concat());
        }
        _ => columns.add(&column.name, wire),
    }
}

/// A key that was cut is whole in its `text`.
fn whole_key(stored: &[u8], text: &[u8]) -> Bytes {
    let plain = || Key::string(str::from_utf8(text).ok()?).ok();
    let candidates = (stored.len() > KEY_BYTES_MAX).then(|| [plain(), digest::key_of(text)]);
    let mut candidates = candidates.into_iter().flatten().flatten().map(Key::into_bytes);
    candidates.find(|it| stored_key(it) == stored).unwrap_or_else(|| Bytes::copy_from_slice(stored))
}
