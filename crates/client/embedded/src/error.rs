//! The errors of a database, by what the caller can do about them.

use std::path::PathBuf;

use kv::WriteOutcome;

use crate::pinned_path::with_real_paths;

/// The result of a call to a database.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// A failed call. A variant that the crate `client` also has means the same there.
///
/// A commit that fails with any error but [`Undetermined`](Error::Undetermined) has not taken
/// effect, and never will.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The configuration or an argument is invalid.
    #[error("{0}")]
    Invalid(String),

    /// Another transaction has written or locked a key of this one. Run the transaction again.
    #[error("write conflict on the key \"{}\"", key.escape_ascii())]
    #[non_exhaustive]
    Conflict {
        /// The key that both have written or locked.
        key: Vec<u8>,
    },

    /// [`Transaction::insert`](crate::Transaction::insert) has found a value.
    #[error("the key \"{}\" already exists", key.escape_ascii())]
    #[non_exhaustive]
    AlreadyExists {
        /// The key that was to be inserted.
        key: Vec<u8>,
    },

    /// The disk has failed or is full, or the database was overloaded for the whole timeout.
    #[error("the database is unavailable: {0}")]
    Unavailable(String),

    /// The call would fail again, such as a commit above a size limit.
    #[error("{0}")]
    Rejected(String),

    /// The disk has failed or filled up during a commit. The transaction is still atomic, and a
    /// read after the next [`Db::open`](crate::Db::open) shows its outcome.
    #[error("the write may or may not have taken effect: {0}")]
    Undetermined(String),

    /// A file of the database is damaged or missing.
    #[error("the database is corrupt: {0}")]
    Corrupt(String),

    /// This process or another one has the directory open.
    #[error("{path:?} is in use: close its database first, or share a clone of that `Db`")]
    #[non_exhaustive]
    DirectoryInUse {
        /// The directory.
        path: PathBuf,
    },

    /// The path is neither an empty directory nor an embedded database.
    #[error("{path:?} is not an embedded database, because {reason}: choose an empty directory")]
    #[non_exhaustive]
    ForeignDirectory {
        /// The path.
        path: PathBuf,
        /// What was found there.
        reason: String,
    },

    /// A later version of this crate has written the directory.
    #[error("{path:?} has format {format}: open it with a later version of the crate `embedded`")]
    #[non_exhaustive]
    NewerFormat {
        /// The directory.
        path: PathBuf,
        /// Its format.
        format: u64,
    },
}

impl Error {
    /// Returns whether running the transaction again may succeed.
    /// [`Db::transact`](crate::Db::transact) retries these errors.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        matches!(self, Error::Conflict { .. })
    }

    pub(crate) fn of_engine(error: engine_traits::Error) -> Error {
        match error {
            engine_traits::Error::Corruption(reason) => Error::Corrupt(with_real_paths(&reason)),
            engine_traits::Error::Locked { path, .. } => Error::DirectoryInUse {
                path: path.canonicalize().unwrap_or(path),
            },
            error => Error::Unavailable(with_real_paths(&error.to_string())),
        }
    }

    /// Converts the error of a call that has written nothing.
    pub(crate) fn of_read(error: storage::Error) -> Error {
        match error {
            storage::Error::Kv(kv::Error::Engine(error)) => Error::of_engine(error),
            storage::Error::Kv(_) | storage::Error::Closed => {
                Error::Unavailable(with_real_paths(&error.to_string()))
            }
            storage::Error::Mvcc(
                mvcc::Error::DefaultNotFound { .. }
                | mvcc::Error::Corruption { .. }
                | mvcc::Error::Inconsistent { .. },
            ) => Error::Corrupt(error.to_string()),
            _ if is_transient(&error) => Error::Unavailable(error.to_string()),
            _ => Error::Rejected(error.to_string()),
        }
    }

    pub(crate) fn of_commit(error: storage::Error) -> Error {
        match error {
            storage::Error::Mvcc(mvcc::Error::WriteConflict { key, .. }) => Error::Conflict { key },
            storage::Error::Kv(error) if error.write_outcome() != WriteOutcome::NotWritten => {
                Error::Undetermined(with_real_paths(&error.to_string()))
            }
            error => Error::of_read(error),
        }
    }
}

/// Returns whether a call has had no effect, and may succeed once other calls have completed.
pub(crate) fn is_transient(error: &storage::Error) -> bool {
    match error {
        // The only locks are the memory locks of commits that wait for their sync.
        storage::Error::Mvcc(error) => error.is_key_locked(),
        storage::Error::Kv(kv::Error::Region(error)) => error.has_server_is_busy(),
        storage::Error::SchedTooBusy
        | storage::Error::ReadPoolBusy { .. }
        | storage::Error::FlowControl { .. }
        | storage::Error::MemoryQuotaExceeded { .. } => true,
        _ => false,
    }
}
