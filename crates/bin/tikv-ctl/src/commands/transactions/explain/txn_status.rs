//! The status of a transaction, determined by its primary key or, for async commit, by all its
//! keys.

use std::fmt;

use kvproto::kvrpcpb::{LockInfo, MvccInfo, Op};
use serde::Serialize;
use txn_types::TimeStamp;

use crate::commands::transactions::lock_view::{LockView, millis};
use crate::text::escape::escape;
use crate::text::timestamp;

/// The lock and MVCC records of a transaction's primary key.
#[derive(Clone, Debug, Default)]
pub(crate) struct Primary {
    pub(crate) lock: Option<LockInfo>,
    pub(crate) info: MvccInfo,
    /// The state of the keys that [`undecided`] returns. Empty if they are too many to fetch.
    pub(crate) secondaries: Vec<Secondary>,
}

/// The lock and MVCC records of a secondary key of an async commit transaction.
#[derive(Clone, Debug, Default)]
pub(crate) struct Secondary {
    pub(crate) key: Vec<u8>,
    pub(crate) lock: Option<LockInfo>,
    pub(crate) info: MvccInfo,
}

/// The status of a transaction that holds a lock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "state", rename_all = "kebab-case")]
pub(super) enum TxnStatus {
    /// Its primary has a commit record.
    #[serde(rename_all = "kebab-case")]
    Committed { commit_ts: u64 },
    /// An async commit transaction with all its keys locked, which makes it committed.
    #[serde(rename_all = "kebab-case")]
    AllLocked { commit_ts: u64 },
    /// Its primary has a rollback record.
    RolledBack,
    /// Its primary is locked, and this much of its TTL is left.
    #[serde(rename_all = "kebab-case")]
    Alive { ttl_left_ms: u64 },
    /// Its primary lock has expired. For async commit, the secondaries were not checked.
    #[serde(rename_all = "kebab-case")]
    Expired { async_commit: bool },
    /// An expired async commit transaction that has not locked this key.
    #[serde(rename_all = "kebab-case")]
    Incomplete { missing: String },
    /// Its primary names another key as the primary.
    #[serde(rename_all = "kebab-case")]
    OtherPrimary { primary: String },
    /// Neither lock nor record: the primary is not locked yet, or GC has removed its records.
    Unknown,
}

/// Returns the per-transaction locks that make up `lock`.
pub(crate) fn holders(lock: &LockInfo) -> &[LockInfo] {
    match lock.get_shared_lock_infos() {
        [] => std::slice::from_ref(lock),
        members => members,
    }
}

/// Returns the lock in `found` that belongs to the transaction with `start_ts`.
fn own(found: Option<&LockInfo>, start_ts: u64) -> Option<&LockInfo> {
    let mut holders = found.map(holders).unwrap_or_default().iter();
    holders.find(|lock| lock.get_lock_version() == start_ts)
}

/// Returns the secondaries that determine the status of `holder`'s transaction when its primary
/// lock does not.
pub(crate) fn undecided<'a>(
    holder: &LockInfo,
    primary_lock: Option<&'a LockInfo>,
    now: TimeStamp,
) -> &'a [Vec<u8>] {
    match own(primary_lock, holder.get_lock_version()) {
        Some(own) if own.get_use_async_commit() && LockView::new(own, now).expired => {
            own.get_secondaries()
        }
        _ => &[],
    }
}

/// Returns the status of the transaction with `start_ts` according to a key's write records.
fn ended(info: &MvccInfo, start_ts: u64) -> Option<TxnStatus> {
    info.get_writes().iter().find_map(|write| {
        if write.get_start_ts() == start_ts {
            return Some(match write.get_field_type() {
                Op::Rollback => TxnStatus::RolledBack,
                _ => TxnStatus::Committed {
                    commit_ts: write.get_commit_ts(),
                },
            });
        }
        // An overlapped rollback is a flag on another transaction's record with
        // `commit_ts == start_ts`.
        let overlapped = write.get_commit_ts() == start_ts && write.get_has_overlapped_rollback();
        overlapped.then_some(TxnStatus::RolledBack)
    })
}

impl TxnStatus {
    /// Derives the status of `lock`'s transaction from its primary.
    pub(super) fn of(lock: &LockInfo, primary: &Primary, now: TimeStamp) -> TxnStatus {
        let start_ts = lock.get_lock_version();
        let Some(own) = own(primary.lock.as_ref(), start_ts) else {
            return ended(&primary.info, start_ts).unwrap_or(TxnStatus::Unknown);
        };
        if own.get_primary_lock() != lock.get_primary_lock() {
            return TxnStatus::OtherPrimary {
                primary: escape(own.get_primary_lock()),
            };
        }
        let view = LockView::new(own, now);
        if !view.expired {
            return TxnStatus::Alive {
                ttl_left_ms: view.ttl_left_ms,
            };
        }
        let seen = primary.secondaries.len() == own.get_secondaries().len();
        if view.async_commit && seen {
            return TxnStatus::of_all(own, &primary.secondaries);
        }
        TxnStatus::Expired {
            async_commit: view.async_commit,
        }
    }

    /// Derives the status of an async commit transaction from its primary lock and all secondaries.
    fn of_all(primary: &LockInfo, secondaries: &[Secondary]) -> TxnStatus {
        let start_ts = primary.get_lock_version();
        let mut commit_ts = primary.get_min_commit_ts();
        for secondary in secondaries {
            match own(secondary.lock.as_ref(), start_ts) {
                Some(lock) if lock.get_use_async_commit() => {
                    commit_ts = commit_ts.max(lock.get_min_commit_ts());
                }
                _ => {
                    let committed = ended(&secondary.info, start_ts)
                        .filter(|status| matches!(status, TxnStatus::Committed { .. }));
                    return committed.unwrap_or_else(|| TxnStatus::Incomplete {
                        missing: escape(&secondary.key),
                    });
                }
            }
        }
        TxnStatus::AllLocked { commit_ts }
    }

    /// Returns whether the transaction's locks will be committed, or `None` if that is still open.
    pub(super) fn commits(&self) -> Option<bool> {
        match self {
            TxnStatus::Committed { .. } | TxnStatus::AllLocked { .. } => Some(true),
            TxnStatus::RolledBack
            | TxnStatus::Incomplete { .. }
            | TxnStatus::Expired {
                async_commit: false,
            } => Some(false),
            TxnStatus::Alive { .. }
            | TxnStatus::Expired { async_commit: true }
            | TxnStatus::OtherPrimary { .. }
            | TxnStatus::Unknown => None,
        }
    }
}

impl fmt::Display for TxnStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            TxnStatus::Committed { commit_ts } => {
                write!(f, "committed at {}", timestamp::show(*commit_ts))
            }
            TxnStatus::AllLocked { commit_ts } => write!(
                f,
                "committed at {}, because all of its keys are locked",
                timestamp::show(*commit_ts)
            ),
            TxnStatus::RolledBack => write!(f, "rolled back"),
            TxnStatus::Alive { ttl_left_ms } => write!(
                f,
                "alive, its primary is locked for another {}",
                millis(*ttl_left_ms)
            ),
            TxnStatus::Expired { async_commit: true } => {
                write!(f, "TTL expired; committed if all of its keys are locked")
            }
            TxnStatus::Expired {
                async_commit: false,
            } => write!(f, "not committed, and its TTL has expired"),
            TxnStatus::Incomplete { missing } => write!(
                f,
                "not committed, and its TTL has expired: \"{missing}\" is not locked"
            ),
            TxnStatus::OtherPrimary { primary } => write!(f, "its primary is now \"{primary}\""),
            TxnStatus::Unknown => write!(f, "unknown, its primary has neither lock nor record"),
        }
    }
}
