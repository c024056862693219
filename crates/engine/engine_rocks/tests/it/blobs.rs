//! Large values lie in blob files, and count for sizes, freed space and corruption.

use std::fs;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use data_files::DataFiles;
use engine_rocks::{Config, RocksEngine};
use engine_traits::{
    BlobGc, Cf, CompactionFilter, EngineIterator as _, Error, IterOptions, Iterable as _,
    KvEngine as _, Peekable as _, ReadOptions, SpaceNeed, Verdict, WriteBatch as _, WriteOptions,
    conformance,
};
use runtime::Clock;

use crate::corrupt_sst::delete_corrupt_files;
use crate::corruption::flip;
use crate::fixture::{Directories, files, open_replicated, open_with_blobs, tiny};

/// Long enough to distinguish a hang from a slow machine.
const TIMEOUT: Duration = Duration::from_secs(300);

const MIN_BLOB_BYTES: u64 = 32 << 10;
const VALUE_BYTES: u64 = 64 << 10;

fn open(path: &Path) -> RocksEngine {
    open_with_blobs(
        path,
        &Config::default(),
        MIN_BLOB_BYTES,
        &DataFiles::plain(),
    )
    .unwrap()
}

fn key(row: u32) -> [u8; 4] {
    row.to_be_bytes()
}

/// Returns a value that does not compress, and that no other row has.
fn large_value(row: u32) -> Vec<u8> {
    let word = |index: u64| crc32c::crc32c_append(row, &index.pow(3).to_be_bytes());

    let words = (0..VALUE_BYTES / 4).map(word);
    words.flat_map(u32::to_be_bytes).collect()
}

fn flush_rows(engine: &RocksEngine, rows: Range<u32>, value: impl Fn(u32) -> Vec<u8>) {
    let mut batch = engine.write_batch();
    for row in rows {
        batch.put(Cf::Default, &key(row), &value(row));
    }

    engine.write(batch, &WriteOptions::default()).unwrap();
    engine.flush(&Cf::ALL).unwrap();
}

fn delete_rows(engine: &RocksEngine, rows: Range<u32>) {
    let mut batch = engine.write_batch();
    batch.delete_range(Cf::Default, &key(rows.start), &key(rows.end));

    engine.write(batch, &WriteOptions::default()).unwrap();
}

fn compact(engine: &RocksEngine) {
    engine.compact_range(Cf::Default, None, None).unwrap();
}

fn live_file_bytes(engine: &RocksEngine) -> u64 {
    let stats = engine.stats();
    let default_cf = stats.cfs.iter().find(|stats| stats.cf == Cf::Default);

    default_cf.unwrap().live_file_bytes
}

fn assert_has_rows(engine: &RocksEngine, rows: Range<u32>) {
    for row in rows {
        let value = engine.get(Cf::Default, &key(row)).unwrap();
        assert!(value == Some(large_value(row)), "row {row}");
    }
}

#[track_caller]
fn assert_near(actual: u64, expected: u64) {
    assert!(
        actual.abs_diff(expected) <= expected / 10,
        "{actual} for {expected}"
    );
}

/// Lets the GC run until it stops by itself.
fn collect_garbage(engine: &RocksEngine) {
    let clock = Clock::system();
    let deadline = clock.now() + TIMEOUT;

    while engine.adjust_blob_gc(SpaceNeed::Normal).unwrap() == BlobGc::Running {
        assert!(clock.now() < deadline, "the GC does not end");
        std::thread::yield_now();
    }
}

#[test]
fn conforms_with_every_value_in_a_blob_file() {
    let directories = Directories::new();
    let open = || open_with_blobs(&directories.fresh(), &tiny(), 1, &DataFiles::plain());

    conformance::run_reads_and_writes(|| open().unwrap(), 10);
}

#[test]
fn compactions_leave_blob_files_alone_and_an_engine_without_blobs_reads_them() {
    let directories = Directories::new();
    let path = directories.fresh();
    let engine = open(&path);
    flush_rows(&engine, 0..50, large_value);
    flush_rows(&engine, 50..100, large_value);
    let flushed = files(&path, ".blob");
    assert_eq!(flushed.len(), 2);

    compact(&engine);
    assert_eq!(
        engine.adjust_blob_gc(SpaceNeed::Normal).unwrap(),
        BlobGc::Idle
    );
    assert_eq!(files(&path, ".blob"), flushed);
    drop(engine);

    let engine = open_replicated(&path, &Config::default()).unwrap();
    flush_rows(&engine, 100..110, large_value);
    assert_eq!(files(&path, ".blob"), flushed);
    assert_has_rows(&engine, 0..110);

    engine.rewrite_blob_files().unwrap();
    assert_has_rows(&engine, 0..110);
    drop(engine);
    assert!(files(&path, ".blob").is_empty());
}

#[test]
fn each_range_is_measured_with_its_own_blobs() {
    let directories = Directories::new();
    let engine = open(&directories.fresh());

    // One SST has small rows, rows that do not compress, and rows that compress very well.
    flush_rows(&engine, 0..5_000, |_| vec![1; 10]);
    flush_rows(&engine, 5_000..5_400, large_value);
    flush_rows(&engine, 6_000..8_000, |_| vec![1; VALUE_BYTES as usize]);
    compact(&engine);

    let stored = |rows: Range<u32>| {
        let size = engine.approximate_size(Cf::Default, &key(rows.start), &key(rows.end));
        size.unwrap()
    };
    let data = |rows: Range<u32>| {
        let size = engine.approximate_data_size(Cf::Default, &key(rows.start), &key(rows.end));
        size.unwrap()
    };

    assert!(data(0..5_000) < 4 * VALUE_BYTES);
    assert_near(data(5_000..5_200), 200 * VALUE_BYTES);
    assert_near(data(6_200..8_000), 1_800 * VALUE_BYTES);

    assert!(stored(6_200..8_000) < 100 * VALUE_BYTES);
    assert_near(stored(5_000..5_400), 400 * VALUE_BYTES);
    assert_near(live_file_bytes(&engine), 400 * VALUE_BYTES);

    let compaction = engine.estimate_compaction(Cf::Default, &key(5_000), &key(5_200));
    assert_near(compaction.unwrap().range_bytes, 200 * VALUE_BYTES);
}

#[test]
fn few_values_that_do_not_compress_do_not_hide_the_others() {
    const ROWS: u32 = 800;

    let directories = Directories::new();
    let engine = open(&directories.fresh());
    flush_rows(&engine, 0..ROWS, |row| match row % 20 {
        0 => large_value(row),
        _ => vec![1; VALUE_BYTES as usize],
    });

    let size = engine.approximate_data_size(Cf::Default, &key(0), &key(ROWS));
    assert_near(size.unwrap(), u64::from(ROWS) * VALUE_BYTES);
}

#[test]
fn read_from_memory_does_not_touch_a_blob_file() {
    let directories = Directories::new();
    let engine = open(&directories.fresh());
    flush_rows(&engine, 0..2, large_value);
    assert_has_rows(&engine, 0..1);

    let from_memory = ReadOptions {
        only_cached: true,
        ..ReadOptions::default()
    };
    let get_len = |row| engine.get_with(Cf::Default, &key(row), &from_memory, <[u8]>::len);

    // The SST's only block is cached, so just the second blob is missing.
    assert_eq!(get_len(0).unwrap(), Some(VALUE_BYTES as usize));
    assert!(matches!(get_len(1), Err(Error::NotCached)));
}

#[test]
fn filter_is_rejected_beside_new_blobs_and_does_not_see_old_ones() {
    let remove_all = || -> CompactionFilter { Box::new(|_, _| Verdict::Remove) };
    let directories = Directories::new();
    let path = directories.fresh();

    let engine = open(&path);
    let installed = engine.filter_compactions(Cf::Default, Arc::new(remove_all));
    assert!(matches!(installed, Err(Error::InvalidArgument(_))));
    flush_rows(&engine, 0..10, large_value);
    drop(engine);

    let engine = open_replicated(&path, &Config::default()).unwrap();
    engine
        .filter_compactions(Cf::Default, Arc::new(remove_all))
        .unwrap();
    flush_rows(&engine, 10..20, large_value);
    compact(&engine);

    assert_has_rows(&engine, 0..10);
    assert_eq!(engine.get(Cf::Default, &key(10)).unwrap(), None);
}

#[test]
fn rewrite_drops_all_garbage_and_ends_the_finding_of_a_corrupt_blob_that_is_deleted() {
    let directories = Directories::new();
    let engine = open(&directories.fresh());
    flush_rows(&engine, 0..100, large_value);
    flip(&files(engine.path(), ".blob")[0], 1_000);
    assert!(engine.get(Cf::Default, &key(0)).is_err());
    assert_eq!(engine.corrupt_files().len(), 1);

    delete_rows(&engine, 0..20);
    engine.rewrite_blob_files().unwrap();

    compact(&engine);
    assert_eq!(engine.corrupt_files(), []);
    assert_near(live_file_bytes(&engine), 80 * VALUE_BYTES);
    assert_has_rows(&engine, 20..100);
}

#[test]
fn rewrite_that_meets_a_corrupt_blob_fails_and_keeps_the_file() {
    let directories = Directories::new();
    let engine = open(&directories.fresh());
    flush_rows(&engine, 0..100, large_value);
    let flushed = files(engine.path(), ".blob");
    flip(&flushed[0], 1_000);

    let error = engine.rewrite_blob_files().unwrap_err();

    assert!(error.to_string().contains("blob files"), "{error}");
    assert!(flushed[0].exists());
    assert_has_rows(&engine, 1..100);

    let error = engine.compact_range(Cf::Default, None, None).unwrap_err();
    assert!(error.to_string().contains(".blob is corrupt"), "{error}");
}

#[test]
fn engine_does_not_open_until_a_missing_or_truncated_blob_file_is_restored() {
    let directories = Directories::new();
    let path = directories.fresh();
    flush_rows(&open(&path), 0..10, large_value);
    let [blob_file] = files(&path, ".blob").try_into().unwrap();
    let content = fs::read(&blob_file).unwrap();

    for kept_bytes in [None, Some(0), Some(content.len() - 1)] {
        match kept_bytes {
            None => fs::remove_file(&blob_file).unwrap(),
            Some(bytes) => fs::write(&blob_file, &content[..bytes]).unwrap(),
        }

        let error = open_replicated(&path, &Config::default()).err();
        let Some(Error::Corruption(message)) = error else {
            panic!("{kept_bytes:?}: {error:?}");
        };
        assert!(message.contains(blob_file.to_str().unwrap()), "{message}");
    }

    fs::write(&blob_file, content).unwrap();
    assert_has_rows(&open(&path), 0..10);
}

#[test]
fn gc_frees_deleted_blobs_behind_an_older_file_without_garbage() {
    let directories = Directories::new();
    let engine = open(&directories.fresh());
    flush_rows(&engine, 0..50, large_value);
    flush_rows(&engine, 50..400, large_value);

    delete_rows(&engine, 350..400);
    compact(&engine);
    assert_eq!(
        engine.adjust_blob_gc(SpaceNeed::Normal).unwrap(),
        BlobGc::Idle
    );

    delete_rows(&engine, 100..350);
    compact(&engine);
    assert_near(live_file_bytes(&engine), 400 * VALUE_BYTES);

    collect_garbage(&engine);
    assert_near(live_file_bytes(&engine), 100 * VALUE_BYTES);
    assert_has_rows(&engine, 0..100);
}

#[test]
fn destroyed_range_frees_its_own_blob_file_without_the_gc() {
    let directories = Directories::new();
    let engine = open(&directories.fresh());
    for rows in [0..50, 50..100] {
        flush_rows(&engine, rows.clone(), large_value);

        let compacted = engine.compact_range(Cf::Default, Some(&key(rows.start)), None);
        compacted.unwrap();
    }
    assert_eq!(files(engine.path(), ".blob").len(), 2);

    engine
        .delete_files_in_range(Cf::Default, &key(50), &key(100))
        .unwrap();
    delete_rows(&engine, 50..100);
    compact(&engine);

    assert_near(live_file_bytes(&engine), 50 * VALUE_BYTES);
    assert_has_rows(&engine, 0..50);
}

#[test]
fn corrupt_blob_is_recorded_until_the_ssts_that_point_to_it_are_deleted() {
    /// Offsets in the header of a blob file, in that of its first record, and in the first value.
    const OFFSETS: [u64; 3] = [1, 35, 1_000];

    let get = |engine: &RocksEngine| engine.get(Cf::Default, &key(10)).map(drop);
    let scan = |engine: &RocksEngine| {
        let mut entries = engine.iter(Cf::Default, IterOptions::default())?;
        entries.seek(&key(10)).map(drop)
    };

    let directories = Directories::new();
    for (access, offset) in [get, scan, get].into_iter().zip(OFFSETS) {
        let path = directories.fresh();
        let engine = open(&path);
        flush_rows(&engine, 0..5, large_value);
        flush_rows(&engine, 10..15, large_value);
        drop(engine);
        flip(files(&path, ".blob").last().unwrap(), offset);

        let engine = open(&path);
        assert!(matches!(access(&engine), Err(Error::Corruption(_))));
        drop(engine);

        let engine = open(&path);
        let [file] = engine.corrupt_files().try_into().unwrap();
        assert_eq!(file.range.start, key(10));

        delete_corrupt_files(&engine);
        assert_has_rows(&engine, 0..5);

        // A listing keeps the marker of a blob file while a compaction is replacing an SST, which
        // might have pointed into it. The deletion has started such compactions.
        let clock = Clock::system();
        let deadline = clock.now() + TIMEOUT;

        while !files(&path, ".corrupt").is_empty() {
            assert!(engine.corrupt_files().is_empty());
            assert!(clock.now() < deadline, "the marker is left");
        }
    }
}

#[test]
fn gc_that_meets_a_corrupt_blob_stops_and_writes_continue() {
    let directories = Directories::new();
    let engine = open(&directories.fresh());
    flush_rows(&engine, 0..200, large_value);
    delete_rows(&engine, 10..200);
    compact(&engine);
    flip(&files(engine.path(), ".blob")[0], 1_000);

    collect_garbage(&engine);

    assert_eq!(engine.corrupt_files().len(), 1);
    flush_rows(&engine, 300..310, large_value);
    assert_has_rows(&engine, 300..310);
}

#[test]
fn open_removes_the_blob_file_that_a_killed_process_was_writing() {
    let directories = Directories::new();
    let path = directories.fresh();
    flush_rows(&open(&path), 0..10, large_value);
    let flushed = files(&path, ".blob");

    let content = fs::read(&flushed[0]).unwrap();
    fs::write(path.join("000900.blob"), &content[..content.len() / 2]).unwrap();
    fs::write(path.join("000901.blob"), []).unwrap();

    assert_has_rows(&open(&path), 0..10);
    assert_eq!(files(&path, ".blob"), flushed);
}

#[test]
fn failed_compaction_leaves_no_blob_file() {
    let directories = Directories::new();
    let engine = open(&directories.fresh());
    flush_rows(&engine, 0..10, large_value);
    let flushed = files(engine.path(), ".blob");

    // The compaction has copied nine blobs when it meets this one.
    flip(&flushed[0], flushed[0].metadata().unwrap().len() - 1_000);
    engine.rewrite_blob_files().unwrap_err();

    assert_eq!(files(engine.path(), ".blob"), flushed);
    assert_has_rows(&engine, 0..9);
}

/// A read of the blob would fail, because it is corrupt.
#[test]
fn key_only_iterator_reads_no_blob() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path());
    flush_rows(&engine, 0..1, large_value);
    flip(&files(dir.path(), "blob")[0], VALUE_BYTES / 2);

    let options = IterOptions {
        key_only: true,
        ..IterOptions::default()
    };
    let mut keys = engine.snapshot().iter(Cf::Default, options).unwrap();

    assert!(keys.seek_to_first().unwrap());
    assert_eq!(keys.key(), key(0));
    assert!(keys.seek_to_last().unwrap());
    assert!(!keys.next().unwrap());

    let mut pairs = engine.iter(Cf::Default, IterOptions::default()).unwrap();
    assert!(matches!(pairs.seek_to_first(), Err(Error::Corruption(_))));
}

/// An encrypted database has no info log in which to look the cause up.
#[test]
fn failed_compaction_names_its_cause() {
    let dir = tempfile::tempdir().unwrap();
    let engine = RocksEngine::open(dir.path(), &Config::default()).unwrap();
    flush_rows(&engine, 0..1, large_value);
    flush_rows(&engine, 0..2, large_value);
    flip(&files(dir.path(), "sst")[0], VALUE_BYTES / 2);

    let error = engine.compact_range(Cf::Default, None, None).unwrap_err();
    assert!(error.to_string().contains("checksum mismatch"), "{error}");
}
