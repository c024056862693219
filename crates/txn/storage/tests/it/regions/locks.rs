//! Pessimistic locks and their waiters in regions that lose their leader.

use kv::in_memory_locks::RegionStamp;
use kvproto_core::metapb;

use super::*;

fn acquire(store: &Store, start: u64, key: &[u8]) -> Response<PessimisticLocked> {
    let mut req = lock(start, key);
    req.set_wait_timeout(3_600_000);
    store.start(store.send(req))
}

fn give_back(store: &Store, start: u64, key: &[u8]) {
    let req = requests::pessimistic_rollback([key], start, start);
    store.execute(req).unwrap();
}

fn not_leader(region_id: u64) -> errorpb::Error {
    kv::region_error::not_leader(region_id, None)
}

fn region(start: &[u8], end: &[u8]) -> metapb::Region {
    let mut region = metapb::Region::default();
    let bound = |key: &[u8]| match key {
        b"" => Vec::new(),
        key => Key::from_raw(key).into_encoded(),
    };
    region.set_start_key(bound(start));
    region.set_end_key(bound(end));
    region
}

/// The lock is released on another store from then on, so this store would never wake the waiters.
#[test]
fn lock_waiter_fails_when_the_leader_steps_down() {
    let store = Store::new(1);
    store.storage.set_pessimistic_txn(&long_waits());
    for (start, key) in [(1, b"b"), (2, b"k"), (3, b"x")] {
        store.run(acquire(&store, start, key)).unwrap();
    }
    let mut before = acquire(&store, 11, b"b");
    let inside = [acquire(&store, 12, b"k"), acquire(&store, 13, b"k")];
    let mut behind = acquire(&store, 14, b"x");
    assert_eq!(store.storage.scheduler().lock_waiters(), 4);
    store
        .storage
        .leader_left(&region(b"k", b"x"), &not_leader(NEAR));
    store.stepper.run_until_stalled();
    for result in inside {
        let result = result.now_or_never().expect("it would never be woken");
        assert_eq!(region_error(result), not_leader(NEAR));
    }
    assert!(before.as_mut().now_or_never().is_none());
    give_back(&store, 1, b"b");
    assert!(matches!(store.run(before), Err(Error::Mvcc(_))));
    assert!(behind.as_mut().now_or_never().is_none());
    store
        .storage
        .leader_left(&region(b"x", b""), &not_leader(FAR));
    assert_eq!(region_error(store.run(behind)), not_leader(FAR));
    assert!(store.storage.lock_wait_info().is_empty());
}

/// The request has seen the lock holder, and reaches the queue after that was emptied.
#[test]
fn request_that_queues_during_a_step_down_is_not_lost() {
    let store = Store::new(1);
    store.storage.set_pessimistic_txn(&long_waits());
    store.run(acquire(&store, 1, b"k")).unwrap();
    store.regions.change(NEAR, |now| now.snapshots_wait = true);
    let late = acquire(&store, 2, b"k");
    store
        .storage
        .leader_left(&region(b"", b""), &not_leader(NEAR));
    store.regions.change(NEAR, |now| now.snapshots_wait = false);
    store.stepper.run_until_stalled();
    let result = late.now_or_never().expect("it would never be woken");
    assert!(region_error(result).has_stale_command());
    assert_eq!(store.storage.scheduler().lock_waiters(), 0);
}

fn long_waits() -> lock_manager::Config {
    lock_manager::Config {
        wait_for_lock_timeout: online_config::ReadableDuration::secs(3600),
        ..lock_manager::Config::default()
    }
}

fn blocks(store: &Store, key: &[u8]) -> bool {
    let locks = store.execute(prewrite(1000, key)).unwrap().locks;
    !locks.is_empty()
}

/// An in-memory lock created after the locks were transferred would be unknown to the next leader.
#[test]
fn lock_is_written_during_a_leader_transfer() {
    let store = Store::new(1);
    let table = store.regions.memory_locks(NEAR);
    store.run(acquire(&store, 1, b"a")).unwrap();
    assert_eq!(table.begin_transfer().len(), 1);
    store.run(acquire(&store, 2, b"b")).unwrap();
    let stamp = RegionStamp {
        term: 6,
        version: 1,
    };
    table.step_down(stamp);
    table.lead(stamp);
    assert!(
        !blocks(&store, b"a"),
        "the transferred locks were not written"
    );
    assert!(blocks(&store, b"b"));
}

/// The lock table of another term may lack locks, so it must not be used.
#[test]
fn lock_table_of_another_term_is_not_trusted() {
    let store = Store::new(1);
    store.run(acquire(&store, 1, b"a")).unwrap();
    store.regions.memory_locks(NEAR).lead(RegionStamp {
        term: 8,
        version: 1,
    });
    assert!(region_error(store.run(acquire(&store, 2, b"a"))).has_stale_command());
    let other = store.execute(prewrite(1000, b"a"));
    assert!(region_error(other).has_stale_command());
    store.assert_idle();
}

/// A follower's lock table rejects every read, so the follower must read only persisted locks.
#[test]
fn follower_serves_the_flushed_values_of_a_pipelined_transaction() {
    const START_TS: u64 = 10;

    let store = Store::new(1);

    let mut flush = kvrpcpb::FlushRequest::default();
    flush.set_start_ts(START_TS);
    flush.set_primary_key(b"k".to_vec());
    flush.set_generation(1);
    flush.set_lock_ttl(3000);
    flush.mut_mutations().push(requests::put("k", "v"));
    store.execute(flush).unwrap();

    store.regions.depose(NEAR, None);

    let mut ctx = Store::<ApiV1>::context(NEAR);
    ctx.set_replica_read(true);
    let keys = vec![Key::from_raw(b"k")];
    let read = store
        .storage
        .buffer_batch_get(ctx, keys, START_TS.into(), tracker());

    let (key, entry) = store.run(read).unwrap().remove(0);
    assert_eq!(key, b"k");
    assert_eq!(entry.value, b"v");
}
