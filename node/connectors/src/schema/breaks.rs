//! Finds where a schema departs from the contract, or from its earlier versions.

use tidegate_proto::schema::path_text;
use tidegate_proto::v1::{FieldType, Schema, SchemaField, ValueKind};

use super::column::{Column, ColumnType};
use super::contract::{Compatibility, Contract};

/// One departure.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Break {
    /// The first version that has it.
    pub version: u32,
    /// Names the field, and contains no value.
    pub what: String,
}

impl Contract {
    /// All breaks that a schema shows, oldest first. Values of the right kind that still do not fit
    /// their column, such as text that is no date, are not among them.
    #[must_use]
    pub fn breaks(&self, schema: &Schema) -> Vec<Break> {
        let mut all = self.incompatible(schema);
        all.extend(self.declared(&schema.collection).iter().flat_map(|it| of_column(it, schema)));
        all.sort_by_key(|it| it.version);
        all
    }

    /// Whether the export's file accepts the breaks of this version.
    #[must_use]
    pub fn accepts(&self, collection: &str, version: u32) -> bool {
        self.accepted.get(collection).is_some_and(|last| version <= *last)
    }

    /// What the compatibility mode forbids. A snapshot's rows have no order, so it allows all that
    /// the first one brings.
    pub(super) fn incompatible(&self, schema: &Schema) -> Vec<Break> {
        let forward = matches!(self.compatibility, Compatibility::Forward | Compatibility::Full);
        let counts = |it: &Break| {
            let version = schema.versions.get((it.version as usize).wrapping_sub(1));
            self.compatibility != Compatibility::None && version.is_some_and(|it| !it.initial)
        };
        schema.fields.iter().flat_map(|it| of_field(it, forward)).filter(counts).collect()
    }
}

/// A field that is new breaks no mode: it is optional. Without `forward`, a field may also vanish,
/// and its numbers may need a wider type.
fn of_field(field: &SchemaField, forward: bool) -> Vec<Break> {
    let at = |version, what: String| Break {
        version,
        what: format!("{} {what}", path_text(&field.path)),
    };
    let mut found = Vec::new();
    for new in field.value_types() {
        let old = field.value_types().filter(|it| it.since < new.since);
        let Some(was) = ColumnType::holding(old.clone()) else { continue };
        let wider = ColumnType::holding(old.clone().chain([new])).unwrap_or(was);
        if !is_number(new) || !old.clone().any(is_number) {
            let first = old.clone().next().map_or("", |it| it.kind().word());
            found.push(at(new.since, format!("was {first}, and is also {}", new.kind().word())));
        } else if forward && wider != was {
            found.push(at(new.since, format!("was {was}, and needs {wider}")));
        }
    }
    let first = field.types.first().map_or(0, |it| it.since);
    if forward && field.optional_since > first {
        found.push(at(field.optional_since, "was in every document, and is missing".to_owned()));
    }
    found
}

fn of_column(column: &Column, schema: &Schema) -> Vec<Break> {
    let at = |version, what: String| Break {
        version,
        what: format!("{} is declared {what}", path_text(&column.path)),
    };
    let field = schema.fields.iter().find(|field| field.path == column.path);
    let types = field.into_iter().flat_map(SchemaField::value_types);
    let wrong = types.filter(|it| !column.kind.takes(it.kind()));
    let mut found: Vec<_> = wrong
        .map(|it| at(it.since, format!("as {}, and is {}", column.kind, it.kind().word())))
        .collect();
    found.dedup_by(|one, two| one.what == two.what);
    let never = u32::from(column.path.len() == 1 && !schema.full);
    let missing = field.map_or(never, |field| field.optional_since);
    if column.required && missing > 0 {
        found.push(at(missing, "as required, and is missing".to_owned()));
    }
    found
}

fn is_number(seen: &FieldType) -> bool {
    use ValueKind::{Decimal, Double, Integer, LargeNumber};
    matches!(seen.kind(), Integer | Decimal | Double | LargeNumber)
}
