//! Reads untrusted Variant bytes.
//!
//! `parquet-variant` could read them, too, but it follows all offsets: if the members of
//! nested arrays share the same bytes, it takes time exponential in their size. This reader
//! reads no byte twice: it counts the bytes of every value, and their sum must equal the size
//! of the document.

use super::dictionary::{Dictionary, UNNAMED, number};
use super::members::Members;
use super::{BUILT_BYTES_MAX, DocumentError, NAMES_BYTES_MAX, TIMESTAMP_MICROS};
use crate::decimal::DIGITS_MAX;

type Result<T> = std::result::Result<T, DocumentError>;

/// A value. The members of an array or object are not read yet.
#[derive(Clone, Copy, Debug)]
pub enum Node<'a> {
    /// A null value.
    Null,
    /// True or false.
    Bool(bool),
    /// An integer of any width.
    Int(i64),
    /// `unscaled × 10^-scale`, not in canonical form.
    Decimal {
        /// All digits.
        unscaled: i128,
        /// How many digits are after the point.
        scale: u8,
    },
    /// A number of 32 bits, which only other encoders write.
    Float(f32),
    /// A number of 64 bits.
    Double(f64),
    /// Text.
    String(&'a str),
    /// Bytes.
    Binary(&'a [u8]),
    /// Microseconds since 1970, within [`TIMESTAMP_MICROS`].
    TimestampMicros(i64),
    /// Values in order.
    Array(Members<'a>),
    /// Fields with names.
    Object(Members<'a>),
}

/// A member of an array or object.
#[derive(Clone, Copy, Debug)]
pub struct Member<'a> {
    /// The value.
    pub node: Node<'a>,
    /// Its encoding, which is known to be valid only once all of its members were read.
    pub bytes: &'a [u8],
}

/// Reads one document. Values are checked as they are read, so the document is valid if all of
/// them were read and [`Reader::finish`] succeeds.
#[derive(Debug)]
pub struct Reader<'a> {
    pub(super) dictionary: Dictionary<'a>,
    /// The bytes that were not counted for any value yet.
    left: usize,
    names_left: usize,
}

impl<'a> Reader<'a> {
    /// Returns a reader, and the document's outermost value.
    #[inline(always)]
    pub fn open(dictionary: Dictionary<'a>, value: &'a [u8]) -> Result<(Self, Node<'a>)> {
        let bytes = dictionary.bytes.len() + value.len();
        if bytes > BUILT_BYTES_MAX {
            return Err(DocumentError::TooLarge { bytes });
        }
        let mut reader = Self { dictionary, left: value.len(), names_left: NAMES_BYTES_MAX };
        let node = reader.node(value, 1)?;
        Ok((reader, node))
    }

    /// Reads the member at `index`. Members have to be read once each, in order.
    #[inline]
    pub fn member(&mut self, members: &Members<'a>, index: usize) -> Result<Member<'a>> {
        let bytes = members.from(index)?;
        let left = self.left;
        let node = self.node(bytes, members.depth + 1)?;
        let mut length = left - self.left;
        if let Node::Array(inner) | Node::Object(inner) = &node {
            length = inner.bytes.len();
        }
        Ok(Member { node, bytes: &bytes[..length] })
    }

    /// As [`Reader::member`], without its encoding.
    #[inline(always)]
    pub(super) fn value(&mut self, members: &Members<'a>, index: usize) -> Result<Node<'a>> {
        self.node(members.from(index)?, members.depth + 1)
    }

    /// The id of the name of the field at `index`. Fails if that does not sort after the name of
    /// the previous field.
    #[inline]
    pub fn id(&self, members: &Members<'a>, index: usize) -> Result<usize> {
        let id = members.id(index)?;
        if id >= self.dictionary.count {
            return Err(UNNAMED);
        }
        if index > 0 && !self.dictionary.is_before(members.id(index - 1)?, id)? {
            return Err(DocumentError::Corrupt("an object's fields are not sorted"));
        }
        Ok(id)
    }

    /// The name of the field at `index`; fails like [`Reader::id`].
    #[inline]
    pub fn name(&mut self, members: &Members<'a>, index: usize) -> Result<&'a str> {
        let name = self.dictionary.name(self.id(members, index)?)?;
        self.names_left =
            self.names_left.checked_sub(name.len()).ok_or(DocumentError::TooManyNames)?;
        Ok(name)
    }

    /// The index of the field with this name, in an object whose fields are sorted.
    pub fn find(&self, members: &Members<'a>, name: &str) -> Result<Option<usize>> {
        members.find(&self.dictionary, name)
    }

    /// Checks all members of `node`.
    pub fn check(&mut self, node: &Node<'a>) -> Result<()> {
        let (Node::Array(members) | Node::Object(members)) = node else { return Ok(()) };
        self.check_members(members)
    }

    /// Checks the member at `index` with all of its own members; returns its encoding.
    pub fn skip(&mut self, members: &Members<'a>, index: usize) -> Result<&'a [u8]> {
        let bytes = members.from(index)?;
        let length = self.check_value(bytes, members.depth + 1)?;
        Ok(&bytes[..length])
    }

    fn check_members(&mut self, members: &Members<'a>) -> Result<()> {
        for index in 0..members.count {
            if members.id_width > 0 {
                self.id(members, index)?;
            }
            self.check_value(members.from(index)?, members.depth + 1)?;
        }
        Ok(())
    }

    /// Checks the value at the start of `bytes`; returns its length. Creates no nodes for members,
    /// as moving those costs more than reading them.
    fn check_value(&mut self, bytes: &'a [u8], depth: usize) -> Result<usize> {
        let left = self.left;
        if let Node::Array(members) | Node::Object(members) = &self.node(bytes, depth)? {
            self.check_members(members)?;
            return Ok(members.bytes.len());
        }
        Ok(left - self.left)
    }

    /// To be called after all values were read.
    pub fn finish(&self) -> Result<()> {
        match self.left {
            0 => Ok(()),
            _ => Err(DocumentError::Corrupt("some bytes belong to no value")),
        }
    }

    #[inline(always)]
    fn node(&mut self, bytes: &'a [u8], depth: usize) -> Result<Node<'a>> {
        let Some((head, rest)) = bytes.split_first() else { return Err(TRUNCATED) };
        let shape = head >> 2;
        Ok(match head & 3 {
            0 => {
                self.charge(1)?;
                self.primitive(shape, rest)?
            }
            1 => {
                self.charge(1)?;
                Node::String(utf8(self.take(rest, usize::from(shape))?)?)
            }
            2 => Node::Object(self.members(bytes, depth)?),
            _ => Node::Array(self.members(bytes, depth)?),
        })
    }

    fn members(&mut self, bytes: &'a [u8], depth: usize) -> Result<Members<'a>> {
        let members = Members::parse(bytes, depth)?;
        self.charge(members.values)?;
        Ok(members)
    }

    #[inline(always)]
    fn primitive(&mut self, kind: u8, bytes: &'a [u8]) -> Result<Node<'a>> {
        Ok(match kind {
            0 => Node::Null,
            1 => Node::Bool(true),
            2 => Node::Bool(false),
            3 => Node::Int(i64::from(i8::from_le_bytes(self.array(bytes)?))),
            4 => Node::Int(i64::from(i16::from_le_bytes(self.array(bytes)?))),
            5 => Node::Int(i64::from(i32::from_le_bytes(self.array(bytes)?))),
            6 => Node::Int(i64::from_le_bytes(self.array(bytes)?)),
            7 => Node::Double(f64::from_le_bytes(self.array(bytes)?)),
            8..=10 => self.decimal(kind, bytes)?,
            12 => timestamp(i64::from_le_bytes(self.array(bytes)?))?,
            14 => Node::Float(f32::from_le_bytes(self.array(bytes)?)),
            15 => Node::Binary(self.long(bytes)?),
            16 => Node::String(utf8(self.long(bytes)?)?),
            11 => return Err(DocumentError::Type("date")),
            13 => return Err(DocumentError::Type("timestamp without time zone")),
            17 => return Err(DocumentError::Type("time")),
            18 | 19 => return Err(DocumentError::Type("timestamp in nanoseconds")),
            20 => return Err(DocumentError::Type("uuid")),
            _ => return Err(DocumentError::Corrupt("a value has an unknown type")),
        })
    }

    fn decimal(&mut self, kind: u8, bytes: &'a [u8]) -> Result<Node<'a>> {
        let [scale] = self.array(bytes)?;
        let rest = &bytes[1..];
        let (unscaled, digits) = match kind {
            8 => (i128::from(i32::from_le_bytes(self.array(rest)?)), 9),
            9 => (i128::from(i64::from_le_bytes(self.array(rest)?)), 18),
            _ => (i128::from_le_bytes(self.array(rest)?), DIGITS_MAX),
        };
        if scale > digits || unscaled.unsigned_abs() >= 10_u128.pow(u32::from(digits)) {
            return Err(DocumentError::Corrupt("a decimal has more digits than its type allows"));
        }
        Ok(Node::Decimal { unscaled, scale })
    }

    fn long(&mut self, bytes: &'a [u8]) -> Result<&'a [u8]> {
        let length = number(bytes, 0, 4).ok_or(TRUNCATED)?;
        self.charge(4)?;
        self.take(&bytes[4..], length)
    }

    #[inline]
    fn array<const N: usize>(&mut self, bytes: &'a [u8]) -> Result<[u8; N]> {
        self.charge(N)?;
        let Some(taken) = bytes.first_chunk() else { return Err(TRUNCATED) };
        Ok(*taken)
    }

    #[inline]
    fn take(&mut self, bytes: &'a [u8], count: usize) -> Result<&'a [u8]> {
        self.charge(count)?;
        let Some(taken) = bytes.get(..count) else { return Err(TRUNCATED) };
        Ok(taken)
    }

    #[inline]
    fn charge(&mut self, bytes: usize) -> Result<()> {
        if bytes > self.left {
            return Err(DocumentError::Corrupt("two values share bytes"));
        }
        self.left -= bytes;
        Ok(())
    }
}

pub(super) const TRUNCATED: DocumentError = DocumentError::Corrupt("it ends early");
pub(super) const OUT_OF_BOUNDS: DocumentError =
    DocumentError::Corrupt("an offset is out of bounds");

fn timestamp<'a>(micros: i64) -> Result<Node<'a>> {
    let is_valid = TIMESTAMP_MICROS.contains(&micros);
    if is_valid { Ok(Node::TimestampMicros(micros)) } else { Err(DocumentError::Timestamp) }
}

pub(super) fn utf8(bytes: &[u8]) -> Result<&str> {
    str::from_utf8(bytes).map_err(|_| DocumentError::Corrupt("text is not UTF-8"))
}
