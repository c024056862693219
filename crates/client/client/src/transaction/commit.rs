//! The commit protocols, and the proof of the outcome that the caller is told.
//!
//! The committer prewrites all keys ([`super::prewrite`]). The commit point is then
//!
//! | protocol | for | commit point |
//! |---|---|---|
//! | 1PC | one batch | the prewrite, which leaves no locks |
//! | async commit | a few small keys | the last prewrite |
//! | 2PC | all others, and if a store declines the two above | the commit of the primary key |
//!
//! A failure is not yet an outcome, because a request without a response may have been executed, or
//! may be executed later. So after a failure:
//!
//! 1. The transaction is not committed if no request that can be its commit point was sent, or if
//!    all prewrites of one key have failed for certain.
//! 2. Otherwise the committer ends the transaction as any other client would after its TTL
//!    ([`LockResolver::settle`](crate::lock_resolver::LockResolver::settle)). That finds the
//!    commit, or makes it impossible.
//! 3. "No commit found" counts only if neither GC nor a range deletion can have removed the commit
//!    record.
//! 4. If any of this fails, the outcome is undetermined. The committer then must not roll back a
//!    single key: that could tear a committed transaction.
//!
//! The remaining locks are released in the background. A dropped commit takes the same steps there.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::FutureExt as _;
use futures::future::{Either, select};
use kvproto::kvrpcpb::{BatchRollbackRequest, CommitRequest, Mutation, Op};
use txn_types::TimeStamp;

use super::prewrite::Prewritten;
use super::primary_lock::PrimaryLock;
use super::{ReadSet, TransactionOptions, Write, Writes};
use crate::batches::concurrently;
use crate::lock_resolver::{Outcome, rejected};
use crate::router::Router;
use crate::{Error, Result, Snapshot};

/// With async commit the primary lock lists all other keys, and each reader of it copies the list.
const ASYNC_COMMIT_KEYS_MAX: usize = 256;
const ASYNC_COMMIT_KEY_BYTES_MAX: usize = 4 << 10;

/// What is left to do about the locks when the caller returns or is gone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cleanup {
    None,
    Release(Outcome),
    /// The commit was dropped, so its outcome has to be settled first.
    SettleAndRelease,
}

/// Starts the cleanup in the background, also if the commit's future is dropped.
struct CleanupGuard {
    committer: Arc<Committer>,
    cleanup: Cleanup,
}

impl Drop for CleanupGuard {
    fn drop(&mut self) {
        let known_outcome = match self.cleanup {
            Cleanup::None => return,
            Cleanup::Release(outcome) => Some(outcome),
            Cleanup::SettleAndRelease => None,
        };

        // The next transaction of this client often meets these locks.
        let primary = &self.committer.primary;
        if let Some(outcome) = known_outcome {
            let resolver = primary.client.resolver();
            resolver.remember(primary.start_ts, &primary.key, outcome);
        }

        let committer = self.committer.clone();
        primary.client.in_background(async move {
            // Other clients resolve the locks that stay.
            let _ = committer.release_locks(known_outcome).await;
        });
    }
}

pub(super) struct Committer {
    pub(super) primary: PrimaryLock,
    /// Sorted by key, and not empty.
    pub(super) mutations: Vec<Mutation>,
    /// Empty unless the transaction commits with 2PC.
    pub(super) read_set: ReadSet,
    /// Set if the transaction holds a pessimistic lock on each key.
    pub(super) for_update_ts: Option<TimeStamp>,
    pub(super) options: TransactionOptions,
    pub(super) uses_async_commit: bool,
    /// Unset only while a failure needs no rollback.
    pub(super) may_have_locks: AtomicBool,
    /// Set before the first request that can be the commit point. A prewrite that has failed for
    /// certain unsets it.
    pub(super) may_be_committed: AtomicBool,
}

impl Committer {
    pub(super) fn new(
        primary: PrimaryLock,
        writes: Writes,
        read_set: ReadSet,
        for_update_ts: Option<TimeStamp>,
        options: TransactionOptions,
    ) -> Committer {
        assert!(writes.contains_key(&primary.key));

        let key_bytes: usize = writes.keys().map(Vec::len).sum();
        let fits_async_commit =
            writes.len() <= ASYNC_COMMIT_KEYS_MAX && key_bytes <= ASYNC_COMMIT_KEY_BYTES_MAX;

        Committer {
            primary,
            mutations: writes.into_iter().map(mutation).collect(),
            read_set,
            for_update_ts,
            options,
            uses_async_commit: options.allows_async_commit && fits_async_commit,
            may_have_locks: AtomicBool::new(for_update_ts.is_some()),
            may_be_committed: AtomicBool::new(false),
        }
    }

    pub(super) fn router(&self) -> &Router {
        self.primary.client.router()
    }

    pub(super) async fn commit(self) -> Result<TimeStamp> {
        let committer = Arc::new(self);
        let mut guard = CleanupGuard {
            committer: committer.clone(),
            cleanup: Cleanup::SettleAndRelease,
        };

        let (result, cleanup) = {
            let decided = pin!(committer.decide());
            let heartbeats = pin!(committer.primary.send_heartbeats());
            match select(decided, heartbeats).await {
                Either::Left((decision, _)) => decision,
                Either::Right((never, _)) => match never {},
            }
        };

        guard.cleanup = cleanup;
        result
    }

    /// Takes the transaction to its outcome.
    async fn decide(&self) -> (Result<TimeStamp>, Cleanup) {
        let needs_one_phase = self.options.has_independent_keys && self.mutations.len() > 1;

        let reached = match self.prewrite_all().await {
            Ok(Prewritten::Committed(commit_ts)) => return (Ok(commit_ts), Cleanup::None),
            Ok(Prewritten::AsyncLocked(commit_ts)) => Ok(commit_ts),
            Ok(Prewritten::Locked) if needs_one_phase => {
                Err(Error::rejected("the keys cannot commit in one phase"))
            }
            Ok(Prewritten::Locked) => self.commit_in_second_phase().await,
            Err(error) => Err(error),
        };

        let commit_ts = match reached {
            Ok(commit_ts) => commit_ts,
            Err(error) => match self.settle().await {
                Ok(Outcome::Committed(commit_ts)) => commit_ts,
                Ok(Outcome::RolledBack) => return (Err(error), self.cleanup_after_failure()),
                Err(_) => return (Err(Error::Undetermined(error.to_string())), Cleanup::None),
            },
        };

        let cleanup = Cleanup::Release(Outcome::Committed(commit_ts));
        (Ok(commit_ts), cleanup)
    }

    async fn commit_in_second_phase(&self) -> Result<TimeStamp> {
        let has_fallen_back = self.may_be_committed.load(Ordering::Relaxed);
        let commit_ts = self.commit_primary().await?;
        if !has_fallen_back {
            return Ok(commit_ts);
        }

        // A 1PC request whose response was lost may have committed the keys earlier. The commit of
        // the primary key succeeds then too, and does not name the real timestamp.
        let resolver = self.primary.client.resolver();

        match resolver
            .settle(self.primary.start_ts, &self.primary.key)
            .await?
        {
            Outcome::Committed(real_commit_ts) => Ok(real_commit_ts),
            // A range deletion or GC has removed the commit record since.
            Outcome::RolledBack => Ok(commit_ts),
        }
    }

    fn cleanup_after_failure(&self) -> Cleanup {
        match self.may_have_locks.load(Ordering::Relaxed) {
            true => Cleanup::Release(Outcome::RolledBack),
            false => Cleanup::None,
        }
    }

    /// Returns the outcome, by steps 1 to 3 at the top of this file.
    async fn settle(&self) -> Result<Outcome> {
        if !self.may_be_committed.load(Ordering::Relaxed) {
            return Ok(Outcome::RolledBack);
        }

        let PrimaryLock {
            client,
            start_ts,
            key,
            ..
        } = &self.primary;

        let outcome = client.resolver().settle(*start_ts, key).await?;
        if outcome != Outcome::RolledBack {
            return Ok(outcome);
        }

        // The gaps come first: PD drops their records once the safe point has passed them.
        if self.router().has_gap_since(key, *start_ts).await? {
            let reason = "a range with the primary key was deleted or replaced meanwhile";
            return Err(Error::Undetermined(reason.to_owned()));
        }

        if self.router().gc_safe_point().await? > *start_ts {
            let reason = "the GC safe point has passed the transaction";
            return Err(Error::Undetermined(reason.to_owned()));
        }
        Ok(outcome)
    }

    /// Commits the primary key, and returns the commit timestamp.
    async fn commit_primary(&self) -> Result<TimeStamp> {
        let router = self.router();
        let primary = &self.primary.key;
        let mut attempts = router.attempts();

        loop {
            let commit_ts = router.timestamp().await?;
            if !self.read_set.is_empty() {
                // The box keeps the future of every other commit small.
                Box::pin(self.validate_reads(commit_ts)).await?;
            }

            let request = || {
                self.may_be_committed.store(true, Ordering::Relaxed);
                self.commit_request(std::slice::from_ref(primary), commit_ts)
            };
            let response = router.call(primary, &mut attempts, request).await?;

            match response.error.as_ref() {
                None => return Ok(commit_ts),
                // A reader has pushed the transaction above this timestamp.
                Some(error) if error.has_commit_ts_expired() => {
                    let failure = "readers keep pushing the commit timestamp".to_owned();
                    attempts.back_off(Error::Unavailable(failure)).await?;
                }
                Some(error) if error.has_txn_lock_not_found() => return Err(Error::LockLost),
                Some(error) => return Err(rejected(error)),
            }
        }
    }

    async fn validate_reads(&self, commit_ts: TimeStamp) -> Result<()> {
        let client = &self.primary.client;

        let mut snapshot = Snapshot::new(client.clone(), commit_ts);
        snapshot.validates = Some(self.primary.start_ts);

        let is_written = |user_key: &[u8]| {
            let key = client.keyspace().request_key(user_key);
            let position = self
                .mutations
                .binary_search_by(|mutation| mutation.key.cmp(&key));
            position.is_ok()
        };
        self.read_set.validate(&snapshot, &is_written).await
    }

    fn commit_request(&self, keys: &[Vec<u8>], commit_ts: TimeStamp) -> CommitRequest {
        let mut request = CommitRequest::default();
        request.set_keys(keys.into());
        request.set_start_version(self.primary.start_ts.into_inner());
        request.set_commit_version(commit_ts.into_inner());
        request
    }

    async fn release_locks(&self, known_outcome: Option<Outcome>) -> Result<()> {
        let outcome = match known_outcome {
            Some(outcome) => outcome,
            None => self.settle().await?,
        };

        let keys = self.mutations.iter().map(|mutation| mutation.key.clone());
        let keys: Vec<Vec<u8>> = keys.collect();

        let mut tasks = Vec::new();
        for batch in self.router().batches(&keys).await? {
            // A region that is unavailable must not keep the others locked.
            tasks.push(self.release_batch(batch, outcome).map(Ok));
        }
        concurrently(tasks).await.map(drop)
    }

    /// A key error means that another client has dealt with the lock, so responses are ignored.
    async fn release_batch(&self, keys: &[Vec<u8>], outcome: Outcome) -> Result<()> {
        let router = self.router();
        let attempts = router.attempts();

        match outcome {
            Outcome::Committed(commit_ts) => {
                let request = |keys: &[Vec<u8>]| self.commit_request(keys, commit_ts);
                router.call_all(keys, attempts, request, |_| Ok(())).await
            }
            Outcome::RolledBack => {
                let request = |keys: &[Vec<u8>]| {
                    let mut request = BatchRollbackRequest::default();
                    request.set_keys(keys.into());
                    request.set_start_version(self.primary.start_ts.into_inner());
                    request
                };
                router.call_all(keys, attempts, request, |_| Ok(())).await
            }
        }
    }
}

fn mutation((key, write): (Vec<u8>, Write)) -> Mutation {
    let mut mutation = Mutation::default();
    mutation.set_key(key);

    match write {
        Write::Put(value) => mutation.set_value(value),
        Write::Delete => mutation.set_op(Op::Del),
        Write::Lock | Write::LockLatest(_) => mutation.set_op(Op::Lock),
    }
    mutation
}
