//! Restores BSON from a Variant and its layout.
//!
//! Variant sorts fields, and has one type where BSON has several. A layout is the BSON without its
//! lengths, and without the values that the Variant has. It is the same for documents of one shape, so
//! compression leaves little of it. Spools contain layouts: the format must not change.
//!
//! ```text
//!   layout  = members | f0              f0 alone: the BSON is in the field `$bson:raw`
//!   members = member ... 00
//!   member  = type name 00 [members]    with members if it is a document or an array
//!           | f0 type name 00 value     as in BSON
//! ```
//!
//! In arrays, names are empty.

use tidegate_proto::document::{Node, Part, Reader};
use tidegate_proto::hex;

use super::read::{end_document, kind, length_bytes, take_element, take_name, write_head};
use crate::error::{Error, ErrorKind, Result};

pub(super) const END: u8 = 0;
pub(super) const VERBATIM: u8 = 0xf0;
pub(super) const RAW: &str = "$bson:raw";

/// Whether the document of this layout has its BSON in one field.
pub(crate) fn is_raw(layout: &[u8]) -> bool {
    layout == [VERBATIM]
}

/// The BSON that `document` was made of.
pub(crate) fn restore(document: Part<'_>, layout: &[u8]) -> Result<Vec<u8>> {
    let restored = || {
        if is_raw(layout) {
            let (_, node) = document.at(&[RAW]).ok()??.open().ok()?;
            return if let Node::Binary(bson) = node { Some(bson.to_vec()) } else { None };
        }
        let (reader, node) = document.open().ok()?;
        let mut restorer = Restorer { reader, layout, out: Vec::with_capacity(4 * layout.len()) };
        restorer.members(node).map(|()| restorer.out)
    };
    restored().ok_or_else(|| Error::new(ErrorKind::Corrupt, "a document does not fit its layout"))
}

/// Its methods return `None` if Variant and layout do not fit together.
struct Restorer<'a> {
    reader: Reader<'a>,
    /// What is left of it.
    layout: &'a [u8],
    out: Vec<u8>,
}

impl<'a> Restorer<'a> {
    fn members(&mut self, node: Node<'a>) -> Option<()> {
        let (Node::Array(members) | Node::Object(members)) = node else { return None };
        let (start, mut digits) = (self.out.len(), itoa::Buffer::new());
        self.out.extend([0; 4]);
        for at in 0_usize.. {
            let number = matches!(node, Node::Array(_)).then(|| digits.format(at).as_bytes());
            match *self.layout.split_off_first()? {
                END => break,
                VERBATIM => {
                    let mut element = take_element(&mut self.layout).ok()?;
                    element.name = number.unwrap_or(element.name);
                    element.write(&mut self.out);
                }
                kind => {
                    let name = take_name(&mut self.layout).ok()?;
                    let find = || self.reader.find(&members, str::from_utf8(name).ok()?).ok()?;
                    let index = number.map(|_| at).or_else(find)?;
                    write_head(kind, number.unwrap_or(name), &mut self.out);
                    let member = self.reader.member(&members, index).ok()?;
                    self.value(kind, member.node)?;
                }
            }
        }
        end_document(start, &mut self.out);
        Some(())
    }

    fn value(&mut self, kind: u8, node: Node<'a>) -> Option<()> {
        let out = &mut self.out;
        match (kind, node) {
            (kind::DOCUMENT | kind::ARRAY, _) => self.members(node)?,
            (kind::DOUBLE, Node::Double(number)) => out.extend(number.to_le_bytes()),
            (kind::STRING, Node::String(text)) => {
                self.value(kind, Node::Binary(text.as_bytes()))?;
            }
            (kind::STRING, Node::Binary(text)) => {
                out.extend(length_bytes(text.len() + 1));
                out.extend(text);
                out.push(0);
            }
            (kind::BINARY, Node::Binary(bytes)) => {
                out.extend(length_bytes(bytes.len()));
                out.push(0);
                out.extend(bytes);
            }
            (kind::OBJECT_ID, Node::String(digits)) => out.extend(hex::decode(digits)?),
            (kind::BOOL, Node::Bool(truth)) => out.push(truth.into()),
            (kind::DATE, Node::TimestampMicros(micros)) => {
                out.extend((micros / 1000).to_le_bytes());
            }
            (kind::NULL, Node::Null) => {}
            (kind::INT32, Node::Int(number)) => {
                out.extend(i32::try_from(number).ok()?.to_le_bytes());
            }
            (kind::INT64, Node::Int(number)) => out.extend(number.to_le_bytes()),
            _ => return None,
        }
        Some(())
    }
}
