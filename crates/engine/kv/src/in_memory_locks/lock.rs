//! The in-memory form of a pessimistic lock, with only the fields that such a lock can have.

use txn_types::{LastChange, Lock, LockType, TimeStamp};

/// An exclusive pessimistic lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PessimisticLock {
    /// Raw primary key of the transaction.
    pub primary: Box<[u8]>,
    /// Start timestamp of the transaction.
    pub start_ts: TimeStamp,
    /// TTL in milliseconds, counted from `start_ts`.
    pub ttl: u64,
    /// The statement's timestamp.
    pub for_update_ts: TimeStamp,
    /// Lower bound of the commit timestamp.
    pub min_commit_ts: TimeStamp,
    /// The position of the newest data version below the lock.
    pub last_change: LastChange,
    /// Whether the lock was granted although a version newer than the statement existed.
    pub is_locked_with_conflict: bool,
}

impl PessimisticLock {
    /// Converts it to the form stored in the lock column family.
    #[must_use]
    pub(crate) fn to_lock(&self) -> Lock {
        let primary = self.primary.to_vec();
        let mut lock = Lock::new(LockType::Pessimistic, primary, self.start_ts, self.ttl);
        lock.for_update_ts = self.for_update_ts;
        lock.min_commit_ts = self.min_commit_ts;
        lock.last_change = self.last_change;
        lock.is_locked_with_conflict = self.is_locked_with_conflict;
        lock
    }

    /// Bytes on the heap.
    pub(super) fn heap_bytes(&self) -> usize {
        self.primary.len()
    }
}
