//! The data directory of a standalone PD: its lock, and its encryption at rest.

use std::fs::{DirBuilder, File, TryLockError};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

use anyhow::bail;
use data_files::internal::Registration;
use encryption::internal::{Encryption, Layout};
use runtime::Clock;

/// The subdirectory of the metadata engine.
pub(crate) const META: &str = "meta";
/// The subdirectory of the member's Raft log and snapshots.
pub(crate) const MEMBER: &str = "member";

/// The metadata contains user keys, so only this user may read it.
const DIRECTORY_MODE: u32 = 0o700;

/// Keeps a data directory locked, and encrypted if it has data keys.
pub(crate) struct DataDir {
    _registration: Option<Registration>,
    _lock: File,
}

impl DataDir {
    /// Creates or opens the directory, and rewrites all of it as `config` says. PD's data is small.
    pub(crate) fn open(path: &Path, config: &encryption::Config) -> anyhow::Result<DataDir> {
        let mut builder = DirBuilder::new();
        builder.recursive(true).mode(DIRECTORY_MODE).create(path)?;

        // The engines lock their own subdirectories, but only after the files have been rewritten.
        let lock = File::open(path)?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => bail!("it is in use by another process"),
            Err(TryLockError::Error(error)) => bail!("cannot lock: {error}"),
        }

        let layout = Layout::below(path, &[META, MEMBER]);
        let keys = Encryption::open(layout, config, Clock::system())?;
        let registration = keys.register(path);

        if registration.is_some() {
            let rewritten_files = keys.rewrite_outdated(None)?;
            let method = config.data_encryption_method.name();
            tracing::info!(method, rewritten_files, "opened the data keys");
        }

        Ok(DataDir {
            _registration: registration,
            _lock: lock,
        })
    }
}
