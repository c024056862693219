//! Keeps the test away from the defects of the last release, while a server still runs it.
//!
//! Nothing can fix a released program, so an upgrade would otherwise fail for its sake:
//!
//! - Its `KvDeleteRange` can delete a value between the read and the write of a commit.
//! - Under API V2, its raw put can get an older version than the ingest that precedes it.
//! - Its Raft log has no bound when the entries are few and large.

use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::{RwLock, RwLockReadGuard, RwLockWriteGuard};

#[derive(Default)]
pub(super) struct Release {
    is_running: AtomicBool,
    /// Transactions share it, and a deletion of transactional keys holds it alone.
    locks: RwLock<()>,
}

impl Release {
    pub(super) fn is_running(&self) -> bool {
        self.is_running.load(Ordering::Relaxed)
    }

    pub(super) fn set_running(&self, is_running: bool) {
        self.is_running.store(is_running, Ordering::Relaxed);
    }

    /// Returns the guard that a transaction holds until it has no lock left.
    pub(super) async fn admit_transaction(&self) -> Option<RwLockReadGuard<'_, ()>> {
        match self.is_running() {
            true => Some(self.locks.read().await),
            false => None,
        }
    }

    /// Returns the guard that a deletion of transactional keys holds until it has completed.
    pub(super) async fn exclude_transactions(&self) -> Option<RwLockWriteGuard<'_, ()>> {
        match self.is_running() {
            true => Some(self.locks.write().await),
            false => None,
        }
    }
}
