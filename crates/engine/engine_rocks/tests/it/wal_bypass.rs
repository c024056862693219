//! A busy engine of a store writes past its WAL, and still recovers a prefix of its writes.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::thread;

use engine_rocks::{CfConfig, Config, RocksEngine};
use engine_traits::{
    Cf, EngineIterator, IterOptions, Iterable, KvEngine, Peekable, WriteBatch, WriteOptions,
};
use online_config::ReadableSize;
use test_case::test_case;

use crate::fixture::{Directories, copy_directory, open_replicated};

const VALUE: [u8; 1000] = [7; 1000];

/// With this size the bypass begins after about 130 writes, and a memtable holds about 1,000.
const MEMTABLE: ReadableSize = ReadableSize::mb(1);

fn config() -> Config {
    let cf = CfConfig {
        write_buffer_size: MEMTABLE,
        ..CfConfig::default()
    };

    Config {
        defaultcf: cf.clone(),
        writecf: cf.clone(),
        lockcf: cf,
        ..Config::default()
    }
}

/// Writes as apply does: a value, and a small record in each other column family.
fn write(engine: &RocksEngine, number: u32, options: &WriteOptions) {
    let key = number.to_be_bytes();

    let mut batch = engine.write_batch();
    batch.put(Cf::Default, &key, &VALUE);
    for cf in [Cf::Lock, Cf::Write, Cf::Raft] {
        batch.put(cf, &key, b"");
    }
    engine.write(batch, options).unwrap();
}

/// Returns an engine with `count` unsynced writes.
fn busy_engine(directories: &Directories, count: u32) -> RocksEngine {
    let engine = open_replicated(directories.fresh(), &config()).unwrap();

    for number in 0..count {
        write(&engine, number, &WriteOptions::default());
    }
    engine
}

/// Opens the directory as a killed process would leave it. Returns how many of the writes
/// `0..count` it has, after asserting that they are complete and the first ones.
fn recovered_prefix(directories: &Directories, engine: &RocksEngine, count: u32) -> u32 {
    let copy = directories.fresh();
    copy_directory(engine.path(), &copy);
    let recovered = open_replicated(copy, &config()).unwrap();

    let has = |number: &u32| {
        let found = Cf::ALL.map(|cf| recovered.get(cf, &number.to_be_bytes()).unwrap().is_some());
        assert_eq!(found, [found[0]; 4], "write {number} is torn");
        found[0]
    };

    let prefix = (0..count).take_while(has).count() as u32;
    assert_eq!((prefix..count).find(has), None, "write {prefix} is missing");
    prefix
}

#[test]
fn only_a_fenced_engine_that_is_rarely_synced_bypasses_its_wal() {
    let directories = Directories::new();
    let wal_share = |engine: RocksEngine, writes_per_sync: u32| {
        for number in 1..=2000 {
            write(&engine, number, &WriteOptions::default());
            if number % writes_per_sync == 0 {
                engine.sync_wal().unwrap();
            }
        }
        engine.stats().wal_bytes as f64 / (2000 * VALUE.len()) as f64
    };

    let unfenced = RocksEngine::open(directories.fresh(), &config()).unwrap();
    assert!(wal_share(unfenced, 2000) > 1.0);
    assert!(wal_share(busy_engine(&directories, 0), 100) > 1.0);
    assert!(wal_share(busy_engine(&directories, 0), 2000) < 0.1);
}

#[test]
fn full_memtable_of_one_column_family_is_flushed_with_the_others() {
    let directories = Directories::new();

    // Writes stall before so many memtables are unflushed.
    let count = 8000;
    let engine = busy_engine(&directories, count);
    let state = engine.wal_bypass().unwrap();

    let prefix = recovered_prefix(&directories, &engine, count);
    assert!((1000..count).contains(&prefix), "{prefix}");

    // A write takes one sequence number in each column family.
    let reported = state.last_flushed_sequence / Cf::ALL.len() as u64;
    assert!((1000..=prefix.into()).contains(&reported), "{reported}");
}

#[test_case(|engine| engine.sync_wal().unwrap(); "sync")]
#[test_case(|engine| write(engine, 499, &WriteOptions::SYNCED); "synced write")]
#[test_case(|engine| engine.flush(&[Cf::Lock]).unwrap(); "flush of one column family")]
fn sync_covers_the_bypassed_writes_and_ends_the_bypass(sync: fn(&RocksEngine)) {
    let directories = Directories::new();
    let engine = busy_engine(&directories, 500);
    assert!(recovered_prefix(&directories, &engine, 500) < 200);

    sync(&engine);
    assert_eq!(engine.wal_bypass(), None);

    write(&engine, 500, &WriteOptions::default());
    assert_eq!(recovered_prefix(&directories, &engine, 501), 501);
}

#[test]
fn closed_engine_has_all_its_writes() {
    let directories = Directories::new();
    let path = busy_engine(&directories, 500).path().to_owned();

    let reopened = open_replicated(path, &config()).unwrap();
    assert_eq!(recovered_prefix(&directories, &reopened, 500), 500);
}

#[test]
#[allow(clippy::disallowed_methods, reason = "races real threads")]
fn sync_beside_a_writer_leaves_no_hole() {
    let directories = Directories::new();

    for _ in 0..10 {
        let engine = busy_engine(&directories, 500);
        let written = AtomicU32::new(500);
        let is_synced = AtomicBool::new(false);

        let before_sync = thread::scope(|scope| {
            scope.spawn(|| {
                while !is_synced.load(Ordering::SeqCst) {
                    let number = written.load(Ordering::SeqCst);
                    write(&engine, number, &WriteOptions::default());
                    written.store(number + 1, Ordering::SeqCst);
                }
            });

            let before_sync = written.load(Ordering::SeqCst);
            let synced = engine.sync_wal();
            is_synced.store(true, Ordering::SeqCst);

            synced.unwrap();
            before_sync
        });

        // If the engine is in its WAL again, this write would be recovered behind any hole.
        let last = written.into_inner();
        write(&engine, last, &WriteOptions::default());
        assert!(recovered_prefix(&directories, &engine, last + 1) >= before_sync);
    }
}

/// Otherwise each flush of the locks would also leave a small SST in every other column family.
#[test]
fn frequent_flushes_of_locks_end_the_bypass() {
    let directories = Directories::new();
    let engine = open_replicated(directories.fresh(), &Config::default()).unwrap();
    let unsynced = WriteOptions::default();

    // A flush of all column families, as a full memtable causes, leaves the bypass on.
    for number in 0..5000 {
        write(&engine, number, &unsynced);
    }
    engine.compact_range(Cf::Default, None, None).unwrap();

    let mut unlocks = engine.write_batch();
    for number in 0..5000_u32 {
        unlocks.delete(Cf::Lock, &number.to_be_bytes());
    }
    engine.write(unlocks, &unsynced).unwrap();
    write(&engine, 5000, &unsynced);
    assert!(engine.wal_bypass().is_some());

    let mut locks = engine.iter(Cf::Lock, IterOptions::default()).unwrap();
    locks.seek_to_first().unwrap();
    write(&engine, 5001, &unsynced);

    assert_eq!(engine.wal_bypass(), None);
}
