//! The scheduler's errors, and the PD error that a client gets for each.

use crate::state::deletions;

/// The result of an operation of the scheduler.
pub type Result<T> = std::result::Result<T, Error>;

/// Why the scheduler has not served a request.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The request is malformed.
    #[error("{0}")]
    InvalidArgument(String),
    /// The request is well-formed, but the cluster's state forbids it.
    #[error("{0}")]
    Rejected(String),
    /// The request names an unknown scheduler, rule or label.
    #[error("{0}")]
    NotFound(String),
    /// The request names an unknown region.
    #[error("region {0} not found")]
    RegionNotFound(u64),
    /// The request depends on a stored document that does not parse.
    #[error("the document {} does not parse: {}", .0.key, .0.reason)]
    Corrupt(CorruptDocument),
    /// PD's metadata has rejected a read or a write.
    #[error(transparent)]
    Metadata(#[from] pd_etcd::Error),
}

/// A value in the etcd store that is not the JSON document that its key should have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CorruptDocument {
    /// The etcd key.
    pub key: String,
    /// The parser's error.
    pub reason: String,
}

impl CorruptDocument {
    /// Returns what an operator must do.
    pub fn remedy(&self) -> String {
        let commands = deletions::commands_to_discard(&self.key);
        format!("store valid JSON under the key, or discard the document: {commands}")
    }
}

impl From<pd_etcd::EtcdError> for Error {
    fn from(error: pd_etcd::EtcdError) -> Error {
        Error::Metadata(error.into())
    }
}

/// `pd` derives the HTTP status code and the gRPC error type from the resulting variant.
impl From<Error> for pd_etcd::Error {
    fn from(error: Error) -> pd_etcd::Error {
        match error {
            Error::InvalidArgument(text) => pd_etcd::Error::InvalidArgument(text),
            Error::Rejected(text) => pd_etcd::Error::Refused(text),
            Error::NotFound(text) => pd_etcd::Error::EntryNotFound(text),
            Error::RegionNotFound(_) => pd_etcd::Error::RegionNotFound(error.to_string()),
            Error::Corrupt(document) => pd_etcd::Error::Damaged {
                detail: format!("{}; {}", document.reason, document.remedy()),
                key: document.key,
            },
            Error::Metadata(error) => error,
        }
    }
}
