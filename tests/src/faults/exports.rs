//! The exports of a run and their sinks.

use std::path::{Path, PathBuf};

use tidegate_connectors::sources::datagen::DatagenConfig;

use crate::world::{Broker, Store, World};

/// The export of generated changes, and how many shards it has.
pub(super) const GENERATED: &str = "generated";
pub(super) const SHARDS: u32 = 6;
/// The export of the bank. It has one shard, so that transfers stay in order.
pub(super) const BANK: &str = "bank";

/// How many shards these exports have in all.
pub(super) fn shard_count(world: &World) -> usize {
    // Every export but the generated one has one shard.
    SHARDS as usize + exports_of(world).len() - 1
}

/// The folder below which sinks named `jsonl` keep their files.
pub(super) fn jsonl_folder(world: &World) -> PathBuf {
    let beside = || world.cluster.folder().join("jsonl");
    world.volume.as_ref().map_or_else(beside, |volume| volume.folder().to_owned())
}

pub(super) fn generated_source(config: &DatagenConfig) -> String {
    let DatagenConfig { seed, shards, keys, document_bytes, rate_per_second, .. } = config;
    format!(
        "name = \"{GENERATED}\"\n[source]\nkind = \"datagen\"\nseed = {seed}\nshards = {shards}\n\
         keys = {keys}\ndocument-bytes = {document_bytes}\nrate-per-second = {rate_per_second}\n"
    )
}

/// The names of the exports.
pub(super) fn exports_of(world: &World) -> Vec<&'static str> {
    let always = [GENERATED, BANK].into_iter();
    always.chain(world.stores.iter().map(Store::export)).collect()
}

/// The names of the sinks of each export.
pub(super) fn sinks_of(world: &World) -> Vec<&'static str> {
    let always = ["lake", "jsonl"].into_iter();
    let optional = [
        world.database.is_some().then_some("postgres"),
        world.broker.is_some().then_some("kafka"),
        world.delta.is_some().then_some("delta"),
    ];
    always.chain(optional.into_iter().flatten()).collect()
}

pub(super) fn sinks(world: &World, export: &str) -> String {
    let folder: &Path = &jsonl_folder(world).join(export);
    let sink = |name: &&str| {
        let keys = match (*name, &world.database, &world.delta) {
            ("lake", ..) => format!("delay-ms = 2000\n{}", world.bucket.table("faults")),
            ("postgres", Some(database), _) => database.table(),
            ("kafka", ..) => Broker::table(),
            ("delta", _, Some(path)) => format!("delay-ms = 2000\npath = \"{}\"\n", path.display()),
            _ => format!("path = \"{}\"\n", folder.display()),
        };
        format!("[[sink]]\nname = \"{name}\"\nkind = \"{name}\"\n{keys}")
    };
    sinks_of(world).iter().map(sink).collect()
}
