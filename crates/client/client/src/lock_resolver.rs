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

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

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
pub(crate) enum Status {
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
pub struct Remaining {
    /// The start timestamps of the transactions whose locks the reader may ignore.
    pub pushed: Vec<u64>,
    /// One lock of each transaction that the caller must wait for.
    pub alive: Vec<LockInfo>,
}

/// Locks that share a status check: those of one kind, one transaction and one primary key.
pub(crate) struct LockGroup {
    /// One of the locks, with the longest TTL and the latest timestamps of all.
    pub(crate) lock: LockInfo,
    /// Sorted.
    pub(crate) keys: Vec<Vec<u8>>,
}

impl LockGroup {
    /// Groups locks. A shared lock counts once for each of its holders.
    pub(crate) fn all_of(locks: Vec<LockInfo>) -> Vec<LockGroup> {
        let mut groups = BTreeMap::new();

        for lock in locks.into_iter().flat_map(holders_of) {
            let primary = lock.primary_lock.clone();
            let entry = groups.entry((lock.lock_version, primary, is_pessimistic(&lock)));
            let group = entry.or_insert_with(|| LockGroup {
                lock: lock.clone(),
                keys: Vec::new(),
            });
            group.add(lock);
        }

        for group in groups.values_mut() {
            group.keys.sort_unstable();
            group.keys.dedup();
        }
        groups.into_values().collect()
    }

    fn add(&mut self, lock: LockInfo) {
        self.lock.lock_ttl = self.lock.lock_ttl.max(lock.lock_ttl);
        self.lock.lock_for_update_ts = self.lock.lock_for_update_ts.max(lock.lock_for_update_ts);
        self.lock.min_commit_ts = self.lock.min_commit_ts.max(lock.min_commit_ts);
        self.keys.push(lock.key);
    }
}

pub(crate) struct LockResolver {
    router: Arc<Router>,
    /// The age at which a transaction is over, whatever its TTL.
    age_max: Option<Duration>,
    /// By start timestamp, with the primary key.
    outcomes: Mutex<BTreeMap<u64, (Vec<u8>, Outcome)>>,
}

impl LockResolver {
    pub(crate) fn new(router: Arc<Router>) -> LockResolver {
        LockResolver {
            router,
            age_max: None,
            outcomes: Mutex::default(),
        }
    }

    /// Treats the locks of a transaction as expired once it has reached this age.
    pub(crate) fn with_age_max(mut self, age_max: Duration) -> LockResolver {
        self.age_max = Some(age_max);
        self
    }

    /// Releases the locks of ended transactions. A reader passes its timestamp, and then need not
    /// wait for transactions whose commit can be pushed above it.
    pub(crate) async fn resolve(
        &self,
        locks: Vec<LockInfo>,
        read_ts: Option<TimeStamp>,
    ) -> Result<Remaining> {
        let mut tasks = Vec::new();
        for group in LockGroup::all_of(locks) {
            tasks.push(async move {
                let status = self.resolve_group(&group, read_ts).await?;
                Ok((group.lock, status))
            });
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

    /// Checks the transaction of `group`, and releases those locks unless it is alive.
    pub(crate) async fn resolve_group(
        &self,
        group: &LockGroup,
        read_ts: Option<TimeStamp>,
    ) -> Result<Status> {
        let LockGroup { lock, keys } = group;
        let start_ts = TimeStamp::new(lock.lock_version);
        let status = self.status_of(lock, read_ts).await?;

        match status {
            Status::Alive | Status::Pushed => {}
            Status::Ended(outcome) if !is_pessimistic(lock) => {
                self.release(start_ts, outcome, keys).await?;
            }
            Status::Ended(_) => {
                self.release_pessimistic(start_ts, TimeStamp::max(), keys)
                    .await?;
            }
            // A lock that the transaction has taken again since then stays.
            Status::Abandoned => {
                let for_update_ts = match lock.lock_for_update_ts {
                    // The store has not reported it.
                    0 => TimeStamp::max(),
                    latest => TimeStamp::new(latest),
                };
                self.release_pessimistic(start_ts, for_update_ts, keys)
                    .await?;
            }
        }
        Ok(status)
    }

    pub(crate) async fn status_of(
        &self,
        lock: &LockInfo,
        read_ts: Option<TimeStamp>,
    ) -> Result<Status> {
        if let Some((primary, outcome)) = self.outcomes.lock().get(&lock.lock_version)
            && *primary == lock.primary_lock
        {
            return Ok(Status::Ended(*outcome));
        }

        let now = self.now_for(lock).await?;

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

    /// Returns the timestamp against which the TTL of a lock counts.
    async fn now_for(&self, lock: &LockInfo) -> Result<u64> {
        let now = self.router.timestamp().await?.into_inner();

        let is_reached = |age: Duration| is_expired(lock.lock_version, age.as_millis() as u64, now);
        Ok(if self.age_max.is_some_and(is_reached) {
            u64::MAX
        } else {
            now
        })
    }

    /// Returns whether `lock` has expired, and the locks of its faulty client name each other as
    /// primary. No status check would ever end them.
    pub(crate) async fn is_in_expired_cycle(&self, lock: &LockInfo) -> Result<bool> {
        let now = self.now_for(lock).await?;
        if !is_expired(lock.lock_version, lock.lock_ttl, now) {
            return Ok(false);
        }

        let mut visited = BTreeSet::new();
        let mut primary = lock.primary_lock.clone();

        while visited.insert(primary.clone()) {
            let request = || status_request(lock.lock_version, &primary, now);
            let attempts = &mut self.router.attempts();
            let response = self.router.call(&primary, attempts, request).await?;

            let Some(mismatch) = response.get_error().primary_mismatch.as_ref() else {
                return Ok(false);
            };
            primary = mismatch.get_lock_info().primary_lock.clone();
        }
        Ok(true)
    }

    /// Ends a transaction of this client now, whatever its TTL, and returns how it has ended.
    /// Requests of it that are still on their way cannot change the outcome.
    pub(crate) async fn settle(&self, start_ts: TimeStamp, primary: &[u8]) -> Result<Outcome> {
        let mut request = status_request(start_ts.into_inner(), primary, u64::MAX);
        request.set_rollback_if_not_exist(true);

        match self.check(request).await? {
            Status::Ended(outcome) => Ok(outcome),
            status => Err(Error::rejected(format!(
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

        // Stores would take the commit timestamp 0 for a rollback.
        if commit_ts <= primary.lock_version {
            let reason = "the locks of an async commit have no commit timestamp";
            return Err(Error::rejected(reason));
        }
        Ok(Some(Outcome::Committed(commit_ts.into())))
    }

    /// Commits or rolls back the prewrite locks on `keys`, which are sorted.
    ///
    /// If one lock is gone, the store leaves the others of its request alone. So callers read or
    /// scan again, and meet those.
    pub(crate) async fn release(
        &self,
        start_ts: TimeStamp,
        outcome: Outcome,
        keys: &[Vec<u8>],
    ) -> Result<()> {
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
            Some(error) if is_lock_gone(error) => Ok(()),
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

/// Returns whether a lock has been released since the caller met it, with the opposite outcome.
///
/// - A commit finds no lock if a flashback or a range deletion has removed it.
/// - A rollback finds a commit record if the transaction has committed all its keys, and a range
///   deletion or GC has removed the primary's record before the status check. This error has no
///   field of its own.
fn is_lock_gone(error: &KeyError) -> bool {
    error.has_txn_lock_not_found() || error.get_abort().contains("Committed {")
}

/// Stores report a rollback as the commit timestamp 0.
fn outcome_of(commit_ts: u64) -> Outcome {
    match commit_ts {
        0 => Outcome::RolledBack,
        _ => Outcome::Committed(commit_ts.into()),
    }
}

/// A shared lock, such as TiDB takes for foreign keys, lists one lock for each of its holders.
pub(crate) fn holders_of(lock: LockInfo) -> Vec<LockInfo> {
    if lock.shared_lock_infos.is_empty() {
        return vec![lock];
    }

    let mut holders = lock.shared_lock_infos.into_vec();
    for holder in &mut holders {
        holder.key.clone_from(&lock.key);
    }
    holders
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

/// Converts a key error that the client has no remedy for. The text names no key, because callers
/// write it to their logs.
pub(crate) fn rejected(error: &KeyError) -> Error {
    let kinds = [
        (!error.abort.is_empty(), error.get_abort()),
        (!error.retryable.is_empty(), error.get_retryable()),
        (error.has_locked(), "key is locked"),
        (error.has_conflict(), "write conflict"),
        (error.has_already_exist(), "key already exists"),
        (error.has_deadlock(), "deadlock"),
        (error.has_commit_ts_expired(), "commit ts expired"),
        (error.has_commit_ts_too_large(), "commit ts too large"),
        (error.has_txn_not_found(), "transaction not found"),
        (error.has_txn_lock_not_found(), "lock not found"),
        (error.has_assertion_failed(), "assertion failed"),
        (error.has_primary_mismatch(), "primary mismatch"),
        (error.has_shared_lock_lost(), "shared lock lost"),
    ];

    let kind = kinds.into_iter().find(|(holds, _)| *holds);
    let text = kind.map_or("unknown key error", |(_, text)| text);
    Error::rejected(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lock(key: &str, start_ts: u64, kind: Op) -> LockInfo {
        let mut lock = LockInfo::default();
        lock.set_key(key.into());
        lock.set_primary_lock(b"p".to_vec());
        lock.set_lock_version(start_ts);
        lock.set_lock_type(kind);
        lock
    }

    #[test]
    fn locks_are_grouped_by_transaction_and_kind() {
        let holders = vec![
            lock("", 1, Op::SharedPessimisticLock),
            lock("", 2, Op::SharedLock),
        ];
        let mut shared = lock("s", 0, Op::SharedLock);
        shared.set_shared_lock_infos(holders.into());

        let locks = vec![
            lock("c", 1, Op::Lock),
            lock("b", 1, Op::PessimisticLock),
            lock("a", 1, Op::Put),
            shared,
        ];

        let mut found = Vec::new();
        for LockGroup { lock, keys } in LockGroup::all_of(locks) {
            let keys = String::from_utf8(keys.concat()).unwrap();
            found.push((lock.lock_version, is_pessimistic(&lock), keys));
        }

        let expected = [(1, false, "ac"), (1, true, "bs"), (2, false, "s")];
        assert_eq!(
            found,
            expected.map(|(ts, kind, keys)| (ts, kind, keys.to_owned()))
        );
    }

    #[test]
    fn a_group_has_the_longest_ttl_and_the_latest_statement() {
        let mut early = lock("a", 1, Op::PessimisticLock);
        early.set_lock_ttl(9_000);
        early.set_lock_for_update_ts(5);

        let mut late = lock("b", 1, Op::PessimisticLock);
        late.set_lock_ttl(3_000);
        late.set_lock_for_update_ts(7);

        let groups = LockGroup::all_of(vec![early, late]);
        let lock = &groups[0].lock;
        assert_eq!((lock.lock_ttl, lock.lock_for_update_ts), (9_000, 7));
    }
}
