//! Checks the SSTs and blob files that the manifest names, by their paths.
//!
//! A running database keeps their descriptors and their metadata. So it does not notice a removed
//! file or a damaged footer, although it would not open again.

use std::io::ErrorKind;

use engine_traits::{Error, Result};

use super::hooks;
use crate::database::{Database, Db};
use crate::encrypted::DatabaseFiles;
use crate::error::{from_io, from_rocks};
use crate::{RocksEngine, blobs, directory, sst_index};

/// An SST or a blob file that was live when it was listed.
#[derive(Debug, PartialEq, Eq)]
pub struct LiveFile {
    name: String,
    bytes: u64,
}

impl LiveFile {
    /// Lists the files of a running engine.
    pub fn all_of(engine: &RocksEngine) -> Result<Vec<LiveFile>> {
        list(engine.database.db())
    }

    /// Opens the file as the next start would. Lasting damage makes it count as corrupt.
    pub fn reopen(&self, engine: &RocksEngine) -> Result<()> {
        let database = &engine.database;
        let Err(error) = self.open(database) else {
            return Ok(());
        };

        // A compaction may have deleted it.
        if !list(database.db())?.contains(self) {
            return Ok(());
        }

        if let Some(corrupt_files) = &database.corrupt_files {
            match error {
                // It counts only if it recurs.
                Error::Io(_) => _ = corrupt_files.record(&error),
                // A damaged footer can also look like an unsupported format.
                _ => corrupt_files.insert(&self.name),
            }
        }
        Err(error)
    }

    fn open(&self, database: &Database) -> Result<()> {
        if let Some(problem) = self.length_problem(database.db(), &database.files)? {
            return Err(Error::Corruption(format!("{} {problem}", self.name)));
        }

        // A start reads nothing of a blob file.
        if blobs::file_number(&self.name).is_some() {
            return Ok(());
        }

        let options = directory::read_only_options(&database.files);
        hooks::open_sst(&options, &database.path().join(&self.name))
    }

    fn length_problem(&self, db: &Db, files: &DatabaseFiles) -> Result<Option<String>> {
        let path = db.path().join(&self.name);

        match files.access.size(&path) {
            Ok(bytes) if bytes >= self.bytes => Ok(None),
            Ok(bytes) => Ok(Some(format!(
                "has only {bytes} of its {} bytes",
                self.bytes
            ))),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Some("is missing".to_owned())),
            Err(error) => Err(from_io(&path, &error)),
        }
    }
}

fn list(db: &Db) -> Result<Vec<LiveFile>> {
    let ssts = db.live_files().map_err(|error| from_rocks(&error))?;
    let ssts = ssts.iter().map(|sst| LiveFile {
        name: sst_index::file_name(sst).to_owned(),
        bytes: sst.size as u64,
    });

    let blob_files = blobs::live_files(db).into_iter();
    let blob_files = blob_files.map(|(number, bytes)| LiveFile {
        name: blobs::file_name(number),
        bytes,
    });

    Ok(ssts.chain(blob_files).collect())
}

/// A live SST or blob file that is missing or truncated.
pub(crate) struct IncompleteFile {
    pub(crate) name: String,
    pub(super) problem: String,
}

/// Compares the live files with the manifest. RocksDB itself checks only the first few SSTs.
///
/// In a running database, the result may include a file that a compaction has just deleted.
pub(crate) fn incomplete_files(db: &Db, files: &DatabaseFiles) -> Result<Vec<IncompleteFile>> {
    let mut incomplete = Vec::new();

    for file in list(db)? {
        if let Some(problem) = file.length_problem(db, files)? {
            let name = file.name;
            incomplete.push(IncompleteFile { name, problem });
        }
    }
    Ok(incomplete)
}
