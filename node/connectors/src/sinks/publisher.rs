//! Publishing a window: what a sink does once all shards have delivered it (adr/0021).

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use tidegate_proto::v1::Window;
use tonic::async_trait;

use crate::error::{Error, ErrorKind, Result};
use crate::sinks::Manifest;

/// Publishes and verifies the windows of one export in one sink. After an error it is dropped.
#[async_trait]
pub trait Publisher: Send {
    /// Makes a window visible, all of it or nothing, and returns its manifest. Writers commit
    /// nothing after the window until the cluster has recorded that. If it is published already, by
    /// whichever node, nothing changes.
    ///
    /// `Unavailable` if the target is not where `due` expects it.
    async fn publish(&mut self, due: &Due) -> Result<Manifest>;

    /// The manifest of a window; `None` if that was not published here.
    async fn manifest(&mut self, number: u64) -> Result<Option<Manifest>>;

    /// That of the last window that was published here.
    async fn newest(&mut self) -> Result<Option<Manifest>>;

    /// Reads what was published for a window. Changes nothing.
    async fn verify(&mut self, manifest: &Manifest) -> Result<Findings>;

    /// Where the manifest of a window is, for people.
    fn place(&self, number: u64) -> String;
}

/// A window that all shards have delivered.
#[derive(Clone, Debug, Default)]
pub struct Due {
    /// Its record.
    pub window: Window,
    /// The last window that the sink has published; 0 for none.
    pub previous: u64,
    /// For each shard of the window, the last sequences that the target may have of it.
    pub expected: Vec<RangeInclusive<u64>>,
    /// The shards that are not waited for, with the operator's reasons.
    pub without: BTreeMap<String, String>,
    /// By shard, the sequences up to the window's end that the sink lacks because they are parked.
    pub parked: BTreeMap<String, Vec<u64>>,
    /// The percentage of all keys that the sink gets, if that is not all.
    pub sample: Option<u32>,
}

/// The result of verifying a window.
#[derive(Clone, Debug, Default)]
pub struct Findings {
    /// What was read, in words.
    pub checked: String,
    /// One for each file, table or row that differs. Contains nothing from a row.
    pub damage: Vec<String>,
}

impl Findings {
    /// Says that so many changes of the window were erased since.
    #[cfg(any(feature = "delta", feature = "jsonl", feature = "postgres"))]
    pub(super) fn with_erased(mut self, changes: u64) -> Self {
        if changes > 0 {
            self.checked += &format!("; {} erased", counted(changes, "change"));
        }
        self
    }
}

impl Due {
    /// The name of each shard, and the last sequences that the target may have of it.
    pub(super) fn shards(&self) -> impl Iterator<Item = (&str, &RangeInclusive<u64>)> {
        self.window.shards.iter().map(|shard| shard.name.as_str()).zip(&self.expected)
    }
}

/// Fails unless the target `has` what is `expected` of a shard.
pub(super) fn expect(shard: &str, expected: &RangeInclusive<u64>, has: u64) -> Result<()> {
    if expected.contains(&has) {
        return Ok(());
    }
    let end = expected.end();
    let why =
        format!("the sink has shard {shard} up to sequence {has}, and the window ends at {end}");
    Err(Error::new(ErrorKind::Unavailable, why))
}

/// Such as `1 file` or `2 files`, for summaries.
pub(super) fn counted(count: impl TryInto<u64>, noun: &str) -> String {
    let count = count.try_into().unwrap_or(u64::MAX);
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}
