//! Compares the rows of a window with their checks. A row that a later window has replaced belongs to
//! that one.

use super::checks::{self, COLUMN};
use super::{Content, Written};
use crate::error::Result;
use crate::sinks::Findings;
use crate::sinks::postgres::client::{Session, get};
use crate::sinks::postgres::{erase, tables};
use crate::sinks::publisher::counted;

/// The most rows of one table that are named.
const NAMED_MAX: usize = 10;
/// Selects the rows of a window.
const IN_RANGES: &str = "JOIN unnest($1::integer[], $2::bigint[], $3::bigint[]) r (id, after, upto) \
    ON tidegate_shard = r.id AND tidegate_sequence > r.after AND tidegate_sequence <= r.upto";

/// `latest` is that of the last window. Call this in a transaction with one snapshot.
pub(super) async fn tables(
    session: &Session,
    schema: &str,
    content: &Content,
    latest: &Content,
) -> Result<Findings> {
    let (mut damage, mut rows, mut all_erased) = (Vec::new(), 0, 0);
    for (name, written) in &content.written {
        let table = tables::qualified(schema, name);
        let existing = tables::existing_columns(session, &table).await?;
        let has =
            |name: &str, kind: &str| existing.iter().any(|it| it.name == name && it.kind == kind);
        let all = written.columns.iter().map(|(name, kind)| (name.as_str(), kind.as_str()));
        if let Some((column, _)) =
            all.chain([(COLUMN, "bigint")]).find(|(name, kind)| !has(name, kind))
        {
            damage.push(format!("table {table} or its column \"{column}\" was dropped or altered"));
            continue;
        }
        let found = compare(session, &table, content, written, &mut damage).await?;
        let erased = match erase::places(session, schema, name).await? {
            Some(places) => count_in(session, &places, content).await?,
            None => 0,
        };
        (rows, all_erased) = (rows + found, all_erased + erased);
        let (found, expected) = match latest.rows.get(name) {
            Some(expected) => (count(session, &table).await?, *expected),
            None => (found, written.added - erased),
        };
        if found != expected {
            damage.push(format!("table {table} has {found} rows in place of {expected}"));
        }
    }
    let (rows, tables) = (counted(rows, "row"), counted(content.written.len(), "table"));
    let checked = format!("{rows} that no later window has replaced, in {tables}");
    Ok(Findings { checked, damage }.with_erased(all_erased.cast_unsigned()))
}

/// How many rows of `relation` name a change of the window.
pub(super) async fn count_in(session: &Session, relation: &str, content: &Content) -> Result<i64> {
    let (sql, (shards, after, upto)) =
        (format!("SELECT count(*) FROM {relation} t {IN_RANGES}"), ranges(content));
    get(&session.one("count the rows of a window", &sql, &[&shards, &after, &upto]).await?, 0)
}

/// The parameters of [`IN_RANGES`].
fn ranges(content: &Content) -> (Vec<i32>, Vec<i64>, Vec<i64>) {
    content.ranges.iter().map(|(shard, (after, upto))| (*shard, *after, *upto)).collect()
}

pub(super) async fn count(session: &Session, table: &str) -> Result<i64> {
    get(
        &session
            .one("count the rows of a table", &format!("SELECT count(*) FROM {table}"), &[])
            .await?,
        0,
    )
}

/// Returns how many rows the table has of the window.
async fn compare(
    session: &Session,
    table: &str,
    content: &Content,
    written: &Written,
    damage: &mut Vec<String>,
) -> Result<i64> {
    let check = checks::expression(
        "t",
        written.columns.iter().map(|(name, kind)| (name.as_str(), kind.as_str())),
    );
    let sql = format!(
        "SELECT count(*), count(*) FILTER (WHERE differs), \
         (array_agg(place) FILTER (WHERE differs))[1:{NAMED_MAX}] FROM ( \
         SELECT t.{COLUMN} IS DISTINCT FROM {check} AS differs, \
         format('tidegate_shard = %s AND tidegate_sequence = %s', r.id, tidegate_sequence) AS place \
         FROM {table} t {IN_RANGES} OFFSET 0) checked"
    );
    let (shards, after, upto) = ranges(content);
    let row = session.one("check the rows of a window", &sql, &[&shards, &after, &upto]).await?;
    let named: Vec<String> = get::<Option<_>>(&row, 2)?.unwrap_or_default();
    let more = get::<i64>(&row, 1)?.cast_unsigned() - named.len() as u64;
    damage.extend(
        named.iter().map(|place| format!("the row of table {table} with {place} has changed")),
    );
    damage.extend((more > 0).then(|| format!("{more} more rows of table {table} have changed")));
    get(&row, 0)
}
