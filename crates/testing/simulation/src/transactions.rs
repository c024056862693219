//! Transactions on the client side: 2PC, async commit, and 1PC when all keys are in one region.
//!
//! A request without a response may have been executed, so every request is retried until it has a
//! definite result. An async commit transaction is committed as soon as all its locks are written,
//! whichever client observes that first.

use std::collections::BTreeMap;

use kvproto::kvrpcpb::{PrewriteRequest, PrewriteRequest_PessimisticAction as PessimisticAction};
use mvcc::Error as MvccError;
use storage::{Error, PrewriteResult};
use test_tools::{Outcome, requests};
use txn_types::{Key, TimeStamp};

use crate::client::{Client, Reply, is_region_error};
use crate::flashback;
use crate::pessimistic::Held;

pub(crate) const TTL_MS: u64 = 2_000;

pub(crate) type Writes = BTreeMap<Vec<u8>, Vec<u8>>;

/// The commit protocol that a transaction attempts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    TwoPhases,
    Async,
    OnePhase,
}

/// The result of the prewrite phase.
enum Prewritten {
    /// All locks are written. With async commit they determine the commit timestamp.
    Locked(Option<TimeStamp>),
    /// An earlier request has committed the transaction.
    Committed,
    /// The prewrite failed with a write conflict or a lost pessimistic lock.
    Rejected,
}

struct Transaction<'a> {
    start: TimeStamp,
    kind: Kind,
    writes: &'a Writes,
    /// The pessimistic locks, or `None` for an optimistic transaction.
    held: Option<&'a Held>,
}

impl Transaction<'_> {
    fn primary(&self) -> &Vec<u8> {
        let first = || self.writes.keys().next().unwrap();
        self.held.map_or_else(first, Held::primary)
    }

    /// Builds the prewrite of some keys. It is marked as a retry, because the client seldom knows
    /// the outcome of its earlier requests.
    fn request(&self, keys: &[&Vec<u8>]) -> PrewriteRequest {
        let put = |key: &&Vec<u8>| requests::put(key, &self.writes[*key]);

        let mut request = requests::prewrite(keys.iter().map(put), self.start.into_inner());
        request.set_primary_lock(self.primary().clone());
        request.set_lock_ttl(TTL_MS);
        request.set_txn_size(self.writes.len() as u64);
        request.set_use_async_commit(self.kind != Kind::TwoPhases);
        request.set_try_one_pc(self.kind == Kind::OnePhase);
        request.mut_context().set_is_retry_request(true);

        if self.kind == Kind::Async && keys.contains(&self.primary()) {
            let secondaries = self.writes.keys().filter(|it| *it != self.primary());
            request.set_secondaries(secondaries.cloned().collect());
        }
        if let Some(held) = self.held {
            request.set_for_update_ts(held.for_update_ts.into_inner());
            let actions = keys.iter().map(|key| match held.keys.contains(*key) {
                true => PessimisticAction::DO_PESSIMISTIC_CHECK,
                false => PessimisticAction::SKIP_PESSIMISTIC_CHECK,
            });
            request.set_pessimistic_actions(actions.collect());
        }
        request
    }
}

impl Client {
    /// Reads a key at a timestamp, resolving the locks that block the read.
    pub(crate) async fn get(&self, key: &[u8], ts: TimeStamp) -> Option<Vec<u8>> {
        let encoded = Key::from_raw(key);
        let get = requests::get(key, ts.into_inner());

        loop {
            let found = match self.send_read(encoded.as_encoded(), get.clone()).await {
                Reply::Response(found @ (Ok(_) | Err(Error::Mvcc(_)))) => found,
                _ => self.call(key, get.clone()).await,
            };
            match found {
                Ok(found) => return found,
                Err(Error::Mvcc(MvccError::KeyIsLocked(lock))) => self.resolve(&lock).await,
                Err(error) => panic!("read of {key:?} at {ts} failed: {error}"),
            }
        }
    }

    /// Commits `writes` in an optimistic transaction. Returns the outcome known to the client.
    pub(crate) async fn write(&self, start: TimeStamp, writes: &Writes) -> Outcome {
        self.write_held(start, writes, None).await
    }

    /// Commits the initial data of a workload, in as many attempts as that takes.
    pub(crate) async fn write_until_committed(&self, writes: &Writes) {
        loop {
            let (start, _guard) = self.cluster.pd.begin().await;
            if self.write(start, writes).await == Outcome::Committed {
                return;
            }
            self.pause(10).await;
        }
    }

    /// Commits `writes` in a transaction that may hold pessimistic locks.
    pub(crate) async fn write_held(
        &self,
        start: TimeStamp,
        writes: &Writes,
        held: Option<&Held>,
    ) -> Outcome {
        let mut transaction = Transaction {
            start,
            kind: match self.cluster.rng.below(3) {
                0 => Kind::TwoPhases,
                1 => Kind::Async,
                _ => Kind::OnePhase,
            },
            writes,
            held,
        };
        if transaction.kind == Kind::OnePhase {
            match self.try_one_pc(&transaction).await {
                Some(outcome) => return outcome,
                None => transaction.kind = Kind::TwoPhases,
            }
        }
        let commit_ts = match self.lock(&transaction).await {
            None => return Outcome::Unknown,
            Some(Prewritten::Committed) => return Outcome::Committed,
            Some(Prewritten::Rejected) => {
                return self.abort(transaction).await;
            }
            Some(Prewritten::Locked(Some(commit_ts))) => {
                self.cluster.count("committed with async commit");
                commit_ts
            }
            Some(Prewritten::Locked(None)) => {
                match self.commit_primary(start, transaction.primary()).await {
                    Some(commit_ts) => commit_ts,
                    None => {
                        return self.abort(transaction).await;
                    }
                }
            }
        };
        for key in writes.keys() {
            if self.dies() {
                return Outcome::Committed;
            }
            match self.commit(start, commit_ts, key).await {
                Err(Error::Mvcc(_)) if flashback::has(key) => {}
                done => drop(done.unwrap()),
            }
        }
        self.repeat_late(transaction, Outcome::Committed).await
    }

    async fn abort(&self, transaction: Transaction<'_>) -> Outcome {
        let outcome = self.roll_back(&transaction).await;
        self.repeat_late(transaction, outcome).await
    }

    /// Sometimes repeats the prewrite after the transaction has finished, like a delayed request.
    /// It must not write a lock.
    async fn repeat_late(&self, mut transaction: Transaction<'_>, outcome: Outcome) -> Outcome {
        if self.cluster.rng.chance(3, 4) {
            return outcome;
        }
        transaction.kind = Kind::TwoPhases;
        let primary = transaction.primary();
        let repeated = self.call(primary, transaction.request(&[primary]));
        if let Ok(done) = repeated.await
            && done.locks.is_empty()
        {
            let is_known = outcome == Outcome::Committed && !done.min_commit_ts.is_zero();
            let start = transaction.start;
            assert!(is_known, "{start} locks again after its end: {outcome:?}");
        }
        self.cluster.count("request repeated late");
        outcome
    }

    /// Tries to commit with 1PC. Returns `None` if that fails; some locks may have been written
    /// anyway.
    async fn try_one_pc(&self, transaction: &Transaction<'_>) -> Option<Outcome> {
        let keys: Vec<_> = transaction.writes.keys().collect();
        let primary = Key::from_raw(transaction.primary());
        for attempt in 0..4 {
            let mut request = transaction.request(&keys);
            request.mut_context().set_is_retry_request(attempt > 0);

            match self.send(primary.as_encoded(), request).await {
                Reply::Response(Ok(done)) if !done.locks.is_empty() => {
                    for lock in &done.locks {
                        self.resolve(lock).await;
                    }
                }
                Reply::Response(Ok(done)) if done.one_pc_commit_ts.is_zero() => return None,
                Reply::Response(Ok(_)) => {
                    self.cluster.count("committed with 1PC");
                    return Some(Outcome::Committed);
                }
                // An earlier attempt may have succeeded, which this response does not reveal.
                Reply::Response(Err(Error::Mvcc(
                    MvccError::WriteConflict { .. } | MvccError::PessimisticLockNotFound { .. },
                ))) => return None,
                Reply::Response(Err(error)) if is_region_error(&error) => self.pause(50).await,
                Reply::Unreachable | Reply::Lost => self.pause(50).await,
                Reply::Response(Err(error)) => panic!("{}: {error}", transaction.start),
            }
        }
        None
    }

    /// Prewrites all keys. Returns `None` if the client has crashed.
    async fn lock(&self, transaction: &Transaction<'_>) -> Option<Prewritten> {
        let mut commit_ts = (transaction.kind == Kind::Async).then(TimeStamp::zero);
        for key in transaction.writes.keys() {
            if self.dies() {
                return None;
            }
            let Some(done) = self.prewrite(transaction, key).await else {
                return Some(Prewritten::Rejected);
            };
            let least = done.min_commit_ts;
            if transaction.kind == Kind::TwoPhases && !least.is_zero() {
                // An earlier request has committed the transaction.
                return Some(Prewritten::Committed);
            }
            // If one key rejects async commit, the transaction falls back to 2PC.
            commit_ts = commit_ts
                .filter(|_| !least.is_zero())
                .map(|ts| ts.max(least));
        }
        Some(Prewritten::Locked(commit_ts))
    }

    /// Prewrites one key. Returns `None` on a write conflict or a lost pessimistic lock.
    async fn prewrite(
        &self,
        transaction: &Transaction<'_>,
        key: &Vec<u8>,
    ) -> Option<PrewriteResult> {
        loop {
            match self.call(key, transaction.request(&[key])).await {
                Ok(done) if done.locks.is_empty() => return Some(done),
                Ok(blocked) => {
                    for lock in &blocked.locks {
                        self.resolve(lock).await;
                    }
                }
                Err(Error::Mvcc(MvccError::WriteConflict { .. })) => return None,
                Err(Error::Mvcc(MvccError::PessimisticLockNotFound { .. })) => {
                    self.cluster.count("lost lock detected");
                    return None;
                }
                Err(error) => panic!("prewrite of {} failed: {error}", transaction.start),
            }
        }
    }

    /// Commits the primary key, which is the commit point. Returns `None` if another client has
    /// rolled the transaction back.
    async fn commit_primary(&self, start: TimeStamp, primary: &[u8]) -> Option<TimeStamp> {
        loop {
            let commit_ts = self.cluster.pd.timestamp().await;
            match self.commit(start, commit_ts, primary).await {
                Ok(_) => return Some(commit_ts),
                // A reader has pushed `min_commit_ts`.
                Err(Error::Mvcc(MvccError::CommitTsExpired { .. })) => {}
                Err(Error::Mvcc(MvccError::TxnLockNotFound { .. })) => return None,
                Err(error) => panic!("commit of {start} failed: {error}"),
            }
        }
    }

    async fn commit(
        &self,
        start: TimeStamp,
        commit_ts: TimeStamp,
        key: &[u8],
    ) -> Result<TimeStamp, Error> {
        let request = requests::commit([key], start.into_inner(), commit_ts.into_inner());
        self.call(key, request).await
    }

    /// Rolls back all keys and returns the outcome of the primary. A flashback also removes the
    /// locks of a transaction whose primary is committed.
    async fn roll_back(&self, transaction: &Transaction<'_>) -> Outcome {
        let (start, mut outcome) = (transaction.start, Outcome::Failed);
        for key in transaction.writes.keys() {
            let request = requests::rollback([key], start.into_inner());
            match self.call(key, request).await {
                Err(Error::Mvcc(error)) if flashback::has(key) => {
                    if matches!(error, MvccError::Committed { .. }) && key == transaction.primary()
                    {
                        outcome = Outcome::Committed;
                    }
                }
                done => done.unwrap(),
            }
        }
        outcome
    }
}
