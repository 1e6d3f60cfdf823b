//! Decides which fields of a collection's schema get a column, and of which type.
//!
//! The table itself is the record: the comment of an inferred column names its field, so all
//! writers fill the same columns from the same fields. A column is never changed. Values that do
//! not fit are reported as for declared columns.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use tidegate_proto::v1::{FieldType, ValueKind};

use super::config::{Column, ColumnType, PostgresConfig, refuse};
use super::layout::{Cell, Layout};
use super::names;
use crate::error::Result;
use crate::schema::{self, Collection};
use crate::sinks::SinkShard;

/// The beginning of an inferred column's comment. The field's name follows as JSON.
const COMMENT_PREFIX: &str = "tidegate: field ";

/// Fields with values but without a column, and a type that holds all values seen.
pub(super) type Fields = BTreeMap<String, ColumnType>;

/// The columns of a sink's tables.
#[derive(Clone, Debug)]
pub(super) struct Columns {
    /// The columns that every table has.
    pub(super) base: Arc<Layout>,
    /// The most inferred columns of a table.
    max: usize,
    /// Fields that are declared, or have the name of a declared column.
    declared: HashSet<String>,
    /// The tables that were examined, if columns are inferred.
    tables: HashMap<String, TableColumns>,
}

/// The decisions about a table's fields.
#[derive(Clone, Debug)]
pub(super) struct TableColumns {
    pub(super) layout: Arc<Layout>,
    /// Fields with a column, and those that cannot have one.
    decided: HashSet<String>,
    /// All columns are in use, so all other fields stay in the document.
    full: bool,
}

/// A column that exists in a table.
#[derive(Clone, Debug)]
pub(super) struct ExistingColumn {
    pub(super) name: String,
    /// The name of the type as PostgreSQL prints it.
    pub(super) kind: String,
    pub(super) comment: Option<String>,
}

/// The changes that a table needs.
#[derive(Debug)]
pub(super) struct Decision {
    /// Columns to add.
    pub(super) add: Vec<Cell>,
    /// Columns of others that have the name of a field.
    pub(super) foreign: Vec<String>,
    /// The state of the table once they are added.
    pub(super) state: TableColumns,
}

impl Columns {
    /// Starts with the columns that every table has. [`Columns::set_table`] adds others.
    pub(super) fn new(config: &PostgresConfig, shard: &SinkShard) -> Self {
        let mut declared = HashSet::new();
        for column in &config.columns {
            declared.insert(column.name.clone());
            if let [field] = column.path()[..] {
                declared.insert(field.to_owned());
            }
        }
        let (base, max) = (Arc::new(Layout::new(config, shard)), config.columns_inferred());
        Self { base, max, declared, tables: HashMap::new() }
    }

    /// Whether columns are inferred.
    pub(super) fn infers(&self) -> bool {
        self.max > 0
    }

    /// The most inferred columns of a table.
    pub(super) fn max_inferred(&self) -> usize {
        self.max
    }

    /// The layout of a table's rows.
    pub(super) fn layout(&self, table: &str) -> &Arc<Layout> {
        self.tables.get(table).map_or(&self.base, |state| &state.layout)
    }

    /// Whether the table was examined.
    pub(super) fn has_examined(&self, table: &str) -> bool {
        self.tables.contains_key(table)
    }

    /// Stores the decisions about a table.
    pub(super) fn set_table(&mut self, table: String, state: TableColumns) {
        self.tables.insert(table, state);
    }

    /// Whether nothing was decided about the field yet.
    fn is_undecided(&self, table: &str, field: &str) -> bool {
        let decided = |state: &TableColumns| state.full || state.decided.contains(field);
        !self.declared.contains(field) && !self.tables.get(table).is_some_and(decided)
    }

    /// Adds the fields of `collection` to `fields` about which nothing was decided for `table` yet.
    /// Columns of the export's contract count if they are whole fields.
    pub(super) fn find(&self, table: &str, collection: &Collection, fields: &mut Fields) {
        for column in collection.columns() {
            let [name] = &column.path[..] else { continue };
            let kind = match column.field {
                Some(index) => {
                    collection.schema.fields[index].value_types().map(holding).reduce(joined)
                }
                None => Some(declared(column.kind)),
            };
            if let Some(kind) = kind.filter(|_| self.is_undecided(table, name)) {
                let known = fields.entry(name.clone()).or_insert(kind);
                *known = joined(*known, kind);
            }
        }
    }

    /// Decides which columns `fields` get in a table with the columns `existing`.
    pub(super) fn decide(&self, existing: &[ExistingColumn], fields: &Fields) -> Result<Decision> {
        let mut columns = Vec::new();
        let mut decided = HashSet::new();
        let of_base = |name: &String| self.base.cells.iter().any(|cell| cell.name() == name);
        for column in existing.iter().filter(|column| !of_base(&column.name)) {
            let Some(field) = column.field() else { continue };
            columns.push(column.column(&field)?);
            decided.insert(field);
        }
        let (mut add, mut foreign, mut full) = (Vec::new(), Vec::new(), false);
        for (field, kind) in fields {
            if decided.contains(field) {
                continue;
            }
            let column = Column::inferred(names::column(field), field, *kind);
            if existing.iter().any(|other| other.name == column.name) {
                foreign.push(column.name);
            } else if columns.len() == self.max {
                full = true;
                continue;
            } else {
                add.push(Cell::Inferred(column.clone()));
                columns.push(column);
            }
            decided.insert(field.clone());
        }
        let layout = Arc::new(self.base.with(columns));
        Ok(Decision { add, foreign, state: TableColumns { layout, decided, full } })
    }
}

impl TableColumns {
    /// Whether fields stay in the document because all columns are in use.
    pub(super) fn is_full(&self) -> bool {
        self.full
    }
}

impl ExistingColumn {
    /// The field that it was inferred from.
    fn field(&self) -> Option<String> {
        let line = self.comment.as_ref()?.lines().next()?;
        serde_json::from_str(line.strip_prefix(COMMENT_PREFIX)?).ok()
    }

    fn column(&self, field: &str) -> Result<Column> {
        let kind = ColumnType::ALL.into_iter().find(|kind| kind.sql() == self.kind);
        let kind = kind.ok_or_else(|| {
            refuse(&format!(
                "inferred column \"{}\" is {}, which is not a supported type; alter it, or \
                 remove its comment to exclude it",
                self.name, self.kind
            ))
        })?;
        Ok(Column::inferred(self.name.clone(), field, kind))
    }
}

/// The comment that marks a column as inferred from `field`.
pub(super) fn comment(field: &str) -> String {
    format!("{COMMENT_PREFIX}{}", serde_json::Value::from(field))
}

fn holding(seen: &FieldType) -> ColumnType {
    match seen.kind() {
        ValueKind::Boolean => ColumnType::Boolean,
        ValueKind::Integer => ColumnType::Bigint,
        ValueKind::Decimal | ValueKind::LargeNumber => ColumnType::Numeric,
        ValueKind::Double => ColumnType::Double,
        ValueKind::Text => ColumnType::Text,
        ValueKind::Binary => ColumnType::Bytea,
        ValueKind::Timestamp => ColumnType::Timestamptz,
        ValueKind::Array | ValueKind::Object | ValueKind::Null | ValueKind::Unspecified => {
            ColumnType::Jsonb
        }
    }
}

fn declared(kind: schema::ColumnType) -> ColumnType {
    match kind {
        schema::ColumnType::Boolean => ColumnType::Boolean,
        schema::ColumnType::Bigint => ColumnType::Bigint,
        schema::ColumnType::Decimal { .. } => ColumnType::Numeric,
        schema::ColumnType::Double => ColumnType::Double,
        schema::ColumnType::Text | schema::ColumnType::Date => ColumnType::Text,
        schema::ColumnType::Binary => ColumnType::Bytea,
        schema::ColumnType::Timestamp => ColumnType::Timestamptz,
        schema::ColumnType::Json => ColumnType::Jsonb,
    }
}

/// A type that holds the values of both.
fn joined(one: ColumnType, other: ColumnType) -> ColumnType {
    use ColumnType::{Bigint, Double, Jsonb, Numeric};
    let is_number = |kind| matches!(kind, Bigint | Numeric | Double);
    match () {
        () if one == other => one,
        () if is_number(one) && is_number(other) => Numeric,
        () => Jsonb,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kit::parse;
    use crate::schema::tests::learned;
    use crate::sinks::contract::shard;

    fn columns(settings: &str) -> Columns {
        let text = format!("url = \"postgres://u@h/d\"\n{settings}");
        let config = parse::<PostgresConfig>("[[sink]]", toml::from_str(&text).unwrap()).unwrap();
        config.validate().unwrap();
        Columns::new(&config, &shard(1))
    }

    fn found(columns: &Columns, documents: &[&str]) -> Fields {
        let mut fields = Fields::new();
        columns.find("items", &learned("", documents), &mut fields);
        fields
    }

    fn existing(name: &str, kind: &str, comment: Option<String>) -> ExistingColumn {
        ExistingColumn { name: name.to_owned(), kind: kind.to_owned(), comment }
    }

    fn kinds(fields: &Fields) -> Vec<(&str, ColumnType)> {
        fields.iter().map(|(name, kind)| (&name[..], *kind)).collect()
    }

    #[test]
    fn the_inferred_type_holds_all_values_seen() {
        let columns = columns("columns-inferred = true");
        let documents = [
            r#"{"a": 1, "b": true, "c": 1, "d": null, "e": "x", "f": {"g": 1}, "n": null}"#,
            r#"{"a": 2, "b": "no", "c": 1.5, "d": {"$timestamp": "2026-01-31T12:00:00Z"}}"#,
            r#"{"h": {"$number": "1e400"}, "i": {"$binary": "AAH/"}, "j": []}"#,
            r#"{"$number": "1e400"}"#,
            "[{\"k\": 1}]",
        ];
        let wanted = [
            ("a", ColumnType::Bigint),
            ("b", ColumnType::Jsonb),
            ("c", ColumnType::Numeric),
            ("d", ColumnType::Timestamptz),
            ("e", ColumnType::Text),
            ("f", ColumnType::Jsonb),
            ("h", ColumnType::Numeric),
            ("i", ColumnType::Bytea),
            ("j", ColumnType::Jsonb),
        ];
        assert_eq!(kinds(&found(&columns, &documents)), wanted);
        let doubles = [ColumnType::Double, ColumnType::Bigint];
        assert_eq!(joined(doubles[0], doubles[1]), ColumnType::Numeric);
        assert_eq!(joined(doubles[0], doubles[0]), ColumnType::Double);
    }

    #[test]
    fn declared_and_decided_fields_are_skipped() {
        let mut columns = columns(
            "columns-inferred = 2\ncolumns = [{ name = \"x\", type = \"text\", path = \"a\" }]",
        );
        let fields = found(&columns, &[r#"{"a": 1, "b": 1, "x": 1}"#]);
        assert_eq!(kinds(&fields), [("b", ColumnType::Bigint)]);
        let decision = columns.decide(&[], &fields).unwrap();
        assert_eq!(decision.add.len(), 1);
        columns.set_table("items".to_owned(), decision.state);
        assert_eq!(kinds(&found(&columns, &[r#"{"b": 1, "c": 1}"#])), [("c", ColumnType::Bigint)]);
    }

    #[test]
    fn existing_columns_count_and_those_of_others_are_not_written() {
        let columns = columns("columns-inferred = 2");
        let present = [
            existing("a", "numeric", Some(format!("{}\nprice", comment("a")))),
            existing("b", "text", Some("mine".to_owned())),
        ];
        let fields = found(&columns, &[r#"{"a": 1, "b": 1, "c": 1, "d": 1}"#]);
        let decision = columns.decide(&present, &fields).unwrap();
        let added: Vec<_> = decision.add.iter().map(Cell::name).collect();
        assert_eq!((added, &decision.foreign[..]), (vec!["c"], &["b".to_owned()][..]));
        assert!(decision.state.is_full(), "no column is left for d");
        let cells = decision.state.layout.cells.iter();
        let inferred: Vec<_> = cells
            .filter(|cell| matches!(cell, Cell::Inferred(_)))
            .map(|cell| (cell.name(), cell.sql_type()))
            .collect();
        assert_eq!(inferred, [("a", "numeric"), ("c", "bigint")]);
        let altered = existing("a", "money", Some(comment("a")));
        let error = columns.decide(&[altered], &fields).unwrap_err().to_string();
        assert!(error.contains("\"a\" is money"), "{error}");
    }

    #[test]
    fn any_field_name_can_be_read_from_its_comment() {
        for field in ["", "a", "a\nb", "it's \"\\\"", "ü\0"] {
            let column = existing("x", "text", Some(comment(field)));
            assert_eq!(column.field().as_deref(), Some(field));
        }
        assert_eq!(existing("x", "text", Some("total".to_owned())).field(), None);
    }
}
