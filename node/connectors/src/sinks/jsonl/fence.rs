//! The fence: an owner writes its positions in a folder of its own, which the next owner removes.
//!
//! A position counts once it is renamed out of that folder. So an owner that was suspended at any
//! point is fenced, and nobody has to wait for it, as would be the case with a lock.

use std::fs::{self, File};
use std::io::{self, ErrorKind as Io, Write as _};
use std::path::{Path, PathBuf};

use super::files::explain;
use crate::error::{Error, ErrorKind, Result};

/// The file that is being written in an owner's folder.
const DRAFT: &str = "new.json";
/// How often to retry the removal of a folder that is in use.
const TRIES_MAX: u32 = 16;

/// The folder in which an owner writes files before it moves them into place.
#[derive(Debug)]
pub(super) struct OwnerFolder(PathBuf);

impl OwnerFolder {
    /// Creates a folder, then removes those of owners with epochs up to `upto`. If two owners do this
    /// at once, at least one finds the other's folder. `Fenced` if a newer owner has one.
    pub(super) fn create(folder: &Path, stem: &str, epoch: u64, upto: u64) -> Result<Self> {
        let doing = |error: io::Error| explain("create the owner's folder", &error);
        let start = format!("{stem}.desk-");
        let own = Self(folder.join(format!("{start}{epoch}-{:016x}", rand::random::<u64>())));
        fs::create_dir(&own.0).map_err(doing)?;
        for entry in fs::read_dir(folder).map_err(doing)? {
            let other = Self(entry.map_err(doing)?.path());
            let Some(found) = other.epoch(&start).filter(|_| other.0 != own.0) else { continue };
            if found > upto {
                own.remove()?;
                return Err(fenced(found, epoch));
            }
            other.remove()?;
        }
        Ok(own)
    }

    /// Replaces the file `path` by `bytes`. The content is durable afterwards, the name is not.
    /// Returns false if this folder was removed; the file is then unchanged.
    pub(super) fn put(&self, bytes: &[u8], path: &Path) -> io::Result<bool> {
        let draft = self.0.join(DRAFT);
        let put = File::create(&draft).and_then(|mut file| {
            file.write_all(bytes)?;
            file.sync_all()?;
            fs::rename(&draft, path)
        });
        match put {
            Err(error) if error.kind() == Io::NotFound => Ok(false),
            put => put.map(|()| true),
        }
    }

    /// Removes the folder. From then on its owner can neither write in it nor move a file out of it,
    /// whatever it was about to do.
    pub(super) fn remove(&self) -> Result<()> {
        let doing = |error: io::Error| explain("fence earlier owners", &error);
        for _ in 0..TRIES_MAX {
            allow_missing(fs::remove_file(self.0.join(DRAFT))).map_err(doing)?;
            match allow_missing(fs::remove_dir(&self.0)) {
                Err(error) if error.kind() == Io::DirectoryNotEmpty => {}
                removed => return removed.map_err(doing),
            }
        }
        let what = "another owner keeps writing to the jsonl sink";
        Err(Error::new(ErrorKind::Unavailable, what))
    }

    /// The owner's epoch, if this is an owner's folder.
    fn epoch(&self, start: &str) -> Option<u64> {
        let rest = self.0.file_name()?.to_str()?.strip_prefix(start)?;
        rest.split_once('-')?.0.parse().ok()
    }
}

/// Treats a missing file as removed.
pub(super) fn allow_missing(removed: io::Result<()>) -> io::Result<()> {
    match removed {
        Err(error) if error.kind() == Io::NotFound => Ok(()),
        removed => removed,
    }
}

/// The error for an owner that a newer one has replaced.
pub(super) fn fenced(found: u64, own: u64) -> Error {
    let what = format!("the jsonl files are at epoch {found}, this owner has {own}");
    Error::new(ErrorKind::Fenced, what)
}
