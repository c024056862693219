//! KvBatchRollback: a client rolls back its own transaction on a set of keys, atomically.
//! Must never: roll back a committed key; the whole request fails instead.

use concurrency_manager::ConcurrencyManager;
use kv::Snapshot;
use kvproto_core::kvrpcpb;
use mvcc::{MvccTxn, SnapshotReader};
use txn_types::{Key, TimeStamp};

use super::reject_txn_file;
use super::txn_keys::TxnKeys;
use crate::txn::actions::raw_key;
use crate::txn::actions::rollback::{Collapse, MissingLockAction, MissingLockStatus, rollback_key};
use crate::txn::command::{KeyedCommand, TxnTarget};
use crate::{Error, Result};

/// The KvBatchRollback command, which rolls back a transaction on the given keys.
///
/// # Examples
///
/// The transaction with `start_ts` 10 has prewritten `k = v`.
///
/// ```
/// # mod setup { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/doc/setup.in")); }
/// # use setup::tracker;
/// # let store = setup::Store::new();
/// # let setup::Store { stepper, storage, ctx } = &store;
/// # store.prewrite(b"k", b"v", 10)?;
/// use kvproto_core::kvrpcpb::BatchRollbackRequest;
/// use storage::BatchRollback;
///
/// let mut request = BatchRollbackRequest::default();
/// request.set_context(ctx.clone());
/// request.set_start_version(10);
/// request.mut_keys().push(b"k".to_vec());
///
/// let command = BatchRollback::try_from(request)?;
/// stepper.block_on(storage.sched_txn_command(command, tracker()))?;
///
/// // The lock is gone, and the transaction can never lock the key again.
/// assert_eq!(store.get(b"k", 30)?, None);
/// assert!(store.prewrite(b"k", b"v", 10).is_err());
/// # Ok::<(), storage::Error>(())
/// ```
#[derive(Clone, Debug)]
pub struct BatchRollback {
    target: TxnKeys,
}

impl TryFrom<kvrpcpb::BatchRollbackRequest> for BatchRollback {
    type Error = Error;

    fn try_from(mut req: kvrpcpb::BatchRollbackRequest) -> Result<Self> {
        reject_txn_file(req.get_is_txn_file())?;

        let target =
            TxnKeys::from_request(req.context.take(), req.get_start_version(), req.take_keys())?;
        Ok(Self { target })
    }
}

/// Rolls `key` back regardless of the lock's TTL. The record may be collapsed.
pub(super) fn rollback_unprotected<S: Snapshot>(
    txn: &mut MvccTxn,
    reader: &mut SnapshotReader<S>,
    key: &Key,
    concurrency_manager: &ConcurrencyManager,
) -> Result<()> {
    match rollback_key(
        txn,
        reader,
        key,
        TimeStamp::zero(),
        MissingLockAction::Rollback,
        Collapse::Yes,
        concurrency_manager,
    )? {
        MissingLockStatus::Committed(commit_ts) => Err(mvcc::Error::Committed {
            start_ts: txn.start_ts,
            commit_ts,
            key: raw_key(key)?,
        }
        .into()),
        MissingLockStatus::RolledBack
        | MissingLockStatus::RollbackWritten
        | MissingLockStatus::DoNothing => Ok(()),
    }
}

impl KeyedCommand for BatchRollback {
    type Output = ();

    const KIND: &'static str = "batch_rollback";

    fn target(&self) -> TxnTarget<'_> {
        self.target.as_target()
    }

    fn decide<S: Snapshot>(
        &self,
        txn: &mut MvccTxn,
        reader: &mut SnapshotReader<S>,
        concurrency_manager: &ConcurrencyManager,
    ) -> Result<()> {
        for key in &self.target.keys {
            rollback_unprotected(txn, reader, key, concurrency_manager)?;
        }
        Ok(())
    }
}
