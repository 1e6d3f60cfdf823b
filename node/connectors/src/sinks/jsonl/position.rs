//! The position file of a shard, and the names of its files.

use std::fs;
use std::io::{self, ErrorKind as Io};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use tidegate_proto::Sequence;

use super::fence::fenced;
use super::files::explain;
use crate::error::{Error, ErrorKind, Result};
use crate::kit::path_part;
use crate::sinks::SinkShard;

const FORMAT: u32 = 1;

/// The content of the position file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Position {
    pub(super) format: u32,
    /// See [`SinkShard::uid`].
    #[serde(default)]
    pub(super) uid: String,
    pub(super) epoch: u64,
    /// Increases with each opening.
    #[serde(default)]
    pub(super) opening: u64,
    /// The last sequence in the files; 0 for none.
    pub(super) sequence: u64,
    pub(super) records: u64,
    /// Protobuf; empty before the first change.
    pub(super) progress: Vec<u8>,
    /// Name of the newest file; empty before the first change.
    pub(super) file: String,
    /// Valid length of that file in bytes.
    pub(super) bytes: u64,
    /// Where the files ended when this opening began.
    #[serde(default)]
    pub(super) taken: End,
}

/// Where the files ended for an opening and all earlier ones.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct End {
    pub(super) opening: u64,
    pub(super) sequence: u64,
    pub(super) file: String,
    pub(super) bytes: u64,
}

impl Position {
    /// That of a shard without files is at sequence 0.
    pub(super) fn read(folder: &Path, stem: &str) -> Result<Self> {
        let position: Self = match fs::read(path(folder, stem)) {
            Err(error) if error.kind() == Io::NotFound => {
                return Ok(Self { format: FORMAT, ..Self::default() });
            }
            Err(error) => return Err(explain("read the position", &error)),
            Ok(bytes) => serde_json::from_slice(&bytes).map_err(|error| {
                let what = "a jsonl position file does not decode; restore it";
                Error::new(ErrorKind::Corrupt, what).because(error)
            })?,
        };
        let in_folder = Path::new(&position.file).components().count() <= 1;
        if position.format != FORMAT || !in_folder {
            let what = "a jsonl position file has another format; upgrade the node";
            return Err(Error::new(ErrorKind::Config, what));
        }
        Ok(position)
    }

    pub(super) fn end(&self) -> End {
        // Files of older versions are named by epoch, and their positions have no opening.
        let opening = self.opening.max(self.epoch);
        let Self { sequence, file, bytes, .. } = self.clone();
        End { opening, sequence, file, bytes }
    }

    /// See [`SinkShard::owns`].
    pub(super) fn is_of(&self, shard: &SinkShard) -> Result<bool> {
        let remedy = "To start over, take its files away, or give the sink another `path`";
        let delivered = Sequence(self.sequence);
        shard.owns(&self.uid, delivered, "the folder of the jsonl sink", remedy)
    }

    /// Checks that the shard may append to the files.
    pub(super) fn admits(&self, shard: &SinkShard) -> Result<()> {
        if self.is_of(shard)? && self.epoch > shard.epoch.0 {
            return Err(fenced(self.epoch, shard.epoch.0));
        }
        Ok(())
    }
}

/// The common prefix of the names of a shard's files.
pub(super) fn stem(shard: &SinkShard) -> String {
    format!("{}-{}", path_part(&shard.export), path_part(&shard.shard))
}

pub(super) fn path(folder: &Path, stem: &str) -> PathBuf {
    folder.join(format!("{stem}.position.json"))
}

/// Parses opening and first sequence from the name of one of a shard's files.
pub(super) fn parse_name(stem: &str, name: &str) -> Option<(u64, u64)> {
    let rest = name.strip_prefix(stem)?.strip_prefix('-')?.strip_suffix(".jsonl")?;
    let (opening, from) = rest.split_once('-')?;
    Some((opening.parse().ok()?, from.parse().ok()?))
}

/// A shard's files in order, each with its first sequence. What an owner began after a newer one had
/// is left out.
pub(super) fn files(folder: &Path, stem: &str) -> Result<Vec<(u64, String)>> {
    let doing = |error: io::Error| explain("list files", &error);
    let mut all = Vec::new();
    for entry in fs::read_dir(folder).map_err(doing)? {
        let name = entry.map_err(doing)?.file_name().to_string_lossy().into_owned();
        all.extend(parse_name(stem, &name).map(|place| (place, name)));
    }
    all.sort_unstable();
    let mut files: Vec<(u64, String)> = Vec::new();
    for ((_, from), name) in all {
        files.truncate(files.partition_point(|(earlier, _)| *earlier < from));
        files.push((from, name));
    }
    Ok(files)
}
