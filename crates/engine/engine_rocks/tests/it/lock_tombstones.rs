//! The tombstones of released locks do not keep slowing down scans.

use std::path::PathBuf;
use std::time::Duration;

use engine_rocks::{Config, RocksEngine};
use engine_traits::{
    Cf, EngineIterator, Error, IterOptions, Iterable, KvEngine, WriteBatch, WriteOptions,
};
use runtime::Runtime;
use test_case::test_case;

use crate::fixture::{Directories, open_replicated, put};

type Open = fn(PathBuf, &Config) -> Result<RocksEngine, Error>;

/// Locks that are taken and released, as many as ten thousand transactions leave.
fn take_and_release(engine: &RocksEngine) {
    for n in 0..10_000_u32 {
        let key = n.to_be_bytes();
        let mut locked = engine.write_batch();
        locked.put(Cf::Lock, &key, &[7; 40]);
        engine.write(locked, &WriteOptions::default()).unwrap();
        let mut released = engine.write_batch();
        released.delete(Cf::Lock, &key);
        engine.write(released, &WriteOptions::default()).unwrap();
    }
}

/// Seeks to the first lock, skipping at most `max_skipped_internal` tombstones.
fn scan(engine: &RocksEngine, max_skipped_internal: u64) -> Result<bool, Error> {
    let options = IterOptions {
        max_skipped_internal,
        ..IterOptions::default()
    };
    let mut iter = Iterable::iter(&engine.snapshot(), Cf::Lock, options).unwrap();
    iter.seek_to_first()
}

#[test_case(RocksEngine::open; "plain")]
#[test_case(open_replicated; "fenced")]
fn scan_over_many_tombstones_triggers_their_removal(open: Open) {
    let directories = Directories::new();
    let engine = open(directories.fresh(), &Config::default()).unwrap();
    put(&engine, b"other", b"value");
    let mut unlock = engine.write_batch();
    unlock.delete(Cf::Lock, b"other");
    engine.write(unlock, &WriteOptions::default()).unwrap();

    let runtime = Runtime::system("dead-locks", 1).unwrap();
    take_and_release(&engine);
    assert_eq!(scan(&engine, 100), Err(Error::TooManySkipped));
    let mut waits = 0;
    while scan(&engine, 0).is_ok_and(|found| !found) && scan(&engine, 100).is_err() {
        waits += 1;
        assert!(
            waits < 60,
            "the lock tombstones are still there: {:?}",
            engine.stats()
        );
        // Flush and compaction run in the background. The next lock write triggers the flush.
        let mut write = engine.write_batch();
        write.delete(Cf::Lock, b"z");
        engine.write(write, &WriteOptions::default()).unwrap();
        futures::executor::block_on(runtime.timer.sleep(Duration::from_millis(50)));
    }

    // Such flushes can be frequent, and would leave many small SSTs in the other column families.
    let mut others = engine.stats().cfs;
    others.retain(|stats| stats.cf != Cf::Lock);
    assert!(others.iter().all(|stats| stats.live_file_bytes == 0));
}
