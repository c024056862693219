//! The errors of this crate. BR decides on a retry by the first words of their messages.

use std::io;

/// The result of a storage operation.
pub type Result<T> = std::result::Result<T, Error>;

/// A failed storage operation.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The object, bucket or directory does not exist.
    #[error("Io NotFound: {0}")]
    NotFound(String),
    /// The credentials, the file permissions or the store's configuration forbid the access.
    #[error("PermissionDenied: {0}")]
    PermissionDenied(String),
    /// The storage, the name or the key is invalid or not supported. A retry cannot help.
    #[error("{0}")]
    Invalid(String),
    /// A transient failure has lasted for longer than the retries. A later request may succeed.
    #[error("{0}")]
    Unavailable(String),
    /// The signal of [`Retry::until`](crate::Retry::until) has ended the request. To the client of
    /// a store it reads like `Unavailable`, so that the client asks again.
    #[error("{0}")]
    Stopped(String),
    /// Any other failure, after the retries of the backend.
    #[error("{0}")]
    Io(String),
}

impl Error {
    /// Converts the error of an operation on the file `what`.
    pub(crate) fn of_file(what: impl std::fmt::Display, error: &io::Error) -> Error {
        let text = format!("{what}: {error}");
        match error.kind() {
            io::ErrorKind::NotFound => Error::NotFound(text),
            io::ErrorKind::PermissionDenied => Error::PermissionDenied(text),
            _ => Error::Io(text),
        }
    }
}
