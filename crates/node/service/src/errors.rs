//! Maps `storage::Error` to kvproto errors. This is the only place where errors become protobuf.
//!
//! Clients act on these messages, some by matching their text, so each mapping is part of the
//! protocol. `testdata/errors.txt` lists every variant, and `docs/reference/errors.md` gives, for
//! every request, the field that carries the error and the clients that read it. A key error sets
//! one field, except where old clients read a second one. A response never has both a region error
//! and a key error.

use std::time::Duration;

use kvproto::errorpb;
use kvproto::kvrpcpb::{self, KeyError, MvccInfo};
use storage::Error;

use crate::message::Failure;

/// The suggested backoff when there is no estimate: requests in flight finish in about this time.
const BUSY_BACKOFF_MS: u64 = 100;

/// Converts to milliseconds, at least 1, because 0 means no hint.
fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX).max(1)
}

/// Converts the `error` of a request for `region_id` into a region error or a key error.
pub fn failure(error: &Error, region_id: u64) -> Failure {
    match region_error(error, region_id) {
        Some(region_error) => Failure::Region(Box::new(region_error)),
        None => Failure::Key {
            error: Box::new(key_error(error)),
            text: error.to_string(),
        },
    }
}

/// Returns the failure of a request that the client must not repeat.
pub(crate) fn aborted(text: String) -> Failure {
    Failure::Key {
        error: Box::new(abort(text.clone())),
        text,
    }
}

/// Returns the failure of a request that the client should repeat after a backoff.
pub(crate) fn busy(reason: String) -> Failure {
    let mut region_error = errorpb::Error::default();
    region_error.set_message(reason.clone());

    let busy = region_error.mut_server_is_busy();
    busy.set_reason(reason);
    busy.set_backoff_ms(BUSY_BACKOFF_MS);
    Failure::Region(Box::new(region_error))
}

/// Converts `error` into the error of a single pair, which has no field for region errors.
pub(crate) fn pair_error(error: &Error, region_id: u64) -> KeyError {
    match region_error(error, region_id) {
        Some(region_error) => abort(region_error.get_message().to_owned()),
        None => key_error(error),
    }
}

/// Returns the region error for `error`, if it is one: the client should retry elsewhere, retry
/// later, or send less.
fn region_error(error: &Error, region_id: u64) -> Option<errorpb::Error> {
    let mut region_error = errorpb::Error::default();
    match error {
        Error::Kv(kv::Error::Region(region_error) | kv::Error::NotInEffect(region_error))
        | Error::Mvcc(mvcc::Error::Kv(kv::Error::Region(region_error))) => {
            return Some((**region_error).clone());
        }
        Error::SchedTooBusy => {
            let busy = region_error.mut_server_is_busy();
            busy.set_reason("scheduler is busy".to_owned());
            busy.set_backoff_ms(BUSY_BACKOFF_MS);
        }
        Error::ReadPoolBusy { estimated_wait } => {
            let busy = region_error.mut_server_is_busy();
            busy.set_reason("estimated wait of the read pool is too long".to_owned());
            // A client that chooses among replicas compares these.
            let millis = millis(*estimated_wait);
            busy.set_estimated_wait_ms(u32::try_from(millis).unwrap_or(u32::MAX));
            busy.set_backoff_ms(millis);
        }
        Error::FlowControl { reason, backoff } => {
            let busy = region_error.mut_server_is_busy();
            busy.set_reason(format!("scheduler is busy: {reason}"));
            busy.set_backoff_ms(millis(*backoff));
        }
        Error::MemoryQuotaExceeded { .. } => {
            let busy = region_error.mut_server_is_busy();
            busy.set_reason("memory quota exceeded".to_owned());
            busy.set_backoff_ms(BUSY_BACKOFF_MS);
        }
        // Clients match the message of the first and the reason of the second.
        Error::Closed | Error::Kv(kv::Error::Closed) => {
            region_error.set_message("TiKV is Closing".to_owned());
        }
        Error::DeadlineExceeded | Error::Kv(kv::Error::DeadlineExceeded) => {
            region_error.set_message("Deadline is exceeded".to_owned());
            region_error
                .mut_server_is_busy()
                .set_reason("deadline is exceeded".to_owned());
        }
        Error::InvalidMaxTsUpdate(_) => {}
        Error::MaxTimestampNotSynced { .. } => {
            region_error.mut_max_timestamp_not_synced();
        }
        Error::ValueTooLarge { size, limit } | Error::WriteTooLarge { size, limit } => {
            region_error.set_message(format!(
                "raft entry is too large, region {region_id}, entry size {size}, limit {limit}; \
                 the limit is storage.max-write-size"
            ));
            let too_large = region_error.mut_raft_entry_too_large();
            too_large.set_region_id(region_id);
            too_large.set_entry_size(*size as u64);
        }
        Error::ReadTooLarge { .. } => return Some(non_retryable(error.to_string(), region_id)),
        _ => return None,
    }
    if region_error.get_message().is_empty() {
        region_error.set_message(error.to_string());
    }
    Some(region_error)
}

/// Builds the region error for a non-retryable failure. It is always `raft_entry_too_large`, the
/// only region error that all clients return to their callers at once; they retry the others until
/// the deadline. Callers see the message.
pub(crate) fn non_retryable(message: String, region_id: u64) -> errorpb::Error {
    let mut region_error = errorpb::Error::default();
    region_error.set_message(message);
    region_error
        .mut_raft_entry_too_large()
        .set_region_id(region_id);
    region_error
}

fn key_error(error: &Error) -> KeyError {
    match error {
        Error::Mvcc(error) => mvcc_error(error),
        // TiKV returns these in `Debug` format; the others are human-readable.
        Error::KeyTooLarge { .. } => abort(format!("{error:?}")),
        error => abort(error.to_string()),
    }
}

fn mvcc_error(error: &mvcc::Error) -> KeyError {
    let mut key_error = KeyError::default();
    match error {
        mvcc::Error::KeyIsLocked(lock) => key_error.set_locked((**lock).clone()),
        mvcc::Error::WriteConflict {
            start_ts,
            conflict_start_ts,
            conflict_commit_ts,
            key,
            primary,
            reason,
        } => {
            let conflict = key_error.mut_conflict();
            conflict.set_start_ts(start_ts.into_inner());
            conflict.set_conflict_ts(conflict_start_ts.into_inner());
            conflict.set_conflict_commit_ts(conflict_commit_ts.into_inner());
            conflict.set_key(key.clone());
            conflict.set_primary(primary.clone());
            conflict.set_reason((*reason).into());
            key_error.set_retryable(format!("{error:?}"));
        }
        mvcc::Error::AlreadyExist { key } => {
            key_error.mut_already_exist().set_key(key.clone());
        }
        mvcc::Error::TxnLockNotFound {
            start_ts,
            commit_ts,
            key,
            mvcc_info,
        } => {
            key_error.mut_txn_lock_not_found().set_key(key.clone());
            // The key's MVCC records can be large and have their own field.
            let without_info = mvcc::Error::TxnLockNotFound {
                start_ts: *start_ts,
                commit_ts: *commit_ts,
                key: key.clone(),
                mvcc_info: None,
            };
            key_error.set_retryable(format!("{without_info:?}"));
            set_debug_info(&mut key_error, key, mvcc_info.as_deref());
        }
        mvcc::Error::TxnNotFound { start_ts, key } => {
            let not_found = key_error.mut_txn_not_found();
            not_found.set_start_ts(start_ts.into_inner());
            not_found.set_primary_key(key.clone());
        }
        mvcc::Error::CommitTsExpired {
            start_ts,
            commit_ts,
            key,
            min_commit_ts,
            mvcc_info,
        } => {
            let expired = key_error.mut_commit_ts_expired();
            expired.set_start_ts(start_ts.into_inner());
            expired.set_attempted_commit_ts(commit_ts.into_inner());
            expired.set_key(key.clone());
            expired.set_min_commit_ts(min_commit_ts.into_inner());
            set_debug_info(&mut key_error, key, mvcc_info.as_deref());
        }
        mvcc::Error::CommitTsTooLarge { min_commit_ts, .. } => {
            key_error
                .mut_commit_ts_too_large()
                .set_commit_ts(min_commit_ts.into_inner());
        }
        mvcc::Error::AssertionFailed {
            start_ts,
            key,
            assertion,
            existing_start_ts,
            existing_commit_ts,
        } => {
            let failed = key_error.mut_assertion_failed();
            failed.set_start_ts(start_ts.into_inner());
            failed.set_key(key.clone());
            failed.set_assertion((*assertion).into());
            failed.set_existing_start_ts(existing_start_ts.into_inner());
            failed.set_existing_commit_ts(existing_commit_ts.into_inner());
        }
        mvcc::Error::PrimaryMismatch(lock) => {
            key_error
                .mut_primary_mismatch()
                .set_lock_info((**lock).clone());
        }
        mvcc::Error::Deadlock {
            lock_ts,
            lock_key,
            deadlock_key_hash,
            wait_chain,
            ..
        } => {
            let deadlock = key_error.mut_deadlock();
            deadlock.set_lock_ts(lock_ts.into_inner());
            deadlock.set_lock_key(lock_key.clone());
            deadlock.set_deadlock_key_hash(*deadlock_key_hash);
            deadlock.set_wait_chain(wait_chain.clone().into());
        }
        mvcc::Error::LockTypeNotMatch { .. }
        | mvcc::Error::PessimisticLockRolledBack { .. }
        | mvcc::Error::LockIfExistsFailed { .. }
        | mvcc::Error::PessimisticLockNotFound { .. }
        | mvcc::Error::Committed { .. }
        | mvcc::Error::InvalidTxnTso { .. }
        | mvcc::Error::InvalidRequest(_)
        | mvcc::Error::DefaultNotFound { .. }
        | mvcc::Error::Corruption { .. }
        | mvcc::Error::InvalidKey(_)
        | mvcc::Error::Inconsistent { .. }
        | mvcc::Error::Kv(_) => return abort(format!("{error:?}")),
    }
    key_error
}

fn abort(text: String) -> KeyError {
    let mut key_error = KeyError::default();
    key_error.set_abort(text);
    key_error
}

fn set_debug_info(key_error: &mut KeyError, key: &[u8], info: Option<&MvccInfo>) {
    let Some(info) = info else { return };
    let mut entry = kvrpcpb::MvccDebugInfo::default();
    entry.set_key(key.to_vec());
    entry.set_mvcc(info.clone());
    key_error.mut_debug_info().mut_mvcc_info().push(entry);
}

#[cfg(test)]
mod page;
#[cfg(test)]
mod tests;
