//! Deletes the rows of erased changes from a history. With windows, the table `tidegate_erased` keeps their
//! places, so that the rows of each window still add up.

use super::client::{Session, get};
use super::config::{Mode, PostgresConfig};
use super::fence::{self, CREATION_LOCK};
use super::pending::Pending;
use super::{names, tables};
use crate::error::Result;
use crate::sinks::{Erasing, SinkShard};

const TABLE: &str = "tidegate_erased";

/// With one row per key, only a delete removes a row.
pub(super) async fn run(config: &PostgresConfig, of: &SinkShard, erasing: &Erasing) -> Result<()> {
    if config.mode == Mode::Upsert || erasing.found.is_empty() {
        return Ok(());
    }
    let (session, schema) = (Session::connect(config).await?, &config.schema);
    let (erased, has_windows) =
        (tables::qualified(schema, TABLE), Pending::new(schema).exists(&session).await?);
    if has_windows && !exists(&session, &erased).await? {
        let sql = format!(
            "{}; {CREATION_LOCK}; CREATE TABLE IF NOT EXISTS {erased} (shard integer, sequence bigint, \
             name text NOT NULL, PRIMARY KEY (shard, sequence)); COMMIT",
            session.begin()
        );
        session.run("create the table of erased changes", &sql).await?;
    }
    for (shard, (id, _)) in fence::rows_of(&session, schema, of).await? {
        let own =
            erasing.found.iter().filter(|(index, _)| erasing.shards.get(&shard) == Some(index));
        let sequences = Vec::from_iter(own.map(|(_, sequence)| sequence.cast_signed()));
        if sequences.is_empty() {
            continue;
        }
        let name =
            names::table(&config.table, &SinkShard { shard, ..of.clone() }, &erasing.collection);
        let places = "SELECT $1, tidegate_sequence, $3::text FROM gone";
        let sql = format!(
            "WITH gone AS (DELETE FROM {} WHERE tidegate_shard = $1 AND tidegate_sequence = ANY ($2) \
             RETURNING tidegate_sequence) {}",
            tables::qualified(schema, &name),
            if has_windows {
                format!("INSERT INTO {erased} {places} ON CONFLICT DO NOTHING")
            } else {
                places.to_owned()
            },
        );
        session.execute("erase rows", &sql, &[&id, &sequences, &name]).await?;
    }
    Ok(())
}

/// A relation with the columns `tidegate_shard` and `tidegate_sequence` of the rows that were erased from
/// the table `name`; `None` if nothing ever was.
pub(super) async fn places(session: &Session, schema: &str, name: &str) -> Result<Option<String>> {
    let (erased, name) = (tables::qualified(schema, TABLE), names::constant(name));
    let places = format!(
        "(SELECT shard AS tidegate_shard, sequence AS tidegate_sequence FROM {erased} WHERE name = {name})"
    );
    Ok(exists(session, &erased).await?.then_some(places))
}

async fn exists(session: &Session, table: &str) -> Result<bool> {
    get(
        &session
            .one("look for erased changes", "SELECT to_regclass($1) IS NOT NULL", &[&table])
            .await?,
        0,
    )
}
