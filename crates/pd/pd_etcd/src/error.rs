//! PD's error type, with one variant for each kind of response. The gRPC API maps each variant to a
//! status or a header error.

use std::sync::Arc;

use runtime::quota::QuotaExceeded;

use crate::EtcdError;

/// Called once when a disk write fails. The state of the disk is unknown from then on.
pub type FatalHandler = Arc<dyn Fn(&str) + Send + Sync>;

/// The result of a PD operation.
pub type Result<T> = std::result::Result<T, Error>;

/// A failure at startup or of one request.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The configuration is invalid.
    #[error("invalid PD configuration: {0}")]
    Config(String),
    /// The listen address cannot be bound.
    #[error("cannot listen on {address}: {detail}")]
    Listen {
        /// The configured address.
        address: String,
        /// The transport's error.
        detail: String,
    },
    /// The PD group has removed or rejected this server.
    #[error("this PD cannot be a member: {0}")]
    NotAMember(String),
    /// The metadata store failed.
    #[error("metadata store: {0}")]
    Store(#[from] engine_traits::Error),
    /// Stored metadata is corrupt.
    #[error("metadata under {key:?} is corrupt: {detail}")]
    Damaged {
        /// The key, escaped.
        key: String,
        /// The problem with its value.
        detail: String,
    },
    /// The request was meant for another cluster.
    #[error("mismatch cluster id, need {expected} but got {got}")]
    ClusterIdMismatch {
        /// This cluster's id.
        expected: u64,
        /// The id in the request.
        got: u64,
    },
    /// The cluster is not bootstrapped.
    #[error("cluster is not bootstrapped")]
    NotBootstrapped,
    /// The cluster is already bootstrapped.
    #[error("cluster is already bootstrapped")]
    AlreadyBootstrapped,
    /// The store was removed permanently.
    #[error("store {0} is tombstone")]
    StoreTombstone(u64),
    /// The request names an unknown region.
    #[error("{0}")]
    RegionNotFound(String),
    /// A named entry does not exist.
    #[error("{0}")]
    EntryNotFound(String),
    /// A named entry already exists.
    #[error("{0}")]
    Duplicated(String),
    /// A value is out of range.
    #[error("{0}")]
    InvalidValue(String),
    /// The known regions do not cover the requested keys.
    #[error("{0}")]
    RangeNotCovered(String),
    /// The request is well-formed but is rejected.
    #[error("{0}")]
    Refused(String),
    /// The request is malformed.
    #[error("{0}")]
    InvalidArgument(String),
    /// An etcd request is rejected, with etcd's error text.
    #[error(transparent)]
    Etcd(#[from] EtcdError),
    /// The queue of metadata changes is full.
    #[error("too many metadata changes are waiting")]
    Busy,
    /// A large request or response does not fit into PD's memory quota.
    #[error("{0}: read the pending responses, or retry later")]
    MemoryQuota(QuotaExceeded),
    /// PD has not started yet, or is stopping.
    #[error("server not started")]
    Stopped,
}
