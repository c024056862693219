//! Records how much of the manifest is synced, and checks that this part is whole.
//!
//! RocksDB takes a manifest that ends early for the trace of a crash. It opens the older state, and
//! deletes the newer SSTs and blob files. The marker file [`MARKER`] tells the two cases apart:
//!
//! 1. After each sync of a manifest, and before RocksDB acts on its new records, the engine writes
//!    its number and length to the marker.
//! 2. RocksDB syncs a new manifest before `CURRENT` names it. Until the next sync, the marker
//!    therefore has both manifests.
//! 3. The marker is not synced, and a failure to write it fails nothing. So it may be behind, as it
//!    also is after a run of a version that does not know it. It is never ahead.
//! 4. A marker with a wrong checksum counts as absent. A wrong record length is still found then.
//!
//! The marker has two pairs of number and length, each value in 8 bytes, and then their CRC32C.
//! All are big-endian.

use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use data_files::DataFiles;
use engine_traits::{Error, Result};

use crate::directory;
use crate::error::from_io;
use crate::records::{self, Defect};

/// The Raft log's marker has the same name, so the encryption of every version knows that the file
/// has no data.
const MARKER: &str = "SYNCED";

/// The synced part of one manifest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Synced {
    number: u64,
    /// Without the header of an encrypted file.
    bytes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Marker {
    /// The manifest that `CURRENT` named.
    current: Synced,
    /// The manifest that was synced last: `current`, or the one that was about to replace it.
    latest: Synced,
}

impl Marker {
    fn read(directory: &Path) -> Option<Marker> {
        let content = fs::read(directory.join(MARKER)).ok()?;
        let (mut fields, checksum) = content.split_last_chunk()?;
        if crc32c::crc32c(fields) != u32::from_be_bytes(*checksum) {
            return None;
        }

        let mut next = || {
            let number = codec::number::decode_u64(&mut fields).ok()?;
            let bytes = codec::number::decode_u64(&mut fields).ok()?;
            Some(Synced { number, bytes })
        };
        Some(Marker {
            current: next()?,
            latest: next()?,
        })
    }

    /// Overwrites the file in place, which needs no free space.
    fn write(self, directory: &Path) -> io::Result<()> {
        let mut content = Vec::new();
        for manifest in [self.current, self.latest] {
            content.extend(manifest.number.to_be_bytes());
            content.extend(manifest.bytes.to_be_bytes());
        }
        content.extend(crc32c::crc32c(&content).to_be_bytes());

        let mut options = fs::File::options();
        options.write(true).create(true).truncate(false);
        options
            .open(directory.join(MARKER))?
            .write_all_at(&content, 0)
    }

    fn synced_bytes(self, number: u64) -> u64 {
        let mut manifests = [self.latest, self.current].into_iter();
        let known = manifests.find(|manifest| manifest.number == number);

        known.map_or(0, |manifest| manifest.bytes)
    }
}

/// Maintains the marker of an open database.
pub(super) struct Tracker {
    directory: PathBuf,
    files: DataFiles,
}

impl Tracker {
    pub(super) fn new(directory: &Path, files: &DataFiles) -> Tracker {
        Tracker {
            directory: directory.to_owned(),
            files: files.clone(),
        }
    }

    /// Handles the successful sync of any file. One thread at a time writes and syncs a manifest.
    pub(super) fn on_sync(&self, path: &Path) {
        if let Some(marker) = self.marker_after_sync(path) {
            // After a failure, the next sync tries again.
            let _ = marker.write(&self.directory);
        }
    }

    fn marker_after_sync(&self, path: &Path) -> Option<Marker> {
        let latest = Synced {
            number: number_of(path)?,
            bytes: self.files.size(path).ok()?,
        };

        // A database that is being created has no `CURRENT` yet, and gets no marker.
        let number = number_of(&directory::current_manifest(&self.directory, &self.files)?)?;
        let bytes = if number == latest.number {
            latest.bytes
        } else {
            Marker::read(&self.directory).map_or(0, |marker| marker.synced_bytes(number))
        };

        let current = Synced { number, bytes };
        Some(Marker { current, latest })
    }
}

fn number_of(manifest: &Path) -> Option<u64> {
    let name = manifest.file_name()?.to_str()?;

    name.strip_prefix("MANIFEST-")?.parse().ok()
}

/// Fails if the manifest that `CURRENT` names has lost a synced record.
pub(super) fn check(directory: &Path, files: &DataFiles) -> Result<()> {
    let marker = Marker::read(directory);

    // RocksDB reports what is wrong with `CURRENT`, or with the name in it.
    let Some(path) = directory::current_manifest(directory, files) else {
        return Ok(());
    };

    match problem_of(&path, files, marker).map_err(|error| from_io(&path, &error))? {
        None => Ok(()),
        Some(problem) => Err(Error::Corruption(format!(
            "{}: the manifest {problem}. Restore the directory or replace this server",
            path.display()
        ))),
    }
}

fn problem_of(
    path: &Path,
    files: &DataFiles,
    marker: Option<Marker>,
) -> io::Result<Option<String>> {
    let Some(number) = number_of(path) else {
        return Ok(None);
    };
    if marker.is_some_and(|marker| number < marker.current.number) {
        return Ok(Some(
            "is older than the one that was last in use".to_owned(),
        ));
    }

    let synced_bytes = marker.map_or(0, |marker| marker.synced_bytes(number));
    let mut file = files.open(path)?;
    let bytes = file.size()?;
    if bytes < synced_bytes {
        return Ok(Some(format!(
            "has only {bytes} of its {synced_bytes} synced bytes"
        )));
    }

    Ok(match records::first_defect(&mut file, 0)? {
        Some((offset, defect)) if offset < synced_bytes || defect == Defect::WrongLength => {
            Some(format!("is corrupt at byte {offset}"))
        }
        Some(_) | None => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marker_covers_a_crash_on_either_side_of_the_switch_to_a_new_manifest() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path();
        let tracker = Tracker::new(path, &DataFiles::plain());

        let set_current = |name: &str| fs::write(path.join(directory::CURRENT), name).unwrap();
        let sync = |name: &str, bytes: usize| {
            fs::write(path.join(name), vec![1; bytes]).unwrap();
            tracker.on_sync(&path.join(name));

            Marker::read(path).map(|marker| [1, 2, 3].map(|number| marker.synced_bytes(number)))
        };

        assert_eq!(sync("MANIFEST-000001", 10), None);

        set_current("MANIFEST-000001\n");
        assert_eq!(sync("MANIFEST-000001", 11), Some([11, 0, 0]));
        assert_eq!(sync("000002.log", 99), Some([11, 0, 0]));

        // The first switch fails.
        assert_eq!(sync("MANIFEST-000002", 20), Some([11, 20, 0]));
        assert_eq!(sync("MANIFEST-000003", 30), Some([11, 0, 30]));

        set_current("MANIFEST-000003\n");
        assert_eq!(sync("MANIFEST-000003", 31), Some([0, 0, 31]));
    }
}
