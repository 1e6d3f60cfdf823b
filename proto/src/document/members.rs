//! The head of an array or object, which says where its members are.

use super::dictionary::{Dictionary, number, search};
use super::reader::{OUT_OF_BOUNDS, TRUNCATED};
use super::{DEPTH_MAX, DocumentError};

type Result<T> = std::result::Result<T, DocumentError>;

/// The members of an array or object, which a [`Reader`](super::Reader) reads one by one.
#[derive(Clone, Copy, Debug)]
pub struct Members<'a> {
    /// The number of members.
    pub count: usize,
    /// The whole array or object.
    pub(super) bytes: &'a [u8],
    pub(super) depth: usize,
    /// The offsets in `bytes` of the names' ids, of the values' offsets, and of the values.
    ids: usize,
    starts: usize,
    pub(super) values: usize,
    /// Bytes per id; 0 for an array.
    pub(super) id_width: u8,
    /// Bytes per offset of a value.
    start_width: u8,
}

/// Whether the value at the start of `bytes` is an array or an object.
#[inline]
pub(super) fn has_members(bytes: &[u8]) -> bool {
    bytes.first().is_some_and(|head| head & 3 >= 2)
}

/// Whether the value at the start of `bytes` is an object.
#[inline]
pub(super) fn is_object(bytes: &[u8]) -> bool {
    bytes.first().is_some_and(|head| head & 3 == 2)
}

impl<'a> Members<'a> {
    /// Of the array or object at the start of `bytes`, which is `depth` values deep.
    #[inline(always)]
    pub(super) fn parse(bytes: &'a [u8], depth: usize) -> Result<Self> {
        if depth >= DEPTH_MAX {
            return Err(DocumentError::TooDeep);
        }
        let Some(shape) = bytes.first().map(|head| head >> 2) else { return Err(TRUNCATED) };
        let (is_wide, id_width) = if is_object(bytes) {
            (shape >> 4 & 1, (shape >> 2 & 3) + 1)
        } else {
            (shape >> 2 & 1, 0)
        };
        let (count_width, start_width) = (if is_wide == 1 { 4 } else { 1 }, (shape & 3) + 1);
        let ids = 1 + usize::from(count_width);
        // No more members than bytes, so that the offsets do not overflow.
        let count = number(bytes, 1, count_width).filter(|count| *count <= bytes.len());
        let Some(count) = count else { return Err(TRUNCATED) };
        let starts = ids + count * usize::from(id_width);
        let values = starts + (count + 1) * usize::from(start_width);
        let Some(end) = number(bytes, values - usize::from(start_width), start_width) else {
            return Err(TRUNCATED);
        };
        let Some(bytes) = bytes.get(..values.saturating_add(end)) else {
            return Err(OUT_OF_BOUNDS);
        };
        Ok(Self { count, bytes, depth, ids, starts, values, id_width, start_width })
    }

    /// The encoding of the member at `index`, unchecked. Only for a document in canonical form, in which
    /// each member ends where the next begins.
    #[inline(always)]
    pub fn encoding(&self, index: usize) -> Result<&'a [u8]> {
        let place = self.start(index).zip(self.start(index + 1)).filter(|(from, upto)| from < upto);
        let bytes = place.and_then(|(from, upto)| self.bytes.get(from..upto));
        if let Some(bytes) = bytes { Ok(bytes) } else { Err(OUT_OF_BOUNDS) }
    }

    /// The index of the field with this name, in an object whose fields are sorted.
    #[inline(always)]
    pub(super) fn find(&self, names: &Dictionary<'a>, name: &str) -> Result<Option<usize>> {
        search(self.count, name, |index| names.name(self.id(index)?))
    }

    /// Calls `visit` for each field within this value of a document in canonical form: with the offset of
    /// its id, counted from `offset` for this value, and that id. Scalars are not read.
    pub(super) fn each_id(
        &self,
        offset: usize,
        visit: &mut impl FnMut(usize, usize) -> Result<()>,
    ) -> Result<()> {
        for index in 0..self.count {
            if self.id_width > 0 {
                visit(offset + self.ids + index * usize::from(self.id_width), self.id(index)?)?;
            }
            let Some(start) = self.start(index) else { return Err(OUT_OF_BOUNDS) };
            if self.bytes.get(start..).is_some_and(has_members) {
                Self::parse(self.encoding(index)?, self.depth + 1)?
                    .each_id(offset + start, visit)?;
            }
        }
        Ok(())
    }

    #[inline]
    pub(super) fn id(&self, index: usize) -> Result<usize> {
        let at = self.ids + index * usize::from(self.id_width);
        let id = number(&self.bytes[..self.starts], at, self.id_width);
        if let Some(id) = id { Ok(id) } else { Err(OUT_OF_BOUNDS) }
    }

    /// The bytes from the start of the value at `index`.
    #[inline]
    pub(super) fn from(&self, index: usize) -> Result<&'a [u8]> {
        let bytes = self.start(index).and_then(|start| self.bytes.get(start..));
        if let Some(bytes) = bytes { Ok(bytes) } else { Err(OUT_OF_BOUNDS) }
    }

    /// The offset in `bytes` of the value at `index`.
    #[inline(always)]
    fn start(&self, index: usize) -> Option<usize> {
        let at = self.starts + index * usize::from(self.start_width);
        Some(self.values + number(&self.bytes[..self.values], at, self.start_width)?)
    }
}
