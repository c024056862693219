//! Many lock waiters: 100,000 on one key, a deadlock of 1,000 transactions, and clients that
//! arrive, give up and leave in the orders of several hundred seeds.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{Either, LocalBoxFuture, join_all, select};
use kvproto_core::kvrpcpb::{Op, PessimisticLockWakeUpMode};
use lock_manager::SHARED_LOCK_HOLDERS_MAX;
use online_config::{ReadableDuration, ReadableSize};
use storage::{Error, PessimisticLocked, PrewriteResult, Result};
use test_tools::requests;

use crate::harness::{Response, World};

/// Longer than any test takes: reaching this timeout means a lost wake-up.
const FOR_EVER: Duration = Duration::from_secs(3600);

/// Requests a lock for which a waiter is woken to retry.
fn lock(world: &World, start: u64, key: &[u8]) -> Response<PessimisticLocked> {
    world.send(requests::pessimistic_lock([key], start, start))
}

/// Requests a lock for which a waiter is resumed with the lock.
fn force_lock(world: &World, start: u64, key: &[u8]) -> Response<PessimisticLocked> {
    let mut req = requests::pessimistic_lock([key], start, start);
    req.set_wake_up_mode(PessimisticLockWakeUpMode::WakeUpModeForceLock);
    world.send(req)
}

fn give_back(world: &World, start: u64, key: &[u8]) -> Response<()> {
    world.send(requests::pessimistic_rollback([key], start, u64::MAX))
}

/// The prewrite of an optimistic transaction.
fn put(world: &World, start: u64, key: &[u8]) -> Response<PrewriteResult> {
    let mut req = requests::prewrite([requests::put(key, "")], start);
    req.set_lock_ttl(0);
    world.send(req)
}

fn set(world: &World, timeout: Duration, in_memory: bool) {
    world.storage.set_pessimistic_txn(&lock_manager::Config {
        wait_for_lock_timeout: ReadableDuration(timeout),
        in_memory,
        pipelined: in_memory,
        ..lock_manager::Config::default()
    });
}

fn is_conflict(outcome: &Result<PessimisticLocked>) -> bool {
    matches!(outcome, Err(Error::Mvcc(mvcc::Error::WriteConflict { .. })))
}

fn is_locked(outcome: &Result<PessimisticLocked>) -> bool {
    matches!(outcome, Err(Error::Mvcc(mvcc::Error::KeyIsLocked(_))))
}

fn assert_idle(world: &World) {
    world.stepper.run_until_stalled();
    assert_eq!(world.storage.scheduler().latches_in_use(), 0);
    assert_eq!(world.storage.scheduler().pending_bytes(), 0);
    assert!(world.storage.lock_wait_info().is_empty());
}

#[test]
fn a_hundred_thousand_wait_on_one_key_and_each_gets_a_response() {
    const WAITERS: u64 = 100_000;
    let world = World::new(1);
    set(&world, FOR_EVER, true);
    world.run(lock(&world, 1, b"k")).unwrap();
    let mut waiting = Vec::new();
    for start in 2..WAITERS + 2 {
        let wait = lock(&world, start, b"k");
        waiting.push(world.start(wait));
        if start.is_multiple_of(1000) {
            world.stepper.run_until_stalled();
        }
    }
    world.stepper.run_until_stalled();
    assert_eq!(world.storage.scheduler().pending_bytes(), 0);
    assert_eq!(world.storage.memory_quota().used(), 0);
    assert_eq!(world.storage.lock_wait_info().len() as u64, WAITERS);
    world.run(give_back(&world, 1, b"k")).unwrap();
    world.stepper.run_until_stalled();
    let first = waiting.remove(0).now_or_never().unwrap();
    assert!(is_conflict(&first));
    // No waiter takes the lock, so the others are woken in batches, which start small.
    world.stepper.advance(Duration::from_millis(2_100));
    for outcome in waiting {
        assert!(is_conflict(&outcome.now_or_never().unwrap()));
    }
    assert_idle(&world);
}

#[test]
fn shared_lock_admits_no_more_holders_than_its_limit() {
    const NO_WAIT: i64 = -1;

    let world = World::new(1);
    let share = |start_ts: u64| {
        let mut request = requests::pessimistic_lock(["k"], start_ts, start_ts);
        request.mut_mutations()[0].set_op(Op::SharedPessimisticLock);
        request.set_wait_timeout(NO_WAIT);
        world.execute(request)
    };

    let holders = SHARED_LOCK_HOLDERS_MAX as u64;
    for start_ts in 1..=holders {
        share(start_ts).unwrap();
    }
    assert!(is_locked(&share(holders + 1)));

    // A holder may still repeat its request, and one that leaves makes room for another.
    share(holders).unwrap();
    world.run(give_back(&world, 1, b"k")).unwrap();
    share(holders + 1).unwrap();
}

#[test]
fn request_fails_immediately_if_the_wait_queues_are_full() {
    let world = World::new(1);
    world.storage.set_pessimistic_txn(&lock_manager::Config {
        wait_memory_limit: ReadableSize::kb(64),
        ..lock_manager::Config::default()
    });
    world.run(lock(&world, 1, b"k")).unwrap();
    let waiting: Vec<_> = (2..1000)
        .map(|start| world.start(force_lock(&world, start, b"k")))
        .collect();
    world.stepper.run_until_stalled();
    let waits = world.storage.lock_wait_info().len();
    assert!((10..900).contains(&waits), "{waits}");
    let outcomes: Vec<_> = waiting
        .into_iter()
        .map(|wait| wait.now_or_never())
        .collect();
    let rejected = outcomes
        .iter()
        .flatten()
        .filter(|outcome| is_locked(outcome));
    assert_eq!(rejected.count(), 998 - waits);
}

#[test]
fn a_deadlock_of_a_thousand_transactions_has_one_victim() {
    const TXNS: u64 = 1000;
    let world = World::new(1);
    let key = |n: u64| format!("k{n}").into_bytes();
    for txn in 1..=TXNS {
        world.run(lock(&world, txn, &key(txn))).unwrap();
    }
    let waiting: Vec<_> = (1..TXNS)
        .map(|txn| world.start(force_lock(&world, txn, &key(txn + 1))))
        .collect();
    world.stepper.run_until_stalled();
    let closing = force_lock(&world, TXNS, &key(1));
    let Err(Error::Mvcc(mvcc::Error::Deadlock { wait_chain, .. })) = world.run(closing) else {
        panic!("the last one closes the cycle");
    };
    assert_eq!(wait_chain.len() as u64, TXNS);
    // The victim gives its lock back, and one after the other goes on.
    let mut last = TXNS;
    for wait in waiting.into_iter().rev() {
        world.run(give_back(&world, last, &key(last))).unwrap();
        world.run(wait).unwrap();
        last -= 1;
        world.run(give_back(&world, last, &key(last + 1))).unwrap();
    }
    world.run(give_back(&world, 1, &key(1))).unwrap();
    assert_idle(&world);
}

/// How the clients of one run behave.
#[derive(Clone, Copy)]
struct Crowd {
    clients: u64,
    in_memory: bool,
    /// Clients give up while they wait.
    impatient: bool,
    /// Waits are so short that most run out.
    short: bool,
}

/// Clients that lock one key, hold it for a moment, and give it back, each until it had it once.
fn run_crowd(seed: u64, crowd: Crowd) {
    let world = Rc::new(World::new(seed));
    let timeout = if crowd.short {
        Duration::from_millis(3)
    } else {
        FOR_EVER
    };
    set(&world, timeout, crowd.in_memory);
    let holding = Arc::new(AtomicUsize::new(0));
    let ts = Arc::new(AtomicU64::new(10));
    let left = Rc::new(Cell::new(crowd.clients));
    let started = world.stepper.clock().now();
    let mut all: Vec<LocalBoxFuture<'static, ()>> = Vec::new();
    for client in 0..crowd.clients {
        let (world, holding, ts) = (world.clone(), holding.clone(), ts.clone());
        let left = left.clone();
        all.push(
            async move {
                let timer = world.stepper.runtime().timer;
                for attempt in 0.. {
                    assert!(attempt < 1000, "seed {seed}: client {client} starves");
                    let start = ts.fetch_add(1, Ordering::Relaxed);
                    let pending_lock = if (client + seed).is_multiple_of(2) {
                        force_lock(&world, start, b"k")
                    } else {
                        lock(&world, start, b"k")
                    };
                    let outcome = if crowd.impatient && (client + attempt).is_multiple_of(3) {
                        let timeout = timer.sleep(Duration::from_micros(300 * (attempt + 1)));
                        match select(pending_lock, timeout).await {
                            Either::Left((outcome, _)) => outcome,
                            Either::Right(((), pending_lock)) => {
                                drop(pending_lock);
                                // It may have the lock without knowing, now or in a moment.
                                for _ in 0..4 {
                                    give_back(&world, start, b"k").await.unwrap();
                                    timer.sleep(Duration::from_millis(1)).await;
                                }
                                continue;
                            }
                        }
                    } else {
                        pending_lock.await
                    };
                    if outcome.is_ok() {
                        let others = holding.fetch_add(1, Ordering::SeqCst);
                        assert_eq!(others, 0, "seed {seed}: two hold the lock");
                        timer.sleep(Duration::from_micros(100)).await;
                        holding.fetch_sub(1, Ordering::SeqCst);
                        give_back(&world, start, b"k").await.unwrap();
                        left.set(left.get() - 1);
                        return;
                    }
                    assert!(
                        is_conflict(&outcome) || is_locked(&outcome),
                        "seed {seed}: {outcome:?}"
                    );
                }
            }
            .boxed_local(),
        );
    }
    world.stepper.block_on(join_all(all));
    assert_eq!(left.get(), 0);
    let took = world.stepper.clock().now() - started;
    assert!(
        took < Duration::from_secs(60),
        "seed {seed}: a wake-up was lost"
    );
    assert_idle(&world);
}

#[test]
fn no_wake_up_is_lost_in_any_order() {
    for seed in 0..150 {
        for in_memory in [true, false] {
            let crowd = Crowd {
                clients: 6,
                in_memory,
                impatient: false,
                short: false,
            };
            run_crowd(seed, crowd);
        }
    }
}

#[test]
fn clients_that_give_up_lose_no_wake_up() {
    for seed in 0..150 {
        let crowd = Crowd {
            clients: 6,
            in_memory: seed % 2 == 0,
            impatient: true,
            short: false,
        };
        run_crowd(seed, crowd);
    }
}

#[test]
fn wake_up_and_timeout_exclude_each_other() {
    for seed in 0..150 {
        let crowd = Crowd {
            clients: 6,
            in_memory: seed % 2 == 0,
            impatient: seed % 3 == 0,
            short: true,
        };
        run_crowd(seed, crowd);
    }
}

/// A writer that queues for the latch behind the release finds the key locked, by the releasing or
/// by the resumed transaction. If the latch were released in between, it could find the key free.
#[test]
fn trap_27_a_wake_up_inherits_the_latches() {
    for seed in 0..100 {
        let world = World::new(seed);
        set(&world, FOR_EVER, seed % 2 == 0);
        world.run(lock(&world, 10, b"k")).unwrap();
        let mut waiting = world.start(force_lock(&world, 20, b"k"));
        world.stepper.run_until_stalled();
        let release = world.start(give_back(&world, 10, b"k"));
        let writer = world.start(put(&world, 30, b"k"));
        let both = futures::future::join(release, writer);
        let (released, written) = world.run(both);
        released.unwrap();
        let locks = written.unwrap().locks;
        assert_eq!(locks.len(), 1, "seed {seed}: a writer came between");
        world.stepper.run_until_stalled();
        (&mut waiting).now_or_never().unwrap().unwrap();
        world.run(give_back(&world, 20, b"k")).unwrap();
        assert_idle(&world);
    }
}

/// A waiter that is woken to retry is one request away from the lock, and so is the next
/// transaction of the releasing client. The one that gets its response first wins.
#[test]
fn woken_waiter_gets_its_response_before_the_releaser() {
    for seed in 0..20 {
        let world = World::new(seed);
        set(&world, FOR_EVER, seed % 2 == 0);
        world.run(lock(&world, 10, b"k")).unwrap();
        let mut waiting = lock(&world, 20, b"k");
        assert!((&mut waiting).now_or_never().is_none());
        world.stepper.run_until_stalled();
        let mut release = give_back(&world, 10, b"k");
        let woken = loop {
            let released = (&mut release).now_or_never();
            assert!(
                released.is_none(),
                "seed {seed}: the release responded first"
            );
            if let Some(woken) = (&mut waiting).now_or_never() {
                break woken;
            }
            assert!(world.stepper.step(), "seed {seed}: no waiter was woken");
        };
        assert!(is_conflict(&woken), "seed {seed}: {woken:?}");
        world.run(release).unwrap();
        assert_idle(&world);
    }
}

/// The worst case for clients that are woken to retry: the releasing client always returns with its
/// next transaction before them.
#[test]
fn fast_releaser_does_not_starve_waiters() {
    const CLIENTS: usize = 8;
    const ROUNDS: usize = 200;
    struct Client {
        start: u64,
        /// In which round it asked first.
        since: usize,
        pending_lock: Option<Response<PessimisticLocked>>,
    }
    for in_memory in [true, false] {
        let world = World::new(1);
        set(&world, FOR_EVER, in_memory);
        let mut last_ts = 10;
        let ask = |start| {
            let pending_lock = world.start(lock(&world, start, b"k"));
            world.stepper.run_until_stalled();
            pending_lock
        };
        let mut next_client = |since| {
            last_ts += 10;
            Client {
                start: last_ts,
                since,
                pending_lock: Some(ask(last_ts)),
            }
        };
        let mut clients: Vec<_> = (0..CLIENTS).map(|_| next_client(0)).collect();
        let (mut longest, mut had) = (0, 0);
        for round in 1..ROUNDS {
            let mut holder = None;
            // The woken clients retry one after the other, and only now.
            for (number, client) in clients.iter_mut().enumerate() {
                match client
                    .pending_lock
                    .as_mut()
                    .and_then(|pending_lock| pending_lock.now_or_never())
                {
                    Some(Ok(_)) => assert_eq!(holder.replace(number), None, "two hold the lock"),
                    Some(outcome) => {
                        assert!(is_conflict(&outcome), "{outcome:?}");
                        client.pending_lock = None;
                    }
                    None => {}
                }
            }
            for client in clients
                .iter_mut()
                .filter(|client| client.pending_lock.is_none())
            {
                client.pending_lock = Some(ask(client.start));
            }
            if let Some(number) = holder {
                had += 1;
                longest = longest.max(round - clients[number].since);
                world
                    .run(give_back(&world, clients[number].start, b"k"))
                    .unwrap();
                clients[number] = next_client(round);
            }
        }
        let oldest = clients.iter().map(|client| client.since).min().unwrap();
        longest = longest.max(ROUNDS - oldest);
        assert!(
            had >= ROUNDS / 3,
            "the lock was idle: {had} turns in {ROUNDS} rounds"
        );
        assert!(
            longest <= 4 * CLIENTS,
            "a client waited for {longest} rounds"
        );
    }
}

/// A request that has the turn on one key but must wait for another does not block others on the
/// first.
#[test]
fn a_turn_is_given_up_by_one_that_waits_elsewhere() {
    let world = World::new(1);
    set(&world, FOR_EVER, true);
    let ask = |req| {
        let pending_lock = world.start(world.send(req));
        world.stepper.run_until_stalled();
        pending_lock
    };
    let must_retry = |pending_lock: Response<PessimisticLocked>| {
        world.stepper.run_until_stalled();
        assert!(is_conflict(&pending_lock.now_or_never().unwrap()));
    };
    let one = |start, key: &[u8]| requests::pessimistic_lock([key], start, start);
    let both = || requests::pessimistic_lock(["a", "b"], 20, 20);
    // 20 is woken for b twice, and overtaken by 30 in between.
    for (holder, next) in [(10, 30), (30, 40)] {
        world.execute(one(holder, b"b")).unwrap();
        let waiting = ask(both());
        world.run(give_back(&world, holder, b"b")).unwrap();
        must_retry(waiting);
        if next == 30 {
            continue;
        }
        let mut behind = ask(one(next, b"b"));
        assert!((&mut behind).now_or_never().is_none(), "it is 20's turn");
        world.execute(one(5, b"a")).unwrap();
        let elsewhere = ask(both());
        must_retry(behind);
        world.execute(one(next, b"b")).unwrap();
        world.run(give_back(&world, next, b"b")).unwrap();
        world.run(give_back(&world, 5, b"a")).unwrap();
        must_retry(elsewhere);
    }
    assert_idle(&world);
}

/// A writer that locks the key between a release and the wake-up does not notify the queue. The
/// resumed request finds its lock, and reports the new holder to the detector.
#[test]
fn resumed_request_waits_for_a_new_holder() {
    let world = World::new(1);
    set(&world, FOR_EVER, true);
    for (start, key) in [(10, b"k"), (20, b"m")] {
        world.run(lock(&world, start, key)).unwrap();
    }
    let retried = world.start(lock(&world, 5, b"k"));
    let _resumed = world.start(force_lock(&world, 20, b"k"));
    world.stepper.run_until_stalled();
    world.run(give_back(&world, 10, b"k")).unwrap();
    // It does not come back, so the next one is resumed after the delay.
    assert!(is_conflict(&world.run(retried)));
    let written = put(&world, 30, b"k");
    assert!(world.run(written).unwrap().locks.is_empty());
    world.stepper.advance(Duration::from_millis(20));
    let closing = world.run(lock(&world, 30, b"m"));
    let is_deadlock = matches!(closing, Err(Error::Mvcc(mvcc::Error::Deadlock { .. })));
    assert!(is_deadlock, "{closing:?}");
}

/// Fail points belong to the whole process, so `cargo xtask test` runs these by themselves.
#[cfg(feature = "failpoints")]
mod failpoints {
    use super::*;

    #[test]
    fn failed_release_wakes_no_waiter() {
        let scenario = fail::FailScenario::setup();
        let world = World::new(1);
        set(&world, FOR_EVER, false);
        world.run(lock(&world, 10, b"k")).unwrap();
        let mut waiting = world.start(force_lock(&world, 20, b"k"));
        world.stepper.run_until_stalled();
        fail::cfg("storage_before_write", "1*return->off").unwrap();
        assert!(world.run(give_back(&world, 10, b"k")).is_err());
        world.stepper.run_until_stalled();
        assert!((&mut waiting).now_or_never().is_none());
        assert_eq!(world.storage.lock_wait_info().len(), 1);
        world.run(give_back(&world, 10, b"k")).unwrap();
        world.stepper.run_until_stalled();
        waiting.now_or_never().unwrap().unwrap();
        world.run(give_back(&world, 20, b"k")).unwrap();
        assert_idle(&world);
        scenario.teardown();
    }

    #[test]
    fn a_resumed_request_whose_write_fails_passes_the_lock_on() {
        let scenario = fail::FailScenario::setup();
        let world = World::new(1);
        set(&world, FOR_EVER, false);
        world.run(lock(&world, 10, b"k")).unwrap();
        let wait = |start| world.start(force_lock(&world, start, b"k"));
        let (first, second) = (wait(20), wait(30));
        world.stepper.run_until_stalled();
        // The first write is the release.
        fail::cfg("storage_before_write", "1*off->1*return->off").unwrap();
        world.run(give_back(&world, 10, b"k")).unwrap();
        world.stepper.run_until_stalled();
        assert!(first.now_or_never().unwrap().is_err());
        second.now_or_never().unwrap().unwrap();
        world.run(give_back(&world, 30, b"k")).unwrap();
        assert_idle(&world);
        scenario.teardown();
    }
}
