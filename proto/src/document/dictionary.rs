//! The field names that the objects of a Variant refer to.

use std::cmp::Ordering;

use super::DocumentError;
use super::json::is_plain;
use super::reader::{OUT_OF_BOUNDS, TRUNCATED, utf8};

type Result<T> = std::result::Result<T, DocumentError>;

pub(super) const UNNAMED: DocumentError =
    DocumentError::Corrupt("a field has a name that is not in the dictionary");

/// Variant metadata with valid names. Cheap to copy, so it needs to be parsed only once for all
/// documents that use it.
#[derive(Clone, Copy, Debug)]
pub struct Dictionary<'a> {
    /// The number of names. Their ids start at 0.
    pub count: usize,
    /// The names are sorted and distinct.
    pub sorted: bool,
    /// Its encoding.
    pub(super) bytes: &'a [u8],
    /// 0, and the offset at which each name ends, as numbers of `width` bytes.
    ends: &'a [u8],
    width: u8,
    names: &'a str,
    /// No name needs an escape in JSON.
    pub(super) is_plain: bool,
}

impl<'a> Dictionary<'a> {
    /// Parses and checks a dictionary.
    pub fn parse(bytes: &'a [u8]) -> Result<Self> {
        let (head, rest) = bytes.split_first().ok_or(TRUNCATED)?;
        if head & 0x0f != 1 {
            return Err(DocumentError::Corrupt("the dictionary does not have version 1"));
        }
        let width = (head >> 6) + 1;
        let count = number(rest, 0, width).ok_or(TRUNCATED)?;
        let rest = &rest[usize::from(width)..];
        let length = count.checked_add(1).and_then(|ends| ends.checked_mul(width.into()));
        let (ends, names) = length.and_then(|at| rest.split_at_checked(at)).ok_or(TRUNCATED)?;
        let sorted = head & 0x10 != 0;
        let names = utf8(names)?;
        let is_plain = is_plain(names);
        let dictionary = Self { count, sorted, bytes, ends, width, names, is_plain };
        if dictionary.end(0)? != 0 || dictionary.end(count)? != names.len() {
            return Err(DocumentError::Corrupt("the dictionary's names do not end where it ends"));
        }
        let mut before = None;
        for id in 0..count {
            let name = Some(dictionary.name(id)?);
            if sorted && before >= name {
                return Err(DocumentError::Corrupt("the dictionary is not in order"));
            }
            before = name;
        }
        Ok(dictionary)
    }

    /// The id of `name`, if the dictionary has it. Only for a sorted dictionary.
    #[must_use]
    pub fn find(&self, name: &str) -> Option<usize> {
        search(self.count, name, |id| self.name(id)).ok()?
    }

    /// The name with this id.
    #[inline(always)]
    pub fn name(&self, id: usize) -> Result<&'a str> {
        if id >= self.count {
            return Err(UNNAMED);
        }
        let end = |index| number(self.ends, index * usize::from(self.width), self.width);
        let name = end(id).zip(end(id + 1)).and_then(|(start, end)| self.names.get(start..end));
        if let Some(name) = name { Ok(name) } else { Err(OUT_OF_BOUNDS) }
    }

    fn end(&self, index: usize) -> Result<usize> {
        let at = index.checked_mul(self.width.into()).ok_or(OUT_OF_BOUNDS)?;
        number(self.ends, at, self.width).ok_or(OUT_OF_BOUNDS)
    }

    /// Whether the name with id `one` sorts before that with id `two`.
    #[inline]
    pub(super) fn is_before(&self, one: usize, two: usize) -> Result<bool> {
        if self.sorted { Ok(one < two) } else { Ok(self.name(one)? < self.name(two)?) }
    }
}

/// The index of `name` among `count` sorted names.
#[inline(always)]
pub(super) fn search<'a>(
    count: usize,
    name: &str,
    name_at: impl Fn(usize) -> Result<&'a str>,
) -> Result<Option<usize>> {
    let (mut from, mut upto) = (0, count);
    while from < upto {
        let middle = from.midpoint(upto);
        let other = name_at(middle)?;
        // The first bytes mostly decide, without a call.
        match other.bytes().next().cmp(&name.bytes().next()).then_with(|| other.cmp(name)) {
            Ordering::Less => from = middle + 1,
            Ordering::Equal => return Ok(Some(middle)),
            Ordering::Greater => upto = middle,
        }
    }
    Ok(None)
}

/// The little-endian number of `width` bytes at offset `at`.
#[inline]
pub(super) fn number(bytes: &[u8], at: usize, width: u8) -> Option<usize> {
    Some(match (width, bytes.get(at..)?) {
        (1, [a, ..]) => usize::from(*a),
        (2, [a, b, ..]) => usize::from(*a) | usize::from(*b) << 8,
        (3, [a, b, c, ..]) => usize::from(*a) | usize::from(*b) << 8 | usize::from(*c) << 16,
        (4, [a, b, c, d, ..]) => u32::from_le_bytes([*a, *b, *c, *d]) as usize,
        _ => return None,
    })
}
