//! The transaction commands, one file each, from the request to its modifications.
//!
//! A request is checked twice: on conversion for conditions that need no configuration, and in
//! `validate` for those that do. Processing relies on both.
//! Must never: share state between commands, or process a command outside `process_write`.

mod acquire_pessimistic_lock;
mod batch_rollback;
mod check_secondary_locks;
mod check_txn_status;
mod cleanup;
mod commit;
mod flashback;
mod flashback_steps;
mod flush;
mod pessimistic_rollback;
mod prewrite;
mod prewrite_request;
mod resolve_lock;
mod resolve_lock_batch;
mod resolve_lock_lite;
mod txn_heart_beat;
mod txn_keys;

pub use acquire_pessimistic_lock::{AcquirePessimisticLock, PessimisticLocked};
pub(super) use acquire_pessimistic_lock::{Granted, KIND as ACQUIRE_KIND, LockDecision};
pub use batch_rollback::BatchRollback;
pub use check_secondary_locks::{CheckSecondaryLocks, SecondaryLocksStatus};
pub use check_txn_status::CheckTxnStatus;
pub use cleanup::{Cleanup, CleanupResult};
pub use commit::Commit;
pub use flashback::{Flashback, PrepareFlashback};
pub use flush::Flush;
pub use pessimistic_rollback::PessimisticRollback;
pub use prewrite::{Prewrite, PrewriteResult};
pub use resolve_lock::ResolveLock;
use resolve_lock_lite::ResolveLockLite;
pub use txn_heart_beat::TxnHeartBeat;

pub use super::actions::acquire_pessimistic_lock::KeyLocked;
pub use super::actions::check_txn_status::TxnStatus;

use std::collections::HashSet;

use kvproto_core::kvrpcpb;
use txn_types::Key;

use crate::{Error, Result};

/// Encodes and deduplicates the keys of a request. A command reads the state before its own
/// changes, and would treat the second occurrence of a key as a key without its lock.
fn encode_keys(raw: impl IntoIterator<Item = Vec<u8>>) -> Vec<Key> {
    let mut keys: Vec<Key> = raw.into_iter().map(|key| Key::from_raw(&key)).collect();
    // Clients send sorted keys, which need no set.
    if !keys.is_sorted_by(|a, b| a < b) {
        let mut named = HashSet::with_capacity(keys.len());
        keys.retain(|key| named.insert(key.clone()));
    }
    keys
}

/// Rejects file-based transactions, which this server does not support. Treating one as an ordinary
/// transaction would give wrong results.
fn reject_txn_file(is_txn_file: bool) -> Result<()> {
    if is_txn_file {
        return Err(Error::Unsupported(
            "file-based transactions (is_txn_file)".to_owned(),
        ));
    }
    Ok(())
}

/// Returns the request context, or the default if the request has none.
fn take_context(ctx: Option<kvrpcpb::Context>) -> kvrpcpb::Context {
    ctx.unwrap_or_default()
}
