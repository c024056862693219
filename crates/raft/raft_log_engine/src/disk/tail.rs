//! Repairs the end of a queue of files after a crash.
//!
//! Unsynced data reaches the disk in any order: of two records, the second may be complete while
//! the first lacks its entries. raft-engine verifies entries only in the last record or when they
//! are read, so it would keep both. This module therefore verifies the entries of all records after
//! the last known sync, and truncates the file before the first corrupt ones. raft-engine itself
//! truncates at any other corruption in a record.
//!
//! A record starts with its length and the offset of the data after its entries, 8 bytes each. The
//! entries end with their checksum.

use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use data_files::{DataFiles, File};

const HEAD_BYTES: u64 = 16;
const CHECKSUM_BYTES: usize = 4;

/// Verifies a last file from the record at `offset` on, and truncates it at the first corrupt
/// entries. Syncs the rest, because the log's user assumes that recovered data is durable.
pub(super) fn settle(path: &Path, offset: u64, data_files: &DataFiles) -> io::Result<()> {
    let file = data_files.open_for_repair(path)?;
    let size = file.size()?;
    let mut entries = Vec::new();
    let mut offset = offset;
    while let Some((entries_end, end)) = record(&file, offset, size)? {
        // This is bounded by the file size.
        let length = entries_end - offset - HEAD_BYTES;
        entries.resize(usize::try_from(length).unwrap_or(usize::MAX), 0);
        file.read_exact_at(&mut entries, offset + HEAD_BYTES)?;
        if !is_intact(&entries) {
            file.set_size(offset)?;
            break;
        }
        offset = end;
    }
    file.on_disk().sync_all()
}

/// Returns the end of the entries and the end of the record at `offset`, or `None` if there is no
/// record.
fn record(file: &File, offset: u64, size: u64) -> io::Result<Option<(u64, u64)>> {
    let left = size.saturating_sub(offset);
    if left < HEAD_BYTES {
        return Ok(None);
    }
    let mut head = [0; HEAD_BYTES as usize];
    file.read_exact_at(&mut head, offset)?;
    let head = u128::from_be_bytes(head);
    // The last byte of the length holds the compression type.
    let length = (head >> 72) as u64;
    let entries_end = head as u64;
    let fits = (HEAD_BYTES..=length).contains(&entries_end) && length <= left;
    Ok(fits.then(|| (offset + entries_end, offset + length)))
}

fn is_intact(entries: &[u8]) -> bool {
    match entries.split_last_chunk::<CHECKSUM_BYTES>() {
        Some((entries, checksum)) => crc32fast::hash(entries) == u32::from_le_bytes(*checksum),
        None => entries.is_empty(),
    }
}
