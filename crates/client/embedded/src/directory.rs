//! The directory of a database: a format marker, and RocksDB in a subdirectory.
//!
//! A new directory gets the marker under a draft name, then RocksDB, and then the marker's final
//! name. So an open repeats a creation that was interrupted, but never replaces a lost RocksDB with
//! an empty one. It changes nothing in a directory that it rejects.

use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind, Write as _};
use std::path::{Path, PathBuf};

use data_files::{create_dir_durably, make_dir_private};
use engine_rocks::RocksEngine;

use crate::pinned_path::pinned_path;
use crate::{Error, Result};

const FORMAT: u64 = 1;

/// A server has a marker of this name too, with other contents. So each rejects the other's data.
const MARKER: &str = "FORMAT";
const MARKER_DRAFT: &str = "FORMAT.embedded";
/// The marker's first line is this text and the format.
const MARKER_PREFIX: &str = "embedded database, format ";

const ENGINE: &str = "rocksdb";
/// The file that every RocksDB database has.
const ENGINE_CURRENT: &str = "rocksdb/CURRENT";
/// A file that `engine_rocks` adds, and no other program's RocksDB has.
const ENGINE_LIVE_LOG: &str = "rocksdb/LIVE-LOG";
/// The root of an empty ext4 volume has this entry.
const LOST_AND_FOUND: &str = "lost+found";

/// A directory that this process has locked.
pub(crate) struct Directory {
    path: PathBuf,
    /// The lock is on the directory itself, so that it needs no new file.
    handle: File,
    /// A duplicate of `handle`, through which RocksDB finds its files.
    pin: Option<File>,
}

impl Directory {
    /// Locks a directory, and creates it if it is absent.
    pub(crate) fn lock(path: &Path) -> Result<Directory> {
        let path = std::path::absolute(path)
            .map_err(|error| Error::Invalid(format!("the path {path:?} is invalid: {error}")))?;
        let failed = |error| io_error(&path, &error);

        if path.exists() && !path.is_dir() {
            return Err(foreign(&path, "it is not a directory"));
        }
        create_dir_durably(&path).map_err(failed)?;

        // The program may later change its working directory, or the target of a symlink.
        let resolved = path.canonicalize().map_err(failed)?;
        let handle = File::open(&resolved).map_err(failed)?;
        let pin = handle.try_clone().map_err(failed)?;

        match handle.try_lock() {
            Ok(()) => Ok(Directory {
                path: resolved,
                handle,
                pin: Some(pin),
            }),
            Err(TryLockError::WouldBlock) => Err(Error::DirectoryInUse { path }),
            Err(TryLockError::Error(error)) => Err(failed(error)),
        }
    }

    /// Returns the path of RocksDB, which stays valid if the directory is renamed.
    pub(crate) fn engine_path(&self) -> PathBuf {
        let pinned = self.pin.as_ref().and_then(pinned_path);
        pinned.as_ref().unwrap_or(&self.path).join(ENGINE)
    }

    /// Opens the engine of a database, or creates one in an empty directory.
    pub(crate) fn open_engine(&self, config: &engine_rocks::Config) -> Result<RocksEngine> {
        let failed = |error| io_error(&self.path, &error);
        let open = || RocksEngine::open(self.engine_path(), config).map_err(Error::of_engine);

        match fs::read(self.path.join(MARKER)) {
            Ok(marker) => {
                self.check_database(&String::from_utf8_lossy(&marker))?;
                make_dir_private(&self.path.join(ENGINE)).map_err(failed)?;
                open()
            }
            Err(error) if error.kind() == ErrorKind::NotFound => {
                self.check_unused()?;
                self.write_draft().map_err(failed)?;

                let engine = open()?;
                self.publish_draft().map_err(failed)?;
                Ok(engine)
            }
            Err(error) => Err(failed(error)),
        }
    }

    fn check_database(&self, marker: &str) -> Result<()> {
        let path = self.path.clone();

        match parse_marker(marker) {
            Some(FORMAT) => {}
            Some(format) if format > FORMAT => return Err(Error::NewerFormat { path, format }),
            _ if self.has_engine() => return Err(self.damaged_marker()),
            _ => {
                let reason = format!("its file {MARKER} is that of a server or another program");
                return Err(foreign(&path, &reason));
            }
        }

        let current = path.join(ENGINE_CURRENT);
        check_exists(&current)?;

        // RocksDB reports a lost manifest as an I/O error, and a malformed `CURRENT` as corruption.
        let text = fs::read_to_string(&current).unwrap_or_default();
        match text.strip_suffix('\n') {
            Some(manifest) => check_exists(&path.join(ENGINE).join(manifest)),
            None => Ok(()),
        }
    }

    fn has_engine(&self) -> bool {
        self.path.join(ENGINE_LIVE_LOG).exists()
    }

    fn damaged_marker(&self) -> Error {
        let marker = self.path.join(MARKER);

        Error::Corrupt(format!(
            "{marker:?} is damaged or missing: restore it. If this version has written the \
             database, its text is \"{MARKER_PREFIX}{FORMAT}\""
        ))
    }

    /// Returns whether RocksDB is open. It locks its subdirectory.
    fn is_engine_open(&self) -> bool {
        let Ok(subdirectory) = File::open(self.engine_path()) else {
            return false;
        };

        match subdirectory.try_lock() {
            Ok(()) => {
                unlock(&subdirectory);
                false
            }
            Err(error) => matches!(error, TryLockError::WouldBlock),
        }
    }

    /// Fails unless the directory is empty, or has only what an interrupted creation leaves.
    fn check_unused(&self) -> Result<()> {
        let failed = |error| io_error(&self.path, &error);
        let has_draft = self.path.join(MARKER_DRAFT).exists();

        if !has_draft && self.has_engine() {
            return Err(self.damaged_marker());
        }

        for entry in fs::read_dir(&self.path).map_err(failed)? {
            let name = entry.map_err(failed)?.file_name();

            let is_ours = name == MARKER_DRAFT || (has_draft && name == ENGINE);
            if !is_ours && name != LOST_AND_FOUND {
                let reason = format!("it has {name:?} and no file {MARKER}");
                return Err(foreign(&self.path, &reason));
            }
        }
        Ok(())
    }

    fn write_draft(&self) -> io::Result<()> {
        let mut draft = File::create(self.path.join(MARKER_DRAFT))?;
        writeln!(draft, "{MARKER_PREFIX}{FORMAT}")?;

        draft.sync_all()?;
        self.handle.sync_all()
    }

    fn publish_draft(&self) -> io::Result<()> {
        // The engine's subdirectory must be durable before the marker promises it.
        self.handle.sync_all()?;

        fs::rename(self.path.join(MARKER_DRAFT), self.path.join(MARKER))?;
        self.handle.sync_all()
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        // If a waker drops the last `Db` on a thread of the database, RocksDB closes a moment
        // later. The number of the pin must not come to name another directory before that.
        if self.is_engine_open() {
            std::mem::forget(self.pin.take());
        }

        unlock(&self.handle);
    }
}

/// Closing is not enough while a child process is between `fork` and `exec`: it shares the handle.
fn unlock(directory: &File) {
    if let Err(error) = directory.unlock() {
        tracing::warn!(%error, "failed to unlock the directory");
    }
}

fn check_exists(path: &Path) -> Result<()> {
    match path.try_exists() {
        Ok(true) => Ok(()),
        Ok(false) => Err(Error::Corrupt(format!("{path:?} is missing"))),
        Err(error) => Err(io_error(path, &error)),
    }
}

fn parse_marker(marker: &str) -> Option<u64> {
    let first_line = marker.lines().next()?;
    first_line.strip_prefix(MARKER_PREFIX)?.parse().ok()
}

fn foreign(path: &Path, reason: &str) -> Error {
    Error::ForeignDirectory {
        path: path.to_owned(),
        reason: reason.to_owned(),
    }
}

fn io_error(path: &Path, error: &io::Error) -> Error {
    Error::Unavailable(format!("{path:?}: {error}"))
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn path_of_an_engine_that_outlives_the_directory_stays_valid() {
        let root = tempfile::tempdir().unwrap();
        let directory = Directory::lock(root.path()).unwrap();

        let config = engine_rocks::Config::default();
        let _engine = directory.open_engine(&config).unwrap();
        let engine_path = directory.engine_path();

        drop(directory);

        let expected = root.path().canonicalize().unwrap().join(ENGINE);
        assert_eq!(engine_path.canonicalize().unwrap(), expected);
    }
}
