//! Clients on separate threads. Small commands run inline, so two of them can interleave within one
//! step, which the stepper alone never shows. Here a seed selects the next thread at each call to
//! the engine and to the detector.
//!
//! Each client increments a counter in a transaction, in any mode, while others read. No increment
//! is lost, no read misses one that was committed below it, and no lock waiter misses its wake-up.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use api_version::ApiV1;
use engine_mem::MemEngine;
use engine_traits::PutWatch;
use futures::Stream;
use interleave::{Thread, point};
use kv::{Engine, LocalEngine, LocalRegion, SnapshotContext, Subscribed, WriteData, WriteEvent};
use kvproto_core::kvrpcpb::{self, PrewriteRequest_PessimisticAction as Action};
use lock_manager::{DeadlockListener, Detector, LockManager, WaitFor};
use mvcc::Error as MvccError;
use online_config::ReadableDuration;
use runtime::{Rng, Stepper};
use storage::{Config, Error, KeyLocked, Storage};
use test_tools::requests;
use txn_types::{Key, KeyRange, TimeStamp};

use crate::harness::{
    Client as _, Output, TxnRequest, detector, local_engine, local_region, new_storage,
};

const CLIENTS: u64 = 3;
const ADDITIONS: u64 = 3;
const COUNTERS: u64 = 2;

/// Wraps the engine or the detector, and yields to other threads before and after each call.
#[derive(Clone)]
struct Turning<T>(T);

/// A call with turns for others around it.
fn between<T>(call: impl FnOnce() -> T) -> T {
    point();
    let outcome = call();
    point();
    outcome
}

impl<E: Engine> Engine for Turning<E> {
    type Snap = E::Snap;

    fn async_snapshot(
        &self,
        ctx: SnapshotContext,
    ) -> impl Future<Output = kv::Result<E::Snap>> + Send + 'static + use<E> {
        between(|| self.0.async_snapshot(ctx))
    }

    fn memory_snapshot(
        &self,
        ctx: &kvrpcpb::Context,
        start_ts: TimeStamp,
        key: Option<&Key>,
    ) -> Option<kv::Result<E::Snap>> {
        between(|| self.0.memory_snapshot(ctx, start_ts, key))
    }

    fn async_write(
        &self,
        ctx: kvrpcpb::Context,
        data: WriteData,
        subscribed: Subscribed,
    ) -> impl Stream<Item = WriteEvent> + Send + Unpin + 'static + use<E> {
        between(|| self.0.async_write(ctx, data, subscribed))
    }

    fn prepare_flashback(
        &self,
        ctx: kvrpcpb::Context,
        start_ts: TimeStamp,
    ) -> impl Future<Output = kv::Result<()>> + Send + 'static + use<E> {
        self.0.prepare_flashback(ctx, start_ts)
    }

    fn finish_flashback(
        &self,
        ctx: kvrpcpb::Context,
        start_ts: TimeStamp,
    ) -> impl Future<Output = kv::Result<()>> + Send + 'static + use<E> {
        self.0.finish_flashback(ctx, start_ts)
    }

    fn store_snapshot(&self, range: &KeyRange) -> (Self::Snap, PutWatch) {
        self.0.store_snapshot(range)
    }

    fn destroy_range(
        &self,
        start: Key,
        end: Key,
        watch: Option<PutWatch>,
    ) -> impl Future<Output = kv::Result<()>> + Send + 'static + use<E> {
        self.0.destroy_range(start, end, watch)
    }
}

impl LockManager for Turning<Detector> {
    fn listen(&self, listener: std::sync::Weak<dyn DeadlockListener>) {
        self.0.listen(listener);
    }

    fn detect(&self, waits: Vec<WaitFor>) {
        between(|| self.0.detect(waits));
    }

    fn forget(&self, waits: Vec<WaitFor>) {
        between(|| self.0.forget(waits));
    }
}

#[derive(Default)]
struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::SeqCst);
    }
}

/// Polls a future on this thread to its end. Others have their turns while it waits.
fn wait<T>(future: impl Future<Output = T>) -> T {
    let woken = Arc::new(Woken(AtomicBool::new(true)));
    let waker = Waker::from(woken.clone());
    let mut future = pin!(future);
    // Yield even if the future is ready, so that a retry loop cannot starve other threads.
    point();
    loop {
        if woken.0.swap(false, Ordering::SeqCst)
            && let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker))
        {
            return output;
        }
        point();
    }
}

/// An addition that is committed.
#[derive(Clone, Copy, Debug)]
struct Added {
    counter: u64,
    at: u64,
    sum: u64,
}

/// A read at a timestamp.
#[derive(Clone, Copy, Debug)]
struct Read {
    counter: u64,
    at: u64,
    sum: u64,
}

struct Counters {
    storage: Storage<Turning<LocalEngine<MemEngine>>, Turning<Detector>, ApiV1>,
    region: LocalRegion,
    stepper: Stepper,
    last_ts: AtomicU64,
    clients: AtomicUsize,
}

fn key(counter: u64) -> Vec<u8> {
    format!("c{counter}").into_bytes()
}

fn number(value: Option<Vec<u8>>) -> u64 {
    value.map_or(0, |value| {
        String::from_utf8(value).unwrap().parse().unwrap()
    })
}

impl Counters {
    fn new(seed: u64) -> Self {
        let (stepper, region) = (Stepper::new(seed), local_region());
        let runtime = stepper.runtime();
        let engine = MemEngine::new();
        engine.miss_every([0, 0, 3, 1][seed as usize % 4]);
        let local = local_engine(engine, region.clone(), &runtime);
        let pool = |name: &str| yatp::Builder::new(name).threads(2).build_stepped(&stepper);
        let detector = Turning(detector(&runtime));
        let storage = new_storage(Turning(local), detector, &runtime, pool, &Config::default());
        storage.set_pessimistic_txn(&lock_manager::Config {
            in_memory: seed.is_multiple_of(2),
            wait_for_lock_timeout: ReadableDuration(Duration::from_secs(3600)),
            ..lock_manager::Config::default()
        });
        Counters {
            storage,
            region,
            stepper,
            last_ts: AtomicU64::new(0),
            clients: AtomicUsize::new(0),
        }
    }

    fn ts(&self) -> u64 {
        self.last_ts.fetch_add(1, Ordering::SeqCst) + 1
    }

    fn call<R: TxnRequest>(&self, request: R) -> Result<Output<R>, Error> {
        wait(self.storage.send(self.region.context(), request))
    }

    /// Everything that runs on no client's thread, for as long as there are clients.
    fn keep_up(&self) {
        let mut idle = 0;
        while self.clients.load(Ordering::SeqCst) > 0 {
            idle = if self.stepper.step() { 0 } else { idle + 1 };
            if idle == 50 {
                self.stepper.advance(Duration::from_millis(1));
                idle = 0;
            }
            point();
        }
    }

    fn get(&self, counter: u64, at: u64) -> Option<u64> {
        let get = self
            .storage
            .get_at(self.region.context(), &key(counter), at);
        match wait(get) {
            Ok(found) => Some(number(found.map(|entry| entry.value))),
            Err(Error::Mvcc(MvccError::KeyIsLocked(_))) => None,
            Err(error) => panic!("get: {error}"),
        }
    }

    /// Adds one, however often it takes.
    fn add(&self, rng: &Rng) -> Added {
        let counter = rng.below(COUNTERS);
        let optimistic = rng.chance(1, 3);
        loop {
            let start = self.ts();
            let locked = match optimistic {
                true => self.get(counter, start).map(|sum| (sum, 0)),
                false => Some(self.lock(counter, start, rng.chance(1, 2))),
            };
            let Some((sum, for_update_ts)) = locked else {
                continue;
            };
            let sum = sum + 1;
            let one_phase = rng.chance(1, 2);
            if let Some(at) = self.write((counter, sum), (start, for_update_ts), one_phase) {
                return Added { counter, at, sum };
            }
            assert!(optimistic, "a lock was lost");
        }
    }

    /// Locks a counter. Returns its value and the `for_update_ts`.
    fn lock(&self, counter: u64, start: u64, force: bool) -> (u64, u64) {
        let mut for_update_ts = start;
        loop {
            let mut req = requests::pessimistic_lock([key(counter)], start, for_update_ts);
            req.set_lock_ttl(3_000_000);
            req.set_return_values(true);
            if force {
                req.set_wake_up_mode(kvrpcpb::PessimisticLockWakeUpMode::WakeUpModeForceLock);
            }
            match self.call(req) {
                Ok(mut locked) => match locked.keys.remove(0) {
                    KeyLocked::Value(value) => return (number(value), for_update_ts),
                    KeyLocked::WithConflict { value, commit_ts } => {
                        return (number(value), commit_ts.into_inner());
                    }
                    other => panic!("asked for a value: {other:?}"),
                },
                Err(Error::Mvcc(MvccError::WriteConflict { .. })) => for_update_ts = self.ts(),
                Err(error) => panic!("lock: {error}"),
            }
        }
    }

    /// Commits at a server-chosen timestamp; `None` on a conflict.
    fn write(
        &self,
        (counter, sum): (u64, u64),
        (start, for_update_ts): (u64, u64),
        one_phase: bool,
    ) -> Option<u64> {
        let mut req = self.prewrite_of((counter, sum), (start, for_update_ts));
        req.set_try_one_pc(one_phase);
        req.set_use_async_commit(!one_phase);
        let done = match self.call(req) {
            Ok(done) if done.locks.is_empty() => done,
            Ok(_) | Err(Error::Mvcc(MvccError::WriteConflict { .. })) => return None,
            Err(error) => panic!("prewrite: {error}"),
        };
        if one_phase {
            return Some(done.one_pc_commit_ts.into_inner());
        }
        let at = done.min_commit_ts.into_inner();
        self.call(requests::commit([key(counter)], start, at))
            .unwrap();
        Some(at)
    }

    /// That of a transaction in two phases.
    fn prewrite_of(
        &self,
        (counter, sum): (u64, u64),
        (start, for_update_ts): (u64, u64),
    ) -> kvrpcpb::PrewriteRequest {
        let put = requests::put(key(counter), sum.to_string());
        let mut req = requests::prewrite([put], start);
        req.set_for_update_ts(for_update_ts);
        req.set_lock_ttl(3_000_000);
        if for_update_ts > 0 {
            req.mut_pessimistic_actions()
                .push(Action::DO_PESSIMISTIC_CHECK);
        }
        req
    }
}

/// Runs one client. Returns its increments and its reads.
fn client(counters: &Counters, rng: &Rng) -> (Vec<Added>, Vec<Read>) {
    let (mut added, mut reads) = (Vec::new(), Vec::new());
    for _ in 0..ADDITIONS {
        added.push(counters.add(rng));
        let (counter, at) = (rng.below(COUNTERS), counters.ts());
        let sum = counters.get(counter, at);
        reads.extend(sum.map(|sum| Read { counter, at, sum }));
    }
    counters.clients.fetch_sub(1, Ordering::SeqCst);
    (added, reads)
}

#[test]
fn clients_on_threads_lose_no_update_and_no_wake_up() {
    for seed in 0..100 {
        let counters = Counters::new(seed);
        counters.clients.store(CLIENTS as usize, Ordering::SeqCst);
        let mut reported: Vec<_> = (0..CLIENTS).map(|_| Default::default()).collect();
        let mut threads: Vec<Thread<'_>> = Vec::new();
        for (number, reported) in reported.iter_mut().enumerate() {
            let (rng, counters) = (Rng::from_seed(seed << 8 | number as u64), &counters);
            threads.push(Box::new(move || *reported = client(counters, &rng)));
        }
        threads.push(Box::new(|| counters.keep_up()));
        interleave::run(seed, threads);
        let added: Vec<Added> = reported
            .iter()
            .flat_map(|(added, _)| added.clone())
            .collect();
        let sum_at = |counter: u64, at: u64| {
            let below = added
                .iter()
                .filter(|one| one.counter == counter && one.at <= at);
            below.count() as u64
        };
        for one in &added {
            assert_eq!(
                one.sum,
                sum_at(one.counter, one.at),
                "seed {seed}: {one:?} of {added:?}"
            );
        }
        for read in reported.iter().flat_map(|(_, reads)| reads) {
            let expected = sum_at(read.counter, read.at);
            assert_eq!(read.sum, expected, "seed {seed}: {read:?} of {added:?}");
        }
        counters.stepper.run_until_stalled();
        assert!(counters.stepper.take_panics().is_empty());
        assert_eq!(counters.storage.scheduler().latches_in_use(), 0);
        assert_eq!(
            counters.storage.concurrency_manager().memory_lock_count(),
            0
        );
        assert!(counters.storage.lock_wait_info().is_empty());
    }
}

/// A pessimistic lock moves from memory to the engine when its transaction prewrites. A lock scan,
/// such as the one before GC, finds it in one of the two.
#[test]
fn a_lock_that_is_being_written_is_found() {
    for seed in (0..200).map(|number| number * 2) {
        let counters = Counters::new(seed);
        counters.clients.store(2, Ordering::SeqCst);
        let start = counters.ts();
        let locked = AtomicBool::new(false);
        let write = || {
            let (sum, for_update_ts) = counters.lock(0, start, false);
            locked.store(true, Ordering::SeqCst);
            let prewrite = counters.prewrite_of((0, sum + 1), (start, for_update_ts));
            let done = counters.call(prewrite);
            assert!(done.unwrap().locks.is_empty());
            counters.clients.fetch_sub(1, Ordering::SeqCst);
        };
        let mut found = Vec::new();
        let collect = || {
            while !locked.load(Ordering::SeqCst) {
                point();
            }
            let ctx = counters.region.context();
            let scan = counters.storage.locks_up_to(ctx, counters.ts());
            found = wait(scan).unwrap();
            counters.clients.fetch_sub(1, Ordering::SeqCst);
        };
        // Two that keep up: the engine writes while the pool reads.
        let keep_up = || Box::new(|| counters.keep_up()) as Thread<'_>;
        let threads: Vec<Thread<'_>> =
            vec![Box::new(write), Box::new(collect), keep_up(), keep_up()];
        interleave::run(seed, threads);
        let starts: Vec<_> = found.iter().map(|lock| lock.get_lock_version()).collect();
        assert_eq!(starts, [start], "seed {seed}");
    }
}
