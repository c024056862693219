//! The recommended next step for a lock, in one sentence for the on-call operator.

use super::txn_status::TxnStatus;
use crate::commands::transactions::lock_view::{LockView, millis};

/// Returns the advice for the lock of one transaction. `tool` is the command line that runs this
/// program on the same cluster.
pub(super) fn on_lock(key: &str, lock: &LockView, status: &TxnStatus, tool: &str) -> String {
    let key = logger::shell_operand(key);
    let pessimistic = lock.is_pessimistic();
    // Readers skip locks without a value, so only a writer resolves them.
    let (resolver, command) = if pessimistic || lock.kind == "lock" {
        (
            "the next writer of this key",
            format!("`{tool} shell` with begin --pessimistic, lock {key}, rollback"),
        )
    } else {
        (
            "the next reader of this key",
            format!("`{tool} txn get {key}`"),
        )
    };
    match status {
        TxnStatus::Committed { .. } | TxnStatus::AllLocked { .. } if pessimistic => format!(
            "nothing is lost: the transaction is committed without this key, {resolver} removes the lock, {command} does it now"
        ),
        TxnStatus::Committed { commit_ts } => format!(
            "nothing is lost: the transaction is committed at {commit_ts}, {resolver} commits this key too, {command} does it now"
        ),
        TxnStatus::AllLocked { commit_ts } => format!(
            "nothing is lost: the transaction is committed at {commit_ts}, {resolver} commits this key, {command} does it now"
        ),
        TxnStatus::RolledBack => format!(
            "nothing is lost: the transaction was rolled back, {resolver} removes the lock, {command} does it now"
        ),
        TxnStatus::Alive { ttl_left_ms } => format!(
            "wait, or stop the client whose transaction started at {}: without a heartbeat the lock is valid for \
             another {}, `{tool} abort-txn {0}` ends it now",
            lock.start_ts,
            millis(*ttl_left_ms)
        ),
        TxnStatus::Expired {
            async_commit: false,
        } => format!(
            "nothing is lost: the transaction's client is gone, {resolver} rolls it back, {command} does it now"
        ),
        TxnStatus::Expired { async_commit: true } => format!(
            "nothing is lost: the transaction's client is gone, {resolver} checks all its keys and resolves this one, {command} does it now"
        ),
        TxnStatus::Incomplete { .. } => format!(
            "nothing is lost: the transaction's client is gone, {resolver} rolls it back, {command} does it now"
        ),
        TxnStatus::OtherPrimary { primary } => format!(
            "look at \"{primary}\", which is now the primary of the transaction: this lock is stale"
        ),
        TxnStatus::Unknown if lock.expired => format!(
            "nothing is lost: the transaction's client is gone and never locked the primary, {resolver} rolls it back, {command} does it now"
        ),
        TxnStatus::Unknown => format!(
            "wait: the primary has neither lock nor record, and the lock is valid for another {}",
            millis(lock.ttl_left_ms)
        ),
    }
}

/// Returns the advice for a shared lock, given each holder's lock and transaction status.
pub(super) fn on_shared_lock<'a>(
    mut holders: impl Iterator<Item = (&'a LockView, &'a TxnStatus)>,
) -> String {
    let is_alive = |(lock, status): (&LockView, &TxnStatus)| match status {
        TxnStatus::Alive { .. } => true,
        TxnStatus::Unknown => !lock.expired,
        _ => false,
    };
    if holders.any(is_alive) {
        "wait, or stop the clients of the live transactions: the lock blocks writers, but not readers, until all of its \
         transactions have ended"
            .to_owned()
    } else {
        "nothing is lost: none of its transactions is alive, and the next writer removes their locks".to_owned()
    }
}
