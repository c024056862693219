//! KvCommit: turns the locks of a transaction into commit records, for all keys of the request or
//! none.
//!
//! The client is responsible for committing the primary first; the server does not check it.
//! Must never: commit below a lock's `min_commit_ts`, which readers rely on.

use concurrency_manager::ConcurrencyManager;
use kv::Snapshot;
use kvproto_core::kvrpcpb::{self, CommitRole, Context};
use mvcc::{MvccTxn, SnapshotReader};
use txn_types::{Key, TimeStamp};

use super::{encode_keys, reject_txn_file, take_context};
use crate::limits::check_ts;
use crate::txn::actions::commit::commit_key;
use crate::txn::command::{KeyedCommand, TxnTarget};
use crate::{Error, Result};

/// The KvCommit command, which commits the prewritten keys of a transaction.
#[derive(Clone, Debug)]
pub struct Commit {
    ctx: Context,
    keys: Vec<Key>,
    start_ts: TimeStamp,
    commit_ts: TimeStamp,
    role: CommitRole,
}

impl TryFrom<kvrpcpb::CommitRequest> for Commit {
    type Error = Error;

    fn try_from(mut req: kvrpcpb::CommitRequest) -> Result<Self> {
        reject_txn_file(req.get_is_txn_file())?;
        let start_ts = TimeStamp::from(req.get_start_version());
        let commit_ts = TimeStamp::from(req.get_commit_version());
        check_ts("start_version", start_ts)?;
        if commit_ts <= start_ts {
            return Err(mvcc::Error::InvalidTxnTso {
                start_ts,
                commit_ts,
            }
            .into());
        }
        check_ts("commit_version", commit_ts)?;
        let keys = encode_keys(req.take_keys());
        let role = req.get_commit_role();
        Ok(Self {
            ctx: take_context(req.context.take()),
            keys,
            start_ts,
            commit_ts,
            role,
        })
    }
}

impl KeyedCommand for Commit {
    /// The commit timestamp.
    type Output = TimeStamp;

    const KIND: &'static str = "commit";

    fn target(&self) -> TxnTarget<'_> {
        TxnTarget {
            ctx: &self.ctx,
            start_ts: self.start_ts,
            keys: &self.keys,
        }
    }

    fn decide<S: Snapshot>(
        &self,
        txn: &mut MvccTxn,
        reader: &mut SnapshotReader<S>,
        _: &ConcurrencyManager,
    ) -> Result<TimeStamp> {
        for key in &self.keys {
            commit_key(txn, reader, key, self.commit_ts, self.role)?;
        }
        Ok(self.commit_ts)
    }

    fn committed_at(&self, output: &TimeStamp) -> Option<TimeStamp> {
        Some(*output).filter(|_| !self.keys.is_empty())
    }
}
