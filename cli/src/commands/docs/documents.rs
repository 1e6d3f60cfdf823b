//! Reads the documents of a file, JSON or CSV.

use std::io::{BufRead, Cursor, Read as _};
use std::path::PathBuf;

use indicatif::ProgressBar;
use serde::de::IgnoredAny;
use tidegate_proto::v1::document_write::Kind;

use crate::commands::docs::input::{self, Input};
use crate::commands::docs::json::{Objects, read_error};
use crate::commands::docs::location::Location;
use crate::commands::docs::rows::{self, Rows};
use crate::commands::docs::writes::Writes;
use crate::failure::Result;

/// The most bytes read to recognize CSV.
const HEAD_BYTES_MAX: u64 = 64 << 10;

type Text = Box<dyn BufRead + Send>;

/// Returns documents one by one, as JSON text.
#[derive(Debug)]
pub(super) enum Documents<R> {
    Json(Objects<R>),
    Csv(Rows<R>),
}

/// A file of documents, and how to read it.
#[derive(Clone, Debug)]
pub(super) struct DocumentFile {
    pub(super) input: Input,
    /// The column that a CSV file must have; `None` if CSV is not accepted.
    pub(super) key: Option<String>,
    /// The columns of a CSV file that contain JSON.
    pub(super) json_columns: Vec<String>,
}

impl DocumentFile {
    /// Starts at the first document. `bar` counts the bytes read.
    pub(super) fn open(&self, bar: &ProgressBar) -> Result<Documents<Text>> {
        self.read(self.input.open(bar)?)
    }

    fn read(&self, mut text: Text) -> Result<Documents<Text>> {
        let head = head(&mut text)?;
        let first = head.trim_ascii_start().first();
        let dialect = match &self.key {
            Some(key) if !matches!(first, Some(b'{' | b'[')) => rows::dialect(&head, key),
            _ => None,
        };
        let whole: Text = Box::new(Cursor::new(head).chain(text));
        Ok(match dialect {
            Some(dialect) => Documents::Csv(Rows::new(whole, dialect, &self.json_columns)?),
            None => Documents::Json(Objects::new(whole)),
        })
    }
}

/// For `make fuzz`: reads `bytes` as a file of documents for import. Panics if a document that is
/// accepted is not JSON.
pub fn read_file_of_documents(bytes: &[u8]) {
    let Ok(text) = input::text(Box::new(Cursor::new(bytes.to_vec()))) else { return };
    let file = DocumentFile {
        input: Input::new(PathBuf::new()),
        key: Some("id".to_owned()),
        json_columns: vec!["data".to_owned()],
    };
    let Ok(mut documents) = file.read(text) else { return };
    let (mut writes, mut document) = (Writes::new(Some("items"), Some("id")), Vec::new());
    while let Ok(Some(location)) = documents.next(&mut document) {
        let Ok((_, write)) = writes.read(&document, location) else { return };
        let Some(Kind::Json(json)) = write.kind else { continue };
        assert!(serde_json::from_slice::<IgnoredAny>(&json).is_ok(), "accepted, but not JSON");
    }
}

impl<R: BufRead> Documents<R> {
    /// Reads the next document into `text` and returns where it begins; `None` at the end.
    pub(super) fn next(&mut self, text: &mut Vec<u8>) -> Result<Option<Location>> {
        match self {
            Self::Json(objects) => objects.next(text),
            Self::Csv(rows) => rows.next(text),
        }
    }
}

/// The first line that is not empty, with those before it; only the beginning of a long one, and
/// none after [`HEAD_BYTES_MAX`] of empty lines.
fn head(text: &mut Text) -> Result<Vec<u8>> {
    let (mut head, mut line) = (Vec::new(), 0);
    while head[line..].trim_ascii().is_empty() && (head.len() as u64) < HEAD_BYTES_MAX {
        line = head.len();
        let read = text.by_ref().take(HEAD_BYTES_MAX).read_until(b'\n', &mut head);
        if read.map_err(|error| read_error(Location::START, &error))? == 0 {
            break;
        }
    }
    Ok(head)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Seventeen bytes of zstd make a file of a hundred thousand empty lines.
    #[test]
    fn empty_lines_before_the_first_document_are_not_all_kept() {
        let text = || -> Text { Box::new(Cursor::new("\n".repeat(200_000) + "{\"id\":1}")) };
        assert_eq!(head(&mut text()).unwrap().len() as u64, HEAD_BYTES_MAX);
        let (input, key) = (Input::new(PathBuf::new()), Some("id".to_owned()));
        let (file, mut found) = (DocumentFile { input, key, json_columns: Vec::new() }, Vec::new());
        assert!(file.read(text()).unwrap().next(&mut found).unwrap().is_some());
        assert_eq!(found, b"{\"id\":1}");
    }
}
