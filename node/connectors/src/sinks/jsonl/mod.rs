//! Writes changes as lines of JSON, to files in a folder or to standard output.
//!
//! Delivery is at least once. After each flush, the folder's position file says how much of the
//! files is valid. Opening removes what a crash left beyond that, so files at rest contain each
//! change once. A program that reads a growing file may see lines that are removed and written
//! again. Standard output cannot be asked what it has: after a restart, changes since the last
//! checkpoint are repeated.

mod erase;
mod fence;
mod files;
mod position;
mod read_back;
mod windows;

use std::io::Write as _;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use prost::Message as _;
use serde::Deserialize;
use tidegate_proto::v1::Check;
use tonic::async_trait;

use self::files::{Files, explain};
use self::position::Position;
use self::read_back::JsonlReadBack;
use self::windows::JsonlPublisher;
use crate::error::{Error, ErrorKind, Result};
use crate::kit::{blocking, parse};
use crate::schema::Collection;
use crate::sinks::config::{SinkConfig, SinkKind, SinkSettings, check_result};
use crate::sinks::line::LineWriter;
use crate::sinks::{
    Erasing, ExtendedJson, Extent, Limits, Opened, Publisher, ReadBack, Remains, Sink, SinkBatch,
    SinkShard, TargetKind, Unit,
};

/// What errors call the target.
const SYSTEM: &str = "the jsonl sink";
/// Changes are written once they have this size, without waiting for the delay. As text they are
/// several times as large.
const UNIT_BYTES: u64 = 1 << 20;

/// Keys of a `[[sink]]` of kind `jsonl`. Either `path` or `stdout = true`.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct JsonlConfig {
    /// The folder, on the disk of the node that writes.
    path: Option<String>,
    /// Whether lines go to the node's standard output instead. Default false.
    #[serde(default)]
    stdout: bool,
    /// Size in bytes after which a new file is started. Default 256 MiB.
    #[serde(default = "rotate_bytes")]
    rotate_bytes: u64,
    /// Longest time in milliseconds that changes wait. Default 1000.
    #[serde(default = "delay_ms")]
    delay_ms: u64,
    /// Documents from MongoDB as its extended JSON. Default: as Tidegate's JSON.
    extended_json: Option<ExtendedJson>,
}

impl JsonlConfig {
    /// Checks the settings, without touching the disk.
    pub(super) fn validate(&self) -> Result<()> {
        let refuse =
            |why: &str| Error::new(ErrorKind::Config, format!("[[sink]] of kind \"jsonl\": {why}"));
        match &self.path {
            Some(_) if self.stdout => Err(refuse("set `path` or `stdout`, not both")),
            None if !self.stdout => Err(refuse("set `path`, or `stdout = true`")),
            Some(path) if !path.starts_with('/') => Err(refuse("path must be absolute")),
            _ if self.rotate_bytes < 1 << 10 => Err(refuse("rotate-bytes must be 1024 or more")),
            _ if self.delay_ms > 3_600_000 => Err(refuse("delay-ms must be from 0 to 3600000")),
            _ => Ok(()),
        }
    }
}

inventory::submit!(SinkKind {
    name: "jsonl",
    location_settings: &["path", "stdout"],
    read: |section, table| {
        let config: JsonlConfig = parse(section, table)?;
        config.validate()?;
        Ok(SinkConfig::Jsonl(config))
    },
});

#[async_trait]
impl SinkSettings for JsonlConfig {
    async fn open(&self, shard: &SinkShard) -> Result<Opened> {
        let (target, committed) = match &self.path {
            None => (Target::Stdout, None),
            Some(path) => {
                let (path, shard, rotate) = (path.into(), shard.clone(), self.rotate_bytes);
                let files = blocking(SYSTEM, move || Files::open(path, &shard, rotate)).await?;
                let committed = files.committed()?;
                (Target::Files(Arc::new(Mutex::new(files))), committed)
            }
        };
        let delay = Duration::from_millis(self.delay_ms);
        let sink = JsonlSink { shard: shard.clone(), target, delay, extended: self.extended_json };
        Ok(Opened { sink: Box::new(sink), committed })
    }

    async fn admits(&self, shards: &[SinkShard]) -> Result<()> {
        let Some(path) = self.path.clone() else { return Ok(()) };
        let shards = shards.to_vec();
        let admits =
            move || shards.iter().try_for_each(|shard| files::admits(path.as_ref(), shard));
        blocking(SYSTEM, admits).await
    }

    async fn check(&self) -> Vec<Check> {
        let Some(path) = self.path.clone() else { return Vec::new() };
        // A file system may hang, so do not block a thread that others need.
        let tried = blocking(SYSTEM, move || {
            let probe = std::path::Path::new(&path).join(".tidegate-check");
            let tried = std::fs::create_dir_all(&path)
                .and_then(|()| std::fs::write(&probe, b"check"))
                .and_then(|()| std::fs::remove_file(&probe));
            tried.map_err(|error| explain("write to the folder", &error))
        });
        let outcome = match tried.await {
            Ok(()) => Ok("the folder can be written to".to_owned()),
            Err(error) => Err(error.to_string()),
        };
        vec![check_result("jsonl", outcome)]
    }

    async fn read_back(&self, of: &SinkShard, _: &[Collection]) -> Result<Arc<dyn ReadBack>> {
        let no_files = || Error::new(ErrorKind::Config, "standard output cannot be read back");
        let folder = self.path.as_ref().ok_or_else(no_files)?.into();
        Ok(Arc::new(JsonlReadBack { folder, of: of.clone(), extended: self.extended_json }))
    }

    async fn publisher(&self, of: &SinkShard) -> Result<Box<dyn Publisher>> {
        let no_files = || Error::new(ErrorKind::Config, "standard output cannot have windows");
        Ok(Box::new(JsonlPublisher::open(self.path.as_ref().ok_or_else(no_files)?, of)?))
    }

    fn target_kind(&self) -> TargetKind {
        if self.stdout { TargetKind::Topic } else { TargetKind::History }
    }

    async fn knows(&self, shard: &SinkShard) -> Result<bool> {
        let (Some(path), stem) = (self.path.clone(), position::stem(shard)) else {
            return Ok(false);
        };
        blocking(SYSTEM, move || Ok(Position::read(path.as_ref(), &stem)?.epoch > 0)).await
    }

    async fn erase(&self, of: &SinkShard, erasing: Erasing) -> Result<Option<Remains>> {
        let Some(path) = &self.path else { return Ok(None) };
        erase::run(path, of, erasing).await.map(|()| None)
    }

    fn folder_of_windows(&self) -> Option<PathBuf> {
        self.path.as_ref().map(PathBuf::from)
    }

    fn remembers(&self) -> bool {
        !self.stdout
    }
}

/// Where lines are written.
#[derive(Clone)]
enum Target {
    Stdout,
    Files(Arc<Mutex<Files>>),
}

struct JsonlSink {
    shard: SinkShard,
    target: Target,
    delay: Duration,
    extended: Option<ExtendedJson>,
}

impl Sink for JsonlSink {
    fn limits(&self) -> Limits {
        Limits { bytes: UNIT_BYTES, delay: self.delay, ..Limits::default() }
    }

    fn unit(&self) -> Box<dyn Unit> {
        let (shard, target) = (self.shard.clone(), self.target.clone());
        Box::new(JsonlUnit { shard, target, extended: self.extended, lines: Arc::default() })
    }
}

struct JsonlUnit {
    shard: SinkShard,
    target: Target,
    extended: Option<ExtendedJson>,
    lines: Arc<Lines>,
}

/// The text of a unit, and the sequences that it covers.
#[derive(Clone, Debug, Default)]
struct Lines {
    text: Vec<u8>,
    /// The sequence of the first line; 0 if there is none.
    first: u64,
    before: u64,
    upto: u64,
    records: u64,
    /// Protobuf.
    progress: Vec<u8>,
}

#[async_trait]
impl Unit for JsonlUnit {
    fn add(&mut self, batch: &SinkBatch) -> Result<()> {
        let (lines, writer) =
            (Arc::make_mut(&mut self.lines), LineWriter::new(&self.shard, batch, self.extended)?);
        for (index, (place, _)) in batch.changes().enumerate() {
            if lines.first == 0 {
                lines.first = place.sequence;
            }
            writer.write_object(index, None, &mut lines.text)?;
            lines.text.push(b'\n');
        }
        Ok(())
    }

    async fn encode(&mut self, extent: &Extent) -> Result<()> {
        let lines = Arc::make_mut(&mut self.lines);
        (lines.before, lines.upto) = (extent.before.0, extent.upto.0);
        lines.records = extent.records;
        lines.progress = extent.progress.encode_to_vec();
        Ok(())
    }

    async fn commit(&mut self) -> Result<()> {
        let (target, lines) = (self.target.clone(), Arc::clone(&self.lines));
        blocking(SYSTEM, move || match target {
            Target::Stdout => to_stdout(&lines.text),
            Target::Files(files) => {
                files.lock().unwrap_or_else(PoisonError::into_inner).append(&lines)
            }
        })
        .await
    }

    fn memory_bytes(&self) -> u64 {
        self.lines.text.capacity() as u64
    }
}

fn to_stdout(lines: &[u8]) -> Result<()> {
    let mut stdout = std::io::stdout().lock();
    let written = stdout.write_all(lines).and_then(|()| stdout.flush());
    // Part of the text may have been written; readers then see those lines again.
    written.map_err(|error| {
        Error::new(ErrorKind::Unavailable, "write to standard output").because(error)
    })
}

fn delay_ms() -> u64 {
    1000
}

fn rotate_bytes() -> u64 {
    256 << 20
}

#[cfg(test)]
mod tests;
