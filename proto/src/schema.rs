//! Adding observations to a schema.
//!
//! Nodes apply this to the replicated state, so neither the rules nor the limits may ever change.

use std::collections::HashMap;

use crate::v1::{FieldType, Observation, Schema, SchemaField, SchemaVersion, ValueKind};

/// The most fields of a schema at the top level, and below it.
pub const FIELDS_MAX: usize = 4096;
const NESTED_FIELDS_MAX: usize = 1024;

impl Schema {
    /// The newest version; 0 before any document was seen.
    #[must_use]
    pub fn version(&self) -> u32 {
        u32::try_from(self.versions.len()).unwrap_or(u32::MAX)
    }

    /// Adds the counts of `seen`. If it has anything new, that becomes the version `next`, and the
    /// result is true. A repeat only adds the counts again.
    pub fn absorb(&mut self, seen: &Observation, next: SchemaVersion) -> bool {
        let version = self.version() + 1;
        let mut new: HashMap<_, _> = seen.fields.iter().map(|it| (&it.path, it)).collect();
        let mut is_new = version == 1;
        for field in &mut self.fields {
            is_new |= field.absorb(new.remove(&field.path), seen.documents, version);
        }
        let mut top = self.fields.iter().filter(|field| field.is_top()).count();
        for observed in seen.fields.iter().filter(|it| new.remove(&it.path).is_some()) {
            if observed.is_top() && top == FIELDS_MAX {
                is_new |= !std::mem::replace(&mut self.full, true);
            } else if observed.is_top() || self.fields.len() - top < NESTED_FIELDS_MAX {
                // Earlier documents did not have it.
                let optional_since = version * u32::from(observed.is_top() && version > 1);
                let path = observed.path.clone();
                let mut field = SchemaField { path, types: Vec::new(), optional_since };
                field.absorb(Some(observed), seen.documents, version);
                self.fields.push(field);
                (top, is_new) = (top + usize::from(observed.is_top()), true);
            }
        }
        self.documents = self.documents.saturating_add(seen.documents);
        self.versions.extend(is_new.then_some(next));
        is_new
    }
}

impl SchemaField {
    /// Whether it is at the top level of its documents.
    #[must_use]
    pub fn is_top(&self) -> bool {
        self.path.len() == 1
    }

    /// Its types except null, oldest first.
    pub fn value_types(&self) -> impl Iterator<Item = &FieldType> + Clone {
        self.types.iter().filter(|it| it.kind() != ValueKind::Null)
    }

    /// In how many documents it had a value other than null.
    #[must_use]
    pub fn values(&self) -> u64 {
        self.value_types().fold(0, |sum, it| sum.saturating_add(it.count))
    }

    /// Returns whether anything was new.
    fn absorb(&mut self, seen: Option<&Self>, documents: u64, version: u32) -> bool {
        let is_missing = self.is_top() && seen.map_or(0, Self::values) < documents;
        let mut is_new = is_missing && self.optional_since == 0;
        if is_new {
            self.optional_since = version;
        }
        for seen in seen.iter().flat_map(|it| &it.types) {
            let last = self.types.iter_mut().rfind(|it| it.kind == seen.kind);
            let (digits, scale) = last.as_ref().map_or((0, 0), |it| (it.digits, it.scale));
            match last.filter(|_| seen.digits <= digits && seen.scale <= scale) {
                Some(known) => known.count = known.count.saturating_add(seen.count),
                None => {
                    let (digits, scale) = (digits.max(seen.digits), scale.max(seen.scale));
                    self.types.push(FieldType { digits, scale, since: version, ..*seen });
                    is_new = true;
                }
            }
        }
        is_new
    }
}

impl ValueKind {
    /// As people read it.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Unspecified => "unknown",
            Self::Null => "null",
            Self::Boolean => "boolean",
            Self::Integer => "integer",
            Self::Decimal => "decimal",
            Self::LargeNumber => "large number",
            Self::Double => "double",
            Self::Text => "text",
            Self::Binary => "binary",
            Self::Timestamp => "timestamp",
            Self::Array => "array",
            Self::Object => "object",
        }
    }
}

/// A path as people write it: names with dots between them, and in quotes unless they are words.
#[must_use]
pub fn path_text(path: &[String]) -> String {
    let is_word = |name: &str| name.chars().all(|it| it.is_alphanumeric() || it == '_');
    let name = |name: &String| match is_word(name) && !name.is_empty() {
        true => name.clone(),
        false => serde_json::Value::from(name.as_str()).to_string(),
    };
    path.iter().map(name).collect::<Vec<_>>().join(".")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One document, whose fields have these names, kinds and scales.
    fn absorb(schema: &mut Schema, fields: &[(&str, ValueKind, u32)]) -> bool {
        let field = |(path, kind, scale): &(&str, ValueKind, u32)| SchemaField {
            path: path.split('.').map(str::to_owned).collect(),
            types: vec![FieldType {
                kind: (*kind).into(),
                scale: *scale,
                count: 1,
                ..FieldType::default()
            }],
            optional_since: 0,
        };
        let seen = Observation { documents: 1, fields: fields.iter().map(field).collect() };
        schema.absorb(&seen, SchemaVersion::default())
    }

    #[test]
    fn only_something_new_makes_a_version() {
        let (mut schema, id) = (Schema::default(), ("id", ValueKind::Text, 0));
        let total = |scale| ("total", ValueKind::Decimal, scale);
        assert!(absorb(&mut schema, &[id, total(2)]));
        assert!(!absorb(&mut schema, &[id, total(0)]), "a smaller decimal");
        assert!(absorb(&mut schema, &[id, total(4)]), "a larger one");
        assert!(absorb(&mut schema, &[id]), "a field is missing");
        assert!(!absorb(&mut schema, &[id]));
        assert!(absorb(&mut schema, &[id, ("note", ValueKind::Null, 0)]), "a new field");
        assert!(absorb(&mut schema, &[("id", ValueKind::Integer, 0)]), "a new type");
        let facts = schema.fields.iter().map(|field| {
            let types = field.types.iter().map(|it| (it.since, it.count));
            (field.optional_since, types.collect::<Vec<_>>())
        });
        let wanted = [(0, vec![(1, 6), (5, 1)]), (3, vec![(1, 2), (2, 1)]), (4, vec![(4, 1)])];
        assert_eq!(facts.collect::<Vec<_>>(), wanted);
        assert_eq!((schema.version(), schema.documents), (5, 7));
    }

    #[test]
    fn fields_beyond_the_limits_make_one_version_and_no_more() {
        let names = (0..2 * FIELDS_MAX).flat_map(|it| [format!("map.{it}"), it.to_string()]);
        let names: Vec<_> = names.collect();
        let fields: Vec<_> = names.iter().map(|it| (it.as_str(), ValueKind::Text, 0)).collect();
        let mut schema = Schema::default();
        assert!(absorb(&mut schema, &fields[..2 * FIELDS_MAX]) && !schema.full);
        assert!(absorb(&mut schema, &fields) && schema.full);
        assert!(!absorb(&mut schema, &fields));
        assert_eq!(schema.fields.len(), FIELDS_MAX + NESTED_FIELDS_MAX);
    }

    #[test]
    fn a_dot_in_a_name_is_distinguished_from_nesting() {
        let text = |path: &[&str]| path_text(&Vec::from_iter(path.iter().map(|&it| it.into())));
        assert_eq!(
            (text(&["a", "größe"]), text(&["a.b", ""])),
            ("a.größe".into(), r#""a.b"."""#.into())
        );
    }
}
