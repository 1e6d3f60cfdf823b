//! Export files.

use std::collections::BTreeMap;

use serde::Deserialize;
use tidegate_connectors::error::{Error, ErrorKind, Result};
use tidegate_connectors::kit::{blocking, explain};
use tidegate_connectors::schema::Contract;
use tidegate_connectors::sinks::SinkSpec;
use tidegate_connectors::transform::Transforms;
use tidegate_proto::v1::Shadow;

use crate::config::letters::{self, DeadLettersConfig};
use crate::config::shadow;
use crate::config::verify::VerifyConfig;
use crate::config::window::WindowConfig;

/// Sinks of an export.
const SINKS_MAX: usize = 16;
/// The lower bound of [`RetentionConfig::behind_bytes`].
const BEHIND_BYTES_MIN: u64 = 1 << 20;
/// Copies of a spool.
const COPIES_MAX: usize = 5;
/// Length of the name of an export or a sink.
const NAME_BYTES_MAX: usize = 64;

/// A declared job: one source, its sinks, its policies.
///
/// The replicated state keeps the file's text as the operator wrote it. Connectors
/// parse the tables of source and sinks.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct ExportSpec {
    /// Lower-case letters, digits and dashes; 1 to 64 of them.
    pub name: String,
    /// The `[source]` table, with its `kind`.
    pub source: toml::Table,
    /// The `[[sink]]` tables. Without any, only feeds read the export.
    #[serde(default, rename = "sink")]
    sinks: Vec<toml::Table>,
    /// The `[snapshot]` table.
    #[serde(default)]
    pub snapshot: SnapshotConfig,
    /// The `[index]` table.
    #[serde(default)]
    pub index: IndexConfig,
    /// The `[retention]` table.
    #[serde(default)]
    pub retention: RetentionConfig,
    /// The `[spool]` table.
    #[serde(default)]
    pub spool: SpoolConfig,
    /// The `[regions]` table.
    #[serde(default)]
    pub regions: RegionsConfig,
    #[serde(default)]
    schema: Contract,
    window: Option<WindowConfig>,
    #[serde(default, rename = "transform")]
    transforms: Vec<toml::Table>,
    #[serde(default)]
    pub(crate) dead_letters: DeadLettersConfig,
    #[serde(default)]
    pub(crate) verify: VerifyConfig,
}

/// How the rows that are already in the source are read.
#[derive(Clone, Debug, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct SnapshotConfig {
    /// `initial` (the default) or `never`.
    pub mode: SnapshotMode,
    /// Chunks of one shard read at the same time. Default 2, at most 64.
    pub chunks_in_flight: usize,
    /// Rows per second and shard. Default 0: no limit.
    pub rows_per_second: u32,
    /// `resnapshot`, `pause` or `accept`; see [`SnapshotConfig::on_gap`].
    on_gap: Option<OnGap>,
    /// Delete at the sinks what a later snapshot no longer finds. For this the spool
    /// keeps every key. Default false.
    pub sweep: bool,
}

/// What the spool keeps of each key besides its changes.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct IndexConfig {
    /// Each change says whether it is new to its key, an update or a duplicate, and names the
    /// key's previous change. For this the spool keeps every key. Default false.
    pub novelty: bool,
}

/// What to do when the source has deleted history that was not read yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OnGap {
    /// Read the shard's rows again while its stream continues.
    Resnapshot,
    /// Pause the shard until an operator decides.
    Pause,
    /// Continue without what was lost.
    Accept,
}

/// Whether a snapshot is taken.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SnapshotMode {
    /// Once, when the export is created.
    #[default]
    Initial,
    /// Only the stream, from the moment the export is created.
    Never,
}

impl Default for SnapshotConfig {
    fn default() -> Self {
        let mode = SnapshotMode::Initial;
        Self { mode, chunks_in_flight: 2, rows_per_second: 0, on_gap: None, sweep: false }
    }
}

impl SnapshotConfig {
    /// What to do about a gap. By default, rows are read again unless `mode` is `never`.
    #[must_use]
    pub fn on_gap(&self) -> OnGap {
        self.on_gap.unwrap_or(match self.mode {
            SnapshotMode::Initial => OnGap::Resnapshot,
            SnapshotMode::Never => OnGap::Accept,
        })
    }
}

/// How long the spool keeps delivered changes for feeds and replays, and how much it keeps
/// for a sink that is behind.
#[derive(Clone, Debug, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct RetentionConfig {
    /// Hours since capture. Default 24.
    pub hours: u32,
    /// Bytes per shard, whatever their age. Default 8 GiB.
    pub bytes: u64,
    /// About how many bytes of a shard one sink may hold back. A sink that holds back more is set
    /// aside: the spool is truncated without it, and once the sink works again, all rows are read
    /// again for it. Default 64 GiB; at least 1 MiB.
    pub behind_bytes: u64,
}

impl Default for RetentionConfig {
    fn default() -> Self {
        Self { hours: 24, bytes: 8 << 30, behind_bytes: 64 << 30 }
    }
}

/// How many copies of each shard's spool there are, and where.
#[derive(Clone, Debug, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct SpoolConfig {
    /// Nodes that keep a copy, including the owner; fewer if the cluster is smaller.
    /// Default 2, at most 5. With 1, changes that were not delivered when their node
    /// was killed are read again from the source.
    pub copies: usize,
    /// Regions the copies are spread over; fewer if the cluster has fewer. Default 1:
    /// all near the source, except one in each region that has a writer. With 2, no
    /// spool is lost with a region, but every change waits for another region.
    pub regions: usize,
}

impl Default for SpoolConfig {
    fn default() -> Self {
        Self { copies: 2, regions: 1 }
    }
}

/// The regions of the source and the sinks. Without one, a source is read and a
/// sink written from any region.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct RegionsConfig {
    /// The source's region: its shards are read there while a node is up in it.
    pub source: Option<String>,
    /// Sinks' regions by the sinks' names: each is written from its region.
    pub sinks: BTreeMap<String, String>,
}

impl ExportSpec {
    /// Parses an export file, and checks all that can be checked without connecting
    /// to the systems it names.
    pub fn parse(text: &str) -> Result<Self> {
        let spec: Self = toml::from_str(text).map_err(|error| {
            let line = error.span().map_or(1, |span| 1 + text[..span.start].matches('\n').count());
            explain(&format!("export file, line {line}"), &error)
        })?;
        check_name("name", &spec.name)?;
        if !(1..=64).contains(&spec.snapshot.chunks_in_flight) {
            return Err(refuse("[snapshot] chunks-in-flight must be from 1 to 64"));
        }
        if !(1..=COPIES_MAX).contains(&spec.spool.copies) {
            return Err(refuse(&format!("[spool] copies must be from 1 to {COPIES_MAX}")));
        }
        if !(1..=spec.spool.copies).contains(&spec.spool.regions) {
            return Err(refuse("[spool] regions must be from 1 to the number of copies"));
        }
        if spec.retention.behind_bytes < BEHIND_BYTES_MIN {
            return Err(refuse("[retention] behind-bytes must be 1048576 or more"));
        }
        spec.schema.validate()?;
        spec.dead_letters.check().map_err(|why| refuse(&why))?;
        spec.source_kind()?;
        let sinks = spec.sinks()?;
        if sinks.len() > SINKS_MAX {
            return Err(refuse(&format!("an export can have at most {SINKS_MAX} sinks")));
        }
        for (at, sink) in sinks.iter().enumerate() {
            check_name("[[sink]] name", &sink.name)?;
            if sinks[..at].iter().any(|other| other.name == sink.name) {
                return Err(refuse(&format!("two sinks are named \"{}\"; rename one", sink.name)));
            }
        }
        spec.shadows()?;
        let unknown = |name: &&String| !sinks.iter().any(|sink| sink.name == **name);
        if let Some(name) = spec.regions.sinks.keys().find(unknown) {
            let names: Vec<_> = sinks.iter().map(|sink| sink.name.as_str()).collect();
            let names = names.join(", ");
            return Err(refuse(&format!(
                "[regions] sinks names \"{name}\", but the sinks of this export are: {names}"
            )));
        }
        Ok(spec)
    }

    /// The `[schema]` table.
    #[must_use]
    pub fn contract(&self) -> &Contract {
        &self.schema
    }

    /// The `[window]` table, if there is one.
    pub(crate) fn window(&self) -> Option<WindowConfig> {
        self.window
    }

    /// Whether it has `[[transform]]` tables.
    pub(crate) fn has_transforms(&self) -> bool {
        !self.transforms.is_empty()
    }

    /// Checks its `[[transform]]` tables, and resolves their secret.
    pub(crate) async fn transforms(&self) -> Result<Transforms> {
        let tables = self.transforms.clone();
        if tables.is_empty() {
            Ok(Transforms::default())
        } else {
            blocking("the parser", move || Transforms::open(&tables)).await
        }
    }

    /// Whether the sink with this name parks what it refuses; `None` if its table does not say.
    pub(crate) fn parks(&self, sink: &str) -> Option<bool> {
        letters::parks(self.sinks.iter().find(|it| name_of(it) == sink)?).ok()?
    }

    /// The sinks that are on trial, by name.
    pub(crate) fn shadows(&self) -> Result<BTreeMap<String, Shadow>> {
        shadow::shadows(self.sinks.iter().map(|it| (name_of(it), it))).map_err(|why| refuse(&why))
    }

    /// The source's `kind`.
    pub fn source_kind(&self) -> Result<&str> {
        string_at(&self.source, "kind")
            .ok_or_else(|| refuse("[source] needs a `kind`, for example kind = \"dynamodb\""))
    }

    /// The sinks, in the order of the file.
    pub fn sinks(&self) -> Result<Vec<SinkSpec>> {
        self.sinks.iter().map(|table| sink_of(table.clone())).collect()
    }
}

/// The `[source]` table, with its `kind`.
impl AsRef<toml::Table> for ExportSpec {
    fn as_ref(&self) -> &toml::Table {
        &self.source
    }
}

fn sink_of(mut table: toml::Table) -> Result<SinkSpec> {
    let kind = string_at(&table, "kind")
        .ok_or_else(|| refuse("every [[sink]] needs a `kind`, for example kind = \"lake\""))?
        .to_owned();
    let name = name_of(&table).to_owned();
    table.remove("kind");
    table.remove("name");
    letters::parks(&table).map_err(|why| refuse(&why))?;
    table.retain(|key, _| key != "on-refused" && !shadow::SETTINGS.contains(&key));
    Ok(SinkSpec { name, kind, table })
}

fn name_of(sink: &toml::Table) -> &str {
    string_at(sink, "name").or(string_at(sink, "kind")).unwrap_or_default()
}

fn string_at<'a>(table: &'a toml::Table, key: &str) -> Option<&'a str> {
    table.get(key).and_then(toml::Value::as_str)
}

pub(crate) fn check_name(what: &str, name: &str) -> Result<()> {
    let plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    if name.is_empty() || name.len() > NAME_BYTES_MAX || !name.chars().all(plain) {
        return Err(refuse(&format!(
            "{what} must be 1 to {NAME_BYTES_MAX} lower-case letters, digits and dashes"
        )));
    }
    Ok(())
}

fn refuse(why: &str) -> Error {
    Error::new(ErrorKind::Config, why)
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOOD: &str = r#"
        name = "orders"
        [source]
        kind = "embedded"
        [[sink]]
        kind = "lake"
        path = "/tmp/lake"
    "#;

    fn refused(text: &str) -> String {
        ExportSpec::parse(text).unwrap_err().to_string()
    }

    #[test]
    fn a_sink_without_a_name_is_named_after_its_kind() {
        let sinks = ExportSpec::parse(GOOD).unwrap().sinks().unwrap();
        assert_eq!((sinks[0].name.as_str(), sinks[0].kind.as_str()), ("lake", "lake"));
        assert_eq!(sinks[0].table.len(), 1, "only the connector's own keys are left");
    }

    #[test]
    fn rows_are_read_again_after_a_gap_unless_snapshots_are_off() {
        let on_gap = |text: &str| {
            let text = format!("{GOOD}\n[snapshot]\n{text}");
            ExportSpec::parse(&text).unwrap().snapshot.on_gap()
        };
        assert_eq!(on_gap(""), OnGap::Resnapshot);
        assert_eq!(on_gap("mode = \"never\""), OnGap::Accept);
        assert_eq!(on_gap("mode = \"never\"\non-gap = \"pause\""), OnGap::Pause);
    }

    #[test]
    fn errors_name_the_wrong_setting() {
        assert!(refused(&GOOD.replace("[source]", "[sauce]")).contains("did you mean `source`?"));
        assert!(refused(&GOOD.replace("\"orders\"", "\"../x\"")).contains("name must be"));
        assert!(refused(&format!("{GOOD}\n[[sink]]\nkind = \"lake\"")).contains("two sinks"));
        assert!(refused(&GOOD.replace("kind = \"embedded\"", "")).contains("[source] needs"));
        assert!(refused("name = 5").contains("line 1"));
        let regions = format!("{GOOD}\n[regions]\nsinks = {{ like = \"eu\" }}");
        assert!(refused(&regions).contains("\"like\", but the sinks of this export are: lake"));
        assert!(refused(&format!("{GOOD}\n[spool]\nregions = 3")).contains("number of copies"));
        assert!(refused(&format!("{GOOD}\n[retention]\nbehind-bytes = 9")).contains("1048576"));
    }
}
