//! Arrays and objects that are copied from another document as bytes.
//!
//! Only the ids of their names differ in the new document. While an id is one byte in both, as it is
//! up to 256 names, it is overwritten in place. Beyond that, the copy is decoded and encoded again.

use std::ops::Range;

use super::dictionary::{Dictionary, UNNAMED};
use super::encode::Writer;
use super::members::Members;
use super::{DocumentError, Part};

/// The most names whose ids all have one byte.
const NARROW_NAMES: usize = 256;

/// What a [`Builder`](super::Builder) knows of the copies in one document.
#[derive(Debug, Default)]
pub(super) struct Copies {
    /// The dictionary that they refer to.
    source: Vec<u8>,
    /// By the id of a name in that, its index among the builder's names, and its length.
    known: Vec<Option<(usize, usize)>>,
    /// For each field: the offset of its id among the builder's bytes, and the index of its name.
    fields: Vec<(usize, usize)>,
    /// Of the names that those fields repeat, counted each time.
    pub(super) name_bytes: usize,
}

impl Copies {
    pub(super) fn clear(&mut self) {
        self.source.clear();
        self.known.clear();
        self.fields.clear();
        self.name_bytes = 0;
    }

    /// Notes the fields within `part`, which is copied to `offset`, `depth` values deep. `add_name` gets
    /// each name once, and returns its index.
    pub(super) fn note(
        &mut self,
        part: Part<'_>,
        (offset, depth): (usize, usize),
        mut add_name: impl FnMut(&str) -> usize,
    ) -> Result<(), DocumentError> {
        let names = part.names;
        if self.source.is_empty() {
            self.source.extend_from_slice(names.bytes);
            self.known.resize(names.count, None);
        }
        Members::parse(part.bytes(), depth)?.each_id(offset, &mut |at, id| {
            let known = self.known.get_mut(id).ok_or(UNNAMED)?;
            let (index, length) = if let Some(known) = *known {
                known
            } else {
                let name = names.name(id)?;
                (known.insert((add_name(name), name.len())).0, 0)
            };
            self.fields.push((at, index));
            self.name_bytes += length;
            Ok(())
        })
    }

    /// Gives the copies within `bytes` the ids of `dictionary`; `ids` has that of each name, by its index.
    /// A copy whose size may change is appended, and its place updated.
    pub(super) fn renumber<'a>(
        &self,
        (dictionary, ids): (&[u8], &[usize]),
        bytes: &mut Vec<u8>,
        places: impl Iterator<Item = &'a mut Range<usize>>,
    ) -> Result<(), DocumentError> {
        let is_narrow = |(_, index): &(usize, usize)| ids[*index] < NARROW_NAMES;
        if self.known.len() <= NARROW_NAMES && self.fields.iter().all(is_narrow) {
            self.fields.iter().for_each(|(at, index)| bytes[*at] = ids[*index].to_le_bytes()[0]);
            return Ok(());
        }
        let (source, target) = (Dictionary::parse(&self.source)?, Dictionary::parse(dictionary)?);
        let names = (0..target.count).map(|id| target.name(id)).collect::<Result<Vec<_>, _>>()?;
        let mut writer = Writer { names: &names, out: std::mem::take(bytes) };
        for place in places {
            let value = Part::new(source, &writer.out[place.clone()]).decode()?;
            let start = writer.out.len();
            writer.write(&value)?;
            *place = start..writer.out.len();
        }
        *bytes = writer.out;
        Ok(())
    }
}
