//! The part that the requests of commit, rollback and resolve have in common: a transaction, and a
//! list of its keys.

use kvproto_core::kvrpcpb::Context;
use txn_types::{Key, TimeStamp};

use super::{encode_keys, take_context};
use crate::Result;
use crate::limits::check_ts;
use crate::txn::command::TxnTarget;

/// The owned form of a [`TxnTarget`].
#[derive(Clone, Debug)]
pub(super) struct TxnKeys {
    pub(super) ctx: Context,
    pub(super) start_ts: TimeStamp,
    /// Encoded, and without duplicates.
    pub(super) keys: Vec<Key>,
}

impl TxnKeys {
    /// Converts the fields of a request. Fails if `start_version` is not a valid timestamp.
    pub(super) fn from_request(
        ctx: Option<Context>,
        start_version: u64,
        raw_keys: impl IntoIterator<Item = Vec<u8>>,
    ) -> Result<Self> {
        let start_ts = TimeStamp::from(start_version);
        check_ts("start_version", start_ts)?;

        Ok(Self {
            ctx: take_context(ctx),
            start_ts,
            keys: encode_keys(raw_keys),
        })
    }

    pub(super) fn as_target(&self) -> TxnTarget<'_> {
        TxnTarget {
            ctx: &self.ctx,
            start_ts: self.start_ts,
            keys: &self.keys,
        }
    }
}
