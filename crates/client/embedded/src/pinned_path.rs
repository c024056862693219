//! A path that keeps naming an open directory, whatever happens to the directory's own name.
//!
//! RocksDB creates and deletes files by path for as long as it is open. If the directory is renamed
//! and another database takes its place, RocksDB would damage both. On Linux it therefore gets the
//! path of a file descriptor. Other systems have no such path, and get the canonical one.

use std::fs::{self, File};
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};

const DESCRIPTORS: &str = "/proc/self/fd/";

/// Returns the path of `directory` through its descriptor. It is valid until that is closed.
pub(crate) fn pinned_path(directory: &File) -> Option<PathBuf> {
    let path = Path::new(DESCRIPTORS).join(directory.as_raw_fd().to_string());
    path.is_dir().then_some(path)
}

/// Replaces the pinned paths in a message with the names that the user knows.
pub(crate) fn with_real_paths(message: &str) -> String {
    let mut parts = message.split(DESCRIPTORS);
    let mut resolved = parts.next().unwrap_or_default().to_owned();

    for part in parts {
        let rest = part.trim_start_matches(|character: char| character.is_ascii_digit());
        let descriptor = &part[..part.len() - rest.len()];

        let pinned = Path::new(DESCRIPTORS).join(descriptor);
        let real = fs::read_link(&pinned).unwrap_or(pinned);

        resolved.push_str(&real.to_string_lossy());
        resolved.push_str(rest);
    }
    resolved
}
