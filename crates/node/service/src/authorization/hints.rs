//! Lock resolution for callers that may not write the keys.
//!
//! A reader must get past a dead writer's locks. But the RPCs for that trust the caller: with a
//! false `current_ts` it would abort a live transaction, and with a false `commit_version` commit
//! half of one. So the store takes such a request only as a hint that some locks are in the way:
//!
//! 1. A status check runs at the store's own timestamp, and only on a real primary key. It
//!    pushes a transaction only if the caller may read that key.
//! 2. It never rolls back a key without a lock on the caller's word. The store looks for the
//!    expired lock that the caller claims to have met, and resolves that.
//! 3. The store decides an expired async commit itself. The caller sees an ordinary lock until
//!    then, and so never sends `KvCheckSecondaryLocks`, which would abort a transaction in its
//!    prewrite.
//! 4. A request to commit or roll back locks names only which ones. The store finds them among the
//!    caller's keys, and gets their outcome from their primary keys.

use std::collections::BTreeSet;
use std::sync::Arc;

use access::KeyKind::Txn;
use access::{Keys, Rights, Role};
use api_version::KvFormat;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use kv::Engine;
use kvproto::kvrpcpb::{
    CheckTxnStatusRequest, CheckTxnStatusResponse, CleanupRequest, CleanupResponse, Context,
    LockInfo, PessimisticRollbackRequest, PessimisticRollbackResponse, ResolveLockRequest,
    ResolveLockResponse, ScanLockRequest, ScanLockResponse,
};
use lock_manager::LockManager;
use storage::Storage;
use tracker::TrackerHandle;
use txn_types::{KeyRange, TimeStamp, successor};

use crate::message::{Failure, Response};
use crate::{errors, txn};

const LOCKS_PER_PAGE: u32 = 256;

/// How long a caller waits after it has been told that a transaction without a lock is alive.
const RETRY_AFTER_MS: u64 = 100;

/// A client of the cluster, with the rights of a node. An error says why the cluster has not served
/// it.
pub trait LockResolver: Send + Sync {
    /// Returns a new timestamp from PD.
    fn timestamp(&self) -> BoxFuture<'_, Result<TimeStamp, String>>;

    /// Releases those of `locks` whose transactions have ended or expired. Returns one lock of each
    /// other transaction.
    fn resolve(&self, locks: Vec<LockInfo>) -> BoxFuture<'_, Result<Vec<LockInfo>, String>>;

    /// Returns a lock of the transaction `start_ts` in `range`, among those that name `primary`.
    fn find_lock<'a>(
        &'a self,
        range: &'a KeyRange,
        start_ts: TimeStamp,
        primary: &'a [u8],
    ) -> BoxFuture<'a, Result<Option<LockInfo>, String>>;
}

/// The handlers of this store that a hint uses. They check the region of the caller's request.
trait LocalStore: Send + Sync {
    fn check_status(
        &self,
        request: CheckTxnStatusRequest,
    ) -> BoxFuture<'static, CheckTxnStatusResponse>;

    fn scan_locks(&self, request: ScanLockRequest) -> BoxFuture<'static, ScanLockResponse>;
}

struct TrackedStorage<E, L, F> {
    storage: Storage<E, L, F>,
    tracker: TrackerHandle,
}

impl<E: Engine, L: LockManager, F: KvFormat> LocalStore for TrackedStorage<E, L, F> {
    fn check_status(
        &self,
        request: CheckTxnStatusRequest,
    ) -> BoxFuture<'static, CheckTxnStatusResponse> {
        txn::future_check_txn_status(&self.storage, request, self.tracker.clone()).boxed()
    }

    fn scan_locks(&self, request: ScanLockRequest) -> BoxFuture<'static, ScanLockResponse> {
        txn::future_scan_lock(&self.storage, request, self.tracker.clone()).boxed()
    }
}

/// Serves one request as a hint.
pub(crate) struct Hints {
    store: Box<dyn LocalStore>,
    resolver: Arc<dyn LockResolver>,
    rights: Arc<Rights>,
}

impl Hints {
    pub(crate) fn new<E: Engine, L: LockManager, F: KvFormat>(
        storage: Storage<E, L, F>,
        tracker: TrackerHandle,
        resolver: Arc<dyn LockResolver>,
        rights: Arc<Rights>,
    ) -> Hints {
        Hints {
            store: Box::new(TrackedStorage { storage, tracker }),
            resolver,
            rights,
        }
    }

    fn keys(&self, role: Role) -> &Keys {
        self.rights.roles().keys(role)
    }

    pub(super) async fn check_txn_status(
        self,
        request: CheckTxnStatusRequest,
    ) -> CheckTxnStatusResponse {
        let writable = self.keys(Role::Write);

        if writable.contains(Txn, &request.primary_key) {
            let response = self.store.check_status(request.clone()).await;

            let secondaries = response.get_lock_info().get_secondaries();
            if writable.check(Txn, secondaries).is_ok() {
                return response;
            }
        }

        let region_id = request.get_context().region_id;
        or_failure(self.status_of(request).await, region_id)
    }

    /// The old form of a status check. It fails with the lock while the transaction is alive.
    pub(super) async fn cleanup(self, mut cleanup: CleanupRequest) -> CleanupResponse {
        let region_id = cleanup.get_context().region_id;

        let mut request = CheckTxnStatusRequest::default();
        request.set_context(cleanup.take_context());
        request.set_primary_key(cleanup.take_key());
        request.set_lock_ts(cleanup.start_version);
        request.set_current_ts(u64::MAX);
        request.set_rollback_if_not_exist(true);
        let mut status: CheckTxnStatusResponse =
            or_failure(self.status_of(request).await, region_id);

        let mut response = CleanupResponse::default();
        response.set_commit_version(status.commit_version);
        if status.has_lock_info() {
            response.mut_error().set_locked(status.take_lock_info());
        } else {
            response.region_error = status.region_error;
            response.error = status.error;
        }
        response
    }

    pub(super) async fn resolve_lock(self, request: ResolveLockRequest) -> ResolveLockResponse {
        let listed = request.txn_infos.iter().map(|info| info.txn);
        let start_timestamps = listed.chain([request.start_version]).collect();

        let context = request.get_context();
        let released = self.release(context, start_timestamps, request.get_keys());
        or_failure(
            released.await.map(|()| Default::default()),
            context.region_id,
        )
    }

    pub(super) async fn pessimistic_rollback(
        self,
        request: PessimisticRollbackRequest,
    ) -> PessimisticRollbackResponse {
        let start_timestamps = BTreeSet::from([request.start_version]);

        let context = request.get_context();
        let released = self.release(context, start_timestamps, request.get_keys());
        or_failure(
            released.await.map(|()| Default::default()),
            context.region_id,
        )
    }

    /// Steps 1 to 3.
    async fn status_of(
        &self,
        mut request: CheckTxnStatusRequest,
    ) -> Result<CheckTxnStatusResponse, Failure> {
        let now = self.resolver.timestamp().await.map_err(errors::busy)?;

        // For a pessimistic lock, `rollback_if_not_exist` writes nothing.
        let claims_expired_lock =
            request.rollback_if_not_exist && !request.resolving_pessimistic_lock;
        request.rollback_if_not_exist &= !claims_expired_lock;
        request.force_sync_commit = false;
        request.verify_is_primary = true;
        request.current_ts = request.current_ts.min(now.into_inner());

        // The maximum stands for a read of the latest version, and pushes nothing.
        let is_readable = self.keys(Role::Read).contains(Txn, &request.primary_key);
        if request.caller_start_ts != u64::MAX {
            let pushed_ts_max = if is_readable { now.into_inner() } else { 0 };
            request.caller_start_ts = request.caller_start_ts.min(pushed_ts_max);
        }

        let lacks_primary = |response: &CheckTxnStatusResponse| {
            claims_expired_lock && response.get_error().has_txn_not_found()
        };

        let mut response = self.store.check_status(request.clone()).await;
        let undecided = match lacks_primary(&response) {
            true => self.find_readable_lock(&request).await?,
            false => expired_async_commit(&response, request.current_ts),
        };
        if let Some(lock) = undecided {
            self.resolver
                .resolve(vec![lock])
                .await
                .map_err(errors::busy)?;
            response = self.store.check_status(request.clone()).await;
        }

        // The Go client would repeat its request at once and forever.
        if lacks_primary(&response) {
            return Ok(alive_for_a_moment(request, now));
        }

        // Clients need only know that the key is no primary, not which one is.
        if !is_readable && response.get_error().has_primary_mismatch() {
            response
                .mut_error()
                .mut_primary_mismatch()
                .clear_lock_info();
        }

        if let Some(lock) = response.lock_info.as_mut() {
            lock.use_async_commit = false;
            lock.secondaries.clear();

            // Clients take a TTL of 0 for a rollback.
            response.lock_ttl = response.lock_ttl.max(1);
        }
        Ok(response)
    }

    /// Looks through all keys of the caller, because its request does not say where it met the
    /// lock.
    async fn find_readable_lock(
        &self,
        request: &CheckTxnStatusRequest,
    ) -> Result<Option<LockInfo>, Failure> {
        let start_ts = TimeStamp::new(request.lock_ts);

        for range in self.keys(Role::Read).ranges(Txn) {
            let found = self
                .resolver
                .find_lock(range, start_ts, &request.primary_key);
            if let Some(lock) = found.await.map_err(errors::busy)? {
                return Ok(Some(lock));
            }
        }
        Ok(None)
    }

    /// Step 4. Without `keys`, it covers the caller's keys in the region.
    async fn release(
        &self,
        context: &Context,
        start_timestamps: BTreeSet<u64>,
        keys: &[Vec<u8>],
    ) -> Result<(), Failure> {
        let keys = BTreeSet::from_iter(keys);
        let ranges = match keys.first().zip(keys.last()) {
            Some((first, last)) => vec![KeyRange::new(first, &successor(last))],
            None => self.keys(Role::Read).ranges(Txn).to_vec(),
        };

        let is_of_transactions = |lock: &LockInfo| {
            let mut holders = lock.shared_lock_infos.iter().chain([lock]);
            holders.any(|holder| start_timestamps.contains(&holder.lock_version))
        };
        let is_named = |lock: &LockInfo| {
            is_of_transactions(lock) && (keys.is_empty() || keys.contains(&lock.key))
        };

        let mut request = ScanLockRequest::default();
        request.set_context(context.clone());
        request.set_max_version(start_timestamps.last().copied().unwrap_or_default());
        request.set_limit(LOCKS_PER_PAGE);

        for range in ranges {
            request.set_end_key(range.end);

            let mut next_page = Some(range.start);
            while let Some(start) = next_page {
                request.set_start_key(start);
                let mut locks = locks_of(self.store.scan_locks(request.clone()).await)?;

                let is_full = locks.len() >= LOCKS_PER_PAGE as usize;
                next_page = locks
                    .last()
                    .filter(|_| is_full)
                    .map(|lock| successor(&lock.key));

                locks.retain(is_named);
                let alive = self.resolver.resolve(locks).await.map_err(errors::busy)?;

                // A request for a whole region also covers locks that its sender has never seen.
                if !keys.is_empty() && alive.iter().any(is_of_transactions) {
                    let text = "permission denied: the transaction is alive, and only a caller \
                                with the role write on its keys can end it";
                    return Err(errors::aborted(text.to_owned()));
                }
            }
        }
        Ok(())
    }
}

fn locks_of(mut response: ScanLockResponse) -> Result<Vec<LockInfo>, Failure> {
    if response.has_region_error() {
        return Err(Failure::Region(Box::new(response.take_region_error())));
    }

    match response.error.take() {
        None => Ok(response.locks.into_vec()),
        Some(error) if error.has_locked() => Err(errors::busy("a lock is being written".into())),
        Some(error) => Err(errors::aborted(error.abort)),
    }
}

/// Returns the primary lock, if its secondaries must decide the transaction now.
fn expired_async_commit(response: &CheckTxnStatusResponse, current_ts: u64) -> Option<LockInfo> {
    let lock = response.lock_info.as_ref()?;

    let expiry_ms = TimeStamp::new(lock.lock_version)
        .physical()
        .saturating_add(lock.lock_ttl);
    let is_expired = expiry_ms < TimeStamp::new(current_ts).physical();
    (lock.use_async_commit && is_expired).then(|| lock.clone())
}

/// Makes the caller wait briefly and read again. By then its lock is gone or has expired.
fn alive_for_a_moment(request: CheckTxnStatusRequest, now: TimeStamp) -> CheckTxnStatusResponse {
    let age_ms = now
        .physical()
        .saturating_sub(TimeStamp::new(request.lock_ts).physical());

    let mut lock = LockInfo::default();
    lock.set_key(request.primary_key.clone());
    lock.set_primary_lock(request.primary_key);
    lock.set_lock_version(request.lock_ts);
    lock.set_lock_ttl(age_ms + RETRY_AFTER_MS);

    let mut response = CheckTxnStatusResponse::default();
    response.set_lock_ttl(lock.lock_ttl);
    response.set_lock_info(lock);
    response
}

fn or_failure<Resp: Response>(outcome: Result<Resp, Failure>, region_id: u64) -> Resp {
    outcome.unwrap_or_else(|failure| {
        let mut response = Resp::default();
        response.fail(failure, region_id);
        response
    })
}
