//! KvResolveLock with keys: commits or rolls back one transaction on exactly these keys.
//! Must never: look at any other key, or tolerate a key whose transaction is unknown.

use concurrency_manager::ConcurrencyManager;
use kv::Snapshot;
use mvcc::{MvccTxn, SnapshotReader};
use txn_types::TimeStamp;

use super::batch_rollback::rollback_unprotected;
use super::txn_keys::TxnKeys;
use crate::Result;
use crate::txn::actions::commit::resolve_committed_key;
use crate::txn::command::{KeyedCommand, TxnTarget};
use crate::txn::confirmation::ts_before;

/// A resolve request for given keys.
#[derive(Clone, Debug)]
pub struct ResolveLockLite {
    pub(super) target: TxnKeys,
    /// Zero: the transaction was rolled back.
    pub(super) commit_ts: TimeStamp,
}

impl KeyedCommand for ResolveLockLite {
    type Output = ();

    const KIND: &'static str = "resolve_lock_lite";

    fn target(&self) -> TxnTarget<'_> {
        self.target.as_target()
    }

    fn newest_ts(&self) -> TimeStamp {
        self.target.start_ts.max(ts_before(self.commit_ts))
    }

    fn decide<S: Snapshot>(
        &self,
        txn: &mut MvccTxn,
        reader: &mut SnapshotReader<S>,
        concurrency_manager: &ConcurrencyManager,
    ) -> Result<()> {
        for key in &self.target.keys {
            if self.commit_ts.is_zero() {
                rollback_unprotected(txn, reader, key, concurrency_manager)?;
            } else {
                resolve_committed_key(txn, reader, key, self.commit_ts)?;
            }
        }
        Ok(())
    }

    fn committed_at(&self, (): &()) -> Option<TimeStamp> {
        Some(self.commit_ts).filter(|commit_ts| !commit_ts.is_zero())
    }
}
