//! Takes the values of columns out of documents.

use std::fmt::Write as _;

use foldhash::HashMap;
use tidegate_proto::DocumentError;
use tidegate_proto::document::{Node, Part};
use tidegate_proto::schema::path_text;

use super::column::Column;
use super::value::{Cell, MISSING, convert};
use crate::error::{Error, ErrorKind, Result};

/// Columns, and where their values are. A document costs time by its own fields, however many
/// columns there are.
#[derive(Debug)]
pub(crate) struct Projection {
    columns: Vec<Column>,
    /// The indexes of columns, by the first name of their paths.
    by_field: HashMap<String, Vec<usize>>,
    required: Vec<usize>,
}

/// What a document has for the columns. Reused from one to the next.
#[derive(Debug, Default)]
pub(crate) struct Row<'a> {
    /// With the indexes of their columns, in no order. Other columns are null.
    pub(crate) cells: Vec<(usize, Cell<'a>)>,
    /// Fields whose values do not fit, and why: `total: is out of range; id: is missing`.
    pub(crate) problems: String,
    /// The cells lack something that the document has.
    pub(crate) is_partial: bool,
}

impl Row<'_> {
    pub(crate) fn clear(&mut self) {
        self.cells.clear();
        self.problems.clear();
        self.is_partial = false;
    }

    fn problem(&mut self, column: &Column, why: &str) {
        let separator = if self.problems.is_empty() { "" } else { "; " };
        write!(self.problems, "{separator}{}: {why}", path_text(&column.path))
            .expect("writing to a string does not fail");
    }
}

impl Projection {
    pub(crate) fn new(columns: Vec<Column>) -> Self {
        let mut by_field = HashMap::<_, Vec<_>>::default();
        for (index, column) in columns.iter().enumerate() {
            by_field.entry(column.path[0].clone()).or_default().push(index);
        }
        let required = (0..columns.len()).filter(|index| columns[*index].required).collect();
        Self { columns, by_field, required }
    }

    pub(crate) fn columns(&self) -> &[Column] {
        &self.columns
    }

    /// The indexes of the columns whose paths begin with this name.
    pub(crate) fn columns_of(&self, field: &str) -> &[usize] {
        self.by_field.get(field).map_or(&[], Vec::as_slice)
    }

    /// Replaces the content of `row`. `Corrupt` if the document does not decode.
    pub(crate) fn apply<'a>(&self, document: Part<'a>, row: &mut Row<'a>) -> Result<()> {
        row.clear();
        self.fill(document, row).map_err(damaged)
    }

    fn fill<'a>(&self, document: Part<'a>, row: &mut Row<'a>) -> Result<(), DocumentError> {
        for column in self.required.iter().map(|index| &self.columns[*index]) {
            if value_at(document, &column.path)?.is_none() {
                row.problem(column, MISSING);
            }
        }
        let (mut reader, Node::Object(members)) = document.open()? else {
            row.is_partial = true;
            return Ok(());
        };
        for index in 0..members.count {
            let columns = self.columns_of(reader.name(&members, index)?);
            let member = reader.member(&members, index)?;
            if !matches!(member.node, Node::Null) {
                let is_kept = self.put(columns, member.node, document.inner(member.bytes), row)?;
                row.is_partial |= !is_kept;
            }
        }
        Ok(())
    }

    /// Returns whether one of `columns` has taken the whole field.
    fn put<'a>(
        &self,
        columns: &[usize],
        node: Node<'a>,
        field: Part<'a>,
        row: &mut Row<'a>,
    ) -> Result<bool, DocumentError> {
        let mut is_kept = false;
        for index in columns {
            let column = &self.columns[*index];
            let is_top = column.path.len() == 1;
            let found =
                if is_top { Some((node, field)) } else { value_at(field, &column.path[1..])? };
            match found.map(|(node, value)| convert(column.kind, node, value)) {
                Some(Ok(cell)) => {
                    row.cells.push((*index, cell));
                    is_kept |= is_top;
                }
                Some(Err(why)) => row.problem(column, why),
                None => {}
            }
        }
        Ok(is_kept)
    }
}

/// `None` if it is missing or null.
fn value_at<'a>(
    mut value: Part<'a>,
    path: &[String],
) -> Result<Option<(Node<'a>, Part<'a>)>, DocumentError> {
    for name in path {
        let Some(inner) = value.at(&[name])? else { return Ok(None) };
        value = inner;
    }
    let (_, node) = value.open()?;
    Ok((!matches!(node, Node::Null)).then_some((node, value)))
}

pub(crate) fn damaged(error: DocumentError) -> Error {
    Error::new(ErrorKind::Corrupt, "a document does not decode").because(error)
}
