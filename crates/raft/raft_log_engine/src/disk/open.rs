//! Opens a log: the checks before raft-engine reads its files, and the repairs afterwards.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use data_files::DataFiles;
use parking_lot::{Mutex, RwLock};
use raft_engine::{Engine, ReadableSize, RecoveryMode};

use super::files::{DiskState, Files};
use super::purge::Purge;
use super::size_limit::SizeLimit;
use super::{Config, DiskLog, Shared, caught, directory, encode};
use crate::{Durability, Error, RaftLog as _, Result};

impl DiskLog {
    /// Opens the log in `config.dir`, or creates one there, with all files opened through
    /// `data_files`. A torn write at its end is truncated.
    ///
    /// # Errors
    ///
    /// Fails with [`Error::Config`], [`Error::InUse`], [`Error::LaterFormat`], or
    /// [`Error::Corruption`], which names the file or the region. Except for that truncation, these
    /// leave the directory unchanged.
    pub fn open(config: &Config, data_files: &DataFiles) -> Result<DiskLog> {
        static NUMBERS: AtomicU64 = AtomicU64::new(1);
        let mut problems = config.validate();
        let text = config.dir.to_str().unwrap_or_default();
        if text.is_empty() {
            problems.push("dir is not set, or is not valid UTF-8".into());
        }
        if !problems.is_empty() {
            return Err(Error::Config(problems));
        }
        let (files, synced) = directory::prepare(&config.dir, data_files)?;
        let disk = Arc::new(DiskState::new(synced));
        let system = Arc::new(Files::new(Arc::clone(&disk), data_files.clone()));
        let open = || Engine::open_with_file_system(settings(config, text), system.clone());
        let opened = caught(open)?;
        let engine = opened.map_err(|error| open_error(error, &config.dir, &files, &system))?;
        // Syncs the names of the first files; raft-engine syncs those of later ones.
        let names = directory::sync(&config.dir);
        names.map_err(|error| Error::Io(format!("{}: {error}", config.dir.display())))?;
        let log = DiskLog {
            shared: Arc::new(Shared {
                engine,
                disk,
                directory: config.dir.clone(),
                number: NUMBERS.fetch_add(1, Ordering::Relaxed),
                purge: Mutex::new(Purge::unknown()),
                writes_in_flight: RwLock::new(()),
                purge_threshold: config.purge_threshold.0,
                size_limit: Mutex::new(SizeLimit::new(config.purge_threshold.0)),
            }),
        };
        log.compact_again()?;
        Ok(log)
    }

    /// Removes compacted entries that have reappeared: see [`encode`].
    fn compact_again(&self) -> Result<()> {
        let mut batch = raft_engine::LogBatch::default();
        for region_id in self.regions() {
            let Some(stored) = self.indexes(region_id) else {
                continue;
            };
            let get = |key: &[u8]| self.shared.engine.get(region_id, key);
            if let Some(command) = encode::compact_again(region_id, &stored, get)? {
                batch.add_command(region_id, command);
            }
        }
        self.commit(&mut batch, Durability::Buffered)
    }
}

fn settings(config: &Config, directory: &str) -> raft_engine::Config {
    raft_engine::Config {
        dir: directory.to_owned(),
        recovery_mode: RecoveryMode::TolerateTailCorruption,
        recovery_threads: config.recovery_threads,
        target_file_size: ReadableSize(config.target_file_size.0),
        purge_threshold: ReadableSize(config.purge_threshold.0),
        batch_compression_threshold: ReadableSize(config.batch_compression_threshold.0),
        // With recycling, a reader during a purge might get the data written over its entry.
        enable_log_recycle: false,
        ..raft_engine::Config::default()
    }
}

pub(super) fn open_error(
    error: raft_engine::Error,
    directory: &Path,
    files: &[PathBuf],
    system: &Arc<Files>,
) -> Error {
    match error {
        // This error comes from the `files` module and names the location.
        raft_engine::Error::Io(error) if error.kind() == std::io::ErrorKind::InvalidData => {
            Error::Corruption(error.to_string())
        }
        raft_engine::Error::Io(error) => Error::Io(format!("{}: {error}", directory.display())),
        // The configuration is valid and the path is a directory, so the cause must be the lock.
        raft_engine::Error::Other(_) => Error::InUse(directory.to_owned()),
        error => {
            let broken = caught(|| directory::first_broken(files, system));
            let broken = broken.ok().flatten().unwrap_or(directory);
            Error::Corruption(format!("{}: {error}", broken.display()))
        }
    }
}
