//! The errors of the client, by what the caller can do about them.

use txn_types::TimeStamp;

use crate::Rejection;

/// The result of a call to the cluster.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// A failed call.
///
/// A commit that fails with any error but [`Undetermined`](Error::Undetermined) has not taken
/// effect, and never will.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The configuration or an argument is invalid. Nothing was sent to a store.
    #[error("{0}")]
    Invalid(String),

    /// Another transaction has written or locked a key of this one. Run the transaction again.
    #[error("write conflict on the key \"{}\"", key.escape_ascii())]
    #[non_exhaustive]
    Conflict {
        /// The key.
        key: Vec<u8>,
    },

    /// Transactions waited for each other's locks, and this one gave way. Run it again.
    #[error("deadlock while waiting for the lock on the key \"{}\"", key.escape_ascii())]
    #[non_exhaustive]
    Deadlock {
        /// The key whose lock this transaction waited for.
        key: Vec<u8>,
    },

    /// The transaction has lost a lock: its heartbeats did not arrive and another client rolled it
    /// back, or the store that kept the lock in memory failed. Run the transaction again.
    #[error("the transaction has lost a lock and is rolled back")]
    LockLost,

    /// [`Transaction::insert`](crate::Transaction::insert) has found a value.
    #[error("the key \"{}\" already exists", key.escape_ascii())]
    #[non_exhaustive]
    AlreadyExists {
        /// The key.
        key: Vec<u8>,
    },

    /// A live transaction has held the lock on a key for the whole timeout.
    #[error("the key \"{}\" is locked by the transaction {holder}", key.escape_ascii())]
    #[non_exhaustive]
    Locked {
        /// The key.
        key: Vec<u8>,
        /// The start timestamp of the transaction that holds the lock.
        holder: TimeStamp,
    },

    /// The cluster has not served the call within the timeout. The text is the last failure.
    #[error("the cluster is unavailable: {0}")]
    Unavailable(String),

    /// The cluster has rejected the call, and would reject it again.
    #[error("{0}")]
    Rejected(Rejection),

    /// A write may or may not have taken effect. A transaction is still atomic.
    ///
    /// A read that sees the write proves the commit. One that does not see it proves nothing,
    /// because a request may still be on its way: commit a transaction that reads a written key
    /// with `get_for_update`, after which that request can no longer succeed.
    #[error("the write may or may not have taken effect: {0}")]
    Undetermined(String),

    /// GC may have removed changes that a watch has not delivered. Start again with a snapshot.
    #[error("the position is below the GC safe point: history begins at {safe_point}")]
    #[non_exhaustive]
    Compacted {
        /// The oldest position from which a watch can start.
        safe_point: TimeStamp,
    },

    /// A range deletion or an ingest has changed keys of a watch without leaving versions, or was
    /// about to. Start again with a snapshot.
    #[error(
        "keys from \"{}\" on were deleted or ingested as a range at {ts}, or the cluster was \
         recovered or has returned to a copy of its disks",
        start.escape_ascii()
    )]
    #[non_exhaustive]
    Reset {
        /// The first key of the range. Only its part in one region is known.
        start: Vec<u8>,
        /// The first key after that part, if there is one.
        end: Option<Vec<u8>>,
        /// When it ended. A watch after this timestamp is not told of it.
        ts: TimeStamp,
    },

    /// A watch has more changes that it cannot deliver yet than its buffer holds.
    #[error(
        "the watch has buffered more than {limit_bytes} bytes: raise the limit, deliver early, or \
         start with a snapshot"
    )]
    #[non_exhaustive]
    Backlog {
        /// The limit of the buffer.
        limit_bytes: usize,
    },
}

impl Error {
    /// Returns whether the transaction has lost to another one, so that running it again may
    /// succeed. [`Client::transact`](crate::Client::transact) retries these errors.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        matches!(
            self,
            Error::Conflict { .. } | Error::Deadlock { .. } | Error::LockLost
        )
    }

    pub(crate) fn rejected(message: impl Into<String>) -> Error {
        Error::Rejected(Rejection::parse(message))
    }
}

/// Converts the `error` text of a raw response, which is empty on success.
pub(crate) fn check_text(text: String) -> Result<()> {
    if text.is_empty() {
        Ok(())
    } else {
        Err(Error::rejected(text))
    }
}
