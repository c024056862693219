//! Files that one engine writes and another ingests.

use std::fs;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};

use super::{Entry, put_all, scan_all, write};
use crate::{Cf, Compression, EngineIterator as _, IterOptions, KvEngine, WriteBatch as _};

/// A temporary directory, removed on drop.
struct TempDir(PathBuf);

impl TempDir {
    fn new(name: &str) -> TempDir {
        // Several tests of one process may run the suite at the same time.
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let name = format!("conformance-{}-{number}-{name}", std::process::id());
        let path = std::env::temp_dir().join(name);
        let _ = fs::remove_dir_all(&path);
        fs::create_dir(&path).unwrap();
        TempDir(path)
    }
}

impl Drop for TempDir {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

pub(super) fn run<E: KvEngine>(make: &impl Fn() -> E) {
    for cf in Cf::DATA {
        entries_move(make, cf);
    }
    invalid_files_are_rejected(&make());
    column_families_get_all_files_or_none(&make());
    for compression in [Compression::Lz4, Compression::Snappy, Compression::Zstd(0)] {
        file_is_written_and_read_by_entry(&make(), compression);
    }
}

fn file_is_written_and_read_by_entry<E: KvEngine>(engine: &E, compression: Compression) {
    let dir = TempDir::new("entries");
    let path = dir.0.join("file");
    let mut writer = engine.create_file(Cf::Default, &path, compression).unwrap();
    writer.put(b"a", b"1").unwrap();
    writer.delete(b"b").unwrap();
    writer.put(b"c", b"").unwrap();
    writer.put(b"d", b"4").unwrap();
    writer.finish().unwrap();
    let read = |start: &[u8], last: &[u8]| {
        let mut found: Vec<Entry> = Vec::new();
        let mut visit = |key: &[u8], value: &[u8]| {
            found.push((key.to_vec(), value.to_vec()));
            key != last
        };
        engine.read_file(&path, start, &mut visit).unwrap();
        found
    };
    let all = read(b"", b"");
    let expected = [("a", "1"), ("c", ""), ("d", "4")];
    assert_eq!(all, expected.map(|(key, value)| (key.into(), value.into())));
    assert_eq!(read(b"b", b"c"), all[1..2]);

    put_all(engine, Cf::Default, &["b"]);
    engine.ingest(Cf::Default, &[path]).unwrap();
    assert_eq!(scan_all(engine, Cf::Default), all);
}

/// Writes all of `cf` to files of so many bytes.
fn export<E: KvEngine>(engine: &E, cf: Cf, dir: &TempDir, max_bytes: u64) -> Vec<PathBuf> {
    let mut entries = engine.iter(cf, IterOptions::default()).unwrap();
    entries.seek_to_first().unwrap();
    let mut files = Vec::new();
    while entries.valid() {
        let path = dir.0.join(format!("{cf}-{}", files.len()));
        engine
            .write_file(cf, &path, &mut entries, max_bytes)
            .unwrap();
        files.push(path);
    }
    files
}

fn entries_move<E: KvEngine>(make: &impl Fn() -> E, cf: Cf) {
    let dir = TempDir::new(cf.name());
    let from = make();
    write(&from, |batch| {
        for n in 0..1_000_u64 {
            let key = [b"key of a user".as_slice(), &n.to_be_bytes()].concat();
            batch.put(cf, &key, &n.to_le_bytes());
        }
    });
    let all = scan_all(&from, cf);
    let files = export(&from, cf, &dir, 10_000);
    assert_eq!(files.len(), 3, "29 bytes each");

    let to = make();
    let last = &all[all.len() - 1].0;
    let behind = [last, &b"\0"[..]].concat();
    for (start, end, within) in [
        (&all[0].0, &behind, true),
        (&all[1].0, &behind, false),
        (&all[0].0, last, false),
    ] {
        assert_eq!(to.files_lie_within(&files, start, end).unwrap(), within);
    }
    assert!(to.files_lie_within(&[], b"", b"").unwrap());
    // One key before the files, one inside that is replaced, and one after.
    put_all(&to, cf, &["a0000000", "z0000000"]);
    write(&to, |batch| batch.put(cf, &all[500].0, b"old"));
    let others = scan_all(&to, cf);
    to.ingest(cf, &files).unwrap();
    let expected: Vec<Entry> = [&others[..1], &all, &others[2..]].concat();
    assert_eq!(scan_all(&to, cf), expected);

    // Later writes and deletions win, and so does a file that is ingested again.
    write(&to, |batch| batch.delete_range(cf, b"", b"\xff"));
    assert_eq!(scan_all(&to, cf), []);
    to.ingest(cf, &files[1..]).unwrap();
    let rest = scan_all(&to, cf);
    assert!(all.ends_with(&rest) && !rest.is_empty());
    to.ingest(cf, &[]).unwrap();
    assert_eq!(scan_all(&to, cf), rest);
}

fn invalid_files_are_rejected<E: KvEngine>(engine: &E) {
    let dir = TempDir::new("broken");
    put_all(engine, Cf::Default, &["a"]);
    let before = scan_all(engine, Cf::Default);
    let missing = dir.0.join("missing");
    engine.ingest(Cf::Default, &[missing]).unwrap_err();
    let path = dir.0.join("broken");
    fs::write(&path, b"these are no entries").unwrap();
    engine.read_file(&path, b"", &mut |_, _| true).unwrap_err();
    let broken = [path];
    engine.files_lie_within(&broken, b"", b"z").unwrap_err();
    engine.ingest(Cf::Default, &broken).unwrap_err();
    assert_eq!(scan_all(engine, Cf::Default), before);
}

fn column_families_get_all_files_or_none<E: KvEngine>(engine: &E) {
    let dir = TempDir::new("atomic");
    let create_file = |cf: Cf, value: &str| {
        let path = dir.0.join(value);
        let mut writer = engine.create_file(cf, &path, Compression::Lz4).unwrap();
        writer.put(b"key", value.as_bytes()).unwrap();
        writer.finish().unwrap();
        path
    };
    let older = create_file(Cf::Default, "older");
    let newer = create_file(Cf::Default, "newer");
    let record = create_file(Cf::Write, "record");

    let broken = dir.0.join("broken");
    fs::write(&broken, b"these are no entries").unwrap();

    let files = [
        (Cf::Default, older.as_path()),
        (Cf::Write, broken.as_path()),
    ];
    engine.ingest_atomically(&files).unwrap_err();
    assert_eq!(scan_all(engine, Cf::Default), []);

    let files = [
        (Cf::Default, older.as_path()),
        (Cf::Write, record.as_path()),
        (Cf::Default, newer.as_path()),
    ];
    engine.ingest_atomically(&files).unwrap();

    for (cf, value) in [(Cf::Default, "newer"), (Cf::Write, "record")] {
        let entry: Entry = (b"key".to_vec(), value.into());
        assert_eq!(scan_all(engine, cf), [entry]);
    }
}
