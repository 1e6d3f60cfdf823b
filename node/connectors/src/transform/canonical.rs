//! One form for times, and one for ids, however a source has written them.

use tidegate_proto::document::TIMESTAMP_MICROS;
use tidegate_proto::{Decimal, Value, hex};

use crate::schema::time::parse_instant;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Canonical {
    /// Text with a zone, or a date.
    Time,
    /// Also text without a zone.
    TimeInUtc,
    /// Also a number since 1970, which has microseconds when it is multiplied by this power of ten.
    TimeSince1970(i32),
    Id,
}

impl Canonical {
    pub(super) fn of_unit(unit: &str) -> Option<Self> {
        Some(match unit {
            "text" => Self::Time,
            "utc" => Self::TimeInUtc,
            "s" => Self::TimeSince1970(6),
            "ms" => Self::TimeSince1970(3),
            "us" => Self::TimeSince1970(0),
            _ => return None,
        })
    }

    /// Null stays null. The error says what the value is not.
    pub(super) fn apply(self, value: &Value) -> Result<Value, &'static str> {
        match self {
            _ if *value == Value::Null => Ok(Value::Null),
            Self::Id => id(value)
                .map(Value::String)
                .ok_or("is not an id: text, an integer, or 12 or 16 bytes"),
            Self::Time | Self::TimeInUtc | Self::TimeSince1970(_) => {
                let micros = self.micros(value).filter(|micros| TIMESTAMP_MICROS.contains(micros));
                micros.map(Value::TimestampMicros).ok_or(
                    "is not a time; a number needs its unit, and text without a zone \"utc\"",
                )
            }
        }
    }

    fn micros(self, value: &Value) -> Option<i64> {
        let number = match value {
            Value::TimestampMicros(micros) => return Some(*micros),
            Value::String(text) => {
                let in_utc =
                    || parse_instant(&format!("{text}Z")).filter(|_| self == Self::TimeInUtc);
                if let Some(micros) = parse_instant(text).or_else(in_utc) {
                    return Some(micros);
                }
                Decimal::parse(text)?
            }
            Value::Int(whole) => Decimal::from_parts((*whole).into(), 0),
            Value::Decimal { unscaled, scale } => Decimal::from_parts(*unscaled, (*scale).into()),
            Value::Double(number) => Decimal::parse(&number.to_string())?,
            Value::Null
            | Value::Bool(_)
            | Value::Binary(_)
            | Value::Array(_)
            | Value::Object(_) => return None,
        };
        let (Self::TimeSince1970(power), (unscaled, scale)) = (self, number.to_parts()?) else {
            return None;
        };
        let places = power - i32::from(scale);
        let unit = 10_i128.checked_pow(places.unsigned_abs())?;
        i64::try_from(if places < 0 {
            unscaled.div_euclid(unit)
        } else {
            unscaled.checked_mul(unit)?
        })
        .ok()
    }
}

/// A UUID with dashes, an ObjectId as its digits, both in lower case; other text as it is.
fn id(value: &Value) -> Option<String> {
    match value {
        Value::Int(whole) => Some(whole.to_string()),
        Value::Binary(bytes) => of_bytes(bytes),
        Value::String(text) => {
            let lower = text.trim().to_ascii_lowercase();
            let digits =
                lower.trim_start_matches("urn:uuid:").trim_matches(['{', '}']).replace('-', "");
            let is_id = digits.len() == 32 || digits == lower;
            hex::decode(&digits)
                .filter(|_| is_id)
                .and_then(|it| of_bytes(&it))
                .or_else(|| Some(text.clone()))
        }
        Value::Null
        | Value::Bool(_)
        | Value::Decimal { .. }
        | Value::Double(_)
        | Value::TimestampMicros(_)
        | Value::Array(_)
        | Value::Object(_) => None,
    }
}

fn of_bytes(bytes: &[u8]) -> Option<String> {
    match bytes.len() {
        12 => Some(hex::encode(bytes)),
        16 => Some(crate::bson::key::uuid(bytes)),
        _ => None,
    }
}
