//! Random optimistic transactions against a naive model.
//!
//! Clients run concurrently under one seed. Each reads some keys at its start, writes some, and
//! then commits, rolls back, or crashes and leaves its locks to be resolved. Afterwards the status
//! of every transaction is known, and a map from keys to committed versions must explain everything
//! that was observed:
//! 1. Every read returned the newest version committed at or below its start.
//! 2. No two committed transactions that wrote a key overlap in time.
//! 3. A transaction is committed on all of its keys or on none.
//! 4. An acknowledged commit is present, and an acknowledged failure is not.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use engine_mem::MemEngine;
use engine_traits::KvEngine;
use futures::future::join_all;
use kvproto_core::kvrpcpb;
use mvcc::Error as MvccError;
use runtime::Rng;
use storage::{Config, Error, ScanOptions, TxnStatus};
use test_tools::requests;
use txn_types::{Key, TimeStamp};

use crate::harness::{Client as _, World, tracker};
use crate::history::record::{RawKey, RawValue, Reported, put_or_delete};

const CLIENTS: usize = 6;
const TXNS: usize = 12;
const KEYS: u64 = 6;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Txn {
    start: u64,
    reads: Vec<(RawKey, Option<RawValue>)>,
    writes: BTreeMap<RawKey, Option<RawValue>>,
    reported: Reported,
}

struct History<'w, K: KvEngine> {
    world: &'w World<K>,
    rng: Rng,
    next_ts: Cell<u64>,
    txns: RefCell<Vec<Txn>>,
}

impl<K: KvEngine> History<'_, K> {
    fn ts(&self) -> u64 {
        self.next_ts.set(self.next_ts.get() + 1);
        self.next_ts.get()
    }

    fn key(&self) -> RawKey {
        format!("k{}", self.rng.below(KEYS)).into_bytes()
    }

    async fn client(&self) {
        for _ in 0..TXNS {
            let txn = self.transaction().await;
            self.txns.borrow_mut().push(txn);
        }
    }

    async fn transaction(&self) -> Txn {
        let mut txn = Txn {
            start: self.ts(),
            reads: Vec::new(),
            writes: BTreeMap::new(),
            reported: Reported::Failed,
        };
        for _ in 0..self.rng.below(4) {
            let key = self.key();
            let value = self.read(&key, txn.start).await;
            txn.reads.push((key, value));
        }
        for _ in 0..=self.rng.below(3) {
            // Short, long, or none: the three ways a version is stored.
            let value = match self.rng.below(4) {
                0 => None,
                1 => Some(format!("{}-{:0300}", txn.start, 0).into_bytes()),
                _ => Some(format!("{}", txn.start).into_bytes()),
            };
            txn.writes.insert(self.key(), value);
        }
        txn.reported = self.finish(&txn).await;
        txn
    }

    async fn read(&self, key: &[u8], ts: u64) -> Option<RawValue> {
        loop {
            let get = self.world.storage.get_at(self.world.context(), key, ts);
            match get.await {
                Ok(found) => return found.map(|entry| entry.value),
                Err(Error::Mvcc(MvccError::KeyIsLocked(lock))) => self.resolve(&lock, ts).await,
                Err(error) => panic!("get: {error}"),
            }
        }
    }

    /// Prewrite and commit, with deaths and retries in between.
    async fn finish(&self, txn: &Txn) -> Reported {
        let primary = txn.writes.keys().next().unwrap().clone();
        loop {
            let prewritten = self.prewrite(txn).await;
            if self.rng.chance(1, 12) {
                return Reported::Nothing;
            }
            match prewritten {
                Ok(locks) if locks.is_empty() => break,
                Ok(locks) => {
                    if self.rng.chance(1, 3) {
                        return self.give_up(txn).await;
                    }
                    for lock in &locks {
                        self.resolve(lock, 0).await;
                    }
                }
                Err(Error::Mvcc(MvccError::WriteConflict { .. })) => {
                    return self.give_up(txn).await;
                }
                Err(error) => panic!("prewrite: {error}"),
            }
        }
        if self.rng.chance(1, 12) {
            return Reported::Nothing;
        }
        let commit_ts = self.ts();
        let commit = requests::commit([&primary], txn.start, commit_ts);
        match self.world.send(commit).await {
            Ok(_) => {}
            // Another client rolled it back.
            Err(Error::Mvcc(MvccError::TxnLockNotFound { .. })) => return Reported::Failed,
            Err(error) => panic!("commit: {error}"),
        }
        let rest: Vec<_> = txn
            .writes
            .keys()
            .filter(|key| **key != primary)
            .cloned()
            .collect();
        if !rest.is_empty() && !self.rng.chance(1, 6) {
            let commit = requests::commit(rest, txn.start, commit_ts);
            self.world.send(commit).await.unwrap();
        }
        Reported::Committed(commit_ts)
    }

    async fn prewrite(&self, txn: &Txn) -> Result<Vec<kvrpcpb::LockInfo>, Error> {
        let writes = txn.writes.iter();
        let mutations = writes.map(|(key, value)| put_or_delete(key, value.as_ref()));
        let mut req = requests::prewrite(mutations, txn.start);
        req.set_lock_ttl(0);

        Ok(self.world.send(req).await?.locks)
    }

    async fn give_up(&self, txn: &Txn) -> Reported {
        let rollback = requests::rollback(txn.writes.keys(), txn.start);
        self.world.send(rollback).await.unwrap();
        Reported::Failed
    }

    /// Asks the primary, takes the owner for dead if need be, and finishes its locks.
    async fn resolve(&self, lock: &kvrpcpb::LockInfo, caller: u64) {
        let mut req = requests::check_txn_status(&lock.primary_lock, lock.lock_version, u64::MAX);
        req.set_caller_start_ts(caller);
        req.set_rollback_if_not_exist(true);
        let status = self.world.send(req).await.unwrap();
        let commit = match status {
            TxnStatus::Committed { commit_ts } => commit_ts.into_inner(),
            TxnStatus::RolledBack | TxnStatus::TtlExpire | TxnStatus::LockNotExist => 0,
            other => panic!("an expired lock is never {other:?}"),
        };
        let mut req = requests::resolve_lock(lock.lock_version, commit);
        if self.rng.chance(1, 2) {
            req.mut_keys().push(lock.get_key().to_vec());
        }
        self.world.send(req).await.unwrap();
    }

    async fn resolve_all(&self) {
        loop {
            let (world, max) = (self.world, TimeStamp::max());
            let scan = world
                .storage
                .scan_lock(world.context(), max, None, None, 10, tracker());
            let locks = scan.await.unwrap();
            if locks.is_empty() {
                return;
            }
            for lock in &locks {
                self.resolve(lock, 0).await;
            }
        }
    }

    async fn state_at(&self, ts: u64, reverse: bool) -> Vec<(RawKey, RawValue)> {
        let options = ScanOptions {
            limit: 1000,
            reverse,
            ..ScanOptions::default()
        };
        let (start, ts) = (Key::from_raw(b""), TimeStamp::new(ts));
        let ctx = self.world.context();
        let scan = self
            .world
            .storage
            .scan(ctx, start, None, options, ts, tracker());
        let pairs = scan.await.unwrap().into_iter().map(Result::unwrap);
        pairs.map(|(key, entry)| (key, entry.value)).collect()
    }
}

/// Committed versions of each key: commit and start timestamps, and the value.
type Model = BTreeMap<RawKey, BTreeMap<u64, (u64, Option<RawValue>)>>;

fn visible(model: &Model, key: &[u8], ts: u64) -> Option<RawValue> {
    let (_, (_, value)) = model.get(key)?.range(..=ts).next_back()?;
    value.clone()
}

fn run<K: KvEngine>(engine: K, seed: u64) -> (Vec<Txn>, u64) {
    let world = World::over(engine, seed, &Config::default());
    let rng = Rng::from_seed(seed ^ 0x5eed);
    let history = History {
        world: &world,
        rng,
        next_ts: Cell::new(0),
        txns: RefCell::default(),
    };
    world.run(join_all((0..CLIENTS).map(|_| history.client())));
    world.run(history.resolve_all());

    let txns = history.txns.borrow().clone();
    let mut model = Model::new();
    let mut committed = 0;
    for txn in &txns {
        let final_commit_ts = world.run(world.commit_ts_of(txn.start, txn.writes.keys()));
        assert!(
            txn.reported.allows(final_commit_ts),
            "seed {seed}: {txn:?} at {final_commit_ts:?}"
        );
        let Some(commit) = final_commit_ts else {
            continue;
        };
        committed += 1;
        for (key, value) in &txn.writes {
            let versions = model.entry(key.clone()).or_default();
            versions.insert(commit, (txn.start, value.clone()));
        }
    }
    for (key, versions) in &model {
        let mut below = 0;
        for (commit, (start, _)) in versions {
            assert!(
                *start > below,
                "seed {seed}: overlapping writes of {key:?} at {commit}"
            );
            below = *commit;
        }
    }
    for txn in &txns {
        for (key, value) in &txn.reads {
            let expected = visible(&model, key, txn.start);
            assert_eq!(
                *value, expected,
                "seed {seed}: read of {key:?} at {}",
                txn.start
            );
        }
    }
    for ts in [
        1,
        history.next_ts.get() / 3,
        history.next_ts.get() / 2,
        history.next_ts.get(),
    ] {
        let expected: Vec<_> = model
            .keys()
            .filter_map(|key| Some((key.clone(), visible(&model, key, ts)?)))
            .collect();
        assert_eq!(
            world.run(history.state_at(ts, false)),
            expected,
            "seed {seed} at {ts}"
        );
        let mut backward = world.run(history.state_at(ts, true));
        backward.reverse();
        assert_eq!(backward, expected, "seed {seed} at {ts}");
    }
    assert_eq!(world.storage.scheduler().latches_in_use(), 0);
    assert!(committed > 0, "seed {seed}: nothing committed");
    (txns, world.stepper.trace_hash())
}

#[test]
fn transactions_agree_with_the_model() {
    for seed in 0..30 {
        run(MemEngine::new(), seed);
    }
}

#[test]
fn one_seed_gives_one_history() {
    assert_eq!(run(MemEngine::new(), 7), run(MemEngine::new(), 7));
}

#[test]
fn both_engines_have_the_same_history() {
    for seed in [3, 11] {
        let dir = tempfile::tempdir().unwrap();
        let config = engine_rocks::Config::default();
        let rocks = engine_rocks::RocksEngine::open(dir.path(), &config).unwrap();
        assert_eq!(run(rocks, seed), run(MemEngine::new(), seed), "seed {seed}");
    }
}
