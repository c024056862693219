//! The engine in an encrypted directory: no file shows a value, and recovery works as on plain
//! files.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use data_files::{DataFiles, HEADER_BYTES};
use encryption::{Encryption, Layout, MasterKeyConfig, Method};
use engine_rocks::{Config, RocksEngine, Role};
use engine_traits::{Cf, Error, KvEngine, Peekable, WriteBatch, WriteOptions, conformance};
use runtime::Clock;
use test_case::test_case;

use crate::fixture::{Directories, copy_directory, files, open_with_blobs, put, tiny};

const SECRET: &[u8] = b"Zq8-what-a-client-wrote";
const PAGE_BYTES: u64 = 4096;

/// The offset of the type in the header of a WAL record.
const TYPE_OFFSET: u64 = 6;
const RECYCLED_TYPE: u8 = 5;

/// Creates a master key and data keys in `root`.
pub(crate) fn data_keys(root: &Path) -> DataFiles {
    let path = root.join("master.key");
    fs::write(&path, "a".repeat(64)).unwrap();

    let mut config = encryption::Config::default();
    config.data_encryption_method = Method::Aes256Ctr;
    config.master_key = MasterKeyConfig::File { path };

    let keys = Encryption::open(Layout::below(root, &[]), &config, Clock::system());
    keys.unwrap().data_files()
}

fn open(path: &Path, config: &Config, keys: &DataFiles) -> Result<RocksEngine, Error> {
    RocksEngine::open_as(path, config, Role::Standalone, keys.clone())
}

fn files_with_secret(directory: &Path) -> Vec<PathBuf> {
    // The engine may delete a file meanwhile.
    let has_secret = |path: &PathBuf| {
        let bytes = fs::read(path).unwrap_or_default();
        bytes.windows(SECRET.len()).any(|window| window == SECRET)
    };

    files(directory, "")
        .into_iter()
        .filter(has_secret)
        .collect()
}

fn overwrite(path: &Path, offset: u64, bytes: &[u8]) {
    let file = fs::File::options().write(true).open(path).unwrap();
    file.write_all_at(bytes, offset).unwrap();
}

fn length(path: &Path) -> u64 {
    path.metadata().unwrap().len()
}

#[test]
fn conforms() {
    let directories = Directories::new();
    let keys = data_keys(directories.root());
    let make = || open(&directories.fresh(), &tiny(), &keys).unwrap();

    conformance::run_crash(make, |engine| {
        let copy = directories.fresh();
        copy_directory(engine.path(), &copy);
        drop(engine);
        open(&copy, &tiny(), &keys).unwrap()
    });
}

#[test]
fn plain_database_is_read_and_shows_nothing_once_it_is_compacted() {
    let directories = Directories::new();
    let path = directories.fresh();
    let open = |data_files: &DataFiles| open_with_blobs(&path, &tiny(), 1024, data_files).unwrap();
    let blob = [SECRET, &[7; 2048]].concat();

    let engine = open(&DataFiles::plain());
    put(&engine, SECRET, &blob);
    engine.flush(&Cf::ALL).unwrap();
    engine.compact_range(Cf::Write, Some(SECRET), None).unwrap();
    put(&engine, b"in the WAL", SECRET);
    drop(engine);
    assert_ne!(files_with_secret(&path), [] as [PathBuf; 0]);

    let keys = data_keys(directories.root());
    let engine = open(&keys);
    put(&engine, b"later", SECRET);
    engine.rewrite_blob_files().unwrap();
    for cf in Cf::ALL {
        engine.compact_range(cf, None, None).unwrap();
    }
    put(&engine, b"latest", SECRET);
    drop(engine);
    assert_eq!(files_with_secret(&path), [] as [PathBuf; 0]);

    let engine = open(&keys);
    assert_eq!(engine.get(Cf::Default, SECRET).unwrap(), Some(blob.clone()));
    for key in [&b"in the WAL"[..], b"later", b"latest"] {
        assert_eq!(engine.get(Cf::Write, key).unwrap().unwrap(), SECRET);
    }

    // The estimate reads the properties of the SSTs and the blob files past RocksDB.
    let bytes = engine
        .approximate_data_size(Cf::Default, b"A", b"z")
        .unwrap();
    assert!(bytes >= blob.len() as u64, "{bytes}");
}

#[test]
fn external_sst_is_encrypted_and_ingested() {
    let directories = Directories::new();
    let keys = data_keys(directories.root());
    let engine = open(&directories.fresh(), &tiny(), &keys).unwrap();
    let sst = directories.fresh();

    let mut writer = engine
        .create_file(Cf::Write, &sst, Default::default())
        .unwrap();
    writer.put(b"key", SECRET).unwrap();
    writer.finish().unwrap();
    assert_eq!(files_with_secret(directories.root()), [] as [PathBuf; 0]);

    // A store without these keys can ingest the content.
    let elsewhere = Directories::new();
    let plain_sst = elsewhere.fresh();
    fs::write(&plain_sst, keys.read(&sst).unwrap()).unwrap();
    let plain_engine = RocksEngine::open(elsewhere.fresh(), &tiny()).unwrap();

    for (engine, sst) in [(engine, sst), (plain_engine, plain_sst)] {
        let ssts = [sst];
        assert!(engine.files_lie_within(&ssts, b"k", b"l").unwrap());
        engine.ingest(Cf::Write, &ssts).unwrap();
        assert_eq!(engine.get(Cf::Write, b"key").unwrap().unwrap(), SECRET);
    }
}

/// The copy of a directory whose WAL has 20 synced writes and 80 unsynced ones, of 1 KiB each.
fn partly_synced(directories: &Directories, keys: &DataFiles) -> PathBuf {
    let engine = open(&directories.fresh(), &Config::default(), keys).unwrap();

    for number in 0..100_u16 {
        let mut batch = engine.write_batch();
        batch.put(Cf::Default, &number.to_be_bytes(), &[7; 999]);
        engine.write(batch, &WriteOptions::default()).unwrap();

        if number == 9 || number == 19 {
            engine.sync_wal().unwrap();
        }
    }

    let copy = directories.fresh();
    copy_directory(engine.path(), &copy);
    copy
}

fn recovered_writes(path: &Path, keys: &DataFiles) -> Result<Vec<u16>, Error> {
    let engine = open(path, &Config::default(), keys)?;

    let is_there = |number: &u16| {
        engine
            .get(Cf::Default, &number.to_be_bytes())
            .unwrap()
            .is_some()
    };
    Ok((0..100).filter(is_there).collect())
}

/// Returns how many of the first writes are recovered, or `None` if the engine reports corruption.
fn recovered_prefix(path: &Path, keys: &DataFiles) -> Option<usize> {
    match recovered_writes(path, keys) {
        Ok(writes) => {
            assert!(writes.iter().copied().eq(0..writes.len() as u16));
            Some(writes.len())
        }
        Err(Error::Corruption(_)) => None,
        Err(error) => panic!("{error}"),
    }
}

#[test_case(5 => Some(20); "first unsynced page")]
#[test_case(8 => Some(32); "start of a block")]
#[test_case(4 => None; "last synced page")]
fn lost_page_of_the_wal(page: u64) -> Option<usize> {
    let directories = Directories::new();
    let keys = data_keys(directories.root());
    let path = partly_synced(&directories, &keys);

    let wal = files(&path, ".log").pop().unwrap();
    overwrite(
        &wal,
        HEADER_BYTES + page * PAGE_BYTES,
        &[0; PAGE_BYTES as usize],
    );

    recovered_prefix(&path, &keys)
}

#[test]
fn noise_with_the_type_of_a_recycled_record_ends_the_wal() {
    let directories = Directories::new();
    let keys = data_keys(directories.root());
    let path = partly_synced(&directories, &keys);

    let wal = files(&path, ".log").pop().unwrap();
    let file = keys.open_for_repair(&wal).unwrap();
    file.write_all_at(&[RECYCLED_TYPE], 24 * 1024 + TYPE_OFFSET)
        .unwrap();

    assert_eq!(
        recovered_writes(&path, &keys).unwrap(),
        Vec::from_iter(0..24)
    );
}

/// RocksDB reads on after the first defect, also when it only looks for a missing WAL file.
#[test_case(None => Some(20); "marker names the WAL")]
#[test_case(Some("000001.log 100") => None; "marker names a missing WAL")]
fn noise_in_the_blocks_after_a_lost_page_is_not_read_forever(
    marker: Option<&str>,
) -> Option<usize> {
    let directories = Directories::new();
    let keys = data_keys(directories.root());
    let path = partly_synced(&directories, &keys);
    if let Some(marker) = marker {
        fs::write(path.join("LIVE-LOG"), marker).unwrap();
    }

    let wal = files(&path, ".log").pop().unwrap();
    overwrite(
        &wal,
        HEADER_BYTES + 5 * PAGE_BYTES,
        &[0; PAGE_BYTES as usize],
    );
    let file = keys.open_for_repair(&wal).unwrap();
    file.write_all_at(&[RECYCLED_TYPE], 8 * PAGE_BYTES + TYPE_OFFSET)
        .unwrap();

    recovered_prefix(&path, &keys)
}

#[test]
fn wal_that_ends_inside_its_encryption_header_is_empty() {
    let directories = Directories::new();
    let keys = data_keys(directories.root());
    let path = partly_synced(&directories, &keys);

    let wal = files(&path, ".log").pop().unwrap();
    fs::write(path.join("000099.log"), &fs::read(wal).unwrap()[..100]).unwrap();

    for _ in 0..2 {
        assert_eq!(recovered_writes(&path, &keys).unwrap().len(), 100);
    }
}

#[test_case(100)]
#[test_case(100_000)]
fn manifest_may_end_with_pages_that_were_never_written(lost_bytes: u64) {
    let directories = Directories::new();
    let keys = data_keys(directories.root());
    let path = partly_synced(&directories, &keys);

    let current = keys.read(&path.join("CURRENT")).unwrap();
    let manifest = path.join(String::from_utf8(current).unwrap().trim_end());
    overwrite(&manifest, length(&manifest), &vec![0; lost_bytes as usize]);

    assert_eq!(recovered_writes(&path, &keys).unwrap().len(), 100);
}

#[test]
fn corrupt_encryption_header_of_an_sst_is_corruption() {
    let directories = Directories::new();
    let keys = data_keys(directories.root());
    let path = directories.fresh();

    let engine = open(&path, &tiny(), &keys).unwrap();
    put(&engine, b"key", SECRET);
    engine.flush(&Cf::ALL).unwrap();
    drop(engine);

    let key_id_offset = 20;
    for sst in files(&path, ".sst") {
        overwrite(&sst, key_id_offset, b"????????");
    }

    let read = open(&path, &tiny(), &keys).and_then(|engine| engine.get(Cf::Write, b"key"));
    let Err(Error::Corruption(text)) = read else {
        panic!("{read:?}");
    };
    assert!(
        text.contains(".sst is corrupt: its encryption header"),
        "{text}"
    );
}
