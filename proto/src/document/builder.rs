//! Encodes documents value by value, without a [`Value`] of the whole in between.

use std::ops::Range;

use super::copies::Copies;
use super::encode::{Plain, Writer, dictionary, push_array_head, push_object_head};
use super::members::has_members;
use super::{BUILT_BYTES_MAX, DEPTH_MAX, DocumentError, Encoded, NAMES_BYTES_MAX, Part, Value};

/// Buffers that have grown beyond this many bytes are not kept for the next document.
const KEPT_BYTES_MAX: usize = 1 << 20;

/// Gives the same bytes as [`encode`](super::encode). Reuse it: for a document with the same names as
/// the one before, it allocates nothing.
///
/// Each value is added with its field's name, which is ignored unless an object is open.
#[derive(Debug, Default)]
pub struct Builder {
    /// The encodings of scalars and of copies.
    scalars: Writer<'static>,
    copies: Copies,
    /// The values in the order in which they were added.
    items: Vec<Item>,
    /// The indexes of the arrays and objects that are open.
    open: Vec<usize>,
    names: Names,
    /// The names that the dictionary was made of, and the id of each.
    known: Names,
    ids: Vec<usize>,
    encoded: Encoded,
    stacks: Stacks,
    has_repeated_names: bool,
}

#[derive(Clone, Debug)]
struct Item {
    /// An index into [`Builder::names`], if it is a field.
    name: usize,
    /// The index of the item after it and its members.
    next: usize,
    kind: Kind,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Kind {
    /// With its place in [`Builder::scalars`].
    Scalar(Range<usize>),
    /// An array or object of another document, likewise.
    Copy(Range<usize>),
    Array,
    Object,
}

/// The name of each field, in order.
#[derive(Debug, Default, PartialEq, Eq)]
struct Names {
    text: String,
    places: Vec<Range<usize>>,
}

impl Names {
    /// Returns its index.
    fn push(&mut self, name: &str) -> usize {
        self.places.push(self.text.len()..self.text.len() + name.len());
        self.text.push_str(name);
        self.places.len() - 1
    }
}

/// Of the arrays and objects that are being written, the innermost last.
#[derive(Debug, Default)]
struct Stacks {
    /// The id of each member's name, and its item.
    members: Vec<(usize, usize)>,
    ids: Vec<usize>,
    ends: Vec<usize>,
    head: Vec<u8>,
}

impl Builder {
    /// Begins another document.
    pub fn clear(&mut self) {
        if self.scalars.out.len() + self.names.text.len() + self.items.len() > KEPT_BYTES_MAX {
            *self = Self::default();
        }
        self.scalars.out.clear();
        self.copies.clear();
        self.items.clear();
        self.open.clear();
        self.names.text.clear();
        self.names.places.clear();
        self.has_repeated_names = false;
    }

    /// Adds a borrowed scalar.
    pub fn plain(&mut self, name: &str, value: Plain<'_>) -> Result<(), DocumentError> {
        self.scalar(name, |writer| writer.plain(value))
    }

    /// Adds a value of a document in canonical form, without decoding it. All such values must be from
    /// the same document.
    pub fn copy(&mut self, name: &str, part: Part<'_>) -> Result<(), DocumentError> {
        let start = self.scalars.out.len();
        self.scalars.out.extend_from_slice(part.bytes());
        let place = start..self.scalars.out.len();
        if !has_members(part.bytes()) {
            self.add(name, Kind::Scalar(place));
            return Ok(());
        }
        self.add(name, Kind::Copy(place));
        self.copies.note(part, (start, self.open.len() + 1), |name| self.names.push(name))
    }

    /// Adds any value.
    pub fn value(&mut self, name: &str, value: &Value) -> Result<(), DocumentError> {
        if let Value::Array(members) = value {
            self.open_array(name)?;
            members.iter().try_for_each(|member| self.value("", member))?;
        } else if let Value::Object(fields) = value {
            self.open_object(name)?;
            fields.iter().try_for_each(|(name, field)| self.value(name, field))?;
        } else {
            return self.scalar(name, |writer| writer.write(value));
        }
        self.close();
        Ok(())
    }

    /// Adds an array, whose members follow until [`Builder::close`].
    pub fn open_array(&mut self, name: &str) -> Result<(), DocumentError> {
        self.open(name, Kind::Array)
    }

    /// The same for an object. Of two fields with the same name, the last counts.
    pub fn open_object(&mut self, name: &str) -> Result<(), DocumentError> {
        self.open(name, Kind::Object)
    }

    /// Ends the innermost array or object.
    pub fn close(&mut self) {
        if let Some(index) = self.open.pop() {
            self.items[index].next = self.items.len();
        }
    }

    /// Encodes the first value that was added, for [`Builder::encoded`]. Call it once for each
    /// document. Panics if there is no value, or if it is still open.
    pub fn finish(&mut self) -> Result<(), DocumentError> {
        assert!(self.open.is_empty(), "arrays and objects are closed");
        if self.names.text.len() + self.copies.name_bytes > NAMES_BYTES_MAX {
            return Err(DocumentError::TooManyNames);
        }
        if self.names != self.known || self.encoded.dictionary.is_empty() {
            self.make_dictionary();
        }
        let places = self.items.iter_mut().filter_map(|item| match &mut item.kind {
            Kind::Copy(place) => Some(place),
            Kind::Scalar(_) | Kind::Array | Kind::Object => None,
        });
        let names = (&self.encoded.dictionary[..], &self.ids[..]);
        self.copies.renumber(names, &mut self.scalars.out, places)?;
        self.encoded.value.clear();
        self.write(0);
        let bytes = self.encoded.dictionary.len() + self.encoded.value.len();
        if bytes > BUILT_BYTES_MAX { Err(DocumentError::TooLarge { bytes }) } else { Ok(()) }
    }

    /// The document that was finished last.
    #[must_use]
    pub fn encoded(&self) -> &Encoded {
        &self.encoded
    }

    /// Whether that lacks a field because a later one had the same name.
    #[must_use]
    pub fn has_repeated_names(&self) -> bool {
        self.has_repeated_names
    }

    fn scalar(
        &mut self,
        name: &str,
        write: impl FnOnce(&mut Writer<'static>) -> Result<(), DocumentError>,
    ) -> Result<(), DocumentError> {
        let start = self.scalars.out.len();
        write(&mut self.scalars)?;
        self.add(name, Kind::Scalar(start..self.scalars.out.len()));
        Ok(())
    }

    fn open(&mut self, name: &str, kind: Kind) -> Result<(), DocumentError> {
        if self.open.len() + 1 >= DEPTH_MAX {
            return Err(DocumentError::TooDeep);
        }
        self.add(name, kind);
        self.open.push(self.items.len() - 1);
        Ok(())
    }

    fn add(&mut self, name: &str, kind: Kind) {
        self.items.push(Item { name: self.names.places.len(), next: self.items.len() + 1, kind });
        if self.open.last().is_some_and(|parent| self.items[*parent].kind == Kind::Object) {
            self.names.push(name);
        }
    }

    fn make_dictionary(&mut self) {
        std::mem::swap(&mut self.names, &mut self.known);
        let names = self.known.places.iter().map(|place| &self.known.text[place.clone()]);
        let mut sorted: Vec<_> = names.clone().collect();
        sorted.sort_unstable();
        sorted.dedup();
        self.ids.clear();
        self.ids.extend(names.map(|name| sorted.partition_point(|other| *other < name)));
        self.encoded.dictionary = dictionary(&sorted);
    }

    fn write(&mut self, index: usize) {
        match &self.items[index].kind {
            Kind::Scalar(place) | Kind::Copy(place) => {
                self.encoded.value.extend_from_slice(&self.scalars.out[place.clone()]);
            }
            Kind::Array => self.write_members(index, false),
            Kind::Object => self.write_members(index, true),
        }
    }

    fn write_members(&mut self, parent: usize, is_object: bool) {
        let (first, outer) = (self.stacks.members.len(), self.stacks.ends.len());
        let (start, mut index) = (self.encoded.value.len(), parent + 1);
        while index < self.items[parent].next {
            let id = if is_object { self.ids[self.items[index].name] } else { index };
            self.stacks.members.push((id, index));
            index = self.items[index].next;
        }
        self.stacks.members[first..].sort_unstable();
        for at in first..self.stacks.members.len() {
            let (id, index) = self.stacks.members[at];
            if self.stacks.members.get(at + 1).is_some_and(|(next, _)| *next == id) {
                self.has_repeated_names = true;
                continue;
            }
            self.write(index);
            self.stacks.ids.push(id);
            self.stacks.ends.push(self.encoded.value.len() - start);
        }
        let Stacks { members, ids, ends, head } = &mut self.stacks;
        if is_object {
            push_object_head(&ids[outer..], &ends[outer..], head);
        } else {
            push_array_head(&ends[outer..], head);
        }
        let (out, end) = (&mut self.encoded.value, start + head.len());
        let values = start..out.len();
        out.extend_from_slice(head);
        out.copy_within(values, end);
        out[start..end].copy_from_slice(head);
        head.clear();
        members.truncate(first);
        ids.truncate(outer);
        ends.truncate(outer);
    }
}
