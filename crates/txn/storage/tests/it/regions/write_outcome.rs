//! Writes with an unknown outcome: no further command may be processed on their keys.

use std::time::Duration;

use super::*;

fn is_undetermined<T>(response: storage::Result<T>) -> bool {
    region_error(response).has_undetermined_result()
}

/// Asserts that a later command is rejected immediately instead of waiting forever.
fn assert_poisoned(store: &Store, key: &[u8]) {
    assert_eq!(store.storage.scheduler().latches_in_use(), 1);
    assert_eq!(store.storage.scheduler().pending_bytes(), 0);
    let later = store.send(prewrite(1000, key));
    let rejected = store.start(later).now_or_never().expect("it waits in vain");
    assert!(region_error(rejected).has_server_is_busy());
    store.execute(prewrite(1000, b"other")).unwrap();
}

#[test]
fn write_with_an_unknown_outcome_keeps_its_latches() {
    let store = Store::new(1);
    store.set_writes(Writes::Lost(0, Loss::Late));
    let mut req = prewrite(10, b"k");
    req.set_use_async_commit(true);
    assert!(is_undetermined(store.execute(req)));
    store.set_writes(Writes::Applied);
    // Its lock may come into force at any time: readers must go on seeing it.
    assert_eq!(store.storage.concurrency_manager().memory_lock_count(), 1);
    assert_poisoned(&store, b"k");
}

#[test]
fn latch_waiters_of_a_lost_write_are_rejected() {
    let store = Store::new(1);
    store.set_writes(Writes::Stuck);
    let lost = store.send(prewrite(10, b"k"));
    let lost = store.start(lost);
    let waiting: Vec<_> = (11..14)
        .map(|start| store.start(store.send(prewrite(start, b"k"))))
        .collect();
    store.set_writes(Writes::Lost(0, Loss::Unheard));
    assert!(is_undetermined(store.run(lost)));
    store.set_writes(Writes::Applied);
    for next in waiting {
        assert!(region_error(store.run(next)).has_server_is_busy());
    }
    assert_poisoned(&store, b"k");
}

#[test]
fn a_blind_write_keeps_its_keys_too() {
    let store = Store::new(1);
    store.set_writes(Writes::Lost(0, Loss::Unheard));
    let ctx = Store::<ApiV1>::context(NEAR);
    let put = store.storage.put_raw(ctx, b"r", b"v");
    assert!(is_undetermined(store.run(put)));
    store.set_writes(Writes::Applied);
    let swap = store.start(store.swap(Store::<ApiV1>::context(NEAR), b"r"));
    let rejected = swap.now_or_never().expect("it waits in vain");
    assert!(region_error(rejected).has_server_is_busy());
}

/// A pool that shuts down drops its tasks. A write that was already submitted proceeds.
#[test]
fn a_task_that_vanishes_behind_its_write_keeps_its_keys() {
    for in_pool in [false, true] {
        let store = Store::new(1);
        let storage = match in_pool {
            true => store.storage.clone().in_pool(),
            false => store.storage.clone(),
        };
        store.set_writes(Writes::Stuck);
        let lost = prewrite(10, b"k");
        let mut lost = storage.send(Store::<ApiV1>::context(NEAR), lost);
        assert!((&mut lost).now_or_never().is_none());
        store.stepper.run_until_stalled();
        store.commands.shutdown();
        if in_pool {
            assert!(is_undetermined(store.run(lost)));
        } else {
            drop(lost);
        }
        store.set_writes(Writes::Applied);
        assert_eq!(store.storage.scheduler().latches_in_use(), 1, "{in_pool}");
        let next = store.send(prewrite(11, b"k"));
        let rejected = store.start(next).now_or_never().expect("it waits in vain");
        assert!(region_error(rejected).has_server_is_busy());
    }
}

#[test]
fn a_task_that_vanishes_before_its_write_leaves_nothing() {
    let store = Store::new(1);
    store.regions.change(NEAR, |now| now.snapshots_wait = true);
    let storage = store.storage.clone().in_pool();
    let lost = prewrite(10, b"k");
    let lost = storage.send(Store::<ApiV1>::context(NEAR), lost);
    store.stepper.run_until_stalled();
    store.commands.shutdown();
    assert!(matches!(store.run(lost), Err(Error::Closed)));
    store.assert_idle();
}

/// An async commit prewrite is acknowledged when its write is committed, and that response stays
/// valid.
#[test]
fn early_response_stays_valid_if_the_write_result_is_lost() {
    for in_pool in [false, true] {
        let store = Store::new(1);
        store.storage.reconfigure(&Config {
            enable_async_apply_prewrite: true,
            ..Config::default()
        });
        let storage = match in_pool {
            true => store.storage.clone().in_pool(),
            false => store.storage.clone(),
        };
        store.set_writes(Writes::Committed);
        let mut req = prewrite(10, b"k");
        req.set_use_async_commit(true);
        let response = storage.send(Store::<ApiV1>::context(NEAR), req);
        assert!(!store.run(response).unwrap().min_commit_ts.is_zero());
        store.regions.lose_results(NEAR);
        store.stepper.run_until_stalled();
        assert_eq!(store.storage.concurrency_manager().memory_lock_count(), 1);
        store.set_writes(Writes::Applied);
        assert_poisoned(&store, b"k");
    }
}

#[test]
fn lock_with_an_unknown_outcome_wakes_no_waiter() {
    for pipelined in [false, true] {
        let store = Store::new(1);
        store.storage.set_pessimistic_txn(&lock_manager::Config {
            pipelined,
            in_memory: false,
            ..lock_manager::Config::default()
        });
        let acquire = |start: u64, force: bool| {
            let mut req = lock(start, b"k");
            if force {
                let mode = kvrpcpb::PessimisticLockWakeUpMode::WakeUpModeForceLock;
                req.set_wake_up_mode(mode);
            }
            store.start(store.send(req))
        };
        store.run(acquire(10, false)).unwrap();
        // Both wait; the first is resumed when the lock is released, and its own write is lost.
        let (first, mut second) = (acquire(11, true), acquire(12, true));
        let req = requests::pessimistic_rollback(["k"], 10, 10);
        store.set_writes(Writes::Lost(1, Loss::Unheard));
        store.execute(req).unwrap();
        let result = store.run(first);
        // A pipelined response was sent earlier: such a lock may be lost.
        assert!(
            pipelined && result.is_ok() || is_undetermined(result),
            "{pipelined}"
        );
        store.stepper.run_until_stalled();
        assert!(second.as_mut().now_or_never().is_none(), "{pipelined}");
        assert_eq!(store.storage.scheduler().latches_in_use(), 1);
    }
}

#[test]
fn definitely_rejected_write_releases_its_latches() {
    let store = Store::new(1);
    store.set_writes(Writes::Stuck);
    let swap = store.start(store.swap(Store::<ApiV1>::context(NEAR), b"r"));
    store.regions.elect(NEAR);
    store.set_writes(Writes::Applied);
    assert!(region_error(store.run(swap)).has_stale_command());
    store.assert_idle();
    store
        .run(store.swap(Store::<ApiV1>::context(NEAR), b"r"))
        .unwrap();
}

/// The result is unknown to the client, but the process goes on, and what it holds is not in
/// effect.
#[test]
fn a_full_disk_latches_nothing_for_ever() {
    let store = Store::new(1);
    store.disk.fill_disk(true);
    let swap = store.swap(Store::<ApiV1>::context(NEAR), b"r");
    assert!(is_undetermined(store.run(swap)));
    store.assert_idle();
    store.disk.fill_disk(false);
    store.stepper.advance(Duration::from_secs(1));
    let swap = store.swap(Store::<ApiV1>::context(NEAR), b"r");
    assert!(store.run(swap).unwrap().succeed);
}
