//! Temporary tables of a session that receive rows before they are merged.
//!
//! Rows contain the number of the table that they are for, so one staging table serves all tables
//! whose rows fit it. There must not be one for each table, because the server empties and locks
//! every staging table of a session at each commit.

use std::collections::BTreeMap;

use super::client::Session;
use super::layout::{Cell, Layout};
use super::names::quoted;
use crate::error::Result;

/// The column with the number of the table that a row is for.
pub(super) const TABLE: &str = "tidegate_table";
/// Most columns for parts of documents in a staging table, unless a single table needs more.
const COLUMNS_MAX: usize = 1000;
static OPTIONAL: [Cell; 2] = [Cell::Part, Cell::Details];

/// The number of columns for parts of documents, by type.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Capacity(BTreeMap<&'static str, usize>);

impl Capacity {
    /// Reserves the next column of this type, and returns its name.
    pub(super) fn take(&mut self, kind: &'static str) -> String {
        let taken = self.0.entry(kind).or_default();
        *taken += 1;
        format!("{kind} {taken}")
    }

    fn of(layout: &Layout) -> Self {
        let mut capacity = Self::default();
        for cell in layout.cells.iter().filter(|cell| cell.is_part()) {
            capacity.take(cell.sql_type());
        }
        capacity
    }

    fn covers(&self, needed: &Self) -> bool {
        needed.0.iter().all(|(kind, count)| self.0.get(kind).is_some_and(|have| have >= count))
    }

    /// This capacity combined with `before`, and rounded up, so that few staging tables are ever
    /// created.
    fn grown(&self, before: Option<&Self>) -> Self {
        let mut grown = self.clone();
        for (kind, count) in before.into_iter().flat_map(|before| &before.0) {
            let entry = grown.0.entry(kind).or_default();
            *entry = (*entry).max(*count);
        }
        grown.0.values_mut().for_each(|count| *count = count.next_power_of_two());
        if grown.0.values().sum::<usize>() > COLUMNS_MAX { self.clone() } else { grown }
    }

    /// Returns the SQL for a staging table for rows of `layout` and similar ones. Each commit
    /// empties it.
    fn create(&self, staging: &str, layout: &Layout) -> String {
        // Rows of one session may differ in these two.
        let own = layout.cells.iter().filter(|it| !it.is_part() && !OPTIONAL.contains(it));
        let own = own.chain(&OPTIONAL);
        let own = own.map(|cell: &Cell| format!(", {} {}", quoted(cell.name()), cell.sql_type()));
        let parts = self.0.iter().flat_map(|(kind, count)| {
            (1..=*count).map(move |number| format!(", \"{kind} {number}\" {kind}"))
        });
        let columns: String = own.chain(parts).collect();
        format!("CREATE TEMP TABLE {staging} ({TABLE} integer{columns}) ON COMMIT DELETE ROWS")
    }
}

/// Returns a staging table for rows of this layout, and creates it if none has the capacity. Must
/// not be called in a transaction.
pub(super) async fn table_for(session: &mut Session, layout: &Layout) -> Result<String> {
    let name = |number: usize| format!("pg_temp.tidegate_stage_{number}");
    let needed = Capacity::of(layout);
    if let Some(number) = session.staging.iter().position(|capacity| capacity.covers(&needed)) {
        return Ok(name(number));
    }
    let (staging, capacity) = (name(session.staging.len()), needed.grown(session.staging.last()));
    let create = capacity.create(&staging, layout);
    // A pooler may hand out a session in which another client left one.
    let sql = format!("DROP TABLE IF EXISTS {staging}; {create}");
    session.run("create a staging table", &sql).await?;
    session.staging.push(capacity);
    Ok(staging)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn capacity(counts: &[(&'static str, usize)]) -> Capacity {
        Capacity(counts.iter().copied().collect())
    }

    #[test]
    fn many_different_tables_need_few_staging_tables() {
        let mut created: Vec<Capacity> = Vec::new();
        for table in 0..250 {
            let needed =
                capacity(&[("text", table % 40), ("bigint", 40 - table % 40), ("jsonb", 1)]);
            if !created.iter().any(|capacity| capacity.covers(&needed)) {
                created.push(needed.grown(created.last()));
            }
        }
        assert!(created.len() < 8, "{created:?}");
        assert!(created.iter().all(|capacity| capacity.0.values().sum::<usize>() <= COLUMNS_MAX));
        assert!(created[0].covers(&Capacity::default()));
    }

    #[test]
    fn a_very_wide_table_gets_a_staging_table_of_its_own() {
        let before = capacity(&[("text", 512), ("jsonb", 256)]);
        let needed = capacity(&[("bigint", 320)]);
        assert_eq!(needed.grown(Some(&before)), needed);
        let mut taken = Capacity::default();
        assert_eq!([taken.take("text"), taken.take("text")], ["text 1", "text 2"]);
    }
}
