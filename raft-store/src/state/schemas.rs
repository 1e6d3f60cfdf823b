//! The table of schemas: one row for each collection of an export.

use std::ops::RangeInclusive;

use tidegate_proto::v1::{Schema, SchemaSeen, SchemaVersion};

use super::outcome::{Verdict, conflict, created};
use super::shards::no_export;
use super::{At, State};
use crate::keys::Row;

/// An export with this many schemas gets no further one, and with this many fields, no further
/// field. Neither may change: every version must decide alike.
const SCHEMAS_MAX: u64 = 4096;
const EXPORT_FIELDS_MAX: usize = 200_000;

fn all_of(export_id: u64) -> RangeInclusive<(u64, u64)> {
    (export_id, 0)..=(export_id, u64::MAX)
}

impl State {
    /// The schemas of one export, in the order in which their collections were first seen.
    pub fn schemas_of(&self, export_id: u64) -> impl Iterator<Item = &Schema> {
        self.schemas.range(all_of(export_id)).map(|(_, schema)| schema)
    }

    /// The schema of one collection.
    #[must_use]
    pub fn schema(&self, export_id: u64, collection: &str) -> Option<&Schema> {
        self.schemas_of(export_id).find(|schema| schema.collection == collection)
    }

    /// Returns the version that covers what was seen.
    pub(super) fn add_to_schema(&mut self, at: At, command: SchemaSeen) -> Verdict {
        let SchemaSeen { export_id, collection, seen } = command;
        if !self.exports.contains_key(&export_id) {
            return Err(no_export(export_id));
        }
        let number = self.schemas_of(export_id).take_while(|it| it.collection != collection);
        let number = number.count() as u64;
        let known = self.schemas.get(&(export_id, number));
        let mut schema = known.cloned().unwrap_or(Schema { collection, ..Schema::default() });
        let fields = schema.fields.len();
        let initial = self.shards_of(export_id).any(|it| {
            it.round == 0
                && it.spec.as_ref().is_none_or(|spec| !spec.continues)
                && it.has_rows_to_come()
        });
        schema.absorb(&seen.unwrap_or_default(), SchemaVersion { at_ms: at.ms, initial });
        let all_fields = || self.schemas_of(export_id).map(|it| it.fields.len()).sum::<usize>();
        if number >= SCHEMAS_MAX
            || (schema.fields.len() > fields && all_fields() >= EXPORT_FIELDS_MAX)
        {
            return Err(conflict(format!(
                "an export has schemas for at most {SCHEMAS_MAX} collections, with \
                 {EXPORT_FIELDS_MAX} fields in all"
            )));
        }
        let version = schema.version();
        self.schemas.insert((export_id, number), schema);
        self.touch_progress(Row::Schema(export_id, number));
        Ok(created(version.into()))
    }

    pub(super) fn delete_schemas(&mut self, export_id: u64) {
        for number in 0..self.schemas_of(export_id).count() as u64 {
            self.schemas.remove(&(export_id, number));
            self.touch_progress(Row::Schema(export_id, number));
        }
    }
}
