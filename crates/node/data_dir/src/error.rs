//! Why a data directory cannot be opened, or cannot join its cluster.

use std::path::PathBuf;

use api_version::ApiVersion;

/// The result of an operation on a data directory.
pub type Result<T> = std::result::Result<T, Error>;

/// An error of a data directory.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The data directory cannot be used.
    #[error("data directory {}: {reason}", path.display())]
    Unusable {
        /// The directory.
        path: PathBuf,
        /// The reason.
        reason: String,
    },
    /// The storage engine returned an error.
    #[error("engine: {0}")]
    Engine(#[from] engine_traits::Error),
    /// The Raft logs or the persisted region state cannot be used.
    #[error("raft log: {0}")]
    RaftLog(String),
    /// PD returned an error or is unreachable.
    #[error("PD: {0}")]
    Pd(#[from] pd_client::Error),
    /// The configuration file does not allow a rotation of the encryption keys.
    #[error(transparent)]
    Config(#[from] node_config::Error),
    /// The rotation of the encryption keys failed, for this reason.
    #[error("{0}")]
    KeyRotation(String),
    /// The data belongs to another cluster.
    #[error(
        "the data directory belongs to cluster {stored}, but PD belongs to cluster {pd}; \
         use the PD of cluster {stored}, or another data directory; keep this one, which may \
         have the only copy of its data"
    )]
    ClusterIdMismatch {
        /// The cluster id on disk.
        stored: u64,
        /// The cluster id that PD reports.
        pd: u64,
    },
    /// The stored API version differs from the configured one.
    #[error(
        "the data directory is in format {stored:?}, and the configuration (storage.api-version, \
         storage.enable-ttl) asks for {configured:?}; the format cannot be changed, because column \
         family {cf} holds data that the two encode differently; use another data directory, or the \
         configuration of format {stored:?}"
    )]
    FormatMismatch {
        /// The API version on disk.
        stored: ApiVersion,
        /// The configured API version.
        configured: ApiVersion,
        /// The first column family with incompatible data.
        cf: &'static str,
    },
    /// The engine holds data but no store identity.
    #[error("the engine has no store identity, but column family {cf} is not empty")]
    NotEmpty {
        /// The first column family that is not empty.
        cf: &'static str,
    },
    /// A record of the store's local state cannot be decoded.
    #[error("local state under key {}: {detail}", hex(key))]
    LocalState {
        /// The key.
        key: Vec<u8>,
        /// The decoding error.
        detail: String,
    },
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02X}")).collect()
}
