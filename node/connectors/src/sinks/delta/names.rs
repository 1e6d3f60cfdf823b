//! Paths below the sink's `path`, and names in a table's log. They must never change.
//!
//! ```text
//!   EXPORT/TABLE/part-TAG-SEQUENCE-RANDOM.parquet      data
//!   EXPORT/TABLE/_deletes-TAG-SEQUENCE-RANDOM.parquet  keys to delete, until that is committed
//!   EXPORT/TABLE/_delta_log/
//!   EXPORT/_tidegate/staged/TABLE/                     its log, until it is published
//!   EXPORT/_tidegate/pending/TABLE/                    with windows: the log that writers commit to
//!   EXPORT/_tidegate/windows/NUMBER.json
//!   EXPORT/_tidegate/journal/TAG/NUMBER.json
//!   EXPORT/_tidegate/owner.json
//! ```
//!
//! A tag stands for the shard whose keys a file has. Numbers in a log or journal have 20 digits.

use crate::kit::path_part;
use crate::sinks::SinkShard;

pub(super) const DATA: &str = "part";
pub(super) const DELETES: &str = "_deletes";
/// The tag of files with keys of any shard.
pub(super) const ANY_SHARD: &str = "any";
const HASH_DIGITS: usize = 16;
const TABLE_BYTES_MAX: usize = 160;

/// Where one table is.
#[derive(Clone, Debug)]
pub(super) struct Paths {
    pub(super) folder: String,
    pub(super) log: String,
    pub(super) staged_log: String,
}

impl Paths {
    pub(super) fn new(export_name: &str, table: &str) -> Self {
        let folder = format!("{}/{table}", export(export_name));
        let staged_log = format!("{}/{table}", staged(export_name));
        Self { log: format!("{folder}/_delta_log"), staged_log, folder }
    }

    /// The same table with its pending log, which is never staged.
    pub(super) fn pending(&self) -> Self {
        let log = self.folder.replacen('/', "/_tidegate/pending/", 1);
        Self { folder: self.folder.clone(), staged_log: format!("{log}/staged"), log }
    }

    /// Of a file that the log names by this relative URI.
    pub(super) fn file(&self, uri: &str) -> String {
        format!("{}/{}", self.folder, percent_encoding::percent_decode_str(uri).decode_utf8_lossy())
    }
}

pub(super) fn export(name: &str) -> String {
    path_part(name)
}

pub(super) fn owner(name: &str) -> String {
    format!("{}/_tidegate/owner.json", export(name))
}

pub(super) fn staged(name: &str) -> String {
    format!("{}/_tidegate/staged", export(name))
}

pub(super) fn windows(name: &str) -> String {
    format!("{}/_tidegate/windows", export(name))
}

pub(super) fn journal(shard: &SinkShard) -> String {
    format!("{}/_tidegate/journal/{}", export(&shard.export), tag(&app_id(shard, &shard.shard)))
}

/// Without percent signs, which engines decode differently. A name that has to be altered gets a
/// hash, so that two collections never share a table.
pub(super) fn table(collection: &str) -> String {
    let is_plain = |it: char| it.is_ascii_alphanumeric() || "._-".contains(it);
    if is_table(collection)
        && collection.len() <= TABLE_BYTES_MAX
        && collection.chars().all(is_plain)
    {
        return collection.to_owned();
    }
    let kept = collection.chars().map(|it| if is_plain(it) { it } else { '_' });
    let kept = String::from_iter(kept.take(TABLE_BYTES_MAX - HASH_DIGITS - 1));
    match kept.trim_start_matches(['_', '.', '-']) {
        "" => tag(collection),
        kept => format!("{kept}-{}", tag(collection)),
    }
}

/// Engines take folders that begin otherwise for hidden ones.
pub(super) fn is_table(folder: &str) -> bool {
    folder.starts_with(|it: char| it.is_ascii_alphanumeric())
}

/// The `txn` id whose version is the last sequence of the shard with this name.
pub(super) fn app_id(sink: &SinkShard, shard: &str) -> String {
    format!("tidegate/{}/{}/{}", sink.uid, sink.sink, path_part(shard))
}

/// The one whose version is the epoch of that shard's last writer.
pub(super) fn epoch_id(app_id: &str) -> String {
    format!("{app_id}/epoch")
}

pub(super) fn tag(app_id: &str) -> String {
    blake3::hash(app_id.as_bytes()).to_hex()[..HASH_DIGITS].to_owned()
}

/// A new name. `sequence` is the last of the unit that commits the file; 0 for one that no journal
/// will list.
pub(super) fn file(kind: &str, tag: &str, sequence: u64) -> String {
    format!("{kind}-{tag}-{sequence}-{:016x}.parquet", rand::random::<u64>())
}

/// The tag and the sequence in the name of a [`file()`]; `None` for a file of another program.
pub(super) fn parse_file(name: &str) -> Option<(&str, u64)> {
    let parts: Vec<_> = name.strip_suffix(".parquet")?.split('-').collect();
    let [DATA | DELETES, tag, sequence, random] = parts[..] else { return None };
    let is_ours = (tag.len() == HASH_DIGITS || tag == ANY_SHARD) && random.len() == HASH_DIGITS;
    Some((tag, sequence.parse().ok()?)).filter(|_| is_ours)
}

/// Whose keys a data file may have.
pub(super) fn tag_of(name: &str) -> &str {
    parse_file(name).map_or(ANY_SHARD, |(tag, _)| tag)
}

/// An entry of a log or a journal.
pub(super) fn entry(folder: &str, number: u64) -> String {
    format!("{folder}/{number:020}.json")
}

/// The number that a file of a log or a journal begins with, and the rest of its name.
pub(super) fn numbered(name: &str) -> Option<(u64, &str)> {
    let (digits, rest) = name.split_once('.').filter(|(digits, _)| digits.len() == 20)?;
    Some((digits.parse().ok()?, rest))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_collection_has_a_visible_folder_of_its_own() {
        assert_eq!(table("shop.Orders_2"), "shop.Orders_2");
        let long = "x".repeat(300);
        let names =
            ["a b", "a_b", "a/b", "a%20b", "", "..", "_tidegate", "注文", "顧客", &long].map(table);
        assert_eq!(BTreeSet::from_iter(&names).len(), names.len());
        for name in names {
            assert!(
                is_table(&name) && name.len() <= TABLE_BYTES_MAX && !name.contains(['%', '/']),
                "{name}"
            );
        }
    }

    #[test]
    fn files_of_other_programs_may_have_keys_of_any_shard() {
        let own = tag("shard");
        assert_eq!(parse_file(&file(DATA, &own, 7)), Some((own.as_str(), 7)));
        let spark = "part-00000-7c2f0f1e-52f5-4a4b-a4a5-1b1c0e6e3c1d-c000.snappy.parquet";
        assert_eq!(tag_of(spark), ANY_SHARD);
    }
}
