//! Finds out what has become of a transaction, and releases its locks if it has ended.
//!
//! The primary key decides, by the rules of Percolator:
//!
//! 1. A commit or rollback record on the primary key is final.
//! 2. A primary lock whose TTL has expired is rolled back by the status check itself.
//! 3. A missing primary lock may still arrive, because keys are prewritten concurrently. It is
//!    rolled back only once the lock that the caller has met is expired.
//! 4. With async commit, an expired primary lock does not decide. The transaction is committed if
//!    all its keys are locked. The check of a key without a lock writes a rollback record there, so
//!    neither verdict can change later.
//!
//! Only timestamps from PD judge a TTL, never the local clock.

use std::collections::BTreeMap;
use std::sync::Arc;

use kvproto::kvrpcpb::{
    Action, CheckSecondaryLocksRequest, CheckTxnStatusRequest, CheckTxnStatusResponse, KeyError,
    LockInfo, Op, PessimisticRollbackRequest, PessimisticRollbackResponse, ResolveLockRequest,
    ResolveLockResponse,
};
use parking_lot::Mutex;
use txn_types::TimeStamp;

use crate::batches::concurrently;
use crate::router::Router;
use crate::{Error, Result};

/// The outcomes that the resolver remembers, for the transactions that started last.
const OUTCOMES_MAX: usize = 2048;

/// How a transaction has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Committed(TimeStamp),
    RolledBack,
}

#[derive(Debug, PartialEq)]
enum Status {
    Ended(Outcome),
    /// The pessimistic lock belongs to no live primary lock. Its transaction may go on with another
    /// primary key, so this says nothing about other locks.
    Abandoned,
    Alive,
    /// Alive, and will commit above the reader's timestamp.
    Pushed,
}

/// What the primary key shows.
#[derive(Debug, PartialEq)]
enum Primary {
    Decides(Status),
    ExpiredAsyncCommit(Box<LockInfo>),
}

/// The locks that the resolver could not release.
#[derive(Default)]
pub(crate) struct Remaining {
    /// The start timestamps of the transactions whose locks the reader may ignore.
    pub(crate) pushed: Vec<u64>,
    /// One lock of each transaction that the caller must wait for.
    pub(crate) alive: Vec<LockInfo>,
}

pub(crate) struct LockResolver {
    router: Arc<Router>,
    /// By start timestamp, with the primary key.
    outcomes: Mutex<BTreeMap<u64, (Vec<u8>, Outcome)>>,
}

impl LockResolver {
    pub(crate) fn new(router: Arc<Router>) -> LockResolver {
        LockResolver {
            router,
            outcomes: Mutex::default(),
        }
    }

    /// Releases the locks of ended transactions. A reader passes its timestamp, and then need not
    /// wait for transactions whose commit can be pushed above it.
    pub(crate) async fn resolve(
        &self,
        locks: Vec<LockInfo>,
        read_ts: Option<TimeStamp>,
    ) -> Result<Remaining> {
        let mut by_transaction: BTreeMap<_, Vec<LockInfo>> = BTreeMap::new();
        for lock in locks.into_iter().flat_map(holders_of) {
            let primary = lock.primary_lock.clone();
            let group = (lock.lock_version, primary, is_pessimistic(&lock));
            by_transaction.entry(group).or_default().push(lock);
        }

        let mut tasks = Vec::new();
        for locks in by_transaction.into_values() {
            tasks.push(self.resolve_transaction(locks, read_ts));
        }

        let mut remaining = Remaining::default();
        for (lock, status) in concurrently(tasks).await? {
            match status {
                Status::Ended(_) | Status::Abandoned => {}
                Status::Pushed => remaining.pushed.push(lock.lock_version),
                Status::Alive => remaining.alive.push(lock),
            }
        }
        Ok(remaining)
    }

    /// Resolves locks of one kind and one transaction. Returns one of them with its status.
    async fn resolve_transaction(
        &self,
        mut locks: Vec<LockInfo>,
        read_ts: Option<TimeStamp>,
    ) -> Result<(LockInfo, Status)> {
        let mut keys: Vec<Vec<u8>> = locks.iter().map(|lock| lock.key.clone()).collect();
        keys.sort_unstable();
        keys.dedup();

        let lock = locks.swap_remove(0);
        let start_ts = TimeStamp::new(lock.lock_version);
        let status = self.status_of(&lock, read_ts).await?;

        match status {
            Status::Alive | Status::Pushed => {}
            Status::Ended(outcome) if !is_pessimistic(&lock) => {
                self.release(start_ts, outcome, &keys).await?;
            }
            Status::Ended(_) => {
                self.release_pessimistic(start_ts, TimeStamp::max(), &keys)
                    .await?;
            }
            // A lock that the transaction has taken again since then stays.
            Status::Abandoned => {
                let for_update_ts = TimeStamp::new(lock.lock_for_update_ts);
                self.release_pessimistic(start_ts, for_update_ts, &keys)
                    .await?;
            }
        }
        Ok((lock, status))
    }

    async fn status_of(&self, lock: &LockInfo, read_ts: Option<TimeStamp>) -> Result<Status> {
        if let Some((primary, outcome)) = self.outcomes.lock().get(&lock.lock_version)
            && *primary == lock.primary_lock
        {
            return Ok(Status::Ended(*outcome));
        }

        let now = self.router.timestamp().await?.into_inner();

        let mut request = status_request(lock.lock_version, &lock.primary_lock, now);
        request.set_caller_start_ts(read_ts.map_or(0, TimeStamp::into_inner));
        request.set_rollback_if_not_exist(is_expired(lock.lock_version, lock.lock_ttl, now));
        request.set_resolving_pessimistic_lock(is_pessimistic(lock));

        let status = self.check(request).await?;
        if let Status::Ended(outcome) = status {
            self.remember(lock.lock_version.into(), &lock.primary_lock, outcome);
        }
        Ok(status)
    }

    /// Ends a transaction of this client now, whatever its TTL, and returns how it has ended.
    /// Requests of it that are still on their way cannot change the outcome.
    pub(crate) async fn settle(&self, start_ts: TimeStamp, primary: &[u8]) -> Result<Outcome> {
        let mut request = status_request(start_ts.into_inner(), primary, u64::MAX);
        request.set_rollback_if_not_exist(true);

        match self.check(request).await? {
            Status::Ended(outcome) => Ok(outcome),
            status => Err(Error::Rejected(format!(
                "a store has not ended the transaction {start_ts}: {status:?}"
            ))),
        }
    }

    /// Records an outcome, so that a lock of that transaction costs no status check.
    pub(crate) fn remember(&self, start_ts: TimeStamp, primary: &[u8], outcome: Outcome) {
        let mut outcomes = self.outcomes.lock();

        if outcomes.len() >= OUTCOMES_MAX {
            outcomes.pop_first();
        }
        outcomes.insert(start_ts.into_inner(), (primary.to_vec(), outcome));
    }

    async fn check(&self, mut request: CheckTxnStatusRequest) -> Result<Status> {
        let primary_lock = match self.check_primary(&request).await? {
            Primary::Decides(status) => return Ok(status),
            Primary::ExpiredAsyncCommit(lock) => lock,
        };

        if let Some(outcome) = self.check_secondaries(*primary_lock).await? {
            return Ok(Status::Ended(outcome));
        }

        // The transaction has fallen back to 2PC, so its primary key decides after all.
        request.set_force_sync_commit(true);
        match self.check_primary(&request).await? {
            Primary::Decides(status) => Ok(status),
            Primary::ExpiredAsyncCommit(_) => Ok(Status::Alive),
        }
    }

    async fn check_primary(&self, request: &CheckTxnStatusRequest) -> Result<Primary> {
        let router = &self.router;
        let attempts = &mut router.attempts();

        let response = router.call(&request.primary_key, attempts, || request.clone());
        interpret(request, response.await?)
    }

    /// Returns the outcome of an async commit, or `None` if it has fallen back to 2PC.
    async fn check_secondaries(&self, mut primary: LockInfo) -> Result<Option<Outcome>> {
        let mut keys = primary.take_secondaries().into_vec();
        keys.sort_unstable();
        keys.dedup();

        let request = |keys: &[Vec<u8>]| {
            let mut request = CheckSecondaryLocksRequest::default();
            request.set_start_version(primary.lock_version);
            request.set_keys(keys.into());
            request
        };

        let mut commit_ts = primary.min_commit_ts;
        let mut unchecked = keys.as_slice();
        let mut attempts = self.router.attempts();

        while !unchecked.is_empty() {
            let call = self.router.call_first(unchecked, &mut attempts, request);
            let (response, rest) = call.await?;
            if response.has_error() {
                return Err(rejected(response.get_error()));
            }

            let locks = response.get_locks();
            if locks.len() < unchecked.len() - rest.len() {
                return Ok(Some(outcome_of(response.commit_ts)));
            }

            for lock in locks {
                if !lock.use_async_commit {
                    return Ok(None);
                }
                commit_ts = commit_ts.max(lock.min_commit_ts);
            }

            attempts.on_progress();
            unchecked = rest;
        }
        Ok(Some(Outcome::Committed(commit_ts.into())))
    }

    /// Commits or rolls back the prewrite locks on `keys`, which are sorted.
    async fn release(&self, start_ts: TimeStamp, outcome: Outcome, keys: &[Vec<u8>]) -> Result<()> {
        let request = |keys: &[Vec<u8>]| {
            let mut request = ResolveLockRequest::default();
            request.set_start_version(start_ts.into_inner());
            request.set_keys(keys.into());

            if let Outcome::Committed(commit_ts) = outcome {
                request.set_commit_version(commit_ts.into_inner());
            }
            request
        };

        let check = |response: ResolveLockResponse| match response.error.as_ref() {
            // A flashback or a range deletion has removed the lock meanwhile.
            Some(error) if error.has_txn_lock_not_found() => Ok(()),
            Some(error) => Err(rejected(error)),
            None => Ok(()),
        };

        let attempts = self.router.attempts();
        self.router.call_all(keys, attempts, request, check).await
    }

    /// Removes the pessimistic locks on `keys`, which are sorted, that were taken at or below
    /// `for_update_ts`.
    pub(crate) async fn release_pessimistic(
        &self,
        start_ts: TimeStamp,
        for_update_ts: TimeStamp,
        keys: &[Vec<u8>],
    ) -> Result<()> {
        let request = |keys: &[Vec<u8>]| {
            let mut request = PessimisticRollbackRequest::default();
            request.set_start_version(start_ts.into_inner());
            request.set_for_update_ts(for_update_ts.into_inner());
            request.set_keys(keys.into());
            request
        };

        let check = |response: PessimisticRollbackResponse| match response.errors.first() {
            Some(error) => Err(rejected(error)),
            None => Ok(()),
        };

        let attempts = self.router.attempts();
        self.router.call_all(keys, attempts, request, check).await
    }

    /// Returns the error of a caller that has waited for `lock` until its deadline.
    pub(crate) fn timed_out_on(&self, lock: &LockInfo) -> Error {
        Error::Locked {
            key: self.router.keyspace().user_key(lock.key.clone()),
            holder: TimeStamp::new(lock.lock_version),
        }
    }
}

fn status_request(start_ts: u64, primary: &[u8], now: u64) -> CheckTxnStatusRequest {
    let mut request = CheckTxnStatusRequest::default();
    request.set_primary_key(primary.to_vec());
    request.set_lock_ts(start_ts);
    request.set_current_ts(now);

    // A leftover pessimistic lock may name a key that is a secondary by now. Rolling that key back
    // would tear the transaction.
    request.set_verify_is_primary(true);
    request
}

fn interpret(
    request: &CheckTxnStatusRequest,
    mut response: CheckTxnStatusResponse,
) -> Result<Primary> {
    if let Some(error) = response.error.as_ref() {
        return if error.has_txn_not_found() {
            Ok(Primary::Decides(Status::Alive))
        } else if error.has_primary_mismatch() && request.resolving_pessimistic_lock {
            Ok(Primary::Decides(Status::Abandoned))
        } else {
            Err(rejected(error))
        };
    }

    if response.get_lock_info().use_async_commit
        && !request.force_sync_commit
        && is_expired(request.lock_ts, response.lock_ttl, request.current_ts)
    {
        let lock = Box::new(response.take_lock_info());
        return Ok(Primary::ExpiredAsyncCommit(lock));
    }

    let is_locked = response.has_lock_info() || response.lock_ttl > 0;
    let status = match response.get_action() {
        Action::MinCommitTSPushed => Status::Pushed,
        _ if is_locked => Status::Alive,
        Action::LockNotExistDoNothing | Action::TTLExpirePessimisticRollback => Status::Abandoned,
        _ => Status::Ended(outcome_of(response.commit_version)),
    };
    Ok(Primary::Decides(status))
}

/// Stores report a rollback as the commit timestamp 0.
fn outcome_of(commit_ts: u64) -> Outcome {
    match commit_ts {
        0 => Outcome::RolledBack,
        _ => Outcome::Committed(commit_ts.into()),
    }
}

/// A shared lock, such as TiDB takes for foreign keys, lists one lock for each of its holders.
fn holders_of(lock: LockInfo) -> Vec<LockInfo> {
    match lock.shared_lock_infos.is_empty() {
        true => vec![lock],
        false => lock.shared_lock_infos.into_vec(),
    }
}

pub(crate) fn is_pessimistic(lock: &LockInfo) -> bool {
    matches!(
        lock.get_lock_type(),
        Op::PessimisticLock | Op::SharedPessimisticLock
    )
}

/// A TTL counts from the physical part of the start timestamp. At the maximum timestamp, every lock
/// has expired.
fn is_expired(start_ts: u64, ttl_ms: u64, now: u64) -> bool {
    let expiry_ms = TimeStamp::new(start_ts).physical().saturating_add(ttl_ms);
    now == u64::MAX || expiry_ms < TimeStamp::new(now).physical()
}

/// Converts a key error that the client has no remedy for.
pub(crate) fn rejected(error: &KeyError) -> Error {
    match error.get_abort() {
        "" => Error::Rejected(format!("{error:?}")),
        text => Error::Rejected(text.to_owned()),
    }
}
