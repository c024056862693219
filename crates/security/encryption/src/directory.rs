//! Lists the files of a data directory, and replaces one atomically.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use data_files::{Obsolete, UNFINISHED_COPY_SUFFIX};

use crate::error::{Error, Result};

/// The root of a file system has this directory, which only the superuser may read.
const LOST_AND_FOUND: &str = "lost+found";

/// The files in which the engines keep only their versions, positions and options.
const NAMES_WITHOUT_DATA: [&str; 8] = [
    "CURRENT", "FORMAT", "IDENTITY", "LIVE-LOG", "LOG", "OWNER", "SYNCED", "vote",
];
/// The beginnings of such names.
const PREFIXES_WITHOUT_DATA: [&str; 2] = ["LOG.old.", "OPTIONS-"];

/// Returns whether a file may have keys or values, and so counts as protected or as plain.
pub(crate) fn may_hold_data(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();

    let has_prefix = |prefix: &&str| name.starts_with(prefix);
    !NAMES_WITHOUT_DATA.contains(&name.as_ref()) && !PREFIXES_WITHOUT_DATA.iter().any(has_prefix)
}

/// Returns whether a file outlives the start of its engine, and can be copied before it.
///
/// RocksDB replaces its WAL, its manifest and `CURRENT` when it opens. A copy of those would hide
/// the zeros by which it recognizes a power loss.
pub(crate) fn is_rewritten_at_start(path: &Path, large_database: Option<&Path>) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();

    match name.rsplit_once('.') {
        Some((_, "sst")) => path.parent() != large_database,
        Some((_, "raftlog" | "rewrite")) => true,
        Some(_) => false,
        None => name == "IDENTITY" || name.starts_with("OPTIONS-"),
    }
}

/// Turns the absence of a file into `None`. A running engine deletes files at any time.
fn if_present<T>(result: io::Result<T>, path: &Path) -> Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some).map_err(Error::at(path)),
    }
}

/// Returns all regular files below `directories`, which need not exist. It follows symbolic links,
/// with which operators move the Raft log to another disk.
pub(crate) fn files_below(directories: &[PathBuf]) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    let mut visited = BTreeSet::new();
    let mut pending = directories.to_vec();

    while let Some(path) = pending.pop() {
        let resolved = match fs::canonicalize(&path) {
            // A dangling link is an error. It may lead to a disk that is not mounted.
            Err(error) if error.kind() == ErrorKind::NotFound && !path.is_symlink() => continue,
            resolved => resolved.map_err(Error::at(&path))?,
        };
        if path.ends_with(LOST_AND_FOUND) || !visited.insert(resolved) {
            continue;
        }

        if path.is_file() {
            files.push(path);
        } else if path.is_dir() {
            let entries = if_present(fs::read_dir(&path), &path)?;
            for entry in entries.into_iter().flatten() {
                pending.push(entry.map_err(Error::at(&path))?.path());
            }
        }
    }

    files.sort();
    Ok(files)
}

/// Opens a file for reading, unless it is gone or empty.
///
/// RocksDB holds a POSIX lock on its empty `LOCK` file. A process loses such a lock when it closes
/// any descriptor of the file.
pub(crate) fn open_unless_empty(path: &Path) -> Result<Option<fs::File>> {
    match if_present(fs::metadata(path), path)? {
        Some(metadata) if metadata.len() > 0 => if_present(fs::File::open(path), path),
        _ => Ok(None),
    }
}

/// Replaces `path` with the file that `write` creates and syncs at the path that it gets.
pub(crate) fn replace<T>(path: &Path, write: impl FnOnce(&Path) -> Result<T>) -> Result<T> {
    let mut staged = path.to_owned();
    staged.as_mut_os_string().push(UNFINISHED_COPY_SUFFIX);

    let written = write(&staged).inspect_err(|_| {
        // On a full disk this frees the space. If it fails, `remove_staged` does so later.
        let _ = Obsolete::UnfinishedCopy.remove(&staged);
    })?;

    fs::rename(&staged, path).map_err(Error::at(path))?;
    sync_parent(path)?;
    Ok(written)
}

/// Removes what [`replace`] has left below `directories` in a crash.
pub(crate) fn remove_staged(directories: &[PathBuf]) -> Result<()> {
    for path in files_below(directories)? {
        if path.to_string_lossy().ends_with(UNFINISHED_COPY_SUFFIX) {
            Obsolete::UnfinishedCopy
                .remove(&path)
                .map_err(Error::at(&path))?;
        }
    }
    Ok(())
}

/// Makes the name of the file `path` survive a power loss.
pub(crate) fn sync_parent(path: &Path) -> Result<()> {
    let mut parent = std::path::absolute(path).map_err(Error::at(path))?;
    parent.pop();

    let synced = fs::File::open(&parent).and_then(|directory| directory.sync_all());
    synced.map_err(Error::at(&parent))
}
