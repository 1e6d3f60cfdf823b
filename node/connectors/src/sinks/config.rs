//! The kinds of sinks, and the `[[sink]]` table of an export file.

use std::fmt::Debug;
use std::path::PathBuf;
use std::sync::Arc;

use tidegate_proto::v1::{Check, Table};
use tonic::async_trait;

use crate::error::{Error, ErrorKind, Result};
use crate::kit;
use crate::schema::Collection;
use crate::sinks::{
    Erasing, Opened, Publisher, ReadBack, Remains, SinkShard, Surroundings, Wanted,
};

inventory::collect!(SinkKind);

/// A kind of sink. Each connector registers its own with `inventory::submit!`.
#[derive(Debug)]
pub(super) struct SinkKind {
    /// `kind` in an export file.
    pub(super) name: &'static str,
    /// The settings that determine where it writes. If one changes, the new location has to be
    /// filled.
    pub(super) location_settings: &'static [&'static str],
    /// Reads and checks its settings, without contacting any other system. The text names the table
    /// in errors.
    pub(super) read: fn(&str, toml::Table) -> Result<SinkConfig>,
}

/// What a target makes of changes. Decides what a rewind and an erasure do there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TargetKind {
    /// One row for each key.
    Table,
    /// Each change once; their sequences are their order.
    History,
    /// Changes in the order in which they were written.
    Topic,
    /// A history whose files never change.
    Archive,
}

/// The operations of a configured sink.
#[async_trait]
pub trait SinkSettings: Debug + Send + Sync {
    /// Opens the sink for a shard; from then on the target refuses older epochs.
    async fn open(&self, shard: &SinkShard) -> Result<Opened>;

    /// As [`SinkSettings::open`]; this is what a node calls.
    async fn open_in(&self, shard: &SinkShard, _around: Surroundings) -> Result<Opened> {
        self.open(shard).await
    }

    /// Whether these shards of one export may write to the target: `Config` if it has data of
    /// another export with the same name. Changes nothing.
    async fn admits(&self, shards: &[SinkShard]) -> Result<()>;

    /// Checks what the sink needs from its target, without a shard.
    async fn check(&self) -> Vec<Check>;

    /// Whether this node reaches the target. An answer that takes most of a second counts as none,
    /// so a sink whose checks are slow asks in a cheaper way.
    async fn answers(&self) -> bool {
        self.check().await.iter().any(|check| check.passed)
    }

    /// Fails if a setting makes no sense with this kind of source.
    fn suits(&self, _source: &str) -> Result<()> {
        Ok(())
    }

    /// Whether all nodes must have the same schemas.
    fn needs_shared_schemas(&self) -> bool {
        false
    }

    /// A check that passes, with a warning for an export with this many shards, and a window this often.
    fn advice(&self, _shards: usize, _window_ms: Option<u64>) -> Option<Check> {
        None
    }

    /// A folder that must be the same one on all nodes.
    fn shared_folder(&self) -> Option<PathBuf> {
        None
    }

    /// The Delta tables that it has of an export, without the sink's name.
    async fn tables(&self, _export: &str) -> Result<Vec<Table>> {
        Ok(Vec::new())
    }

    /// The same as of a window; `None` if it has published no such window.
    async fn tables_at(&self, _of: &SinkShard, _wanted: Wanted) -> Result<Option<Vec<Table>>> {
        Ok(Some(Vec::new()))
    }

    /// For the windows of the export and the sink that `of` names; its shard and epoch mean nothing.
    /// Changes nothing.
    async fn publisher(&self, _of: &SinkShard) -> Result<Box<dyn Publisher>> {
        Err(Error::new(ErrorKind::Config, "this sink cannot publish windows"))
    }

    /// For comparing the target with its source. `of` names the export's first shard; its epoch means
    /// nothing. `schemas` are the newest of all collections.
    async fn read_back(
        &self,
        _of: &SinkShard,
        _schemas: &[Collection],
    ) -> Result<Arc<dyn ReadBack>> {
        Err(Error::new(ErrorKind::Config, "this sink cannot be read back"))
    }

    /// What its target makes of changes.
    fn target_kind(&self) -> TargetKind {
        TargetKind::Topic
    }

    /// Whether the sink was ever opened for this shard. Changes nothing.
    async fn knows(&self, _shard: &SinkShard) -> Result<bool> {
        Ok(false)
    }

    /// Removes changes of deleted keys, beside its writers. Called until it returns `None` and readers find
    /// none of them, also after any failure. `of` is as for [`SinkSettings::read_back`].
    async fn erase(&self, _of: &SinkShard, _erasing: Erasing) -> Result<Option<Remains>> {
        Ok(None)
    }

    /// Whether it hides changes until their window is published. It then cannot go on without windows.
    fn withholds(&self) -> bool {
        false
    }

    /// A folder that must be the same one on all nodes if the export has windows.
    fn folder_of_windows(&self) -> Option<PathBuf> {
        self.shared_folder()
    }

    /// Whether the target can report what it has. Standard output cannot.
    fn remembers(&self) -> bool {
        true
    }
}

/// A `[[sink]]` table with its settings checked.
#[derive(Clone, Debug)]
pub enum SinkConfig {
    /// Parquet files in a folder or a bucket.
    #[cfg(feature = "lake")]
    Lake(super::LakeConfig),
    /// Lines of JSON in files or on standard output.
    #[cfg(feature = "jsonl")]
    Jsonl(super::JsonlConfig),
    /// Tables of a PostgreSQL database.
    #[cfg(feature = "postgres")]
    Postgres(super::PostgresConfig),
    /// Any other kind. Those above have variants of their own because programs may refer to them.
    Other(Arc<dyn SinkSettings>),
}

impl SinkConfig {
    /// See [`SinkSettings::suits`].
    pub fn suits(&self, source: &str) -> Result<()> {
        self.settings().suits(source)
    }

    /// Its operations.
    #[must_use]
    pub fn settings(&self) -> &dyn SinkSettings {
        match self {
            #[cfg(feature = "lake")]
            Self::Lake(settings) => settings,
            #[cfg(feature = "jsonl")]
            Self::Jsonl(settings) => settings,
            #[cfg(feature = "postgres")]
            Self::Postgres(settings) => settings,
            Self::Other(settings) => &**settings,
        }
    }
}

/// A `[[sink]]` table as written.
#[derive(Clone, Debug)]
pub struct SinkSpec {
    /// Unique within the export; defaults to the kind.
    pub name: String,
    /// The kind of connector.
    pub kind: String,
    /// The connector's own keys.
    pub table: toml::Table,
}

/// Reads and checks a sink's own keys, without contacting any other system.
pub fn parse(spec: &SinkSpec) -> Result<SinkConfig> {
    let section = format!("[[sink]] \"{}\"", spec.name);
    let Some(kind) = kind(&spec.kind) else {
        let mut names: Vec<_> =
            inventory::iter::<SinkKind>.into_iter().map(|kind| kind.name).collect();
        names.sort_unstable();
        let names = kit::one_of(&names);
        let what = format!("{section}: there is no sink of kind \"{}\"; use {names}", spec.kind);
        return Err(Error::new(ErrorKind::Config, what));
    };
    (kind.read)(&section, spec.table.clone())
}

/// The settings that determine where a sink of this kind writes.
#[must_use]
pub fn location_settings(name: &str) -> &'static [&'static str] {
    kind(name).map_or(&[], |kind| kind.location_settings)
}

fn kind(name: &str) -> Option<&'static SinkKind> {
    inventory::iter::<SinkKind>.into_iter().find(|kind| kind.name == name)
}

/// Opens a sink for one shard; from then on the target refuses older epochs.
pub async fn open(config: &SinkConfig, shard: &SinkShard) -> Result<Opened> {
    config.settings().open(shard).await
}

/// See [`SinkSettings::admits`].
pub async fn admits(config: &SinkConfig, shards: &[SinkShard]) -> Result<()> {
    config.settings().admits(shards).await
}

/// See [`SinkSettings::answers`].
pub async fn answers(config: &SinkConfig) -> bool {
    config.settings().answers().await
}

/// See [`SinkSettings::remembers`].
#[must_use]
pub fn remembers(config: &SinkConfig) -> bool {
    config.settings().remembers()
}

/// See [`SinkSettings::check`].
pub async fn check(config: &SinkConfig) -> Vec<Check> {
    config.settings().check().await
}

/// The result of the check `name`: passed or failed, with the detail.
pub(super) fn check_result(name: &str, outcome: Result<String, String>) -> Check {
    let (passed, detail, remedy) = match outcome {
        Ok(detail) => (true, detail, ""),
        Err(detail) => (false, detail, "fix what the detail names"),
    };
    Check { name: name.to_owned(), passed, detail, remedy: remedy.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(kind: &str, table: toml::Table) -> Result<SinkConfig> {
        parse(&SinkSpec { name: "out".into(), kind: kind.into(), table })
    }

    #[test]
    fn a_table_is_read_by_the_sink_of_its_kind() {
        let path = || toml::toml! { path = "/data" };
        assert!(matches!(read("lake", path()), Ok(SinkConfig::Lake(_))));
        assert!(matches!(read("jsonl", path()), Ok(SinkConfig::Jsonl(_))));
        let url = toml::toml! { url = "${env:ORDERS_DB}" };
        assert!(matches!(read("postgres", url), Ok(SinkConfig::Postgres(_))));
        let error = read("pigeon", path()).unwrap_err().to_string();
        assert!(error.contains("use delta, jsonl, kafka, lake, postgres or toy"), "{error}");
    }

    #[test]
    fn the_error_for_an_unknown_key_suggests_the_closest_one() {
        let error = read(
            "lake",
            toml::toml! { path = "/l"
            delay-m = 5 },
        );
        let error = error.unwrap_err().to_string();
        assert!(error.contains("[[sink]] \"out\"") && error.contains("`delay-ms`?"), "{error}");
    }

    #[test]
    fn lines_go_either_to_files_or_to_standard_output() {
        assert!(read("jsonl", toml::toml! { stdout = true }).is_ok());
        assert!(read("jsonl", toml::Table::new()).is_err());
        assert!(
            read(
                "jsonl",
                toml::toml! { path = "/l"
                stdout = true }
            )
            .is_err()
        );
    }
}
