//! The errors of reading and writing a log.

/// The result of an operation on a log.
pub type Result<T> = std::result::Result<T, Error>;

/// A failed operation.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The storage has failed, or lacks an object.
    #[error(transparent)]
    Storage(#[from] external_storage::Error),
    /// An object is cut or altered, or its key is wrong. A retry cannot succeed.
    #[error("{0}")]
    Damaged(String),
    /// The log has a compression or an encryption that this version lacks.
    #[error("{0}")]
    Unsupported(String),
}
