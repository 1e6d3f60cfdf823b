//! Transforms the documents of a change, with the layouts that restore their BSON.

use bytes::Bytes;
use tidegate_proto::document::{self, Builder, Dictionary, Part};
use tidegate_proto::v1::Details;
use tidegate_proto::{DocumentError, Value};

use super::rewrite::{Pass, Unfit, rewrite};
use super::rules::Rules;
use super::secret::Keys;
use super::steps::{Found, Step};
use crate::bson::{self, Converter};
use crate::expression::{Fault, Row};

/// Variant metadata and value.
pub(super) type Variant<'a> = (&'a [u8], &'a [u8]);

/// Holds the last document that it has made, and its buffers for the next.
#[derive(Debug, Default)]
pub(super) struct Maker {
    builder: Builder,
    /// Has the document instead if that was BSON.
    converter: Converter,
    is_bson: bool,
}

impl Maker {
    pub(super) fn variant(&self) -> Variant<'_> {
        let encoded = self.builder.encoded();
        if self.is_bson { self.converter.variant() } else { (&encoded.dictionary, &encoded.value) }
    }

    /// Empty unless the document was BSON.
    pub(super) fn layout(&self) -> Bytes {
        if self.is_bson { Bytes::copy_from_slice(self.converter.layout()) } else { Bytes::new() }
    }

    /// Makes what `rules` make of `row`, which has this `layout`.
    pub(super) fn make(
        &mut self,
        rules: &Rules,
        how: (Option<&Keys>, Pass),
        row: Row<'_>,
        layout: &[u8],
    ) -> Result<(), Fault> {
        if bson::is_raw(layout) {
            return Err("the document is too large or too deep to be transformed".to_owned());
        }
        let mut derived = Vec::new();
        for (name, it) in rules.derive.iter().filter(|_| how.1 == Pass::All) {
            derived.push((
                &name[..],
                it.expression.value(row).map_err(|why| format!("{}: {why}", it.setting))?,
            ));
        }
        rewrite(row.document, &rules.steps, &derived, how, &mut self.builder)
            .map_err(|Unfit(why)| why)?;
        self.is_bson = !layout.is_empty();
        if self.is_bson {
            let made = decoded(&self.builder).map_err(|error| error.to_string())?;
            bson::convert_like(&made, row.document, layout, &mut self.converter)
                .map_err(|error| error.to_string())?;
        }
        Ok(())
    }

    /// Transforms what an update changed. Leaves it out if it would not describe the transformed
    /// document, or if a path in it leads into what is hidden: names may be data.
    pub(super) fn make_update(
        &mut self,
        rules: &Rules,
        keys: Option<&Keys>,
        details: &mut Details,
    ) {
        if details.update.is_empty() {
            return;
        }
        let fits =
            rules.derive.is_empty() && !rules.renames && !bson::is_raw(&details.update_layout);
        if fits && self.update(&rules.steps, keys, details).is_some() {
            let (dictionary, value) = self.converter.variant();
            [details.update_dictionary, details.update, details.update_layout] =
                [dictionary, value, self.converter.layout()].map(Bytes::copy_from_slice);
        } else {
            forget_update(details);
            details.shortened = true;
        }
    }

    fn update(&mut self, steps: &Step, keys: Option<&Keys>, details: &Details) -> Option<()> {
        let old = details.update().ok()??;
        let Value::Object(mut parts) = old.decode().ok()? else { return None };
        for (name, part) in &mut parts {
            let mut paths = Vec::new();
            paths_in(part, name == "updatedFields", &mut paths);
            if paths.iter().any(|path| matches!(steps.find(path), Found::Inside)) {
                return None;
            }
            if name == "updatedFields" {
                rewrite(old.at(&[name]).ok()??, steps, &[], (keys, Pass::All), &mut self.builder)
                    .ok()?;
                *part = decoded(&self.builder).ok()?;
            }
        }
        bson::convert_like(&Value::Object(parts), old, &details.update_layout, &mut self.converter)
            .ok()
    }
}

/// The names of an object if `are_names`, or else all texts in `value`.
fn paths_in<'a>(value: &'a Value, are_names: bool, paths: &mut Vec<&'a str>) {
    if let Value::String(text) = value {
        paths.push(text);
    } else if let Value::Array(members) = value {
        members.iter().for_each(|member| paths_in(member, false, paths));
    } else if let Value::Object(fields) = value {
        for (name, field) in fields {
            if are_names { paths.push(name) } else { paths_in(field, false, paths) }
        }
    }
}

pub(super) fn forget_update(details: &mut Details) {
    [details.update_dictionary, details.update, details.update_layout] = Default::default();
}

fn decoded(builder: &Builder) -> Result<Value, DocumentError> {
    document::decode(&builder.encoded().dictionary, &builder.encoded().value)
}

pub(super) fn row<'a>(key: &'a [u8], (dictionary, value): Variant<'a>) -> Result<Row<'a>, Fault> {
    Ok(Row {
        key,
        document: Part::new(
            Dictionary::parse(dictionary).map_err(|error| error.to_string())?,
            value,
        ),
    })
}
