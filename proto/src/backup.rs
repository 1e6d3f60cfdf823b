//! The file with a backup of checkpoints.
//!
//! ```text
//!   "tidegate checkpoints\n"  format (1)  blake3 of the rest (32)  `Backup` (protobuf)
//! ```

use prost::Message as _;

use crate::v1::Backup;

const HEAD: &[u8] = b"tidegate checkpoints\n";
const FORMAT: u8 = 1;
const FOREIGN: &str = "it is no backup of checkpoints; `tidegate checkpoint backup` writes one";
const NEWER: &str = "it was written by a newer version; restore it with that one";
const DAMAGED: &str = "it is damaged or cut short; use another copy, or an older backup";

impl Backup {
    /// The content of its file.
    #[must_use]
    pub fn to_file(&self) -> Vec<u8> {
        let body = self.encode_to_vec();
        [HEAD, &[FORMAT], blake3::hash(&body).as_bytes(), &body].concat()
    }

    /// Reads what [`Backup::to_file`] has returned.
    ///
    /// # Errors
    ///
    /// What is wrong and what to do, if any byte differs from that.
    pub fn from_file(file: &[u8]) -> Result<Self, &'static str> {
        let rest = file.strip_prefix(HEAD).ok_or(FOREIGN)?;
        let (format, rest) = rest.split_first().ok_or(DAMAGED)?;
        if *format != FORMAT {
            return Err(NEWER);
        }
        let whole = rest.split_first_chunk().filter(|(hash, body)| blake3::hash(body) == **hash);
        whole.and_then(|(_, body)| Self::decode(body).ok()).ok_or(DAMAGED)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_is_changed_or_cut_anywhere_is_refused() {
        let backup = Backup { cluster_id: "c".to_owned(), taken_ms: 7, ..Backup::default() };
        let file = backup.to_file();
        assert_eq!(Backup::from_file(&file), Ok(backup));
        for at in 0..file.len() {
            let mut changed = file.clone();
            changed[at] ^= 2;
            assert!(Backup::from_file(&changed).is_err(), "byte {at}");
            assert!(Backup::from_file(&file[..at]).is_err(), "{at} bytes");
        }
    }
}
