//! KvCheckSecondaryLocks: checks whether all secondary locks of an async commit transaction were
//! written.
//!
//! A lock that is reported missing must stay missing, or its delayed prewrite would commit a
//! transaction that other clients consider rolled back. So a protected rollback record is written
//! first.
//! Must never: respond without raising `max_ts`, or leave a key lockable after reporting its lock
//! missing.

use concurrency_manager::ConcurrencyManager;
use kv::Snapshot;
use kvproto_core::kvrpcpb::{self, Context, LockInfo};
use mvcc::{MvccTxn, SnapshotReader};
use txn_types::{Key, LockValue, TimeStamp};

use super::{encode_keys, take_context};
use crate::limits::{ReadBudget, check_ts, lock_bytes};
use crate::txn::actions::rollback::{
    MissingLockAction, MissingLockStatus, collapse_below, rollback_missing_lock,
    rollback_pessimistic_secondary,
};
use crate::txn::actions::{current_lock, raw_key};
use crate::txn::command::{WriteCommand, WriteContext, WriteResult, decide};
use crate::{Error, Result};

/// The KvCheckSecondaryLocks command, which checks the secondary locks of an async commit
/// transaction.
///
/// # Examples
///
/// The transaction with `start_ts` 10 has not prewritten its secondary key `k`.
///
/// ```
/// # mod setup { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/doc/setup.in")); }
/// # use setup::tracker;
/// # let store = setup::Store::new();
/// # let setup::Store { stepper, storage, ctx } = &store;
/// use kvproto_core::kvrpcpb::CheckSecondaryLocksRequest;
/// use storage::{CheckSecondaryLocks, SecondaryLocksStatus};
///
/// let mut request = CheckSecondaryLocksRequest::default();
/// request.set_context(ctx.clone());
/// request.set_start_version(10);
/// request.mut_keys().push(b"k".to_vec());
///
/// let command = CheckSecondaryLocks::try_from(request)?;
/// let status = stepper.block_on(storage.sched_txn_command(command, tracker()))?;
///
/// // The check leaves a rollback record, so a late prewrite cannot change the outcome.
/// assert_eq!(status, SecondaryLocksStatus::RolledBack);
/// assert!(store.prewrite(b"k", b"v", 10).is_err());
/// # Ok::<(), storage::Error>(())
/// ```
#[derive(Clone, Debug)]
pub struct CheckSecondaryLocks {
    ctx: Context,
    keys: Vec<Key>,
    start_ts: TimeStamp,
}

/// The status of a transaction according to its secondary keys.
#[derive(Clone, Debug, PartialEq)]
pub enum SecondaryLocksStatus {
    /// All of them are locked.
    Locked(Vec<LockInfo>),
    /// It is committed.
    Committed(TimeStamp),
    /// It is rolled back, now or before.
    RolledBack,
}

impl TryFrom<kvrpcpb::CheckSecondaryLocksRequest> for CheckSecondaryLocks {
    type Error = Error;

    fn try_from(mut req: kvrpcpb::CheckSecondaryLocksRequest) -> Result<Self> {
        let start_ts = TimeStamp::from(req.get_start_version());
        check_ts("start_version", start_ts)?;
        let keys = encode_keys(req.take_keys());
        Ok(Self {
            ctx: take_context(req.context.take()),
            keys,
            start_ts,
        })
    }
}

impl WriteCommand for CheckSecondaryLocks {
    type Output = SecondaryLocksStatus;

    const KIND: &'static str = "check_secondary_locks";

    fn context(&self) -> &Context {
        &self.ctx
    }

    fn keys(&self) -> Vec<&[u8]> {
        self.keys.iter().map(Key::as_encoded).collect()
    }

    fn task_id(&self) -> u64 {
        self.start_ts.into_inner()
    }

    fn newest_ts(&self) -> TimeStamp {
        self.start_ts
    }

    fn process_write<S: Snapshot>(
        self,
        snapshot: S,
        ctx: &mut WriteContext<'_>,
    ) -> Result<WriteResult<SecondaryLocksStatus>> {
        let (concurrency_manager, budget) = (ctx.concurrency_manager, ctx.budget());
        concurrency_manager.update_max_ts(self.start_ts, Self::KIND)?;
        let mut result = decide(self.start_ts, snapshot, &self.ctx, ctx, |txn, reader| {
            self.check_all(txn, reader, concurrency_manager, budget)
        })?;
        if let SecondaryLocksStatus::Committed(commit_ts) = result.output {
            result.committed.push((self.start_ts, commit_ts));
        }
        Ok(result)
    }
}

impl CheckSecondaryLocks {
    fn check_all<S: Snapshot>(
        &self,
        txn: &mut MvccTxn,
        reader: &mut SnapshotReader<S>,
        concurrency_manager: &ConcurrencyManager,
        mut budget: ReadBudget,
    ) -> Result<SecondaryLocksStatus> {
        let mut locks = Vec::new();
        for key in &self.keys {
            let status = match current_lock(txn, reader, key)? {
                Some(LockValue::Exclusive(lock)) if lock.ts == self.start_ts => {
                    if !lock.is_pessimistic() {
                        let lock = lock.into_lock_info(raw_key(key)?);
                        budget.take(lock_bytes(&lock))?;
                        locks.push(lock);
                        continue;
                    }
                    // The transaction has not prewritten this key, and must not do so any more.
                    rollback_pessimistic_secondary(txn, reader, key, concurrency_manager)?
                }
                found => {
                    let status = rollback_missing_lock(
                        txn,
                        reader,
                        key,
                        found,
                        MissingLockAction::ProtectedRollback,
                        false,
                        concurrency_manager,
                    )?;
                    if status == MissingLockStatus::RollbackWritten {
                        collapse_below(txn, reader, key)?;
                    }
                    status
                }
            };
            return Ok(match status {
                MissingLockStatus::Committed(commit_ts) => {
                    SecondaryLocksStatus::Committed(commit_ts)
                }
                MissingLockStatus::RolledBack
                | MissingLockStatus::RollbackWritten
                | MissingLockStatus::DoNothing => SecondaryLocksStatus::RolledBack,
            });
        }
        Ok(SecondaryLocksStatus::Locked(locks))
    }
}
