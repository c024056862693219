//! The errors of a backup, grouped by how the client reacts.

use kvproto::brpb;
use kvproto::errorpb;
use kvproto::kvrpcpb::LockInfo;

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
            Error::Failed(_) | Error::Disconnected(_) => {}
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
        Error::failed(error)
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
