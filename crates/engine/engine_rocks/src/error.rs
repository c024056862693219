//! Converts RocksDB and I/O errors to `engine_traits` errors.

use std::io;
use std::path::Path;

use engine_traits::Error;

/// Converts the error of a read, a write or a maintenance operation.
pub(crate) fn from_rocks(error: &rocksdb::Error) -> Error {
    from_message(error.to_string())
}

/// Converts the text of a RocksDB status, which begins with the name of its code.
pub(crate) fn from_message(text: String) -> Error {
    let code = text.split(':').next().unwrap_or_default();
    match code {
        "Corruption" => Error::Corruption(text),
        // The C API does not expose the status subcode, but the message has its name.
        "IO error" if text.contains("No space left on device") => Error::NoSpace(text),
        "IO error" => Error::Io(text),
        "Invalid argument" => Error::InvalidArgument(text),
        // RocksDB returns `Incomplete` only when it hits one of the caller's two limits.
        "Result incomplete" if text.contains("internal keys skipped") => Error::TooManySkipped,
        "Result incomplete" => Error::NotCached,
        _ => Error::Engine(text),
    }
}

/// Converts the error of the engine's own access to a file or a directory.
pub(crate) fn from_io(path: &Path, error: &io::Error) -> Error {
    match error.kind() {
        // The header of an encrypted file. The error names the file.
        io::ErrorKind::InvalidData => Error::Corruption(error.to_string()),
        _ => Error::Io(format!("{}: {error}", path.display())),
    }
}

/// Returns whether `error` comes from an append to a WAL file. Only its message shows this.
pub(crate) fn is_failed_wal_append(error: &Error) -> bool {
    let text = error.to_string();
    text.contains("While appending to file") && text.contains(".log:")
}

/// Converts an error from opening, and detects a locked directory.
pub(crate) fn from_open(path: &Path, error: &rocksdb::Error) -> Error {
    let text = error.to_string();
    // The lock file is `LOCK`. If this process holds it, the message is "lock hold by current
    // process"; if another does, it is the fcntl error after "While lock file".
    if text.contains("lock hold by current process")
        || (text.contains("While lock file") && text.contains("temporarily unavailable"))
    {
        return Error::Locked {
            path: path.to_owned(),
            detail: text,
        };
    }
    from_rocks(error)
}
