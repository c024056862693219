//! The errors of calls to PD, classified by how the store can react.

use grpcio::RpcStatusCode;
use kvproto::pdpb::ErrorType;

/// The result of a call to PD.
pub type Result<T> = std::result::Result<T, Error>;

/// A failed call.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The configuration is invalid.
    #[error("pd client settings: {0}")]
    Config(String),
    /// No PD leader was found through any endpoint in time. A later retry may succeed.
    #[error("no PD leader reachable through {endpoints:?}: {detail}")]
    Unreachable {
        /// The endpoints that were tried.
        endpoints: Vec<String>,
        /// The error of the last endpoint tried.
        detail: String,
    },
    /// An endpoint belongs to another cluster. This is a configuration error and is never retried.
    #[error("{endpoint} belongs to cluster {got}, but this client to cluster {expected}")]
    ClusterIdMismatch {
        /// The endpoint.
        endpoint: String,
        /// The cluster id of this client.
        expected: u64,
        /// The cluster id of the endpoint.
        got: u64,
    },
    /// The transport failed, or the server rejected the call with a gRPC status. The retries are
    /// exhausted.
    #[error("{method}: {detail}")]
    Rpc {
        /// The name of the RPC.
        method: &'static str,
        /// What the caller can conclude from the failure.
        cause: RpcCause,
        /// The transport's error message.
        detail: String,
    },
    /// The call timed out. It may or may not have taken effect.
    #[error("{method}: timed out")]
    Timeout {
        /// The name of the RPC.
        method: &'static str,
    },
    /// PD does not implement this RPC, because its version is too old.
    #[error("{method}: not implemented by PD")]
    Unimplemented {
        /// The name of the RPC.
        method: &'static str,
    },
    /// The cluster has no first region yet.
    #[error("the cluster is not bootstrapped")]
    NotBootstrapped,
    /// The first region already exists. A client that retried its own attempt after a lost response
    /// gets this too: compare the region of the empty key with the prepared one.
    #[error("the cluster is already bootstrapped")]
    AlreadyBootstrapped,
    /// Two stores have bootstrapped TiKV's PD at once. The next attempt learns which won.
    #[error("Bootstrap: rejected ({kind:?}): {message}")]
    BootstrapConflict {
        /// The error type in the response header.
        kind: ErrorType,
        /// The error message in the response header.
        message: String,
    },
    /// This store was permanently removed from the cluster.
    #[error("store is tombstone: {0}")]
    StoreTombstone(String),
    /// The store's version is incompatible with the cluster's.
    #[error("incompatible version: {0}")]
    IncompatibleVersion(String),
    /// The store is of an older minor version than the cluster.
    #[error("the store is older than the cluster version {cluster_version}")]
    OlderThanCluster {
        /// The version that PD has named.
        cluster_version: String,
    },
    /// PD does not know the store that has sent a heartbeat.
    #[error("store not found: {0}")]
    StoreNotFound(String),
    /// PD does not know the region.
    #[error("region not found: {0}")]
    RegionNotFound(String),
    /// A keyspace of that name or id does not exist.
    #[error("entry not found: {0}")]
    EntryNotFound(String),
    /// PD rejected the call for any other reason.
    #[error("{method}: rejected ({kind:?}): {message}")]
    Refused {
        /// The name of the RPC.
        method: &'static str,
        /// The error type in the response header.
        kind: ErrorType,
        /// The error message in the response header.
        message: String,
    },
    /// The response violates the protocol.
    #[error("{method}: bad response: {detail}")]
    BadResponse {
        /// The name of the RPC.
        method: &'static str,
        /// The violation.
        detail: String,
    },
    /// A timestamp was not greater than an earlier one. The caller must not continue.
    #[error("timestamp went back: {last} was followed by {got}")]
    TsoRegressed {
        /// The highest earlier timestamp.
        last: u64,
        /// The timestamp received.
        got: u64,
    },
    /// The client was closed.
    #[error("the pd client is closed")]
    Closed,
}

/// The cause of an [`Error::Rpc`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RpcCause {
    /// The connection has failed, or the member is not the PD leader.
    Unavailable,
    /// The caller may not make this call.
    PermissionDenied,
    /// Any other cause.
    Other,
}

impl RpcCause {
    pub(crate) fn of(error: &grpcio::Error) -> RpcCause {
        let (grpcio::Error::RpcFailure(status) | grpcio::Error::RpcFinished(Some(status))) = error
        else {
            return RpcCause::Other;
        };

        match status.code() {
            RpcStatusCode::UNAVAILABLE | RpcStatusCode::CANCELLED => RpcCause::Unavailable,
            RpcStatusCode::PERMISSION_DENIED => RpcCause::PermissionDenied,
            // TiKV's PD does not always send `UNAVAILABLE` with these words.
            _ if says_not_leader(status.message()) => RpcCause::Unavailable,
            _ => RpcCause::Other,
        }
    }
}

/// Returns whether a status message says that the server is not the leader.
pub(crate) fn says_not_leader(message: &str) -> bool {
    let phrases = ["not leader", "no leader", "is not served", "not primary"];
    phrases.iter().any(|words| message.contains(words))
}

/// Returns the cluster version from PD's rejection of an older store, which has no error type.
fn required_version(message: &str) -> Option<&str> {
    let (_, rest) = message.split_once("version should compatible with version")?;
    let (version, _) = rest.split_once(',')?;

    Some(version.trim())
}

impl Error {
    /// Returns whether the call may succeed later, as after it has failed for lack of a PD leader.
    pub fn is_transient(&self) -> bool {
        match self {
            Error::Unreachable { .. } | Error::Timeout { .. } | Error::BootstrapConflict { .. } => {
                true
            }
            Error::Rpc { cause, .. } => *cause == RpcCause::Unavailable,
            _ => false,
        }
    }

    /// The error that a response header carries.
    pub(crate) fn from_header(method: &'static str, error: &kvproto::pdpb::Error) -> Error {
        let message = error.get_message().to_owned();
        match error.get_field_type() {
            ErrorType::NOT_BOOTSTRAPPED => Error::NotBootstrapped,
            ErrorType::ALREADY_BOOTSTRAPPED => Error::AlreadyBootstrapped,
            ErrorType::STORE_TOMBSTONE => Error::StoreTombstone(message),
            ErrorType::INCOMPATIBLE_VERSION => Error::IncompatibleVersion(message),
            ErrorType::REGION_NOT_FOUND => Error::RegionNotFound(message),
            ErrorType::ENTRY_NOT_FOUND => Error::EntryNotFound(message),
            _ if method == "StoreHeartbeat" && message.contains("not found") => {
                Error::StoreNotFound(message)
            }
            kind if method == "Bootstrap" && message.contains("ErrEtcdTxnConflict") => {
                Error::BootstrapConflict { kind, message }
            }
            _ if let Some(version) = required_version(&message) => Error::OlderThanCluster {
                cluster_version: version.to_owned(),
            },
            kind => Error::Refused {
                method,
                kind,
                message,
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rejection(method: &'static str, message: &str) -> Error {
        let mut error = kvproto::pdpb::Error::default();
        error.set_field_type(ErrorType::UNKNOWN);
        error.set_message(message.to_owned());

        Error::from_header(method, &error)
    }

    #[test]
    fn rejection_of_an_older_store_has_the_cluster_version() {
        let message = "version should compatible with version  9.0.0-beta.2, got 8.5.5";
        let cluster_version = "9.0.0-beta.2".to_owned();

        assert_eq!(
            rejection("PutStore", message),
            Error::OlderThanCluster { cluster_version }
        );
    }

    #[test]
    fn lost_race_for_the_bootstrap_is_transient() {
        let rejection = |message| rejection("Bootstrap", message);

        assert!(rejection("[PD:etcd:ErrEtcdTxnConflict]etcd transaction failed").is_transient());
        assert!(!rejection("invalid first region key range").is_transient());
    }
}
