//! P4: Delta tables, compared with a bare Parquet writer and with the `deltalake` package.
//!
//! Ours starts from encoded batches, and ends when files, journal and log are synced to disk. The bare
//! writer has its record batches ready, read from our files, and writes them to memory. `deltalake`
//! merges the same rows, from memory, into a table of its own with the same columns.

mod commits;

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use arrow::array::RecordBatch;
use parquet::arrow::ArrowWriter;
use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;
use parquet::basic::{Compression, ZstdLevel};
use parquet::file::properties::{EnabledStatistics, WriterProperties};
use tidegate_connectors::delivery::Delivery;
use tidegate_connectors::sinks::{self, Sink, SinkShard, SinkSpec};
use tidegate_proto::Epoch;
use tidegate_tests::lake::python;

use crate::bench::{Bench, Better, Goal, Outcome, float, require, timed};
use crate::machine::pinned;
use crate::workload::{self, Small, Workload};

/// This goal and the next are those of the lake, with 15 % more time.
const CHANGES: Goal =
    goal("P4.changes", "delta `changes`, 1 KB documents, to a bare ArrowWriter; one core", 0.74);
const CURRENT: Goal = goal(
    "P4.current",
    "delta `current`, updates of 10 % of 10 million keys, to a bare ArrowWriter",
    0.52,
);
const MERGE: Goal = goal("P4.merge", "the same to a merge by the `deltalake` package", 1.0);
const CORE: u32 = 1;
const CHANGED_ROWS: u64 = 300_000;
const KEYS: u64 = 10_000_000;
const UPDATES: u64 = KEYS / 10;
/// After this, the files of the first load have so many dead rows that they are rewritten.
const MERGE_ROUNDS_MAX: usize = 2;

const fn goal(id: &'static str, what: &'static str, goal: f64) -> Goal {
    Goal { id, what, goal, better: Better::Higher, unit: "rows/s" }
}

pub(crate) async fn run(bench: &mut Bench) -> Outcome<()> {
    changes(bench).await?;
    current(bench).await?;
    commits::run(bench).await
}

fn settings(folder: &Path, shape: &str) -> Outcome<toml::Table> {
    Ok(toml::from_str(&format!("path = {folder:?}\nshape = '{shape}'"))?)
}

async fn open(folder: &Path, shape: &str) -> Outcome<Box<dyn Sink>> {
    let [export, shard, sink] = ["bench", "0", "delta"].map(str::to_owned);
    let spec = SinkSpec { name: sink.clone(), kind: sink.clone(), table: settings(folder, shape)? };
    let shard = SinkShard { export, uid: String::new(), shard, sink, epoch: Epoch(1) };
    Ok(sinks::open(&sinks::parse(&spec)?, &shard).await?.sink)
}

async fn changes(bench: &mut Bench) -> Outcome<()> {
    let workload = Arc::new(Workload::make(1024, CHANGED_ROWS).await?);
    let (mut ours, mut theirs) = (Vec::new(), Vec::new());
    for round in 0..bench.rounds {
        let (folder, workload) = (bench.folder()?, Arc::clone(&workload));
        let table = folder.join("bench/orders");
        let write = async move || timed(workload.deliver(open(&folder, "changes").await?)).await;
        ours.push(float(CHANGED_ROWS) / pinned(CORE, write).await?.0);
        let files = data_files(&table, |_| true)?;
        theirs.push(pinned(CORE, async move || bare(&files, CHANGED_ROWS).await).await?);
        bench.round(&CHANGES, round, ours[round], theirs[round]);
        std::fs::remove_dir_all(table)?;
    }
    bench.line(&CHANGES, &ours, &theirs, "")
}

/// Both sides may use all cores.
async fn current(bench: &mut Bench) -> Outcome<()> {
    let (folder, other) = (bench.folder()?, bench.folder()?);
    let (table, mut small) = (folder.join("bench/small"), Small::new(100, KEYS));
    let mut delivery = workload::delivery(open(&folder, "current").await?);
    let loaded = write(&mut delivery, &mut small, KEYS).await?;
    require(
        deltalake("load", &other, &data_files(&table, |_| true)?)? == float(KEYS),
        "all keys are there",
    )?;
    let (mut ours, mut writer, mut merged) = (Vec::new(), Vec::new(), Vec::new());
    for round in 0..bench.rounds.min(MERGE_ROUNDS_MAX) {
        let before = small.written;
        ours.push(float(UPDATES) / write(&mut delivery, &mut small, UPDATES).await?);
        let files = data_files(&table, |sequence| sequence > before)?;
        writer.push(bare(&files, UPDATES).await?);
        merged.push(float(UPDATES) / deltalake("merge", &other, &files)?);
        bench.round(&MERGE, round, ours[round], merged[round]);
    }
    let sum = small.sum();
    for table in [&table, &other] {
        require(
            deltalake("sum", table, &[])? == sum,
            "each key has one row, with its last document",
        )?;
    }
    bench.line(
        &CURRENT,
        &ours,
        &writer,
        &format!("100 B documents; loading took {loaded:.0} s"),
    )?;
    bench.line(&MERGE, &ours, &merged, "")
}

/// The seconds that so many further changes take.
async fn write(delivery: &mut Delivery, small: &mut Small, changes: u64) -> Outcome<f64> {
    let frames = small.next(changes, |_, _| ())?;
    Ok(timed(workload::feed(delivery, &frames)).await?.0)
}

/// Rows per second, with the properties that the sink sets.
async fn bare(files: &[PathBuf], rows: u64) -> Outcome<f64> {
    let mut properties = WriterProperties::builder()
        .set_compression(Compression::ZSTD(ZstdLevel::default()))
        .set_statistics_enabled(EnabledStatistics::Chunk)
        .set_dictionary_page_size_limit(64 << 10);
    for name in ["_key", "_key_bytes", "_sequence", "_document"] {
        properties = properties.set_column_dictionary_enabled(name.into(), false);
    }
    for name in ["_key_bytes", "_document"] {
        properties = properties.set_column_statistics_enabled(name.into(), EnabledStatistics::None);
    }
    let (properties, mut seconds, mut written) = (properties.build(), 0.0, 0);
    for path in files {
        let reader = ParquetRecordBatchReaderBuilder::try_new(File::open(path)?)?.build()?;
        let batches = reader.collect::<Result<Vec<RecordBatch>, _>>()?;
        let encode = async {
            let mut writer =
                ArrowWriter::try_new(Vec::new(), batches[0].schema(), Some(properties.clone()))?;
            batches.iter().try_for_each(|batch| writer.write(batch))?;
            Ok(writer.into_inner()?.len())
        };
        let (took, bytes) = timed(encode).await?;
        require(
            (float(bytes) / float(path.metadata()?.len()) - 1.0).abs() < 0.02,
            "both files are as large",
        )?;
        seconds += took;
        written += batches.iter().map(RecordBatch::num_rows).sum::<usize>();
    }
    require(written as u64 == rows, "the files have every row once")?;
    Ok(float(rows) / seconds)
}

/// Those that units with these last sequences have written; without the results of merges.
fn data_files(table: &Path, wanted: impl Fn(u64) -> bool) -> Outcome<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(table)? {
        let path = entry?.path();
        files.extend(sequence_of(&path).filter(|it| *it > 0 && wanted(*it)).map(|_| path));
    }
    Ok(files)
}

/// Of a data file; 0 for the result of a merge.
fn sequence_of(path: &Path) -> Option<u64> {
    path.file_name()?.to_str()?.strip_prefix("part-")?.split('-').nth(1)?.parse().ok()
}

/// Runs a command of `readers/merge.py`.
fn deltalake(command: &str, table: &Path, files: &[PathBuf]) -> Outcome<f64> {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/readers/merge.py");
    let output = Command::new(python()).args([script, command]).arg(table).args(files).output()?;
    require(output.status.success(), &String::from_utf8_lossy(&output.stderr))?;
    Ok(String::from_utf8(output.stdout)?.trim().parse()?)
}
