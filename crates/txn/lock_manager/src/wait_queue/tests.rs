//! Tests of each wake-up rule, and of 100,000 waiters.

use std::collections::BTreeSet;

use runtime::VirtualClock;
use txn_types::{Lock, LockType, LockValue, SharedLocks};

use super::*;
use crate::key_hash;

mod cost;
mod histories;

const DELAY: Duration = Duration::from_millis(20);

struct World {
    queues: WaitQueues<u64>,
    time: VirtualClock,
    /// The wait-for edges, as a detector that receives them in order knows them.
    edges: BTreeSet<(u64, u64, u64)>,
}

fn key(name: &str) -> Key {
    Key::from_raw(name.as_bytes())
}

fn lock_at(start_ts: u64) -> Lock {
    Lock::new(LockType::Pessimistic, b"p".to_vec(), start_ts.into(), 3000)
}

fn holder_at(start_ts: u64) -> Holder {
    Holder::new(&lock_at(start_ts).into())
}

fn released(start_ts: u64, name: &str) -> ReleasedLock {
    ReleasedLock {
        key: key(name),
        start_ts: start_ts.into(),
        commit_ts: Some((start_ts + 1).into()),
    }
}

impl World {
    fn new(max_bytes: usize) -> World {
        World {
            queues: WaitQueues::new(WaitLimits {
                wake_up_delay: DELAY,
                wait_timeout: Duration::from_secs(1),
                max_bytes,
            }),
            time: VirtualClock::new(),
            edges: BTreeSet::new(),
        }
    }

    fn apply(&mut self, effects: Effects<u64>) -> Effects<u64> {
        self.forget(&effects.forget);
        self.edges.extend(effects.detect.iter().map(edge));
        effects
    }

    fn forget(&mut self, waits: &[WaitFor]) {
        for wait in waits {
            self.edges.remove(&edge(wait));
        }
    }

    fn wait(&self, start_ts: u64, mode: WakeUpMode) -> Wait<u64> {
        let now = self.time.now();
        Wait {
            start_ts: start_ts.into(),
            mode,
            shared: false,
            first_lock: true,
            overtaken: false,
            since: now,
            until: now + Duration::from_secs(1),
            until_max: now + Duration::from_secs(1),
            tag: Arc::from([]),
            payload_bytes: 8,
            payload: start_ts,
        }
    }

    fn enqueue(&mut self, name: &str, wait: Wait<u64>) -> Effects<u64> {
        let now = self.time.now();
        let effects = self.queues.enqueue(now, &key(name), holder_at(5), wait);
        self.apply(effects.unwrap())
    }

    fn park(&mut self, name: &str, start_ts: u64, mode: WakeUpMode) {
        let wait = self.wait(start_ts, mode);
        let effects = self.enqueue(name, wait);
        assert!(effects.detect.is_empty(), "a first lock closes no cycle");
    }

    fn release(&mut self, start_ts: u64, name: &str) -> Effects<u64> {
        let effects = self
            .queues
            .release(self.time.now(), &released(start_ts, name));
        self.apply(effects)
    }

    fn acquire(&mut self, start_ts: u64, name: &str) {
        let now = self.time.now();
        let holder = || holder_at(start_ts);
        let effects = self.queues.acquired(now, &key(name), holder);
        drop(self.apply(effects));
    }

    /// A request meets the lock of `holder`.
    fn park_behind(&mut self, holder: u64, name: &str, start_ts: u64) {
        let wait = self.wait(start_ts, WakeUpMode::Retry);
        let now = self.time.now();
        let holder = holder_at(holder);
        let effects = self.queues.enqueue(now, &key(name), holder, wait);
        assert!(effects.unwrap().detect.is_empty());
    }

    fn advance(&mut self, d: Duration) -> Effects<u64> {
        self.time.advance(d);
        let effects = self.queues.tick(self.time.now());
        self.queues.check_invariants();
        self.apply(effects)
    }
}

fn edge(wait: &WaitFor) -> (u64, u64, u64) {
    let (txn, holder) = (wait.txn.into_inner(), wait.holder.into_inner());
    (txn, holder, wait.key_hash)
}

fn woken(waiters: &[(Waiter<u64>, ReleasedLock)]) -> Vec<u64> {
    waiters
        .iter()
        .map(|(waiter, _)| waiter.wait.payload)
        .collect()
}

fn late(effects: &Effects<u64>) -> Vec<u64> {
    let payload =
        |(waiter, ..): &(Waiter<u64>, Box<LockInfo>, Option<Instant>)| waiter.wait.payload;
    effects.timed_out.iter().map(payload).collect()
}

#[test]
fn the_oldest_transaction_goes_first_and_the_others_after_the_delay() {
    let mut world = World::new(usize::MAX);
    for start_ts in [30, 10, 20] {
        world.park("k", start_ts, WakeUpMode::Retry);
    }
    let effects = world.release(5, "k");
    assert_eq!(woken(&effects.retry), [10]);
    assert_eq!(effects.retry[0].1, released(5, "k"));
    let effects = world.advance(DELAY - Duration::from_millis(1));
    assert!(effects.retry.is_empty());
    let effects = world.advance(Duration::from_millis(1));
    assert_eq!(woken(&effects.retry), [20, 30]);
    assert!(world.queues.is_empty());
    assert_eq!(world.queues.next_deadline(), None);
}

#[test]
fn another_release_starts_the_delay_anew() {
    let mut world = World::new(usize::MAX);
    for start_ts in [10, 20, 30] {
        world.park("k", start_ts, WakeUpMode::Retry);
    }
    assert_eq!(woken(&world.release(5, "k").retry), [10]);
    assert!(world.advance(DELAY / 2).retry.is_empty());
    assert_eq!(woken(&world.release(10, "k").retry), [20]);
    assert!(world.advance(DELAY / 2).retry.is_empty());
    let effects = world.advance(DELAY / 2);
    assert_eq!(woken(&effects.retry), [30]);
    assert_eq!(effects.retry[0].1, released(10, "k"));
}

#[test]
fn waiter_queued_after_a_release_waits_for_the_next() {
    let mut world = World::new(usize::MAX);
    world.park("k", 20, WakeUpMode::Retry);
    world.park("k", 30, WakeUpMode::Retry);
    assert_eq!(woken(&world.release(5, "k").retry), [20]);
    world.park("k", 10, WakeUpMode::Retry);
    assert_eq!(woken(&world.advance(DELAY).retry), [30]);
    assert_eq!(world.queues.len(), 1);
    assert_eq!(woken(&world.release(20, "k").retry), [10]);
}

#[test]
fn release_resumes_only_one_waiter() {
    let mut world = World::new(usize::MAX);
    for start_ts in [10, 20, 30] {
        world.park("k", start_ts, WakeUpMode::Resume);
    }
    let effects = world.release(5, "k");
    assert_eq!(woken(&effects.resume), [10]);
    assert!(woken(&world.advance(DELAY).resume).is_empty());
    assert_eq!(woken(&world.release(10, "k").resume), [20]);
}

#[test]
fn other_waiters_are_woken_if_a_client_never_retries() {
    let mut world = World::new(usize::MAX);
    world.park("k", 10, WakeUpMode::Retry);
    world.park("k", 20, WakeUpMode::Resume);
    world.park("k", 30, WakeUpMode::Retry);
    assert_eq!(woken(&world.release(5, "k").retry), [10]);
    let effects = world.advance(DELAY);
    assert_eq!(woken(&effects.resume), [20]);
    assert!(
        effects.retry.is_empty(),
        "30 waits for the one that was resumed"
    );
}

#[test]
fn requests_for_shared_locks_go_together() {
    let mut world = World::new(usize::MAX);
    for (start_ts, shared) in [(10, true), (20, true), (30, false), (40, true)] {
        let mut wait = world.wait(start_ts, WakeUpMode::Retry);
        wait.shared = shared;
        drop(world.enqueue("k", wait));
    }
    assert_eq!(woken(&world.release(5, "k").retry), [10, 20]);
    assert_eq!(woken(&world.release(10, "k").retry), [30]);
}

#[test]
fn timeout_reports_when_the_lock_last_changed() {
    let mut world = World::new(usize::MAX);
    world.park("k", 10, WakeUpMode::Resume);
    world.park("other", 11, WakeUpMode::Resume);
    world.time.advance(Duration::from_millis(400));
    let now = world.time.now();
    let effects = world.queues.acquired(now, &key("k"), || holder_at(7));
    assert!(effects.detect.is_empty());
    let effects = world.advance(Duration::from_millis(600));
    assert_eq!(late(&effects), [10, 11]);
    let (_, info, changed) = &effects.timed_out[0];
    assert_eq!(info.get_lock_version(), 7);
    assert_eq!(*changed, Some(now));
    assert_eq!(effects.timed_out[1].2, None, "its lock never changed");
    assert!(world.queues.is_empty());
}

#[test]
fn edges_follow_the_holder_and_end_with_the_wait() {
    let mut world = World::new(usize::MAX);
    let mut wait = world.wait(10, WakeUpMode::Resume);
    wait.first_lock = false;
    let edges = world.enqueue("k", wait).detect;
    assert_eq!(edges.len(), 1);
    assert_eq!((edges[0].txn, edges[0].holder), (10.into(), 5.into()));
    assert_eq!(&*edges[0].key, b"k");
    let now = world.time.now();
    let same = world.queues.acquired(now, &key("k"), || holder_at(5));
    assert!(same.forget.is_empty() && same.detect.is_empty());
    let new = world.queues.acquired(now, &key("k"), || holder_at(7));
    assert_eq!(new.forget, edges);
    assert_eq!(new.detect[0].holder, 7.into());
    let ended = world.release(7, "k");
    assert_eq!(ended.forget, new.detect);
}

#[test]
fn a_shared_lock_is_waited_for_by_one_edge_a_member() {
    let mut world = World::new(usize::MAX);
    let mut wait = world.wait(10, WakeUpMode::Retry);
    wait.first_lock = false;
    // A member that waits for its own key does not wait for itself.
    let mut members = SharedLocks::new();
    for start_ts in [5, 6, 10] {
        members.insert(lock_at(start_ts)).unwrap();
    }
    let holder = Holder::new(&LockValue::Shared(members));
    let now = world.time.now();
    let effects = world.queues.enqueue(now, &key("k"), holder, wait).unwrap();
    let holders: Vec<_> = effects.detect.iter().map(|edge| edge.holder).collect();
    assert_eq!(holders, [5.into(), 6.into()]);
}

#[test]
fn a_deadlock_takes_all_requests_of_its_transaction_for_the_key() {
    let mut world = World::new(usize::MAX);
    for start_ts in [10, 10, 20] {
        let mut wait = world.wait(start_ts, WakeUpMode::Retry);
        wait.first_lock = false;
        drop(world.enqueue("k", wait));
    }
    let (taken, forget) = world.queues.take(&key("k"), 10.into(), 5.into());
    assert_eq!((taken.len(), forget.len()), (2, 1));
    world.queues.check_invariants();
    assert_eq!(woken(&world.release(5, "k").retry), [20]);
    let (taken, _) = world.queues.take(&key("k"), 10.into(), 5.into());
    assert!(taken.is_empty());
}

#[test]
fn stale_deadlock_removes_no_waiter() {
    let mut world = World::new(usize::MAX);
    world.park("k", 10, WakeUpMode::Retry);
    world.park("k", 20, WakeUpMode::Retry);
    drop(world.release(5, "k"));
    let (taken, _) = world.queues.take(&key("k"), 20.into(), 5.into());
    assert!(taken.is_empty(), "20 waits for no transaction");
    world.acquire(7, "k");
    let (taken, _) = world.queues.take(&key("k"), 20.into(), 5.into());
    assert!(taken.is_empty(), "20 waits for another one");
    let (taken, _) = world.queues.take(&key("k"), 20.into(), 7.into());
    assert_eq!(taken.len(), 1);
}

#[test]
fn giving_up_a_turn_on_a_taken_lock_leaves_no_queue() {
    let mut world = World::new(usize::MAX);
    for _ in 0..2 {
        world.park("a", 5, WakeUpMode::Retry);
        drop(world.release(3, "a"));
    }
    world.acquire(7, "a");
    let now = world.time.now();
    let effects = world.queues.give_up_turn(now, &key("a"), 5.into());
    assert!(world.apply(effects).retry.is_empty());
    world.queues.check_invariants();
    assert_eq!((world.queues.keys(), world.queues.bytes()), (0, 0));
}

#[test]
fn take_keys_removes_only_the_waiters_of_those_keys() {
    let mut world = World::new(usize::MAX);
    for (name, start_ts) in [("a", 10), ("b", 30), ("b", 20), ("c", 40)] {
        let mut wait = world.wait(start_ts, WakeUpMode::Resume);
        wait.first_lock = false;
        drop(world.enqueue(name, wait));
    }
    // A woken transaction that would have the next turn.
    world.park("b", 5, WakeUpMode::Retry);
    drop(world.release(5, "b"));
    let (taken, forget) = world.queues.take_keys(|of| *of < key("c"));
    world.forget(&forget);
    let taken: Vec<_> = taken.iter().map(|waiter| waiter.wait.payload).collect();
    assert_eq!(taken, [10, 20, 30]);
    world.queues.check_invariants();
    assert_eq!((world.queues.keys(), world.edges.len()), (1, 1));
    assert!(world.advance(DELAY).retry.is_empty());
    assert_eq!(late(&world.advance(Duration::from_secs(1))), [40]);
    assert_eq!((world.queues.keys(), world.queues.bytes()), (0, 0));
}

#[test]
fn two_requests_of_one_transaction_are_one_edge_until_both_ended() {
    let mut world = World::new(usize::MAX);
    for timeout in [100, 200] {
        let mut wait = world.wait(10, WakeUpMode::Retry);
        wait.first_lock = false;
        wait.until = wait.since + Duration::from_millis(timeout);
        drop(world.enqueue("k", wait));
    }
    drop(world.advance(Duration::from_millis(100)));
    assert_eq!((world.queues.len(), world.edges.len()), (1, 1));
    drop(world.advance(Duration::from_millis(100)));
    assert!(world.edges.is_empty());
}

#[test]
fn ended_returns_only_waits_that_are_over() {
    let mut world = World::new(usize::MAX);
    let mut begun = Vec::new();
    for (start_ts, timeout) in [(10, 100), (20, 200)] {
        let mut wait = world.wait(start_ts, WakeUpMode::Retry);
        wait.first_lock = false;
        wait.until = wait.since + Duration::from_millis(timeout);
        begun.extend(world.enqueue("k", wait).detect);
    }
    assert!(world.queues.ended(begun.clone()).is_empty());
    drop(world.advance(Duration::from_millis(100)));
    assert_eq!(world.queues.ended(begun.clone()), begun[..1]);
    drop(world.release(5, "k"));
    assert_eq!(world.queues.ended(begun.clone()), begun);
}

#[test]
fn one_hundred_thousand_wait_on_one_key_in_bounded_memory() {
    const WAITERS: usize = 100_000;
    let mut world = World::new(400 * WAITERS);
    for start_ts in 0..WAITERS as u64 {
        let mut wait = world.wait(WAITERS as u64 - start_ts, WakeUpMode::Retry);
        wait.until = wait.since + Duration::from_secs(3600);
        drop(world.enqueue("k", wait));
    }
    let each = world.queues.bytes() / WAITERS;
    assert!(each <= 400, "{each} bytes for a waiter");
    let limits = WaitLimits {
        wake_up_delay: DELAY,
        wait_timeout: Duration::from_secs(1),
        max_bytes: world.queues.bytes(),
    };
    world.queues.set_limits(limits);
    let one_more = world.wait(1, WakeUpMode::Retry);
    let now = world.time.now();
    let rejected = world.queues.enqueue(now, &key("k"), holder_at(5), one_more);
    assert_eq!(rejected.unwrap_err().1.payload, 1);
    assert_eq!(woken(&world.release(5, "k").retry), [1]);
    let mut left = WAITERS - 1;
    let mut batch_size = 32;
    while left > 0 {
        world.time.advance(DELAY);
        let woken = world.queues.tick(world.time.now()).retry.len();
        assert_eq!(woken, left.min(batch_size), "a herd of {woken}");
        batch_size = 1024.min(2 * batch_size);
        left -= woken;
    }
    assert_eq!(world.queues.bytes(), 0);
}

#[test]
fn batched_wake_up_stops_once_the_lock_is_taken() {
    let mut world = World::new(usize::MAX);
    for start_ts in 10..5000 {
        world.park("k", start_ts, WakeUpMode::Retry);
    }
    drop(world.release(5, "k"));
    assert_eq!(world.advance(DELAY).retry.len(), 32);
    world.acquire(11, "k");
    assert!(world.advance(DELAY).retry.is_empty());
    assert_eq!(woken(&world.release(11, "k").retry), [43]);
}

#[test]
fn many_waiters_time_out_in_batches() {
    let mut world = World::new(usize::MAX);
    for start_ts in 0..2000 {
        world.park("k", start_ts, WakeUpMode::Retry);
    }
    assert_eq!(world.advance(Duration::from_secs(1)).timed_out.len(), 1024);
    assert_eq!(world.queues.next_deadline(), Some(world.time.now()));
    assert_eq!(world.advance(Duration::ZERO).timed_out.len(), 976);
}

#[test]
fn waits_are_listed_up_to_a_size_limit() {
    let mut world = World::new(usize::MAX);
    for name in ["b", "a"] {
        world.park(name, 10, WakeUpMode::Retry);
    }
    let all = world.queues.waits(usize::MAX);
    let keys: Vec<_> = all.iter().map(|(wait, _)| wait.key.to_vec()).collect();
    assert_eq!(keys, [b"a", b"b"]);
    assert_eq!(world.queues.waits(size_of::<WaitFor>() + 1).len(), 1);
}

#[test]
fn overtaken_waiter_has_a_turn_at_its_next_wake_up() {
    let mut world = World::new(usize::MAX);
    world.park("k", 10, WakeUpMode::Retry);
    assert_eq!(woken(&world.release(5, "k").retry), [10]);
    assert!(!world.queues.is_turn_of_others(&key("k"), 30.into()));
    // Another transaction takes the lock first, this time only.
    world.acquire(30, "k");
    world.park_behind(30, "k", 10);
    assert!(!world.queues.is_turn_of_others(&key("k"), 40.into()));
    assert_eq!(woken(&world.release(30, "k").retry), [10]);
    assert!(world.queues.is_turn_of_others(&key("k"), 40.into()));
    assert!(!world.queues.is_turn_of_others(&key("k"), 10.into()));
    assert!(!world.queues.is_turn_of_others(&key("other"), 40.into()));
    let wait = world.wait(40, WakeUpMode::Retry);
    drop(world.queues.enqueue_behind(&key("k"), wait));
    world.acquire(10, "k");
    assert!(world.advance(DELAY).retry.is_empty(), "the lock is held");
    assert_eq!(woken(&world.release(10, "k").retry), [40]);
    assert!(!world.queues.is_turn_of_others(&key("k"), 50.into()));
    assert!(world.advance(DELAY).retry.is_empty());
    assert_eq!((world.queues.keys(), world.queues.bytes()), (0, 0));
}

#[test]
fn a_turn_that_is_missed_or_given_up_is_that_of_the_next() {
    for gives_up in [false, true] {
        let mut world = World::new(usize::MAX);
        world.park("k", 10, WakeUpMode::Retry);
        drop(world.release(5, "k"));
        world.acquire(30, "k");
        world.park_behind(30, "k", 10);
        drop(world.release(30, "k"));
        for (start_ts, mode) in [(40, WakeUpMode::Resume), (50, WakeUpMode::Retry)] {
            let mut wait = world.wait(start_ts, mode);
            wait.first_lock = false;
            let effects = world.queues.enqueue_behind(&key("k"), wait);
            assert!(effects.detect.is_empty(), "the lock is free");
        }
        assert_eq!(world.queues.waits(usize::MAX).len(), 2);
        let effects = if gives_up {
            let now = world.time.now();
            let others = world.queues.give_up_turn(now, &key("k"), 50.into());
            assert!(others.resume.is_empty(), "it was not its turn");
            world.queues.give_up_turn(now, &key("k"), 10.into())
        } else {
            world.advance(DELAY)
        };
        assert_eq!(woken(&effects.resume), [40]);
        assert!(!world.queues.is_turn_of_others(&key("k"), 60.into()));
        world.acquire(40, "k");
        assert_eq!(woken(&world.release(40, "k").retry), [50]);
        drop(world.advance(DELAY));
        assert_eq!((world.queues.keys(), world.queues.bytes()), (0, 0));
    }
}

#[test]
fn woken_transactions_that_never_retry_are_forgotten() {
    let mut world = World::new(usize::MAX);
    for start_ts in 10..100 {
        world.park("k", start_ts, WakeUpMode::Retry);
        assert_eq!(woken(&world.release(5, "k").retry), [start_ts]);
    }
    world.park("k", 10, WakeUpMode::Retry);
    drop(world.release(5, "k"));
    assert!(
        !world.queues.is_turn_of_others(&key("k"), 1.into()),
        "10 was woken too long ago"
    );
    drop(world.advance(DELAY));
    assert_eq!((world.queues.keys(), world.queues.bytes()), (0, 0));
}

#[test]
fn acquiring_the_lock_cancels_the_delayed_wake_up() {
    let mut world = World::new(usize::MAX);
    for start_ts in [10, 20, 30] {
        world.park("k", start_ts, WakeUpMode::Retry);
    }
    assert_eq!(woken(&world.release(5, "k").retry), [10]);
    world.acquire(10, "k");
    assert!(world.advance(DELAY).retry.is_empty());
    assert_eq!(woken(&world.release(10, "k").retry), [20]);
    assert_eq!(woken(&world.advance(DELAY).retry), [30]);
}
