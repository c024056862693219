//! Lock resolution: a client that meets a lock resolves it if its transaction has finished or
//! expired.
//! Must never: roll back a live transaction.

use engine_traits::KvEngine;
use kvproto_core::kvrpcpb::{self, LockInfo};
use mvcc::Error as MvccError;
use storage::{Error, SecondaryLocksStatus, TxnStatus};
use test_tools::requests;
use txn_types::TimeStamp;

use super::client::Clients;
use crate::harness::Client as _;

/// The result of resolving a blocking lock.
pub(super) enum Resolved {
    Gone,
    /// Its transaction cannot be committed where the reader would see it.
    CommitsLater,
    Alive,
}

impl<K: KvEngine> Clients<'_, K> {
    /// Checks the status of the lock's transaction, and resolves the lock if the status is final.
    pub(super) async fn resolve(&self, lock: &LockInfo, caller: u64) -> Resolved {
        let start = lock.get_lock_version();
        let pessimistic = lock.get_lock_type() == kvrpcpb::Op::PessimisticLock;
        let mut force_sync = false;
        loop {
            let status = match self
                .check_status(lock, caller, pessimistic, force_sync)
                .await
            {
                Ok(status) => status,
                // Its primary is not there yet, and its time is not over.
                Err(Error::Mvcc(MvccError::TxnNotFound { .. })) => return Resolved::Alive,
                // Another transaction's lock is on the primary key.
                Err(error) => panic!("check of {lock:?}: {error}"),
            };
            if self.deaths.get() > 0 && self.rng.chance(1, 12) {
                // The resolver may crash too, and another client continues.
                return Resolved::Alive;
            }
            let commit = match status {
                TxnStatus::Committed { commit_ts } => commit_ts.into_inner(),
                TxnStatus::RolledBack | TxnStatus::TtlExpire | TxnStatus::LockNotExist => 0,
                TxnStatus::PessimisticRollBack | TxnStatus::LockNotExistDoNothing => {
                    self.drop_pessimistic(lock).await;
                    return Resolved::Gone;
                }
                TxnStatus::Uncommitted { lock: primary, .. }
                    if primary.use_async_commit && self.is_expired(start, primary.ttl) =>
                {
                    match self.by_secondaries(&primary).await {
                        Some(commit) => commit,
                        None => {
                            force_sync = true;
                            continue;
                        }
                    }
                }
                TxnStatus::Uncommitted {
                    min_commit_ts_pushed: true,
                    ..
                } if caller > 0 => return Resolved::CommitsLater,
                TxnStatus::Uncommitted { .. } => return Resolved::Alive,
            };
            if self.deaths.get() > 0 && self.rng.chance(1, 12) {
                return Resolved::Alive;
            }
            if pessimistic {
                self.drop_pessimistic(lock).await;
            } else {
                self.resolve_key(lock, commit).await;
            }
            return Resolved::Gone;
        }
    }

    async fn check_status(
        &self,
        lock: &LockInfo,
        caller: u64,
        pessimistic: bool,
        force_sync: bool,
    ) -> Result<TxnStatus, Error> {
        let mut req = requests::check_txn_status(&lock.primary_lock, lock.lock_version, self.ts());
        req.set_caller_start_ts(caller);
        let expired = self.is_expired(lock.get_lock_version(), lock.get_lock_ttl());
        req.set_rollback_if_not_exist(expired);
        req.set_force_sync_commit(force_sync);
        req.set_resolving_pessimistic_lock(pessimistic);
        req.set_verify_is_primary(true);
        self.world.send(req).await
    }

    /// Returns the commit timestamp of an async commit from its secondary locks; `None` if it fell
    /// back to 2PC.
    async fn by_secondaries(&self, primary: &txn_types::Lock) -> Option<u64> {
        let mut commit = primary.min_commit_ts.into_inner();
        if primary.secondaries.is_empty() {
            return Some(commit);
        }
        let req = requests::check_secondary_locks(&primary.secondaries, primary.ts.into_inner());
        match self.world.send(req).await.unwrap() {
            SecondaryLocksStatus::Committed(at) => Some(at.into_inner()),
            SecondaryLocksStatus::RolledBack => Some(0),
            SecondaryLocksStatus::Locked(locks) => {
                for lock in locks {
                    if !lock.get_use_async_commit() {
                        return None;
                    }
                    commit = commit.max(lock.get_min_commit_ts());
                }
                Some(commit)
            }
        }
    }

    async fn drop_pessimistic(&self, lock: &LockInfo) {
        let req =
            requests::pessimistic_rollback([&lock.key], lock.lock_version, lock.lock_for_update_ts);
        self.world.send(req).await.unwrap();
    }

    async fn resolve_key(&self, lock: &LockInfo, commit: u64) {
        let mut req = requests::resolve_lock(lock.lock_version, commit);
        if self.rng.chance(1, 2) {
            req.mut_keys().push(lock.get_key().to_vec());
        }
        self.world.send(req).await.unwrap();
    }

    fn is_expired(&self, start: u64, ttl: u64) -> bool {
        let (start, now) = (TimeStamp::new(start), TimeStamp::new(self.ts()));
        start.physical() + ttl < now.physical()
    }

    /// All locks that can be seen.
    pub(super) async fn scan_locks(&self) -> Vec<LockInfo> {
        loop {
            let ctx = self.world.context();
            match self.world.storage.locks_up_to(ctx, self.ts()).await {
                Ok(locks) => return locks,
                // A memory lock, whose write is in flight.
                Err(Error::Mvcc(MvccError::KeyIsLocked(_))) => self.pause(1).await,
                Err(error) => panic!("scan of locks: {error}"),
            }
        }
    }

    /// Finishes the locks whose owners' time is over.
    pub(super) async fn sweep(&self) {
        for lock in self.scan_locks().await {
            if self.is_expired(lock.get_lock_version(), lock.get_lock_ttl()) {
                self.resolve(&lock, 0).await;
            }
        }
    }
}
