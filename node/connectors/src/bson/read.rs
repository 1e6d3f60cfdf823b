//! Reads BSON in place (bsonspec.org, version 1.1). Never panics, whatever the bytes.

use std::borrow::Cow;

use crate::error::{Error, ErrorKind};

type Result<T> = std::result::Result<T, Malformed>;

/// The numbers of the types that are written, too.
pub(super) mod kind {
    pub(crate) const DOUBLE: u8 = 0x01;
    pub(crate) const STRING: u8 = 0x02;
    pub(crate) const DOCUMENT: u8 = 0x03;
    pub(crate) const ARRAY: u8 = 0x04;
    pub(crate) const BINARY: u8 = 0x05;
    pub(crate) const OBJECT_ID: u8 = 0x07;
    pub(crate) const BOOL: u8 = 0x08;
    pub(crate) const DATE: u8 = 0x09;
    pub(crate) const NULL: u8 = 0x0a;
    pub(crate) const INT32: u8 = 0x10;
    pub(crate) const INT64: u8 = 0x12;
    pub(crate) const DECIMAL: u8 = 0x13;
}

/// The subtype of binary data that has its length once more inside.
const OLD_BINARY: u8 = 2;
pub(super) const UUID: u8 = 4;

/// Bytes are not BSON, or lack what MongoDB always sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Malformed;

impl From<Malformed> for Error {
    fn from(_: Malformed) -> Self {
        Self::new(ErrorKind::Corrupt, "a document of MongoDB is malformed")
    }
}

/// A document or an array, with its length and its last 0. Elements are checked as they are read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Document<'a>(&'a [u8]);

#[derive(Clone, Copy, Debug)]
pub(crate) struct Element<'a> {
    pub(crate) kind: u8,
    pub(crate) name: &'a [u8],
    pub(crate) value: Bson<'a>,
    /// The encoding of the value.
    pub(crate) bytes: &'a [u8],
}

/// Text need not be UTF-8.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Bson<'a> {
    Double(f64),
    String(&'a [u8]),
    Document(Document<'a>),
    Array(Document<'a>),
    Binary {
        subtype: u8,
        bytes: &'a [u8],
    },
    Undefined,
    ObjectId(&'a [u8; 12]),
    Bool(bool),
    /// Milliseconds since 1970.
    Date(i64),
    Null,
    Regex {
        pattern: &'a [u8],
        options: &'a [u8],
    },
    Pointer {
        collection: &'a [u8],
        id: &'a [u8; 12],
    },
    Code {
        code: &'a [u8],
        scope: Option<Document<'a>>,
    },
    Symbol(&'a [u8]),
    Int32(i32),
    /// Seconds since 1970 in the upper half, a counter in the lower.
    Timestamp(u64),
    Int64(i64),
    Decimal(&'a [u8; 16]),
    MinKey,
    MaxKey,
}

impl<'a> Document<'a> {
    pub(crate) fn new(mut bytes: &'a [u8]) -> Result<Self> {
        take_document(&mut bytes).and_then(|it| bytes.is_empty().then_some(it).ok_or(Malformed))
    }

    pub(crate) fn bytes(self) -> &'a [u8] {
        self.0
    }

    /// Ends after an error.
    pub(crate) fn elements(self) -> impl Iterator<Item = Result<Element<'a>>> {
        let mut rest = &self.0[4..self.0.len() - 1];
        std::iter::from_fn(move || {
            (!rest.is_empty()).then(|| take_element(&mut rest).inspect_err(|_| rest = &[]))
        })
    }

    /// The first element with this name; `None` also if one before it is malformed.
    pub(crate) fn element(self, name: &str) -> Option<Element<'a>> {
        self.elements().flatten().find(|element| element.name == name.as_bytes())
    }

    /// Its value; null if there is none.
    pub(crate) fn get(self, name: &str) -> Bson<'a> {
        self.element(name).map_or(Bson::Null, |element| element.value)
    }
}

impl<'a> Bson<'a> {
    /// Of a document or an array.
    pub(crate) fn document(self) -> Option<Document<'a>> {
        if let Self::Document(it) | Self::Array(it) = self { Some(it) } else { None }
    }

    /// As [`Document::get`]; null if this is no document.
    pub(crate) fn get(self, name: &str) -> Self {
        self.document().map_or(Self::Null, |document| document.get(name))
    }

    pub(crate) fn text(self) -> Option<&'a str> {
        if let Self::String(text) = self { str::from_utf8(text).ok() } else { None }
    }

    pub(crate) fn timestamp(self) -> Option<u64> {
        if let Self::Timestamp(time) = self { Some(time) } else { None }
    }

    /// A number of any type, if it is whole and fits.
    #[expect(clippy::cast_possible_truncation, reason = "it is whole, and the cast saturates")]
    pub(crate) fn whole(self) -> Option<i64> {
        match self {
            Self::Int32(number) => Some(number.into()),
            Self::Int64(number) => Some(number),
            Self::Double(number) if number.fract() == 0.0 => (number as i128).try_into().ok(),
            Self::Decimal(bytes) => match super::decimal::value(bytes) {
                tidegate_proto::Value::Int(number) => Some(number),
                _ => None,
            },
            _ => None,
        }
    }
}

impl<'a> Element<'a> {
    /// With `\xNN` for bytes beyond ASCII if it is not UTF-8.
    #[inline]
    pub(super) fn readable_name(&self) -> Cow<'a, str> {
        let escaped = |_| self.name.escape_ascii().to_string().into();
        str::from_utf8(self.name).map_or_else(escaped, Cow::Borrowed)
    }

    pub(super) fn write(&self, out: &mut Vec<u8>) {
        write_head(self.kind, self.name, out);
        out.extend_from_slice(self.bytes);
    }
}

/// What precedes the value of an element.
pub(super) fn write_head(kind: u8, name: &[u8], out: &mut Vec<u8>) {
    out.push(kind);
    out.extend_from_slice(name);
    out.push(0);
}

/// Ends a document that begins at `start`, with four bytes for its length.
pub(super) fn end_document(start: usize, out: &mut Vec<u8>) {
    out.push(0);
    let length = length_bytes(out.len() - start);
    out[start..start + 4].copy_from_slice(&length);
}

pub(super) fn length_bytes(length: usize) -> [u8; 4] {
    u32::try_from(length).unwrap_or(u32::MAX).to_le_bytes()
}

pub(crate) fn document_of<'a>(elements: impl IntoIterator<Item = Element<'a>>) -> Vec<u8> {
    let mut out = vec![0; 4];
    elements.into_iter().for_each(|element| element.write(&mut out));
    end_document(0, &mut out);
    out
}

#[inline(always)]
pub(super) fn take_element<'a>(rest: &mut &'a [u8]) -> Result<Element<'a>> {
    let [kind] = *take(rest)?;
    let name = take_name(rest)?;
    let start = *rest;
    let value = take_value(kind, rest)?;
    Ok(Element { kind, name, value, bytes: &start[..start.len() - rest.len()] })
}

#[inline(always)]
fn take_value<'a>(kind: u8, rest: &mut &'a [u8]) -> Result<Bson<'a>> {
    Ok(match kind {
        kind::DOUBLE => Bson::Double(f64::from_le_bytes(*take(rest)?)),
        kind::STRING => Bson::String(take_text(rest)?),
        kind::DOCUMENT => Bson::Document(take_document(rest)?),
        kind::ARRAY => Bson::Array(take_document(rest)?),
        kind::BINARY => take_binary(rest)?,
        0x06 => Bson::Undefined,
        kind::OBJECT_ID => Bson::ObjectId(take(rest)?),
        kind::BOOL => Bson::Bool(*take(rest)? != [0]),
        kind::DATE => Bson::Date(i64::from_le_bytes(*take(rest)?)),
        kind::NULL => Bson::Null,
        0x0b => Bson::Regex { pattern: take_name(rest)?, options: take_name(rest)? },
        0x0c => Bson::Pointer { collection: take_text(rest)?, id: take(rest)? },
        0x0d => Bson::Code { code: take_text(rest)?, scope: None },
        0x0e => Bson::Symbol(take_text(rest)?),
        0x0f => {
            take_length(rest)?;
            Bson::Code { code: take_text(rest)?, scope: Some(take_document(rest)?) }
        }
        kind::INT32 => Bson::Int32(i32::from_le_bytes(*take(rest)?)),
        0x11 => Bson::Timestamp(u64::from_le_bytes(*take(rest)?)),
        kind::INT64 => Bson::Int64(i64::from_le_bytes(*take(rest)?)),
        kind::DECIMAL => Bson::Decimal(take(rest)?),
        0x7f => Bson::MaxKey,
        0xff => Bson::MinKey,
        _ => return Err(Malformed),
    })
}

fn take_binary<'a>(rest: &mut &'a [u8]) -> Result<Bson<'a>> {
    let (length, [subtype]) = (take_length(rest)?, *take(rest)?);
    let all = rest.split_off(..length).ok_or(Malformed)?;
    let mut inner = all;
    let is_wrapped = subtype == OLD_BINARY && take_length(&mut inner) == Ok(inner.len());
    Ok(Bson::Binary { subtype, bytes: if is_wrapped { inner } else { all } })
}

fn take_document<'a>(rest: &mut &'a [u8]) -> Result<Document<'a>> {
    let length = take_length(&mut &**rest)?;
    let bytes = rest.split_off(..length).filter(|bytes| matches!(bytes, [_, _, _, _, .., 0]));
    bytes.map(Document).ok_or(Malformed)
}

fn take_text<'a>(rest: &mut &'a [u8]) -> Result<&'a [u8]> {
    let length = take_length(rest)?;
    rest.split_off(..length).and_then(|text| text.strip_suffix(&[0])).ok_or(Malformed)
}

#[inline]
pub(super) fn take_name<'a>(rest: &mut &'a [u8]) -> Result<&'a [u8]> {
    let name = &rest[..rest.iter().position(|byte| *byte == 0).ok_or(Malformed)?];
    *rest = &rest[name.len() + 1..];
    Ok(name)
}

fn take_length(rest: &mut &[u8]) -> Result<usize> {
    Ok(u32::from_le_bytes(*take(rest)?) as usize)
}

fn take<'a, const BYTES: usize>(rest: &mut &'a [u8]) -> Result<&'a [u8; BYTES]> {
    let (taken, left) = rest.split_first_chunk().ok_or(Malformed)?;
    *rest = left;
    Ok(taken)
}
