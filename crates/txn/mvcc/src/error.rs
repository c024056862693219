//! Errors of MVCC reads and writes, with one variant for each reaction of a caller or client.
//!
//! The text of a variant reaches clients (`abort` and `retryable` of a key error are built from
//! it), so it includes timestamps and keys but never values.

use engine_traits::Cf;
use kvproto_core::kvrpcpb;
use txn_types::{Assertion, TimeStamp};

/// Result of this crate.
pub type Result<T> = std::result::Result<T, Error>;

/// Why a write conflicts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteConflictReason {
    /// An optimistic prewrite met a newer commit.
    Optimistic,
    /// A pessimistic lock met a newer commit; the statement is to be retried.
    PessimisticRetry,
    /// Another client rolled the transaction back.
    SelfRolledBack,
    /// A read-committed read with timestamp check met something newer.
    RcCheckTs,
    /// A deferred uniqueness check met a newer commit.
    LazyUniquenessCheck,
}

impl From<WriteConflictReason> for kvrpcpb::WriteConflict_Reason {
    fn from(reason: WriteConflictReason) -> Self {
        match reason {
            WriteConflictReason::Optimistic => Self::Optimistic,
            WriteConflictReason::PessimisticRetry => Self::PessimisticRetry,
            WriteConflictReason::SelfRolledBack => Self::SelfRolledBack,
            WriteConflictReason::RcCheckTs => Self::RcCheckTs,
            WriteConflictReason::LazyUniquenessCheck => Self::LazyUniquenessCheck,
        }
    }
}

/// How a prewrite found out that its pessimistic lock is gone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PessimisticLockLoss {
    /// Another transaction holds the key.
    LockTsMismatch,
    /// The lock is not the one that the statement acquired.
    LockForUpdateTsMismatch,
    /// There is no lock and it cannot be restored.
    LockMissingAmendFail,
    /// A key that was never locked was written meanwhile.
    NonLockKeyConflict,
}

/// A failed read or change. Keys are raw user keys unless a field says otherwise.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    /// A lock of another transaction blocks the request.
    #[error("key is locked (will clean up), lock version: {}", .0.get_lock_version())]
    KeyIsLocked(Box<kvrpcpb::LockInfo>),
    /// A newer version, or the transaction's own rollback record, conflicts with the request.
    #[error(
        "write conflict, start_ts: {start_ts}, conflict_start_ts: {conflict_start_ts}, \
         conflict_commit_ts: {conflict_commit_ts}, key: {}, primary: {}, reason: {reason:?}",
        hex(key),
        hex(primary)
    )]
    WriteConflict {
        /// The transaction that fails.
        start_ts: TimeStamp,
        /// The transaction that it conflicts with; zero when not known.
        conflict_start_ts: TimeStamp,
        /// The commit timestamp of that transaction; zero if it holds a lock.
        conflict_commit_ts: TimeStamp,
        /// The key. A read that met a newer version reports the encoded, versioned key.
        key: Vec<u8>,
        /// Primary key of the transaction that fails; empty when not known.
        primary: Vec<u8>,
        /// The kind of conflict.
        reason: WriteConflictReason,
    },
    /// A key that must not exist does.
    #[error("key {} already exists", hex(key))]
    AlreadyExist {
        /// The key.
        key: Vec<u8>,
    },
    /// A commit found neither the lock nor a commit record.
    #[error("txn lock not found {start_ts}-{commit_ts} key:{}", hex(key))]
    TxnLockNotFound {
        /// The transaction.
        start_ts: TimeStamp,
        /// The requested commit timestamp.
        commit_ts: TimeStamp,
        /// The key.
        key: Vec<u8>,
        /// The MVCC state of the key, if it was collected for debugging.
        mvcc_info: Option<Box<kvrpcpb::MvccInfo>>,
    },
    /// There is no trace of the transaction on its primary key.
    #[error("txn not found {start_ts} key: {}", hex(key))]
    TxnNotFound {
        /// The transaction.
        start_ts: TimeStamp,
        /// Its primary key.
        key: Vec<u8>,
    },
    /// The commit timestamp is below the lock's `min_commit_ts`, which a reader has pushed.
    #[error(
        "try to commit key {} with commit_ts {commit_ts} but min_commit_ts is {min_commit_ts}",
        hex(key)
    )]
    CommitTsExpired {
        /// The transaction.
        start_ts: TimeStamp,
        /// The requested commit timestamp.
        commit_ts: TimeStamp,
        /// The key.
        key: Vec<u8>,
        /// The lock's minimum commit timestamp.
        min_commit_ts: TimeStamp,
        /// The MVCC state of the key, if it was collected for debugging.
        mvcc_info: Option<Box<kvrpcpb::MvccInfo>>,
    },
    /// The earliest possible commit is later than the transaction allows.
    #[error(
        "min_commit_ts {min_commit_ts} is larger than max_commit_ts {max_commit_ts}, start_ts: \
         {start_ts}"
    )]
    CommitTsTooLarge {
        /// The transaction.
        start_ts: TimeStamp,
        /// The minimum commit timestamp.
        min_commit_ts: TimeStamp,
        /// The transaction's upper bound on the commit timestamp.
        max_commit_ts: TimeStamp,
    },
    /// The client's assertion about the existence of a key is false.
    #[error(
        "assertion on data failed, start_ts: {start_ts}, key: {}, assertion: {assertion:?}, \
         existing_start_ts: {existing_start_ts}, existing_commit_ts: {existing_commit_ts}",
        hex(key)
    )]
    AssertionFailed {
        /// The transaction.
        start_ts: TimeStamp,
        /// The key.
        key: Vec<u8>,
        /// The client's assertion.
        assertion: Assertion,
        /// The start timestamp of the latest data version; zero if there is none.
        existing_start_ts: TimeStamp,
        /// The commit timestamp of that version; zero if there is none.
        existing_commit_ts: TimeStamp,
    },
    /// The key is not the primary of the transaction that holds it.
    #[error("primary mismatch, lock version: {}", .0.get_lock_version())]
    PrimaryMismatch(Box<kvrpcpb::LockInfo>),
    /// An optimistic request met the pessimistic lock of its transaction, or the other way round.
    #[error(
        "lock type not match, start_ts: {start_ts}, key: {}, pessimistic: {pessimistic}",
        hex(key)
    )]
    LockTypeNotMatch {
        /// The transaction.
        start_ts: TimeStamp,
        /// The key.
        key: Vec<u8>,
        /// Whether the lock that was met is pessimistic.
        pessimistic: bool,
    },
    /// The pessimistic lock that a prewrite relies on is gone.
    #[error(
        "pessimistic lock not found, start_ts: {start_ts}, key: {}, reason: {reason:?}",
        hex(key)
    )]
    PessimisticLockNotFound {
        /// The transaction.
        start_ts: TimeStamp,
        /// The key.
        key: Vec<u8>,
        /// How the loss was detected.
        reason: PessimisticLockLoss,
    },
    /// A lock request found that its transaction was rolled back.
    #[error(
        "pessimistic lock already rollbacked, start_ts: {start_ts}, key: {}",
        hex(key)
    )]
    PessimisticLockRolledBack {
        /// The transaction.
        start_ts: TimeStamp,
        /// The key.
        key: Vec<u8>,
    },
    /// A request sets `lock_only_if_exists` without `return_values`, so its client could not learn
    /// whether the key was locked.
    #[error(
        "lock_only_if_exists of the request is true, but return_values is false, start_ts: {start_ts}, key: {}",
        hex(key)
    )]
    LockIfExistsFailed {
        /// The transaction.
        start_ts: TimeStamp,
        /// The key.
        key: Vec<u8>,
    },
    /// Waiting for the lock would close a cycle of waiting transactions.
    #[error(
        "deadlock occurs between txn: {start_ts} and {lock_ts}, key: {}",
        hex(lock_key)
    )]
    Deadlock {
        /// The transaction.
        start_ts: TimeStamp,
        /// The one that it would have waited for.
        lock_ts: TimeStamp,
        /// The key that it wanted.
        lock_key: Vec<u8>,
        /// The hash of a key that it holds and another transaction of the cycle waits for.
        deadlock_key_hash: u64,
        /// The waits of the cycle, with the rejected one last.
        wait_chain: Vec<kvproto_core::deadlock::WaitForEntry>,
    },
    /// A rollback found the transaction committed.
    #[error(
        "txn already committed, start_ts: {start_ts}, commit_ts: {commit_ts}, key: {}",
        hex(key)
    )]
    Committed {
        /// The transaction.
        start_ts: TimeStamp,
        /// Its commit timestamp.
        commit_ts: TimeStamp,
        /// The key.
        key: Vec<u8>,
    },
    /// A commit timestamp that is not above the start timestamp.
    #[error("invalid transaction tso with start_ts: {start_ts}, commit_ts: {commit_ts}")]
    InvalidTxnTso {
        /// The transaction.
        start_ts: TimeStamp,
        /// The requested commit timestamp.
        commit_ts: TimeStamp,
    },
    /// A request whose own parts contradict each other or the state of the transaction.
    #[error("invalid request: {0}")]
    InvalidRequest(String),
    /// A write record refers to a value that is missing from the default column family: the data is
    /// corrupt.
    #[error(
        "default not found: key: {}, maybe read truncated/dropped table data?",
        hex(key)
    )]
    DefaultNotFound {
        /// The encoded key with the start timestamp.
        key: Vec<u8>,
    },
    /// A stored key, lock or write record cannot be decoded: the data is corrupt.
    #[error("corrupted entry in cf {cf}, key: {}: {source}", hex(key))]
    Corruption {
        /// The column family of the entry.
        cf: Cf,
        /// The encoded key as stored.
        key: Vec<u8>,
        /// The decoding error.
        source: txn_types::Error,
    },
    /// A key given by the caller is not a valid encoded key.
    #[error("invalid key: {0}")]
    InvalidKey(txn_types::Error),
    /// The state contradicts the protocol, so that going on would destroy a committed transaction.
    #[error("inconsistent state of txn {start_ts} on key {}: {detail}", hex(key))]
    Inconsistent {
        /// The transaction.
        start_ts: TimeStamp,
        /// The key.
        key: Vec<u8>,
        /// A description of the contradiction.
        detail: &'static str,
    },
    /// The snapshot could not be taken or read.
    #[error(transparent)]
    Kv(#[from] kv::Error),
}

impl From<engine_traits::Error> for Error {
    fn from(error: engine_traits::Error) -> Self {
        Self::Kv(kv::Error::Engine(error))
    }
}

impl Error {
    /// Returns the error for a corrupt entry at `key` of `cf`.
    pub(crate) fn corruption(cf: Cf, key: &[u8], source: txn_types::Error) -> Self {
        Self::Corruption {
            cf,
            key: key.to_vec(),
            source,
        }
    }

    /// Returns whether the engine has stopped an iterator that passed too many tombstones.
    pub(crate) fn has_skipped_too_many(&self) -> bool {
        matches!(
            self,
            Self::Kv(kv::Error::Engine(engine_traits::Error::TooManySkipped))
        )
    }

    /// Returns whether this is `KeyIsLocked`, which a scan reports for one key before it continues.
    #[must_use]
    pub fn is_key_locked(&self) -> bool {
        matches!(self, Self::KeyIsLocked(_))
    }

    /// Returns whether a memory-only read failed because it needs disk I/O.
    #[must_use]
    pub fn is_not_in_memory(&self) -> bool {
        matches!(
            self,
            Self::Kv(kv::Error::Engine(engine_traits::Error::NotCached))
        )
    }
}

/// Upper-case hexadecimal, the form in which keys appear in messages.
fn hex(bytes: &[u8]) -> String {
    use std::fmt::Write;
    bytes
        .iter()
        .fold(String::with_capacity(bytes.len() * 2), |mut out, byte| {
            // Writing to a string cannot fail.
            let _ = write!(out, "{byte:02X}");
            out
        })
}
