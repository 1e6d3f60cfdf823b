//! Decodes Variant bytes to a [`Value`].

use super::dictionary::Dictionary;
use super::members::Members;
use super::reader::{Node, Reader};
use super::{DocumentError, Part, Value};

/// Decodes and checks a document. Fields are sorted by name, and numbers are in canonical form;
/// a `float` becomes a double.
pub fn decode(dictionary: &[u8], value: &[u8]) -> Result<Value, DocumentError> {
    Part::new(Dictionary::parse(dictionary)?, value).decode()
}

pub(super) fn build<'a>(reader: &mut Reader<'a>, node: Node<'a>) -> Result<Value, DocumentError> {
    Ok(match node {
        Node::Null => Value::Null,
        Node::Bool(truth) => Value::Bool(truth),
        Node::Int(whole) => Value::Int(whole),
        Node::Decimal { unscaled, scale } => Value::fixed(unscaled, scale),
        Node::Float(number) => Value::Double(f64::from(number)),
        Node::Double(number) => Value::Double(number),
        Node::String(text) => Value::String(text.to_owned()),
        Node::Binary(bytes) => Value::Binary(bytes.to_vec()),
        Node::TimestampMicros(micros) => Value::TimestampMicros(micros),
        Node::Array(members) => array(reader, &members)?,
        Node::Object(members) => object(reader, &members)?,
    })
}

// Neither of these reserves memory: counts cannot be trusted before their members were read.

fn array<'a>(reader: &mut Reader<'a>, members: &Members<'a>) -> Result<Value, DocumentError> {
    let mut values = Vec::new();
    for index in 0..members.count {
        let node = reader.member(members, index)?.node;
        values.push(build(reader, node)?);
    }
    Ok(Value::Array(values))
}

fn object<'a>(reader: &mut Reader<'a>, members: &Members<'a>) -> Result<Value, DocumentError> {
    let mut fields = Vec::new();
    for index in 0..members.count {
        let name = reader.name(members, index)?;
        let node = reader.member(members, index)?.node;
        fields.push((name.to_owned(), build(reader, node)?));
    }
    Ok(Value::Object(fields))
}
