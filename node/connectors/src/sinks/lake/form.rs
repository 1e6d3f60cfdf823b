//! The form of documents in a data file: variants, or JSON text for readers without variants.

use std::sync::Arc;

use arrow::array::{ArrayRef, StringBuilder};
use arrow::datatypes::{DataType, Field};
use arrow::error::ArrowError;
use parquet::variant::VariantType;
use tidegate_proto::document::{Dictionary, DocumentError, Part};

use super::columns::{Documents, Names};
use crate::sinks::json::{ExtendedJson, write_document};

/// The form of a file's columns of documents.
#[derive(Clone, Debug)]
pub(super) enum Form {
    /// Variants, with columns for the fields of this struct, if any.
    Variant(Option<DataType>),
    /// JSON as in every other sink: numbers are exact, and types that JSON lacks are tagged.
    Json(Option<ExtendedJson>),
}

/// Builds a column of documents.
pub(super) enum Column {
    Variant(Documents),
    Json {
        texts: StringBuilder,
        /// The text of one document. Its memory is reused.
        text: Vec<u8>,
        extended: Option<ExtendedJson>,
    },
}

impl Form {
    /// The same form, without columns for fields.
    pub(super) fn plain(&self) -> Self {
        match self {
            Self::Variant(_) => Self::Variant(None),
            Self::Json(extended) => Self::Json(*extended),
        }
    }

    /// A nullable column of this form.
    pub(super) fn field(&self, name: &str) -> Result<Field, ArrowError> {
        let column = Column::new(self, 0)?.finish()?;
        let mut field = Field::new(name, column.data_type().clone(), true);
        if matches!(self, Self::Variant(_)) {
            field.try_with_extension_type(VariantType)?;
        }
        Ok(field)
    }
}

impl Column {
    pub(super) fn new(form: &Form, rows: usize) -> Result<Self, ArrowError> {
        Ok(match form {
            Form::Variant(shape) => Self::Variant(Documents::new(shape.as_ref(), rows)?),
            &Form::Json(extended) => Self::Json {
                texts: StringBuilder::with_capacity(rows, 0),
                text: Vec::new(),
                extended,
            },
        })
    }

    /// Adds a document. `names` is shared by all documents with this dictionary, and is `None` at
    /// first. After an error, the column must not be used.
    pub(super) fn push<'a>(
        &mut self,
        dictionary: &'a [u8],
        names: &mut Option<Names<'a>>,
        value: &[u8],
        layout: &[u8],
    ) -> Result<(), DocumentError> {
        match self {
            Self::Variant(column) => {
                let names = match names {
                    Some(names) => names,
                    vacant => vacant.insert(column.names(dictionary)?),
                };
                column.push(names, value)
            }
            Self::Json { texts, text, extended } => {
                text.clear();
                let document = Part::new(Dictionary::parse(dictionary)?, value);
                write_document(document, layout, *extended, text)
                    .map_err(|_| DocumentError::Corrupt("it has no JSON"))?;
                let text = str::from_utf8(text);
                texts.append_value(text.map_err(|_| DocumentError::Corrupt("not UTF-8"))?);
                Ok(())
            }
        }
    }

    /// Adds a row without a document.
    pub(super) fn push_none(&mut self) {
        match self {
            Self::Variant(column) => column.push_none(),
            Self::Json { texts, .. } => texts.append_null(),
        }
    }

    pub(super) fn finish(self) -> Result<ArrayRef, ArrowError> {
        Ok(match self {
            Self::Variant(column) => Arc::new(column.finish()?),
            Self::Json { mut texts, .. } => Arc::new(texts.finish()),
        })
    }
}
