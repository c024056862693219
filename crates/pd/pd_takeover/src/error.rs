//! The errors of a conversion. What an operator can change beforehand is a finding instead.

/// The result of a conversion.
pub type Result<T> = std::result::Result<T, Error>;

/// Why data cannot be converted.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A key or a response does not have the format of PD 8.5.
    #[error("{name} is not as in PD 8.5: {reason}")]
    Malformed {
        /// The key, or the path of the request.
        name: String,
        /// What is wrong with it.
        reason: String,
    },
    /// This project's PD cannot read or hold the data.
    #[error(transparent)]
    Metadata(#[from] pd_etcd::Error),
}

impl From<pd_scheduler::Error> for Error {
    fn from(error: pd_scheduler::Error) -> Error {
        Error::Metadata(error.into())
    }
}

pub(crate) fn malformed(name: &str, reason: impl ToString) -> Error {
    Error::Malformed {
        name: name.to_owned(),
        reason: reason.to_string(),
    }
}
