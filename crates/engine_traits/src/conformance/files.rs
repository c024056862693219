//! Files that one engine writes and another ingests.

use std::fs;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};

use super::{Entry, put_all, scan_all, write};
use crate::{Cf, EngineIterator as _, IterOptions, KvEngine, WriteBatch as _};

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
    let broken = [path];
    engine.files_lie_within(&broken, b"", b"z").unwrap_err();
    engine.ingest(Cf::Default, &broken).unwrap_err();
    assert_eq!(scan_all(engine, Cf::Default), before);
}
