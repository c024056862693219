//! The building blocks of commands: each action applies one step of the transaction protocol to one
//! key.
//! Must never: read more than one key, or write anywhere but into the `MvccTxn` that it is given.

use kv::Snapshot;
use mvcc::{MvccTxn, PendingLock, Result, SnapshotReader, Statistics};
use txn_types::{Key, LockValue};

pub(crate) mod acquire_pessimistic_lock;
pub(crate) mod assertion;
pub(crate) mod check_txn_status;
pub(crate) mod commit;
pub(crate) mod commit_mode;
pub(crate) mod constraint;
pub(crate) mod prewrite;
pub(crate) mod rollback;

/// Returns the lock of `key` as this command sees it: its own pending changes take precedence over
/// the snapshot.
///
/// This matters when a command touches a key twice, as with several members of one shared lock.
pub(crate) fn current_lock<S: Snapshot>(
    txn: &MvccTxn,
    reader: &mut SnapshotReader<S>,
    key: &Key,
) -> Result<Option<LockValue>> {
    match txn.pending_lock(key)? {
        PendingLock::Untouched => reader.load_lock(key),
        PendingLock::Present(lock) => Ok(Some(lock)),
        PendingLock::Removed => Ok(None),
    }
}

/// Returns the `KeyIsLocked` error for `lock` on `key`.
pub(crate) fn key_is_locked(lock: impl Into<LockValue>, key: &Key) -> mvcc::Error {
    match key.to_raw() {
        Ok(raw) => mvcc::Error::KeyIsLocked(Box::new(lock.into().into_lock_info(raw))),
        Err(error) => mvcc::Error::InvalidKey(error),
    }
}

/// Maximum number of write records in an error: a hot key has millions.
const DEBUG_RECORDS: usize = 100;

/// Returns the lock and the newest write records of `key`, without long values, for the error of a
/// failed commit.
pub(crate) fn debug_info<S: Snapshot>(
    reader: &SnapshotReader<S>,
    key: &Key,
) -> Result<Box<kvproto_core::kvrpcpb::MvccInfo>> {
    let mut records = 0;
    let fits = |_: usize| {
        records += 1;
        records <= DEBUG_RECORDS
    };
    let info = mvcc::mvcc_records(reader.snapshot(), key, &mut Statistics::default(), fits)?;
    Ok(Box::new(info.into_proto()))
}

/// Decodes `key` into the raw user key.
pub(crate) fn raw_key(key: &Key) -> Result<Vec<u8>> {
    key.to_raw().map_err(mvcc::Error::InvalidKey)
}
