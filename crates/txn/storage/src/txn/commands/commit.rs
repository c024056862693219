//! KvCommit: turns the locks of a transaction into commit records, for all keys of the request or
//! none.
//!
//! The client is responsible for committing the primary first; the server does not check it.
//! Must never: commit below a lock's `min_commit_ts`, which readers rely on.

use concurrency_manager::ConcurrencyManager;
use kv::Snapshot;
use kvproto_core::kvrpcpb::{self, CommitRole};
use mvcc::{MvccTxn, SnapshotReader};
use txn_types::TimeStamp;

use super::reject_txn_file;
use super::txn_keys::TxnKeys;
use crate::limits::check_ts;
use crate::txn::actions::commit::{commit_key, reject_if_commit_point};
use crate::txn::command::{KeyedCommand, TxnTarget};
use crate::txn::confirmation::ts_before;
use crate::{Error, Result};

/// The KvCommit command, which commits the prewritten keys of a transaction.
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
/// use kvproto_core::kvrpcpb::CommitRequest;
/// use storage::Commit;
///
/// let mut request = CommitRequest::default();
/// request.set_context(ctx.clone());
/// request.set_start_version(10);
/// request.set_commit_version(20);
/// request.mut_keys().push(b"k".to_vec());
///
/// let command = Commit::try_from(request)?;
/// stepper.block_on(storage.sched_txn_command(command, tracker()))?;
///
/// assert_eq!(store.get(b"k", 19)?, None);
/// assert_eq!(store.get(b"k", 20)?, Some(b"v".to_vec()));
/// # Ok::<(), storage::Error>(())
/// ```
#[derive(Clone, Debug)]
pub struct Commit {
    target: TxnKeys,
    commit_ts: TimeStamp,
    role: CommitRole,
}

impl TryFrom<kvrpcpb::CommitRequest> for Commit {
    type Error = Error;

    fn try_from(mut req: kvrpcpb::CommitRequest) -> Result<Self> {
        reject_txn_file(req.get_is_txn_file())?;
        let target =
            TxnKeys::from_request(req.context.take(), req.get_start_version(), req.take_keys())?;

        let start_ts = target.start_ts;
        let commit_ts = TimeStamp::from(req.get_commit_version());
        if commit_ts <= start_ts {
            return Err(mvcc::Error::InvalidTxnTso {
                start_ts,
                commit_ts,
            }
            .into());
        }
        check_ts("commit_version", commit_ts)?;

        Ok(Self {
            target,
            commit_ts,
            role: req.get_commit_role(),
        })
    }
}

impl KeyedCommand for Commit {
    /// The commit timestamp.
    type Output = TimeStamp;

    const KIND: &'static str = "commit";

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
        manager: &ConcurrencyManager,
    ) -> Result<TimeStamp> {
        for key in &self.target.keys {
            // A log backup's checkpoint may have passed `commit_ts`: see `CommitFloor`.
            if let Some(floor) = manager.commit_floor().above(self.commit_ts, key) {
                reject_if_commit_point(txn, reader, key, self.commit_ts, floor)?;
            }

            commit_key(txn, reader, key, self.commit_ts, self.role)?;
        }
        Ok(self.commit_ts)
    }

    fn committed_at(&self, output: &TimeStamp) -> Option<TimeStamp> {
        (!self.target.keys.is_empty()).then_some(*output)
    }
}
