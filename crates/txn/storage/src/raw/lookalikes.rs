//! Raw writes of API V1 whose keys have the form of a transaction's stored keys.
//!
//! Such a key is valid unless a transaction uses it. So its write is not blind: it is checked on a
//! snapshot, under the latch of the user key, which the commands of transactions take too.
//! Must never: change or forge an entry of a transaction.

use api_version::KvFormat;
use engine_traits::Cf;
use kv::{Modify, Snapshot};
use kvproto_core::kvrpcpb::Context;
use mvcc::{TxnEntries, is_raw_key, user_key_in};

use crate::range_deletion::Layout;
use crate::txn::command::{WriteCommand, WriteContext, WriteResult};
use crate::{Error, Result};

/// Returns the encoded user key of which a raw key might be a lock, a write record or a long value.
pub(super) fn imitated_key<F: KvFormat>(cf: Cf, stored_key: &[u8]) -> Option<&[u8]> {
    match Layout::of(F::TAG) {
        Layout::Mixed => imitated_in_v1(cf, stored_key),
        Layout::Separate => None,
    }
}

fn imitated_in_v1(cf: Cf, stored_key: &[u8]) -> Option<&[u8]> {
    if cf != Cf::Write {
        return user_key_in(cf, stored_key);
    }

    // A reader takes any key among the versions of a user key for their end, whatever its length.
    let user_key_len = codec::bytes::encoded_prefix_len(stored_key).ok()?;
    Some(&stored_key[..user_key_len])
}

/// Rejects a raw put or delete that would change what a transaction reads.
pub(super) fn check<S: Snapshot>(
    txn_entries: &mut TxnEntries<'_, S>,
    modify: &Modify,
) -> Result<()> {
    let cf = modify.cf();
    let key = modify.key();

    // Transactions would take any value under such a key for a lock or a write record.
    let forges_entry = matches!(modify, Modify::Put(Cf::Lock | Cf::Write, ..))
        && !is_raw_key(cf, key.as_encoded());

    if forges_entry || txn_entries.has_key(cf, key)? {
        return Err(Error::InvalidRequest(format!(
            "a raw key is the stored form of a transactional key in the column family {cf}, so \
             nothing was written; use the transactional API for that key, or another raw key"
        )));
    }
    Ok(())
}

/// Raw puts or deletes, of which at least one has an [`imitated_key`].
#[derive(Clone)]
pub(super) struct CheckedWrite {
    pub(super) ctx: Context,
    pub(super) modifies: Vec<Modify>,
}

impl WriteCommand for CheckedWrite {
    type Output = ();

    const KIND: &'static str = "raw_checked_write";

    fn context(&self) -> &Context {
        &self.ctx
    }

    fn keys(&self) -> Vec<&[u8]> {
        let mut keys = Vec::new();

        for modify in &self.modifies {
            let stored_key = modify.key().as_encoded();

            keys.push(stored_key);
            keys.extend(imitated_in_v1(modify.cf(), stored_key));
        }
        keys
    }

    fn write_bytes(&self) -> usize {
        self.modifies.iter().map(Modify::size).sum()
    }

    fn process_write<S: Snapshot>(
        self,
        snapshot: S,
        _ctx: &mut WriteContext<'_>,
    ) -> Result<WriteResult<()>> {
        let mut txn_entries = TxnEntries::of(&snapshot);
        for modify in &self.modifies {
            check(&mut txn_entries, modify)?;
        }

        Ok(WriteResult {
            modifies: self.modifies,
            ..WriteResult::unchanged(())
        })
    }
}
