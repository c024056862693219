//! After a power loss the engine opens with a prefix of its writes that includes all synced ones.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use engine_rocks::{Config, RocksEngine};
use engine_traits::{Cf, Error, KvEngine, Peekable, WriteBatch, WriteOptions};

use crate::fixture::{Directories, copy_directory, files};

const PAGE_BYTES: u64 = 4096;

/// With this value a write takes exactly 1 KiB of WAL, so records also begin at page boundaries.
const VALUE: [u8; 999] = [7; 999];

fn write(engine: &RocksEngine, cf: Cf, number: u16, options: &WriteOptions) {
    let mut batch = engine.write_batch();
    batch.put(cf, &number.to_be_bytes(), &VALUE);
    engine.write(batch, options).unwrap();
}

fn newest_wal(path: &Path) -> PathBuf {
    files(path, ".log").pop().unwrap()
}

fn length(path: &Path) -> u64 {
    path.metadata().unwrap().len()
}

fn overwrite(path: &Path, offset: u64, bytes: &[u8]) {
    let file = OpenOptions::new().write(true).open(path).unwrap();
    file.write_all_at(bytes, offset).unwrap();
}

/// Opens the engine and returns how many of the writes `0..count` it has, after asserting that they
/// are the first ones.
fn recovered_prefix(path: &Path, count: u16) -> u16 {
    let engine = RocksEngine::open(path, &Config::default()).unwrap();
    let has = |number: u16| {
        let found = Cf::DATA.map(|cf| engine.get(cf, &number.to_be_bytes()).unwrap());
        found.iter().any(Option::is_some)
    };
    let prefix = (0..count).take_while(|number| has(*number)).count() as u16;
    let after_hole = (prefix..count).find(|number| has(*number));
    assert_eq!(after_hole, None, "write {prefix} is missing");
    prefix
}

/// Returns a directory with 20 synced writes and 80 unsynced ones, and the synced WAL length.
fn partly_synced(directories: &Directories) -> (PathBuf, u64) {
    let engine = RocksEngine::open(directories.fresh(), &Config::default()).unwrap();
    let mut synced = 0;
    for number in 0..100 {
        write(&engine, Cf::Default, number, &WriteOptions::default());
        if number == 9 || number == 19 {
            engine.sync_wal().unwrap();
            synced = length(&newest_wal(engine.path()));
        }
    }
    assert_eq!(synced, 20 * 1024);
    let copy = directories.fresh();
    copy_directory(engine.path(), &copy);
    (copy, synced)
}

#[test]
fn torn_unsynced_page_ends_the_wal() {
    let directories = Directories::new();
    let (intact, synced) = partly_synced(&directories);
    // Zeros where a record begins are a case of their own: RocksDB skips to the next block.
    for (offset, byte) in [
        (synced, 0),
        (synced + 2 * PAGE_BYTES + 100, 0),
        (8 * PAGE_BYTES, 0),
        (synced + PAGE_BYTES, 0xa5),
    ] {
        let path = directories.fresh();
        copy_directory(&intact, &path);
        overwrite(&newest_wal(&path), offset, &[byte; PAGE_BYTES as usize]);
        for _ in 0..2 {
            assert_eq!(u64::from(recovered_prefix(&path, 100)), offset / 1024);
        }
    }
}

#[test]
fn torn_synced_page_is_corruption_and_nothing_is_changed() {
    let directories = Directories::new();
    let (intact, synced) = partly_synced(&directories);
    for (offset, bytes) in [
        (PAGE_BYTES, &[0; PAGE_BYTES as usize][..]),
        (synced - 1, &[0xa5]),
        // The length of a record.
        (synced - 1024 + 5, &[0x7f]),
    ] {
        let path = directories.fresh();
        copy_directory(&intact, &path);
        let wal = newest_wal(&path);
        overwrite(&wal, offset, bytes);
        let Err(Error::Corruption(text)) = RocksEngine::open(&path, &Config::default()).map(drop)
        else {
            panic!("the engine opened without the synced write at byte {offset}");
        };
        assert!(text.contains(wal.to_str().unwrap()), "{text}");
        fs::copy(newest_wal(&intact), wal).unwrap();
        assert_eq!(recovered_prefix(&path, 100), 100);
    }
}

/// The power fails after a WAL switch and before the flush has synced the older WAL. The newer WAL
/// has reached the disk, the end of the older one has not.
#[test]
fn truncated_older_wal_leaves_no_hole() {
    let directories = Directories::new();
    let engine = RocksEngine::open(directories.fresh(), &Config::default()).unwrap();
    write(&engine, Cf::Write, 0, &WriteOptions::SYNCED);
    let older = newest_wal(engine.path());
    let synced = length(&older);
    for number in 1..10 {
        write(&engine, Cf::Default, number, &WriteOptions::default());
    }
    // The manifest and the note from before the flush.
    let before_flush = directories.fresh();
    copy_directory(engine.path(), &before_flush);
    engine.flush(&[Cf::Default]).unwrap();
    for number in 10..20 {
        write(&engine, Cf::Default, number, &WriteOptions::default());
    }
    let newer = newest_wal(engine.path());
    assert_ne!(newer, older);

    for (kept, expected) in [(0, 1), (3 * 1024, 4), (3 * 1024 + 100, 4), (9 * 1024, 20)] {
        let path = directories.fresh();
        copy_directory(&before_flush, &path);
        let wal = OpenOptions::new().write(true).open(newest_wal(&path));
        wal.unwrap().set_len(synced + kept).unwrap();
        fs::copy(&newer, path.join(newer.file_name().unwrap())).unwrap();
        for _ in 0..2 {
            assert_eq!(recovered_prefix(&path, 20), expected, "{kept} bytes kept");
        }
    }
}
