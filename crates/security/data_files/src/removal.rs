//! The one way to remove a file or a directory below a data directory.
//!
//! The caller says why the file is obsolete, and each reason covers only the names that a server
//! gives such files. Any other file may be an operator's, so it stays and is reported.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

/// Ends the name of a copy until it replaces its original. No engine knows such a name.
pub const UNFINISHED_COPY_SUFFIX: &str = ".rewriting";
/// Ends the name of the hard link that RocksDB moves away when it ingests a file.
pub const INGEST_LINK_SUFFIX: &str = ".taken";
/// Ends the name of the database through which RocksDB reads an external SST.
pub const SCRATCH_DATABASE_SUFFIX: &str = ".range";

/// The root of a file system has this directory.
const LOST_AND_FOUND: &str = "lost+found";

/// A kind of file that a server removes, with the condition that the caller has checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obsolete {
    /// A blob file that the verified manifest does not name.
    BlobFile,
    /// The marker of a corrupt file that is out of use.
    CorruptionMarker,
    /// RocksDB's info log in an encrypted directory.
    InfoLog,
    /// A second name of an SST, left by an ingest that has ended.
    IngestLink,
    /// A PD member's vote or its marker of `force-new-cluster`, whose occasion is over.
    MemberMarker,
    /// A file of any name that the caller was asked to overwrite.
    Overwritten,
    /// A Raft log file without a header, or any file of a log whose member has left its group.
    RaftLog,
    /// A file of a closed database that has only served to read an external SST.
    ScratchDatabase,
    /// A file of a Raft snapshot that no transfer and no restore needs.
    Snapshot,
    /// A staged SST that no Raft entry can ingest any more.
    StagedSst,
    /// A temporary file whose writer has ended.
    TempFile,
    /// A copy that has not replaced its original.
    UnfinishedCopy,
}

impl Obsolete {
    /// Removes a file of this kind, if it exists.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::InvalidInput`] if no file of this kind has such a name.
    pub fn remove(self, path: &Path) -> io::Result<()> {
        if !self.covers(name_of(path)) {
            report_foreign(path);

            let reason = format!("{} is not a file of this server", path.display());
            return Err(io::Error::new(ErrorKind::InvalidInput, reason));
        }

        tolerate(&[ErrorKind::NotFound], fs::remove_file(path))
    }

    /// Removes the files of this kind below `dir` in the order of their names, and the directories
    /// that are then empty. It removes a symbolic link, and never what the link leads to.
    pub fn remove_tree(self, dir: &Path) -> io::Result<()> {
        if dir.is_symlink() {
            return fs::remove_file(dir);
        }

        let entries = match fs::read_dir(dir) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            entries => entries?,
        };
        let mut paths = Vec::new();
        for entry in entries {
            paths.push(entry?.path());
        }
        paths.sort();

        for path in &paths {
            let name = name_of(path);

            if !self.covers(name) {
                report_foreign(path);
            } else if !path.is_dir() {
                self.remove(path)?;
            } else if name.ends_with(SCRATCH_DATABASE_SUFFIX) {
                Obsolete::ScratchDatabase.remove_tree(path)?;
            } else {
                self.remove_tree(path)?;
            }
        }

        remove_if_empty(dir)
    }

    fn covers(self, name: &str) -> bool {
        let original = original_of(name);
        let is_numbered = |suffix: &str| original.strip_suffix(suffix).is_some_and(is_number);
        let is_one_of = |names: &[&str]| names.contains(&original);

        match self {
            Obsolete::BlobFile => is_numbered(".blob"),
            Obsolete::CorruptionMarker => name.ends_with(".corrupt"),
            Obsolete::InfoLog => name == "LOG" || name.starts_with("LOG.old."),
            Obsolete::IngestLink => name.ends_with(INGEST_LINK_SUFFIX),
            Obsolete::MemberMarker => name.ends_with(".vote") || name.ends_with(".forced"),
            Obsolete::Overwritten => true,
            Obsolete::RaftLog => {
                [".raftlog", ".rewrite"].into_iter().any(is_numbered)
                    || is_one_of(&["FORMAT", "LOCK", "OWNER", "SYNCED"])
            }
            Obsolete::ScratchDatabase => {
                [".dbtmp", ".log", ".sst"].into_iter().any(is_numbered)
                    || is_one_of(&["CURRENT", "IDENTITY", "LOCK"])
                    || name.starts_with("MANIFEST-")
                    || name.starts_with("OPTIONS-")
                    || Obsolete::InfoLog.covers(name)
            }
            Obsolete::Snapshot => {
                is_number(original)
                    || ["_default", "_lock", "_write"].into_iter().any(is_numbered)
                    || is_one_of(&["made", "message", "received"])
            }
            Obsolete::StagedSst => is_staged_sst(name),
            Obsolete::TempFile => {
                is_number(original) || is_numbered(".dbtmp") || name == "placeholder.tmp"
            }
            Obsolete::UnfinishedCopy => name.ends_with(UNFINISHED_COPY_SUFFIX),
        }
    }
}

/// Removes a directory, unless it has entries or is a mount point.
pub fn remove_if_empty(dir: &Path) -> io::Result<()> {
    let harmless = [
        ErrorKind::DirectoryNotEmpty,
        ErrorKind::NotFound,
        ErrorKind::ResourceBusy,
    ];

    tolerate(&harmless, fs::remove_dir(dir))
}

fn tolerate(kinds: &[ErrorKind], result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if kinds.contains(&error.kind()) => Ok(()),
        result => result,
    }
}

fn report_foreign(path: &Path) {
    if !path.ends_with(LOST_AND_FOUND) {
        tracing::warn!(
            path = %path.display(),
            "unknown file is not removed: move it out of the data directory"
        );
    }
}

/// Returns an empty name for one that is not UTF-8.
fn name_of(path: &Path) -> &str {
    let name = path.file_name().unwrap_or_default();

    name.to_str().unwrap_or_default()
}

/// Returns the name of the file that a copy, a link or a scratch database belongs to.
fn original_of(name: &str) -> &str {
    name.trim_end_matches(UNFINISHED_COPY_SUFFIX)
        .trim_end_matches(INGEST_LINK_SUFFIX)
        .trim_end_matches(SCRATCH_DATABASE_SUFFIX)
}

fn is_number(text: &str) -> bool {
    text.parse::<u64>().is_ok()
}

/// Unlike the name of a live SST, that of a staged one ends with its column family.
fn is_staged_sst(name: &str) -> bool {
    name.ends_with("_default.sst") || name.ends_with("_write.sst")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn create_files(root: &Path, names: &[&str]) {
        for name in names {
            let path = root.join(name);

            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, name).unwrap();
        }
    }

    #[test]
    fn tree_loses_only_the_files_of_its_kind() {
        let root = tempfile::tempdir().unwrap();
        let ours = ["7/0_write", "8/0", "8/0.taken", "8/0.range/000004.log"];
        let foreign = ["7/notes.txt", "photos/2026", "000012.sst"];
        create_files(root.path(), &ours);
        create_files(root.path(), &foreign);

        Obsolete::Snapshot.remove_tree(root.path()).unwrap();

        let exists = |name: &str| root.path().join(name).exists();
        assert_eq!(ours.map(exists), [false; 4]);
        assert_eq!(foreign.map(exists), [true; 3]);
        assert!(!exists("8"));
    }

    #[test]
    fn link_is_not_followed() {
        let root = tempfile::tempdir().unwrap();
        create_files(root.path(), &["elsewhere/1", "snap/0"]);
        std::os::unix::fs::symlink("../elsewhere", root.path().join("snap/2")).unwrap();

        let dir = root.path().join("snap");
        Obsolete::Snapshot.remove_tree(&dir).unwrap();

        assert!(!dir.exists());
        assert!(root.path().join("elsewhere/1").exists());
    }

    #[test]
    fn live_sst_is_not_removed_as_another_kind() {
        let root = tempfile::tempdir().unwrap();
        create_files(root.path(), &["000012.sst"]);
        let sst = root.path().join("000012.sst");

        for kind in [Obsolete::BlobFile, Obsolete::StagedSst, Obsolete::TempFile] {
            let error = kind.remove(&sst).unwrap_err();

            assert_eq!(error.kind(), ErrorKind::InvalidInput);
            assert!(sst.exists());
        }
    }
}
