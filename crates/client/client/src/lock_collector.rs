//! The client as a garbage collector uses it: finds the old locks of all keyspaces, a page at a
//! time, and resolves them. Keys are request keys.
//!
//! The rules are those of any client, with two differences. The collector never waits for a live
//! transaction. And no transaction is alive forever, because a mistakenly large TTL would retain
//! garbage for as long.

use std::sync::Arc;
use std::time::Duration;

use kvproto::kvrpcpb::{KeyError, LockInfo, Op, ScanLockRequest};
use runtime::Runtime;
use txn_types::{KeyRange, TimeStamp, successor};

use crate::attempts::BACKGROUND_BACKOFF;
use crate::batches::concurrently;
use crate::keyspace::{KeyMode, Keyspace};
use crate::lock_resolver::{LockGroup, LockResolver, Outcome, Status, is_pessimistic, rejected};
use crate::router::{Cluster, Router, Sent};
use crate::transport::{PlacementDriver, Transport};
use crate::{Client, Error, Result};

/// How long a call is retried: enough for an election or a restart.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// Clients do not commit a transaction that started 24 hours ago. One hour is added for clock skew.
const TRANSACTION_AGE_MAX: Duration = Duration::from_secs(25 * 60 * 60);

/// The locks from some key on, in one region.
#[derive(Debug)]
pub struct LockPage {
    /// In key order.
    pub locks: Vec<LockInfo>,
    /// Where the next page of this region starts, if there is one.
    pub next_page: Option<Vec<u8>>,
    /// Where the next region starts. It is empty after the last region.
    pub next_region: Vec<u8>,
}

/// What has become of the locks of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LockOutcome {
    /// They are committed.
    Committed,
    /// They are rolled back.
    RolledBack,
    /// They were pessimistic locks, and are removed without a record.
    Removed,
    /// They remain, because the transaction's TTL has not expired.
    Alive,
    /// Some may remain, because a store has rejected a request for this reason.
    Rejected(String),
}

/// The locks of one kind that a page had of one transaction.
#[derive(Debug)]
pub struct Collected {
    /// The start timestamp of the transaction.
    pub start_ts: TimeStamp,
    /// Its primary key.
    pub primary: Vec<u8>,
    /// The number of locks.
    pub lock_count: usize,
    /// What has become of them.
    pub outcome: LockOutcome,
}

/// Scans and resolves locks during one GC run.
pub struct LockCollector {
    router: Arc<Router>,
    resolver: LockResolver,
    /// The most locks of a page. It shrinks when a store finds a page too large.
    page_limit: u32,
}

impl LockCollector {
    /// Creates a collector whose pages have at most `page_limit` locks.
    #[must_use]
    pub fn new(
        runtime: &Runtime,
        pd: Arc<dyn PlacementDriver>,
        stores: Arc<dyn Transport>,
        page_limit: u32,
    ) -> LockCollector {
        let cluster = Cluster::new(runtime, pd, stores, CALL_TIMEOUT, BACKGROUND_BACKOFF);
        let router = Arc::new(Router::new(cluster, Keyspace::new(KeyMode::Txn, None)));

        LockCollector {
            resolver: LockResolver::new(router.clone()).with_age_max(TRANSACTION_AGE_MAX),
            router,
            page_limit,
        }
    }

    /// Returns the first locks from `start` on whose transactions started at or before
    /// `start_ts_max`.
    pub async fn scan(&mut self, start: &[u8], start_ts_max: TimeStamp) -> Result<LockPage> {
        let router = &self.router;
        let mut attempts = router.attempts();

        let unscanned = KeyRange {
            start: start.to_vec(),
            end: Vec::new(),
        };

        loop {
            let route = router.locate(start, &mut attempts).await?;
            let range = router.part_in(&unscanned, &route);

            let mut request = ScanLockRequest::default();
            request.set_max_version(start_ts_max.into_inner());
            request.set_start_key(range.start.clone());
            request.set_end_key(range.end.clone());
            request.set_limit(self.page_limit);

            let too_large = match router.send(&route, request, &mut attempts).await? {
                Sent::Retry => continue,
                Sent::TooLarge(reason) => Error::rejected(reason),
                Sent::Served(response) => match response.error.as_ref() {
                    None => return Ok(page_of(response.locks.into_vec(), self.page_limit, range)),
                    Some(error) if is_too_large(error) => rejected(error),

                    // A lock that is being written cannot be scanned yet.
                    Some(error) if error.has_locked() => {
                        let region_id = route.region.get_id();
                        let failure = format!("region {region_id}: a lock is being written");
                        attempts.back_off(Error::Unavailable(failure)).await?;
                        continue;
                    }
                    Some(error) => return Err(rejected(error)),
                },
            };

            if self.page_limit == 1 {
                return Err(too_large);
            }
            self.page_limit /= 2;
        }
    }

    /// Releases those of `locks` whose transactions have ended.
    pub async fn resolve(&self, locks: Vec<LockInfo>) -> Result<Vec<Collected>> {
        let mut tasks = Vec::new();
        for group in LockGroup::all_of(locks) {
            tasks.push(self.resolve_group(group));
        }
        concurrently(tasks).await
    }

    /// The check of a pessimistic lock leaves no rollback record on the primary key, so a client
    /// that is alive could still commit. That of a prewritten lock does.
    async fn abort_group(&self, group: LockGroup) -> Result<Collected> {
        let mut prewritten = group.lock.clone();
        prewritten.set_lock_type(Op::Put);

        let is_committed = match self.resolver.status_of(&prewritten, None).await {
            Ok(status) => matches!(status, Status::Ended(Outcome::Committed(_))),
            // A pessimistic lock may name a key that is no longer the primary.
            Err(Error::Rejected(_)) => false,
            Err(error) => return Err(error),
        };

        let mut collected = self.resolve_group(group).await?;
        if is_committed && !matches!(collected.outcome, LockOutcome::Rejected(_)) {
            collected.outcome = LockOutcome::Committed;
        }
        Ok(collected)
    }

    async fn release_unless_alive(&self, group: &LockGroup) -> Result<Status> {
        let resolver = &self.resolver;
        let status = resolver.resolve_group(group, None).await;

        if matches!(status, Err(Error::Rejected(_)))
            && let Some(outcome) = self.outcome_of_faulty(&group.lock).await?
        {
            let start_ts = group.lock.lock_version.into();
            resolver.release(start_ts, outcome, &group.keys).await?;
            return Ok(Status::Ended(outcome));
        }
        status
    }

    /// Returns how to end a lock whose client has broken the protocol. It would stay for good.
    async fn outcome_of_faulty(&self, lock: &LockInfo) -> Result<Option<Outcome>> {
        let min_commit_ts = TimeStamp::new(lock.min_commit_ts);

        Ok(match self.resolver.status_of(lock, None).await {
            // Readers may have passed the lock, so its key commits later than the primary.
            Ok(Status::Ended(Outcome::Committed(commit_ts))) if commit_ts < min_commit_ts => {
                Some(Outcome::Committed(min_commit_ts))
            }
            Err(Error::Rejected(_)) if self.resolver.is_in_expired_cycle(lock).await? => {
                Some(Outcome::RolledBack)
            }
            _ => None,
        })
    }

    async fn resolve_group(&self, group: LockGroup) -> Result<Collected> {
        let outcome = match self.release_unless_alive(&group).await {
            Ok(Status::Alive | Status::Pushed) => LockOutcome::Alive,
            Ok(Status::Abandoned) => LockOutcome::Removed,
            Ok(Status::Ended(_)) if is_pessimistic(&group.lock) => LockOutcome::Removed,
            Ok(Status::Ended(Outcome::Committed(_))) => LockOutcome::Committed,
            Ok(Status::Ended(Outcome::RolledBack)) => LockOutcome::RolledBack,

            // One damaged transaction must not keep the locks of the others.
            Err(Error::Rejected(rejection)) => LockOutcome::Rejected(rejection.to_string()),
            Err(error) => return Err(error),
        };

        Ok(Collected {
            start_ts: TimeStamp::new(group.lock.lock_version),
            primary: group.lock.primary_lock,
            lock_count: group.keys.len(),
            outcome,
        })
    }
}

/// Returns whether the response would exceed the store's memory limit, for stores that report this
/// without a region error.
fn is_too_large(error: &KeyError) -> bool {
    error.get_abort().starts_with("max read size exceeded")
}

/// Makes a page of the response to a scan of `range` for at most `limit` locks.
fn page_of(locks: Vec<LockInfo>, limit: u32, range: KeyRange) -> LockPage {
    // TiKV counts each holder of a shared lock against the limit.
    let holder_count = |lock: &LockInfo| lock.shared_lock_infos.len().max(1);
    let lock_count: usize = locks.iter().map(holder_count).sum();
    let is_full = lock_count >= limit as usize;

    let last_key = locks.iter().map(LockInfo::get_key).max();
    let next_key = last_key.map(successor);

    LockPage {
        next_page: next_key.filter(|key| is_full && range.contains(key)),
        next_region: range.end,
        locks,
    }
}

impl Client {
    /// Ends a transaction whatever its TTL, and releases its locks in all keyspaces. One that has
    /// reached its commit point is committed.
    pub async fn abort_transaction(&self, start_ts: TimeStamp) -> Result<Vec<Collected>> {
        const PAGE_LOCKS: u32 = 1024;

        let Cluster {
            runtime,
            pd,
            stores,
            ..
        } = &**self.router().cluster();
        let mut collector = LockCollector::new(runtime, pd.clone(), stores.clone(), PAGE_LOCKS);
        collector.resolver = collector.resolver.with_age_max(Duration::ZERO);

        let mut collected = Vec::new();
        let mut start = Vec::new();
        loop {
            let page = collector.scan(&start, start_ts).await?;

            for group in LockGroup::all_of(page.locks) {
                if group.lock.lock_version == start_ts.into_inner() {
                    collected.push(collector.abort_group(group).await?);
                }
            }

            start = page.next_page.unwrap_or(page.next_region);
            if start.is_empty() {
                return Ok(collected);
            }
        }
    }
}
