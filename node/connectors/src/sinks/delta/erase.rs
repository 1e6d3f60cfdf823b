//! Rewrites the files with rows of erased keys. The old ones go with the vacuum, as all that are removed.
//!
//! In a history, such a row keeps its place and nothing else. So the table is still only appended to, and
//! programs that follow it get no row again.

use std::collections::HashMap;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray as _, BooleanArray, RecordBatch, StringArray};
use arrow::compute::kernels::zip::zip;
use arrow::compute::nullif;
use arrow::datatypes::{Field, Int64Type};
use bytes::Bytes;
use roaring::RoaringTreemap;

use super::columns::KEY_BYTES;
use super::config::{DeltaConfig, Shape};
use super::file::{self, FileWriter, NewFile, OldFile, unwritten};
use super::log::{self, Add, Log, Tombstones};
use super::names::{self, Paths};
use super::{SYSTEM, compact, damaged, vacuum, vectors};
use crate::error::Result;
use crate::kit::{clock, compute};
use crate::sinks::erasing::ERASED;
use crate::sinks::publisher::counted;
use crate::sinks::store::Store;
use crate::sinks::{Erasing, Remains};

/// The columns that say which change a row is.
const IDENTITY: [&str; 3] = [KEY_BYTES, "_shard", "_sequence"];

struct Eraser<'a> {
    store: &'a Store,
    paths: Paths,
    shape: Shape,
    erasing: Arc<Erasing>,
    /// The one that writers commit to.
    log: Log,
}

/// Searches all files in the table's folder, also those that no version has any more.
pub(super) async fn run(
    config: &DeltaConfig,
    store: &Store,
    export: &str,
    erasing: Erasing,
) -> Result<Option<Remains>> {
    let (paths, now_ms) = (Paths::new(export, &names::table(&erasing.collection)), clock::now_ms());
    vacuum::run(store, &paths, config.expiry_ms(now_ms)).await?;
    let (mut log, mut removed) = (read(store, paths.clone()).await?, HashMap::new());
    note_removals(&log, &paths, &mut removed)?;
    if log::is_published(store, &paths.pending()).await? {
        log = read(store, paths.pending()).await?;
        note_removals(&log, &paths, &mut removed)?;
    }
    let listed = vacuum::data_files(store, &paths).await?;
    let mut eraser = Eraser { store, paths, shape: config.shape, erasing: Arc::new(erasing), log };
    let (mut files, mut last_ms, mut is_stuck) = (0_u64, 0, false);
    for (name, _) in listed.iter().filter(|(name, _)| name.ends_with(".parquet")) {
        let path = format!("{}/{name}", eraser.paths.folder);
        let Some(is_removed) = eraser.erase_in(&path).await? else { continue };
        (files, is_stuck) = (files + 1, is_stuck || !is_removed);
        last_ms = last_ms.max(removed.get(&path).copied().unwrap_or_else(clock::now_ms));
    }
    let files = (files > 0).then(|| counted(files, "file"));
    Ok(files.map(|files| match is_stuck {
        true => Remains {
            why: format!("they are in {files}, of which not all are rewritten yet"),
            until_ms: 0,
        },
        false => Remains {
            why: format!(
                "they are in {files} of older versions, which go after the sink's `retention-hours`"
            ),
            until_ms: last_ms + (now_ms - config.expiry_ms(now_ms)),
        },
    }))
}

async fn read(store: &Store, paths: Paths) -> Result<Log> {
    let mut log = Log::new(store.clone(), paths, Tombstones::Kept);
    log.refresh().await.map(|()| log)
}

/// Notes by its path when each file was last removed.
fn note_removals(log: &Log, paths: &Paths, removed: &mut HashMap<String, i64>) -> Result<()> {
    let state = log.state()?;
    for file in state.removed_since(0).into_iter().filter(|it| !state.files.contains_key(&it.path))
    {
        let known = removed.entry(paths.file(&file.path)).or_default();
        *known = file.deletion_timestamp.unwrap_or(0).max(*known);
    }
    Ok(())
}

impl Eraser<'_> {
    /// `None` if the file has no such row; else whether the table is without that file now.
    async fn erase_in(&mut self, path: &str) -> Result<Option<bool>> {
        let Some(bytes) = self.store.get(path).await? else { return Ok(None) };
        let mut old = OldFile { path: path.to_owned(), bytes, dead: RoaringTreemap::new() };
        let erasing = Arc::clone(&self.erasing);
        let rows;
        (old, rows) =
            compute(SYSTEM, move || search(&old, &erasing).map(|rows| (old, rows))).await?;
        if rows.is_empty() {
            return Ok(None);
        }
        self.log.refresh().await?;
        let live =
            self.log.state()?.files.values().find(|it| self.paths.file(&it.path) == path).cloned();
        let Some(live) = live else { return Ok(Some(true)) };
        if let Some(vector) = &live.deletion_vector {
            old.dead = vectors::read(self.store, &self.paths, vector).await?;
        }
        // With one row per key, only a delete removes a row.
        if self.shape == Shape::Current && !rows.is_subset(&old.dead) {
            return Ok(Some(false));
        }
        self.replace(live, old).await.map(Some)
    }

    async fn replace(&mut self, live: Arc<Add>, old: OldFile) -> Result<bool> {
        let erasing = Arc::clone(&self.erasing);
        let new = compute(SYSTEM, move || blanked(&old, &erasing)).await?;
        let name = names::file(names::DATA, names::tag_of(&live.path), 0);
        self.store.put(&self.paths.file(&name), Bytes::clone(&new.bytes)).await?;
        compact::commit(&mut self.log, &[live], &new.stored_as(name)).await
    }
}

/// The numbers of the erased rows. CPU-bound.
fn search(file: &OldFile, erasing: &Erasing) -> Result<RoaringTreemap> {
    let (mut found, mut first) = (RoaringTreemap::new(), 0);
    for rows in file::columns(file, IDENTITY)? {
        let rows = rows?;
        found.extend(erased(&rows, erasing).values().set_indices().map(|row| first + row as u64));
        first += rows.num_rows() as u64;
    }
    Ok(found)
}

/// For each row, whether it is erased.
fn erased(rows: &RecordBatch, erasing: &Erasing) -> BooleanArray {
    let [keys, shards, sequences] = IDENTITY.map(|name| rows.column_by_name(name));
    let keys = keys.and_then(|it| it.as_binary_opt::<i32>());
    let shards = shards.and_then(|it| it.as_string_opt::<i32>());
    let sequences = sequences.and_then(|it| it.as_primitive_opt::<Int64Type>());
    let change = |row| {
        Some((*erasing.shards.get(shards?.value(row))?, sequences?.value(row).cast_unsigned()))
    };
    let is_erased =
        |row| keys.is_some_and(|keys| (erasing.is_erased)(keys.value(row), change(row)));
    Vec::from_iter((0..rows.num_rows()).map(is_erased)).into()
}

/// The live rows of `file`, with nothing but the place of those that are erased. CPU-bound.
fn blanked(file: &OldFile, erasing: &Erasing) -> Result<NewFile> {
    let reader = file::open(file).map_err(|error| damaged(&file.path, error))?;
    let fields = Vec::from_iter(
        reader.schema().fields().iter().map(|it| Field::clone(it).with_nullable(true)),
    );
    let mut new = FileWriter::new(fields.clone())?;
    for rows in reader.build().map_err(|error| damaged(&file.path, error))? {
        let rows = rows.map_err(|error| damaged(&file.path, error))?;
        let erased = erased(&rows, erasing);
        let blank = |(field, column): (&Field, &ArrayRef)| match field.name().as_str() {
            "_shard" | "_sequence" => Ok(Arc::clone(column)),
            "_operation" => zip(&erased, &StringArray::new_scalar(ERASED), column),
            _ => nullif(column, &erased),
        };
        new.write(
            fields
                .iter()
                .zip(rows.columns())
                .map(blank)
                .collect::<Result<_, _>>()
                .map_err(unwritten)?,
        )?;
    }
    new.finish()
}
