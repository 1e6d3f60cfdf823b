//! Documents: typed values, encoded as Parquet Variant.
//!
//! [`encode`] is canonical: equal documents have equal bytes, regardless of the order
//! of their fields and of how their numbers were written. [`decode`], [`write_json`]
//! and the underlying [`Reader`] accept any valid Variant with the types of [`Value`],
//! and never panic on other bytes. [`tags`] describes how to represent values for which
//! JSON or Variant has no type.

mod base64;
mod builder;
mod copies;
mod decode;
mod dictionary;
mod encode;
mod json;
mod members;
mod parse;
mod part;
mod reader;
mod shape;
pub mod tags;
mod time;

use std::fmt;
use std::ops::RangeInclusive;

use xxhash_rust::xxh3::Xxh3;

use crate::decimal::Decimal;

pub use base64::encode as write_base64;
pub use builder::Builder;
pub use decode::decode;
pub use dictionary::Dictionary;
pub use encode::{Plain, encode, encode_plain, push_object_head};
pub(crate) use json::write_binary;
pub use json::{write_json, write_string};
pub use members::Members;
pub use parse::parse_json;
pub use part::Part;
pub use reader::{Member, Node, Reader};
pub use shape::{SHAPE_DEPTH, Shaper, decimal_size, whole_digits};
pub use time::write as write_time;

/// The largest encoded document: dictionary and value together.
pub const BYTES_MAX: usize = 16 << 20;

/// The same for a [`Builder`], and so for readers. A document that has [`BYTES_MAX`] at its source may
/// be a little larger as Variant.
pub const BUILT_BYTES_MAX: usize = 17 << 20;

/// The deepest nesting, counted in values from the document to a scalar inclusive: 127 nested
/// objects and arrays.
pub const DEPTH_MAX: usize = 128;

/// The most bytes of field names, counted each time they occur. The encoding has each name
/// only once, but decoded documents and JSON repeat them.
pub const NAMES_BYTES_MAX: usize = 64 << 20;

/// The times that other readers of Variant also accept: years -262143 to 262142.
pub const TIMESTAMP_MICROS: RangeInclusive<i64> =
    -8_334_601_228_800_000_000..=8_210_266_876_799_999_999;

/// A document or a part of one.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    /// A null value.
    Null,
    /// True or false.
    Bool(bool),
    /// A whole number of 64 bits.
    Int(i64),
    /// `unscaled × 10^-scale`, at most 38 digits and 38 places. Encoded without trailing zeros,
    /// and as an integer if it is one: 1.10 as 1.1, 2.0 as 2.
    Decimal {
        /// All digits.
        unscaled: i128,
        /// How many digits are after the point.
        scale: u8,
    },
    /// A binary floating-point number. All NaNs have the same encoding.
    Double(f64),
    /// Text.
    String(String),
    /// Bytes.
    Binary(Vec<u8>),
    /// Microseconds since 1970, UTC, within [`TIMESTAMP_MICROS`].
    TimestampMicros(i64),
    /// Values in order.
    Array(Vec<Self>),
    /// Fields in any order. Of two fields with the same name, the last counts.
    Object(Vec<(String, Self)>),
}

impl Value {
    /// Parses a number exactly: as an integer, else a decimal, else a tagged object
    /// ([`tags::NUMBER`]). `None` if `text` is not a number.
    #[must_use]
    pub fn number(text: &str) -> Option<Self> {
        let number = Decimal::parse(text)?;
        Some(match number.to_fixed() {
            Some((unscaled, scale)) => Self::fixed(unscaled, scale),
            None => tags::tagged(tags::NUMBER, Self::String(number.to_string())),
        })
    }

    /// The canonical form of `unscaled × 10^-scale`, which has at most [`crate::DIGITS_MAX`]
    /// digits and places.
    #[inline]
    #[must_use]
    pub fn fixed(mut unscaled: i128, mut scale: u8) -> Self {
        while scale > 0 && ends_in_zero(unscaled) {
            unscaled /= 10;
            scale -= 1;
        }
        match i64::try_from(unscaled) {
            Ok(whole) if scale == 0 => Self::Int(whole),
            _ => Self::Decimal { unscaled, scale },
        }
    }
}

/// Whether the last digit of `number` is 0. Dividing 128 bits takes a call, and most numbers have 64.
#[inline]
#[must_use]
pub fn ends_in_zero(number: i128) -> bool {
    i64::try_from(number).map_or_else(|_| number % 10 == 0, |short| short % 10 == 0)
}

/// A document encoded as Variant.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Encoded {
    /// Variant metadata: the sorted, distinct field names of this document.
    pub dictionary: Vec<u8>,
    /// The Variant value.
    pub value: Vec<u8>,
}

/// Why something is not a document. Never quotes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DocumentError {
    /// More bytes than [`BYTES_MAX`].
    TooLarge {
        /// The number of bytes.
        bytes: usize,
    },
    /// Nested beyond [`DEPTH_MAX`].
    TooDeep,
    /// Its field names, counted each time they occur, exceed [`NAMES_BYTES_MAX`].
    TooManyNames,
    /// A decimal with more than 38 digits or places.
    Decimal,
    /// A time outside of [`TIMESTAMP_MICROS`].
    Timestamp,
    /// A Variant type that documents do not support.
    Type(&'static str),
    /// Bytes that are not a Variant, with the reason.
    Corrupt(&'static str),
    /// Invalid JSON, or a tagged object whose value does not match its tag.
    Json(String),
}

impl fmt::Display for DocumentError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TooLarge { bytes } => write!(
                f,
                "a document of {bytes} bytes is over the limit of {BYTES_MAX} bytes; split it"
            ),
            Self::TooDeep => {
                write!(f, "a document is nested deeper than the limit of {DEPTH_MAX} values")
            }
            Self::TooManyNames => write!(
                f,
                "a document's field names take more than the limit of {NAMES_BYTES_MAX} bytes; \
                 shorten them or split it"
            ),
            Self::Decimal => write!(
                f,
                "a decimal has more than 38 digits or places; write it as {{\"$number\": TEXT}}"
            ),
            Self::Timestamp => {
                write!(f, "a time is outside of the years -262143 to 262142; write it as a number")
            }
            Self::Type(name) => write!(f, "documents do not support values of Variant type {name}"),
            Self::Corrupt(what) => write!(f, "not a Variant: {what}"),
            Self::Json(what) => write!(f, "not a JSON document: {what}"),
        }
    }
}

impl std::error::Error for DocumentError {}

/// Identifies the content of a document: xxh3-128, big endian, of the dictionary followed by
/// the value. Must never change.
#[must_use]
pub fn content_hash(dictionary: &[u8], value: &[u8]) -> [u8; 16] {
    let mut hash = Xxh3::new();
    hash.update(dictionary);
    hash.update(value);
    hash.digest128().to_be_bytes()
}

#[cfg(test)]
mod tests;
