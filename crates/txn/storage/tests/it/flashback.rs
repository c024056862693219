//! A flashback under continuous writes, interrupted at any step: the process is killed, or the
//! client times out and retries. In every case:
//! 1. In the end the region is open, and from the commit timestamp on every key has its value at
//!    the flashback version.
//! 2. Data below the start timestamp stays readable and unchanged throughout.
//! 3. No other write is acknowledged while the region is in flashback.
//! 4. No lock of another transaction is left.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::Poll;

use api_version::ApiV1;
use concurrency_manager::TsoView;
use engine_mem::MemEngine;
use futures::FutureExt as _;
use futures::future::{Either, ready, select};
use kv::LocalEngine;
use kvproto_core::kvrpcpb::{self, Mutation, Op, PrewriteRequest};
use lock_manager::Detector;
use runtime::Rng;
use storage::{Error, ScanOptions, Storage};
use test_tools::{requests, tier};
use txn_types::{Key, TimeStamp};

use crate::harness::{Client as _, FlashbackTxn, World, tracker};

const KEYS: u64 = 40;
const SEEDS: u64 = 60;
/// More than any run takes that comes to an end.
const STEPS_MAX: u64 = 1_000_000;

type Store = Storage<LocalEngine<MemEngine>, Detector, ApiV1>;
type State = BTreeMap<Vec<u8>, Vec<u8>>;

/// The state that survives a crash of the process.
struct Outside {
    next_ts: AtomicU64,
    /// The flashback client's state: whether prepare has succeeded, its commit timestamp, and
    /// whether it has finished.
    prepared: AtomicBool,
    commit_ts: AtomicU64,
    done: AtomicBool,
}

impl Outside {
    fn new() -> Self {
        Outside {
            next_ts: AtomicU64::new(10),
            prepared: AtomicBool::new(false),
            commit_ts: AtomicU64::new(0),
            done: AtomicBool::new(false),
        }
    }

    fn ts(&self) -> u64 {
        self.next_ts.fetch_add(1, Ordering::SeqCst) + 1
    }
}

fn start_ts_of(storage: &Store) -> u64 {
    storage.engine().current_region().get_flashback_start_ts()
}

fn is_in_progress(error: &Error) -> bool {
    matches!(error, Error::Kv(kv::Error::Region(error)) if error.has_FlashbackInProgress())
}

fn is_not_prepared(error: &Error) -> bool {
    matches!(error, Error::Kv(kv::Error::Region(error)) if error.has_FlashbackNotPrepared())
}

fn mutation(rng: &Rng, ts: u64) -> Mutation {
    let mut mutation = Mutation::default();
    mutation.set_key(format!("k{:02}", rng.below(KEYS)).into_bytes());
    // None, short, and so long that few fit into one batch.
    match rng.below(5) {
        0 => mutation.set_op(Op::Del),
        1 => mutation.set_value(vec![ts as u8; 9000]),
        _ => mutation.set_value(ts.to_string().into_bytes()),
    }
    mutation
}

/// Writes one key in a random commit mode, sometimes leaving a lock. Returns whether the whole
/// write was acknowledged.
async fn write(
    storage: &Store,
    ctx: &kvrpcpb::Context,
    rng: &Rng,
    outside: &Outside,
) -> Result<(), Error> {
    let start = outside.ts();
    if rng.chance(1, 8) {
        let mut req = requests::pessimistic_lock([mutation(rng, start).key], start, start);
        req.set_lock_ttl(0);
        req.set_wait_timeout(-1);
        return storage.send(ctx.clone(), req).await.map(drop);
    }
    let mutation = mutation(rng, start);
    let key = mutation.key.clone();
    let one_pc = rng.chance(1, 4);
    let req = PrewriteRequest {
        lock_ttl: 0,
        try_one_pc: one_pc,
        use_async_commit: one_pc,
        ..requests::prewrite([mutation], start)
    };
    let prewritten = storage.send(ctx.clone(), req).await?;
    if one_pc || !prewritten.locks.is_empty() || rng.chance(1, 6) {
        return Ok(());
    }
    let commit = requests::commit([key], start, outside.ts());
    storage.send(ctx.clone(), commit).await.map(drop)
}

/// Writes without end, and looks that nothing is acknowledged during a flashback.
async fn writer(storage: Store, ctx: kvrpcpb::Context, rng: Rng, outside: Arc<Outside>) {
    while !outside.done.load(Ordering::SeqCst) {
        let before = start_ts_of(&storage);
        let written = write(&storage, &ctx, &rng, &outside).await;
        let after = start_ts_of(&storage);
        match written {
            Ok(()) => assert!(
                before == 0 || after == 0,
                "a write slipped into a flashback"
            ),
            Err(Error::Mvcc(_)) => {}
            Err(Error::Kv(kv::Error::Region(error))) if error.has_stale_command() => assert!(
                outside.prepared.load(Ordering::SeqCst),
                "only the end of a flashback makes a command stale"
            ),
            Err(error) => assert!(is_in_progress(&error), "{error}"),
        }
    }
}

/// Returns all pairs at `ts`, or `None` while the read is blocked.
async fn state(storage: &Store, ctx: &kvrpcpb::Context, ts: u64) -> Option<State> {
    let options = ScanOptions {
        limit: 1000,
        ..ScanOptions::default()
    };
    let start = Key::from_raw(b"");
    let ts = TimeStamp::new(ts);
    let scan = storage.scan(ctx.clone(), start, None, options, ts, tracker());
    let pairs = scan.await.unwrap();
    let pairs = pairs.into_iter().map(|pair| {
        let (key, entry) = pair.ok()?;
        Some((key, entry.value))
    });
    pairs.collect()
}

/// Reads what is older than the flashback, all the time.
async fn reader(
    storage: Store,
    ctx: kvrpcpb::Context,
    history: Arc<BTreeMap<u64, State>>,
    rng: Rng,
    outside: Arc<Outside>,
) {
    let moments: Vec<_> = history.keys().copied().collect();
    while !outside.done.load(Ordering::SeqCst) {
        let ts = moments[rng.below(moments.len() as u64) as usize];
        let found = state(&storage, &ctx, ts).await;
        assert_eq!(found.as_ref(), history.get(&ts), "at {ts}");
    }
}

/// Resolves after `polls` polls.
async fn timeout_after(mut polls: u64) {
    poll_fn(|cx| {
        if polls == 0 {
            return Poll::Ready(());
        }
        polls -= 1;
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// The flashback client. It resumes after its last response, and sometimes times out.
async fn set_back(
    storage: Store,
    ctx: kvrpcpb::Context,
    txn: FlashbackTxn,
    rng: Rng,
    outside: Arc<Outside>,
) {
    while !outside.done.load(Ordering::SeqCst) {
        let prepared = outside.prepared.load(Ordering::SeqCst);
        let running = if prepared {
            let commit_ts = outside.commit_ts.load(Ordering::SeqCst);
            storage.send(ctx.clone(), txn.flashback_request(commit_ts))
        } else {
            storage.send(ctx.clone(), txn.prepare_request())
        };
        let polls = if rng.chance(1, 2) {
            rng.below(60)
        } else {
            u64::MAX
        };
        let waits = Box::pin(timeout_after(polls));
        let Either::Left((response, _)) = select(running, waits).await else {
            continue;
        };
        match response {
            Ok(()) if prepared => outside.done.store(true, Ordering::SeqCst),
            Ok(()) => {
                if outside.commit_ts.load(Ordering::SeqCst) == 0 {
                    outside.commit_ts.store(outside.ts(), Ordering::SeqCst);
                }
                outside.prepared.store(true, Ordering::SeqCst);
            }
            Err(error) if is_not_prepared(&error) => {
                outside.prepared.store(false, Ordering::SeqCst);
            }
            Err(error) => panic!("{error}"),
        }
    }
}

fn run(seed: u64) {
    let rng = Rng::from_seed(seed);
    let outside = Arc::new(Outside::new());
    let mut world = World::new(seed);
    // The earlier writes, and the state after each of them.
    let mut history = BTreeMap::new();
    for _ in 0..20 + rng.below(60) {
        let ctx = world.context();
        let written = write(&world.storage, &ctx, &rng, &outside);
        drop(world.run(written));
        let now = outside.ts();
        if let Some(state) = world.run(state(&world.storage, &ctx, now)) {
            history.insert(now, state);
        }
    }
    let history = Arc::new(history);
    let versions: Vec<_> = history.keys().copied().collect();
    let Some(&version) = versions.get(rng.below(versions.len().max(1) as u64) as usize) else {
        return;
    };
    let start_ts = outside.ts();
    let txn = FlashbackTxn { start_ts, version };

    let mut kills = rng.below(4);
    loop {
        begin(&world, &rng, txn, &outside, &history);
        let steps = if kills == 0 {
            STEPS_MAX
        } else {
            rng.below(3000)
        };
        for _ in 0..steps {
            if !world.stepper.step() {
                break;
            }
        }
        assert_eq!(
            world.stepper.take_panics(),
            Vec::<String>::new(),
            "seed {seed}"
        );
        if kills == 0 {
            break;
        }
        kills -= 1;
        world = world.killed(seed + kills);
    }
    assert!(
        outside.done.load(Ordering::SeqCst),
        "seed {seed}: it comes to no end"
    );
    check_end(&world, seed, txn, &outside, &history);
}

fn begin(
    world: &World,
    rng: &Rng,
    txn: FlashbackTxn,
    outside: &Arc<Outside>,
    history: &Arc<BTreeMap<u64, State>>,
) {
    let storage = || world.storage.clone();
    for _ in 0..3 {
        drop(world.start(writer(
            storage(),
            world.context(),
            rng.fork(),
            outside.clone(),
        )));
    }
    let client = set_back(storage(), world.context(), txn, rng.fork(), outside.clone());
    drop(world.start(client));
    let (history, outside) = (history.clone(), outside.clone());
    drop(world.start(reader(
        storage(),
        world.context(),
        history,
        rng.fork(),
        outside,
    )));
}

fn check_end(
    world: &World,
    seed: u64,
    txn: FlashbackTxn,
    outside: &Outside,
    history: &BTreeMap<u64, State>,
) {
    let FlashbackTxn { start_ts, version } = txn;
    let (storage, ctx) = (&world.storage, world.context());
    assert_eq!(start_ts_of(storage), 0, "seed {seed}");
    let commit = outside.commit_ts.load(Ordering::SeqCst);
    // Locks of writers that started after the flashback do not matter here.
    let locks = storage.locks_up_to(ctx.clone(), start_ts);
    assert_eq!(world.run(locks).unwrap(), [], "seed {seed}");
    assert_eq!(
        world.run(state(storage, &ctx, commit)).as_ref(),
        history.get(&version),
        "seed {seed}: at {commit} as at {version}"
    );
    for (ts, then) in history {
        let now = world.run(state(storage, &ctx, *ts));
        assert_eq!(now.as_ref(), Some(then), "seed {seed}: at {ts}");
    }
}

#[test]
fn interrupted_flashback_completes_correctly() {
    for seed in 0..tier::sample(SEEDS / 3, SEEDS) {
        run(seed);
    }
}

/// Runs the flashback to completion, preparing again whenever the region is not prepared.
fn set_back_at_last(world: &World, txn: FlashbackTxn, commit: u64) -> Result<(), Error> {
    let mut ended = Ok(());
    for _ in 0..10 {
        ended = world.execute(txn.prepare_request());
        if ended.is_ok() {
            ended = world.execute(txn.flashback_request(commit));
        }
        if !matches!(&ended, Err(error) if is_not_prepared(error)) {
            break;
        }
    }
    ended
}

fn one_pc_at_90() -> PrewriteRequest {
    PrewriteRequest {
        lock_ttl: 0,
        try_one_pc: true,
        ..requests::prewrite([requests::put("k", "")], 90)
    }
}

/// A store commits at one above its newest known timestamp, which PD could allocate next.
#[test]
fn flashback_commits_above_server_chosen_commit_timestamps() {
    let world = World::new(1);
    let newest = Arc::new(AtomicU64::new(100));
    let next = newest.clone();
    let ask = move || {
        let ts = next.fetch_add(1, Ordering::SeqCst) + 1;
        ready(Some(TimeStamp::new(ts))).boxed()
    };
    let cm = world.storage.concurrency_manager();
    cm.set_limit_source(Arc::new(ask));
    cm.update_max_ts(100.into(), "test").unwrap();
    let written = world.execute(PrewriteRequest {
        use_async_commit: true,
        ..one_pc_at_90()
    });
    let committed = written.unwrap().one_pc_commit_ts;
    assert_eq!(committed, 101.into());

    let txn = FlashbackTxn {
        start_ts: 95,
        version: 80,
    };
    world.execute(txn.prepare_request()).unwrap();
    let flashback = |commit: u64| world.execute(txn.flashback_request(commit));
    let rejected = flashback(committed.into_inner()).unwrap_err().to_string();
    assert!(
        rejected.contains("has committed at commit_ts 101"),
        "{rejected}"
    );
    flashback(newest.load(Ordering::SeqCst) + 1).unwrap();
    let ctx = world.context();
    let now = state(&world.storage, &ctx, 200);
    assert_eq!(world.run(now), Some(State::new()));
}

#[test]
fn write_that_waits_through_a_whole_flashback_is_rejected() {
    let world = World::new(1);
    let manager = world.storage.concurrency_manager();
    let tso_view = Arc::new(TsoView::new(90.into(), None, &world.stepper.runtime()));
    manager.set_tso_view(tso_view.clone());

    // The 1PC will commit at 101, and first waits for a PD that does not respond.
    manager.update_max_ts(100.into(), "test").unwrap();
    manager.set_limit_source(Arc::new(|| ready(None).boxed()));

    let prewrite = world.start(world.send(one_pc_at_90()));
    world.stepper.run_until_stalled();

    tso_view.observe(120.into());
    let txn = FlashbackTxn {
        start_ts: 110,
        version: 80,
    };
    set_back_at_last(&world, txn, 120).unwrap();

    let prewritten = world.run(prewrite);
    let restored = world.run(state(&world.storage, &world.context(), 120));
    assert_eq!(restored, Some(State::new()), "{prewritten:?}");
}

/// Its client has given up, and the next flashback has begun.
#[test]
fn a_late_copy_of_an_older_flashback_does_not_disturb_the_next() {
    for seed in 0..tier::sample(SEEDS / 3, SEEDS) {
        let rng = Rng::from_seed(seed);
        let outside = Outside::new();
        let world = World::new(seed);
        let write_some = || {
            for _ in 0..10 {
                let ctx = world.context();
                let written = write(&world.storage, &ctx, &rng, &outside);
                drop(world.run(written));
            }
        };
        write_some();
        let version = outside.ts();
        write_some();
        let new_flashback = || FlashbackTxn {
            start_ts: outside.ts(),
            version,
        };
        let late = world.start(world.send(new_flashback().prepare_request()));
        for _ in 0..rng.below(60) {
            world.stepper.step();
        }
        let next = new_flashback();
        let ended = set_back_at_last(&world, next, outside.ts());
        assert!(ended.is_ok(), "seed {seed}: {ended:?}");
        drop(world.run(late));
        assert_eq!(start_ts_of(&world.storage), 0, "seed {seed}");
    }
}
