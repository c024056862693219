//! KvCleanup: rolls back one key of a transaction, unless its lock has not expired.
//! Must never: roll back a committed transaction; it returns the commit timestamp instead.

use concurrency_manager::ConcurrencyManager;
use kv::Snapshot;
use kvproto_core::kvrpcpb::{self, Context};
use mvcc::{MvccTxn, SnapshotReader};
use txn_types::{Key, TimeStamp};

use super::take_context;
use crate::limits::check_ts;
use crate::txn::actions::rollback::{Collapse, MissingLockAction, MissingLockStatus, rollback_key};
use crate::txn::command::{KeyedCommand, TxnTarget};
use crate::{Error, Result};

/// The KvCleanup command, which rolls back one key of an expired transaction.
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
/// use kvproto_core::kvrpcpb::CleanupRequest;
/// use storage::{Cleanup, CleanupResult};
/// use txn_types::TimeStamp;
///
/// let after_ttl = TimeStamp::compose(4000, 0);
///
/// let mut request = CleanupRequest::default();
/// request.set_context(ctx.clone());
/// request.set_key(b"k".to_vec());
/// request.set_start_version(10);
/// request.set_current_ts(after_ttl.into_inner());
///
/// let command = Cleanup::try_from(request)?;
/// let result = stepper.block_on(storage.sched_txn_command(command, tracker()))?;
/// assert_eq!(result, CleanupResult::RolledBack);
/// # Ok::<(), storage::Error>(())
/// ```
#[derive(Clone, Debug)]
pub struct Cleanup {
    ctx: Context,
    key: Key,
    start_ts: TimeStamp,
    /// Zero: the lock is rolled back whatever its age.
    current_ts: TimeStamp,
}

/// The status of the transaction after a cleanup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CleanupResult {
    /// It is rolled back, now or before.
    RolledBack,
    /// It had committed.
    Committed(TimeStamp),
}

impl TryFrom<kvrpcpb::CleanupRequest> for Cleanup {
    type Error = Error;

    fn try_from(mut req: kvrpcpb::CleanupRequest) -> Result<Self> {
        let start_ts = TimeStamp::from(req.get_start_version());
        check_ts("start_version", start_ts)?;
        Ok(Self {
            ctx: take_context(req.context.take()),
            key: Key::from_raw(req.get_key()),
            start_ts,
            current_ts: req.get_current_ts().into(),
        })
    }
}

impl KeyedCommand for Cleanup {
    type Output = CleanupResult;

    const KIND: &'static str = "cleanup";

    fn target(&self) -> TxnTarget<'_> {
        TxnTarget {
            ctx: &self.ctx,
            start_ts: self.start_ts,
            keys: std::slice::from_ref(&self.key),
        }
    }

    fn decide<S: Snapshot>(
        &self,
        txn: &mut MvccTxn,
        reader: &mut SnapshotReader<S>,
        concurrency_manager: &ConcurrencyManager,
    ) -> Result<CleanupResult> {
        concurrency_manager.update_max_ts(self.start_ts, Self::KIND)?;
        Ok(
            match rollback_key(
                txn,
                reader,
                &self.key,
                self.current_ts,
                MissingLockAction::ProtectedRollback,
                Collapse::No,
                concurrency_manager,
            )? {
                MissingLockStatus::Committed(commit_ts) => CleanupResult::Committed(commit_ts),
                MissingLockStatus::RolledBack
                | MissingLockStatus::RollbackWritten
                | MissingLockStatus::DoNothing => CleanupResult::RolledBack,
            },
        )
    }

    fn committed_at(&self, output: &CleanupResult) -> Option<TimeStamp> {
        match output {
            CleanupResult::Committed(commit_ts) => Some(*commit_ts),
            CleanupResult::RolledBack => None,
        }
    }
}
