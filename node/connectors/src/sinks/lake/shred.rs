//! Decides which fields of documents get columns of their own in a data file.
//!
//! This is decided once per file, by a survey of its first rows alone: the export's schema changes
//! with time, and the same rows must always produce the same file. A value that does not have its
//! field's type stays in the rest of the document: nothing is ever converted.

use std::sync::Arc;

use arrow::datatypes::{DataType, Field, Fields, TimeUnit};
use tidegate_proto::document::{Dictionary, DocumentError, Part};
use tidegate_proto::v1::{SchemaField, ValueKind};

use crate::schema::survey::{Sizes, Survey};

/// Files with fewer documents are not shredded: columns would save little, and this way all files
/// of a small collection have the same schema. Some readers require that for a table.
const ROWS_MIN: u32 = 1024;
/// Most documents that are examined.
const ROWS_MAX: u32 = 8192;
/// Most columns of a file.
const LEAVES_MAX: usize = 64;
/// Most levels of objects that have columns.
const DEPTH_MAX: usize = 2;
/// Percentage of a field's values that must have its type.
const TYPE_PERCENT_MIN: u64 = 95;
/// Percentage of the documents that must have the field.
const PRESENT_PERCENT_MIN: u64 = 25;
/// Precisions of decimal columns: what fits a Parquet INT64, and the maximum.
const DIGITS: [u32; 2] = [18, 38];
/// Scales of decimal columns. There are few, so that most files of a collection have the same
/// columns: some readers only accept them as one table then.
const SCALES: [u32; 5] = [2, 4, 6, 9, 12];

/// Statistics of the first documents of a file.
#[derive(Debug)]
pub(super) struct Profile(Survey);

impl Default for Profile {
    fn default() -> Self {
        Self(Survey::new(Sizes::Exact))
    }
}

impl Profile {
    /// Examines a document; returns `false` if enough were seen.
    pub(super) fn add(
        &mut self,
        dictionary: Dictionary<'_>,
        value: &[u8],
    ) -> Result<bool, DocumentError> {
        if self.0.documents() == u64::from(ROWS_MAX) {
            return Ok(false);
        }
        let sightings = self.0.examine(Part::new(dictionary, value))?;
        self.0.count(&sightings, 1);
        Ok(true)
    }

    /// The fields to shred; `None` to shred nothing.
    pub(super) fn schema(&self) -> Option<DataType> {
        let (seen, mut leaves) = (self.0.observation(), LEAVES_MAX);
        let fields = choose(&seen.fields, &[], seen.documents, &mut leaves);
        (seen.documents >= u64::from(ROWS_MIN) && !fields.is_empty())
            .then_some(DataType::Struct(fields))
    }
}

/// Whether nearly all values of a field are of these kinds.
fn is_mostly(field: &SchemaField, kinds: &[ValueKind]) -> bool {
    let count = field.types.iter().filter(|it| kinds.contains(&it.kind())).map(|it| it.count);
    share(count.sum(), field.values()) >= TYPE_PERCENT_MIN
}

/// The scalar type of nearly all values. Other kinds are rare, or have no suitable column type.
fn scalar(field: &SchemaField) -> Option<DataType> {
    use ValueKind::{Boolean, Decimal, Double, Integer, Text, Timestamp};
    let most = |kinds: &[ValueKind]| is_mostly(field, kinds);
    Some(match () {
        () if most(&[Boolean]) => DataType::Boolean,
        () if most(&[Integer]) => DataType::Int64,
        () if most(&[Integer, Decimal]) => return decimal_type(field),
        () if most(&[Double]) => DataType::Float64,
        () if most(&[Text]) => DataType::Utf8,
        () if most(&[Timestamp]) => DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into())),
        () => return None,
    })
}

/// Wide enough for all values seen. Later values that do not fit stay in the document.
fn decimal_type(field: &SchemaField) -> Option<DataType> {
    let digits = field.types.iter().map(|it| it.digits).max()?;
    let seen = field.types.iter().map(|it| it.scale).max()?;
    let precision = |scale| DIGITS.into_iter().find(|precision| *precision >= digits + scale);
    let least = precision(seen)?;
    let wider = SCALES.into_iter().find(|scale| *scale >= seen);
    let scale = wider.filter(|scale| precision(*scale) == Some(least)).unwrap_or(seen);
    Some(DataType::Decimal128(least.try_into().ok()?, scale.try_into().ok()?))
}

/// Chooses the most frequent fields of the object at `path`, until no `leaves` are left.
fn choose(all: &[SchemaField], path: &[String], rows: u64, leaves: &mut usize) -> Fields {
    let members = all.iter().filter_map(|field| {
        let (name, parent) = field.path.split_last()?;
        (parent == path && path.len() < DEPTH_MAX && !name.is_empty()).then_some((name, field))
    });
    let folded: Vec<_> = members.clone().map(|(name, _)| name.to_lowercase()).collect();
    // Some readers cannot distinguish names that differ only in case.
    let is_unique = |name: String| folded.iter().filter(|other| **other == name).count() == 1;
    let mut by_use: Vec<_> = members
        .filter(|(name, field)| {
            share(field.values(), rows) >= PRESENT_PERCENT_MIN && is_unique(name.to_lowercase())
        })
        .collect();
    by_use.sort_by_key(|(name, field)| (u64::MAX - field.values(), *name));
    let mut chosen = Vec::new();
    for (name, field) in by_use {
        let data_type = if is_mostly(field, &[ValueKind::Object]) {
            let inner = choose(all, &field.path, field.values(), leaves);
            if inner.is_empty() { None } else { Some(DataType::Struct(inner)) }
        } else if *leaves == 0 {
            None
        } else {
            let scalar = scalar(field);
            *leaves -= usize::from(scalar.is_some());
            scalar
        };
        chosen.extend(data_type.map(|data_type| Arc::new(Field::new(name, data_type, true))));
    }
    chosen.sort_by(|a, b| a.name().cmp(b.name()));
    chosen.into()
}

/// `part` as a percentage of `whole`, rounded down.
fn share(part: u64, whole: u64) -> u64 {
    (part * 100).checked_div(whole).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use parquet::variant::{Variant, VariantBuilder, VariantDecimal4, VariantDecimal16};

    use super::*;

    /// The schema for documents with one field, `f`, whose values come from `value`.
    fn schema_of<'v>(rows: u32, value: impl Fn(u32) -> Variant<'v, 'v>) -> Option<DataType> {
        let mut profile = Profile::default();
        for row in 0..rows {
            let mut builder = VariantBuilder::new();
            builder.new_object().with_field("f", value(row)).finish();
            let (metadata, value) = builder.finish();
            profile.add(Dictionary::parse(&metadata).unwrap(), &value).unwrap();
        }
        profile.schema()
    }

    fn type_of<'v>(value: impl Fn(u32) -> Variant<'v, 'v>) -> Option<DataType> {
        let DataType::Struct(fields) = schema_of(ROWS_MIN, value)? else { return None };
        Some(fields[0].data_type().clone())
    }

    #[test]
    fn a_field_gets_the_type_of_nearly_all_its_values() {
        let mixed = |row| if row % 25 == 0 { Variant::from("x") } else { Variant::from(5_i64) };
        assert_eq!(type_of(mixed), Some(DataType::Int64));
        let half = |row| if row % 2 == 0 { Variant::from("x") } else { Variant::from(5_i64) };
        assert_eq!(type_of(half), None);
        let nulls = |row| if row % 2 == 0 { Variant::Null } else { Variant::from("x") };
        assert_eq!(type_of(nulls), Some(DataType::Utf8));
    }

    #[test]
    fn integers_and_decimals_share_a_decimal_column() {
        let money = |row| match row % 2 {
            0 => Variant::from(1_234_567_i64),
            _ => Variant::from(VariantDecimal4::try_new(125, 2).unwrap()),
        };
        assert_eq!(type_of(money), Some(DataType::Decimal128(18, 2)));
        let far = |row| match row % 2 {
            0 => Variant::from(i64::MAX),
            _ => Variant::from(VariantDecimal4::try_new(125, 2).unwrap()),
        };
        assert_eq!(type_of(far), Some(DataType::Decimal128(38, 2)));
    }

    #[test]
    fn decimals_with_similar_scales_get_the_same_column() {
        let prices = |unscaled, scale| {
            type_of(move |_| Variant::from(VariantDecimal4::try_new(unscaled, scale).unwrap()))
        };
        assert_eq!(prices(125, 1), Some(DataType::Decimal128(18, 2)));
        assert_eq!(prices(1225, 2), prices(125, 1));
        assert_eq!(prices(1225, 3), Some(DataType::Decimal128(18, 4)));
        let exact = |_| Variant::from(VariantDecimal16::try_new(10_i128.pow(37), 1).unwrap());
        assert_eq!(
            type_of(exact),
            Some(DataType::Decimal128(38, 1)),
            "there is no room for more digits"
        );
    }

    #[test]
    fn small_files_and_rare_fields_are_not_shredded() {
        assert_eq!(schema_of(ROWS_MIN - 1, |_| Variant::from("x")), None);
        let rare = |row| if row % 5 == 0 { Variant::from("x") } else { Variant::Null };
        assert_eq!(type_of(rare), None);
    }

    #[test]
    fn columns_are_limited_and_exclude_names_that_differ_only_in_case() {
        let mut profile = Profile::default();
        for _ in 0..ROWS_MIN {
            let mut builder = VariantBuilder::new();
            let mut object = builder.new_object();
            for field in 0..200 {
                object.insert(&format!("f{field:03}"), field);
            }
            object.insert("Id", 1);
            object.insert("id", 2);
            object.finish();
            let (metadata, value) = builder.finish();
            profile.add(Dictionary::parse(&metadata).unwrap(), &value).unwrap();
        }
        let Some(DataType::Struct(fields)) = profile.schema() else {
            panic!("fields are shredded")
        };
        assert_eq!(fields.len(), LEAVES_MAX);
        assert!(fields.iter().all(|field| !field.name().eq_ignore_ascii_case("id")));
    }
}
