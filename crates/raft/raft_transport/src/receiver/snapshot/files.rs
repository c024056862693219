//! The files of an incoming snapshot, from their first byte until their region has taken them.
//!
//! The message gives the size and checksum of each file; the files' bytes follow without
//! separators. A wrong size or checksum is an error, and an error leaves no files behind. File
//! names are generated locally: no data from another store becomes a path.

use std::io::{self, Write as _};
use std::num::NonZeroU64;
use std::ops::Range;
use std::path::PathBuf;
use std::vec;

use crc32fast::Hasher;
use data_files::{DataFiles, File, Obsolete, create_private_dir};
use kvproto::raft_serverpb::SnapshotCFFile;
use rustix::fs::Advice;

use super::slots::Slot;

/// Bytes written to a file before their writeback is started. The consumer of the files waits until
/// all of them are on disk.
const WRITEBACK_BYTES: u64 = 8 << 20;

/// The files of a received snapshot. Dropping this removes them.
pub struct SnapshotFiles {
    dir: PathBuf,
    paths: Vec<Option<PathBuf>>,
    data_files: DataFiles,
    slot: Slot,
}

impl SnapshotFiles {
    /// Returns one path for each file in the snapshot's message, in the same order. An empty file
    /// has `None`.
    pub fn paths(&self) -> &[Option<PathBuf>] {
        &self.paths
    }

    /// Returns the way in which the files were written, which is the way to read them.
    pub fn data_files(&self) -> &DataFiles {
        &self.data_files
    }
}

impl Drop for SnapshotFiles {
    fn drop(&mut self) {
        if let Err(error) = Obsolete::Snapshot.remove_tree(&self.dir) {
            let dir = self.dir.display();
            tracing::warn!(%dir, %error, "failed to remove snapshot files, they remain until the next start");
        }
    }
}

/// A file that is being written.
struct Open {
    file: File,
    hasher: Hasher,
    /// Bytes still expected.
    left: u64,
    checksum: u32,
    /// The range on disk that is written but whose writeback has not been started.
    dirty: Range<u64>,
}

impl Open {
    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all(bytes)?;
        self.hasher.update(bytes);
        self.left -= bytes.len() as u64;
        self.dirty.end += bytes.len() as u64;
        let length = self.dirty.end - self.dirty.start;
        if let Some(length) = NonZeroU64::new(length)
            && length.get() >= WRITEBACK_BYTES
        {
            // The pages are still dirty, so the kernel drops none and only starts their writeback.
            let file = self.file.on_disk();
            rustix::fs::fadvise(file, self.dirty.start, Some(length), Advice::DontNeed)?;
            self.dirty.start = self.dirty.end;
        }
        Ok(())
    }
}

/// The error message for an incomplete snapshot.
pub(super) const SHORT: &str = "the snapshot is shorter than its message says";

/// A snapshot that has not been received completely.
pub(super) struct Incoming {
    files: SnapshotFiles,
    /// Bytes received so far.
    received: u64,
    /// The files that have not been started.
    described: vec::IntoIter<SnapshotCFFile>,
    open: Option<Open>,
}

impl Incoming {
    /// Prepares to write the `described` files to `dir`, which is created with the first file.
    pub(super) fn new(
        dir: PathBuf,
        data_files: DataFiles,
        described: Vec<SnapshotCFFile>,
        slot: Slot,
    ) -> Self {
        Incoming {
            files: SnapshotFiles {
                dir,
                paths: Vec::new(),
                data_files,
                slot,
            },
            received: 0,
            described: described.into_iter(),
            open: None,
        }
    }

    /// Returns the total size announced in the message.
    pub(super) fn bytes(&self) -> u64 {
        self.files.slot.bytes()
    }

    /// Returns the bytes received so far.
    pub(super) fn received(&self) -> u64 {
        self.received
    }

    /// Writes the next chunk.
    pub(super) fn write(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        if bytes.is_empty() {
            return Err(io::Error::other("a chunk of the snapshot is empty"));
        }
        while !bytes.is_empty() {
            let mut open = match self.open.take() {
                Some(open) => open,
                None => self.next()?.ok_or_else(|| {
                    io::Error::other("the snapshot is longer than its message says")
                })?,
            };
            let fits = usize::try_from(open.left).unwrap_or(usize::MAX);
            let (now, later) = bytes.split_at(bytes.len().min(fits));
            open.write(now)?;
            self.received += now.len() as u64;
            bytes = later;
            if open.left > 0 {
                self.open = Some(open);
            } else if open.hasher.finalize() != open.checksum {
                let number = self.files.paths.len();
                return Err(io::Error::other(format!(
                    "the checksum of file {number} of the snapshot is wrong"
                )));
            }
        }
        Ok(())
    }

    /// Returns the files if they are complete.
    pub(super) fn finish(mut self) -> io::Result<SnapshotFiles> {
        if self.received < self.bytes() || self.next()?.is_some() {
            return Err(io::Error::other(SHORT));
        }
        Ok(self.files)
    }

    /// Creates the next non-empty file.
    fn next(&mut self) -> io::Result<Option<Open>> {
        let Incoming {
            files, described, ..
        } = self;
        for described in described {
            if described.get_size() == 0 {
                files.paths.push(None);
                continue;
            }
            create_private_dir(&files.dir)?;
            let path = files.dir.join(files.paths.len().to_string());
            let file = files.data_files.create(&path)?;
            let start = file.content().header_bytes();
            files.paths.push(Some(path));
            return Ok(Some(Open {
                file,
                hasher: Hasher::new(),
                left: described.get_size(),
                checksum: described.get_checksum(),
                dirty: start..start,
            }));
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use super::super::slots::Slots;
    use super::*;

    const CONTENTS: [&[u8]; 4] = [b"", b"lock", b"", b"write"];

    fn incoming(dir: &Path) -> Incoming {
        let described = CONTENTS.map(|content| {
            let mut file = SnapshotCFFile::default();
            // Another store can send any name.
            file.set_cf("../../db".to_owned());
            file.set_size(content.len() as u64);
            file.set_checksum(crc32fast::hash(content));
            file
        });
        let slot = Slots::default().take(9).unwrap();
        Incoming::new(dir.join("0"), DataFiles::plain(), described.into(), slot)
    }

    fn entries(dir: &Path) -> usize {
        fs::read_dir(dir).unwrap().count()
    }

    #[test]
    fn files_are_reassembled_for_any_chunk_size() {
        let dir = tempfile::tempdir().unwrap();
        for length in 1..=10 {
            let mut incoming = incoming(dir.path());
            for chunk in b"lockwrite".chunks(length) {
                incoming.write(chunk).unwrap();
            }
            let files = incoming.finish().unwrap();
            let read = |path: &Option<PathBuf>| {
                let content = path.as_ref().map(|path| fs::read(path).unwrap());
                content.unwrap_or_default()
            };
            let contents: Vec<_> = files.paths().iter().map(read).collect();
            assert_eq!(contents, CONTENTS);
            assert_eq!(files.paths()[0], None);
            assert_eq!(entries(dir.path()), 1);
            drop(files);
            assert_eq!(entries(dir.path()), 0);
        }
    }

    #[test]
    fn wrong_size_or_checksum_is_rejected_and_leaves_no_files() {
        let dir = tempfile::tempdir().unwrap();
        let rejections = [
            ("lockwrit", "shorter"),
            ("lock", "shorter"),
            ("", "empty"),
            ("lockwrites", "longer"),
            ("lackwrite", "checksum of file 2"),
            ("lockwrote", "checksum of file 4"),
        ]
        .map(|(bytes, reason)| {
            let mut incoming = incoming(dir.path());
            let written = incoming.write(bytes.as_bytes());
            let error = match written {
                Ok(()) => incoming.finish().err().unwrap(),
                Err(error) => {
                    drop(incoming);
                    error
                }
            };
            (error.to_string().contains(reason), entries(dir.path()))
        });
        assert_eq!(rejections, [(true, 0); 6]);
    }
}
