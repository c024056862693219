//! The errors of this crate. None contains a key.

use std::io;
use std::path::{Path, PathBuf};

use openssl::error::ErrorStack;

/// Why the keys or a file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The configuration names no master key, and one is needed.
    #[error("{reason}: set security.encryption.master-key")]
    NoMasterKey {
        /// What needs the key.
        reason: String,
    },
    /// The file or the program of a master key has not yielded one.
    #[error("failed to get the master key from {origin}: {reason}")]
    MasterKeyUnavailable {
        /// The file or the program.
        origin: String,
        /// What went wrong.
        reason: String,
    },
    /// The key file is intact, and another master key has wrapped it.
    #[error(
        "the master key does not open {}: if it is new, set \
         security.encryption.previous-master-key to the old one",
        key_file.display()
    )]
    WrongMasterKey {
        /// The path of the key file.
        key_file: PathBuf,
    },
    /// A file is encrypted with a data key that the directory lacks.
    #[error(
        "{} is encrypted, and its data key is not in {}: restore the newest copy of that file, \
         which may be beside it with the extension .retired-*",
        path.display(),
        key_file.display()
    )]
    LostDataKey {
        /// The encrypted file.
        path: PathBuf,
        /// The path that the key file has, or should have.
        key_file: PathBuf,
    },
    /// The configuration has no cipher, and does not say that encryption is to be turned off.
    #[error(
        "{} is encrypted, and the server would now write plain text: set \
         security.encryption.data-encryption-method, or turn encryption off with \
         security.encryption.allow-plaintext-data = true",
        path.display()
    )]
    NoCipher {
        /// An encrypted file.
        path: PathBuf,
    },
    /// The key file or the header of a file is damaged.
    #[error("{} is corrupt: {reason}", path.display())]
    Corrupt {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        reason: &'static str,
    },
    /// A later release has written the key file or the header of a file.
    #[error("{} has the encryption format {found}, which needs a later release", path.display())]
    LaterFormat {
        /// The file.
        path: PathBuf,
        /// Its version.
        found: u32,
    },
    /// A change that only a restart can make.
    #[error("the directory has no data keys: restart the server to turn encryption on")]
    NeedsRestart,
    /// There is no data key to rotate.
    #[error("new files are not encrypted: set security.encryption.data-encryption-method")]
    NotEnabled,
    /// The file system has failed.
    #[error("{}: {error}", path.display())]
    Io {
        /// The file or the directory.
        path: PathBuf,
        /// The failure.
        error: io::Error,
    },
    /// The library has failed, for example because its configuration forbids a cipher.
    #[error("OpenSSL has failed: {0}")]
    OpenSsl(#[from] ErrorStack),
}

/// The result of this crate's operations.
pub type Result<T> = std::result::Result<T, Error>;

impl Error {
    pub(crate) fn cipher_without_master_key() -> Error {
        Error::NoMasterKey {
            reason: "data-encryption-method names a cipher".to_owned(),
        }
    }

    pub(crate) fn is_disk_full(&self) -> bool {
        let full = [io::ErrorKind::StorageFull, io::ErrorKind::QuotaExceeded];

        matches!(self, Error::Io { error, .. } if full.contains(&error.kind()))
    }

    /// Returns a function that adds `path` to an IO error.
    pub(crate) fn at(path: &Path) -> impl Fn(io::Error) -> Error {
        move |error| Error::Io {
            path: path.to_owned(),
            error,
        }
    }
}

impl From<Error> for io::Error {
    /// Keeps the kind of an IO error, by which the engines recognize a full disk.
    fn from(error: Error) -> io::Error {
        let kind = match &error {
            Error::Io { error, .. } => error.kind(),
            Error::Corrupt { .. } => io::ErrorKind::InvalidData,
            _ => io::ErrorKind::Other,
        };

        io::Error::new(kind, error)
    }
}
