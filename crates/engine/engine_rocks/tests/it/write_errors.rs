//! Disk write errors: the affected write and every later one fail, and earlier acknowledged writes
//! survive a restart.

use std::fs::OpenOptions;
use std::io::Write as _;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use engine_rocks::{Config, RocksEngine};
use engine_traits::{Cf, Error, KvEngine, Peekable, WriteBatch, WriteOptions};

use crate::fixture::{Directories, copy_directory, files};

/// Set in the child process, which runs with a file size limit.
const DIRECTORY_OF_PARENT: &str = "ENGINE_ROCKS_TEST_LIMITED_DIRECTORY";

/// The size of one [`write`] in the WAL: the headers of record and batch, and the two puts.
const RECORD_BYTES: u64 = 7 + 12 + 4104 + 8;

fn write(engine: &RocksEngine, n: u32) -> engine_traits::Result<()> {
    let mut batch = engine.write_batch();
    batch.put(Cf::Default, &n.to_be_bytes(), &[7; 4096]);
    batch.put(Cf::Write, &n.to_be_bytes(), b"");
    engine.write(batch, &WriteOptions::SYNCED)
}

/// Writes until the log reaches the limit and notes how many writes were acknowledged.
fn fill(directory: &Path) {
    let engine = RocksEngine::open(directory.join("db"), &Config::default()).unwrap();
    let mut acknowledged = 0;
    let error = loop {
        assert!(
            acknowledged < 10_000,
            "the limit of file sizes is not in force"
        );
        match write(&engine, acknowledged) {
            Ok(()) => acknowledged += 1,
            Err(error) => break error,
        }
    };
    assert!(matches!(error, Error::Io(_)), "{error:?}");

    // The caller tells a full disk from other failures by the error, so a sync must not replace it.
    let sync_error = engine.sync_wal().unwrap_err();
    assert_eq!(sync_error.to_string(), error.to_string());

    for later in 0..3 {
        assert!(write(&engine, acknowledged + 1 + later).is_err());
    }
    std::fs::write(directory.join("acknowledged"), acknowledged.to_string()).unwrap();
}

#[test]
fn failed_write_fails_every_later_write() {
    if let Ok(directory) = std::env::var(DIRECTORY_OF_PARENT) {
        fill(directory.as_ref());
        return;
    }
    let directories = Directories::new();
    let directory = directories.fresh();
    std::fs::create_dir(&directory).unwrap();
    // 2048 blocks of 512 bytes a file; beyond, a write returns an error instead of a signal.
    let limited = r#"trap '' XFSZ; ulimit -f 2048; exec "$0" "$@""#;
    let output = Command::new("sh")
        .args(["-c", limited])
        .arg(std::env::current_exe().unwrap())
        .args([
            "--exact",
            "write_errors::failed_write_fails_every_later_write",
        ])
        .env(DIRECTORY_OF_PARENT, &directory)
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");

    let acknowledged = std::fs::read_to_string(directory.join("acknowledged")).unwrap();
    let acknowledged: u32 = acknowledged.parse().unwrap();
    assert!(acknowledged > 100, "{acknowledged}");
    assert_recovers(&directory.join("db"), acknowledged);
}

/// Opens the engine, which must have both halves of the first writes.
fn assert_recovers(path: &Path, acknowledged: u32) {
    let engine = RocksEngine::open(path, &Config::default()).unwrap();
    for n in 0..acknowledged {
        let key = n.to_be_bytes();
        assert_eq!(
            engine.get(Cf::Default, &key).unwrap().unwrap(),
            [7; 4096],
            "write {n}"
        );
        assert!(
            engine.get(Cf::Write, &key).unwrap().is_some(),
            "half of write {n}"
        );
    }
}

/// Returns the directory of a process that was killed after it had flushed only the default column
/// family of 10 writes and had made `later` more, and the older of its two WAL files.
fn killed_between_flushes(directories: &Directories, later: u32) -> (PathBuf, PathBuf) {
    let engine = RocksEngine::open(directories.fresh(), &Config::default()).unwrap();
    (0..10).for_each(|n| write(&engine, n).unwrap());
    engine.flush(&[Cf::Default]).unwrap();
    (10..10 + later).for_each(|n| write(&engine, n).unwrap());
    let path = directories.fresh();
    copy_directory(engine.path(), &path);
    let [older, _] = files(&path, ".log").try_into().unwrap();
    (path, older)
}

/// Appends the first bytes of a record, as a write does that finds the disk full.
fn append_torn_record(wal: &Path, bytes: usize) {
    let record = &std::fs::read(wal).unwrap()[..bytes];
    let mut file = OpenOptions::new().append(true).open(wal).unwrap();
    file.write_all(record).unwrap();
}

/// RocksDB starts a flush by itself to resume from a full disk, and also before a compaction.
#[test]
fn flush_that_rocksdb_starts_covers_all_column_families() {
    let directories = Directories::new();
    let engine = RocksEngine::open(directories.fresh(), &Config::default()).unwrap();
    write(&engine, 0).unwrap();

    engine.compact_range(Cf::Default, None, None).unwrap();

    let stats = engine.stats();
    let write_cf = stats.cfs.iter().find(|stats| stats.cf == Cf::Write);
    assert!(write_cf.unwrap().live_file_bytes > 0);
}

/// Without atomic flushes, an earlier release resumed by flushing one column family after another.
#[test]
fn engine_opens_after_a_kill_while_it_resumes_from_a_full_disk() {
    let directories = Directories::new();
    // Part of a header, and part of a payload.
    for torn_bytes in [3, 1000] {
        let (path, older) = killed_between_flushes(&directories, 0);
        append_torn_record(&older, torn_bytes);
        assert_recovers(&path, 10);
        assert_recovers(&path, 10);
    }
}

#[test]
fn wal_that_lacks_synced_writes_after_a_partial_flush_is_corruption() {
    let directories = Directories::new();
    let (path, older) = killed_between_flushes(&directories, 0);
    let wal = OpenOptions::new().write(true).open(older).unwrap();
    wal.set_len(wal.metadata().unwrap().len() - 100).unwrap();
    let opened = RocksEngine::open(path, &Config::default()).map(drop);
    assert!(matches!(opened, Err(Error::Corruption(_))), "{opened:?}");
}

/// The incomplete record may be a write with a corrupt length, so skipping it could leave a hole.
#[test]
fn writes_after_an_incomplete_record_are_not_recovered_over_a_hole() {
    let directories = Directories::new();
    let (path, older) = killed_between_flushes(&directories, 3);
    let length = older.metadata().unwrap().len();
    // The last write is one record. Its length now reaches beyond the end of the file.
    let wal = OpenOptions::new().write(true).open(older).unwrap();
    wal.write_all_at(&[0x20], length - RECORD_BYTES + 5)
        .unwrap();
    let opened = RocksEngine::open(path, &Config::default()).map(drop);
    assert!(matches!(opened, Err(Error::Corruption(_))), "{opened:?}");
}
