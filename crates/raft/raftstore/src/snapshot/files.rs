//! Snapshot files on disk.

use std::any::Any;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use data_files::{DataFiles, File, Obsolete, create_private_dir};

/// The size of one read, in bytes.
const BLOCK: usize = 256 << 10;

/// The files of a snapshot, in the order in which its message lists them. Clones share the files.
#[derive(Clone)]
pub struct SnapshotFiles {
    paths: Arc<Vec<Option<PathBuf>>>,
    pub(crate) data_files: DataFiles,
    /// Deletes the files when the last clone is dropped.
    _keeper: Arc<dyn Any + Send + Sync>,
}

impl SnapshotFiles {
    /// Wraps the files at `paths`, with `None` for an empty file. They were written through
    /// `data_files`. `keeper` is dropped with the last clone and should delete them.
    pub fn new(
        paths: Vec<Option<PathBuf>>,
        data_files: DataFiles,
        keeper: impl Any + Send + Sync,
    ) -> Self {
        SnapshotFiles {
            paths: Arc::new(paths),
            data_files,
            _keeper: Arc::new(keeper),
        }
    }

    /// Returns the paths, with `None` for an empty file.
    #[must_use]
    pub fn paths(&self) -> &[Option<PathBuf>] {
        &self.paths
    }

    /// Opens the file at one of the [`paths`](Self::paths), to read its content.
    pub fn open(&self, path: &Path) -> io::Result<File> {
        self.data_files.open(path)
    }
}

impl std::fmt::Debug for SnapshotFiles {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.paths.fmt(f)
    }
}

/// A directory that is deleted with its contents on drop.
pub(super) struct OwnedDir(PathBuf);

impl OwnedDir {
    /// Creates an empty directory, deleting any previous one.
    pub(super) fn create(path: PathBuf) -> io::Result<OwnedDir> {
        Obsolete::Snapshot.remove_tree(&path)?;
        create_private_dir(&path)?;
        Ok(OwnedDir(path))
    }

    pub(super) fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for OwnedDir {
    fn drop(&mut self) {
        if let Err(error) = Obsolete::Snapshot.remove_tree(&self.0) {
            // They remain until the next start.
            let dir = self.0.display();
            tracing::warn!(%dir, %error, "failed to remove snapshot files");
        }
    }
}

/// Returns the size of a file in bytes. An empty file need not exist.
pub(super) fn length(path: Option<&Path>, data_files: &DataFiles) -> io::Result<u64> {
    path.map_or(Ok(0), |path| data_files.size(path))
}

/// Returns the size and the CRC32 of a file.
pub(super) fn digest(path: &Path, data_files: &DataFiles) -> io::Result<(u64, u32)> {
    let mut file = data_files.open(path)?;
    let (mut length, mut hasher) = (0, crc32fast::Hasher::new());
    let mut block = vec![0; BLOCK];
    loop {
        let read = file.read(&mut block)?;
        if read == 0 {
            return Ok((length, hasher.finalize()));
        }
        hasher.update(&block[..read]);
        length += read as u64;
    }
}
