//! The errors of a backup, grouped by how the client reacts.

use kvproto::kvrpcpb::LockInfo;
use kvproto::{brpb, errorpb};

/// BR gives up only when a store has sent this many errors in one round. It repeats for ever
/// otherwise, also after a gRPC error.
const FATAL_REPEATS: usize = 11;

pub(crate) type Result<T> = std::result::Result<T, Error>;

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// The client asks for the range again.
    #[error("{}", .0.get_message())]
    Region(Box<errorpb::Error>),
    /// The client resolves the lock, and asks for the range again.
    #[error("a key is locked")]
    Locked(Box<LockInfo>),
    #[error("the request is for cluster {request}, but the store belongs to {current}")]
    ClusterId { current: u64, request: u64 },
    /// The storage has an outage. The client asks for the range again.
    #[error("{0}")]
    StorageUnavailable(String),
    /// The backup fails.
    #[error("{0}")]
    Failed(String),
    #[error("the client has disconnected")]
    Disconnected(#[from] grpcio::Error),
}

impl Error {
    pub(crate) fn failed(what: impl ToString) -> Error {
        Error::Failed(what.to_string())
    }

    /// Returns how many times the store sends an error that ends a request.
    pub(crate) fn repeats(&self) -> usize {
        match self {
            Error::StorageUnavailable(_) => 1,
            _ => FATAL_REPEATS,
        }
    }

    pub(crate) fn response(&self) -> brpb::BackupResponse {
        let mut response = brpb::BackupResponse::default();
        let error = response.mut_error();
        error.set_msg(self.to_string());
        match self {
            Error::Region(region_error) => error.set_region_error((**region_error).clone()),
            Error::Locked(lock) => error.mut_kv_error().set_locked((**lock).clone()),
            Error::ClusterId { current, request } => {
                let details = error.mut_cluster_id_error();
                (details.current, details.request) = (*current, *request);
            }
            Error::StorageUnavailable(_) | Error::Failed(_) | Error::Disconnected(_) => {}
        }
        response
    }
}

impl From<kv::Error> for Error {
    fn from(error: kv::Error) -> Error {
        match error {
            kv::Error::Region(error) | kv::Error::NotInEffect(error) => Error::Region(error),
            kv::Error::KeyIsLocked(lock) => Error::Locked(lock),
            kv::Error::Engine(error) => error.into(),
            kv::Error::Closed | kv::Error::DeadlineExceeded => {
                Error::Region(kv::region_error::server_is_busy(&error.to_string()).into())
            }
        }
    }
}

impl From<mvcc::Error> for Error {
    fn from(error: mvcc::Error) -> Error {
        match error {
            mvcc::Error::KeyIsLocked(lock) => Error::Locked(lock),
            error => Error::failed(error),
        }
    }
}

impl From<engine_traits::Error> for Error {
    fn from(error: engine_traits::Error) -> Error {
        Error::failed(error)
    }
}

impl From<external_storage::Error> for Error {
    fn from(error: external_storage::Error) -> Error {
        use external_storage::Error::{Stopped, Unavailable};

        match error {
            Unavailable(message) | Stopped(message) => Error::StorageUnavailable(message),
            other => Error::Failed(other.to_string()),
        }
    }
}

impl From<txn_types::Error> for Error {
    fn from(error: txn_types::Error) -> Error {
        Error::Failed(format!("malformed data: {error}"))
    }
}

impl From<std::io::Error> for Error {
    fn from(error: std::io::Error) -> Error {
        Error::Failed(format!(
            "failed to use a temporary file in the data directory: {error}"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outage_of_the_storage_does_not_make_br_give_up() {
        let outage = external_storage::Error::Unavailable("503".to_owned());
        assert_eq!(Error::from(outage).repeats(), 1);

        let failure = external_storage::Error::Io("400 Bad Request".to_owned());
        assert_eq!(Error::from(failure).repeats(), FATAL_REPEATS);
    }
}
