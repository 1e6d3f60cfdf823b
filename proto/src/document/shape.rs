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

/// Computes the shapes of documents. Those in a row mostly share one dictionary.
#[derive(Debug, Default)]
pub struct Shaper<'a> {
    dictionary: &'a [u8],
    hash: u64,
}

impl<'a> Shaper<'a> {
    /// A hash of the names and types of a document's fields, and of the [`decimal_size`] of each. Must
    /// not be stored. Checks nothing: damaged documents have any shape.
    #[inline]
    pub fn shape(&mut self, dictionary: &'a [u8], value: &[u8]) -> u64 {
        if !std::ptr::eq(self.dictionary, dictionary) {
            (self.dictionary, self.hash) = (dictionary, xxh3_64(dictionary));
        }
        let is_object = value.first().is_some_and(|head| head & 3 == 2);
        is_object.then(|| add_object(self.hash, value, SHAPE_DEPTH)).flatten().unwrap_or(self.hash)
    }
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

/// Most objects have one of two layouts, for which the loop is compiled with constants.
fn add_object(hash: u64, object: &[u8], depth: usize) -> Option<u64> {
    match object.first()? >> 2 {
        0 => add_fields(hash, object, depth, [1, 1, 1]),
        1 => add_fields(hash, object, depth, [1, 1, 2]),
        layout => {
            let count_width = if layout & 0x10 == 0 { 1 } else { 4 };
            add_fields(hash, object, depth, [count_width, (layout >> 2 & 3) + 1, (layout & 3) + 1])
        }
    }
}

/// `widths` are the bytes of the count, of an id and of an offset.
#[inline(always)]
fn add_fields(mut hash: u64, object: &[u8], depth: usize, widths: [u8; 3]) -> Option<u64> {
    let [count_bytes, id_bytes, start_bytes] = widths.map(usize::from);
    let count = number(object, 1, widths[0])?;
    let (ids, rest) = object.get(1 + count_bytes..)?.split_at_checked(count * id_bytes)?;
    let (starts, values) = rest.split_at_checked((count + 1) * start_bytes)?;
    hash = add(hash, count as u64);
    for (id, start) in ids.chunks_exact(id_bytes).zip(starts.chunks_exact(start_bytes)) {
        let value = values.get(number(start, 0, widths[2])?..)?;
        let kind = KINDS[usize::from(*value.first()?)];
        hash = add(hash, (number(id, 0, widths[1])? as u64) << 8 | u64::from(kind));
        if kind == DECIMAL {
            hash = add(hash, size_of_decimal(value)?);
        } else if kind == OBJECT && depth > 1 {
            hash = add_object(hash, value, depth - 1)?;
        }
    }
    Some(hash)
}

const DECIMAL: u8 = 8;
const OBJECT: u8 = 64;

/// By the first byte of a value, the number of its Variant type; the same for all widths of a type.
const KINDS: [u8; 256] = {
    let (mut kinds, mut head) = ([OBJECT + 1; 256], u8::MAX);
    while head > 0 {
        head -= 1;
        kinds[head as usize] = match (head & 3, head >> 2) {
            (0, 1 | 2) => 1,
            (0, 3..=6) => 3,
            (0, 8..=10) => DECIMAL,
            (0, primitive) => primitive,
            (1, _) => 16,
            (2, _) => OBJECT,
            _ => OBJECT + 1,
        };
    }
    kinds
};

#[inline]
fn size_of_decimal(value: &[u8]) -> Option<u64> {
    let ([head, scale], digits) = value.split_first_chunk()?;
    let (digits, scale) = match head >> 2 {
        // Most amounts of money; this width has at most nine digits.
        DECIMAL if *scale <= SCALES[0] => (DIGITS[0], SCALES[0]),
        DECIMAL => decimal_size(i32::from_le_bytes(*digits.first_chunk()?).into(), *scale),
        9 => decimal_size(i64::from_le_bytes(*digits.first_chunk()?).into(), *scale),
        _ => decimal_size(i128::from_le_bytes(*digits.first_chunk()?), *scale),
    };
    Some(u64::from(digits) << 8 | u64::from(scale))
}

#[inline]
fn add(hash: u64, number: u64) -> u64 {
    (hash ^ number).wrapping_mul(SCATTER).rotate_left(29)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::document::{encode, parse_json};

    fn shape_of(json: &str) -> u64 {
        let encoded = encode(&parse_json(json.as_bytes()).unwrap()).unwrap();
        Shaper::default().shape(&encoded.dictionary, &encoded.value)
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
