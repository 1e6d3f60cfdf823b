//! Deletion vectors: the numbers of a data file's rows that no longer count.

use roaring::RoaringTreemap;
use uuid::Uuid;

use super::damaged;
use super::log::Vector;
use super::names::Paths;
use crate::error::{Error, ErrorKind, Result};
use crate::sinks::store::Store;

/// The first byte of a file of vectors, and the first four of a vector.
const FILE_VERSION: u8 = 1;
const MAGIC: [u8; 4] = 1_681_511_377_u32.to_le_bytes();
/// Storage types: in a file that is named by a UUID, or in the log.
const IN_FILE: &str = "u";
const INLINE: &str = "i";
/// Characters of a UUID in Z85.
const UUID_CHARACTERS: usize = 20;
const Z85: &[u8; 85] =
    b"0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ.-:+=^!/*?&<>()[]{}@%$#";

/// The vectors of one commit.
#[derive(Debug)]
pub(super) struct VectorFile {
    id: Uuid,
    bytes: Vec<u8>,
}

impl VectorFile {
    pub(super) fn new() -> Self {
        Self { id: Uuid::new_v4(), bytes: vec![FILE_VERSION] }
    }

    pub(super) fn push(&mut self, rows: &RoaringTreemap) -> Result<Vector> {
        let mut data = MAGIC.to_vec();
        rows.serialize_into(&mut data).expect("writing to a Vec cannot fail");
        // Readers take both for signed numbers.
        let small = |bytes: usize| {
            let why = "the deletion vectors of one commit exceed 2 GiB; lower `batch-bytes`";
            i32::try_from(bytes)
                .map(i32::unsigned_abs)
                .map_err(|_| Error::new(ErrorKind::Config, why))
        };
        let (offset, size) = (small(self.bytes.len())?, small(data.len())?);
        self.bytes.extend(
            [&size.to_be_bytes()[..], &data, &crc32fast::hash(&data).to_be_bytes()].concat(),
        );
        Ok(Vector {
            storage_type: IN_FILE.to_owned(),
            path_or_inline_dv: encode_z85(self.id.as_bytes()),
            offset: Some(offset),
            size_in_bytes: size,
            cardinality: rows.len(),
        })
    }

    /// Writes nothing if it has no vector.
    pub(super) async fn store(self, store: &Store, paths: &Paths) -> Result<()> {
        if self.bytes == [FILE_VERSION] {
            return Ok(());
        }
        store.put(&format!("{}/{}", paths.folder, name(self.id)), self.bytes.into()).await
    }
}

/// The path of its file within the table; `None` if it has none there.
pub(super) fn file_of(vector: &Vector) -> Option<String> {
    let text = Some(&vector.path_or_inline_dv).filter(|_| vector.storage_type == IN_FILE)?;
    let (folder, id) = text.split_at_checked(text.len().checked_sub(UUID_CHARACTERS)?)?;
    let name = name(Uuid::from_slice(&decode_z85(id)?).ok()?);
    Some(if folder.is_empty() { name } else { format!("{folder}/{name}") })
}

pub(super) async fn read(store: &Store, paths: &Paths, vector: &Vector) -> Result<RoaringTreemap> {
    if vector.storage_type == INLINE {
        let rows = decode_z85(&vector.path_or_inline_dv).and_then(|data| decode(&data, vector));
        return rows.ok_or_else(|| damaged(&paths.log, "a deletion vector does not decode"));
    }
    let elsewhere = || damaged(&paths.log, "a deletion vector is not within the table");
    let path = format!("{}/{}", paths.folder, file_of(vector).ok_or_else(elsewhere)?);
    // Between its size and its checksum.
    let start = u64::from(vector.offset.unwrap_or(1)) + 4;
    let range = start..start + u64::from(vector.size_in_bytes) + 4;
    let found = store.get_ranges(&path, std::slice::from_ref(&range)).await?;
    let bytes = found.and_then(|mut it| it.pop()).ok_or_else(|| damaged(&path, "it is missing"))?;
    let data =
        bytes.split_last_chunk().filter(|(data, sum)| crc32fast::hash(data).to_be_bytes() == **sum);
    data.and_then(|(data, _)| decode(data, vector))
        .ok_or_else(|| damaged(&path, "its checksum is wrong"))
}

fn decode(data: &[u8], vector: &Vector) -> Option<RoaringTreemap> {
    let rows = RoaringTreemap::deserialize_from(data.strip_prefix(&MAGIC)?).ok()?;
    (rows.len() == vector.cardinality).then_some(rows)
}

fn name(id: Uuid) -> String {
    format!("deletion_vector_{id}.bin")
}

/// Five characters for each four bytes.
fn encode_z85(bytes: &[u8]) -> String {
    let numbers = bytes.as_chunks().0.iter().map(|four| u32::from_be_bytes(*four));
    let digits =
        numbers.flat_map(|number| [4, 3, 2, 1, 0].map(|power| number / 85_u32.pow(power) % 85));
    digits.map(|digit| char::from(Z85[digit as usize])).collect()
}

fn decode_z85(text: &str) -> Option<Vec<u8>> {
    let number = |five: &[u8]| {
        five.iter().try_fold(0_u32, |sum, character| {
            let digit = Z85.iter().position(|it| it == character)?;
            sum.checked_mul(85)?.checked_add(digit.try_into().ok()?)
        })
    };
    let numbers = text.as_bytes().chunks(5).map(number).collect::<Option<Vec<_>>>()?;
    text.len().is_multiple_of(5).then(|| numbers.into_iter().flat_map(u32::to_be_bytes).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The examples are those of the specifications of Z85 and of Delta.
    #[test]
    fn a_file_is_named_as_the_protocol_says() {
        let hello = [0x86, 0x4F, 0xD2, 0x6F, 0xB5, 0x59, 0xF7, 0x5B];
        assert_eq!(encode_z85(&hello), "HelloWorld");
        let pushed = VectorFile::new().push(&RoaringTreemap::from([3, 4])).unwrap();
        let vector = Vector { path_or_inline_dv: "ab^-aqEH.-t@S}K{vb[*k^".to_owned(), ..pushed };
        let path = "ab/deletion_vector_d2c639aa-8816-431a-aaf6-d3fe2512ff61.bin";
        assert_eq!(file_of(&vector).as_deref(), Some(path));
    }
}
