//! The errors of staging. Clients decide on a retry by the first word of their messages.

use grpcio::{RpcStatus, RpcStatusCode};

pub(crate) type Result<T> = std::result::Result<T, Error>;

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// The client tries again with the same region.
    #[error("RequestTooNew: the replica of region {0} has not reached the epoch of the SST yet")]
    TooNew(u64),
    /// The client looks up the region again.
    #[error("RequestTooOld: region {0} has left the epoch of the SST, or has no replica here")]
    TooOld(u64),
    #[error("DiskSpaceNotEnough: the disk of the store is almost full")]
    DiskFull,
    #[error("too many imports are in progress")]
    Busy,
    #[error("{0}")]
    Invalid(String),
    #[error(transparent)]
    Storage(#[from] external_storage::Error),
    #[error(transparent)]
    Engine(engine_traits::Error),
    #[error("failed to stage an SST: {0}")]
    Io(std::io::Error),
    #[error("the call has ended: {0}")]
    Ended(String),
}

impl Error {
    pub(crate) fn invalid(what: impl ToString) -> Error {
        Error::Invalid(what.to_string())
    }
}

impl From<engine_traits::Error> for Error {
    fn from(error: engine_traits::Error) -> Error {
        match error {
            engine_traits::Error::NoSpace(_) => Error::DiskFull,
            error => Error::Engine(error),
        }
    }
}

impl From<std::io::Error> for Error {
    fn from(error: std::io::Error) -> Error {
        match error.kind() {
            std::io::ErrorKind::StorageFull => Error::DiskFull,
            _ => Error::Io(error),
        }
    }
}

impl From<grpcio::Error> for Error {
    fn from(error: grpcio::Error) -> Error {
        Error::Ended(error.to_string())
    }
}

impl From<Error> for RpcStatus {
    fn from(error: Error) -> RpcStatus {
        let code = match error {
            Error::Busy => RpcStatusCode::RESOURCE_EXHAUSTED,
            Error::Invalid(_) => RpcStatusCode::INVALID_ARGUMENT,
            _ => RpcStatusCode::UNKNOWN,
        };
        RpcStatus::with_message(code, error.to_string())
    }
}
