//! The holder of a lock that requests wait for.
//! Must never: choose the next holder.

use kvproto_core::kvrpcpb::LockInfo;
use txn_types::{LockValue, TimeStamp};

/// The lock that requests wait for, and the transactions that hold it.
#[derive(Clone, Debug, PartialEq)]
pub struct Holder {
    /// The lock in its stored encoding, a fifth of the size of a `LockInfo`.
    lock: Box<[u8]>,
    owners: Owners,
}

#[derive(Clone, Debug, PartialEq)]
enum Owners {
    One(TimeStamp),
    /// The members of a shared lock.
    Many(Box<[TimeStamp]>),
}

impl Holder {
    /// Creates the holder of `lock`.
    #[must_use]
    pub fn new(lock: &LockValue) -> Self {
        let owners = match lock {
            LockValue::Exclusive(lock) => Owners::One(lock.ts),
            LockValue::Shared(locks) => Owners::Many(locks.iter().map(|lock| lock.ts).collect()),
        };
        Holder {
            lock: lock.to_bytes().into_boxed_slice(),
            owners,
        }
    }

    /// Returns the transactions that hold the lock: several if it is shared.
    #[must_use]
    pub(super) fn owners(&self) -> &[TimeStamp] {
        match &self.owners {
            Owners::One(owner) => std::slice::from_ref(owner),
            Owners::Many(owners) => owners,
        }
    }

    /// Returns the `LockInfo` for clients, with `raw_key` as its key.
    #[must_use]
    pub fn lock_info(&self, raw_key: Vec<u8>) -> Box<LockInfo> {
        let lock = LockValue::parse(&self.lock).unwrap_or_else(|error| {
            panic!("failed to parse a lock encoded by the wait queue: {error}")
        });
        Box::new(lock.into_lock_info(raw_key))
    }
}
