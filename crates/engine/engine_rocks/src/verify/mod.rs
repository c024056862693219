//! Verifies a directory before RocksDB opens it for writing.
//!
//! That open replaces the manifest and the WAL, and deletes every file that the manifest does not
//! name. So all checks come first, and an operator can still put a damaged file back:
//!
//! 1. The manifest has all its synced records ([`manifest`]).
//! 2. The directory holds a database of this engine, or nothing ([`directory`]).
//! 3. The WAL files have all their synced records ([`wal_recovery`], [`live_log`]).
//! 4. RocksDB opens the database read-only, and each live SST and blob file has its full length.
//! 5. The data without which the owner cannot start is readable ([`StartData`]).
//!
//! Steps 1 and 3 mark torn records behind the synced ones. Nothing else is written.

mod hooks;
mod live_files;
mod manifest;

use std::collections::BTreeSet;
use std::fs::{File, TryLockError};
use std::path::Path;

use data_files::{DataFiles, create_dir_durably};
use engine_traits::{Cf, Error, Result};
use rocksdb::properties::MIN_LOG_NUMBER_TO_KEEP;
use rocksdb::{DBRecoveryMode, Options};

pub use self::live_files::LiveFile;
pub(crate) use self::live_files::incomplete_files;
use crate::blobs::{self, FileNumber};
use crate::config::Config;
use crate::database::Db;
use crate::directory::{self, FENCE};
use crate::encrypted::DatabaseFiles;
use crate::error::{from_io, from_open, from_rocks};
use crate::{live_log, wal_recovery};

/// RocksDB reads this file only after it has begun to write.
const IDENTITY: &str = "IDENTITY";

/// The only key of the default column family that a store reads at its start.
const STORE_IDENT_KEY: &[u8] = b"\x01\x01";

/// What the owner of a database reads when it starts.
#[derive(Clone, Copy)]
pub(crate) enum StartData {
    /// The owner may be any program.
    Unknown,
    /// The identity of a store and the states of its regions. Damage in its other data heals later.
    StoreState,
    /// As PD does.
    All,
}

impl StartData {
    fn read(self, db: &Db) -> std::result::Result<(), rocksdb::Error> {
        let cfs: &[Cf] = match self {
            StartData::Unknown => return Ok(()),
            StartData::StoreState => &[Cf::Raft],
            StartData::All => &Cf::ALL,
        };

        // An interrupted creation has only some column families.
        for handle in cfs.iter().filter_map(|cf| db.cf_handle(cf.name())) {
            let mut entries = db.raw_iterator_cf(&handle);

            entries.seek_to_first();
            while entries.valid() {
                entries.next();
            }
            entries.status()?;
        }

        db.get(STORE_IDENT_KEY).map(drop)
    }
}

/// Keeps other engines out of a directory. RocksDB takes its own lock too late for the checks,
/// which would mistake the work of a running engine for damage.
pub(crate) struct DirectoryLock(Option<File>);

impl DirectoryLock {
    /// Creates the directory if there is none.
    pub(crate) fn acquire(path: &Path) -> Result<DirectoryLock> {
        // The checks and RocksDB report what is wrong with the path.
        let created = create_dir_durably(path);
        let Ok(directory) = created.and_then(|()| File::open(path)) else {
            return Ok(DirectoryLock(None));
        };

        match directory.try_lock() {
            Ok(()) => Ok(DirectoryLock(Some(directory))),
            Err(TryLockError::WouldBlock) => Err(Error::Locked {
                path: path.to_owned(),
                detail: "another engine has it open".to_owned(),
            }),
            // Some network file systems cannot lock a directory. RocksDB's lock still holds there.
            Err(TryLockError::Error(_)) => Ok(DirectoryLock(None)),
        }
    }
}

impl Drop for DirectoryLock {
    fn drop(&mut self) {
        // Closing is not enough while a child process is between `fork` and `exec`.
        if let Some(directory) = &self.0 {
            let _ = directory.unlock();
        }
    }
}

/// What the checks have found in an intact directory.
#[derive(Default)]
pub(crate) struct Verified {
    pub(crate) is_fenced: bool,
    /// The blob files that the manifest does not name.
    pub(crate) leftover_blob_files: BTreeSet<FileNumber>,
}

/// Runs all checks.
pub(crate) fn before_open(
    path: &Path,
    files: &DatabaseFiles,
    config: &Config,
    start_data: StartData,
) -> Result<Verified> {
    manifest::check(path, &files.access)?;
    wal_recovery::prepare_manifest(path, files)?;

    let cfs = directory::check(path, files)?;
    if !directory::has_database(path) {
        return Ok(Verified::default());
    }

    let identity = path.join(IDENTITY);
    if identity.exists() {
        let read = files.access.read(&identity);
        read.map_err(|error| from_io(&identity, &error))?;
    }

    let synced_wal = live_log::read(path);
    wal_recovery::prepare(path, files, synced_wal)?;

    let db = open_without_wal(path, files, config, &cfs).map_err(with_remedy)?;
    if let Some(synced_wal) = synced_wal {
        let oldest_needed = db.property_int_value(MIN_LOG_NUMBER_TO_KEEP);
        let oldest_needed = oldest_needed.map_err(|error| from_rocks(&error))?;

        live_log::check(path, synced_wal, oldest_needed.unwrap_or(0))?;
    }

    if let Some(file) = incomplete_files(&db, files)?.first() {
        return Err(Error::Corruption(format!(
            "{}: the file {}. Restore it or replace this server",
            path.join(&file.name).display(),
            file.problem
        )));
    }

    start_data
        .read(&db)
        .map_err(|error| with_remedy(from_rocks(&error)))?;

    Ok(Verified {
        is_fenced: cfs.iter().any(|name| name == FENCE),
        leftover_blob_files: blobs::leftover_files(&db)?,
    })
}

fn with_remedy(error: Error) -> Error {
    match error {
        Error::Corruption(text) => {
            let text = text.trim_end_matches('.');
            Error::Corruption(format!(
                "{text}. Restore the damaged file or replace this server"
            ))
        }
        error => error,
    }
}

/// Verifies a small, closed database with all its data, if `path` exists. Unlike an open, this
/// replaces and deletes no file.
pub fn verify_database(path: &Path, config: &Config, files: DataFiles) -> Result<()> {
    if !path.exists() {
        return Ok(());
    }

    let _lock = DirectoryLock::acquire(path)?;
    before_open(path, &DatabaseFiles::new(files), config, StartData::All).map(drop)
}

/// Makes a database record what the next verification needs to know of its manifest.
pub(crate) fn track_manifest(options: &mut Options, path: &Path, files: &DatabaseFiles) {
    hooks::listen_to_syncs(options, manifest::Tracker::new(path, &files.access));
}

/// Opens the state that the manifest describes. A replay of the WAL would double the time of a
/// start after a crash.
fn open_without_wal(
    path: &Path,
    files: &DatabaseFiles,
    config: &Config,
    cfs: &[String],
) -> Result<Db> {
    let mut options = directory::read_only_options(files);
    options.set_wal_recovery_mode(DBRecoveryMode::SkipAnyCorruptedRecord);
    hooks::skip_wal_replay(&mut options);

    // With these, RocksDB reads the same SSTs as when it opens for writing.
    options.set_max_open_files(config.open_files());
    options.set_skip_stats_update_on_db_open(true);

    let fails_if_wal_exists = false;
    Db::open_cf_for_read_only(&options, path, cfs, fails_if_wal_exists)
        .map_err(|error| from_open(path, &error))
}
