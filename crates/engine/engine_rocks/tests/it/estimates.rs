//! Sizes and key counts of compressible data, wherever it is stored.

use std::ops::Range;
use std::path::Path;

use engine_rocks::{Config, RocksEngine};
use engine_traits::{
    Cf, Compression, EngineIterator as _, IterOptions, Iterable as _, KvEngine as _,
    WriteBatch as _, WriteOptions,
};
use online_config::ReadableSize;

use crate::fixture::Directories;

const ROW_BYTES: usize = 8000;

/// Returns a row that does not compress on its own. All rows are equal.
fn row() -> Vec<u8> {
    let words = (0..ROW_BYTES / 4).map(|number| crc32c::crc32c(&number.pow(3).to_be_bytes()));
    words.flat_map(u32::to_be_bytes).collect()
}

fn write_file(engine: &RocksEngine, path: &Path, rows: Range<u32>) {
    let row = row();
    let mut writer = engine
        .create_file(Cf::Default, path, Compression::Zstd(0))
        .unwrap();
    for number in rows {
        writer.put(&number.to_be_bytes(), &row).unwrap();
    }
    writer.finish().unwrap();
}

fn write_rows(engine: &RocksEngine, rows: Range<u32>) {
    let row = row();
    let mut batch = engine.write_batch();
    for number in rows {
        batch.put(Cf::Default, &number.to_be_bytes(), &row);
    }
    engine.write(batch, &WriteOptions::default()).unwrap();
}

#[track_caller]
fn assert_estimates_within_a_tenth(engine: &RocksEngine, rows: Range<u32>) {
    let start = rows.start.to_be_bytes();
    let end = rows.end.to_be_bytes();
    let bytes = engine
        .approximate_data_size(Cf::Default, &start, &end)
        .unwrap();
    let keys = engine.approximate_keys(Cf::Default, &start, &end).unwrap();

    let count = rows.len() as u64;
    for estimate in [keys, bytes / ROW_BYTES as u64] {
        assert!(
            estimate.abs_diff(count) <= count / 10,
            "{rows:?}: {keys} keys, {bytes} bytes"
        );
    }
}

#[test]
fn estimates_count_uncompressed_data_after_ingest_restart_and_compaction() {
    // RocksDB compresses only below the base level, which a small database needs to be small.
    let mut config = Config::default();
    config.defaultcf.max_bytes_for_level_base = ReadableSize::mb(1);
    let directories = Directories::new();
    let path = directories.fresh();
    let engine = RocksEngine::open(&path, &config).unwrap();

    let file = directories.fresh();
    write_file(&engine, &file, 0..2000);
    engine.ingest(Cf::Default, &[file]).unwrap();
    write_rows(&engine, 2000..3000);
    assert_estimates_within_a_tenth(&engine, 0..1990);
    assert_estimates_within_a_tenth(&engine, 500..1000);

    drop(engine);
    let engine = RocksEngine::open(&path, &config).unwrap();
    assert_estimates_within_a_tenth(&engine, 1500..2500);

    engine.compact_range(Cf::Default, None, None).unwrap();
    let on_disk = engine.approximate_size(Cf::Default, b"", b"\xff").unwrap();
    assert!(on_disk < 2000 * ROW_BYTES as u64, "{on_disk} bytes");
    assert_estimates_within_a_tenth(&engine, 0..3000);
    assert_estimates_within_a_tenth(&engine, 500..1000);
}

#[test]
fn backup_file_compresses_across_large_rows() {
    let directories = Directories::new();
    let engine = RocksEngine::open(directories.fresh(), &Config::default()).unwrap();
    let file = directories.fresh();

    write_file(&engine, &file, 0..400);

    let bytes = file.metadata().unwrap().len();
    assert!(bytes < 400 * ROW_BYTES as u64 / 4, "{bytes} bytes");
}

/// TiKV estimates the size of a region from a table property, also in the SSTs of our snapshots.
#[test]
fn manual_says_whether_snapshot_files_have_the_range_index_of_tikv() {
    const DIFFERENCES: &str = include_str!("../../../../../docs/reference/differences.md");
    const PROPERTY: &str = "tikv.range_index";

    let directories = Directories::new();
    let engine = RocksEngine::open(directories.fresh(), &Config::default()).unwrap();
    write_rows(&engine, 0..10);

    let file = directories.fresh();
    let mut entries = engine.iter(Cf::Default, IterOptions::default()).unwrap();
    entries.seek_to_first().unwrap();
    engine
        .write_file(Cf::Default, &file, &mut entries, u64::MAX)
        .unwrap();

    let bytes = std::fs::read(file).unwrap();
    let mut windows = bytes.windows(PROPERTY.len());
    let is_written = windows.any(|window| window == PROPERTY.as_bytes());

    let is_listed_as_missing = DIFFERENCES.contains(&format!("\"{PROPERTY}\" | not written"));
    assert_eq!(is_listed_as_missing, !is_written);
}

#[test]
fn ingest_leaves_the_index_and_the_filter_out_of_the_block_cache() {
    let directories = Directories::new();
    let engine = RocksEngine::open(directories.fresh(), &Config::default()).unwrap();
    let file = directories.fresh();
    write_file(&engine, &file, 0..2000);

    let bytes_before = engine.stats().block_cache_bytes;
    engine.ingest(Cf::Default, &[file]).unwrap();

    assert_eq!(engine.stats().block_cache_bytes, bytes_before);
}
