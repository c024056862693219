//! Random histories: many clients and all transaction modes, on one thread and one seed.
//!
//! Clients transfer money between accounts and append to lists, optimistically and pessimistically,
//! with 2PC, 1PC, async commit and pipelined DML. Some roll back, some crash at a random point, and
//! a janitor resolves their locks. Afterwards the status of every transaction is read from the
//! store, and [`check`] verifies that it explains the observed reads. In addition:
//! 1. Every lock waiter is woken before its timeout.
//! 2. Nothing is left: no lock in the engine or in memory, no latch, no waiting request.
//! 3. An acknowledged commit is present, an acknowledged failure is not, and a transaction is
//!    committed on all of its keys at one timestamp or on none.
//! 4. One seed gives one history, on both engines.
//! 5. A single client sees the same results in every mode, and so do clients that take turns
//!    ([`turns`]).
//! 6. A transaction that begins after a commit was acknowledged sees it.

mod check;
mod client;
mod late;
mod pipelined;
pub(crate) mod record;
mod resolve;
mod turns;

use std::cell::{Cell, RefCell};
use std::time::Duration;

use engine_mem::MemEngine;
use engine_traits::{Cf, EngineIterator as _, IterOptions, KvEngine};
use futures::FutureExt as _;
use futures::future::{join_all, select};
use kv::{Engine as _, Snapshot as _, SnapshotContext};
use online_config::ReadableDuration;
use runtime::Rng;
use storage::Config;

use self::check::{Committed, Model, elements, number};
use self::client::{Clients, Open, Stop, WAIT_MS};
use self::record::{CommitMode, LockMode, Read, Reported, Txn};
use crate::harness::World;

const CLIENTS: usize = 6;
const TXNS: usize = 12;
const ACCOUNTS: u64 = 4;
const EACH: u64 = 100;
const LISTS: u64 = 4;

/// The settings of the store and the clients that vary between histories.
#[derive(Clone, Copy, Debug)]
struct Modes {
    pipelined: bool,
    in_memory: bool,
    async_apply: bool,
    /// The modes that clients choose from.
    commits: &'static [CommitMode],
    locks: &'static [LockMode],
    deaths: u64,
    clients: usize,
    /// See [`turns`].
    in_turn: bool,
    /// See [`Clients::linear`].
    linear: bool,
}

const ALL_COMMITS: &[CommitMode] = &[
    CommitMode::TwoPhases,
    CommitMode::Async,
    CommitMode::OnePhase,
    CommitMode::Pipelined,
];
const ALL_LOCKS: &[LockMode] = &[
    LockMode::Optimistic,
    LockMode::Pessimistic,
    LockMode::ForceLock,
];

impl Modes {
    /// Everything mixed, by the seed.
    fn of(seed: u64) -> Self {
        Modes {
            pipelined: seed % 4 != 1,
            in_memory: seed % 4 >= 2,
            async_apply: seed % 8 >= 4,
            commits: ALL_COMMITS,
            locks: ALL_LOCKS,
            deaths: 25,
            clients: CLIENTS,
            in_turn: false,
            linear: seed.is_multiple_of(3),
        }
    }
}

struct History<'w, K: KvEngine> {
    clients: Clients<'w, K>,
    modes: Modes,
    /// The random source of the clients' plans; faults and pauses use another one.
    plan: Rng,
    txns: RefCell<Vec<Txn>>,
}

fn account(number: u64) -> Vec<u8> {
    format!("a{number}").into_bytes()
}

fn pick<T: Copy>(rng: &Rng, from: &[T]) -> T {
    from[rng.below(from.len() as u64) as usize]
}

impl<K: KvEngine> History<'_, K> {
    fn open(&self) -> Open {
        let locking = pick(&self.plan, self.modes.locks);
        let commit = pick(&self.plan, self.modes.commits);
        self.clients.begin(locking, commit)
    }

    async fn fund(&self) {
        let mut open = self
            .clients
            .begin(LockMode::Optimistic, CommitMode::TwoPhases);
        for number in 0..ACCOUNTS {
            let money = EACH.to_string().into_bytes();
            open.txn.writes.insert(account(number), money);
        }
        open.txn.reported = self.clients.finish(&mut open).await;
        assert!(matches!(open.txn.reported, Reported::Committed(_)));
        self.txns.borrow_mut().push(open.txn);
    }

    async fn client(&self) {
        for _ in 0..TXNS {
            self.clients.pause(30).await;
            let mut open = self.open();
            let body = match self.plan.below(6) {
                0 | 1 => self.transfer(&mut open).await,
                2 | 3 => self.append(&mut open).await,
                4 => self.look(&mut open).await,
                _ => {
                    let changed_mind = self.change_mind().await;
                    self.txns.borrow_mut().push(changed_mind);
                    continue;
                }
            };
            open.txn.reported = match body {
                Ok(()) => self.clients.finish(&mut open).await,
                Err(Stop::Died) => Reported::Nothing,
                Err(Stop::GivenUp) => Reported::Failed,
            };
            if let Reported::Committed(at) = open.txn.reported {
                assert!(at <= self.clients.ts(), "in the future: {:?}", open.txn);
            }
            self.txns.borrow_mut().push(open.txn);
        }
    }

    /// Moves money between two accounts.
    async fn transfer(&self, open: &mut Open) -> Result<(), Stop> {
        let rng = &self.plan;
        let from = rng.below(ACCOUNTS);
        let to = (from + 1 + rng.below(ACCOUNTS - 1)) % ACCOUNTS;
        let has = number(&self.clients.read(open, &account(from)).await?.unwrap());
        self.clients.pause(10).await;
        let other = number(&self.clients.read(open, &account(to)).await?.unwrap());
        let moved = rng.below(has + 1);
        for (account, money) in [(account(from), has - moved), (account(to), other + moved)] {
            open.txn
                .writes
                .insert(account, money.to_string().into_bytes());
            self.clients.flush_some(open).await?;
        }
        Ok(())
    }

    /// Appends to some lists.
    async fn append(&self, open: &mut Open) -> Result<(), Stop> {
        let rng = &self.plan;
        for _ in 0..=rng.below(3) {
            let key = format!("l{}", rng.below(LISTS)).into_bytes();
            if open.txn.reads.iter().any(|read| read.key == key) {
                continue;
            }
            let mut list = self.clients.read(open, &key).await?.unwrap_or_default();
            if rng.chance(3, 4) {
                list.extend(format!("{},", open.txn.start).into_bytes());
                open.txn.writes.insert(key, list);
                self.clients.flush_some(open).await?;
            }
            if rng.chance(1, 4) {
                self.clients.heartbeat(open).await?;
            }
        }
        if !open.txn.writes.is_empty() && rng.chance(1, 3) {
            // A key that no other transaction writes needs no lock.
            let key = format!("i{}", open.txn.start).into_bytes();
            open.txn.writes.insert(key, b"index".to_vec());
        }
        Ok(())
    }

    /// Writes what it has not read, and takes it back: unlike after a read, another transaction
    /// that holds a key may commit below this one's start.
    async fn change_mind(&self) -> Txn {
        let mut open = self
            .clients
            .begin(LockMode::Optimistic, CommitMode::TwoPhases);
        for _ in 0..=self.plan.below(3) {
            let key = match self.plan.chance(1, 2) {
                true => account(self.plan.below(ACCOUNTS)),
                false => format!("l{}", self.plan.below(LISTS)).into_bytes(),
            };
            open.txn.writes.insert(key, b"nonsense".to_vec());
        }
        let reported = self.clients.take_back(&open).await;
        open.txn.reported = reported.unwrap_or(Reported::Nothing);
        open.txn
    }

    /// Reads everything at its start, and writes nothing.
    async fn look(&self, open: &mut Open) -> Result<(), Stop> {
        let at = open.txn.start;
        let lists = (0..LISTS).map(|number| format!("l{number}").into_bytes());
        for key in (0..ACCOUNTS).map(account).chain(lists) {
            let value = self.clients.get(&key, at).await;
            open.txn.reads.push(Read {
                key,
                value,
                at,
                locked: false,
            });
        }
        Ok(())
    }

    /// Finishes what dead clients left, for as long as it is polled.
    async fn janitor(&self) {
        loop {
            self.clients
                .runtime
                .timer
                .sleep(Duration::from_secs(1))
                .await;
            self.clients.sweep().await;
        }
    }

    async fn play(&self) {
        self.fund().await;
        self.clients.deaths.set(self.modes.deaths);
        if self.modes.in_turn {
            return self.take_turns().await;
        }
        let clients = join_all((0..self.modes.clients).map(|_| self.client()));
        select(Box::pin(clients), Box::pin(self.janitor())).await;
        // Commands of crashed clients still complete, and may leave locks.
        loop {
            self.clients
                .runtime
                .timer
                .sleep(Duration::from_secs(1))
                .await;
            if self.clients.scan_locks().await.is_empty() {
                return;
            }
            self.clients.sweep().await;
        }
    }

    /// Returns the commit timestamp of a transaction according to its keys.
    async fn final_commit_ts(&self, txn: &Txn) -> Option<u64> {
        if txn.writes.is_empty() {
            // It leaves no version that shows its outcome.
            return match txn.reported {
                Reported::Committed(at) => Some(at),
                Reported::Failed | Reported::Nothing => None,
            };
        }
        let world = self.clients.world;
        world.commit_ts_of(txn.start, txn.writes.keys()).await
    }

    fn nothing_is_left(&self) {
        let world = self.clients.world;
        let snapshot = SnapshotContext::new(world.context());
        let snapshot = world
            .run(world.storage.engine().async_snapshot(snapshot))
            .unwrap();
        let in_memory = snapshot.memory_locks();
        let left = in_memory.map(|table| table.scan(None, None, |_, _| true, 1).unwrap());
        assert!(
            left.is_none_or(|locks| locks.is_empty()),
            "pessimistic locks in memory"
        );
        let mut locks = world.engine.iter(Cf::Lock, IterOptions::default()).unwrap();
        assert!(
            !locks.seek_to_first().unwrap(),
            "a lock on {:?}",
            locks.key()
        );
        assert_eq!(world.storage.concurrency_manager().memory_lock_count(), 0);
        assert_eq!(world.storage.scheduler().latches_in_use(), 0);
        assert!(world.storage.lock_wait_info().is_empty());
    }
}

/// Says which history it was that failed.
struct Played(u64, Modes);

impl Drop for Played {
    #[expect(clippy::print_stderr, reason = "the test prints the failing seed")]
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("history of seed {}, {:?}", self.0, self.1);
        }
    }
}

/// Plays a history and checks it. Gives what was seen, and the digest of all steps.
fn run<K: KvEngine>(engine: K, seed: u64, modes: Modes) -> (Vec<Txn>, u64) {
    let _played = Played(seed, modes);
    let config = Config {
        enable_async_apply_prewrite: modes.async_apply,
        ..Config::default()
    };
    let world = World::over(engine, seed, &config);
    world.storage.set_pessimistic_txn(&lock_manager::Config {
        pipelined: modes.pipelined,
        in_memory: modes.in_memory,
        wait_for_lock_timeout: ReadableDuration(Duration::from_millis(WAIT_MS.unsigned_abs())),
        ..lock_manager::Config::default()
    });
    let history = History {
        clients: Clients {
            world: &world,
            runtime: world.stepper.runtime(),
            rng: Rng::from_seed(seed ^ 0x5eed),
            deaths: Cell::new(0),
            linear: modes.linear,
            last_ts: Cell::new(0),
        },
        modes,
        plan: Rng::from_seed(seed ^ 0x91a7),
        txns: RefCell::default(),
    };
    world.run(history.play().boxed_local());
    history.nothing_is_left();

    let txns = history.txns.borrow().clone();
    let mut committed: Vec<Committed<'_>> = Vec::new();
    for txn in &txns {
        let final_commit_ts = world.run(history.final_commit_ts(txn));
        assert!(
            txn.reported.allows(final_commit_ts),
            "seed {seed}: {txn:?} at {final_commit_ts:?}"
        );
        committed.extend(final_commit_ts.map(|at| (txn, at)));
    }
    let model = Model::of(&committed);
    check::reads_and_writes(&model, &txns, &committed);
    let funded = committed[0].1;
    let times = committed
        .iter()
        .map(|(_, at)| *at)
        .filter(|at| *at >= funded);
    check::sums(&model, b'a', ACCOUNTS * EACH, times);
    check::lists(&model, b'l', &committed);
    assert!(committed.len() > 1, "seed {seed}: nothing committed");
    (txns, world.stepper.trace_hash())
}

#[test]
fn all_modes_mixed_are_snapshot_isolated() {
    let seeds = std::env::var("HISTORY_SEEDS").map_or(24, |seeds| seeds.parse().unwrap());
    for seed in 0..seeds {
        // Without cache misses every command runs inline; if every read misses, in the pool.
        let engine = MemEngine::new();
        engine.miss_every(seed % 4);
        run(engine, seed, Modes::of(seed));
    }
}

#[test]
fn one_seed_gives_one_history_on_both_engines() {
    for seed in [3, 6, 9] {
        let modes = Modes::of(seed);
        let dir = tempfile::tempdir().unwrap();
        let config = engine_rocks::Config::default();
        let rocks = engine_rocks::RocksEngine::open(dir.path(), &config).unwrap();
        let first = run(MemEngine::new(), seed, modes);
        assert_eq!(first, run(MemEngine::new(), seed, modes), "seed {seed}");
        assert_eq!(first, run(rocks, seed, modes), "seed {seed}");
    }
}

/// The reads of a transaction, and whether it committed. Lists are given as the numbers of their
/// transactions.
type Chapter = (Vec<Vec<u8>>, Vec<Vec<usize>>, bool);

/// Returns the reads and outcomes of all transactions, without timestamps.
fn story<K: KvEngine>(engine: K, seed: u64, modes: Modes) -> Vec<Chapter> {
    let (txns, _) = run(engine, seed, modes);
    let number = |start: u64| txns.iter().position(|txn| txn.start == start).unwrap();
    let of = |txn: &Txn| {
        let moneys = txn.reads.iter().filter(|read| read.key[0] == b'a');
        let moneys = moneys.map(|read| read.value.clone().unwrap_or_default());
        let lists = txn.reads.iter().filter(|read| read.key[0] == b'l');
        let lists = lists.map(|read| elements(read.value.as_ref()));
        let lists = lists.map(|list| list.into_iter().map(number).collect());
        let committed = matches!(txn.reported, Reported::Committed(_));
        (moneys.collect(), lists.collect(), committed)
    };
    txns.iter().map(of).collect()
}

/// Returns every commit mode, combined with every way the store keeps locks.
fn all_commits(locks: &'static [LockMode]) -> impl Iterator<Item = Modes> {
    let stores = [(false, false), (true, false), (true, true)];
    let commits = ALL_COMMITS.iter();
    commits.flat_map(move |commit| {
        stores.map(|(pipelined, in_memory)| Modes {
            pipelined,
            in_memory,
            async_apply: in_memory,
            commits: std::slice::from_ref(commit),
            locks,
            deaths: 0,
            clients: 1,
            in_turn: false,
            linear: true,
        })
    })
}

#[test]
fn one_client_alone_sees_the_same_in_every_mode() {
    for seed in 0..4 {
        let modes = ALL_LOCKS.iter().map(std::slice::from_ref);
        let modes = modes.flat_map(all_commits);
        let stories: Vec<_> = modes
            .map(|modes| story(MemEngine::new(), seed, modes))
            .collect();
        for other in &stories[1..] {
            assert_eq!(*other, stories[0], "seed {seed}");
        }
    }
}

/// Pessimistic and optimistic transactions conflict at different points, so each lock mode has its
/// own expected history.
#[test]
fn clients_that_take_turns_see_the_same_in_every_mode() {
    let dir = tempfile::tempdir().unwrap();
    let mut ends = [0, 0];
    for (seed, locks) in (0..12).zip(ALL_LOCKS.iter().cycle()) {
        let modes = all_commits(std::slice::from_ref(locks)).map(|modes| Modes {
            clients: 4,
            in_turn: true,
            ..modes
        });
        let mut stories = Vec::new();
        for modes in modes {
            let engine = MemEngine::new();
            engine.miss_every(stories.len() as u64 % 3);
            stories.push(story(engine, seed, modes));
            if stories.len() == 1 {
                let dir = dir.path().join(seed.to_string());
                let config = engine_rocks::Config::default();
                let rocks = engine_rocks::RocksEngine::open(&dir, &config).unwrap();
                stories.push(story(rocks, seed, modes));
            }
        }
        for other in &stories[1..] {
            assert_eq!(*other, stories[0], "seed {seed}");
        }
        for (_, _, committed) in &stories[0] {
            ends[usize::from(*committed)] += 1;
        }
    }
    assert!(ends[0] > 10 && ends[1] > 10, "{ends:?}");
}
