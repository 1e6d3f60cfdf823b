//! The columns of a table, and the SQL for them.

use serde::{Deserialize, Serialize};

use super::config::{Column, Mode, PostgresConfig};
use super::names::{constant, quoted};
use super::staging::{self, Capacity};
use crate::sinks::{ExtendedJson, SinkShard};

/// The beginning of the comment that names a table's owner.
pub(super) const OWNER_PREFIX: &str = "tidegate: export ";

/// Selects the rows of a staging table that are for table `$1`.
const STAGED: &str = "tidegate_table = $1";

/// One column.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(super) enum Cell {
    /// The key as readable text.
    Key,
    /// The document after the change; null for a delete.
    Document,
    /// The document before the change.
    Before,
    /// A declared part of the document.
    Declared(Column),
    /// An inferred field of the document.
    Inferred(Column),
    /// The key in Tidegate's own encoding.
    KeyBytes,
    /// The shard that wrote the row: `id` in the checkpoint table.
    Shard,
    Sequence,
    /// Distinguishes several rows that were made from one change.
    Part,
    Epoch,
    Operation,
    Collection,
    CommittedAt,
    CapturedAt,
    /// What an update changed, and whether its document was looked up.
    Details,
    /// Values that do not fit their column, and why.
    Problems,
}

impl Cell {
    pub(super) fn name(&self) -> &str {
        match self {
            Self::Key => "key",
            Self::Document => "document",
            Self::Before => "before",
            Self::Declared(column) | Self::Inferred(column) => &column.name,
            Self::KeyBytes => "tidegate_key",
            Self::Shard => "tidegate_shard",
            Self::Sequence => "tidegate_sequence",
            Self::Part => "tidegate_part",
            Self::Epoch => "tidegate_epoch",
            Self::Operation => "tidegate_operation",
            Self::Collection => "tidegate_collection",
            Self::CommittedAt => "tidegate_committed_at",
            Self::CapturedAt => "tidegate_captured_at",
            Self::Details => "tidegate_details",
            Self::Problems => "tidegate_problems",
        }
    }

    /// Whether it contains a part of the document.
    pub(super) fn is_part(&self) -> bool {
        self.part().is_some()
    }

    /// Which part that is.
    pub(super) fn part(&self) -> Option<&Column> {
        if let Self::Declared(column) | Self::Inferred(column) = self { Some(column) } else { None }
    }

    /// The name of the type as PostgreSQL prints it.
    pub(super) fn sql_type(&self) -> &'static str {
        match self {
            Self::Key | Self::Operation | Self::Collection => "text",
            Self::Document | Self::Before | Self::Details => "jsonb",
            Self::Declared(column) | Self::Inferred(column) => column.kind.sql(),
            Self::KeyBytes => "bytea",
            Self::Shard | Self::Part => "integer",
            Self::Sequence | Self::Epoch => "bigint",
            Self::CommittedAt | Self::CapturedAt => "timestamp with time zone",
            Self::Problems => "text[]",
        }
    }
}

/// The columns of a table, in order. Stored as JSON with rows that wait for a window: rename nothing.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(super) struct Layout {
    pub(super) mode: Mode,
    #[serde(skip)]
    pub(super) extended_json: Option<ExtendedJson>,
    /// The owner that is named in the comment of [`Cell::Shard`], if keys of two owners could
    /// collide.
    pub(super) owner: Option<String>,
    /// Ends with [`Cell::Problems`], which reports problems of the others.
    pub(super) cells: Vec<Cell>,
}

impl Layout {
    pub(super) fn new(config: &PostgresConfig, shard: &SinkShard) -> Self {
        let mut cells = vec![Cell::Key, Cell::Document];
        if config.mode == Mode::Append {
            cells.push(Cell::Before);
        }
        cells.extend(config.columns.iter().cloned().map(Cell::Declared));
        cells.extend([Cell::KeyBytes, Cell::Shard, Cell::Sequence]);
        if config.mode == Mode::Append {
            cells.extend([Cell::Epoch, Cell::Operation, Cell::Collection, Cell::CapturedAt]);
        }
        cells.extend(config.details.then_some(Cell::Details));
        cells.extend([Cell::CommittedAt, Cell::Problems]);
        let name = |text: &str| serde_json::Value::from(text);
        let owner = format!("{OWNER_PREFIX}{}, sink {}", name(&shard.export), name(&shard.sink));
        let owner = (config.mode == Mode::Upsert).then_some(owner);
        Self { mode: config.mode, extended_json: config.extended_json, owner, cells }
    }

    /// A copy with inferred columns after the declared ones.
    pub(super) fn with(&self, inferred: Vec<Column>) -> Self {
        let mut cells = self.cells.clone();
        let index = cells.iter().position(|cell| matches!(cell, Cell::KeyBytes));
        let index = index.expect("every table has the key");
        cells.splice(index..index, inferred.into_iter().map(Cell::Inferred));
        Self {
            mode: self.mode,
            extended_json: self.extended_json,
            owner: self.owner.clone(),
            cells,
        }
    }

    /// A copy for a history in which a change may have several rows.
    pub(super) fn with_parts(&self) -> Self {
        let mut cells = self.cells.clone();
        let index = cells.iter().position(|cell| matches!(cell, Cell::Sequence));
        cells.insert(index.map_or(0, |at| at + 1), Cell::Part);
        Self {
            mode: self.mode,
            extended_json: self.extended_json,
            owner: self.owner.clone(),
            cells,
        }
    }

    fn has_parts(&self) -> bool {
        self.cells.iter().any(|cell| matches!(cell, Cell::Part))
    }

    /// The columns of the primary key.
    pub(super) fn primary(&self) -> &'static str {
        match self.mode {
            Mode::Upsert => "tidegate_key",
            Mode::Append if self.has_parts() => "tidegate_shard, tidegate_sequence, tidegate_part",
            Mode::Append => "tidegate_shard, tidegate_sequence",
        }
    }

    /// Returns the SQL that creates `table`, without inferred columns.
    pub(super) fn create(&self, table: &str) -> String {
        let primary = self.primary();
        let cells = self.cells.iter().filter(|cell| !matches!(cell, Cell::Inferred(_)));
        let create =
            format!("CREATE TABLE {table} ({}, PRIMARY KEY ({primary}));", definitions(cells));
        let Some(owner) = &self.owner else { return create };
        let (shard, owner) = (Cell::Shard, constant(owner));
        format!("{create} COMMENT ON COLUMN {table}.{} IS {owner};", shard.name())
    }

    /// Returns the COPY statement for rows of [`encode`](super::encode), directly into `table`.
    pub(super) fn copy(&self, table: &str) -> String {
        format!("COPY {table} ({}) FROM STDIN (FORMAT binary)", self.names())
    }

    /// The same for a staging table, whose rows start with the number of their table.
    pub(super) fn copy_staged(&self, staging: &str) -> String {
        let names = self.staged_names();
        format!("COPY {staging} ({}, {names}) FROM STDIN (FORMAT binary)", staging::TABLE)
    }

    /// Returns the SQL that merges the rows that are staged for table `$1`.
    ///
    /// A row that this shard has already written with the same or a higher sequence is kept. The
    /// caller compares the counts, and reports a table that is ahead of its checkpoint. Sequences
    /// of different shards are not comparable. There the later write is newer, because a shard is
    /// only written once all earlier shards with its keys are complete.
    pub(super) fn merge(&self, table: &str, staging: &str) -> String {
        let (names, staged, replace) = (self.names(), self.staged_names(), self.on_conflict(""));
        format!(
            "INSERT INTO {table} AS old ({names}) SELECT {staged} FROM {staging} \
             WHERE {STAGED} AND document IS NOT NULL {replace}"
        )
    }

    /// The end of a merge. `more` are further assignments, each after a comma.
    pub(super) fn on_conflict(&self, more: &str) -> String {
        let names = self.cells.iter().map(|cell| quoted(cell.name()));
        let set: Vec<_> = names.map(|name| format!("{name} = EXCLUDED.{name}")).collect();
        format!(
            "ON CONFLICT (tidegate_key) DO UPDATE SET {}{more} \
             WHERE old.tidegate_shard <> EXCLUDED.tidegate_shard \
             OR old.tidegate_sequence < EXCLUDED.tidegate_sequence",
            set.join(", "),
        )
    }

    /// Returns the SQL that applies the staged deletes.
    pub(super) fn delete(table: &str, staging: &str) -> String {
        format!(
            "DELETE FROM {table} old USING {staging} new WHERE {STAGED} AND new.document IS NULL \
             AND old.tidegate_key = new.tidegate_key"
        )
    }

    /// Returns the SQL that clears `columns` in rows that staged ones are about to replace.
    pub(super) fn clear(table: &str, staging: &str, columns: &[String]) -> String {
        let set: Vec<_> = columns.iter().map(|name| format!("{} = NULL", quoted(name))).collect();
        format!(
            "UPDATE {table} old SET {} FROM {staging} new WHERE {STAGED} \
             AND new.document IS NOT NULL AND old.tidegate_key = new.tidegate_key",
            set.join(", ")
        )
    }

    pub(super) fn names(&self) -> String {
        let names = self.cells.iter().map(|cell| quoted(cell.name()));
        names.collect::<Vec<_>>().join(", ")
    }

    /// The names of the columns in a staging table, which serves many tables.
    pub(super) fn staged_names(&self) -> String {
        let mut capacity = Capacity::default();
        let names = self.cells.iter().map(|cell| match cell.is_part() {
            true => quoted(&capacity.take(cell.sql_type())),
            false => quoted(cell.name()),
        });
        names.collect::<Vec<_>>().join(", ")
    }
}

fn definitions<'a>(cells: impl Iterator<Item = &'a Cell>) -> String {
    let one = |cell: &Cell| {
        // Changes with a single row are written without this column.
        let default = if matches!(cell, Cell::Part) { " DEFAULT 0" } else { "" };
        format!("{} {}{default}", quoted(cell.name()), cell.sql_type())
    };
    cells.map(one).collect::<Vec<_>>().join(", ")
}
