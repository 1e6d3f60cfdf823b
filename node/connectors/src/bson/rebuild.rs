//! BSON for a document that was made of another, so that sinks can still write extended JSON.

use tidegate_proto::Value;
use tidegate_proto::document::Part;

use super::read::{Bson, Document, Element, end_document, kind, length_bytes, write_head};
use super::{Converter, decimal, restore};
use crate::error::{Error, ErrorKind, Result};

/// A field of the old document, and its value in the Variant.
type Old<'a> = Option<(Element<'a>, &'a Value)>;

/// Has `converter` convert `new`, which was made of `old` with this `layout`. Fields keep their order,
/// and those that are unchanged their types. Nothing else of `old` is in the result.
pub(crate) fn convert_like(
    new: &Value,
    old: Part<'_>,
    layout: &[u8],
    converter: &mut Converter,
) -> Result<()> {
    let (restored, mut out) = (restore(old, layout)?, Vec::new());
    let value = old.decode().map_err(|error| Error::new(ErrorKind::Corrupt, error.to_string()))?;
    members(new, Some((Document::new(&restored)?, &value)), &mut out);
    converter.convert(Document::new(&out)?)
}

fn members(new: &Value, old: Option<(Document<'_>, &Value)>, out: &mut Vec<u8>) {
    let start = out.len();
    out.extend([0; 4]);
    let elements = || old.into_iter().flat_map(|(document, _)| document.elements().flatten());
    if let Value::Array(values) = new {
        let known = if let Some((_, Value::Array(known))) = old { &known[..] } else { &[] };
        let mut known = elements().zip(known);
        for (index, value) in values.iter().enumerate() {
            element(&index.to_string(), value, known.next(), out);
        }
    } else if let Value::Object(fields) = new {
        // Both are sorted by name. Of two elements with one name, the Variant has the last.
        let find = |all: &[(String, Value)], name: &[u8]| {
            all.binary_search_by(|(it, _)| it.as_bytes().cmp(name)).ok()
        };
        let known = if let Some((_, Value::Object(known))) = old { &known[..] } else { &[] };
        let mut places: Vec<(usize, Old<'_>)> = vec![(usize::MAX, None); fields.len()];
        for (place, element) in elements().enumerate() {
            if let Some((at, was)) = find(fields, element.name).zip(find(known, element.name)) {
                places[at] = (place, Some((element, &known[was].1)));
            }
        }
        let mut ordered: Vec<_> = places.into_iter().zip(fields).collect();
        ordered.sort_by_key(|((place, _), _)| *place);
        ordered.into_iter().for_each(|((_, old), (name, value))| element(name, value, old, out));
    }
    end_document(start, out);
}

fn element(name: &str, value: &Value, old: Old<'_>, out: &mut Vec<u8>) {
    let name = name.replace('\0', "\u{fffd}");
    let name = name.as_bytes();
    let inner = old.and_then(|(element, was)| match element.value {
        Bson::Document(inner) | Bson::Array(inner) => Some((inner, was)),
        _ => None,
    });
    if let Some((element, _)) = old.filter(|(_, was)| inner.is_none() && *was == value) {
        return Element { name, ..element }.write(out);
    }
    let mut put = |kind, parts: &[&[u8]]| {
        write_head(kind, name, out);
        parts.iter().for_each(|part| out.extend_from_slice(part));
    };
    let mut text =
        |text: &str| put(kind::STRING, &[&length_bytes(text.len() + 1), text.as_bytes(), &[0]]);
    match value {
        Value::String(string) => text(string),
        Value::Decimal { unscaled, scale } => match decimal::bits(*unscaled, *scale) {
            Some(bits) => put(kind::DECIMAL, &[&bits]),
            None => {
                text(&tidegate_proto::Decimal::from_parts(*unscaled, (*scale).into()).to_string());
            }
        },
        Value::Null => put(kind::NULL, &[]),
        Value::Bool(truth) => put(kind::BOOL, &[&[u8::from(*truth)]]),
        Value::Int(whole) => put(kind::INT64, &[&whole.to_le_bytes()]),
        Value::Double(number) => put(kind::DOUBLE, &[&number.to_le_bytes()]),
        Value::Binary(bytes) => put(kind::BINARY, &[&length_bytes(bytes.len()), &[0], bytes]),
        Value::TimestampMicros(micros) => {
            put(kind::DATE, &[&micros.div_euclid(1000).to_le_bytes()]);
        }
        Value::Array(_) | Value::Object(_) => {
            put(if matches!(value, Value::Array(_)) { kind::ARRAY } else { kind::DOCUMENT }, &[]);
            members(value, inner, out);
        }
    }
}
