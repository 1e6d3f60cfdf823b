//! Records in any number, sorted by their ids in little memory: a file of sorted runs, merged when read.
//!
//! ```text
//!   record: length u32 | checksum u32 | protobuf
//! ```
//!
//! A damaged record would look like a row that the source lacks, and be deleted by a repair: hence the
//! checksum. All calls block.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashSet};
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read, Write as _};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tidegate_connectors::error::{Error, ErrorKind, Result};
use xxhash_rust::xxh3::xxh3_64;

use super::entry::{Entry, Record};

/// The size of a run, and what is read of each at a time.
const RUN_BYTES: usize = 4 << 20;
const READ_BYTES: usize = 16 << 10;
/// Of what is sent to another node at a time.
const PART_BYTES: usize = 1 << 20;
const HEAD_BYTES: usize = 8;

#[derive(Debug)]
pub(super) struct Spill {
    file: Arc<File>,
    /// Where each run ends.
    ends: Vec<u64>,
    /// The records of the next run, and where each is in that buffer.
    buffer: Vec<u8>,
    index: Vec<(u128, Range<usize>)>,
}

/// The bytes of another node's spill, in a file without a name.
pub(super) struct Copied {
    folder: PathBuf,
    file: Option<File>,
}

/// The records of a spill, by their ids; those with the same id in the order in which they were pushed.
pub(super) struct Sorted<R> {
    runs: Vec<(BufReader<Part>, R)>,
    /// The id of each run's next record.
    next: BinaryHeap<Reverse<(u128, usize)>>,
    bytes: Vec<u8>,
}

/// What is left of a run.
struct Part(Arc<File>, Range<u64>);

impl Spill {
    /// Continues after the runs with these `ends`, which [`Spill::save`] has returned; none for a new one.
    pub(super) fn open(path: &Path, ends: Vec<u64>) -> Result<Self> {
        if ends.is_empty() {
            // A task that was dropped may still write to the old one.
            drop(std::fs::remove_file(path));
        }
        let file = File::options().read(true).write(true).create(true).truncate(false).open(path);
        Ok(Self::of(file.map_err(failed)?, ends))
    }

    /// An empty one on the disk of `folder`, which is gone once it is dropped.
    pub(super) fn unnamed(folder: &Path) -> Result<Self> {
        Copied::new(folder.to_owned()).into_spill(Vec::new())
    }

    fn of(file: File, ends: Vec<u64>) -> Self {
        Self { file: Arc::new(file), ends, buffer: Vec::new(), index: Vec::new() }
    }

    /// A new one on the disk of `folder`, with only the entries that have these ids.
    pub(super) fn narrowed(&mut self, ids: &HashSet<u128>, folder: &Path) -> Result<Self> {
        let (mut all, mut same, mut few) =
            (self.sorted::<Entry>()?, vec![], Self::unnamed(folder)?);
        while let Some(id) = all.peek() {
            all.take(id, &mut same)?;
            same.iter().filter(|_| ids.contains(&id)).try_for_each(|it| few.push(it))?;
        }
        few.end_run().map(|()| few)
    }

    /// Where its runs end. Does not block.
    pub(super) fn ends(&self) -> &[u64] {
        &self.ends
    }

    /// Its runs, cut into what [`Spill::part`] reads for [`Copied::append`]. Does not block.
    pub(super) fn parts(&self) -> impl Iterator<Item = Range<u64>> + use<> {
        let end = self.ends.last().copied().unwrap_or(0);
        (0..end).step_by(PART_BYTES).map(move |start| start..end.min(start + PART_BYTES as u64))
    }

    pub(super) fn part(&self, range: Range<u64>) -> Result<Vec<u8>> {
        let mut bytes = Vec::with_capacity(PART_BYTES);
        Part(Arc::clone(&self.file), range).read_to_end(&mut bytes).map_err(damaged)?;
        Ok(bytes)
    }

    pub(super) fn push(&mut self, record: &impl Record) -> Result<()> {
        let start = self.buffer.len();
        self.buffer.extend([0; HEAD_BYTES]);
        record.encode_raw(&mut self.buffer);
        let head = head(&self.buffer[start + HEAD_BYTES..]);
        self.buffer[start..start + HEAD_BYTES].copy_from_slice(&head);
        self.index.push((record.id(), start..self.buffer.len()));
        if self.buffer.len() >= RUN_BYTES { self.end_run() } else { Ok(()) }
    }

    /// Makes all records durable, and returns what [`Spill::open`] needs to continue here.
    pub(super) fn save(&mut self) -> Result<Vec<u64>> {
        self.end_run()?;
        self.file.sync_data().map_err(failed).map(|()| self.ends.clone())
    }

    pub(super) fn sorted<R: Record>(&mut self) -> Result<Sorted<R>> {
        self.end_run()?;
        let mut sorted = Sorted { runs: Vec::new(), next: BinaryHeap::new(), bytes: Vec::new() };
        for (start, end) in [&0].into_iter().chain(&self.ends).zip(&self.ends) {
            let part = Part(Arc::clone(&self.file), *start..*end);
            sorted.runs.push((BufReader::with_capacity(READ_BYTES, part), R::default()));
            sorted.refill(sorted.runs.len() - 1)?;
        }
        Ok(sorted)
    }

    fn end_run(&mut self) -> Result<()> {
        let (buffer, mut index) =
            (std::mem::take(&mut self.buffer), std::mem::take(&mut self.index));
        if index.is_empty() {
            return Ok(());
        }
        index.sort_unstable_by_key(|(id, at)| (*id, at.start));
        let mut run = Vec::with_capacity(buffer.len());
        index.into_iter().for_each(|(_, at)| run.extend_from_slice(&buffer[at]));
        let start = self.ends.last().copied().unwrap_or(0);
        self.file.write_all_at(&run, start).map_err(failed)?;
        self.ends.push(start + run.len() as u64);
        Ok(())
    }
}

impl Copied {
    /// On the disk of `folder`. Does not block.
    pub(super) fn new(folder: PathBuf) -> Self {
        Self { folder, file: None }
    }

    pub(super) fn append(&mut self, part: &[u8]) -> Result<()> {
        let file = self.take_file()?;
        self.file.insert(file).write_all(part).map_err(failed)
    }

    /// `ends` are those of the original. Bytes that are missing or altered are found when it is read.
    pub(super) fn into_spill(mut self, ends: Vec<u64>) -> Result<Spill> {
        Ok(Spill::of(self.take_file()?, ends))
    }

    fn take_file(&mut self) -> Result<File> {
        self.file.take().map_or_else(|| tempfile::tempfile_in(&self.folder).map_err(failed), Ok)
    }
}

impl<R: Record> Sorted<R> {
    /// The id of the next record.
    pub(super) fn peek(&self) -> Option<u128> {
        self.next.peek().map(|Reverse((id, _))| *id)
    }

    /// Replaces `records` by those that are next and have this id.
    pub(super) fn take(&mut self, id: u128, records: &mut Vec<R>) -> Result<()> {
        records.clear();
        while self.peek() == Some(id)
            && let Some(Reverse((_, run))) = self.next.pop()
        {
            records.push(std::mem::take(&mut self.runs[run].1));
            self.refill(run)?;
        }
        Ok(())
    }

    fn refill(&mut self, run: usize) -> Result<()> {
        let ((reader, record), mut found) = (&mut self.runs[run], [0; HEAD_BYTES]);
        if reader.fill_buf().map_err(damaged)?.is_empty() {
            return Ok(());
        }
        reader.read_exact(&mut found).map_err(damaged)?;
        let length = u32::from_le_bytes([found[0], found[1], found[2], found[3]]);
        self.bytes.clear();
        reader.take(length.into()).read_to_end(&mut self.bytes).map_err(damaged)?;
        if head(&self.bytes) != found {
            return Err(damaged("a checksum is wrong"));
        }
        *record = R::decode(&self.bytes[..]).map_err(damaged)?;
        self.next.push(Reverse((record.id(), run)));
        Ok(())
    }
}

impl Read for Part {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let Self(file, left) = self;
        let length = out.len().min(usize::try_from(left.end - left.start).unwrap_or(usize::MAX));
        file.read_exact_at(&mut out[..length], left.start)?;
        left.start += length as u64;
        Ok(length)
    }
}

fn head(record: &[u8]) -> [u8; HEAD_BYTES] {
    (xxh3_64(record) << 32 | record.len() as u64).to_le_bytes()
}

pub(super) fn failed(error: io::Error) -> Error {
    Error::new(ErrorKind::Config, "use the folder `verify` of the node").because(error)
}

/// `Gone`, so that the verification starts over.
fn damaged(why: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Error {
    Error::new(ErrorKind::Gone, "a file of the verification is damaged").because(why)
}

#[cfg(test)]
mod tests {
    use tidegate_connectors::sinks::{Content, FoundRow};

    use super::super::entry::PageStart;
    use super::*;

    fn push(spill: &mut Spill, rows: Range<u64>) {
        for rows in rows {
            let (number, cursor) = (rows * 7919 % 1000, vec![1; 1000].into());
            spill.push(&PageStart { number, rows, cursor, ..PageStart::default() }).unwrap();
        }
    }

    fn read(spill: &mut Spill) -> Result<Vec<(u64, u64)>> {
        let (mut sorted, mut same, mut all) = (spill.sorted::<PageStart>()?, vec![], vec![]);
        while let Some(id) = sorted.peek() {
            sorted.take(id, &mut same)?;
            all.extend(same.iter().map(|it| (it.number, it.rows)));
        }
        Ok(all)
    }

    #[test]
    fn continues_where_it_was_saved_and_sorts_all_runs() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("spill");
        let mut first = Spill::open(&path, Vec::new()).unwrap();
        push(&mut first, 0..10_000);
        let saved = first.save().unwrap();
        assert_eq!(saved.len(), 3);
        push(&mut first, 50_000..60_000);

        let mut second = Spill::open(&path, saved).unwrap();
        push(&mut second, 10_000..12_000);
        let mut expected: Vec<_> = (0..12_000).map(|rows| (rows * 7919 % 1000, rows)).collect();
        expected.sort_unstable();
        assert_eq!(read(&mut second).unwrap(), expected);
    }

    #[test]
    fn a_copy_has_the_same_records_and_no_name() {
        let folder = tempfile::tempdir().unwrap();
        let mut spill = Spill::unnamed(folder.path()).unwrap();
        push(&mut spill, 0..5000);
        let (ends, mut copy) = (spill.save().unwrap(), Copied::new(folder.path().to_owned()));
        for range in spill.parts() {
            copy.append(&spill.part(range).unwrap()).unwrap();
        }
        let records = read(&mut copy.into_spill(ends).unwrap()).unwrap();
        assert_eq!((records.len(), &records), (5000, &read(&mut spill).unwrap()));
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0);
    }

    #[test]
    fn a_narrowed_one_has_all_entries_of_its_ids() {
        let folder = tempfile::tempdir().unwrap();
        let entry = |id| Entry::new(&FoundRow::with_id(id, "orders", &[1; 1000], Content::Absent));
        let mut all = Spill::unnamed(folder.path()).unwrap();
        (0..10_000).try_for_each(|at| all.push(&entry(at % 5000))).unwrap();
        let mut few = all.narrowed(&[7, 4999, 6000].into(), folder.path()).unwrap();
        assert_eq!(few.ends().len(), 1);
        let (mut sorted, mut same) = (few.sorted::<Entry>().unwrap(), Vec::new());
        for id in [7, 4999] {
            sorted.take(id, &mut same).unwrap();
            assert_eq!(same, [entry(id), entry(id)]);
        }
        assert_eq!(sorted.peek(), None);
    }

    #[test]
    fn damage_is_an_error_and_not_fewer_records() {
        let folder = tempfile::tempdir().unwrap();
        let mut spill = Spill::open(&folder.path().join("spill"), Vec::new()).unwrap();
        push(&mut spill, 0..100);
        spill.save().unwrap();
        spill.file.write_all_at(&[0], 50_500).unwrap();
        assert_eq!(read(&mut spill).unwrap_err().kind(), ErrorKind::Gone);
        spill.file.set_len(0).unwrap();
        assert_eq!(read(&mut spill).unwrap_err().kind(), ErrorKind::Gone);
    }
}
