//! Overwrites the lines of erased changes where they are, with lines of the same length. So no offset
//! changes, and a writer may append meanwhile.
//!
//! ```text
//!   EXPORT.erasures/RANDOM.planned   written first; the next call completes it
//!   EXPORT.erasures/RANDOM.json      the same file afterwards
//! ```
//!
//! For each part of a window that it touches, that file has the hash before and after.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Read as _, Seek as _, SeekFrom, Write as _};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::fence::allow_missing;
use super::files::explain;
use super::read_back::Line;
use super::windows::{JsonlPublisher, Part};
use super::{SYSTEM, position};
use crate::error::Result;
use crate::kit::{blocking, path_part};
use crate::sinks::digest::Members;
use crate::sinks::erasing::ERASED;
use crate::sinks::{Erasing, SinkShard};

const PLANNED: &str = "planned";
const DONE: &str = "json";

#[derive(Debug, Default, Deserialize, Serialize)]
struct Plan {
    /// By file and offset.
    lines: BTreeMap<String, BTreeMap<u64, Blank>>,
    parts: Vec<Amendment>,
}

/// What takes the place of a line.
#[derive(Debug, Deserialize, Serialize)]
struct Blank {
    sequence: u64,
    /// With its end.
    bytes: usize,
}

#[derive(Debug, Deserialize, Serialize)]
struct Amendment {
    before: String,
    after: String,
    lines: u64,
}

/// `path` is the sink's folder.
pub(super) async fn run(path: &str, of: &SinkShard, erasing: Erasing) -> Result<()> {
    let (folder, shard) = (PathBuf::from(path), of.clone());
    let plan = blocking(SYSTEM, move || {
        complete(&folder, &shard.export)
            .and_then(|()| Plan::find(&folder, &shard, &erasing))
            .map_err(failed)
    });
    let mut plan = plan.await?;
    if plan.lines.is_empty() {
        return Ok(());
    }
    let parts =
        JsonlPublisher::open(path, of)?.parts(|part| plan.lines_in(part).next().is_some()).await?;
    let (folder, export) = (PathBuf::from(path), of.export.clone());
    blocking(SYSTEM, move || {
        plan.parts = parts
            .iter()
            .map(|it| plan.amend(&folder, it))
            .collect::<io::Result<_>>()
            .map_err(failed)?;
        plan.store(&records(&folder, &export))
            .and_then(|()| complete(&folder, &export))
            .map_err(failed)
    })
    .await
}

/// How many lines erasures have changed, if they have turned a part with the hash `published` into one with
/// the hash `found`. Blocks.
pub(super) fn between(
    folder: &Path,
    export: &str,
    published: &str,
    found: &str,
) -> Result<Option<u64>> {
    let mut amendments = Vec::new();
    for path in listed(&records(folder, export), &[PLANNED, DONE]).map_err(failed)? {
        amendments.extend(Plan::load(&path).map_err(failed)?.parts);
    }
    let (mut hash, mut lines) = (found.to_owned(), 0);
    while hash != published {
        let Some(at) = amendments.iter().position(|it| it.after == hash) else { return Ok(None) };
        let last = amendments.swap_remove(at);
        (hash, lines) = (last.before, lines + last.lines);
    }
    Ok(Some(lines))
}

impl Plan {
    /// Also searches the files of owners that were fenced.
    fn find(folder: &Path, of: &SinkShard, erasing: &Erasing) -> io::Result<Self> {
        let stem = |name: &String| position::stem(&SinkShard { shard: name.clone(), ..of.clone() });
        let stems = Vec::from_iter(erasing.shards.iter().map(|(name, index)| (stem(name), *index)));
        let mut plan = Self::default();
        for path in listed(folder, &["jsonl"])? {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            let owner = stems.iter().find(|(stem, _)| position::parse_name(stem, &name).is_some());
            let Some((_, shard)) = owner else { continue };
            let lines = search(&path, *shard, erasing)?;
            plan.lines.extend((!lines.is_empty()).then(|| (name.to_string(), lines)));
        }
        Ok(plan)
    }

    fn lines_in(&self, part: &Part) -> impl Iterator<Item = (&u64, &Blank)> {
        self.lines
            .get(&part.file)
            .into_iter()
            .flat_map(|it| it.range(part.offset..part.offset + part.bytes))
    }

    fn amend(&self, folder: &Path, part: &Part) -> io::Result<Amendment> {
        let (mut before, mut after) = (blake3::Hasher::new(), blake3::Hasher::new());
        let blanks = BTreeMap::from_iter(self.lines_in(part));
        each_line(
            &folder.join(&part.file),
            part.offset..part.offset + part.bytes,
            |offset, text| {
                before.update(text);
                after.update(blanks.get(&offset).map(|it| it.text()).as_deref().unwrap_or(text));
            },
        )?;
        let [before, after] = [before, after].map(|it| it.finalize().to_hex().to_string());
        Ok(Amendment { before, after, lines: blanks.len() as u64 })
    }

    fn store(&self, records: &Path) -> io::Result<()> {
        fs::create_dir_all(records)?;
        let draft = records.join(format!("{:016x}.new", rand::random::<u64>()));
        let mut file = File::create(&draft)?;
        file.write_all(&serde_json::to_vec(self)?).and_then(|()| file.sync_all())?;
        fs::rename(&draft, draft.with_extension(PLANNED))?;
        records.ancestors().take(2).try_for_each(|folder| File::open(folder)?.sync_all())
    }

    fn load(path: &Path) -> io::Result<Self> {
        Ok(serde_json::from_slice(&fs::read(path)?)?)
    }

    fn apply(&self, folder: &Path) -> io::Result<()> {
        for (name, lines) in &self.lines {
            let name = Path::new(name).file_name().unwrap_or_default();
            // A reader of the files may have removed it.
            allow_missing(File::options().write(true).open(folder.join(name)).and_then(|file| {
                lines
                    .iter()
                    .try_for_each(|(offset, blank)| file.write_all_at(&blank.text(), *offset))?;
                file.sync_data()
            }))?;
        }
        Ok(())
    }
}

impl Blank {
    /// No line of a change is as short as this is without its spaces.
    fn text(&self) -> Vec<u8> {
        let mut text =
            format!(r#"{{"sequence":{},"operation":"{ERASED}"}}"#, self.sequence).into_bytes();
        text.resize(self.bytes.saturating_sub(1), b' ');
        text.push(b'\n');
        text
    }
}

/// The erased lines of a file, by their offsets.
fn search(path: &Path, shard: u32, erasing: &Erasing) -> io::Result<BTreeMap<u64, Blank>> {
    let mut lines = BTreeMap::new();
    each_line(path, 0..u64::MAX, |offset, text| {
        if let Some(Line::Change { collection, key, sequence, .. }) =
            Members::of(text).and_then(Line::of)
            && collection == erasing.collection
            && (erasing.is_erased)(key.as_bytes(), Some((shard, sequence)))
        {
            lines.insert(offset, Blank { sequence, bytes: text.len() });
        }
    })?;
    Ok(lines)
}

/// Carries out all plans that are not known to be done.
fn complete(folder: &Path, export: &str) -> io::Result<()> {
    listed(&records(folder, export), &[PLANNED])?.iter().try_for_each(|path| {
        Plan::load(path)?.apply(folder)?;
        fs::rename(path, path.with_extension(DONE))
    })
}

fn records(folder: &Path, export: &str) -> PathBuf {
    folder.join(format!("{}.erasures", path_part(export)))
}

/// The files with one of these extensions; none if the folder is missing.
fn listed(folder: &Path, extensions: &[&str]) -> io::Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    allow_missing(
        fs::read_dir(folder)
            .and_then(|mut all| all.try_for_each(|it| it.map(|it| paths.push(it.path())))),
    )?;
    paths.retain(|path| path.extension().is_some_and(|it| extensions.iter().any(|one| it == *one)));
    Ok(paths)
}

/// Calls `each` with the offset and the text of each line in `range`.
fn each_line(path: &Path, range: Range<u64>, mut each: impl FnMut(u64, &[u8])) -> io::Result<()> {
    let mut file = File::open(path)?;
    file.seek(SeekFrom::Start(range.start))?;
    let (mut file, mut offset, mut text) =
        (BufReader::new(file.take(range.end - range.start)), range.start, Vec::new());
    while file.read_until(b'\n', &mut text)? > 0 {
        each(offset, &text);
        offset += text.len() as u64;
        text.clear();
    }
    Ok(())
}

#[expect(clippy::needless_pass_by_value, reason = "for `map_err`")]
fn failed(error: io::Error) -> crate::error::Error {
    explain("erase lines", &error)
}
