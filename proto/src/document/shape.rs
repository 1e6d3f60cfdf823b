//! Tells documents of different shapes apart, without reading their values.

use xxhash_rust::xxh3::xxh3_64;

use super::dictionary::number;

/// How many levels of objects belong to a shape.
pub const SHAPE_DEPTH: usize = 3;

/// Sizes that decimals are rounded up to, so that similar ones have the same shape.
const DIGITS: [u8; 2] = [9, 20];
const SCALES: [u8; 5] = [2, 4, 6, 9, 18];
/// Odd, so that no bits are lost.
const SCATTER: u64 = 0x9e37_79b9_7f4a_7c15;

/// A hash of the names and types of a document's fields, and of the [`decimal_size`] of each. Must
/// not be stored. Checks nothing: damaged documents have any shape.
#[must_use]
pub fn shape(dictionary: &[u8], value: &[u8]) -> u64 {
    let mut hash = xxh3_64(dictionary);
    if value.first().is_some_and(|head| head & 3 == 2) {
        add_object(value, SHAPE_DEPTH, &mut hash);
    }
    hash
}

/// At least the digits of a decimal before its point and after it, and at most 38 in all.
#[must_use]
pub fn decimal_size(unscaled: i128, scale: u8) -> (u8, u8) {
    let is_small = unscaled.unsigned_abs() < 10_u128.pow(DIGITS[0].into());
    let digits = if is_small && scale <= SCALES[4] { 0 } else { whole_digits(unscaled, scale) };
    let rounded = DIGITS.into_iter().find(|it| *it >= digits);
    rounded.zip(SCALES.into_iter().find(|it| *it >= scale)).unwrap_or((digits, scale))
}

/// The digits of a decimal before its point.
#[must_use]
pub fn whole_digits(unscaled: i128, scale: u8) -> u8 {
    let digits = unscaled.unsigned_abs().checked_ilog10().map_or(0, |log| log + 1);
    u8::try_from(digits).unwrap_or(u8::MAX).saturating_sub(scale)
}

fn add_object(object: &[u8], depth: usize, hash: &mut u64) -> Option<()> {
    let layout = object.first()? >> 2;
    let (count_width, id_width, start_width) =
        (if layout & 0x10 == 0 { 1 } else { 4 }, (layout >> 2 & 3) + 1, (layout & 3) + 1);
    let count = number(object, 1, count_width)?;
    let ids = 1 + usize::from(count_width);
    let starts = ids + count * usize::from(id_width);
    let values = object.get(starts + (count + 1) * usize::from(start_width)..)?;
    add(hash, count as u64);
    for index in 0..count {
        let id = number(object, ids + index * usize::from(id_width), id_width)?;
        let start = number(object, starts + index * usize::from(start_width), start_width)?;
        let value = values.get(start..)?;
        let kind = kind(value)?;
        add(hash, (id as u64) << 24 | kind);
        if kind == OBJECT && depth > 1 {
            add_object(value, depth - 1, hash)?;
        }
    }
    Some(())
}

const OBJECT: u64 = 64;

/// The number of the Variant type, the same for all widths of a type.
#[inline]
fn kind(value: &[u8]) -> Option<u64> {
    let (head, rest) = value.split_first()?;
    Some(match (head & 3, head >> 2) {
        (0, 1 | 2) => 1,
        (0, 3..=6) => 3,
        (0, width @ 8..=10) => {
            let (scale, digits) = rest.split_first()?;
            let unscaled = match width {
                8 => i32::from_le_bytes(*digits.first_chunk()?).into(),
                9 => i64::from_le_bytes(*digits.first_chunk()?).into(),
                _ => i128::from_le_bytes(*digits.first_chunk()?),
            };
            let (digits, scale) = decimal_size(unscaled, *scale);
            8 | u64::from(digits) << 8 | u64::from(scale) << 16
        }
        (0, primitive) => primitive.into(),
        (1, _) => 16,
        (2, _) => OBJECT,
        _ => OBJECT + 1,
    })
}

#[inline]
fn add(hash: &mut u64, number: u64) {
    *hash = (*hash ^ number).wrapping_mul(SCATTER).rotate_left(29);
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::document::{encode, parse_json};

    fn shape_of(json: &str) -> u64 {
        let encoded = encode(&parse_json(json.as_bytes()).unwrap()).unwrap();
        shape(&encoded.dictionary, &encoded.value)
    }

    #[test]
    fn values_do_not_matter_but_names_types_and_nesting_do() {
        let long = format!(r#"{{"a":9000000000,"b":"{}","c":false,"d":7.25}}"#, "x".repeat(300));
        assert_eq!(shape_of(r#"{"a":1,"b":"","c":true,"d":0.5}"#), shape_of(&long));
        let different = [
            r#"{"a":1}"#,
            r#"{"b":1}"#,
            r#"{"a":null}"#,
            r#"{"a":"1"}"#,
            r#"{"a":1.5}"#,
            r#"{"a":1.555}"#,
            r#"{"a":12345678901.5}"#,
            r#"{"a":[]}"#,
            r#"{"a":{}}"#,
            r#"{"a":{"a":{"a":1}}}"#,
            r#"{"a":{"a":{"a":"1"}}}"#,
            r#"{"a":{},"b":1}"#,
            r#"{"a":{"b":1}}"#,
        ];
        assert_eq!(BTreeSet::from(different.map(shape_of)).len(), different.len());
    }

    #[test]
    fn a_size_is_only_rounded_up_while_38_digits_hold_it() {
        assert_eq!(decimal_size(125, 1), (9, 2));
        assert_eq!(decimal_size(10_i128.pow(19), 0), (20, 2));
        assert_eq!(decimal_size(10_i128.pow(37), 0), (38, 0));
        assert_eq!(decimal_size(5, 38), (0, 38));
    }
}
