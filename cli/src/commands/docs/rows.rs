//! Converts rows of CSV to JSON objects.
//!
//! The first row names the fields. CSV has no types, so values are text: 007 does not become 7.
//! Only columns that the user names contain JSON.

use std::cell::Cell;
use std::collections::HashSet;
use std::io::{self, BufRead, Read};
use std::rc::Rc;

use serde::de::IgnoredAny;

use crate::commands::docs::cause;
use crate::commands::docs::json::{DOCUMENT_BYTES_MAX, read_error};
use crate::commands::docs::location::Location;
use crate::failure::{Failure, Result};

const DELIMITERS: [u8; 4] = [b',', b';', b'\t', b'|'];

/// Reads CSV row by row.
#[derive(Debug)]
pub(super) struct Rows<R> {
    rows: csv::Reader<Bounded<R>>,
    row: csv::StringRecord,
    /// The name of each column as a JSON string, and whether the column contains JSON.
    columns: Vec<(String, bool)>,
    /// See [`Bounded`].
    left: Rc<Cell<usize>>,
    /// To be added to the CSV reader's line numbers after the first row.
    line_offset: u64,
}

/// The format of a CSV file.
#[derive(Clone, Copy, Debug)]
pub(super) struct Dialect {
    delimiter: u8,
    /// The CSV reader ends a row at CR, but counts lines at LF.
    ends_in_crlf: bool,
}

/// The dialect of a file that begins with `line`; `None` if it has no column `key`.
pub(super) fn dialect(line: &[u8], key: &str) -> Option<Dialect> {
    let delimiter = DELIMITERS.into_iter().find(|delimiter| {
        let mut builder = csv::ReaderBuilder::new();
        let mut rows = builder.delimiter(*delimiter).has_headers(false).from_reader(line);
        let mut row = csv::ByteRecord::new();
        rows.read_byte_record(&mut row).is_ok() && row.iter().any(|name| name == key.as_bytes())
    })?;
    Some(Dialect { delimiter, ends_in_crlf: line.ends_with(b"\r\n") })
}

impl<R: BufRead> Rows<R> {
    /// Reads the names of the columns; those in `json` contain JSON.
    pub(super) fn new(input: R, dialect: Dialect, json: &[String]) -> Result<Self> {
        let Dialect { delimiter, ends_in_crlf } = dialect;
        let left = Rc::new(Cell::new(DOCUMENT_BYTES_MAX));
        let input = Bounded { input, left: Rc::clone(&left) };
        let mut rows = csv::ReaderBuilder::new().delimiter(delimiter).from_reader(input);
        let names = rows.headers().map_err(|error| explain(&error, Location::START))?;
        if let Some(missing) = json.iter().find(|name| names.iter().all(|it| it != *name)) {
            return Err(Failure::usage(format!("the file has no column \"{missing}\"")));
        }
        let has_duplicate = names.iter().collect::<HashSet<_>>().len() < names.len();
        if has_duplicate {
            return Err(Location::START.failure("names two columns the same; rename one of them"));
        }
        let column = |name: &str| {
            (serde_json::Value::from(name).to_string(), json.iter().any(|it| it == name))
        };
        let columns = names.iter().map(column).collect();
        let line_offset = u64::from(ends_in_crlf);
        Ok(Self { rows, row: csv::StringRecord::new(), columns, left, line_offset })
    }

    /// Writes the next row into `text`, as an object, and returns where it begins; `None` at the
    /// end.
    pub(super) fn next(&mut self, text: &mut Vec<u8>) -> Result<Option<Location>> {
        text.clear();
        self.left.set(DOCUMENT_BYTES_MAX);
        let location = Location::line_start(self.rows.position().line() + self.line_offset);
        if !self.rows.read_record(&mut self.row).map_err(|error| explain(&error, location))? {
            return Ok(None);
        }
        for ((name, is_json), value) in self.columns.iter().zip(&self.row) {
            text.push(if text.is_empty() { b'{' } else { b',' });
            text.extend_from_slice(name.as_bytes());
            text.push(b':');
            if !is_json {
                text.extend_from_slice(serde_json::Value::from(value).to_string().as_bytes());
            } else if value.trim().is_empty() {
                text.extend_from_slice(b"null");
            } else if serde_json::from_str::<IgnoredAny>(value).is_ok() {
                text.extend_from_slice(value.trim().as_bytes());
            } else {
                return Err(location.failure(&format!(
                    "has no valid JSON in column {name}; remove the column from --json-columns to \
                     import it as text"
                )));
            }
        }
        text.push(b'}');
        Ok(Some(location))
    }
}

/// Explains an error of the CSV reader in the row that begins at `at`.
fn explain(error: &csv::Error, at: Location) -> Failure {
    let kind = error.kind();
    if let csv::ErrorKind::Io(error) = kind {
        return read_error(at, error);
    }
    if let csv::ErrorKind::UnequalLengths { expected_len, len, .. } = kind {
        return at.failure(&format!(
            "has {len} values, but the first row names {expected_len} columns; is a quote missing?"
        ));
    }
    at.failure(cause::NOT_UTF_8)
}

/// Limits the length of a row: after an unclosed quote, the rest of the file is one value.
#[derive(Debug)]
struct Bounded<R> {
    input: R,
    /// How many more bytes may be read for the row.
    left: Rc<Cell<usize>>,
}

impl<R: BufRead> Read for Bounded<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.left.get() == 0 {
            let why = "a row is longer than 15 MiB, the largest document; is a quote missing?";
            return Err(io::Error::other(why));
        }
        let read = self.input.read(out)?;
        self.left.set(self.left.get().saturating_sub(read));
        Ok(read)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &[u8], json: &[&str]) -> Result<Vec<(u64, String)>> {
        let json: Vec<_> = json.iter().map(|&name| name.to_owned()).collect();
        let head = text.split_inclusive(|byte| *byte == b'\n').next().unwrap();
        let dialect = dialect(head, "id").expect("a column is called id");
        let mut rows = Rows::new(text, dialect, &json)?;
        let (mut found, mut text) = (Vec::new(), Vec::new());
        while let Some(location) = rows.next(&mut text)? {
            found.push((location.line, String::from_utf8(text.clone()).unwrap()));
        }
        Ok(found)
    }

    #[test]
    fn values_are_text_except_in_json_columns() {
        let file = "id;name;total\r\n007;\"a \"\"b\"\";\nc\";12.50\r\n8;Zoë;\r\n";
        let wanted = [
            (2, r#"{"id":"007","name":"a \"b\";\nc","total":12.50}"#.to_owned()),
            (4, r#"{"id":"8","name":"Zoë","total":null}"#.to_owned()),
        ];
        assert_eq!(read(file.as_bytes(), &["total"]).unwrap(), wanted);
        let text = read(b"id,total\n7,12.50\n", &[]).unwrap();
        assert_eq!(text, [(2, r#"{"id":"7","total":"12.50"}"#.to_owned())]);
    }

    #[test]
    fn errors_name_the_line() {
        let failure = |text: &[u8], json| read(text, json).unwrap_err().to_string();
        assert!(failure(b"id,a\n1,2\n3\n", &[]).starts_with("line 3 has 1 values, but"));
        assert!(failure(b"id,a\n1,Zo\xeb\n", &[]).starts_with("line 2 is not UTF-8"));
        assert!(
            failure(b"id,a\n1,2\n3,x\n", &["a"])
                .starts_with("line 3 has no valid JSON in column \"a\"")
        );
        assert!(failure(b"id,a,a\n", &[]).contains("names two columns the same"));
        let open = format!("id,a\n1,\"{}", "x".repeat(16 << 20));
        assert!(failure(open.as_bytes(), &[]).contains("is a quote missing?"));
        assert!(failure(b"id,a\r\n1,2\r\n3\r\n", &[]).starts_with("line 3 has 1 values"));
        assert!(dialect(b"key,a\n", "id").is_none());
    }
}
