//! A missing active WAL file is reported, unless no data was lost with it.

use std::fs;
use std::path::{Path, PathBuf};

use engine_rocks::RocksEngine;
use engine_traits::{Cf, Error, KvEngine, Peekable, WriteBatch, WriteOptions};

use crate::fixture::{Directories, copy_directory, files, put, tiny};

/// The marker file that names the active WAL file.
const MARKER: &str = "LIVE-LOG";

/// A directory as a killed process leaves it, with what `write` wrote.
fn killed(
    directories: &Directories,
    from: Option<&Path>,
    write: impl FnOnce(&RocksEngine),
) -> PathBuf {
    let path = directories.fresh();
    if let Some(from) = from {
        copy_directory(from, &path);
    }
    let engine = RocksEngine::open(&path, &tiny()).unwrap();
    write(&engine);
    let copy = directories.fresh();
    copy_directory(engine.path(), &copy);
    copy
}

fn has(path: &Path, key: &[u8]) -> bool {
    let engine = RocksEngine::open(path, &tiny()).unwrap();
    engine.get(Cf::Default, key).unwrap().is_some()
}

#[test]
fn open_fails_and_names_the_missing_wal_file() {
    let directories = Directories::new();
    let first = killed(&directories, None, |engine| put(engine, b"a", b"v"));
    // A reopened engine has a new WAL file, and all older data in SSTs.
    let again = killed(&directories, Some(&first), |engine| put(engine, b"b", b"v"));
    let synced_later = killed(&directories, Some(&first), |engine| {
        let mut batch = engine.write_batch();
        batch.put(Cf::Default, b"c", b"v");
        engine.write(batch, &WriteOptions::default()).unwrap();
        engine.sync_wal().unwrap();
    });
    let switched = killed(&directories, Some(&first), |engine| {
        put(engine, b"b", b"v");
        engine.flush(&Cf::ALL).unwrap();
        put(engine, b"d", b"v");
    });
    for (path, last) in [
        (first, b"a"),
        (again, b"b"),
        (synced_later, b"c"),
        (switched, b"d"),
    ] {
        let log = files(&path, ".log").pop().unwrap();
        let kept = fs::read(&log).unwrap();
        fs::remove_file(&log).unwrap();
        for _ in 0..2 {
            let Err(Error::Corruption(text)) = RocksEngine::open(&path, &tiny()).map(drop) else {
                panic!("{} was opened", path.display());
            };
            let name = log.file_name().unwrap().to_str().unwrap();
            assert!(text.contains(name) && text.contains(MARKER), "{text}");
        }
        // Nothing was changed: with the file put back everything is there.
        fs::write(&log, kept).unwrap();
        assert!(has(&path, b"a") && has(&path, last));
    }
}

#[test]
fn removing_the_marker_opens_without_the_lost_writes() {
    let directories = Directories::new();
    let path = killed(&directories, None, |engine| put(engine, b"a", b"v"));
    fs::remove_file(files(&path, ".log").pop().unwrap()).unwrap();
    fs::remove_file(path.join(MARKER)).unwrap();
    assert!(!has(&path, b"a"));
}

/// RocksDB deletes a WAL file once its data is in SSTs, and no write may follow to update the
/// marker.
#[test]
fn flushed_wal_file_may_be_missing() {
    let directories = Directories::new();
    let flushed = killed(&directories, None, |engine| {
        put(engine, b"a", b"v");
        engine.flush(&Cf::ALL).unwrap();
    });
    let noted = fs::read_to_string(flushed.join(MARKER)).unwrap();
    let noted = flushed.join(noted.split_whitespace().next().unwrap());
    drop(fs::remove_file(noted));
    assert!(has(&flushed, b"a"));
}

#[test]
fn a_crash_between_a_new_wal_file_and_its_marker() {
    let directories = Directories::new();
    let mut before = Vec::new();
    let path = killed(&directories, None, |engine| {
        put(engine, b"a", b"v");
        before = fs::read(engine.path().join(MARKER)).unwrap();
        engine.flush(&Cf::ALL).unwrap();
        put(engine, b"b", b"v");
    });
    assert_ne!(fs::read(path.join(MARKER)).unwrap(), before);
    fs::write(path.join(MARKER), before).unwrap();
    assert!(has(&path, b"a") && has(&path, b"b"));
}

/// Covers directories of engines that kept no marker, and a truncated marker.
#[test]
fn nothing_is_checked_without_a_marker() {
    let directories = Directories::new();
    for note in [None, Some(""), Some("000"), Some("\0\0\0\0")] {
        let path = killed(&directories, None, |engine| put(engine, b"a", b"v"));
        match note {
            None => fs::remove_file(path.join(MARKER)).unwrap(),
            Some(text) => fs::write(path.join(MARKER), text).unwrap(),
        }
        assert!(has(&path, b"a"), "{note:?}");
    }
}
