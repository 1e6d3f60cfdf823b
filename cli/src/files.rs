//! Writing files that must never be found half written.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use crate::failure::{Failure, Result};

/// Gives the file this content in one step, also if the machine stops. It keeps its permissions; a new one is
/// for its owner only. Follows a link.
pub(crate) fn replace(path: &Path, content: &[u8]) -> Result<()> {
    let target = path.canonicalize().or_else(|_| std::path::absolute(path));
    target
        .and_then(|it| write(&it, content))
        .map_err(|error| Failure::failed(format!("cannot write {}: {error}", path.display())))
}

fn write(path: &Path, content: &[u8]) -> io::Result<()> {
    let known = fs::metadata(path).ok();
    if known.as_ref().is_some_and(|it| !it.is_file()) {
        return Err(io::Error::other("it is no regular file"));
    }
    let draft = path.with_added_extension(format!("{}.new", std::process::id()));
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(&draft)?;
    let written = known.map_or(Ok(()), |it| file.set_permissions(it.permissions()));
    let written = written.and_then(|()| file.write_all(content)).and_then(|()| file.sync_all());
    written
        .and_then(|()| fs::rename(&draft, path))
        .inspect_err(|_| drop(fs::remove_file(&draft)))?;
    path.parent().map_or(Ok(()), |folder| File::open(folder)?.sync_all())
}
