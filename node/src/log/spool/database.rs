//! Settings of the spool's database.

use rocksdb::{BlockBasedOptions, BottommostLevelCompaction, Cache, CompactOptions, DB, Options};
use tidegate_raft_store::Stop;

/// Bloom filter bits per key: about one lookup of a missing key in a hundred reads the disk.
const KEY_FILTER_BITS: f64 = 10.0;
/// Write buffers in memory, including those that are being flushed.
const WRITE_BUFFERS: u8 = 3;

/// Write buffers and block cache share `memory_bytes`.
pub(super) fn settings(stop: Stop, memory_bytes: u64) -> Options {
    let half = memory_bytes / 2;
    let mut options = Options::default();
    options.create_if_missing(true);
    // Batches are written once and read in order. Large ones go to blob files, so that
    // compaction need not rewrite them.
    options.set_enable_blob_files(true);
    options.set_min_blob_size(16 << 10);
    options.set_enable_blob_gc(true);
    options.set_blob_file_size(64 << 20);
    options.set_write_buffer_size(size(half) / usize::from(WRITE_BUFFERS));
    options.set_max_write_buffer_number(i32::from(WRITE_BUFFERS));
    options.set_max_total_wal_size(256 << 20);
    options.set_bytes_per_sync(1 << 20);
    options.set_wal_bytes_per_sync(1 << 20);
    options.set_max_background_jobs(2);
    options.set_max_open_files(512);
    options.set_keep_log_file_num(2);
    options.set_paranoid_checks(true);
    let mut blocks = BlockBasedOptions::default();
    // Finds most keys that an index lacks without a read.
    blocks.set_bloom_filter(KEY_FILTER_BITS, false);
    blocks.set_block_cache(&Cache::new_lru_cache(size(half)));
    options.set_block_based_table_factory(&blocks);
    // A torn tail was never synced, so it was never stable.
    options.set_wal_recovery_mode(stop.into());
    options
}

/// Rewrites all files, so that none has anything that was deleted before. Blocks for long.
pub(super) fn compact(db: &DB) -> Result<(), rocksdb::Error> {
    const REWRITTEN_BLOBS: &str = "blob_garbage_collection_age_cutoff";
    db.flush()?;
    db.set_options(&[(REWRITTEN_BLOBS, "1.0")])?;
    let mut options = CompactOptions::default();
    options.set_exclusive_manual_compaction(false);
    options.set_bottommost_level_compaction(BottommostLevelCompaction::Force);
    db.compact_range_opt(None::<&[u8]>, None::<&[u8]>, &options);
    // RocksDB's default.
    db.set_options(&[(REWRITTEN_BLOBS, "0.25")])?;
    // A compaction does not return its error, but the next flush does.
    db.flush()
}

fn size(bytes: u64) -> usize {
    usize::try_from(bytes).unwrap_or(usize::MAX)
}
