//! A transaction client that follows the protocol: it begins, reads, locks, prewrites, commits,
//! resolves the locks of others, and may crash at any of these points. Each command is built from
//! the message that real clients send.
//! Must never know more about the store than its responses show.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use engine_traits::KvEngine;
use kvproto_core::kvrpcpb::{self, PrewriteRequest_PessimisticAction as Action};
use mvcc::{Error as MvccError, WriteConflictReason};
use runtime::{Rng, Runtime};
use storage::{Error, KeyLocked};
use test_tools::requests;
use txn_types::TimeStamp;

use super::pipelined::Flushes;
use super::record::{CommitMode, LockMode, RawKey, RawValue, Read, Reported, Txn};
use super::resolve::Resolved;
use crate::harness::{ALL_KEYS, Client as _, Output, TxnRequest, World};

/// How long a lock is respected.
pub(super) const TTL_MS: u64 = 3_000;
/// Longer than any wait that ends with a wake-up: a wait this long means a lost wake-up.
pub(super) const WAIT_MS: i64 = 3_600_000;

/// The client does nothing any more.
#[derive(Debug)]
pub(super) struct Died;

/// Why a transaction ends before its commit.
#[derive(Debug)]
pub(super) enum Stop {
    Died,
    /// It cannot go on, and has cleaned up behind itself.
    GivenUp,
}

impl From<Died> for Stop {
    fn from(_: Died) -> Self {
        Stop::Died
    }
}

/// The state shared by all clients of a history.
pub(super) struct Clients<'w, K: KvEngine> {
    pub(super) world: &'w World<K>,
    pub(super) runtime: Runtime,
    pub(super) rng: Rng,
    /// A client crashes on one in this many requests; zero means never.
    pub(super) deaths: Cell<u64>,
    /// Whether commits are above every timestamp that was given out before they began, as clients
    /// have it by default.
    pub(super) linear: bool,
    pub(super) last_ts: Cell<u64>,
}

/// An open transaction.
pub(super) struct Open {
    pub(super) txn: Txn,
    pub(super) primary: Option<RawKey>,
    /// Locked keys, and the timestamp with which each is locked.
    locked: BTreeMap<RawKey, u64>,
    for_update_ts: u64,
    pub(super) flushes: Flushes,
}

impl Open {
    /// Returns the keys that it locks or writes.
    pub(super) fn keys(&self) -> BTreeSet<RawKey> {
        let written = self.txn.writes.keys();
        written.chain(self.locked.keys()).cloned().collect()
    }

    /// Whether it holds the lock of a key.
    pub(super) fn has_locked(&self, key: &[u8]) -> bool {
        self.locked.contains_key(key)
    }
}

impl<K: KvEngine> Clients<'_, K> {
    /// A timestamp of the oracle, whose physical part is the time.
    pub(super) fn ts(&self) -> u64 {
        let millis = self.runtime.clock.now().as_nanos() / 1_000_000 + 1_000;
        let now = TimeStamp::compose(millis, 0).into_inner();
        self.last_ts.set(now.max(self.last_ts.get() + 1));
        self.last_ts.get()
    }

    /// Lets time pass, or not: requests that meet at one moment are those that can go wrong.
    pub(super) async fn pause(&self, most_ms: u64) {
        if self.rng.chance(2, 3) {
            return;
        }
        let pause = Duration::from_millis(self.rng.below(most_ms + 1));
        self.runtime.timer.sleep(pause).await;
    }

    /// Sends a request. A client that dies goes before, while or after it is carried out.
    pub(super) async fn call<R: TxnRequest>(
        &self,
        request: R,
    ) -> Result<Result<Output<R>, Error>, Died> {
        self.call_in(self.world.context(), request).await
    }

    async fn call_in<R: TxnRequest>(
        &self,
        ctx: kvrpcpb::Context,
        request: R,
    ) -> Result<Result<Output<R>, Error>, Died> {
        self.pause(3).await;
        let deaths = self.deaths.get();
        let dies = deaths > 0 && self.rng.chance(1, deaths);
        if dies && self.rng.chance(1, 4) {
            return Err(Died);
        }
        let response = self.world.storage.send(ctx, request);
        if !dies {
            return Ok(response.await);
        }
        let while_it_runs = Duration::from_micros(self.rng.below(3));
        let _ = self.runtime.timer.timeout(while_it_runs, response).await;
        Err(Died)
    }

    pub(super) fn begin(&self, locking: LockMode, commit: CommitMode) -> Open {
        let start = self.ts();
        let commit = match (locking, commit) {
            (LockMode::Pessimistic | LockMode::ForceLock, CommitMode::Pipelined) => {
                CommitMode::TwoPhases
            }
            (_, commit) => commit,
        };
        Open {
            txn: Txn::new(start, locking, commit),
            primary: None,
            locked: BTreeMap::new(),
            for_update_ts: start,
            flushes: Flushes::default(),
        }
    }

    /// Reads a key at a timestamp, resolving any blocking locks.
    pub(super) async fn get(&self, key: &[u8], ts: u64) -> Option<RawValue> {
        let mut passed = Vec::new();
        loop {
            let mut ctx = self.world.context();
            ctx.set_resolved_locks(passed.clone());
            match self.world.storage.get_at(ctx, key, ts).await {
                Ok(found) => return found.map(|entry| entry.value),
                Err(Error::Mvcc(MvccError::KeyIsLocked(lock))) => {
                    match self.resolve(&lock, ts).await {
                        Resolved::Gone => {}
                        Resolved::CommitsLater => passed.push(lock.get_lock_version()),
                        Resolved::Alive => self.pause(50).await,
                    }
                }
                Err(error) => panic!("get at {ts}: {error}"),
            }
        }
    }

    /// Reads a key for a transaction: what it locks, it locks first.
    pub(super) async fn read(&self, open: &mut Open, key: &[u8]) -> Result<Option<RawValue>, Stop> {
        if open.txn.locking != LockMode::Optimistic {
            return self.lock(open, key).await;
        }
        let (at, key) = (open.txn.start, key.to_vec());
        let value = self.get(&key, at).await;
        open.txn.reads.push(Read {
            key,
            value: value.clone(),
            at,
            locked: false,
        });
        Ok(value)
    }

    async fn lock(&self, open: &mut Open, key: &[u8]) -> Result<Option<RawValue>, Stop> {
        let primary = open.primary.get_or_insert_with(|| key.to_vec()).clone();
        loop {
            let request = self.lock_request(open, key, &primary);
            match self.call(request).await? {
                Ok(locked) => {
                    let [reported] = <[KeyLocked; 1]>::try_from(locked.keys).unwrap();
                    let (value, at) = match reported {
                        KeyLocked::Value(value) => (value, open.for_update_ts),
                        KeyLocked::WithConflict { value, commit_ts } => {
                            (value, commit_ts.into_inner())
                        }
                        other => panic!("asked for a value: {other:?}"),
                    };
                    open.for_update_ts = open.for_update_ts.max(at);
                    open.locked.insert(key.to_vec(), at);
                    open.txn.reads.push(Read {
                        key: key.to_vec(),
                        value: value.clone(),
                        at,
                        locked: true,
                    });
                    return Ok(value);
                }
                Err(Error::Mvcc(MvccError::WriteConflict {
                    reason: WriteConflictReason::PessimisticRetry,
                    ..
                })) => open.for_update_ts = self.ts(),
                // Its own lock was resolved, perhaps with a rollback; or it is the victim of a
                // deadlock.
                Err(Error::Mvcc(
                    MvccError::Deadlock { .. } | MvccError::PessimisticLockRolledBack { .. },
                )) => {
                    self.give_up(open).await?;
                    return Err(Stop::GivenUp);
                }
                Err(error) => panic!("a lock request that is forgotten, or worse: {error}"),
            }
        }
    }

    pub(super) fn lock_request(
        &self,
        open: &Open,
        key: &[u8],
        primary: &[u8],
    ) -> kvrpcpb::PessimisticLockRequest {
        let mut req = requests::pessimistic_lock([key], open.txn.start, open.for_update_ts);
        req.set_primary_lock(primary.to_vec());
        req.set_lock_ttl(TTL_MS);
        req.set_wait_timeout(WAIT_MS);
        req.set_is_first_lock(open.locked.is_empty());
        req.set_return_values(true);
        if open.txn.locking == LockMode::ForceLock {
            req.set_wake_up_mode(kvrpcpb::PessimisticLockWakeUpMode::WakeUpModeForceLock);
        }
        req
    }

    /// Extends the TTL of a transaction that has locks.
    pub(super) async fn heartbeat(&self, open: &Open) -> Result<(), Died> {
        let generation = open.flushes.generation;
        let has_locks = !open.locked.is_empty() || generation > 0;
        let Some(primary) = open.primary.clone().filter(|_| has_locks) else {
            return Ok(());
        };
        let mut req = requests::heartbeat(primary, open.txn.start, 2 * TTL_MS);
        if generation > 0 {
            req.set_min_commit_ts(self.ts());
        }
        match self.call(req).await? {
            // Another client has rolled it back, which its next step will show.
            Ok(_) | Err(Error::Mvcc(MvccError::TxnNotFound { .. })) => Ok(()),
            Err(error) => panic!("heartbeat: {error}"),
        }
    }

    /// Undoes what a transaction has done.
    async fn give_up(&self, open: &Open) -> Result<(), Died> {
        if !open.locked.is_empty() {
            let mut req = requests::pessimistic_rollback(ALL_KEYS, open.txn.start, u64::MAX - 1);
            if self.rng.chance(1, 2) {
                req.set_keys(open.locked.keys().cloned().collect());
            }
            self.call(req).await?.unwrap();
        }
        Ok(())
    }

    pub(super) async fn roll_back(
        &self,
        open: &Open,
        keys: &BTreeSet<RawKey>,
    ) -> Result<Reported, Died> {
        self.give_up(open).await?;
        match self.call(requests::rollback(keys, open.txn.start)).await? {
            Ok(()) => Ok(Reported::Failed),
            Err(error) => panic!("rollback of {:?}: {error}", open.txn),
        }
    }

    /// Prewrites once, whatever comes of it, and rolls everything back.
    pub(super) async fn take_back(&self, open: &Open) -> Result<Reported, Died> {
        let keys: BTreeSet<RawKey> = open.txn.writes.keys().cloned().collect();
        let part: Vec<RawKey> = keys.iter().cloned().collect();
        let request = self.prewrite_request(open, &part[0], &part);
        match self.call(request).await? {
            Ok(_) | Err(Error::Mvcc(MvccError::WriteConflict { .. })) => {}
            Err(error) => panic!("prewrite of {:?}: {error}", open.txn),
        }
        self.pause(10).await;
        self.roll_back(open, &keys).await
    }

    /// Commits, or finds that it cannot be.
    pub(super) async fn finish(&self, open: &mut Open) -> Reported {
        if open.txn.commit == CommitMode::Pipelined {
            return self.finish_pipelined(open).await;
        }
        let reported = self.try_finish(open).await.unwrap_or(Reported::Nothing);
        self.arrive_late(open, reported).await;
        reported
    }

    async fn try_finish(&self, open: &Open) -> Result<Reported, Died> {
        let keys = open.keys();
        let Some(primary) = open.primary.clone().or_else(|| keys.first().cloned()) else {
            return Ok(Reported::Committed(open.txn.start));
        };
        let mut parts: Vec<Vec<RawKey>> = vec![keys.iter().cloned().collect()];
        if open.txn.commit != CommitMode::OnePhase && keys.len() > 1 && self.rng.chance(1, 2) {
            // As if in two regions; the primary goes first. Keys that a pessimistic transaction has
            // not locked go with the primary: alone they could not detect that the transaction was
            // rolled back.
            let locks = open.txn.locking != LockMode::Optimistic;
            let goes_first = |key: &RawKey| *key == primary || (locks && !open.has_locked(key));
            let (first, rest) = keys.iter().cloned().partition(goes_first);
            parts = vec![first, rest];
            parts.retain(|part| !part.is_empty());
        }
        let mut commit_ts = 0;
        let mut asynchronous = open.txn.commit == CommitMode::Async;
        for part in &parts {
            match self
                .prewrite(open, &primary, part, &keys, asynchronous)
                .await?
            {
                Prewritten::Conflict => return self.roll_back(open, &keys).await,
                Prewritten::Done(one_phase) if one_phase > 0 => {
                    return Ok(Reported::Committed(one_phase));
                }
                Prewritten::Done(_) => asynchronous = false,
                Prewritten::Async(at) => commit_ts = commit_ts.max(at),
            }
        }
        if asynchronous {
            // It is committed; the rest is only tidying up.
            let commit = requests::commit(&keys, open.txn.start, commit_ts);
            let _ = self.call(commit).await;
            return Ok(Reported::Committed(commit_ts));
        }
        self.commit(open, &primary, &keys).await
    }

    pub(super) async fn commit(
        &self,
        open: &Open,
        primary: &RawKey,
        keys: &BTreeSet<RawKey>,
    ) -> Result<Reported, Died> {
        let start = open.txn.start;
        let commit_ts = loop {
            let commit_ts = self.ts();
            let commit = requests::commit([primary], start, commit_ts);
            match self.call(commit.clone()).await? {
                // The response was lost.
                Ok(_) if self.rng.chance(1, 8) => {
                    let again = self.call(commit);
                    assert!(again.await?.is_ok(), "commit of {:?} once more", open.txn);
                    break commit_ts;
                }
                Ok(at) => break at.into_inner(),
                // Readers have pushed it.
                Err(Error::Mvcc(MvccError::CommitTsExpired { .. })) => {}
                // Another client rolled it back.
                Err(Error::Mvcc(MvccError::TxnLockNotFound { .. })) => {
                    return self.roll_back(open, keys).await;
                }
                Err(error) => panic!("commit of {:?}: {error}", open.txn),
            }
        };
        let rest: Vec<_> = keys.iter().filter(|key| *key != primary).cloned().collect();
        let forgets = self.deaths.get() > 0 && self.rng.chance(1, 6);
        if !rest.is_empty() && !forgets {
            // A client that dies here is committed all the same.
            if let Ok(Err(error)) = self.call(requests::commit(rest, start, commit_ts)).await {
                panic!("commit of secondaries of {:?}: {error}", open.txn);
            }
        }
        Ok(Reported::Committed(commit_ts))
    }

    async fn prewrite(
        &self,
        open: &Open,
        primary: &RawKey,
        part: &[RawKey],
        keys: &BTreeSet<RawKey>,
        asynchronous: bool,
    ) -> Result<Prewritten, Died> {
        let mut req = self.prewrite_request(open, primary, part);
        if asynchronous {
            req.set_use_async_commit(true);
            if part.contains(primary) {
                let secondaries = keys.iter().filter(|key| *key != primary).cloned();
                req.set_secondaries(secondaries.collect());
            }
        }
        req.set_try_one_pc(open.txn.commit == CommitMode::OnePhase);
        // Now and then it asks for the impossible, and has to do with two phases.
        let window = if self.rng.chance(1, 8) { 1 } else { 10 << 18 };
        req.set_max_commit_ts(self.ts() + window);
        let mut ctx = self.world.context();
        loop {
            let again = self.rng.chance(1, 8);
            match self.call_in(ctx.clone(), req.clone()).await? {
                Ok(_) if again && !ctx.get_is_retry_request() => {
                    // The response was lost.
                    ctx.set_is_retry_request(true);
                }
                Ok(done) if done.locks.is_empty() => {
                    let one_phase = done.one_pc_commit_ts.into_inner();
                    let commit_ts = done.min_commit_ts.into_inner();
                    return Ok(if asynchronous && commit_ts > 0 {
                        Prewritten::Async(commit_ts)
                    } else {
                        Prewritten::Done(one_phase)
                    });
                }
                Ok(rejected) => {
                    // Some clients give up, in histories where clients may crash anyway.
                    if self.deaths.get() > 0 && self.rng.chance(1, 4) {
                        return Ok(Prewritten::Conflict);
                    }
                    for lock in &rejected.locks {
                        if let Resolved::Alive = self.resolve(lock, 0).await {
                            self.pause(50).await;
                        }
                    }
                }
                Err(Error::Mvcc(
                    MvccError::WriteConflict { .. } | MvccError::PessimisticLockNotFound { .. },
                )) => return Ok(Prewritten::Conflict),
                Err(error) => panic!("prewrite of {:?}: {error}", open.txn),
            }
        }
    }

    pub(super) fn prewrite_request(
        &self,
        open: &Open,
        primary: &RawKey,
        part: &[RawKey],
    ) -> kvrpcpb::PrewriteRequest {
        let mut req = kvrpcpb::PrewriteRequest::default();
        req.set_start_version(open.txn.start);
        req.set_primary_lock(primary.clone());
        req.set_lock_ttl(TTL_MS);
        req.set_txn_size(part.len() as u64);
        let pessimistic = open.txn.locking != LockMode::Optimistic;
        if pessimistic {
            req.set_for_update_ts(open.for_update_ts);
        }
        req.set_min_commit_ts(match self.linear {
            true => self.ts(),
            false => open.for_update_ts.max(open.txn.start) + 1,
        });
        for (index, key) in part.iter().enumerate() {
            req.mut_mutations().push(match open.txn.writes.get(key) {
                Some(value) => requests::put(key, value),
                None => requests::mutation(kvrpcpb::Op::Lock, key),
            });
            let locked = open.locked.get(key);
            if pessimistic {
                req.mut_pessimistic_actions().push(match locked {
                    Some(_) => Action::DO_PESSIMISTIC_CHECK,
                    None => Action::SKIP_PESSIMISTIC_CHECK,
                });
            }
            if open.txn.locking == LockMode::ForceLock
                && let Some(locked_at) = locked
            {
                let mut constraint = kvrpcpb::PrewriteRequest_ForUpdateTSConstraint::default();
                constraint.set_index(u32::try_from(index).unwrap());
                constraint.set_expected_for_update_ts(*locked_at);
                req.mut_for_update_ts_constraints().push(constraint);
            }
        }
        req
    }
}

/// The result of a prewrite.
enum Prewritten {
    /// Another transaction wrote first.
    Conflict,
    /// Its keys are locked; or it is committed here, in one phase.
    Done(u64),
    /// Its keys are locked; together with the others it is committed, not below this.
    Async(u64),
}
