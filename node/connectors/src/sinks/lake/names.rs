//! Paths below a lake's root.
//!
//! ```text
//!   EXPORT/data/COLLECTION/SHARD-EPOCH-FROM-TO.parquet
//!   EXPORT/manifest/SHARD/NUMBER.json                     20 digits
//!   EXPORT/windows/NUMBER.json
//!   EXPORT/owner.json                                     once anything is delivered
//! ```

use crate::kit::path_part;
use crate::sinks::SinkShard;

/// The folder of all data files of an export.
pub(super) fn data_folder(export: &str) -> String {
    format!("{}/data", path_part(export))
}

/// The claim of an export's folder.
pub(super) fn owner(export: &str) -> String {
    format!("{}/owner.json", path_part(export))
}

/// The folder of the manifests of windows.
pub(super) fn windows(export: &str) -> String {
    format!("{}/windows", path_part(export))
}

/// The folder of a shard's manifests.
pub(super) fn manifest_folder(shard: &SinkShard) -> String {
    format!("{}/manifest/{}", path_part(&shard.export), path_part(&shard.shard))
}

/// A manifest of a shard's chain. The order of the names is the order of the chain.
pub(super) fn manifest(shard: &SinkShard, number: u64) -> String {
    format!("{}/{number:020}.json", manifest_folder(shard))
}

/// The number in a manifest's file name.
pub(super) fn manifest_number(file: &str) -> Option<u64> {
    file.strip_suffix(".json").filter(|digits| digits.len() == 20)?.parse().ok()
}

/// A data file with the changes of `collection` from `from` to `to`.
pub(super) fn data(shard: &SinkShard, collection: &str, from: u64, to: u64) -> String {
    let folder = data_folder(&shard.export);
    let (epoch, name) = (shard.epoch, path_part(&shard.shard));
    format!("{folder}/{}/{name}-{epoch}-{from}-{to}.parquet", path_part(collection))
}

/// Parses epoch and first sequence from the name of one of `shard`'s data files; `None` for any
/// other file.
pub(super) fn parse_data(shard: &str, file: &str) -> Option<(u64, u64)> {
    let rest = file.strip_prefix(&path_part(shard))?.strip_prefix('-')?.strip_suffix(".parquet")?;
    let mut numbers = rest.split('-').map(str::parse::<u64>);
    let (epoch, from) = (numbers.next()?.ok()?, numbers.next()?.ok()?);
    numbers.next()?.ok()?;
    numbers.next().is_none().then_some((epoch, from))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shards_own_files_are_recognized_by_name() {
        assert_eq!(parse_data("a", "a-5-1-10.parquet"), Some((5, 1)));
        assert_eq!(parse_data("a", "a-1-5-1-10.parquet"), None, "shard a-1");
        assert_eq!(parse_data("a-1", "a-1-5-1-10.parquet"), Some((5, 1)));
        assert_eq!(parse_data("a", "a-5-1-x.parquet"), None);
        assert_eq!(parse_data("a", "b-5-1-10.parquet"), None);
    }
}
