//! Finds the status of a transaction and resolves its locks, as a client that meets them does.

use kvproto::kvrpcpb::{Action, LockInfo, Op};
use test_tools::requests;

use crate::combined::client::Client;
use crate::combined::layout::memcomparable;
use crate::combined::pd::LOGICAL_BITS;
use crate::combined::rpc::Request;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TxnStatus {
    Committed(u64),
    RolledBack,
}

/// Sends a request to the region of a transactional key.
pub(super) async fn call<R: Request>(client: &Client, key: &[u8], request: R) -> R::Response {
    client.call(&memcomparable(key), request).await
}

/// Removes a lock if its transaction has ended or expired.
pub(in crate::combined) async fn resolve(client: &Client, lock: &LockInfo) {
    let start_ts = lock.get_lock_version();
    let current_ts = client.timestamp().await;
    let age_ms = (current_ts >> LOGICAL_BITS).saturating_sub(start_ts >> LOGICAL_BITS);
    let is_expired = age_ms > lock.get_lock_ttl();
    let is_pessimistic = lock.get_lock_type() == Op::PessimisticLock;

    let mut check = requests::check_txn_status(lock.get_primary_lock(), start_ts, current_ts);
    check.set_rollback_if_not_exist(is_expired);
    check.set_resolving_pessimistic_lock(is_pessimistic);
    let response = call(client, lock.get_primary_lock(), check).await;
    if response.has_error() {
        return;
    }

    let primary = response.get_lock_info();
    let status = if response.commit_version != 0 {
        Some(TxnStatus::Committed(response.commit_version))
    } else if primary.use_async_commit && is_expired {
        let mut keys = primary.get_secondaries().to_vec();
        keys.push(lock.get_primary_lock().to_vec());
        async_commit_status(client, start_ts, &keys).await
    } else if response.lock_ttl == 0 && response.action != Action::MinCommitTSPushed {
        Some(TxnStatus::RolledBack)
    } else {
        None
    };

    match status {
        Some(_) if is_pessimistic => roll_back_pessimistic(client, start_ts, &lock.key).await,
        Some(status) => resolve_region(client, start_ts, status, &lock.key).await,
        None => {}
    }
}

/// Decides an async commit from its keys. The check rolls back each key that has no lock yet.
///
/// Returns `None` if a response has an error, or the transaction has fallen back to two phases.
pub(super) async fn async_commit_status(
    client: &Client,
    start_ts: u64,
    keys: &[Vec<u8>],
) -> Option<TxnStatus> {
    let mut commit_ts = 0;
    for key in keys {
        let check = requests::check_secondary_locks([key], start_ts);
        let response = call(client, key, check).await;

        match response.get_locks() {
            _ if response.has_error() => return None,
            [] if response.commit_ts != 0 => return Some(TxnStatus::Committed(response.commit_ts)),
            [] => return Some(TxnStatus::RolledBack),
            [lock, ..] if lock.use_async_commit => commit_ts = commit_ts.max(lock.min_commit_ts),
            _ => return None,
        }
    }
    Some(TxnStatus::Committed(commit_ts))
}

/// Commits or rolls back all locks that a transaction has in the region of `key`.
pub(super) async fn resolve_region(client: &Client, start_ts: u64, status: TxnStatus, key: &[u8]) {
    let commit_ts = match status {
        TxnStatus::Committed(commit_ts) => commit_ts,
        TxnStatus::RolledBack => 0,
    };
    call(client, key, requests::resolve_lock(start_ts, commit_ts)).await;
}

pub(super) async fn roll_back_pessimistic(client: &Client, start_ts: u64, key: &[u8]) {
    let request = requests::pessimistic_rollback([key], start_ts, u64::MAX);
    call(client, key, request).await;
}
