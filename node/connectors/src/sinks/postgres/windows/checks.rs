//! The column `tidegate_check`: a hash of what Tidegate has written to a row, made by the server. It
//! finds accidents, not an attacker, who could set it too.

use std::collections::BTreeMap;

use crate::sinks::postgres::names::{constant, quoted};

pub(super) const COLUMN: &str = "tidegate_check";

/// For every transaction that computes it: the text of a value must not depend on the session.
pub(super) const SETTINGS: &str = "SET LOCAL TimeZone = 'UTC'; SET LOCAL DateStyle = 'ISO, MDY'; \
    SET LOCAL extra_float_digits = 1; SET LOCAL bytea_output = 'hex'";

/// The types of columns, by name.
pub(super) type Covered = BTreeMap<String, String>;

/// The SQL for the hash of these columns of `row`. Hashes of two sets of columns combine with `#`.
/// Partitions by hash use the same functions, so PostgreSQL keeps their results between versions.
pub(super) fn expression<'a>(
    row: &str,
    columns: impl IntoIterator<Item = (&'a str, &'a str)>,
) -> String {
    let each = columns.into_iter().map(|(name, kind)| {
        let (value, seed) =
            (format!("{row}.{}", quoted(name)), format!("hashtextextended({}, 0)", constant(name)));
        match kind {
            "jsonb" => format!("coalesce(jsonb_hash_extended({value}, {seed}), 0)"),
            _ => format!("coalesce(hashtextextended({value}::text COLLATE \"C\", {seed}), 0)"),
        }
    });
    let mut terms: Vec<_> = each.collect();
    // In pairs: a chain of a thousand would exceed the server's stack.
    while terms.len() > 1 {
        terms = terms.chunks(2).map(|pair| format!("({})", pair.join(" # "))).collect();
    }
    terms.pop().unwrap_or_else(|| "0".to_owned())
}
