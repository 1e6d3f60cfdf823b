//! Counts the fields of documents and the types of their values: the one place that infers either.

use foldhash::HashMap;
use tidegate_proto::DocumentError;
use tidegate_proto::document::{
    Members, Node, Part, Reader, SHAPE_DEPTH, decimal_size, tags, whole_digits,
};
use tidegate_proto::schema::FIELDS_MAX;
use tidegate_proto::v1::{FieldType, Observation, SchemaField, ValueKind};

/// The most names that are tracked within one object, and within all: objects that are used as maps
/// have an unlimited number.
const INNER_NAMES_MAX: usize = 64;
const NESTED_NAMES_MAX: usize = 2048;
/// Fields with longer names are not tracked.
const NAME_BYTES_MAX: usize = 256;

/// How the sizes of numbers are recorded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sizes {
    /// Of integers and decimals, to the digit.
    Exact,
    /// Of decimals only, and the same for all documents of one shape.
    Rounded,
}

/// What one document has in one field.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Sighting {
    field: u32,
    kind: ValueKind,
    digits: u8,
    scale: u8,
}

impl Sighting {
    /// Its field, unless it is a null.
    pub(super) fn valued_field(&self) -> Option<u32> {
        (self.kind != ValueKind::Null).then_some(self.field)
    }
}

#[derive(Debug)]
pub(crate) struct Survey {
    sizes: Sizes,
    seen: Observation,
    /// The indexes of fields by name: first those at the top level, then those within each field.
    names: Vec<HashMap<String, u32>>,
}

impl Survey {
    pub(crate) fn new(sizes: Sizes) -> Self {
        Self { sizes, seen: Observation::default(), names: vec![HashMap::default()] }
    }

    /// What `document` has; nothing unless it is an object. Counts nothing yet.
    pub(crate) fn examine(&mut self, document: Part<'_>) -> Result<Vec<Sighting>, DocumentError> {
        let (mut reader, node) = document.open()?;
        let mut found = Vec::new();
        if let (ValueKind::Object, Node::Object(members)) = (kind_of(&mut reader, &node)?, &node) {
            self.examine_object(&mut reader, members, None, &mut found)?;
        }
        Ok(found)
    }

    /// Counts this many documents that have `sightings`.
    pub(crate) fn count(&mut self, sightings: &[Sighting], documents: u64) {
        self.seen.documents += documents;
        for Sighting { field, kind, digits, scale } in sightings {
            let types = &mut self.seen.fields[*field as usize].types;
            let at = types.iter().position(|it| it.kind() == *kind).unwrap_or_else(|| {
                types.push(FieldType { kind: (*kind).into(), ..FieldType::default() });
                types.len() - 1
            });
            let counted = &mut types[at];
            counted.count += documents;
            counted.digits = counted.digits.max((*digits).into());
            counted.scale = counted.scale.max((*scale).into());
        }
    }

    /// What was counted since the last [`Survey::reset`].
    pub(crate) fn observation(&self) -> Observation {
        let fields = self.seen.fields.iter().filter(|field| !field.types.is_empty());
        Observation { documents: self.seen.documents, fields: fields.cloned().collect() }
    }

    /// How many documents that is.
    pub(crate) fn documents(&self) -> u64 {
        self.seen.documents
    }

    /// Forgets the counts. Sightings stay valid.
    pub(crate) fn reset(&mut self) {
        self.seen.documents = 0;
        self.seen.fields.iter_mut().for_each(|field| field.types.clear());
    }

    fn examine_object<'a>(
        &mut self,
        reader: &mut Reader<'a>,
        members: &Members<'a>,
        parent: Option<u32>,
        found: &mut Vec<Sighting>,
    ) -> Result<(), DocumentError> {
        for index in 0..members.count {
            let Some(field) = self.field(parent, reader.name(members, index)?) else { continue };
            let node = reader.member(members, index)?.node;
            let (kind, (digits, scale)) = (kind_of(reader, &node)?, self.size_of(&node));
            found.push(Sighting { field, kind, digits, scale });
            if let (ValueKind::Object, Node::Object(inner)) = (kind, &node)
                && self.seen.fields[field as usize].path.len() < SHAPE_DEPTH
            {
                self.examine_object(reader, inner, Some(field), found)?;
            }
        }
        Ok(())
    }

    /// The index of a field; `None` if it is beyond a limit.
    fn field(&mut self, parent: Option<u32>, name: &str) -> Option<u32> {
        let level = parent.map_or(0, |parent| parent as usize + 1);
        if let Some(known) = self.names[level].get(name) {
            return Some(*known);
        }
        let (top, fields) = (self.names[0].len(), &mut self.seen.fields);
        let has_room = match parent {
            // One more than a schema takes, so that it notices.
            None => top <= FIELDS_MAX,
            Some(_) => {
                self.names[level].len() < INNER_NAMES_MAX && fields.len() - top < NESTED_NAMES_MAX
            }
        };
        let index = u32::try_from(fields.len()).ok();
        let index = index.filter(|_| has_room && name.len() <= NAME_BYTES_MAX)?;
        let mut path = parent.map_or_else(Vec::new, |it| fields[it as usize].path.clone());
        path.push(name.to_owned());
        fields.push(SchemaField { path, ..SchemaField::default() });
        self.names[level].insert(name.to_owned(), index);
        self.names.push(HashMap::default());
        Some(index)
    }

    fn size_of(&self, node: &Node<'_>) -> (u8, u8) {
        match (*node, self.sizes) {
            (Node::Decimal { unscaled, scale }, Sizes::Rounded) => decimal_size(unscaled, scale),
            (Node::Decimal { unscaled, scale }, _) => (whole_digits(unscaled, scale), scale),
            (Node::Int(whole), Sizes::Exact) => (whole_digits(whole.into(), 0), 0),
            _ => (0, 0),
        }
    }
}

fn kind_of<'a>(reader: &mut Reader<'a>, node: &Node<'a>) -> Result<ValueKind, DocumentError> {
    Ok(match node {
        Node::Null => ValueKind::Null,
        Node::Bool(_) => ValueKind::Boolean,
        Node::Int(_) => ValueKind::Integer,
        Node::Decimal { .. } => ValueKind::Decimal,
        Node::Float(_) | Node::Double(_) => ValueKind::Double,
        Node::String(_) => ValueKind::Text,
        Node::Binary(_) => ValueKind::Binary,
        Node::TimestampMicros(_) => ValueKind::Timestamp,
        Node::Array(_) => ValueKind::Array,
        Node::Object(members) if members.count == 1 => match reader.name(members, 0)? {
            tags::NUMBER => ValueKind::LargeNumber,
            tags::SET_STRING | tags::SET_NUMBER | tags::SET_BINARY => ValueKind::Array,
            _ => ValueKind::Object,
        },
        Node::Object(_) => ValueKind::Object,
    })
}
