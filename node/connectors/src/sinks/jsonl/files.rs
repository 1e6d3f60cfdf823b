//! The files of one shard, and the position that says how much of them is valid.
//!
//! ```text
//!   EXPORT-SHARD-OPENING-FROM.jsonl   lines; FROM is the first line's sequence
//!   EXPORT-SHARD.position.json        the newest file, and its valid length
//!   EXPORT-SHARD.desk-EPOCH-RANDOM/   where an owner writes its next position
//! ```
//!
//! An owner syncs its lines, then puts the position that covers them through its [`OwnerFolder`].
//!
//! Each opening has a unique number, never less than its epoch, and only appends to files with that
//! number. Whatever an owner writes after it was fenced is therefore beyond the end that its
//! successor found. The owner removes it itself; if it dies first, the next opening does.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use prost::Message as _;
use tidegate_proto::Sequence;
use tidegate_proto::v1::Progress;

use super::Lines;
use super::fence::{OwnerFolder, allow_missing, fenced};
use super::position::{self, End, Position, stem};
use crate::error::{Error, ErrorKind, Result};
use crate::kit::explain_io;
use crate::sinks::{Committed, SinkShard};

/// A shard's files, open for appending.
#[derive(Debug)]
pub(super) struct Files {
    folder: PathBuf,
    /// `EXPORT-SHARD`.
    stem: String,
    own_folder: OwnerFolder,
    rotate_bytes: u64,
    position: Position,
}

impl Files {
    /// Fences earlier owners, and removes everything that no position covers.
    pub(super) fn open(folder: PathBuf, shard: &SinkShard, rotate_bytes: u64) -> Result<Self> {
        fs::create_dir_all(&folder).map_err(|error| explain("create the folder", &error))?;
        let stem = stem(shard);
        let epoch = shard.epoch.0;
        let ours = Position::read(&folder, &stem)?.is_of(shard)?;
        let own_folder =
            OwnerFolder::create(&folder, &stem, epoch, if ours { epoch } else { u64::MAX })?;
        let position = Position { epoch, uid: shard.uid.clone(), ..Position::default() };
        let mut files = Self { folder, stem, own_folder, rotate_bytes, position };
        let found = files.read_position()?;
        if let Err(error) = found.admits(shard) {
            files.own_folder.remove()?;
            return Err(error);
        }
        let taken = found.end();
        let opening = epoch.max(taken.opening + 1);
        let before = found.taken.clone();
        let uid = shard.uid.clone();
        files.write_position(Position { uid, epoch, opening, taken: taken.clone(), ..found })?;
        files.remove_after(&before)?;
        files.remove_after(&taken)?;
        files.trim(&taken.file, taken.bytes)?;
        // A reader of the files may have removed the previous one.
        if before.file != taken.file && files.folder.join(&before.file).exists() {
            files.trim(&before.file, before.bytes)?;
        }
        Ok(files)
    }

    /// What the files contain.
    pub(super) fn committed(&self) -> Result<Option<Committed>> {
        if self.position.sequence == 0 {
            return Ok(None);
        }
        let progress = Progress::decode(&self.position.progress[..]).map_err(|error| {
            Error::new(ErrorKind::Corrupt, "decode the progress in a jsonl position file")
                .because(error)
        })?;
        let (sequence, records) = (Sequence(self.position.sequence), self.position.records);
        Ok(Some(Committed { sequence, progress, records }))
    }

    /// Appends lines and advances the position, all or nothing. A repeat changes nothing.
    pub(super) fn append(&mut self, lines: &Lines) -> Result<()> {
        if self.read_position()? != self.position {
            return Err(self.replaced());
        }
        match self.position.sequence {
            at if at == lines.upto => Ok(()),
            at if at == lines.before => self.add(lines),
            _ => Err(self.replaced()),
        }
    }

    fn add(&mut self, lines: &Lines) -> Result<()> {
        let mut next = self.position.clone();
        let (mut path, before) = (None, next.bytes);
        if !lines.text.is_empty() {
            path = Some(self.add_text(&mut next, lines)?);
        }
        next.sequence = lines.upto;
        next.records = lines.records;
        next.progress.clone_from(&lines.progress);
        let is_new = next.file != self.position.file;
        let written = self.write_position(next);
        let lost_ownership =
            |error: &Error| matches!(error.kind(), ErrorKind::Fenced | ErrorKind::Unknown);
        if let Some(path) = path.filter(|_| written.as_ref().is_err_and(lost_ownership)) {
            let undone = match is_new {
                true => allow_missing(fs::remove_file(&path)),
                false => {
                    OpenOptions::new().write(true).open(&path).and_then(|it| it.set_len(before))
                }
            };
            undone.map_err(|error| explain("remove uncommitted lines", &error))?;
        }
        written
    }

    /// Writes the text after the valid lines, and returns the path of the file.
    fn add_text(&self, next: &mut Position, lines: &Lines) -> Result<PathBuf> {
        let own = format!("{}-{}-", self.stem, next.opening);
        if next.bytes >= self.rotate_bytes || !next.file.starts_with(&own) {
            next.file = format!("{own}{}.jsonl", lines.first);
            next.bytes = 0;
        }
        let path = self.folder.join(&next.file);
        if next.bytes == 0 {
            File::create(&path).map_err(|error| explain("create a file", &error))?;
        }
        // An earlier attempt may have left invalid lines.
        self.trim(&next.file, next.bytes)?;
        append_text(&path, &lines.text)
            .and_then(|()| sync_folder(&self.folder))
            .map_err(|error| explain("append lines", &error))?;
        next.bytes += lines.text.len() as u64;
        Ok(path)
    }

    /// Why this owner cannot continue.
    fn replaced(&self) -> Error {
        let own = self.position.epoch;
        match self.read_position() {
            Ok(found) if found.epoch > own => fenced(found.epoch, own),
            _ => {
                let what =
                    "the jsonl files have changed since this owner wrote them; reopen the sink";
                Error::new(ErrorKind::Unknown, what)
            }
        }
    }

    fn read_position(&self) -> Result<Position> {
        Position::read(&self.folder, &self.stem)
    }

    fn write_position(&mut self, position: Position) -> Result<()> {
        let bytes = serde_json::to_vec(&position).map_err(|error| {
            Error::new(ErrorKind::Corrupt, "encode a jsonl position").because(error)
        })?;
        let doing = |error: io::Error| explain("replace the position", &error);
        if !self.own_folder.put(&bytes, &position::path(&self.folder, &self.stem)).map_err(doing)? {
            return Err(self.replaced());
        }
        sync_folder(&self.folder).map_err(doing)?;
        self.position = position;
        Ok(())
    }

    /// Removes files that start after `end`, of its opening and earlier ones: no position covers
    /// them.
    fn remove_after(&self, end: &End) -> Result<()> {
        let doing = |error: io::Error| explain("remove uncommitted files", &error);
        for entry in fs::read_dir(&self.folder).map_err(doing)? {
            let name = entry.map_err(doing)?.file_name();
            let parsed = name.to_str().and_then(|name| position::parse_name(&self.stem, name));
            if parsed.is_some_and(|(opening, from)| opening <= end.opening && from > end.sequence) {
                allow_missing(fs::remove_file(self.folder.join(&name))).map_err(doing)?;
            }
        }
        Ok(())
    }

    /// Truncates a file to the `bytes` that a position covers.
    fn trim(&self, name: &str, bytes: u64) -> Result<()> {
        if name.is_empty() {
            return Ok(());
        }
        let doing = |error: io::Error| explain("truncate uncommitted lines", &error);
        let file = OpenOptions::new().write(true).open(self.folder.join(name)).map_err(doing)?;
        let found = file.metadata().map_err(doing)?.len();
        if found < bytes {
            let what = "a jsonl file is shorter than its position says; restore it";
            return Err(Error::new(ErrorKind::Corrupt, what));
        }
        if found > bytes {
            file.set_len(bytes).and_then(|()| file.sync_all()).map_err(doing)?;
        }
        Ok(())
    }
}

/// Checks that the shard's files, if any, belong to its export.
pub(super) fn admits(folder: &Path, shard: &SinkShard) -> Result<()> {
    Position::read(folder, &stem(shard))?.is_of(shard).map(drop)
}

fn append_text(path: &Path, lines: &[u8]) -> io::Result<()> {
    let mut file = OpenOptions::new().append(true).open(path)?;
    file.write_all(lines)?;
    file.sync_all()
}

fn sync_folder(folder: &Path) -> io::Result<()> {
    File::open(folder)?.sync_all()
}

pub(super) fn explain(doing: &str, error: &io::Error) -> Error {
    let (kind, advice) = explain_io(error.kind());
    let what = format!("{doing} for the jsonl sink{advice}");
    Error::new(kind, what).because(error.to_string())
}

#[cfg(test)]
mod tests {
    use tidegate_proto::Epoch;

    use super::*;

    fn open(folder: &Path, epoch: u64) -> Files {
        let [export, uid, shard, sink] = ["e", "c/1", "s", "out"].map(str::to_owned);
        let shard = SinkShard { export, uid, shard, sink, epoch: Epoch(epoch) };
        Files::open(folder.to_owned(), &shard, 20).unwrap()
    }

    fn unit(before: u64, upto: u64) -> Lines {
        let text: String = (before + 1..=upto).map(|at| format!("{at}\n")).collect();
        let (text, first, records) = (text.into_bytes(), before + 1, upto);
        Lines { text, first, before, upto, records, progress: Vec::new() }
    }

    /// The text of all files, in the order of their first sequences.
    fn lines(folder: &Path) -> String {
        let entries = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
        let mut files: Vec<_> =
            entries.filter(|it| it.extension().is_some_and(|end| end == "jsonl")).collect();
        let from = |path: &PathBuf| -> u64 {
            path.file_stem().unwrap().to_str().unwrap().rsplit('-').next().unwrap().parse().unwrap()
        };
        files.sort_by_key(from);
        files.iter().map(|path| fs::read_to_string(path).unwrap()).collect()
    }

    #[test]
    fn an_owner_fenced_between_its_check_and_its_rename_leaves_no_lines() {
        for (full, epoch, kind) in [
            (false, 2, ErrorKind::Fenced),
            (true, 2, ErrorKind::Fenced),
            (false, 1, ErrorKind::Unknown),
        ] {
            let folder = tempfile::tempdir().unwrap();
            let mut old = open(folder.path(), 1);
            let upto = if full { 12 } else { 2 };
            old.append(&unit(0, upto)).unwrap();
            let mut new = open(folder.path(), epoch);
            new.append(&unit(upto, upto + 1)).unwrap();
            // It had checked the position before that, as if it had been suspended since.
            let refused = old.add(&unit(upto, upto + 5)).unwrap_err();
            assert_eq!(refused.kind(), kind, "{refused}");
            new.append(&unit(upto + 1, upto + 2)).unwrap();
            let wanted: String = (1..=upto + 2).map(|at| format!("{at}\n")).collect();
            assert_eq!(lines(folder.path()), wanted);
        }
    }

    #[test]
    fn lines_left_by_a_dead_owner_are_removed_by_the_next_opening() {
        let folder = tempfile::tempdir().unwrap();
        open(folder.path(), 1).append(&unit(0, 2)).unwrap();
        let mut new = open(folder.path(), 2);
        new.append(&unit(2, 4)).unwrap();
        append_text(&folder.path().join("e-s-1-1.jsonl"), b"3\n").unwrap();
        fs::write(folder.path().join("e-s-1-3.jsonl"), "3\n4\n").unwrap();
        drop(open(folder.path(), 3));
        assert_eq!(lines(folder.path()), "1\n2\n3\n4\n");
    }

    #[test]
    fn an_older_owner_is_refused_and_leaves_no_folder() {
        let folder = tempfile::tempdir().unwrap();
        let new = open(folder.path(), 5);
        let refused = OwnerFolder::create(folder.path(), "e-s", 4, 4).unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::Fenced, "{refused}");
        let names = fs::read_dir(folder.path()).unwrap().map(|it| it.unwrap().file_name());
        let folders = names.filter(|name| name.to_string_lossy().contains(".desk-")).count();
        assert_eq!(folders, 1, "{new:?}");
    }
}
