//! Checks a directory before it is opened: it holds nothing, a database of this engine, or foreign
//! data.
//!
//! RocksDB would create its files next to any others, and would open any database given its column
//! families. This check changes nothing.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use data_files::DataFiles;
use engine_traits::{Cf, Error, Result};
use rocksdb::{DBWithThreadMode, IteratorMode, Options, SingleThreaded};

use crate::encrypted::DatabaseFiles;
use crate::error::{from_io, from_open};
use crate::live_log;

/// RocksDB's name of the file that names the valid manifest; it is written last at creation.
pub(crate) const CURRENT: &str = "CURRENT";

/// The name of an empty marker column family. Older versions reject a directory that has it, and
/// print the name as the reason.
pub(crate) const FENCE: &str = "Raft logs belong to it, which only a later version reads";

/// Fails unless the directory is absent, empty, partly created by this engine, or a database of
/// this engine. Returns the names of its column families.
pub(crate) fn check(path: &Path, files: &DatabaseFiles) -> Result<Vec<String>> {
    let foreign = |detail: String| Error::ForeignDirectory {
        path: path.to_owned(),
        detail,
    };
    let entries = match std::fs::read_dir(path) {
        Ok(entries) => entries,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) if error.kind() == ErrorKind::NotADirectory => {
            return Err(foreign("it is not a directory".into()));
        }
        Err(error) => return Err(from_io(path, &error)),
    };
    let mut names = Vec::new();
    for entry in entries {
        let entry = entry.map_err(|error| from_io(path, &error))?;
        names.push(entry.file_name().to_string_lossy().into_owned());
    }
    names.sort();
    if !names.iter().any(|name| name == CURRENT) {
        // An interrupted creation leaves a few files, but no data.
        if let Some(name) = names.iter().find(|name| is_data_file(name)) {
            return Err(Error::Corruption(format!(
                "{}: there is data, {name}, but the file {CURRENT} is missing",
                path.display()
            )));
        }
        return match names.iter().find(|name| !is_creation_file(name)) {
            Some(name) => Err(foreign(format!("it holds {name} and no database"))),
            None => Ok(Vec::new()),
        };
    }
    check_column_families(path, files)
}

/// Returns whether RocksDB has created a database in `path`.
pub(crate) fn has_database(path: &Path) -> bool {
    path.join(CURRENT).exists()
}

/// Returns the manifest that [`CURRENT`] names, if that can be read and the manifest exists.
pub(crate) fn current_manifest(path: &Path, files: &DataFiles) -> Option<PathBuf> {
    let name = files.read(&path.join(CURRENT)).ok()?;
    let manifest = path.join(String::from_utf8_lossy(&name).trim_end());

    manifest.is_file().then_some(manifest)
}

fn check_column_families(path: &Path, files: &DatabaseFiles) -> Result<Vec<String>> {
    let foreign = |detail: String| Error::ForeignDirectory {
        path: path.to_owned(),
        detail,
    };
    let options = read_only_options(files);
    let found = DBWithThreadMode::<SingleThreaded>::list_cf(&options, path)
        .map_err(|error| from_open(path, &error))?;
    let unknown: Vec<&str> = found
        .iter()
        .map(String::as_str)
        .filter(|name| Cf::from_name(name).is_none() && *name != FENCE)
        .collect();
    if !unknown.is_empty() {
        return Err(foreign(format!(
            "unknown column families: {}",
            unknown.join(", ")
        )));
    }

    let missing: Vec<&str> = Cf::ALL
        .map(Cf::name)
        .into_iter()
        .filter(|name| !found.iter().any(|f| f == name))
        .collect();
    if missing.is_empty() {
        return Ok(found);
    }
    // Column families are created one after another, and data comes only after all of them.
    if has_data(path, files, &found)? {
        return Err(foreign(format!(
            "a database with data and without the column families {}",
            missing.join(", ")
        )));
    }
    Ok(found)
}

fn has_data(path: &Path, files: &DatabaseFiles, cfs: &[String]) -> Result<bool> {
    let options = read_only_options(files);
    let db = DBWithThreadMode::<SingleThreaded>::open_cf_for_read_only(&options, path, cfs, false)
        .map_err(|error| from_open(path, &error))?;
    for name in cfs {
        if let Some(cf) = db.cf_handle(name)
            && let Some(entry) = db.iterator_cf(cf, IteratorMode::Start).next()
        {
            return entry.map(|_| true).map_err(|error| from_open(path, &error));
        }
    }
    Ok(false)
}

/// Returns options that open a directory without changing it.
pub(crate) fn read_only_options(files: &DatabaseFiles) -> Options {
    let mut options = Options::default();
    // Without this, RocksDB tries to drop the WAL records from the manifest, which crashes in
    // read-only mode.
    options.set_track_and_verify_wals_in_manifest(true);
    files.apply_to(&mut options);
    options
}

fn is_data_file(name: &str) -> bool {
    name == live_log::MARKER
        || [".sst", ".log", ".blob"]
            .iter()
            .any(|suffix| name.ends_with(suffix))
}

fn is_creation_file(name: &str) -> bool {
    matches!(name, "LOCK" | "LOG" | "IDENTITY" | "lost+found")
        || ["LOG.old.", "MANIFEST-", "OPTIONS-"]
            .iter()
            .any(|prefix| name.starts_with(prefix))
        || name.ends_with(".dbtmp")
}
