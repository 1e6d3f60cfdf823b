//! Decimal128: IEEE 754-2008 with a binary coefficient.

use tidegate_proto::Value;

const EXPONENT_BIAS: i32 = 6176;
/// A coefficient with more digits stands for 0.
const DIGITS_MAX: u32 = 34;
/// Numbers below this power of ten are written with an exponent.
const PLAIN_POWER_MIN: i32 = -6;

/// The same number; a double if it is not finite.
pub(super) fn value(bytes: &[u8; 16]) -> Value {
    let text = text(bytes);
    Value::number(&text).unwrap_or_else(|| Value::Double(text.parse().unwrap_or(f64::NAN)))
}

/// `unscaled × 10^-scale`; `None` if that has too many digits.
pub(super) fn bits(unscaled: i128, scale: u8) -> Option<[u8; 16]> {
    let coefficient = Some(unscaled.unsigned_abs()).filter(|it| *it < 10_u128.pow(DIGITS_MAX))?;
    let exponent = u128::try_from(EXPONENT_BIAS - i32::from(scale)).ok()?;
    Some((u128::from(unscaled < 0) << 127 | exponent << 113 | coefficient).to_le_bytes())
}

/// As MongoDB's drivers write it, with trailing zeros.
pub(super) fn text(bytes: &[u8; 16]) -> String {
    let bits = u128::from_le_bytes(*bytes);
    let top = i32::from_le_bytes([bytes[12], bytes[13], bytes[14], bytes[15]]);
    let sign = if top < 0 { "-" } else { "" };
    let (exponent, coefficient) = match top >> 26 & 0b11111 {
        0b11111 => return "NaN".to_owned(),
        0b11110 => return format!("{sign}Infinity"),
        0b11000.. => (top >> 15, 0),
        _ => (top >> 17, bits & ((1 << 113) - 1)),
    };
    let exponent = (exponent & 0x3fff) - EXPONENT_BIAS;
    let coefficient = if coefficient < 10_u128.pow(DIGITS_MAX) { coefficient } else { 0 };
    let power = exponent + coefficient.checked_ilog10().unwrap_or(0).cast_signed();
    if exponent > 0 || power < PLAIN_POWER_MIN {
        return format!("{sign}{}E{power:+}", with_point(coefficient.to_string(), 1));
    }
    let places = exponent.unsigned_abs() as usize;
    let digits = format!("{coefficient:00$}", places + 1);
    let whole = digits.len() - places;
    format!("{sign}{}", with_point(digits, whole))
}

fn with_point(mut digits: String, at: usize) -> String {
    if at < digits.len() {
        digits.insert(at, '.');
    }
    digits
}
