//! Reads untrusted Variant bytes.
//!
//! `parquet-variant` could read them, too, but it follows all offsets: if the members of
//! nested arrays share the same bytes, it takes time exponential in their size. This reader
//! reads no byte twice: it counts the bytes of every value, and their sum must equal the size
//! of the document.

use super::dictionary::{Dictionary, UNNAMED, number, search};
use super::{BUILT_BYTES_MAX, DEPTH_MAX, DocumentError, NAMES_BYTES_MAX, Part, TIMESTAMP_MICROS};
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

/// The members of an array or object, which a [`Reader`] reads one by one.
#[derive(Clone, Copy, Debug)]
pub struct Members<'a> {
    /// The number of members.
    pub count: usize,
    /// The whole array or object.
    bytes: &'a [u8],
    depth: usize,
    /// The offsets in `bytes` of the names' ids, of the values' offsets, and of the values.
    ids: usize,
    starts: usize,
    values: usize,
    /// Bytes per id; 0 for an array.
    id_width: u8,
    /// Bytes per offset of a value.
    start_width: u8,
}

/// How the head of an array or object is encoded.
#[derive(Clone, Copy)]
struct Layout {
    /// The count has four bytes, not one.
    has_wide_count: bool,
    id_width: u8,
    start_width: u8,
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
    #[inline]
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
        search(members.count, name, |index| self.dictionary.name(members.id(index)?))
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

    /// Calls `visit` for each field within `part`, which is `depth` values deep: with the offset of its id in
    /// `part`, and that id. Scalars are neither read nor checked.
    pub(super) fn ids_in(
        part: Part<'a>,
        depth: usize,
        mut visit: impl FnMut(usize, usize) -> Result<()>,
    ) -> Result<()> {
        let (bytes, start) = (part.bytes(), part.bytes().as_ptr().addr());
        let mut reader = Self { dictionary: part.names, left: bytes.len(), names_left: 0 };
        reader.each_id(bytes, depth, &mut |address, id| visit(address - start, id))
    }

    fn each_id(
        &mut self,
        bytes: &'a [u8],
        depth: usize,
        visit: &mut impl FnMut(usize, usize) -> Result<()>,
    ) -> Result<()> {
        let (Node::Array(members) | Node::Object(members)) = self.node(bytes, depth)? else {
            return Ok(());
        };
        for index in 0..members.count {
            if members.id_width > 0 {
                let at = members.ids + index * usize::from(members.id_width);
                visit(bytes.as_ptr().addr() + at, members.id(index)?)?;
            }
            let member = members.from(index)?;
            if has_members(member) {
                self.each_id(member, depth + 1, visit)?;
            }
        }
        Ok(())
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
            2 => {
                let layout = Layout {
                    has_wide_count: shape >> 4 & 1 == 1,
                    id_width: (shape >> 2 & 3) + 1,
                    start_width: (shape & 3) + 1,
                };
                Node::Object(self.members(bytes, depth, layout)?)
            }
            _ => {
                let layout = Layout {
                    has_wide_count: shape >> 2 & 1 == 1,
                    id_width: 0,
                    start_width: (shape & 3) + 1,
                };
                Node::Array(self.members(bytes, depth, layout)?)
            }
        })
    }

    fn members(&mut self, bytes: &'a [u8], depth: usize, layout: Layout) -> Result<Members<'a>> {
        if depth >= DEPTH_MAX {
            return Err(DocumentError::TooDeep);
        }
        let Layout { has_wide_count, id_width, start_width } = layout;
        let count_width = if has_wide_count { 4 } else { 1 };
        let count = number(bytes, 1, count_width).ok_or(TRUNCATED)?;
        let ids = 1 + usize::from(count_width);
        let starts = count.checked_mul(id_width.into()).and_then(|length| length.checked_add(ids));
        let ends = count.checked_add(1).and_then(|ends| ends.checked_mul(start_width.into()));
        let values = starts.zip(ends).and_then(|(starts, ends)| starts.checked_add(ends));
        let (starts, values) = starts.zip(values).ok_or(TRUNCATED)?;
        self.charge(values)?;
        let end = number(bytes, values - usize::from(start_width), start_width).ok_or(TRUNCATED)?;
        let bytes = bytes.get(..values + end).ok_or(OUT_OF_BOUNDS)?;
        Ok(Members { count, bytes, depth, ids, starts, values, id_width, start_width })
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

impl<'a> Members<'a> {
    /// The encoding of the member at `index`, unchecked. Only for a document in canonical form, in which
    /// each member ends where the next begins.
    #[inline]
    pub fn encoding(&self, index: usize) -> Result<&'a [u8]> {
        let (from, after) = (self.from(index)?, self.from(index + 1)?);
        let length = from.len().checked_sub(after.len()).filter(|length| *length > 0);
        length.map(|length| &from[..length]).ok_or(OUT_OF_BOUNDS)
    }

    #[inline]
    fn id(&self, index: usize) -> Result<usize> {
        let at = self.ids + index * usize::from(self.id_width);
        let id = number(&self.bytes[..self.starts], at, self.id_width);
        if let Some(id) = id { Ok(id) } else { Err(OUT_OF_BOUNDS) }
    }

    /// The bytes from the start of the value at `index`.
    #[inline]
    fn from(&self, index: usize) -> Result<&'a [u8]> {
        let at = self.starts + index * usize::from(self.start_width);
        let start = number(&self.bytes[..self.values], at, self.start_width);
        let bytes = start.and_then(|start| self.bytes.get(self.values + start..));
        if let Some(bytes) = bytes { Ok(bytes) } else { Err(OUT_OF_BOUNDS) }
    }
}

/// Whether the value at the start of `bytes` is an array or an object.
#[inline]
pub(super) fn has_members(bytes: &[u8]) -> bool {
    bytes.first().is_some_and(|head| head & 3 >= 2)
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
