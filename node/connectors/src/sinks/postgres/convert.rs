//! Converts values of documents to the types of their columns, or says why they do not fit.

use tidegate_proto::Decimal;
use tidegate_proto::document::{Node, Part, Reader, tags};

use super::config::ColumnType;
use super::numeric;
use crate::schema::time;
use crate::schema::value::{RANGE, TYPE, WHOLE, exact, floating};

/// Microseconds from 1970 to 2000, PostgreSQL's epoch.
const EPOCH_MICROS: i64 = 946_684_800_000_000;
/// The smallest `timestamptz`, in microseconds since 2000: 4714-11-24 BC.
const TIMESTAMP_MIN: i64 = -211_813_488_000_000_000;

/// Reasons why a value is not in its column. They never contain the value.
pub(super) const NUL: &str = "holds U+0000";
const DAMAGED: &str = "does not decode";

/// Appends `value` in the wire format of this type. Returns true unless it is null. After an error,
/// `out` may contain part of the value.
pub(super) fn write(
    kind: ColumnType,
    value: Option<Part<'_>>,
    out: &mut Vec<u8>,
) -> Result<bool, &'static str> {
    let Some(value) = value else { return Ok(false) };
    let (mut reader, node) = value.open().map_err(|_| DAMAGED)?;
    if matches!(node, Node::Null) {
        return Ok(false);
    }
    let reader = &mut reader;
    match kind {
        ColumnType::Text => text(reader, &node, out)?,
        ColumnType::Boolean => {
            let Node::Bool(truth) = node else { return Err(TYPE) };
            out.push(u8::from(truth));
        }
        ColumnType::Integer => {
            let whole = i32::try_from(whole(reader, &node)?).map_err(|_| RANGE)?;
            out.extend_from_slice(&whole.to_be_bytes());
        }
        ColumnType::Bigint => out.extend_from_slice(&whole(reader, &node)?.to_be_bytes()),
        ColumnType::Double => out.extend_from_slice(&double(reader, &node)?.to_be_bytes()),
        ColumnType::Numeric => {
            let text = number(reader, &node).ok_or(TYPE)?;
            out.extend_from_slice(&numeric::encode(&text).ok_or(RANGE)?);
        }
        ColumnType::Timestamptz => out.extend_from_slice(&timestamp(&node)?.to_be_bytes()),
        ColumnType::Jsonb => {
            out.push(JSONB_VERSION);
            let start = out.len();
            value.write_json(out).map_err(|_| DAMAGED)?;
            if has_nul(&out[start..]) {
                return Err(NUL);
            }
        }
        ColumnType::Bytea => {
            let Node::Binary(bytes) = node else { return Err(TYPE) };
            out.extend_from_slice(bytes);
        }
    }
    Ok(true)
}

/// The byte before the text of a `jsonb` in the wire format.
pub(super) const JSONB_VERSION: u8 = 1;

/// Whether the JSON text contains an escaped U+0000, which `jsonb` refuses.
pub(super) fn has_nul(json: &[u8]) -> bool {
    let mut rest = json;
    while let Some(at) = rest.iter().position(|byte| *byte == b'\\') {
        if rest[at..].starts_with(b"\\u0000") {
            return true;
        }
        // Skip the escaped character, which may be another backslash.
        rest = rest.get(at + 2..).unwrap_or_default();
    }
    false
}

/// Converts milliseconds since 1970 to a `timestamptz`.
pub(super) fn milliseconds(milliseconds: i64) -> Option<i64> {
    from_micros(milliseconds.checked_mul(1000)?)
}

fn from_micros(micros: i64) -> Option<i64> {
    micros.checked_sub(EPOCH_MICROS).filter(|micros| *micros >= TIMESTAMP_MIN)
}

fn text<'a>(
    reader: &mut Reader<'a>,
    node: &Node<'a>,
    out: &mut Vec<u8>,
) -> Result<(), &'static str> {
    if let Node::String(text) = node {
        if text.contains('\0') {
            return Err(NUL);
        }
        out.extend_from_slice(text.as_bytes());
    } else if let Node::Bool(truth) = node {
        out.extend_from_slice(if *truth { b"true" } else { b"false" });
    } else {
        out.extend_from_slice(number(reader, node).ok_or(TYPE)?.as_bytes());
    }
    Ok(())
}

/// The exact text of a number; for a double, the shortest one.
fn number<'a>(reader: &mut Reader<'a>, node: &Node<'a>) -> Option<String> {
    let Node::Object(members) = node else { return exact(node).map(|number| number.to_string()) };
    if members.count != 1 || reader.name(members, 0).ok()? != tags::NUMBER {
        return None;
    }
    let Node::String(text) = reader.member(members, 0).ok()?.node else { return None };
    Some(text.to_owned())
}

fn whole<'a>(reader: &mut Reader<'a>, node: &Node<'a>) -> Result<i64, &'static str> {
    if let Node::Int(whole) = node {
        return Ok(*whole);
    }
    let number = number(reader, node).and_then(|text| Decimal::parse(&text)).ok_or(TYPE)?;
    let Some((unscaled, scale)) = number.to_parts() else { return Err(RANGE) };
    if scale > 0 {
        return Err(WHOLE);
    }
    let zeros = u32::from(scale.unsigned_abs());
    let whole = 10_i128.checked_pow(zeros).and_then(|power| unscaled.checked_mul(power));
    whole.and_then(|whole| i64::try_from(whole).ok()).ok_or(RANGE)
}

/// Converts to the nearest double. Decimals are rounded, as the column's type implies.
fn double<'a>(reader: &mut Reader<'a>, node: &Node<'a>) -> Result<f64, &'static str> {
    if let Some(number) = floating(node) {
        return Ok(number);
    }
    let number: f64 = number(reader, node).and_then(|text| text.parse().ok()).ok_or(TYPE)?;
    if number.is_finite() { Ok(number) } else { Err(RANGE) }
}

/// Converts a time, or a text that contains one.
fn timestamp(node: &Node<'_>) -> Result<i64, &'static str> {
    if let Node::String(text) = node {
        return from_micros(time::parse(text)?).ok_or(RANGE);
    }
    let Node::TimestampMicros(micros) = node else { return Err(TYPE) };
    from_micros(*micros).ok_or(RANGE)
}

#[cfg(test)]
mod tests {
    use tidegate_proto::document::{self, Dictionary, Value};

    use super::*;

    fn fits(kind: ColumnType, value: &Value) -> Result<Vec<u8>, &'static str> {
        let encoded = document::encode(value).unwrap();
        let names = Dictionary::parse(&encoded.dictionary).unwrap();
        let mut out = Vec::new();
        write(kind, Some(Part::new(names, &encoded.value)), &mut out).map(|_| out)
    }

    fn number(text: &str) -> Value {
        Value::number(text).unwrap()
    }

    #[test]
    fn whole_numbers_fit_in_any_notation() {
        for text in ["42", "42.0", "4.2e1"] {
            assert_eq!(fits(ColumnType::Integer, &number(text)), Ok(42_i32.to_be_bytes().into()));
        }
        assert_eq!(fits(ColumnType::Bigint, &Value::Double(7.0)), Ok(7_i64.to_be_bytes().into()));
        assert_eq!(fits(ColumnType::Integer, &number("2147483648")), Err(RANGE));
        assert_eq!(fits(ColumnType::Bigint, &number("9223372036854775808")), Err(RANGE));
        assert_eq!(fits(ColumnType::Bigint, &number("1e400")), Err(RANGE));
        assert_eq!(fits(ColumnType::Bigint, &number("1.5")), Err(WHOLE));
        assert_eq!(fits(ColumnType::Bigint, &Value::String("1".into())), Err(TYPE));
    }

    #[test]
    fn text_accepts_scalars_without_nul() {
        assert_eq!(fits(ColumnType::Text, &Value::String("ü".into())), Ok("ü".into()));
        assert_eq!(fits(ColumnType::Text, &number("1.10")), Ok("1.1".into()));
        assert_eq!(fits(ColumnType::Text, &Value::Double(0.1)), Ok("0.1".into()));
        assert_eq!(fits(ColumnType::Text, &Value::String("a\0b".into())), Err(NUL));
        assert_eq!(fits(ColumnType::Text, &Value::Array(vec![])), Err(TYPE));
    }

    #[test]
    fn times_are_accepted_as_times_or_as_text() {
        let at = Value::TimestampMicros(EPOCH_MICROS + 1);
        assert_eq!(fits(ColumnType::Timestamptz, &at), Ok(1_i64.to_be_bytes().into()));
        let text = Value::String("2000-01-01T00:00:00.000001Z".into());
        assert_eq!(fits(ColumnType::Timestamptz, &text), Ok(1_i64.to_be_bytes().into()));
        let long_ago = Value::TimestampMicros(*document::TIMESTAMP_MICROS.start());
        assert_eq!(fits(ColumnType::Timestamptz, &long_ago), Err(RANGE));
        let late = Value::TimestampMicros(*document::TIMESTAMP_MICROS.end());
        assert!(fits(ColumnType::Timestamptz, &late).is_ok());
        assert_eq!(fits(ColumnType::Timestamptz, &Value::String("soon".into())), Err(TYPE));
    }

    #[test]
    fn a_nul_in_json_is_distinguished_from_similar_text() {
        for (json, expected) in [
            (r#""a\u0000""#, true),
            (r#""\\\u0000""#, true),
            (r#""\\u0000""#, false),
            (r#""\u0001\n""#, false),
            (r#""\"#, false),
        ] {
            assert_eq!(has_nul(json.as_bytes()), expected, "{json}");
        }
        assert_eq!(fits(ColumnType::Jsonb, &Value::String("\0".into())), Err(NUL));
        let object = Value::Object(vec![("a".into(), Value::Int(1))]);
        assert_eq!(fits(ColumnType::Jsonb, &object), Ok(b"\x01{\"a\":1}".to_vec()));
    }

    #[test]
    fn doubles_are_rounded_and_do_not_overflow() {
        assert_eq!(fits(ColumnType::Double, &number("0.1")), Ok(0.1_f64.to_be_bytes().into()));
        assert_eq!(fits(ColumnType::Double, &number("1e309")), Err(RANGE));
        assert!(fits(ColumnType::Double, &Value::Double(f64::NAN)).is_ok());
        assert_eq!(fits(ColumnType::Numeric, &Value::Double(f64::NAN)), Err(TYPE));
    }

    #[test]
    fn missing_values_are_null_in_every_column() {
        for kind in ColumnType::ALL {
            assert_eq!(fits(kind, &Value::Null), Ok(Vec::new()));
            assert_eq!(write(kind, None, &mut Vec::new()), Ok(false));
        }
    }
}
