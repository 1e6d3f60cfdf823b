//! Writes Variant bytes as JSON, without a [`Value`](super::Value) in between.

use std::io::Write as _;

use super::dictionary::Dictionary;
use super::members::Members;
use super::part::Part;
use super::reader::{Node, Reader};
use super::{DocumentError, base64, tags, time};

/// Appends a document as compact JSON to `out`: fields sorted by name, numbers exact, other
/// types as described in [`tags`]. [`parse_json`](super::parse_json) returns the same document,
/// except that a finite double becomes an exact number of the same value. Leaves `out`
/// unchanged on error.
pub fn write_json(dictionary: &[u8], value: &[u8], out: &mut Vec<u8>) -> Result<(), DocumentError> {
    Part::new(Dictionary::parse(dictionary)?, value).write_json(out)
}

/// Appends `text` as a JSON string.
pub fn write_string(text: &str, out: &mut Vec<u8>) {
    if is_plain(text) {
        write_plain(text, out);
    } else {
        serde_json::to_writer(&mut *out, text).expect("writing to a Vec cannot fail");
    }
}

/// Whether JSON has `text` without escapes. Without branches, so that many bytes are compared at once.
pub(super) fn is_plain(text: &str) -> bool {
    let is_special = |byte: u8| (byte < b' ') | (byte == b'"') | (byte == b'\\');
    text.bytes().fold(0, |found, byte| found | u8::from(is_special(byte))) == 0
}

#[inline]
fn write_plain(text: &str, out: &mut Vec<u8>) {
    out.push(b'"');
    out.extend_from_slice(text.as_bytes());
    out.push(b'"');
}

/// Appends `bytes` as a [`tags::BINARY`] object.
pub(crate) fn write_binary(bytes: &[u8], out: &mut Vec<u8>) {
    open_tag(tags::BINARY, out);
    out.push(b'"');
    base64::encode(bytes, out);
    out.extend_from_slice(b"\"}");
}

#[inline(always)]
pub(super) fn write<'a>(
    reader: &mut Reader<'a>,
    node: Node<'a>,
    out: &mut Vec<u8>,
) -> Result<(), DocumentError> {
    match node {
        Node::Null => out.extend_from_slice(b"null"),
        Node::Bool(truth) => out.extend_from_slice(if truth { b"true" } else { b"false" }),
        Node::Int(whole) => out.extend_from_slice(itoa::Buffer::new().format(whole).as_bytes()),
        Node::Decimal { unscaled, scale } => write_decimal(unscaled, scale.into(), out),
        Node::Float(number) => write_double(f64::from(number), out),
        Node::Double(number) => write_double(number, out),
        Node::String(text) => write_string(text, out),
        Node::Binary(bytes) => write_binary(bytes, out),
        Node::TimestampMicros(micros) => write_timestamp(micros, out),
        Node::Array(members) => write_array(reader, &members, out)?,
        Node::Object(members) => write_object(reader, &members, out)?,
    }
    Ok(())
}

fn write_array<'a>(
    reader: &mut Reader<'a>,
    members: &Members<'a>,
    out: &mut Vec<u8>,
) -> Result<(), DocumentError> {
    out.push(b'[');
    for index in 0..members.count {
        if index > 0 {
            out.push(b',');
        }
        let node = reader.value(members, index)?;
        write(reader, node, out)?;
    }
    out.push(b']');
    Ok(())
}

fn write_object<'a>(
    reader: &mut Reader<'a>,
    members: &Members<'a>,
    out: &mut Vec<u8>,
) -> Result<(), DocumentError> {
    out.push(b'{');
    for index in 0..members.count {
        if index > 0 {
            out.push(b',');
        }
        let name = reader.name(members, index)?;
        if members.count == 1 && tags::is_escaped_in_json(name) {
            write_string(&format!("${name}"), out);
        } else if reader.dictionary.is_plain {
            write_plain(name, out);
        } else {
            write_string(name, out);
        }
        out.push(b':');
        let node = reader.value(members, index)?;
        write(reader, node, out)?;
    }
    out.push(b'}');
    Ok(())
}

/// As [`Decimal`](crate::Decimal) is displayed, without its allocations.
fn write_decimal(unscaled: i128, scale: usize, out: &mut Vec<u8>) {
    let mut buffer = itoa::Buffer::new();
    let digits = buffer.format(unscaled.unsigned_abs());
    let (whole, fraction) = digits.split_at(digits.len().saturating_sub(scale));
    out.extend((unscaled < 0).then_some(b'-'));
    out.extend_from_slice(if whole.is_empty() { b"0" } else { whole.as_bytes() });
    let significant = fraction.trim_end_matches('0');
    if !significant.is_empty() {
        out.push(b'.');
        out.resize(out.len() + scale - fraction.len(), b'0');
        out.extend_from_slice(significant.as_bytes());
    }
}

fn write_double(number: f64, out: &mut Vec<u8>) {
    if number.is_finite() {
        // The shortest text that parses as the same double.
        serde_json::to_writer(&mut *out, &number)
            .expect("it is finite and writing to a Vec cannot fail");
        return;
    }
    open_tag(tags::DOUBLE, out);
    push(out, format_args!("\"{}\"}}", tags::double_text(number)));
}

fn write_timestamp(micros: i64, out: &mut Vec<u8>) {
    open_tag(tags::TIMESTAMP, out);
    out.push(b'"');
    if time::write(micros, out) {
        out.extend_from_slice(b"\"}");
    } else {
        out.pop();
        push(out, format_args!("{micros}}}"));
    }
}

fn open_tag(tag: &str, out: &mut Vec<u8>) {
    out.push(b'{');
    write_plain(tag, out);
    out.push(b':');
}

fn push(out: &mut Vec<u8>, text: std::fmt::Arguments<'_>) {
    out.write_fmt(text).expect("writing to a Vec cannot fail");
}
