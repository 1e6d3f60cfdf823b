//! A part of a document, read without decoding the rest.

use super::decode::build;
use super::dictionary::Dictionary;
use super::members::{Members, is_object};
use super::reader::{Node, Reader};
use super::{DocumentError, Value, json};

/// A document or a value within it: its bytes, and the dictionary that they refer to. Cheap to
/// copy; decodes only what is requested.
#[derive(Clone, Copy, Debug)]
pub struct Part<'a> {
    pub(super) names: Dictionary<'a>,
    bytes: &'a [u8],
}

impl<'a> Part<'a> {
    /// The document with this dictionary and value.
    #[must_use]
    pub fn new(names: Dictionary<'a>, value: &'a [u8]) -> Self {
        Self { names, bytes: value }
    }

    /// The value at `path`, which has one field name for each level of objects and cannot lead into
    /// arrays. `None` if there is no such field.
    pub fn at(self, path: &[&str]) -> Result<Option<Self>, DocumentError> {
        let mut part = self;
        for name in path {
            let (mut reader, node) = part.open()?;
            let Node::Object(members) = node else { return Ok(None) };
            let Some(index) = reader.find(&members, name)? else { return Ok(None) };
            part.bytes = reader.member(&members, index)?.bytes;
        }
        Ok(Some(part))
    }

    /// As [`Part::at`] with one name, but does not read the field. Only for a document in canonical form.
    #[inline(always)]
    pub fn field(&self, name: &str) -> Result<Option<Self>, DocumentError> {
        if !is_object(self.bytes) {
            return Ok(None);
        }
        let members = Members::parse(self.bytes, 1)?;
        let Some(index) = members.find(&self.names, name)? else { return Ok(None) };
        Ok(Some(self.inner(members.encoding(index)?)))
    }

    /// A value within this one, given its encoding: [`Member::bytes`](super::Member::bytes).
    #[must_use]
    pub fn inner(self, bytes: &'a [u8]) -> Self {
        Self { bytes, ..self }
    }

    /// Its encoding, which refers to the document's dictionary.
    #[must_use]
    pub fn bytes(self) -> &'a [u8] {
        self.bytes
    }

    /// Decodes all of it; see [`decode`](super::decode).
    pub fn decode(self) -> Result<Value, DocumentError> {
        let (mut reader, node) = self.open()?;
        let value = build(&mut reader, node)?;
        reader.finish().map(|()| value)
    }

    /// The value, with a reader for its members.
    #[inline(always)]
    pub fn open(self) -> Result<(Reader<'a>, Node<'a>), DocumentError> {
        Reader::open(self.names, self.bytes)
    }

    /// See [`write_json`](super::write_json).
    pub fn write_json(self, out: &mut Vec<u8>) -> Result<(), DocumentError> {
        let start = out.len();
        let written = self.open().and_then(|(mut reader, node)| {
            json::write(&mut reader, node, out)?;
            reader.finish()
        });
        if written.is_err() {
            out.truncate(start);
        }
        written
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::document::{encode, parse_json};

    #[test]
    fn a_path_leads_through_objects_to_one_value() {
        let json = r#"{"a":{"b":[1,{"c":2}],"d":null,"e":"x"},"b":7,"z":{"b":{"b":1.5}}}"#;
        let document = encode(&parse_json(json.as_bytes()).unwrap()).unwrap();
        let whole = Part::new(Dictionary::parse(&document.dictionary).unwrap(), &document.value);
        let at = |path: &[&str]| {
            let by_fields = path.iter().try_fold(whole, |part, name| part.field(name).unwrap());
            let part = whole.at(path).unwrap();
            assert_eq!(by_fields.map(Part::bytes), part.map(Part::bytes));
            let part = part?;
            let mut out = Vec::new();
            part.write_json(&mut out).unwrap();
            Some(String::from_utf8(out).unwrap())
        };
        assert_eq!(at(&[]).unwrap(), json);
        for (path, value) in [
            (&["a", "b"][..], r#"[1,{"c":2}]"#),
            (&["a", "d"], "null"),
            (&["a", "e"], r#""x""#),
            (&["b"], "7"),
            (&["z", "b", "b"], "1.5"),
        ] {
            assert_eq!(at(path).as_deref(), Some(value), "{path:?}");
        }
        for path in [&["c"][..], &["a", "x"], &["a", "b", "c"], &["b", "b"], &["a", "e", "x"]] {
            assert_eq!(at(path), None, "{path:?}");
        }
    }
}
