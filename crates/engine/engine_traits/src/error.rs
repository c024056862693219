//! Engine errors, classified by how a caller can react.

use std::path::PathBuf;

/// The result of an engine operation.
pub type Result<T> = std::result::Result<T, Error>;

/// An engine error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// Another process, or another engine of this process, has the directory open.
    #[error("{path:?} is in use by another process: {detail}")]
    Locked {
        /// The engine's directory.
        path: PathBuf,
        /// The message of the OS or the engine.
        detail: String,
    },
    /// The directory holds something that this engine did not write.
    #[error("{path:?} does not belong to this engine: {detail}")]
    ForeignDirectory {
        /// The engine's directory.
        path: PathBuf,
        /// A description of the directory's content.
        detail: String,
    },
    /// Stored data fails its checksum or cannot be parsed.
    #[error("corruption: {0}")]
    Corruption(String),
    /// The disk or the OS reported an error. After a failed write or sync it is unknown which data
    /// reached the disk.
    #[error("io error: {0}")]
    Io(String),
    /// The disk is full. The engine rejects writes until there is free space, and then either
    /// resumes by itself or fails with [`Error::Io`]. Until then, the rejected write may reappear
    /// after a crash.
    #[error("no space left on the disk: {0}")]
    NoSpace(String),
    /// The request is invalid, such as a setting out of range or a missing save point.
    #[error("invalid argument: {0}")]
    InvalidArgument(String),
    /// An iterator skipped more internal keys than [`IterOptions::max_skipped_internal`] allows.
    ///
    /// [`IterOptions::max_skipped_internal`]: crate::IterOptions::max_skipped_internal
    #[error("more internal keys skipped than the limit allows")]
    TooManySkipped,
    /// A cache-only read needs a file.
    #[error("not in memory")]
    NotCached,
    /// Any other error, with the engine's message.
    #[error("engine: {0}")]
    Engine(String),
}
