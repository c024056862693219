//! Reads concurrent with async commit and 1PC transactions.

use std::sync::Arc;

use concurrency_manager::{LockGuard, MemoryLock, TsoView};
use futures::FutureExt as _;
use kvproto_core::kvrpcpb::{Context, PrewriteRequest};
use storage::{Config, Error, PrewriteResult, Result, ScanOptions};
use test_tools::requests;
use txn_types::{Key, Lock, LockType, TimeStamp};

use crate::harness::{Client as _, World, tracker};

fn key(name: &str) -> Key {
    Key::from_raw(name.as_bytes())
}

fn request(start: u64, one_pc: bool) -> PrewriteRequest {
    PrewriteRequest {
        use_async_commit: !one_pc,
        try_one_pc: one_pc,
        ..requests::prewrite([requests::put("k", "v")], start)
    }
}

fn publish(world: &World, name: &str, lock_type: LockType, one_pc: bool) -> LockGuard {
    let cm = world.storage.concurrency_manager();
    let made = cm.publish(&key(name), |max_ts| {
        let mut lock = Lock::new(lock_type, b"k".to_vec(), 10.into(), 3000);
        lock.min_commit_ts = max_ts.max(10.into()).next();
        Some(MemoryLock::of(&lock, one_pc))
    });
    made.unwrap()
}

fn get(world: &World, ctx: Context, ts: TimeStamp) -> Result<bool> {
    let read = world.storage.get_at(ctx, b"k", ts.into_inner());
    world.run(read).map(|found| found.is_some())
}

fn is_locked<T>(result: &Result<T>) -> bool {
    matches!(result, Err(Error::Mvcc(mvcc::Error::KeyIsLocked(_))))
}

#[test]
fn trap_1_read_before_publish_race() {
    let mut outcomes = [0; 3];
    for seed in 0..300 {
        let world = World::new(seed);
        let keys = vec![key("k")];
        let ctx = world.context();
        // Both are begun before either makes a step.
        let prewrite = world.send(request(10, seed % 2 == 0));
        let read = world
            .storage
            .batch_get(ctx, keys, 60.into(), false, tracker());
        let (written, read) = world.run(futures::future::join(prewrite, read));
        let PrewriteResult {
            min_commit_ts,
            one_pc_commit_ts,
            ..
        } = written.unwrap();
        let commit_ts = min_commit_ts.max(one_pc_commit_ts);
        let locked = match &read {
            Err(_) => is_locked(&read),
            Ok(pairs) => pairs.first().is_some_and(is_locked),
        };
        let seen = read.is_ok_and(|pairs| pairs.iter().any(Result::is_ok));
        let outcome = match commit_ts > 60.into() {
            true => 0,
            false if locked => 1,
            false => 2,
        };
        outcomes[outcome] += 1;
        assert!(
            (outcome == 0 && !locked && !seen) || outcome == 1 || (outcome == 2 && seen),
            "seed {seed}: committed at {commit_ts}, locked {locked}, seen {seen}"
        );
    }
    assert!(outcomes[0] > 0, "the read never came first: {outcomes:?}");
    assert!(
        outcomes[1] + outcomes[2] > 0,
        "the write never came first: {outcomes:?}"
    );
}

#[test]
fn commit_at_the_timestamp_of_an_ingest_falls_back_to_two_phases() {
    let ingest_ts = TimeStamp::for_ingest(u64::from(TimeStamp::INGEST_BATCH_SIZE).into());

    for one_pc in [false, true] {
        let commit_ts_after_read = |read_ts: TimeStamp| {
            let world = World::new(1);
            let tso_view = TsoView::new(ingest_ts.next(), None, &world.stepper.runtime());
            let manager = world.storage.concurrency_manager();
            manager.set_tso_view(Arc::new(tso_view));

            get(&world, world.context(), read_ts).unwrap();

            let written: PrewriteResult = world.run(world.send(request(10, one_pc))).unwrap();
            written.min_commit_ts.max(written.one_pc_commit_ts)
        };

        assert_eq!(commit_ts_after_read(ingest_ts.prev()), TimeStamp::zero());
        assert_eq!(commit_ts_after_read(ingest_ts), ingest_ts.next());
    }
}

#[test]
fn a_lock_in_memory_blocks_reads_as_a_written_one() {
    let world = World::new(1);
    let _guard = publish(&world, "k", LockType::Put, false);
    assert!(!get(&world, world.context(), 10.into()).unwrap());
    assert!(is_locked(&get(&world, world.context(), 11.into())));
    let mut bypassing = world.context();
    bypassing.set_resolved_locks(vec![10]);
    assert!(!get(&world, bypassing, 11.into()).unwrap());
    let mut read_committed = world.context();
    read_committed.set_isolation_level(kvproto_core::kvrpcpb::IsolationLevel::RC);
    assert!(!get(&world, read_committed, 11.into()).unwrap());
    let options = ScanOptions {
        limit: 10,
        ..ScanOptions::default()
    };
    let scan = |start: &str, end: &str| {
        let ctx = world.context();
        let (start, end) = (key(start), Some(key(end)));
        world.run(
            world
                .storage
                .scan(ctx, start, end, options, 20.into(), tracker()),
        )
    };
    assert!(is_locked(&scan("a", "z")));
    assert!(scan("l", "z").is_ok());
    assert!(scan("a", "k").is_ok());
}

#[test]
fn a_lock_in_memory_keeps_replicas_from_reading() {
    let world = World::new(1);
    let _guard = publish(&world, "k", LockType::Put, false);
    let index = |ts: TimeStamp, start: &str, end: Option<&str>| {
        let ranges = vec![(key(start), end.map(key))];
        let pending_read = world.storage.read_index(world.context(), ts, ranges);
        world.run(pending_read)
    };
    assert!(is_locked(&index(60.into(), "a", Some("z"))));
    assert!(is_locked(&index(60.into(), "a", None)));
    assert!(index(60.into(), "l", None).is_ok());
    assert!(index(9.into(), "a", None).is_ok());
    // Every commit timestamp computed from now on is above the read.
    assert_eq!(world.storage.concurrency_manager().max_ts(), 60.into());
    // The primary lock is passed by the leader's own read of the latest version, and by no
    // replica's.
    assert!(is_locked(&index(TimeStamp::max(), "a", None)));
}

#[test]
fn trap_4_max_ts_read_on_a_primary() {
    let world = World::new(1);
    let guard = publish(&world, "k", LockType::Put, false);
    assert!(!get(&world, world.context(), TimeStamp::max()).unwrap());
    let mut replica = world.context();
    replica.set_replica_read(true);
    assert!(is_locked(&get(&world, replica, TimeStamp::max())));
    drop(guard);
    let _guard = publish(&world, "k", LockType::Put, true);
    assert!(is_locked(&get(&world, world.context(), TimeStamp::max())));
    // Trap 3: none of these raised max_ts.
    assert_eq!(world.storage.concurrency_manager().max_ts(), 0.into());
}

#[test]
fn a_scan_of_locks_waits_for_every_lock_in_memory() {
    let world = World::new(1);
    let _guard = publish(&world, "k", LockType::Lock, true);
    let scan = |max: u64, end: Option<Key>| {
        let ctx = world.context();
        let storage = &world.storage;
        world.run(storage.scan_lock(ctx, max.into(), None, end, 0, tracker()))
    };
    assert!(is_locked(&scan(10, None)));
    assert!(scan(9, None).is_ok());
    assert!(scan(10, Some(key("k"))).is_ok());
}

#[test]
fn memory_locks_are_released_when_a_prewrite_succeeds_or_fails() {
    for early in [false, true] {
        let config = Config {
            enable_async_apply_prewrite: early,
            ..Config::default()
        };
        let world = World::over(engine_mem::MemEngine::new(), 1, &config);
        let run = |start| world.execute(request(start, false));
        assert_eq!(run(10).unwrap().min_commit_ts, 11.into());
        world.stepper.run_until_stalled();
        let cm = world.storage.concurrency_manager();
        assert_eq!(cm.memory_lock_count(), 0);
        assert_eq!(run(12).unwrap().locks.len(), 1);
        assert_eq!(cm.memory_lock_count(), 0);
        assert_eq!(world.storage.scheduler().latches_in_use(), 0);
    }
}

/// A memory lock blocks a read whose snapshot would be rejected, and a rejected read still raises
/// `max_ts`. So a read raises `max_ts` first, then checks the memory locks, and takes its snapshot
/// last.
#[test]
fn reads_raise_max_ts_then_look_at_memory_and_take_their_snapshot_last() {
    let world = World::new(1);
    let (storage, cm) = (&world.storage, world.storage.concurrency_manager());
    let _guard = publish(&world, "k", LockType::Put, false);
    let mut elsewhere = world.context();
    elsewhere.mut_region_epoch().set_version(99);
    let ctx = || elsewhere.clone();
    let (start, end) = (key("a"), Some(key("z")));
    let options = ScanOptions {
        limit: 10,
        ..ScanOptions::default()
    };
    let reverse = ScanOptions {
        reverse: true,
        ..options
    };
    let keys = vec![key("k")];
    assert!(is_locked(&get(&world, ctx(), 20.into())));
    assert_eq!(cm.max_ts(), 20.into());
    assert!(is_locked(&world.run(storage.batch_get(
        ctx(),
        keys,
        30.into(),
        false,
        tracker()
    ))));
    assert_eq!(cm.max_ts(), 30.into());
    let scan = storage.scan(
        ctx(),
        start.clone(),
        end.clone(),
        options,
        40.into(),
        tracker(),
    );
    assert!(is_locked(&world.run(scan)));
    assert_eq!(cm.max_ts(), 40.into());
    let scan = storage.scan(
        ctx(),
        key("z"),
        Some(start.clone()),
        reverse,
        50.into(),
        tracker(),
    );
    assert!(is_locked(&world.run(scan)));
    assert_eq!(cm.max_ts(), 50.into());
    let scan = storage.scan_lock(ctx(), 60.into(), Some(start), end, 0, tracker());
    assert!(is_locked(&world.run(scan)));
    assert_eq!(cm.max_ts(), 60.into());
}

/// Even an early response implies durability: none is sent before the engine's writer has run.
#[test]
fn no_commit_is_acknowledged_before_it_is_durable() {
    let config = Config {
        enable_async_apply_prewrite: true,
        ..Config::default()
    };
    for one_pc in [false, true] {
        let world = World::over(engine_mem::MemEngine::new(), 1, &config);
        let mut response = world.send(request(10, one_pc));
        assert!((&mut response).now_or_never().is_none());
        world.run(response).unwrap();
    }
}
