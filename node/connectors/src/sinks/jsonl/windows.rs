//! Publishes a window as a manifest that lists the parts of files with its lines.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use tonic::async_trait;

use super::files::explain;
use super::position::{self, Position};
use super::{SYSTEM, erase};
use crate::error::Result;
use crate::kit::{blocking, path_part};
use crate::sinks::publisher::{counted, expect};
use crate::sinks::store::{Manifests, Store};
use crate::sinks::{Due, Findings, Manifest, Publisher, SinkShard};

const BUFFER_BYTES: usize = 256 << 10;

pub(super) struct JsonlPublisher {
    folder: PathBuf,
    manifests: Manifests,
}

#[derive(Debug, Default, Deserialize, Serialize)]
struct Content {
    /// By shard.
    ends: BTreeMap<String, End>,
    /// Those since the previous window, in the order of each shard's sequences.
    parts: Vec<Part>,
}

/// Where a shard's lines end.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
struct End {
    sequence: u64,
    file: String,
    bytes: u64,
}

/// Whole lines of one file.
#[derive(Debug, PartialEq, Deserialize, Serialize)]
pub(super) struct Part {
    pub(super) file: String,
    pub(super) offset: u64,
    pub(super) bytes: u64,
    lines: u64,
    blake3: String,
}

impl JsonlPublisher {
    pub(super) fn open(path: &str, of: &SinkShard) -> Result<Self> {
        let (store, folder) =
            (Store::folder(path.as_ref(), SYSTEM)?, format!("{}.windows", path_part(&of.export)));
        Ok(Self { folder: path.into(), manifests: Manifests::new(store, path, folder, of.clone()) })
    }

    /// The parts of all windows for which `is_wanted` is true.
    pub(super) async fn parts(&self, is_wanted: impl Fn(&Part) -> bool) -> Result<Vec<Part>> {
        let mut found = Vec::new();
        for number in self.manifests.numbers_after(0).await? {
            let content = self.manifests.get(number).await?.map(|it| it.content::<Content>());
            found.extend(
                content.transpose()?.into_iter().flat_map(|it| it.parts).filter(&is_wanted),
            );
        }
        Ok(found)
    }
}

#[async_trait]
impl Publisher for JsonlPublisher {
    async fn publish(&mut self, due: &Due) -> Result<Manifest> {
        if let Some(found) = self.manifests.get(due.window.number).await? {
            return Ok(found);
        }
        let before = self.manifests.get(due.previous).await?;
        let before: Content = before.map(|it| it.content()).transpose()?.unwrap_or_default();
        let (folder, of, copy) = (self.folder.clone(), self.manifests.of.clone(), due.clone());
        let content = blocking(SYSTEM, move || gather(&folder, &of, &copy, &before.ends)).await?;
        let manifest = Manifest::new(&self.manifests.of, due, summary(&content.parts), &content);
        self.manifests.create(manifest).await
    }

    async fn manifest(&mut self, number: u64) -> Result<Option<Manifest>> {
        self.manifests.get(number).await
    }

    async fn newest(&mut self) -> Result<Option<Manifest>> {
        self.manifests.newest().await
    }

    async fn verify(&mut self, manifest: &Manifest) -> Result<Findings> {
        let (Content { parts, .. }, folder) = (manifest.content()?, self.folder.clone());
        let export = self.manifests.of.export.clone();
        blocking(SYSTEM, move || {
            let (mut damage, mut erased) = (Vec::new(), 0);
            for part @ Part { file, offset, bytes, blake3, .. } in &parts {
                let Some(found) = read(&folder, file, (*offset, *bytes), u64::MAX)? else {
                    damage.push(format!("{file} is missing"));
                    continue;
                };
                let lines = if found == *part {
                    Some(0)
                } else {
                    erase::between(&folder, &export, blake3, &found.blake3)?
                };
                erased += lines.unwrap_or(0);
                damage.extend(
                    lines
                        .is_none()
                        .then(|| format!("{file} has changed in the {bytes} bytes from {offset}")),
                );
            }
            Ok(Findings { checked: summary(&parts), damage }.with_erased(erased))
        })
        .await
    }

    fn place(&self, number: u64) -> String {
        self.manifests.place(number)
    }
}

fn gather(
    folder: &Path,
    of: &SinkShard,
    due: &Due,
    ends: &BTreeMap<String, End>,
) -> Result<Content> {
    let mut content = Content::default();
    for (name, expected) in due.shards() {
        let shard = SinkShard { shard: name.to_owned(), ..of.clone() };
        let stem = position::stem(&shard);
        let now = Position::read(folder, &stem)?;
        let Position { sequence, file, bytes, .. } =
            if now.is_of(&shard)? { now } else { Position::default() };
        expect(name, expected, sequence)?;
        let (before, end) =
            (ends.get(name).cloned().unwrap_or_default(), End { sequence, file, bytes });
        content.parts.extend(between(folder, &stem, &before, &end)?);
        content.ends.insert(name.to_owned(), end);
    }
    Ok(content)
}

/// A file that somebody has removed is left out.
fn between(folder: &Path, stem: &str, before: &End, end: &End) -> Result<Vec<Part>> {
    // Each with the sequence of its first line in the window.
    let mut files = vec![(before.sequence + 1, before.file.clone())];
    if end.file != before.file {
        let is_new = |from: &u64| (before.sequence + 1..=end.sequence).contains(from);
        files.extend(position::files(folder, stem)?.into_iter().filter(|(from, _)| is_new(from)));
    }
    let mut parts = Vec::new();
    for (index, (from, file)) in files.iter().enumerate().filter(|(_, (_, it))| !it.is_empty()) {
        let offset = if index == 0 { before.bytes } else { 0 };
        let bytes = if *file == end.file { end.bytes.saturating_sub(offset) } else { u64::MAX };
        // An owner that was fenced may have appended lines that it has not removed yet.
        let lines = files.get(index + 1).map_or(u64::MAX, |(next, _)| next - from);
        parts.extend(read(folder, file, (offset, bytes), lines)?.filter(|part| part.lines > 0));
    }
    Ok(parts)
}

/// Up to so many bytes from an offset, and up to so many lines; `None` if the file is missing.
fn read(
    folder: &Path,
    name: &str,
    (offset, bytes): (u64, u64),
    lines: u64,
) -> Result<Option<Part>> {
    let read = || {
        let mut file = File::open(folder.join(name))?;
        file.seek(SeekFrom::Start(offset))?;
        let mut file = BufReader::with_capacity(BUFFER_BYTES, file.take(bytes));
        let mut part =
            Part { file: name.to_owned(), offset, bytes: 0, lines: 0, blake3: String::new() };
        let (mut hash, mut text) = (blake3::Hasher::new(), Vec::new());
        while part.lines < lines && file.read_until(b'\n', &mut text)? > 0 {
            part.lines += 1;
            // Single lines are too short for the hash to be fast.
            if text.len() >= BUFFER_BYTES {
                hash.update(&text);
                text.clear();
            }
        }
        hash.update(&text);
        Ok::<_, io::Error>(Part {
            bytes: hash.count(),
            blake3: hash.finalize().to_hex().to_string(),
            ..part
        })
    };
    match read() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        found => found.map(Some).map_err(|error| explain("read the lines of a window", &error)),
    }
}

fn summary(parts: &[Part]) -> String {
    let lines: u64 = parts.iter().map(|it| it.lines).sum();
    format!("{} in {}", counted(lines, "line"), counted(parts.len(), "file"))
}
