//! The errors of a job, and the failures of one attempt within it.

use client::{Rejection, RejectionKind};
use external_storage::is_unavailable;
use grpcio::RpcStatusCode;
use kvproto::errorpb;
use txn_types::TimeStamp;

/// The result of a job.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// The reason that a job has ended.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The [`Monitor`](crate::Monitor) has stopped the job.
    #[error("interrupted")]
    Interrupted,

    /// The options do not fit each other, the cluster or the backup.
    #[error("{0}")]
    Invalid(String),

    /// No store registers its API version, as with TiKV. Pass it to
    /// [`Cluster::connect_as`](crate::Cluster::connect_as).
    #[error("no store tells its API version")]
    UnknownApiVersion,

    /// Under API V2, an import, an export or the log of a range needs a keyspace.
    #[error("the cluster has API V2, so a keyspace is needed")]
    NeedsKeyspace,

    /// The backup would be empty.
    #[error("the cluster has no keys that match")]
    NoKeys,

    /// The range of a restore or an import has keys.
    #[error("the target range is not empty")]
    TargetNotEmpty,

    /// The backup has data of keyspace ids whose names it does not record.
    #[error("{0} has data of keyspaces whose names it does not record")]
    UnnamedKeyspaces(String),

    /// The metadata of a backup cannot be read without a key.
    #[error("failed to read the metadata in {0}, which may be encrypted")]
    NeedsKey(String),

    /// GC may have removed versions that the job must read.
    #[error("the GC safe point has passed the timestamp {0}")]
    VersionsGone(TimeStamp),

    /// A backup is incomplete, or differs from what its metadata says.
    #[error("{0}")]
    Damaged(String),

    /// The cluster does not have the data that it should have.
    #[error("{0}")]
    Mismatch(String),

    /// The backup storage or a temporary file has failed.
    #[error("{0}")]
    Storage(String),

    /// The cluster has made no progress for six timeouts.
    #[error("{0}")]
    Unavailable(String),

    /// A store lacks an RPC. It may be TiKV, or an earlier version.
    #[error("{0}")]
    Unsupported(String),

    /// The cluster has rejected a request, and would reject it again.
    #[error("{0}")]
    Rejected(String),

    /// The caller lacks a role for a request.
    #[error("{0}")]
    PermissionDenied(String),
}

impl Error {
    /// Converts the message with which a store or PD has rejected a request.
    fn rejected(message: impl Into<String>) -> Error {
        Rejection::parse(message).into()
    }
}

impl From<Rejection> for Error {
    fn from(rejection: Rejection) -> Error {
        match rejection.kind() {
            RejectionKind::PermissionDenied => Error::PermissionDenied(rejection.to_string()),
            _ => Error::Rejected(rejection.to_string()),
        }
    }
}

impl From<external_storage::Error> for Error {
    fn from(error: external_storage::Error) -> Error {
        match error {
            external_storage::Error::Stopped(_) => Error::Interrupted,
            other => Error::Storage(other.to_string()),
        }
    }
}

/// The result of one attempt of a step.
pub(crate) type Attempt<T> = Result<T, Failure>;

/// Why an attempt has failed, by what happens next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    /// The cluster is changing or busy. The step is repeated.
    Transient(String),
    /// The connection to a store has failed. The step is repeated on a new one.
    Disconnected(String),
    /// A store cannot reach the backup storage. The step is repeated for longer.
    Outage(String),
    /// The job ends.
    Fatal(Error),
}

impl Failure {
    /// Converts the error message in the response of a store.
    pub(crate) fn of_message(message: &str) -> Failure {
        if is_unavailable(message) {
            Failure::Outage(message.to_owned())
        } else {
            Error::rejected(message).into()
        }
    }

    pub(crate) fn of_region_error(error: &errorpb::Error) -> Failure {
        Failure::Transient(match error.get_message() {
            "" => format!("{error:?}"),
            message => message.to_owned(),
        })
    }

    pub(crate) fn is_fatal(&self) -> bool {
        matches!(self, Failure::Fatal(_))
    }

    /// Names what has failed, such as a store or a file.
    pub(crate) fn at(mut self, place: &str) -> Failure {
        if let Failure::Transient(text)
        | Failure::Disconnected(text)
        | Failure::Outage(text)
        | Failure::Fatal(
            Error::Rejected(text) | Error::PermissionDenied(text) | Error::Unsupported(text),
        ) = &mut self
        {
            *text = format!("{place}: {text}");
        }
        self
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        Failure::Fatal(error)
    }
}

/// The storage client has repeated the request already.
impl From<external_storage::Error> for Failure {
    fn from(error: external_storage::Error) -> Failure {
        Failure::Fatal(error.into())
    }
}

impl From<grpcio::Error> for Failure {
    fn from(error: grpcio::Error) -> Failure {
        let grpcio::Error::RpcFailure(status) = &error else {
            return Failure::Disconnected(error.to_string());
        };

        let is_disk_full = status.message().contains("DiskSpaceNotEnough");
        match status.code() {
            RpcStatusCode::UNIMPLEMENTED => Error::Unsupported(error.to_string()).into(),
            RpcStatusCode::INVALID_ARGUMENT | RpcStatusCode::PERMISSION_DENIED => {
                Error::rejected(status.message()).into()
            }
            _ if is_disk_full => Error::Rejected(error.to_string()).into(),
            RpcStatusCode::UNAVAILABLE => Failure::Disconnected(error.to_string()),
            _ => Failure::Transient(error.to_string()),
        }
    }
}

impl From<pd_client::Error> for Failure {
    fn from(error: pd_client::Error) -> Failure {
        let message = format!("PD: {error}");

        if error.is_transient() {
            Failure::Transient(message)
        } else {
            Error::rejected(message).into()
        }
    }
}

impl From<client::Error> for Failure {
    fn from(error: client::Error) -> Failure {
        match error {
            client::Error::Unavailable(cause) => Failure::Transient(cause),
            client::Error::Locked { .. } => Failure::Transient(error.to_string()),
            client::Error::Rejected(rejection) => Failure::Fatal(rejection.into()),
            _ => Error::Rejected(error.to_string()).into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use grpcio::RpcStatus;

    use super::*;

    #[test]
    fn only_an_outage_of_the_storage_is_retried() {
        let outage = "the storage is unavailable (timeout after 2m): 503 Service Unavailable";

        assert!(!Failure::of_message(outage).at("store 1").is_fatal());
        assert!(Failure::of_message("PermissionDenied: 403 Forbidden").is_fatal());
    }

    #[test]
    fn missing_role_stays_recognizable_when_its_store_is_named() {
        let message = "permission denied for \"app\": Backup needs the role admin";
        let status = RpcStatus::with_message(RpcStatusCode::PERMISSION_DENIED, message.to_owned());

        assert_eq!(
            Failure::from(grpcio::Error::RpcFailure(status)).at("store 1"),
            Failure::Fatal(Error::PermissionDenied(format!("store 1: {message}")))
        );
    }

    #[test]
    fn store_without_an_rpc_is_not_asked_again() {
        let failure_of = |code| Failure::from(grpcio::Error::RpcFailure(RpcStatus::new(code)));

        assert!(matches!(
            failure_of(RpcStatusCode::UNIMPLEMENTED),
            Failure::Fatal(Error::Unsupported(_))
        ));
        assert!(!failure_of(RpcStatusCode::UNAVAILABLE).is_fatal());
    }
}
