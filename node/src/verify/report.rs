//! The keys that a verification has found, in a file on its node. They are data, so Raft does not have
//! them. All calls block.

use std::fs::File;
use std::io::Write as _;
use std::path::Path;

use prost::Message as _;
use tidegate_connectors::error::{Error, ErrorKind, Result};
use tidegate_proto::v1::{Difference, ListDifferencesResponse};

use super::spill::failed;

const NAME: &str = "differences";
/// Of one answer.
const PAGE_BYTES: usize = 1 << 20;

pub(super) fn write(folder: &Path, differences: Vec<Difference>) -> Result<()> {
    replace(&folder.join(NAME), &ListDifferencesResponse { differences }.encode_to_vec())
}

/// Some of those after the first `skip`; none only at the end.
pub(crate) fn read(folder: &Path, skip: u64) -> Result<Vec<Difference>> {
    let lost = || Error::new(ErrorKind::Config, "the list of keys is lost; verify again");
    let bytes = std::fs::read(folder.join(NAME)).map_err(|error| lost().because(error))?;
    let all = ListDifferencesResponse::decode(&bytes[..]).map_err(|error| lost().because(error))?;
    let (rest, mut size) =
        (all.differences.into_iter().skip(skip.try_into().unwrap_or(usize::MAX)), 0);
    let fits = |it: &Difference| {
        let before = size;
        size += it.encoded_len();
        before < PAGE_BYTES
    };
    Ok(rest.take_while(fits).collect())
}

/// Leaves the old file or the new one, whenever the machine stops.
pub(super) fn replace(path: &Path, bytes: &[u8]) -> Result<()> {
    let new = path.with_extension("new");
    let mut file = File::create(&new).map_err(failed)?;
    file.write_all(bytes).and_then(|()| file.sync_data()).map_err(failed)?;
    std::fs::rename(new, path).map_err(failed)
}
