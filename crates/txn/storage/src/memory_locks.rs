//! Checks reads against memory locks: the locks of async commit and 1PC prewrites whose writes are
//! not applied yet.
//!
//! Every read raises `max_ts`, checks the memory locks, and then takes its snapshot. A transaction
//! that computes its commit timestamp after the first step commits above the read. One that
//! computed it earlier is found among the memory locks or, if its lock has left the table, in the
//! snapshot.
//! Must never: run before `max_ts` is raised, or after the snapshot is taken.

use std::cell::LazyCell;

use api_version::KvFormat;
use concurrency_manager::MemoryLock;
use kv::Engine;
use kvproto_core::kvrpcpb::Context;
use lock_manager::LockManager;
use mvcc::{IsolationLevel, ReplicaRead, check_lock_conflict};
use txn_types::{Key, TimeStamp, TsSet, reserved};

use crate::client_scanner::ReservedKeys;
use crate::{Result, Storage};

/// The parameters of a read that determine whether a lock blocks it.
struct LockChecker {
    ts: TimeStamp,
    isolation: IsolationLevel,
    bypass: TsSet,
    replica_read: ReplicaRead,
}

impl LockChecker {
    /// Returns `None` if the read ignores locks.
    fn new(ctx: &Context, ts: TimeStamp) -> Option<Self> {
        let isolation = IsolationLevel::from(ctx.get_isolation_level());
        (isolation != IsolationLevel::Rc).then(|| Self {
            ts,
            isolation,
            bypass: TsSet::from_u64s(ctx.get_resolved_locks()),
            replica_read: if ctx.get_replica_read() {
                ReplicaRead::Yes
            } else {
                ReplicaRead::No
            },
        })
    }

    fn check(&self, key: &Key, found: &MemoryLock) -> mvcc::Result<()> {
        // A 1PC transaction is committed by this write, so a read of the latest version cannot
        // ignore its lock even on the primary key. A replica read cannot do so for any lock.
        let replica_read = if found.one_pc {
            ReplicaRead::Yes
        } else {
            self.replica_read
        };
        check_lock_conflict(
            &found.lock,
            key,
            self.ts,
            self.isolation,
            &self.bypass,
            replica_read,
        )
    }
}

impl<E: Engine, L: LockManager, F: KvFormat> Storage<E, L, F> {
    /// Fails if a memory lock blocks a read of `keys`.
    pub(crate) fn check_memory_locks(
        &self,
        ctx: &Context,
        ts: TimeStamp,
        keys: &[Key],
    ) -> Result<()> {
        // Few reads meet a memory lock.
        let checker = LazyCell::new(|| LockChecker::new(ctx, ts));

        for key in keys {
            self.concurrency_manager
                .check_key(key, |found| match &*checker {
                    Some(checker) => checker.check(key, found),
                    None => Ok(()),
                })?;
        }
        Ok(())
    }

    /// Fails if a memory lock blocks a read of the range.
    pub(crate) fn check_memory_lock_range(
        &self,
        ctx: &Context,
        ts: TimeStamp,
        lower: Option<&Key>,
        upper: Option<&Key>,
    ) -> Result<()> {
        let Some(checker) = LockChecker::new(ctx, ts) else {
            return Ok(());
        };

        let skips_reserved = ReservedKeys::of(ctx) == ReservedKeys::Skipped;
        let check = |key: &Key, found: &MemoryLock| {
            if skips_reserved && reserved::is_encoded_reserved(key.as_encoded()) {
                return Ok(());
            }
            checker.check(key, found)
        };
        Ok(self.concurrency_manager.check_range(lower, upper, check)?)
    }

    /// Fails if a memory lock of any type belongs to a transaction that started at or before
    /// `max_version`: a lock scan must not miss it.
    pub(crate) fn check_no_memory_locks(
        &self,
        max_version: TimeStamp,
        lower: Option<&Key>,
        upper: Option<&Key>,
    ) -> Result<()> {
        let check = |key: &Key, found: &MemoryLock| {
            if found.lock.ts > max_version {
                return Ok(());
            }
            let lock = found.lock.clone();
            Err(crate::txn::actions::key_is_locked(lock, key))
        };
        Ok(self.concurrency_manager.check_range(lower, upper, check)?)
    }
}
