//! Determines a transaction's status from its primary key and, for async commit, from all its keys.
//!
//! The rules are those of clients, with two differences. A transaction whose TTL has not expired is
//! always treated as alive, even though it blocks GC. And no transaction is alive forever, because
//! a mistakenly large TTL would retain garbage for as long.

use std::collections::HashMap;

use kvproto::kvrpcpb::{
    Action, CheckSecondaryLocksRequest, CheckTxnStatusRequest, CheckTxnStatusResponse, KeyError,
    LockInfo,
};

use super::LockResolver;
use super::attempts::key_error;
use super::page::{TxnKey, TxnLocks, encoded, within};
use super::stores::CallError;

/// The maximum bytes of cached statuses.
const CACHE_BYTES_MAX: usize = 1 << 20;
/// The overhead of a cached status, in addition to its key.
const CACHED_BYTES: usize = 96;
/// Milliseconds after which a transaction is over, whatever its lock TTL. Clients do not commit a
/// transaction that started 24 hours ago; 1 hour is added for clock skew.
const TXN_AGE_MAX_MS: u64 = 25 * 60 * 60 * 1000;
/// A time at which every lock has expired, to stores as well.
const END_OF_TIME: u64 = u64::MAX;
/// Keys of one CheckSecondaryLocks.
const SECONDARIES_AT_A_TIME: usize = 256;

/// The status of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum TxnStatus {
    /// Committed at this timestamp.
    Committed(u64),
    /// Rolled back permanently.
    RolledBack,
    /// Its primary key has neither a lock nor a write record. The transaction may continue without
    /// the statement that took these locks.
    Abandoned,
    /// Its locks must not be resolved, for this reason.
    Alive(String),
}

/// The transaction that holds the safe point back.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Holder {
    /// The start of the transaction.
    pub(crate) start_ts: u64,
    /// Its primary key.
    pub(crate) primary: Vec<u8>,
    /// Why its locks were not resolved.
    pub(crate) reason: String,
}

/// A cache of transaction statuses, bounded by bytes. Holds only statuses that last for a run.
#[derive(Debug, Default)]
pub(super) struct TxnStatusCache {
    known: HashMap<TxnKey, TxnStatus>,
    bytes: usize,
}

impl TxnStatusCache {
    pub(super) fn get(&self, txn: &TxnKey) -> Option<&TxnStatus> {
        self.known.get(txn)
    }

    pub(super) fn insert(&mut self, txn: TxnKey, status: TxnStatus) {
        if status == TxnStatus::Abandoned {
            return;
        }
        // Checking again is cheap, so no eviction policy is needed.
        if self.bytes >= CACHE_BYTES_MAX {
            self.known.clear();
            self.bytes = 0;
        }
        let bytes = CACHED_BYTES + txn.primary.len();
        if self.known.insert(txn, status).is_none() {
            self.bytes += bytes;
        }
    }
}

/// The result of checking a primary key.
enum Verdict {
    Is(TxnStatus),
    /// It may have committed with async commit: its secondary keys determine the status.
    CheckSecondaries(Box<LockInfo>),
}

/// The result of checking the secondary keys of an async commit.
enum Secondaries {
    Resolved(TxnStatus),
    /// It fell back to 2PC.
    NotAsync,
}

/// The parameters of a `CheckTxnStatus` request.
#[derive(Clone, Copy)]
struct StatusQuery {
    now: u64,
    /// Whether to roll back a primary key that has neither a lock nor a write record.
    rollback_if_not_exist: bool,
    force_sync_commit: bool,
}

impl LockResolver {
    /// Returns the status of the transaction that owns these locks.
    pub(super) async fn txn_status(
        &self,
        txn: &TxnKey,
        locks: &TxnLocks,
    ) -> Result<TxnStatus, CallError> {
        let mut now = self.caller.stores().timestamp().await?;
        if is_expired(txn.start_ts, TXN_AGE_MAX_MS, now) {
            now = END_OF_TIME;
        }
        let mut query = StatusQuery {
            now,
            // Its other locks may be written before the one of the primary key is.
            rollback_if_not_exist: is_expired(txn.start_ts, locks.ttl, now),
            force_sync_commit: false,
        };
        let primary = match self.check_primary(txn, query).await? {
            Verdict::Is(status) => return Ok(status),
            Verdict::CheckSecondaries(lock) => lock,
        };
        if let Secondaries::Resolved(status) =
            self.check_secondaries(txn.start_ts, *primary).await?
        {
            return Ok(status);
        }
        query.force_sync_commit = true;
        match self.check_primary(txn, query).await? {
            Verdict::Is(status) => Ok(status),
            Verdict::CheckSecondaries(_) => Ok(alive("its primary key is locked")),
        }
    }

    async fn check_primary(&self, txn: &TxnKey, query: StatusQuery) -> Result<Verdict, CallError> {
        let build = |_: &_| {
            let mut request = CheckTxnStatusRequest::default();
            request.set_primary_key(txn.primary.clone());
            request.set_lock_ts(txn.start_ts);
            request.set_current_ts(query.now);
            request.set_rollback_if_not_exist(query.rollback_if_not_exist);
            request.set_force_sync_commit(query.force_sync_commit);
            request.set_resolving_pessimistic_lock(txn.pessimistic);
            request.set_verify_is_primary(true);
            request
        };
        let (_, response) = self.caller.call(&encoded(&txn.primary), build).await?;
        Ok(verdict(txn, query, response))
    }

    /// Checks every secondary key. The result for a key without a lock is final: the store ensures
    /// that before it responds.
    async fn check_secondaries(
        &self,
        start_ts: u64,
        mut primary: LockInfo,
    ) -> Result<Secondaries, CallError> {
        let mut commit_ts = primary.get_min_commit_ts();
        let mut keys = primary.take_secondaries().into_vec();
        keys.sort_unstable();
        keys.dedup();
        let mut rest = keys.as_slice();
        while let Some(first) = rest.first() {
            let mut requested_count = 0;
            let build = |location: &super::Location| {
                requested_count = within(rest, &location.end).clamp(1, SECONDARIES_AT_A_TIME);
                let mut request = CheckSecondaryLocksRequest::default();
                request.set_keys(rest[..requested_count].to_vec().into());
                request.set_start_version(start_ts);
                request
            };
            let (_, response) = self.caller.call(&encoded(first), build).await?;
            if response.has_error() {
                return Ok(Secondaries::Resolved(unknown_status(response.get_error())));
            }
            let locks = response.get_locks();
            if locks.len() < requested_count {
                let status = match response.get_commit_ts() {
                    0 => TxnStatus::RolledBack,
                    commit_ts => TxnStatus::Committed(commit_ts),
                };
                return Ok(Secondaries::Resolved(status));
            }
            if locks.iter().any(|lock| !lock.get_use_async_commit()) {
                return Ok(Secondaries::NotAsync);
            }
            let latest = locks.iter().map(LockInfo::get_min_commit_ts).max();
            commit_ts = commit_ts.max(latest.unwrap_or_default());
            rest = &rest[requested_count..];
        }
        Ok(Secondaries::Resolved(if commit_ts > start_ts {
            TxnStatus::Committed(commit_ts)
        } else {
            alive("its locks have no commit timestamp")
        }))
    }
}

fn verdict(txn: &TxnKey, query: StatusQuery, mut response: CheckTxnStatusResponse) -> Verdict {
    if response.has_error() {
        return Verdict::Is(failed(txn, query, response.get_error()));
    }
    // Before the time to live: that of an asynchronous commit may have run out.
    if response.has_lock_info() {
        let lock = response.take_lock_info();
        let expired = is_expired(txn.start_ts, response.get_lock_ttl(), query.now);
        if lock.get_use_async_commit() && expired && !query.force_sync_commit {
            return Verdict::CheckSecondaries(Box::new(lock));
        }
        return Verdict::Is(alive("its TTL has not expired"));
    }
    Verdict::Is(
        match (response.get_commit_version(), response.get_action()) {
            _ if response.get_lock_ttl() > 0 => alive("its TTL has not expired"),
            (0, Action::LockNotExistDoNothing | Action::TTLExpirePessimisticRollback) => {
                if txn.pessimistic {
                    TxnStatus::Abandoned
                } else {
                    alive("the store reports only the status of a statement")
                }
            }
            (0, _) => TxnStatus::RolledBack,
            (commit_ts, _) => TxnStatus::Committed(commit_ts),
        },
    )
}

fn failed(txn: &TxnKey, query: StatusQuery, error: &KeyError) -> TxnStatus {
    if error.has_txn_not_found() && !query.rollback_if_not_exist {
        return alive("its primary key may yet be written");
    }
    // A statement that was repeated with another primary key leaves such locks.
    if error.has_primary_mismatch() && txn.pessimistic {
        return TxnStatus::Abandoned;
    }
    unknown_status(error)
}

/// Handles a response that does not determine the status: the transaction is treated as alive.
fn unknown_status(error: &KeyError) -> TxnStatus {
    alive(&format!("failed to check its status: {}", key_error(error)))
}

fn alive(reason: &str) -> TxnStatus {
    TxnStatus::Alive(reason.to_owned())
}

/// Returns whether a lock's TTL has expired, by timestamps alone, as stores determine it.
fn is_expired(start_ts: u64, ttl: u64, now: u64) -> bool {
    const LOGICAL_BITS: u32 = 18;
    now == END_OF_TIME || (start_ts >> LOGICAL_BITS).saturating_add(ttl) < now >> LOGICAL_BITS
}
