//! Finds the rows of keys. A data file never changes, so each has an index of its own, in memory,
//! which is built from its column of keys.

use std::io::Cursor;
use std::ops::Range;
use std::sync::LazyLock;

use arrow::array::AsArray as _;
use bytes::Bytes;
use parquet::arrow::ProjectionMask;
use parquet::arrow::arrow_reader::{ArrowReaderOptions, ParquetRecordBatchReaderBuilder};
use parquet::errors::ParquetError;
use parquet::file::metadata::{ColumnChunkMetaData, RowGroupMetaData};
use parquet::file::reader::{ChunkReader, Length};
use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::columns::KEY_BYTES;
use super::{SYSTEM, damaged};
use crate::error::Result;
use crate::kit::compute;
use crate::sinks::store::Store;

/// The bits of an entry that are its row. The other 96 are a hash of the key: among a billion keys, two
/// have the same with a probability of 1 in 10^11.
const ROW: u128 = u32::MAX as u128;
/// The end of a Parquet file: the length of its metadata, and a magic number.
const FOOTER_BYTES: u64 = 8;

/// Random, so that nobody can make up keys with the same hash.
static SEED: LazyLock<u64> = LazyLock::new(rand::random);

/// The rows of one file, sorted by the hashes of their keys.
#[derive(Debug, Default)]
pub(super) struct FileIndex {
    entries: Vec<u128>,
    pub(super) rows: u64,
}

impl FileIndex {
    /// `keys` are those of all rows, in order; fewer than 2^32.
    pub(super) fn new<'k>(keys: impl Iterator<Item = &'k [u8]>) -> Self {
        let mut index = Self::default();
        index.extend(keys.map(Some));
        index.sorted()
    }

    /// Reads only the column of keys from the store.
    pub(super) async fn read(store: &Store, path: String, size: u64) -> Result<Self> {
        let mut file = Pieces { size, pieces: Vec::new() };
        file.fetch(store, &path, vec![last(FOOTER_BYTES, size)]).await?;
        let length = file.pieces[0].1.first_chunk().map_or(0, |it| u32::from_le_bytes(*it));
        file.fetch(store, &path, vec![last(FOOTER_BYTES + u64::from(length), size)]).await?;
        let ranges = file.ranges_of_keys().map_err(|error| damaged(&path, error))?;
        file.fetch(store, &path, ranges).await?;
        compute(SYSTEM, move || Self::decode(file).map_err(|error| damaged(&path, error))).await
    }

    /// The index of a whole file. CPU-bound.
    pub(super) fn of(path: &str, file: Bytes) -> Result<Self> {
        Self::decode(file).map_err(|error| damaged(path, error))
    }

    /// The rows that no later one has the key of, in order.
    pub(super) fn last_rows(&self) -> Vec<usize> {
        let keys = self.entries.chunk_by(|a, b| a & !ROW == b & !ROW);
        let mut rows: Vec<_> = keys.map(|same| row(same[same.len() - 1]) as usize).collect();
        rows.sort_unstable();
        rows
    }

    /// The rows that have a key of `other`, in no order.
    pub(super) fn matches(&self, other: &Self) -> Vec<u32> {
        let (mut own, mut others, mut found) = (&self.entries[..], &other.entries[..], Vec::new());
        while let (Some(mine), Some(theirs)) = (own.first(), others.first()) {
            let (hash, wanted) = (mine & !ROW, theirs & !ROW);
            if hash == wanted {
                found.push(row(*mine));
                own = &own[1..];
            } else if hash < wanted {
                own = from(own, wanted);
            } else {
                others = from(others, hash);
            }
        }
        found
    }

    pub(super) fn memory_bytes(&self) -> u64 {
        size_of_val(&self.entries[..]) as u64
    }

    /// Rows that other programs have added may have no key.
    fn extend<'k>(&mut self, keys: impl Iterator<Item = Option<&'k [u8]>>) {
        for key in keys {
            let entry =
                key.map(|key| xxh3_128_with_seed(key, *SEED) & !ROW | u128::from(self.rows));
            self.entries.extend(entry);
            self.rows += 1;
        }
    }

    fn sorted(mut self) -> Self {
        self.entries.sort_unstable();
        self.entries.shrink_to_fit();
        self
    }

    fn decode(file: impl ChunkReader + 'static) -> Result<Self, ParquetError> {
        let reader = open(file)?;
        if u32::try_from(reader.metadata().file_metadata().num_rows()).is_err() {
            return Err(ParquetError::General("it has 2^32 rows or more".to_owned()));
        }
        let (mut index, keys) =
            (Self::default(), ProjectionMask::columns(reader.parquet_schema(), [KEY_BYTES]));
        for rows in reader.with_projection(keys).build()? {
            let rows = rows?;
            match rows.columns().first().and_then(|keys| keys.as_binary_opt::<i32>()) {
                Some(keys) => index.extend(keys.iter()),
                None => index.rows += rows.num_rows() as u64,
            }
        }
        Ok(index.sorted())
    }
}

fn row(entry: u128) -> u32 {
    u32::try_from(entry & ROW).unwrap_or(u32::MAX)
}

/// The entries from `least` on; the first is below it. Costs the logarithm of what is skipped.
fn from(entries: &[u128], least: u128) -> &[u128] {
    let mut step = 1;
    while entries.get(step).is_some_and(|entry| *entry < least) {
        step *= 2;
    }
    let near = &entries[step / 2..step.min(entries.len())];
    &entries[step / 2 + near.partition_point(|entry| *entry < least)..]
}

fn last(bytes: u64, size: u64) -> Range<u64> {
    size.saturating_sub(bytes)..size
}

fn open<T: ChunkReader + 'static>(
    file: T,
) -> Result<ParquetRecordBatchReaderBuilder<T>, ParquetError> {
    let options = ArrowReaderOptions::new().with_skip_arrow_metadata(true);
    ParquetRecordBatchReaderBuilder::try_new_with_options(file, options)
}

/// The parts of a file that were fetched, with their offsets.
#[derive(Clone, Debug)]
struct Pieces {
    size: u64,
    pieces: Vec<(u64, Bytes)>,
}

impl Pieces {
    async fn fetch(&mut self, store: &Store, path: &str, ranges: Vec<Range<u64>>) -> Result<()> {
        let found =
            store.get_ranges(path, &ranges).await?.ok_or_else(|| damaged(path, "it is missing"))?;
        self.pieces.extend(ranges.iter().map(|range| range.start).zip(found));
        Ok(())
    }

    fn ranges_of_keys(&self) -> Result<Vec<Range<u64>>, ParquetError> {
        let reader = open(self.clone())?;
        let columns = reader.metadata().row_groups().iter().flat_map(RowGroupMetaData::columns);
        let keys = columns.filter(|column| column.column_path().parts() == [KEY_BYTES]);
        Ok(keys
            .map(ColumnChunkMetaData::byte_range)
            .map(|(start, length)| start..start + length)
            .collect())
    }

    /// From `start` to the end of its piece.
    fn rest(&self, start: u64) -> Result<Bytes, ParquetError> {
        let found = self.pieces.iter().find_map(|(offset, bytes)| {
            let within = usize::try_from(start.checked_sub(*offset)?).ok()?;
            (within < bytes.len()).then(|| bytes.slice(within..))
        });
        found.ok_or_else(|| ParquetError::EOF("an offset is outside of its column".to_owned()))
    }
}

impl Length for Pieces {
    fn len(&self) -> u64 {
        self.size
    }
}

impl ChunkReader for Pieces {
    type T = Cursor<Bytes>;

    fn get_read(&self, start: u64) -> Result<Self::T, ParquetError> {
        self.rest(start).map(Cursor::new)
    }

    fn get_bytes(&self, start: u64, length: usize) -> Result<Bytes, ParquetError> {
        self.rest(start)?.get_bytes(0, length)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn index(keys: &[[u8; 1]]) -> FileIndex {
        FileIndex::new(keys.iter().map(|key| &key[..]))
    }

    proptest! {
        #[test]
        fn it_finds_what_a_search_of_all_keys_finds(file: Vec<[u8; 1]>, wanted: Vec<[u8; 1]>) {
            let mut found = index(&file).matches(&index(&wanted));
            found.sort_unstable();
            let rows = (0..).zip(&file).filter(|(_, key)| wanted.contains(key)).map(|(row, _)| row);
            prop_assert_eq!(found, rows.collect::<Vec<u32>>());
            let last = (0..file.len()).filter(|row| !file[row + 1..].contains(&file[*row]));
            prop_assert_eq!(index(&file).last_rows(), last.collect::<Vec<_>>());
        }
    }
}
