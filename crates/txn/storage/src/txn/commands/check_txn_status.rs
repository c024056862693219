//! KvCheckTxnStatus: determines the status of a transaction from its primary key.
//! Must never: respond without raising `max_ts`, because the response describes the state at the
//! request's timestamps.

use concurrency_manager::ConcurrencyManager;
use kv::Snapshot;
use kvproto_core::kvrpcpb::{self, Context};
use mvcc::{MvccTxn, SnapshotReader};
use txn_types::{Key, LockValue, TimeStamp};

use super::{TxnStatus, reject_txn_file, take_context};
use crate::limits::check_ts;
use crate::txn::actions::check_txn_status::{StatusQuery, check_with_lock, check_without_lock};
use crate::txn::actions::raw_key;
use crate::txn::actions::rollback::MissingLockAction;
use crate::txn::command::{KeyedCommand, TxnTarget};
use crate::{Error, Result};

/// The KvCheckTxnStatus command, which checks a transaction's primary key and rolls back an expired
/// lock.
///
/// # Examples
///
/// The transaction with `start_ts` 10 has prewritten `k = v`, with a TTL of 3 s.
///
/// ```
/// # mod setup { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/doc/setup.in")); }
/// # use setup::tracker;
/// # let store = setup::Store::new();
/// # let setup::Store { stepper, storage, ctx } = &store;
/// # store.prewrite(b"k", b"v", 10)?;
/// use kvproto_core::kvrpcpb::CheckTxnStatusRequest;
/// use storage::{CheckTxnStatus, TxnStatus};
/// use txn_types::TimeStamp;
///
/// let status_at = |now_ms: u64| {
///     let mut request = CheckTxnStatusRequest::default();
///     request.set_context(ctx.clone());
///     request.set_primary_key(b"k".to_vec());
///     request.set_lock_ts(10);
///     request.set_current_ts(TimeStamp::compose(now_ms, 0).into_inner());
///
///     let command = CheckTxnStatus::try_from(request)?;
///     stepper.block_on(storage.sched_txn_command(command, tracker()))
/// };
///
/// assert!(matches!(status_at(1000)?, TxnStatus::Uncommitted { .. }));
/// assert!(matches!(status_at(4000)?, TxnStatus::TtlExpire));
/// # Ok::<(), storage::Error>(())
/// ```
#[derive(Clone, Debug)]
pub struct CheckTxnStatus {
    ctx: Context,
    primary_key: Key,
    lock_ts: TimeStamp,
    query: StatusQuery,
}

impl TryFrom<kvrpcpb::CheckTxnStatusRequest> for CheckTxnStatus {
    type Error = Error;

    fn try_from(mut req: kvrpcpb::CheckTxnStatusRequest) -> Result<Self> {
        reject_txn_file(req.get_is_txn_file())?;
        let lock_ts = TimeStamp::from(req.get_lock_ts());
        check_ts("lock_ts", lock_ts)?;
        Ok(Self {
            primary_key: Key::from_raw(req.get_primary_key()),
            lock_ts,
            query: StatusQuery {
                caller_start_ts: req.get_caller_start_ts().into(),
                current_ts: req.get_current_ts().into(),
                force_sync_commit: req.get_force_sync_commit(),
                resolving_pessimistic_lock: req.get_resolving_pessimistic_lock(),
                verify_is_primary: req.get_verify_is_primary(),
                missing_lock: if req.get_rollback_if_not_exist() {
                    MissingLockAction::ProtectedRollback
                } else {
                    MissingLockAction::ReturnError
                },
            },
            ctx: take_context(req.context.take()),
        })
    }
}

impl KeyedCommand for CheckTxnStatus {
    type Output = TxnStatus;

    const KIND: &'static str = "check_txn_status";

    fn target(&self) -> TxnTarget<'_> {
        TxnTarget {
            ctx: &self.ctx,
            start_ts: self.lock_ts,
            keys: std::slice::from_ref(&self.primary_key),
        }
    }

    fn newest_ts(&self) -> TimeStamp {
        let named = [
            self.lock_ts,
            self.query.current_ts,
            self.query.caller_start_ts,
        ];
        let newest = named.into_iter().filter(|ts| !ts.is_max()).max();
        newest.unwrap_or_default()
    }

    fn decide<S: Snapshot>(
        &self,
        txn: &mut MvccTxn,
        reader: &mut SnapshotReader<S>,
        concurrency_manager: &ConcurrencyManager,
    ) -> Result<TxnStatus> {
        for ts in [
            self.lock_ts,
            self.query.current_ts,
            self.query.caller_start_ts,
        ] {
            concurrency_manager.update_max_ts(ts, Self::KIND)?;
        }
        let key = &self.primary_key;
        let status = match reader.load_lock(key)? {
            Some(LockValue::Exclusive(lock)) if lock.ts == self.lock_ts => {
                check_with_lock(txn, reader, key, lock, &self.query, concurrency_manager)?
            }
            // A shared lock is never a primary, so the caller has the wrong key. Shared locks of
            // other transactions are irrelevant.
            Some(LockValue::Shared(locks)) if locks.contains(self.lock_ts) => {
                let info = locks.into_lock_info(raw_key(key)?);
                return Err(mvcc::Error::PrimaryMismatch(Box::new(info)).into());
            }
            found => check_without_lock(txn, reader, key, found, &self.query, concurrency_manager)?,
        };
        Ok(status)
    }

    fn committed_at(&self, output: &TxnStatus) -> Option<TimeStamp> {
        match output {
            TxnStatus::Committed { commit_ts } => Some(*commit_ts),
            _ => None,
        }
    }
}
