//! The engine of a replicated store lists a corrupt SST, keeps working beside it, and deletes it.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use engine_rocks::{Config, RocksEngine};
use engine_traits::{
    Cf, CompactionFilter, Compression, EngineIterator as _, Error, IterOptions, Iterable as _,
    KvEngine as _, Peekable as _, Verdict,
};
use runtime::Clock;

use crate::corruption::flip;
use crate::fixture::{Directories, files, open_replicated, put};

/// Long enough to distinguish a hang from a slow machine.
const TIMEOUT: Duration = Duration::from_secs(300);

/// An offset in the first data block of an SST.
const IN_FIRST_BLOCK: u64 = 20;

fn open(path: PathBuf) -> RocksEngine {
    let engine = open_replicated(path, &Config::default()).unwrap();
    let keep_all = || -> CompactionFilter { Box::new(|_, _| Verdict::Keep) };
    engine
        .filter_compactions(Cf::Default, Arc::new(keep_all))
        .unwrap();
    engine
}

fn flush_keys(engine: &RocksEngine, keys: &[&str]) {
    for key in keys {
        put(engine, key.as_bytes(), &[7; 1000]);
    }
    engine.flush(&[Cf::Default]).unwrap();
}

fn compact(engine: &RocksEngine) -> engine_traits::Result<()> {
    engine.compact_range(Cf::Default, None, None)
}

fn corrupt_newest_sst(engine: &RocksEngine) -> PathBuf {
    let sst = files(engine.path(), ".sst").pop().unwrap();
    flip(&sst, IN_FIRST_BLOCK);
    sst
}

pub(crate) fn delete_corrupt_files(engine: &RocksEngine) {
    let clock = Clock::system();
    let deadline = clock.now() + TIMEOUT;

    while !engine.corrupt_files().is_empty() {
        for file in engine.corrupt_files() {
            let attempt = engine.delete_corrupt_file(&file);
            assert!(clock.now() < deadline, "{file:?} is left: {attempt:?}");
        }
    }
}

#[test]
fn every_kind_of_access_records_the_file_until_it_is_deleted() {
    let get = |engine: &RocksEngine| engine.get(Cf::Default, b"m").map(drop);
    let scan = |engine: &RocksEngine| {
        let mut entries = engine
            .snapshot()
            .iter(Cf::Default, IterOptions::default())?;
        entries.seek_to_first().map(drop)
    };

    let directories = Directories::new();
    for access in [get, scan, compact] {
        let path = directories.fresh();
        let engine = open(path.clone());
        flush_keys(&engine, &["m", "n"]);
        compact(&engine).unwrap();
        let sst = corrupt_newest_sst(&engine);

        assert!(matches!(access(&engine), Err(Error::Corruption(_))));
        put(&engine, b"z", b"written afterwards");
        drop(engine);

        let engine = open(path);
        let [file] = engine.corrupt_files().try_into().unwrap();
        assert!(sst.ends_with(&file.name));
        assert_eq!(file.range, b"m".to_vec()..b"n\0".to_vec());

        delete_corrupt_files(&engine);
        compact(&engine).unwrap();
        assert!(engine.get(Cf::Default, b"z").unwrap().is_some());
        assert!(files(engine.path(), ".corrupt").is_empty());
    }
}

#[test]
fn files_in_level0_are_deleted_from_between_wider_files() {
    let directories = Directories::new();
    let engine = open(directories.fresh());
    flush_keys(&engine, &["a", "z"]);
    compact(&engine).unwrap();

    flush_keys(&engine, &["b", "y"]);
    for first_key in ["l", "m"] {
        flush_keys(&engine, &[first_key, "n"]);
        corrupt_newest_sst(&engine);
        assert!(engine.get(Cf::Default, first_key.as_bytes()).is_err());
    }
    // The fourth file starts a compaction, which keeps failing.
    flush_keys(&engine, &["c", "x"]);

    delete_corrupt_files(&engine);

    compact(&engine).unwrap();
    for key in [b"a", b"b", b"c", b"x", b"y", b"z"] {
        assert!(engine.get(Cf::Default, key).unwrap().is_some());
    }
    let options = std::fs::read_dir(engine.path()).unwrap();
    let paths = options.map(|entry| entry.unwrap().path());
    let newest = paths
        .filter(|path| path.to_string_lossy().contains("OPTIONS-"))
        .max();
    let options = std::fs::read_to_string(newest.unwrap()).unwrap();
    assert!(!options.contains("max_bytes_for_level_base=1\n"));
    assert_eq!(
        options.matches("kLZ4Compression:kZSTD").count(),
        Cf::ALL.len()
    );
}

#[test]
fn external_file_with_a_corrupt_block_is_not_ingested() {
    let directories = Directories::new();
    let engine = open(directories.fresh());
    let path = directories.fresh();
    let mut writer = engine
        .create_file(Cf::Default, &path, Compression::Lz4)
        .unwrap();
    for number in 0..10_000_u32 {
        writer.put(&number.to_be_bytes(), &[7; 100]).unwrap();
    }
    writer.finish().unwrap();

    // RocksDB reads the first and the last block in any case.
    flip(&path, path.metadata().unwrap().len() / 3);

    let ingested = engine.ingest(Cf::Default, &[path]);
    assert!(
        matches!(ingested, Err(Error::Corruption(_))),
        "{ingested:?}"
    );
    assert_eq!(engine.corrupt_files(), []);
}

#[cfg(target_os = "linux")]
#[test]
fn compaction_that_meets_a_bad_sector_records_the_file_and_writes_continue() {
    let directories = Directories::new();
    let engine = open(directories.fresh());
    flush_keys(&engine, &["m", "n"]);
    let sst = files(engine.path(), ".sst").pop().unwrap();
    let _bad_sector = crate::bad_sector::BadSector::lasting(&sst, IN_FIRST_BLOCK);

    compact(&engine).unwrap_err();

    let [file] = engine.corrupt_files().try_into().unwrap();
    assert!(sst.ends_with(file.name));
    put(&engine, b"z", b"written afterwards");

    delete_corrupt_files(&engine);
    compact(&engine).unwrap();
}

#[cfg(target_os = "linux")]
#[test]
fn read_error_that_does_not_recur_records_no_file() {
    let directories = Directories::new();
    let engine = open(directories.fresh());
    flush_keys(&engine, &["m", "n"]);
    let sst = files(engine.path(), ".sst").pop().unwrap();
    let _bad_sector = crate::bad_sector::BadSector::failing(&sst, IN_FIRST_BLOCK, 1);

    assert!(matches!(engine.get(Cf::Default, b"m"), Err(Error::Io(_))));

    assert_eq!(engine.corrupt_files(), []);
    assert!(engine.get(Cf::Default, b"m").unwrap().is_some());
}

#[test]
fn new_external_file_at_the_path_of_an_ingested_one_leaves_that_intact() {
    let directories = Directories::new();
    let engine = open(directories.fresh());
    let paths = [directories.fresh()];

    for key in [b"a", b"b"] {
        let mut writer = engine
            .create_file(Cf::Default, &paths[0], Compression::Lz4)
            .unwrap();
        writer.put(key, key).unwrap();
        writer.finish().unwrap();

        engine.ingest(Cf::Default, &paths).unwrap();
    }

    for key in [b"a", b"b"] {
        assert_eq!(engine.get(Cf::Default, key).unwrap(), Some(key.to_vec()));
    }
}
