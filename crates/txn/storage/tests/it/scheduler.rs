//! The lifecycle of a command: admission, latches, deadline, limits, and clients that disconnect.

use std::collections::BTreeSet;
use std::time::Duration;

use engine_mem::MemEngine;
use engine_traits::{Cf, Peekable};
use futures::FutureExt as _;
use futures::future::join_all;
use kvproto_core::kvrpcpb::PrewriteRequest;
use online_config::ReadableSize;
use storage::{Config, Error};
use test_tools::requests;
use txn_types::{Key, TimeStamp};

use crate::harness::{Client as _, TxnRequest as _, World, tracker};

fn prewrite(start: u64, keys: &[&[u8]], value: &[u8]) -> PrewriteRequest {
    requests::prewrite(keys.iter().map(|key| requests::put(key, value)), start)
}

fn is_locked(engine: &MemEngine, key: &[u8]) -> bool {
    let key = keys::data_key(Key::from_raw(key).as_encoded());
    engine.get(Cf::Lock, &key).unwrap().is_some()
}

fn assert_idle(world: &World) {
    assert_eq!(world.storage.scheduler().latches_in_use(), 0);
    assert_eq!(world.storage.scheduler().pending_bytes(), 0);
}

#[test]
fn prewrites_on_overlapping_keys_are_atomic() {
    for seed in 0..20 {
        let world = World::new(seed);
        let all: [&[u8]; 4] = [b"a", b"b", b"c", b"d"];
        let commands = (0..12usize).map(|n| {
            let mut keys = [all[n % 4], all[(n + 1) % 4], all[(n * 3) % 4]];
            keys.rotate_left(n % 3);
            world.send(prewrite(n as u64 + 1, &keys, b"v"))
        });
        let results = world.run(join_all(commands));
        for (n, result) in results.into_iter().enumerate() {
            // A rejected prewrite reports the locks of others and leaves none of its own.
            let rejected = !result.unwrap().locks.is_empty();
            let locked = all.iter().any(|key| {
                let lock = world.run(world.storage.scan_lock(
                    world.context(),
                    TimeStamp::max(),
                    Some(Key::from_raw(key)),
                    None,
                    1,
                    tracker(),
                ));
                lock.unwrap()
                    .first()
                    .is_some_and(|lock| lock.get_lock_version() == n as u64 + 1)
            });
            assert!(!(rejected && locked), "seed {seed}, transaction {}", n + 1);
        }
        assert_idle(&world);
    }
}

/// Runs concurrent transactions of 3,000 keys each, and returns how many of their prewrites and
/// commits have waited for a latch. Each transaction writes the keys with one of `prefixes`.
fn latch_waiters_of_bulk_loads(prefixes: &[&str]) -> usize {
    const KEYS: usize = 3_000;

    let world = World::new(1);
    let mut trackers = Vec::new();
    let mut loads = Vec::new();

    for (start_ts, prefix) in (10..).zip(prefixes) {
        let keys: Vec<_> = (0..KEYS)
            .map(|number| format!("{prefix} {number:05}"))
            .collect();
        let keys: Vec<_> = keys.iter().map(String::as_bytes).collect();
        let prewrite = prewrite(start_ts, &keys, b"v");
        let prewrite = prewrite.into_command(world.context()).unwrap();
        let commit = requests::commit(&keys, start_ts, start_ts + 100);
        let commit = commit.into_command(world.context()).unwrap();

        let prewrite_tracker = tracker();
        let commit_tracker = tracker();
        trackers.extend([prewrite_tracker.clone(), commit_tracker.clone()]);

        let storage = world.storage.clone();
        loads.push(world.start(async move {
            storage
                .sched_txn_command(prewrite, prewrite_tracker)
                .await?;
            storage.sched_txn_command(commit, commit_tracker).await
        }));
    }

    // Time passes only between steps, so a latch that is free is acquired in no time.
    while world.stepper.step() {
        world
            .stepper
            .virtual_clock()
            .advance(Duration::from_millis(1));
    }

    // Of the transactions on the same keys, only one can commit.
    let outcomes = world.run(join_all(loads));
    let committed = outcomes.iter().filter(|outcome| outcome.is_ok()).count();
    assert_eq!(
        committed,
        BTreeSet::from_iter(prefixes).len(),
        "{outcomes:?}"
    );

    trackers
        .iter()
        .filter(|tracker| tracker.snapshot().write.latch_wait_ns > 0)
        .count()
}

#[test]
fn bulk_loads_of_different_keys_do_not_wait_for_each_other() {
    assert_eq!(
        latch_waiters_of_bulk_loads(&["a", "b", "c", "d", "e", "f"]),
        0
    );

    // Loads of the same keys do wait, which shows that a wait would be counted.
    assert!(latch_waiters_of_bulk_loads(&["a", "a", "a"]) > 0);
}

#[test]
fn dropped_client_loses_no_latch_and_the_command_runs_to_its_end() {
    for steps in 0..12 {
        let world = World::new(steps);
        let keys: [&[u8]; 2] = [b"a", b"b"];
        let begun = world.send(prewrite(10, &keys, b"v"));
        for _ in 0..steps {
            world.stepper.step();
        }
        drop(begun);
        world.stepper.run_until_stalled();
        assert_idle(&world);
        let after = world.send(requests::commit(keys, 10, 20));
        assert_eq!(
            world.run(after).unwrap(),
            TimeStamp::new(20),
            "dropped after {steps} steps"
        );
    }
}

#[test]
fn dropped_client_does_not_keep_a_put_from_being_written() {
    for polls in 0..3 {
        let world = World::new(polls);
        let mut begun = world.storage.put_raw(world.context(), b"k", b"v");
        for _ in 0..polls {
            assert!(begun.as_mut().now_or_never().is_none());
        }
        drop(begun);
        world.stepper.run_until_stalled();
        assert_idle(&world);
        let key = keys::data_key(b"k");
        assert_eq!(world.engine.get(Cf::Default, &key).unwrap().unwrap(), b"v");
        world.put_raw(b"k", b"w");
        assert_idle(&world);
    }
}

#[test]
fn dropped_client_does_not_leave_a_region_half_resolved() {
    let world = World::new(3);
    let names: Vec<Vec<u8>> = (0..600).map(|n| format!("k{n:04}").into_bytes()).collect();
    let keys: Vec<&[u8]> = names.iter().map(Vec::as_slice).collect();
    world.execute(prewrite(10, &keys, b"v")).unwrap();
    let mut resolving = world.send(requests::resolve_lock(10, 20));
    // Begun: the first poll starts the task of the region.
    assert!(resolving.as_mut().now_or_never().is_none());
    drop(resolving);
    world.stepper.run_until_stalled();
    assert!(keys.iter().all(|key| !is_locked(&world.engine, key)));
    assert_idle(&world);
}

#[test]
fn passed_deadline_writes_nothing() {
    let world = World::new(1);
    let mut ctx = world.context();
    ctx.set_max_execution_duration_ms(5);
    let late = world
        .storage
        .send(ctx.clone(), prewrite(10, &[b"a".as_slice()], b"v"));
    world
        .stepper
        .virtual_clock()
        .advance(Duration::from_millis(6));
    assert!(matches!(world.run(late), Err(Error::DeadlineExceeded)));
    assert!(!is_locked(&world.engine, b"a"));
    assert_idle(&world);
    let read = world.storage.batch_get(
        ctx.clone(),
        vec![Key::from_raw(b"a")],
        TimeStamp::new(5),
        false,
        tracker(),
    );
    world
        .stepper
        .virtual_clock()
        .advance(Duration::from_millis(6));
    assert!(matches!(world.run(read), Err(Error::DeadlineExceeded)));
    let in_time = world
        .storage
        .send(ctx, prewrite(10, &[b"a".as_slice()], b"v"));
    world.run(in_time).unwrap();
    assert!(is_locked(&world.engine, b"a"));
}

#[test]
fn too_many_pending_bytes_reject_the_next_command() {
    let config = Config {
        scheduler_pending_write_threshold: ReadableSize(100),
        ..Config::default()
    };
    let world = World::over(MemEngine::new(), 1, &config);
    let command = |start: u64, key: &[u8]| world.send(prewrite(start, &[key], &[b'v'; 200]));
    // Larger than the limit alone: it must have its turn.
    let first = command(10, b"a");
    let second = command(11, b"b");
    assert!(matches!(world.run(second), Err(Error::SchedTooBusy)));
    world.run(first).unwrap();
    assert_idle(&world);
    world.run(command(12, b"c")).unwrap();
    assert!(!is_locked(&world.engine, b"b"));
}

#[test]
fn no_flood_of_new_data_keeps_a_transaction_from_its_end() {
    let config = Config {
        scheduler_pending_write_threshold: ReadableSize(100),
        memory_quota: ReadableSize::kb(64),
        ..Config::default()
    };
    let world = World::over(MemEngine::new(), 1, &config);
    world.execute(prewrite(10, &[b"a"], b"v")).unwrap();
    // It uses the whole pending write budget, and nearly all memory.
    let flood = world.send(prewrite(11, &[b"b"], &vec![b'v'; 60_000]));
    let rejected = world.send(prewrite(12, &[b"c"], b"v"));
    assert!(matches!(
        rejected.now_or_never(),
        Some(Err(Error::SchedTooBusy))
    ));
    let ended = world.send(requests::commit(["a"], 10, 20));
    assert_eq!(world.run(ended).unwrap(), TimeStamp::new(20));
    world.run(flood).unwrap();
    assert_idle(&world);
    assert_eq!(world.storage.memory_quota().used(), 0);
}

#[test]
fn many_short_keys_take_memory_though_they_are_few_bytes() {
    const KEYS: u32 = 10_000;
    let names: Vec<_> = (0..KEYS).map(u32::to_be_bytes).collect();
    let keys: Vec<&[u8]> = names.iter().map(<[u8; 4]>::as_slice).collect();
    let run = |quota| {
        let config = Config {
            memory_quota: quota,
            ..Config::default()
        };
        let world = World::over(MemEngine::new(), 1, &config);
        let locking = world.send(prewrite(10, &keys, b""));
        let used = world.storage.memory_quota().used();
        (world.run(locking).map(drop), used)
    };
    let (locked, used) = run(ReadableSize::mb(8));
    locked.unwrap();
    assert!(used > 2 << 20, "{used}");
    // The error is not "busy", because a retry could never succeed.
    let rejected = run(ReadableSize::mb(2)).0;
    assert!(
        matches!(
            rejected,
            Err(Error::WriteTooLarge {
                limit: 2_097_152,
                ..
            })
        ),
        "{rejected:?}"
    );
}

#[test]
fn oversized_write_is_rejected_entirely() {
    let config = Config {
        max_key_size: ReadableSize(64),
        max_write_size: ReadableSize(1000),
        ..Config::default()
    };
    let world = World::over(MemEngine::new(), 1, &config);
    let run = |keys: &[&[u8]], len: usize| world.execute(prewrite(10, keys, &vec![b'v'; len]));
    assert!(matches!(
        run(&[b"a"], 1001),
        Err(Error::ValueTooLarge {
            size: 1001,
            limit: 1000
        })
    ));
    assert!(matches!(
        run(&[b"a", b"b"], 500),
        Err(Error::WriteTooLarge { limit: 1000, .. })
    ));
    assert!(!is_locked(&world.engine, b"a") && !is_locked(&world.engine, b"b"));
    run(&[b"a"], 500).unwrap();
    assert_idle(&world);
}

#[test]
fn failed_snapshot_releases_the_latches() {
    let world = World::new(1);
    let mut foreign = world.context();
    foreign.mut_region_epoch().set_version(99);
    let keys: [&[u8]; 1] = [b"a"];
    let rejected = world.storage.send(foreign, prewrite(10, &keys, b"v"));
    assert!(matches!(
        world.run(rejected),
        Err(Error::Kv(kv::Error::Region(_)))
    ));
    assert_idle(&world);
    world.execute(prewrite(10, &keys, b"v")).unwrap();
}

#[test]
fn one_seed_gives_one_trace() {
    let trace = |seed| {
        let world = World::new(seed);
        let commands =
            (0..8u64).map(|n| world.start(world.send(prewrite(n + 1, &[b"a", b"b"], b"v"))));
        let results = world.run(join_all(commands));
        let won: Vec<_> = results
            .iter()
            .map(|r| r.as_ref().unwrap().locks.is_empty())
            .collect();
        (world.stepper.trace_hash(), won)
    };
    assert_eq!(trace(5), trace(5));
    let winners: std::collections::HashSet<_> = (0..20).map(|seed| trace(seed).1).collect();
    assert!(winners.len() > 1, "seeds must lead to different orders");
}

/// Fail points belong to the whole process, so `cargo xtask test` runs these by themselves.
#[cfg(feature = "failpoints")]
mod failpoints {
    use super::*;

    #[test]
    fn failure_before_the_write_releases_everything_and_writes_nothing() {
        let scenario = fail::FailScenario::setup();
        fail::cfg("storage_before_write", "1*return->off").unwrap();
        let world = World::new(1);
        let keys: [&[u8]; 1] = [b"a"];
        let command = || prewrite(10, &keys, b"v");
        let failed = world.execute(command());
        assert!(matches!(failed, Err(Error::Closed)));
        assert!(!is_locked(&world.engine, b"a"));
        assert_idle(&world);
        world.execute(command()).unwrap();
        scenario.teardown();
    }
}
