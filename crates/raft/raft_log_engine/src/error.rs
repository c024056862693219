//! The errors of a Raft log, classified by how a caller can react.

use std::path::PathBuf;

/// The result of a Raft log operation.
pub type Result<T> = std::result::Result<T, Error>;

/// An error of a Raft log.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// Stored data fails its checksum or cannot be decoded.
    #[error("the raft log is corrupt: {0}")]
    Corruption(String),
    /// An IO operation failed. After a failed write or sync the state on disk is unknown, and the
    /// process must exit.
    #[error("io error in the raft log: {0}")]
    Io(String),
    /// The disk is full. Nothing was written, and the log works again once space is freed.
    #[error("the disk of the raft log is full: {0}")]
    Full(String),
    /// A batch exceeds the size limit. Nothing was written; split the batch.
    #[error("a batch of {bytes} bytes exceeds the raft log's limit of {most} bytes")]
    TooLarge {
        /// The payload of the batch's entries, in bytes.
        bytes: usize,
        /// The limit in bytes.
        most: usize,
    },
    /// The configuration is invalid. Each message has the setting's name, value and range.
    #[error("invalid raft log configuration: {}", .0.join("; "))]
    Config(Vec<String>),
    /// Another process, or another log in this process, has the directory open.
    #[error("the raft log in {0} is already open; only one process can use it")]
    InUse(PathBuf),
    /// A file has a newer format than this version supports. Nothing was changed.
    #[error("{file} has format {found}, and this version reads formats up to {known}", file = .file.display())]
    LaterFormat {
        /// The file.
        file: PathBuf,
        /// The file's format.
        found: u64,
        /// The latest supported format.
        known: u64,
    },
    /// Some requested entries are missing: they were removed or never written.
    #[error("region {region_id} has no entry {index} in its raft log")]
    NoEntry {
        /// The region id.
        region_id: u64,
        /// The first missing index.
        index: u64,
    },
}
