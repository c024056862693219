//! The disk space of a database, at a cost that does not grow with its number of files.
//!
//! RocksDB counts the bytes of its tables: SSTs and blob files. The rest (WAL, manifest, unfinished
//! and obsolete files) shows only in a listing of the directory, so a large directory is listed
//! less often.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::{fs, io};

use parking_lot::Mutex;

/// The files that a call lists on average, at most.
const FILES_PER_CALL: u64 = 1_024;
/// The unit of `st_blocks`.
const BLOCK_BYTES: u64 = 512;

#[derive(Default)]
pub(crate) struct DiskUsage(Mutex<Listing>);

#[derive(Default)]
struct Listing {
    bytes: u64,
    /// The bytes of the tables at the time of the listing.
    table_bytes: u64,
    /// The calls that may still use it.
    calls_left: u64,
}

impl DiskUsage {
    /// Returns the bytes of `directory`, whose tables now take `table_bytes`.
    pub(crate) fn get(&self, directory: &Path, table_bytes: u64) -> io::Result<u64> {
        let mut last = self.0.lock();
        if last.calls_left > 0 {
            last.calls_left -= 1;
            return Ok((last.bytes + table_bytes).saturating_sub(last.table_bytes));
        }
        let (mut bytes, mut files) = (0, 0);
        for entry in fs::read_dir(directory)? {
            // A file may be deleted between the listing and the `stat`.
            bytes += entry?.metadata().map_or(0, |it| it.blocks() * BLOCK_BYTES);
            files += 1;
        }
        *last = Listing {
            bytes,
            table_bytes,
            calls_left: files / FILES_PER_CALL,
        };
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_directory_is_listed_less_often_and_follows_its_ssts_meanwhile() {
        let (directory, usage) = (tempfile::tempdir().unwrap(), DiskUsage::default());
        let get = |table_bytes| usage.get(directory.path(), table_bytes).unwrap();
        assert_eq!(get(0), 0);
        for number in 0..2 * FILES_PER_CALL {
            fs::write(directory.path().join(number.to_string()), "").unwrap();
        }
        assert_eq!(get(100), 0);
        fs::write(directory.path().join("wal"), vec![1; 1 << 20]).unwrap();
        assert_eq!([get(150), get(400)], [50, 300]);
        assert!(get(400) >= 1 << 20);
    }
}
