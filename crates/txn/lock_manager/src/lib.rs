//! Crate root: the modules, and the interface between the scheduler and the deadlock detector. It
//! holds no logic, and must never interpret the data under a lock.
#![doc = include_str!("../README.md")]

mod config;
mod deadlock;
mod wait_queue;

pub use config::Config;
pub use deadlock::{
    Deadlock, DetectStream, Detector, DetectorLimits, DetectorPeers, NotLeader, Role, StreamEnd,
    wire_entry,
};
pub use wait_queue::{Effects, Holder, Wait, WaitLimits, WaitQueues, Waiter, WakeUpMode};

use std::sync::Arc;

use txn_types::{Key, TimeStamp};

/// Maximum number of transactions that share the lock of one key. Further ones wait.
///
/// TiKV's format stores all holders in one value, so each that comes or goes rewrites the others.
pub const SHARED_LOCK_HOLDERS_MAX: usize = 256;

/// A lock that an applied write removed from the lock column family.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReleasedLock {
    /// The encoded user key that was locked, without a timestamp.
    pub key: Key,
    /// The start timestamp of the transaction that held the lock.
    pub start_ts: TimeStamp,
    /// The commit timestamp of that transaction; `None` if it was rolled back or the outcome is
    /// unknown.
    pub commit_ts: Option<TimeStamp>,
}

/// One transaction waits for another, on one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WaitFor {
    /// The start timestamp of the waiting transaction.
    pub txn: TimeStamp,
    /// The start timestamp of the lock holder.
    pub holder: TimeStamp,
    /// The raw user key.
    pub key: Arc<[u8]>,
    /// The [`key_hash`] of the key.
    pub key_hash: u64,
    /// The client's resource group tag, which is returned in a deadlock report.
    pub tag: Arc<[u8]>,
}

/// Returns the hash by which clients identify a key in a deadlock. It is the same as in TiKV.
#[must_use]
pub fn key_hash(raw_key: &[u8]) -> u64 {
    farmhash::fingerprint64(raw_key)
}

/// Receives detected deadlocks.
pub trait DeadlockListener: Send + Sync + 'static {
    /// Called when a wait that this store reported has closed the cycle `found`.
    fn on_deadlock(&self, found: Deadlock);
}

/// Receives lock waits from the scheduler and reports deadlocks.
pub trait LockManager: Clone + Send + Sync + 'static {
    /// Registers the listener for deadlocks. It is called once, before any other method.
    fn listen(&self, listener: std::sync::Weak<dyn DeadlockListener>);

    /// Reports waits that have started. The listener may be called before this returns, later, or
    /// never.
    fn detect(&self, waits: Vec<WaitFor>);

    /// Reports waits that have ended. Some may never have been reported, or may already have been
    /// reported as ended.
    fn forget(&self, waits: Vec<WaitFor>);
}

/// A [`LockManager`] without deadlock detection: deadlocked transactions wait until they time out.
#[derive(Clone, Copy, Debug, Default)]
pub struct NoDetector;

impl LockManager for NoDetector {
    fn listen(&self, _listener: std::sync::Weak<dyn DeadlockListener>) {}

    fn detect(&self, _waits: Vec<WaitFor>) {}

    fn forget(&self, _waits: Vec<WaitFor>) {}
}

#[cfg(test)]
mod tests {
    #[test]
    fn keys_hash_as_clients_hash_them() {
        // Fingerprint64 of farmhash, by its published vectors.
        assert_eq!(super::key_hash(b""), 0x9ae16a3b2f90404f);
        assert_eq!(super::key_hash(b"a"), 0xb3454265b6df75e3);
        assert_eq!(super::key_hash(b"abc"), 0x24a5b3a074e7f369);
    }
}
