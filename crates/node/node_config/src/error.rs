//! Errors that prevent a node from starting or make it stop.
//!
//! Programs know the enum as `server::Error`. It is in this crate because loading a configuration
//! returns it.

use std::path::PathBuf;

use api_version::ApiVersion;

use crate::Problem;

/// The result of starting or running a node.
pub type Result<T> = std::result::Result<T, Error>;

/// An error while starting or running a node.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The configuration is invalid; lists all invalid values.
    #[error("invalid configuration:{}", lines(.0))]
    Config(Vec<Problem>),
    /// The configuration file cannot be read.
    #[error("cannot read configuration file {}: {error}", path.display())]
    ReadConfig {
        /// The file.
        path: PathBuf,
        /// The I/O error.
        error: std::io::Error,
    },
    /// The configuration file cannot be written.
    #[error("cannot write configuration file {}: {error}", path.display())]
    WriteConfig {
        /// The file.
        path: PathBuf,
        /// The I/O error.
        error: std::io::Error,
    },
    /// The TLS certificates are invalid or unreadable.
    #[error("security: {0}")]
    Security(#[from] security::Error),
    /// The data directory cannot be used.
    #[error("data directory {}: {reason}", path.display())]
    DataDir {
        /// The directory.
        path: PathBuf,
        /// The reason.
        reason: String,
    },
    /// Binding a listen address failed.
    #[error("{what}: cannot listen on {addr}: {error}")]
    Bind {
        /// The configuration key of the address.
        what: &'static str,
        /// The address.
        addr: String,
        /// The I/O error.
        error: std::io::Error,
    },
    /// A thread, an event loop or a pool cannot be started.
    #[error("cannot start threads: {0}")]
    Thread(std::io::Error),
    /// The gRPC server failed to start.
    #[error("gRPC: {0}")]
    Grpc(String),
    /// The storage engine returned an error.
    #[error("engine: {0}")]
    Engine(#[from] engine_traits::Error),
    /// The Raft logs or the persisted region state cannot be used.
    #[error("raft log: {0}")]
    RaftLog(String),
    /// The region cannot be read.
    #[error("region: {0}")]
    Kv(#[from] kv::Error),
    /// PD returned an error or is unreachable.
    #[error("PD: {0}")]
    Pd(#[from] pd_client::Error),
    /// The embedded PD failed to start.
    #[error("embedded PD: {0}")]
    EmbeddedPd(String),
    /// The store cannot be part of the cluster, for this reason.
    #[error("{0}")]
    Rejected(String),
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

fn lines(problems: &[Problem]) -> String {
    problems
        .iter()
        .map(|problem| format!("\n  {problem}"))
        .collect()
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02X}")).collect()
}
