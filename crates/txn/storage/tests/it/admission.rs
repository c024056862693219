//! Admission control under overload.
//!
//! Each read takes 1 ms of virtual time, and the pools run one task at a time like a single thread.
//! So queue lengths translate into time, and twice the capacity is an exact load.

mod priorities;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use api_version::ApiV1;
use engine_mem::MemEngine;
use engine_traits::{KvEngine, PutWatch, WriteBatch, WriteOptions};
use futures::future::Either;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, Stream, StreamExt as _};
use kv::{
    Engine, LocalEngine, Modify, RegionSnapshot, SnapshotContext, Subscribed, WriteData, WriteEvent,
};
use kvproto_core::kvrpcpb::{CommandPri, Context, PrewriteRequest};
use lock_manager::NoDetector;
use online_config::ReadableSize;
use runtime::{Instant, Stepper, VirtualClock};
use storage::{Config, Error, ScanOptions, Storage};
use test_tools::requests;
use txn_types::{Key, KeyRange, TimeStamp, Write, WriteType};

use crate::harness::{
    Client as _, Response, TxnRequest as _, World, local_engine, local_region, new_storage, tracker,
};

const MS: Duration = Duration::from_millis(1);

/// A read that an engine has served.
#[derive(Clone)]
struct Served {
    priority: CommandPri,
    /// The tag that its client set in the request context.
    tag: Vec<u8>,
    at: Instant,
}

/// An engine whose snapshots take a millisecond, and that notes each.
#[derive(Clone)]
struct SlowEngine {
    inner: LocalEngine<MemEngine>,
    time: VirtualClock,
    served: Arc<Mutex<Vec<Served>>>,
    /// Writes complete immediately, so that the scheduler pool is the only queue.
    writes_at_once: Arc<AtomicBool>,
    /// Writes never end.
    writes_hang: Arc<AtomicBool>,
}

impl Engine for SlowEngine {
    type Snap = RegionSnapshot<engine_mem::MemSnapshot>;

    fn async_snapshot(
        &self,
        ctx: SnapshotContext,
    ) -> impl Future<Output = kv::Result<Self::Snap>> + Send + 'static + use<> {
        self.time.advance(MS);
        self.served.lock().unwrap().push(Served {
            priority: ctx.ctx.get_priority(),
            tag: ctx.ctx.get_resource_group_tag().to_vec(),
            at: self.time.now(),
        });
        self.inner.async_snapshot(ctx)
    }

    fn async_write(
        &self,
        ctx: Context,
        data: WriteData,
        subscribed: Subscribed,
    ) -> impl Stream<Item = WriteEvent> + Send + Unpin + 'static + use<> {
        if self.writes_hang.load(Ordering::Relaxed) {
            return Either::Right(futures::stream::pending().boxed());
        }
        if !self.writes_at_once.load(Ordering::Relaxed) {
            return Either::Left(self.inner.async_write(ctx, data, subscribed));
        }
        let engine = self.inner.kv_engine();
        let mut batch = engine.write_batch();
        let place = |key: &Key| [&[keys::DATA_PREFIX][..], key.as_encoded()].concat();
        for modify in &data.modifies {
            match modify {
                Modify::Put(cf, key, value) => batch.put(*cf, &place(key), value),
                Modify::Delete(cf, key) => batch.delete(*cf, &place(key)),
                Modify::DeleteRange(..) => panic!("no test needs it"),
            }
        }
        engine.write(batch, &WriteOptions::SYNCED).unwrap();
        Either::Right(futures::stream::iter([WriteEvent::Finished(Ok(()))]).boxed())
    }

    fn prepare_flashback(
        &self,
        ctx: Context,
        start_ts: TimeStamp,
    ) -> impl Future<Output = kv::Result<()>> + Send + 'static + use<> {
        self.inner.prepare_flashback(ctx, start_ts)
    }

    fn finish_flashback(
        &self,
        ctx: Context,
        start_ts: TimeStamp,
    ) -> impl Future<Output = kv::Result<()>> + Send + 'static + use<> {
        self.inner.finish_flashback(ctx, start_ts)
    }

    fn store_snapshot(&self, range: &KeyRange) -> (Self::Snap, PutWatch) {
        self.inner.store_snapshot(range)
    }

    fn destroy_range(
        &self,
        start: Key,
        end: Key,
        watch: Option<PutWatch>,
    ) -> impl Future<Output = kv::Result<()>> + Send + 'static + use<> {
        self.inner.destroy_range(start, end, watch)
    }
}

struct Scene {
    stepper: Stepper,
    storage: Storage<SlowEngine, NoDetector, ApiV1>,
    served: Arc<Mutex<Vec<Served>>>,
    writes_at_once: Arc<AtomicBool>,
    writes_hang: Arc<AtomicBool>,
}

impl Scene {
    /// A store whose read pool knows already what a read costs.
    fn new(seed: u64, config: &Config) -> Scene {
        let stepper = Stepper::new(seed);
        let runtime = stepper.runtime();
        let served: Arc<Mutex<Vec<_>>> = Arc::default();
        let writes_at_once: Arc<AtomicBool> = Arc::default();
        let writes_hang: Arc<AtomicBool> = Arc::default();
        let engine = SlowEngine {
            inner: local_engine(MemEngine::new(), local_region(), &runtime),
            time: stepper.virtual_clock().clone(),
            served: served.clone(),
            writes_at_once: writes_at_once.clone(),
            writes_hang: writes_hang.clone(),
        };
        let pool = |name: &str| yatp::Builder::new(name).build_stepped_in_order(&stepper);
        let storage = new_storage(engine, NoDetector, &runtime, pool, config);
        let scene = Scene {
            stepper,
            storage,
            served,
            writes_at_once,
            writes_hang,
        };
        // Four, after which the next turn is again one that looks at high priority first.
        for _ in 0..4 {
            scene.stepper.block_on(scene.get(|_| {})).unwrap();
        }
        scene.served.lock().unwrap().clear();
        scene
    }

    fn context(&self, change: impl FnOnce(&mut Context)) -> Context {
        let mut ctx = local_region().context();
        change(&mut ctx);
        ctx
    }

    fn get(&self, change: impl FnOnce(&mut Context)) -> Response<Option<Vec<u8>>> {
        self.storage.get_raw(self.context(change), b"k")
    }

    fn put(&self, key: &[u8], value: &[u8]) -> Response<()> {
        self.storage.put_raw(self.context(|_| {}), key, value)
    }

    /// Returns the error of a request that was rejected without waiting.
    fn rejected<T: std::fmt::Debug>(&self, mut response: Response<T>) -> Option<Error> {
        response.as_mut().now_or_never().map(Result::unwrap_err)
    }
}

fn busy(error: Option<Error>) -> Duration {
    match error {
        Some(Error::ReadPoolBusy { estimated_wait }) => estimated_wait,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_read_does_not_wait_longer_than_its_client_accepts() {
    let scene = Scene::new(1, &Config::default());
    let threshold = |ms| scene.get(move |ctx| ctx.set_busy_threshold_ms(ms));
    scene.stepper.block_on(threshold(1)).unwrap();
    let waiting: Vec<_> = (0..20).map(|_| scene.get(|_| {})).collect();
    assert_eq!(busy(scene.rejected(threshold(10))), 20 * MS);
    assert_eq!(busy(scene.rejected(threshold(19))), 20 * MS);
    let accepted = [threshold(20), threshold(0), threshold(u32::MAX)];
    // No queued read precedes a high-priority read.
    let urgent = scene.get(|ctx| {
        ctx.set_busy_threshold_ms(1);
        ctx.set_priority(CommandPri::High);
    });
    for response in waiting.into_iter().chain(accepted).chain([urgent]) {
        scene.stepper.block_on(response).unwrap();
    }
    scene.stepper.block_on(threshold(1)).unwrap();
}

#[test]
fn read_that_would_miss_its_deadline_is_rejected_immediately() {
    let scene = Scene::new(1, &Config::default());
    let within = |ms| scene.get(move |ctx| ctx.set_max_execution_duration_ms(ms));
    // The read needs its whole deadline, but an idle pool admits every request.
    scene.stepper.block_on(within(1)).unwrap();
    let waiting: Vec<_> = (0..20).map(|_| scene.get(|_| {})).collect();
    assert_eq!(busy(scene.rejected(within(20))), 20 * MS);
    // Twenty before it and its own turn.
    let in_time = within(21);
    let all = futures::future::try_join_all(waiting.into_iter().chain([in_time]));
    scene.stepper.block_on(all).unwrap();
}

#[test]
fn a_short_read_is_served_during_a_flood_of_long_scans() {
    let scene = Scene::new(1, &Config::default());
    let scan = || scene.storage.scan_raw(scene.context(|_| {}), 10_000);
    let scans: Vec<_> = (0..20).map(|_| scan()).collect();
    let get = scene.get(|ctx| ctx.set_max_execution_duration_ms(5));
    scene.stepper.block_on(get).unwrap();
    for response in scans {
        scene.stepper.block_on(response).unwrap();
    }
}

#[test]
fn full_read_queue_rejects_the_next_read() {
    let config = Config {
        max_read_tasks_per_worker: 5,
        ..Config::default()
    };
    let scene = Scene::new(1, &config);
    let waiting: Vec<_> = (0..5).map(|_| scene.get(|_| {})).collect();
    let next = scene.rejected(scene.get(|_| {}));
    assert!(matches!(next, Some(Error::SchedTooBusy)), "{next:?}");
    // Those would go before it.
    let urgent = || scene.get(|ctx| ctx.set_priority(CommandPri::High));
    let accepted: Vec<_> = (0..5).map(|_| urgent()).collect();
    let next = scene.rejected(urgent());
    assert!(matches!(next, Some(Error::SchedTooBusy)), "{next:?}");
    for response in waiting.into_iter().chain(accepted) {
        scene.stepper.block_on(response).unwrap();
    }
    scene.stepper.block_on(scene.get(|_| {})).unwrap();
}

#[test]
fn bounds_change_while_requests_run() {
    let narrow = Config {
        max_read_tasks_per_worker: 1,
        memory_quota: ReadableSize::mb(3),
        scheduler_pending_write_threshold: ReadableSize::mb(1),
        ..Config::default()
    };
    let scene = Scene::new(1, &narrow);
    let put = || scene.put(b"w", &vec![b'v'; 1 << 20]);
    let (read, written) = (scene.get(|_| {}), put());
    let next = scene.rejected(scene.get(|_| {}));
    assert!(matches!(next, Some(Error::SchedTooBusy)), "{next:?}");
    let next = scene.rejected(put());
    assert!(matches!(next, Some(Error::SchedTooBusy)), "{next:?}");

    // Raise all limits: in-flight requests continue, and more are admitted.
    scene.storage.reconfigure(&Config::default());
    let (more_read, more_written) = (scene.get(|_| {}), put());
    assert_eq!(scene.storage.memory_quota().capacity(), 256 << 20);

    // A quota below the current usage: requests keep their memory until they complete.
    scene.storage.reconfigure(&Config {
        memory_quota: ReadableSize::mb(2),
        ..Config::default()
    });
    let next = scene.rejected(put());
    assert!(
        matches!(
            next,
            Some(Error::MemoryQuotaExceeded {
                capacity: 2_097_152
            })
        ),
        "{next:?}"
    );
    for response in [written, more_written] {
        scene.stepper.block_on(response).unwrap();
    }
    for response in [read, more_read] {
        scene.stepper.block_on(response).unwrap();
    }
    assert_eq!(scene.storage.memory_quota().used(), 0);
}

#[test]
fn sizes_change_while_requests_run() {
    let scene = Scene::new(1, &Config::default());
    let put = |key: usize, value: usize| {
        let write = scene.put(&vec![b'w'; key], &vec![b'v'; value]);
        scene.stepper.block_on(write)
    };
    put(100, 4000).unwrap();
    scene.storage.reconfigure(&Config {
        max_key_size: ReadableSize(50),
        max_write_size: ReadableSize(1000),
        ..Config::default()
    });
    let error = put(100, 1).unwrap_err();
    let limit = |error: &Error| match error {
        Error::KeyTooLarge { limit, .. }
        | Error::ValueTooLarge { limit, .. }
        | Error::WriteTooLarge { limit, .. } => *limit,
        other => panic!("{other}"),
    };
    assert_eq!(limit(&error), 50);
    assert_eq!(limit(&put(10, 1001).unwrap_err()), 1000);
    // As a batch, with its key, it is too large: the scheduler has the new limit, too.
    assert_eq!(limit(&put(10, 999).unwrap_err()), 1000);
    put(50, 900).unwrap();
    scene.storage.reconfigure(&Config::default());
    put(100, 4000).unwrap();
}

#[test]
fn requests_in_progress_share_their_memory() {
    let config = Config {
        memory_quota: ReadableSize::kb(64),
        ..Config::default()
    };
    let scene = Scene::new(1, &config);
    let used = || scene.storage.memory_quota().used();
    assert_eq!(used(), 0);
    let put = |len: usize| scene.put(b"k", &vec![b'v'; len]);
    let first = put(50 << 10);
    assert!(used() > 50 << 10, "{}", used());
    let second = scene.stepper.block_on(put(20 << 10));
    assert!(
        matches!(second, Err(Error::MemoryQuotaExceeded { capacity: 65_536 })),
        "{second:?}"
    );
    scene.stepper.block_on(first).unwrap();
    scene.stepper.block_on(put(20 << 10)).unwrap();
    assert_eq!(used(), 0);

    // Reads count from their admission, too.
    let mut waiting = Vec::new();
    let rejection = loop {
        let mut response = scene.get(|_| {});
        match response.as_mut().now_or_never() {
            None => waiting.push(response),
            Some(response) => break response,
        }
    };
    assert!(matches!(rejection, Err(Error::MemoryQuotaExceeded { .. })));
    assert!((10..40).contains(&waiting.len()), "{}", waiting.len());
    // The callers are gone, so the memory is released although nothing was read.
    drop(waiting);
    scene.stepper.run_until_stalled();
    assert_eq!(used(), 0);
    assert!(scene.served.lock().unwrap().is_empty());
}

/// Offers reads at twice the capacity for 2 s. Returns the fraction of the capacity that completed
/// in time, and the fraction of high-priority reads that did.
fn overload(seed: u64, limit: fn(&mut Context)) -> (f64, f64) {
    const IN_TIME: Duration = Duration::from_millis(50);
    const LENGTH: Duration = Duration::from_secs(2);
    const URGENT_ONE_IN: usize = 20;

    let scene = Scene::new(seed, &Config::default());
    let time = scene.stepper.virtual_clock();
    let begin = time.now();
    let mut responses = Vec::new();
    let mut urgent_arrivals = 0u32;
    while time.now() - begin < LENGTH {
        while MS / 2 * responses.len() as u32 <= time.now() - begin {
            let urgent = responses.len().is_multiple_of(URGENT_ONE_IN);
            urgent_arrivals += u32::from(urgent);
            // Kept: a client that goes away would take its read along.
            responses.push(scene.get(|ctx| {
                limit(ctx);
                ctx.set_resource_group_tag(time.now().as_nanos().to_be_bytes().to_vec());
                if urgent {
                    ctx.set_priority(CommandPri::High);
                }
            }));
        }
        // Running a task advances time; with nothing to run, wait for the next arrival.
        if !scene.stepper.step() {
            time.advance(MS / 2);
        }
    }
    let in_time = |read: &&Served| {
        let arrived = u64::from_be_bytes(read.tag.as_slice().try_into().unwrap());
        read.at.as_nanos() - arrived <= IN_TIME.as_nanos() as u64
    };
    let served = scene.served.lock().unwrap();
    let capacity = (time.now() - begin).as_millis() as f64;
    let all = served.iter().filter(in_time).count();
    let urgent = served
        .iter()
        .filter(in_time)
        .filter(|read| read.priority == CommandPri::High);
    (
        all as f64 / capacity,
        urgent.count() as f64 / f64::from(urgent_arrivals),
    )
}

#[test]
fn read_goodput_stays_high_at_twice_the_capacity() {
    for seed in 0..3 {
        let deadline = overload(seed, |ctx| ctx.set_max_execution_duration_ms(50));
        let threshold = overload(seed, |ctx| ctx.set_busy_threshold_ms(30));
        for (goodput, urgent) in [deadline, threshold] {
            assert!(goodput >= 0.9, "seed {seed}: {goodput}");
            assert!(urgent >= 0.95, "seed {seed}: {urgent}");
        }
        // Without a deadline or a busy threshold the queue grows without bound.
        let (goodput, _) = overload(seed, |_| {});
        assert!(goodput < 0.5, "seed {seed}: {goodput}");
    }
}

fn prewrite(key: &[u8], start_ts: u64) -> PrewriteRequest {
    requests::prewrite([requests::put(key, "")], start_ts)
}

#[test]
fn prewrite_that_would_wait_half_its_deadline_is_rejected() {
    let scene = Scene::new(1, &Config::default());
    scene.writes_at_once.store(true, Ordering::Relaxed);
    let storage = scene.storage.clone().in_pool();
    let (mut last, within) = (0, |ms| {
        scene.context(|ctx| ctx.set_max_execution_duration_ms(ms))
    });
    let mut begin = |ms| {
        last += 2;
        storage.send(within(ms), prewrite(&u64::to_be_bytes(last), last))
    };
    // The command needs its whole deadline, but an idle pool admits every request.
    scene.stepper.block_on(begin(2)).unwrap();
    let waiting: Vec<_> = (0..20).map(|_| begin(0)).collect();
    // Twenty before it, twice, and its own turn.
    match begin(40).now_or_never() {
        Some(Err(Error::FlowControl { backoff, .. })) => assert_eq!(backoff, 20 * MS),
        other => panic!("{other:?}"),
    }
    let in_time = begin(41);
    // A commit is not rejected, and does not wait for the others.
    let end = storage.send(within(5), requests::commit([u64::to_be_bytes(2)], 2, 3));
    scene.stepper.block_on(end).unwrap();
    let all = futures::future::try_join_all(waiting.into_iter().chain([in_time]));
    scene.stepper.block_on(all).unwrap();
}

/// Transactions that begin `times` as often as they can be served, for four seconds: each is a
/// prewrite and a commit, which take a millisecond each, and their client gives up soon after the
/// deadline of either. Returns the share of the capacity that was committed.
fn transactions(seed: u64, times: f64) -> f64 {
    const IN_TIME_MS: u64 = 50;
    const CLIENT_TIMEOUT: Duration = Duration::from_millis(55);
    const LENGTH: Duration = Duration::from_secs(4);

    let scene = Scene::new(seed, &Config::default());
    let time = scene.stepper.virtual_clock();
    scene.writes_at_once.store(true, Ordering::Relaxed);
    let mut clients = FuturesUnordered::new();
    let begin = time.now();
    let between = (2 * MS).div_f64(times);
    let committed = Arc::new(AtomicU64::new(0));
    let mut begun = 0_u64;
    while time.now() - begin < LENGTH {
        while between * u32::try_from(begun).unwrap() <= time.now() - begin {
            begun += 1;
            let ctx = scene.context(|ctx| ctx.set_max_execution_duration_ms(IN_TIME_MS));
            let (storage, clock) = (scene.storage.clone(), scene.stepper.clock());
            let (committed, start_ts) = (committed.clone(), begun * 2);
            let key = begun.to_be_bytes().to_vec();
            clients.push(async move {
                let requested_at = clock.now();
                let done = storage.send(ctx.clone(), prewrite(&key, start_ts)).await;
                if done.is_err() || clock.now() - requested_at > CLIENT_TIMEOUT {
                    return;
                }
                let requested_at = clock.now();
                let commit = requests::commit([key], start_ts, start_ts + 1);
                let done = storage.send(ctx, commit).await;
                if done.is_ok() && clock.now() - requested_at <= CLIENT_TIMEOUT {
                    committed.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        while let Some(Some(())) = clients.next().now_or_never() {}
        if !scene.stepper.step() {
            time.advance(MS / 10);
        }
    }
    let elapsed = (time.now() - begin).as_secs_f64();
    committed.load(Ordering::Relaxed) as f64 * 0.002 / elapsed
}

#[test]
fn transaction_goodput_stays_high_at_twice_the_capacity() {
    for seed in 0..test_tools::tier::sample(1, 3) {
        let peak = transactions(seed, 0.95);
        assert!(peak > 0.9, "seed {seed}: {peak}");
        for times in [1.5, 2.0, 4.0] {
            let goodput = transactions(seed, times);
            assert!(
                goodput >= 0.9 * peak,
                "seed {seed}, x{times}: {goodput} of {peak}"
            );
        }
    }
}

#[test]
fn a_command_does_not_wait_for_a_latch_past_its_deadline() {
    let scene = Scene::new(1, &Config::default());
    let put = |within_ms| {
        let ctx = scene.context(|ctx| ctx.set_max_execution_duration_ms(within_ms));
        let put = scene.storage.put_raw(ctx, b"k", b"v");
        scene.stepper.runtime().spawner.spawn(put)
    };
    scene.writes_hang.store(true, Ordering::Relaxed);
    let hangs = put(0);
    scene.stepper.run_until_stalled();
    scene.writes_hang.store(false, Ordering::Relaxed);
    let (late, patient) = (put(5), put(0));
    scene.stepper.run_until_stalled();
    scene.stepper.advance(5 * MS);
    scene.stepper.run_until_stalled();
    let late = late.now_or_never().expect("a response in time").unwrap();
    assert!(matches!(late, Err(Error::DeadlineExceeded)), "{late:?}");
    assert!(patient.now_or_never().is_none());
    assert!(hangs.now_or_never().is_none());
}

#[test]
fn only_others_on_its_keys_make_a_command_wait_for_latches() {
    let waits = |seed, keys: [&[u8]; 3]| {
        let scene = Scene::new(seed, &Config::default());
        let storage = scene.storage.clone().in_pool();
        let commands: Vec<_> = (10..)
            .zip(keys)
            .map(|(start_ts, key)| {
                let (tracker, ctx) = (tracker(), scene.context(|_| {}));
                let command = prewrite(key, start_ts).into_command(ctx).unwrap();
                (storage.sched_txn_command(command, tracker.clone()), tracker)
            })
            .collect();
        // Each takes a millisecond of the one thread, and those behind it wait for that.
        let waited = commands.into_iter().map(|(response, tracker)| {
            scene.stepper.block_on(response).unwrap();
            tracker.snapshot().write.latch_wait_ns
        });
        waited.sum::<u64>()
    };
    assert!((0..10).all(|seed| waits(seed, [b"a", b"b", b"c"]) == 0));
    // Unless the write of the first is over by then.
    let longest = (0..10).map(|seed| waits(seed, [b"a", b"a", b"b"])).max();
    assert!(longest >= Some(1_000_000), "{longest:?}");
}

#[test]
fn a_scan_that_finds_nothing_stops_when_its_deadline_has_passed() {
    let world = World::new(1);
    let deleted = Write::new(WriteType::Delete, 10.into(), None).to_bytes();
    for n in 0..40_000u32 {
        let key = Key::from_raw(&n.to_be_bytes()).append_ts(20.into());
        world.put(engine_traits::Cf::Write, &key, &deleted);
    }
    let scan = |within_ms| {
        let mut ctx = world.context();
        ctx.set_max_execution_duration_ms(within_ms);
        let options = ScanOptions {
            limit: 1,
            ..ScanOptions::default()
        };
        let (first, ts) = (Key::from_raw(b""), TimeStamp::new(30));
        let scan = world.storage.scan(ctx, first, None, options, ts, tracker());
        let scan = world.stepper.runtime().spawner.spawn(scan);
        while world.stepper.step() {
            world.stepper.virtual_clock().advance(MS);
        }
        world.run(scan).unwrap().map(|pairs| pairs.len())
    };

    // A scan after a complete one would skip the deleted keys.
    let late = scan(5);
    assert!(matches!(late, Err(Error::DeadlineExceeded)), "{late:?}");
    assert_eq!(scan(1000).unwrap(), 0);

    let search = |within_ms| {
        let mut ctx = world.context();
        ctx.set_max_execution_duration_ms(within_ms);
        let nobodys = TimeStamp::new(11);
        let search = world.storage.mvcc_by_start_ts(ctx, nobodys, tracker());
        let search = world.stepper.runtime().spawner.spawn(search);
        while world.stepper.step() {
            world.stepper.virtual_clock().advance(MS);
        }
        world.run(search).unwrap()
    };
    assert!(search(1000).unwrap().is_none());
    let late = search(5);
    assert!(matches!(late, Err(Error::DeadlineExceeded)), "{late:?}");
}

#[test]
fn a_scan_stops_between_turns_when_its_deadline_has_passed() {
    let world = World::new(1);
    for n in 0..40_000u32 {
        let key = Key::from_encoded(n.to_be_bytes().to_vec());
        world.put(engine_traits::Cf::Default, &key, b"v");
    }
    let scan = |ms| {
        let mut ctx = world.context();
        ctx.set_max_execution_duration_ms(ms);
        let scan = world.storage.scan_raw(ctx, usize::MAX);
        let scan = world.stepper.runtime().spawner.spawn(scan);
        let mut turns = 0;
        while world.stepper.step() {
            turns += 1;
            world.stepper.virtual_clock().advance(MS);
        }
        (world.run(scan), turns)
    };
    let (all, turns) = scan(1000);
    assert_eq!(all.unwrap().unwrap().len(), 40_000);
    let (late, late_turns) = scan(5);
    let late = late.unwrap().map(|pairs| pairs.len());
    assert!(matches!(late, Err(Error::DeadlineExceeded)), "{late:?}");
    assert!(late_turns < turns, "{late_turns} of {turns}");
    assert_eq!(world.storage.memory_quota().used(), 0);
}
