//! The work for serving the waiters of one key grows only with their number.

use super::*;
use crate::SHARED_LOCK_HOLDERS_MAX;

const WAITERS: u64 = 2_000;
const FIRST_WAITER: u64 = 10;

/// Queues requests of transactions that hold other locks, and so have edges.
fn long_queue(mode: WakeUpMode) -> World {
    let mut world = World::new(usize::MAX);

    for start_ts in FIRST_WAITER..FIRST_WAITER + WAITERS {
        let mut wait = world.wait(start_ts, mode);
        wait.first_lock = false;
        wait.until = wait.since + Duration::from_secs(3600);
        drop(world.enqueue("k", wait));
    }
    world
}

#[test]
fn reports_to_the_detector_are_linear_in_the_waiters() {
    let mut world = long_queue(WakeUpMode::Resume);
    let mut holder = 5;
    let mut reports = 0;

    for next_holder in FIRST_WAITER..FIRST_WAITER + WAITERS {
        let release = world.release(holder, "k");
        assert_eq!(woken(&release.resume), [next_holder]);
        holder = next_holder;

        let now = world.time.now();
        let acquisition = world.queues.acquired(now, &key("k"), || holder_at(holder));
        let acquisition = world.apply(acquisition);

        world.time.advance(Duration::from_millis(1));
        let tick = world.queues.tick(world.time.now());
        let tick = world.apply(tick);

        for effects in [release, acquisition, tick] {
            reports += effects.detect.len() + effects.forget.len();
        }
    }

    assert!(reports as u64 <= 4 * WAITERS, "{reports} reports");
    assert!(world.edges.is_empty());
    assert_eq!(world.queues.next_deadline(), None);
}

/// Queues requests that time out after 1 s, and are willing to wait for 3 s.
fn patient_queue(waiter_count: u64) -> World {
    let mut world = World::new(usize::MAX);

    for start_ts in FIRST_WAITER..FIRST_WAITER + waiter_count {
        let mut wait = world.wait(start_ts, WakeUpMode::Resume);
        wait.until = wait.since + Duration::from_secs(1);
        wait.until_max = wait.since + Duration::from_secs(3);
        drop(world.enqueue("k", wait));
    }
    world
}

/// Lets `millis` pass, and returns the number of waiters that have timed out.
fn timeouts_within(world: &mut World, millis: u64) -> usize {
    world.advance(Duration::from_millis(millis)).timed_out.len()
}

#[test]
fn long_queue_times_out_once_one_holder_has_kept_the_lock() {
    let mut world = patient_queue(100);

    assert_eq!(timeouts_within(&mut world, 900), 0);
    world.acquire(7, "k");

    assert_eq!(timeouts_within(&mut world, 999), 0);
    assert_eq!(timeouts_within(&mut world, 1), 100);
}

#[test]
fn long_queue_that_moves_times_out_when_its_clients_want() {
    let mut world = patient_queue(100);

    for holder in [6, 7, 8] {
        assert_eq!(timeouts_within(&mut world, 900), 0);
        world.acquire(holder, "k");
    }

    assert_eq!(timeouts_within(&mut world, 299), 0);
    assert_eq!(timeouts_within(&mut world, 1), 100);
}

#[test]
fn short_queue_that_moves_times_out_as_usual() {
    let mut world = patient_queue(10);

    assert_eq!(timeouts_within(&mut world, 900), 0);
    world.acquire(7, "k");

    assert_eq!(timeouts_within(&mut world, 100), 10);
}

#[test]
fn deferred_edges_are_reported_if_the_holder_keeps_the_lock() {
    let mut world = long_queue(WakeUpMode::Resume);
    drop(world.release(5, "k"));
    world.acquire(FIRST_WAITER, "k");
    assert!(world.edges.is_empty());

    drop(world.advance(Duration::from_millis(250)));
    assert_eq!(world.edges.len() as u64, WAITERS - 1);

    drop(world.release(FIRST_WAITER, "k"));
    assert!(world.edges.is_empty());
}

#[test]
fn wait_that_ends_in_the_tick_of_its_deferred_edge_leaves_none() {
    let mut world = long_queue(WakeUpMode::Resume);
    let mut impatient = world.wait(FIRST_WAITER + WAITERS, WakeUpMode::Resume);
    impatient.first_lock = false;
    drop(world.enqueue("k", impatient));
    world.acquire(7, "k");

    let effects = world.advance(Duration::from_secs(1));

    assert_eq!(late(&effects), [FIRST_WAITER + WAITERS]);
    assert_eq!(world.edges.len() as u64, WAITERS);
}

#[test]
fn client_that_is_slow_to_retry_wakes_only_a_few_others() {
    let mut world = long_queue(WakeUpMode::Retry);
    assert_eq!(woken(&world.release(5, "k").retry), [FIRST_WAITER]);

    assert_eq!(world.advance(DELAY).retry.len(), 32);
    world.acquire(FIRST_WAITER, "k");
    assert!(world.advance(DELAY).retry.is_empty());

    // The next release starts with a small batch again.
    assert_eq!(world.release(FIRST_WAITER, "k").retry.len(), 1);
    assert_eq!(world.advance(DELAY).retry.len(), 32);
}

#[test]
fn release_wakes_only_as_many_waiters_as_can_share_the_lock() {
    let mut world = World::new(usize::MAX);
    for start_ts in FIRST_WAITER..FIRST_WAITER + WAITERS {
        let mut wait = world.wait(start_ts, WakeUpMode::Retry);
        wait.shared = true;
        drop(world.enqueue("k", wait));
    }

    assert_eq!(world.release(5, "k").retry.len(), SHARED_LOCK_HOLDERS_MAX);
}
