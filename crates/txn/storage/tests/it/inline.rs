//! Gets and small commands that are served inline, and those that fall back to the pool.

use engine_mem::MemEngine;
use engine_rocks::RocksEngine;
use engine_traits::{Cf, KvEngine, WriteBatch as _, WriteOptions};
use futures::FutureExt as _;
use mvcc::ValueEntry;
use storage::{Error, GetCommand, PessimisticLocked, Result};
use test_tools::requests;
use txn_types::{Key, TimeStamp, Write, WriteType};

use crate::harness::{Client as _, Response, TxnRequest as _, World, tracker};

fn put(engine: &impl KvEngine, cf: Cf, key: &Key, value: &[u8]) {
    let mut batch = engine.write_batch();
    batch.put(cf, &keys::data_key(key.as_encoded()), value);
    engine.write(batch, &WriteOptions::SYNCED).unwrap();
}

fn put_version(engine: &impl KvEngine, key: &[u8], ts: u64, write_type: WriteType) {
    let value = (write_type == WriteType::Put).then(|| b"v".to_vec());
    let write = Write::new(write_type, TimeStamp::new(ts), value);
    let versioned = Key::from_raw(key).append_ts(TimeStamp::new(ts));
    put(engine, Cf::Write, &versioned, &write.as_ref().to_bytes());
}

fn get<K: KvEngine>(world: &World<K>, key: &[u8]) -> Response<Option<ValueEntry>> {
    world.storage.get_at(world.context(), key, 1000)
}

fn raw_get<K: KvEngine>(world: &World<K>, key: &[u8]) -> Response<Option<Vec<u8>>> {
    world.storage.get_raw(world.context(), key)
}

fn value(found: Result<Option<ValueEntry>>) -> Option<Vec<u8>> {
    found.unwrap().map(|entry| entry.value)
}

/// Nothing of the pool runs unless the stepper does.
#[test]
fn cached_get_is_served_inline() {
    let world = World::new(1);
    put_version(&world.engine, b"a", 10, WriteType::Put);
    world.put_raw(b"r", b"w");
    let found = get(&world, b"a").now_or_never().unwrap();
    assert_eq!(value(found).unwrap(), b"v");
    assert_eq!(value(get(&world, b"b").now_or_never().unwrap()), None);
    let found = raw_get(&world, b"r").now_or_never().unwrap();
    assert_eq!(found.unwrap().unwrap(), b"w");
    let concurrency = world.storage.concurrency_manager();
    assert_eq!(concurrency.max_ts(), TimeStamp::new(1000));
}

#[test]
fn errors_are_returned_inline() {
    let world = World::new(1);
    let mut ctx = world.context();
    ctx.set_region_id(77);
    let elsewhere = world.storage.get_raw(ctx, b"r").now_or_never().unwrap();
    let Err(Error::Kv(kv::Error::Region(error))) = elsewhere else {
        panic!("{elsewhere:?}");
    };
    assert!(error.has_region_not_found());
}

#[test]
fn get_of_a_key_with_many_versions_runs_in_the_pool() {
    let world = World::new(1);
    put_version(&world.engine, b"a", 10, WriteType::Put);
    for ts in 11..200 {
        put_version(&world.engine, b"a", ts, WriteType::Rollback);
    }
    let mut found = get(&world, b"a");
    assert!((&mut found).now_or_never().is_none());
    assert_eq!(value(world.run(found)).unwrap(), b"v");
}

#[test]
fn get_that_needs_disk_io_runs_in_the_pool() {
    let directory = tempfile::TempDir::new().unwrap();
    let open = || RocksEngine::open(directory.path(), &engine_rocks::Config::default()).unwrap();
    let engine = open();
    put_version(&engine, b"a", 10, WriteType::Put);
    put(
        &engine,
        Cf::Default,
        &Key::from_encoded(b"r".to_vec()),
        b"w",
    );
    engine.flush(&Cf::DATA).unwrap();
    for cf in Cf::DATA {
        // Otherwise the engine does so when it opens the files, and what was read before is not in
        // the new ones' cache.
        engine.compact_range(cf, None, None).unwrap();
    }
    drop(engine);

    let world = World::over(open(), 1, &storage::Config::default());
    let mut found = get(&world, b"a");
    assert!((&mut found).now_or_never().is_none());
    assert_eq!(value(world.run(found)).unwrap(), b"v");
    let mut found = raw_get(&world, b"r");
    assert!((&mut found).now_or_never().is_none());
    assert_eq!(world.run(found).unwrap().unwrap(), b"w");
    // Once read it is in the cache.
    let found = get(&world, b"a").now_or_never().unwrap();
    assert_eq!(value(found).unwrap(), b"v");
    let found = raw_get(&world, b"r").now_or_never().unwrap();
    assert_eq!(found.unwrap().unwrap(), b"w");
}

#[test]
fn raw_scan_is_served_inline_only_if_it_is_short_and_cached() {
    let directory = tempfile::TempDir::new().unwrap();
    let open = || RocksEngine::open(directory.path(), &engine_rocks::Config::default()).unwrap();
    let raw_key = |key: &[u8]| Key::from_encoded(key.to_vec());

    let engine = open();
    put(&engine, Cf::Default, &raw_key(b"b"), b"on disk");
    engine.flush(&Cf::DATA).unwrap();
    engine.compact_range(Cf::Default, None, None).unwrap();
    drop(engine);

    let world = World::over(open(), 1, &storage::Config::default());
    world.put(Cf::Default, &raw_key(b"a"), b"in memory");

    let scan = |limit| world.storage.scan_raw(world.context(), limit);
    let scan_in_pool = |limit| {
        let mut pairs = scan(limit);
        assert!((&mut pairs).now_or_never().is_none());
        world.run(pairs).unwrap()
    };

    // The pair in the memtable must not pass for the whole result.
    let pairs = scan_in_pool(16);
    assert_eq!(pairs.len(), 2);

    assert_eq!(scan(16).now_or_never().unwrap().unwrap(), pairs);
    assert_eq!(scan_in_pool(17), pairs);

    world.put(Cf::Default, &raw_key(b"c"), &vec![0; 100 << 10]);
    world.put(Cf::Default, &raw_key(b"d"), b"after a large value");
    assert_eq!(scan_in_pool(16).len(), 4);
}

#[test]
fn the_cost_of_a_get_counts_once() {
    let world: World<MemEngine> = World::new(1);
    put_version(&world.engine, b"a", 10, WriteType::Put);
    for ts in 11..200 {
        put_version(&world.engine, b"a", ts, WriteType::Rollback);
    }
    let account = tracker();
    let ts = TimeStamp::new(1000);
    let command = GetCommand::new(world.context(), Key::from_raw(b"a"), ts, account.clone());
    let found = world.storage.get(command);
    assert_eq!(value(world.run(found)).unwrap(), b"v");
    account.with(|account| {
        assert_eq!(account.scan.processed_versions, 1);
        assert_eq!(account.scan.lock.total, 1);
    });
}

/// Locks the keys `[0]` to `[count - 1]`.
fn lock(world: &World, start: u64, count: u8) -> Response<PessimisticLocked> {
    let keys = (0..count).map(|key| [key]);
    world.send(requests::pessimistic_lock(keys, start, start))
}

fn world_with_locks_in_memory() -> World {
    let world = World::new(1);
    world.storage.set_pessimistic_txn(&lock_manager::Config {
        pipelined: true,
        in_memory: true,
        ..lock_manager::Config::default()
    });
    world
}

#[test]
fn a_lock_in_memory_needs_no_thread_of_the_pool() {
    let world = world_with_locks_in_memory();
    lock(&world, 10, 4).now_or_never().unwrap().unwrap();
    let before = world.storage.scheduler().latches_in_use();
    assert_eq!((before, world.storage.memory_quota().used()), (0, 0));
    let mut waits = lock(&world, 11, 1);
    assert!((&mut waits).now_or_never().is_none());
    assert_eq!(world.storage.lock_wait_info().len(), 1, "not in the pool");
}

#[test]
fn large_command_runs_in_the_pool() {
    let world = world_with_locks_in_memory();
    let mut large = lock(&world, 10, 17);
    assert!((&mut large).now_or_never().is_none());
    world.run(large).unwrap();
}

/// A command that falls back to the pool holds no latches while it is queued there.
#[test]
fn a_command_that_must_read_a_file_begins_again_in_the_pool() {
    let world = world_with_locks_in_memory();
    world.engine.miss_every(1);
    let account = tracker();
    let mut locks = lock(&world, 10, 2);
    let rollback = requests::rollback(["k"], 20);
    let rollback = rollback.into_command(world.context()).unwrap();
    let rollback = world.storage.sched_txn_command(rollback, account.clone());
    let mut rollback = Box::pin(rollback);
    assert!((&mut locks).now_or_never().is_none());
    assert!((&mut rollback).now_or_never().is_none());
    assert_eq!(world.storage.scheduler().latches_in_use(), 0);
    world.run(locks).unwrap();
    world.run(rollback).unwrap();
    account.with(|account| assert_eq!(account.scan.lock.total, 1, "its cost counts once"));
    assert_eq!(world.storage.scheduler().latches_in_use(), 0);
}
