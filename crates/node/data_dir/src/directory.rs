//! The data directory: its layout, and the lock that keeps a second server out.
//!
//! The lock is an advisory file lock on `LOCK`, which the OS releases however the process ends. The
//! file contains the holder's process id. A directory that only another version can read is
//! rejected: see `format_mark`.
//!
//! All user data is in subdirectories that only the server's user can enter. An existing data
//! directory itself keeps its mode, because it may be a mount point that other programs use too.

use std::fs::{File, OpenOptions, TryLockError};
use std::io::{Read as _, Seek as _, Write as _};
use std::path::{Path, PathBuf};

use data_files::{create_dir_durably, make_dir_private};
use node_config::Config;
use pd_group::check_metadata_exists;

use crate::{Error, Result, format_mark};

/// The subdirectories of the embedded PD.
const PD: &str = "pd";
const PD_MEMBER: &str = "pd-member";

/// Fails if a node on RocksDB would create a database or a log in the place of a lost one.
pub fn check_nothing_is_missing(config: &Config) -> Result<()> {
    let path = &config.storage.data_dir;
    let rejected = |reason| Error::Unusable {
        path: path.clone(),
        reason,
    };

    format_mark::check_subdirectories(path).map_err(rejected)?;

    if config.pd.endpoints.is_empty() {
        check_metadata_exists(&path.join(PD_MEMBER), &path.join(PD)).map_err(rejected)?;
    }
    Ok(())
}

/// A data directory that this server has locked.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    /// Holds the lock while it is open.
    _lock: File,
}

impl DataDir {
    /// Creates the directory if it does not exist, and locks it.
    pub fn open(path: &Path) -> Result<DataDir> {
        let rejected = |reason: String| Error::Unusable {
            path: path.to_owned(),
            reason,
        };
        create_dir_durably(path).map_err(|error| rejected(format!("cannot create: {error}")))?;
        let path = path
            .canonicalize()
            .map_err(|error| rejected(error.to_string()))?;
        let mut lock = OpenOptions::new()
            .create(true)
            .read(true)
            .write(true)
            .truncate(false)
            .open(path.join("LOCK"))
            .map_err(|error| rejected(format!("cannot open LOCK: {error}")))?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                let mut holder = String::new();
                // The holder's process id is only a hint for the error message.
                let _ = lock.read_to_string(&mut holder);
                let holder = match holder.trim() {
                    "" => "another server".to_owned(),
                    pid => format!("another server (process {pid})"),
                };
                return Err(rejected(format!("it is in use by {holder}")));
            }
            Err(TryLockError::Error(error)) => {
                return Err(rejected(format!("cannot lock: {error}")));
            }
        }
        format_mark::claim(&path).map_err(rejected)?;

        let stored = [format_mark::KV, format_mark::RAFT, PD, PD_MEMBER];
        for name in stored.into_iter().chain(format_mark::CLEANED) {
            make_dir_private(&path.join(name)).map_err(|error| rejected(error.to_string()))?;
        }

        let noted = lock
            .set_len(0)
            .and_then(|()| lock.rewind())
            .and_then(|()| writeln!(lock, "{}", std::process::id()));
        noted.map_err(|error| rejected(format!("cannot write LOCK: {error}")))?;
        Ok(DataDir { path, _lock: lock })
    }

    /// Returns the absolute path of the directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the directory of the key-value engine.
    pub fn kv(&self) -> PathBuf {
        self.path.join(format_mark::KV)
    }

    /// Returns the directory of the embedded PD's metadata.
    pub fn pd(&self) -> PathBuf {
        self.path.join(PD)
    }

    /// Returns the directory of the embedded PD's state as a member of the PD group.
    pub fn pd_member(&self) -> PathBuf {
        self.path.join(PD_MEMBER)
    }

    /// Returns the directory for snapshots being received. Its contents are obsolete after a
    /// restart.
    pub fn snapshots(&self) -> PathBuf {
        self.path.join("snap")
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn second_server_cannot_lock_the_directory() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a/b");
        let first = DataDir::open(&path).unwrap();
        let second = DataDir::open(&path).unwrap_err().to_string();
        let me = format!("in use by another server (process {})", std::process::id());
        assert!(second.contains(&me), "{second}");
        drop(first);
        DataDir::open(&path).unwrap();
    }

    #[test]
    fn new_directories_are_private_to_the_user() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a/b");
        drop(DataDir::open(&path).unwrap());
        for made in ["a", "a/b"] {
            let mode = dir
                .path()
                .join(made)
                .metadata()
                .unwrap()
                .permissions()
                .mode();
            assert_eq!(mode & 0o777, 0o700, "{made}");
        }
    }

    #[test]
    fn regular_file_is_rejected_as_data_directory() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let error = DataDir::open(file.path()).unwrap_err().to_string();
        assert!(error.contains("cannot create"), "{error}");
    }
}
