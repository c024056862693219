//! Prepares the WAL files for recovery, and tells the traces of a power loss from corruption.
//!
//! After a power loss, any subset of the unsynced pages of any WAL file may be missing. The engine
//! must then recover a prefix of its writes that contains all synced ones. A hole would be fatal:
//! a later applied index would cover Raft entries that are never applied again.
//!
//! 1. RocksDB recovers with `PointInTime`: it stops at the first record with a wrong checksum.
//! 2. With `track_and_verify_wals`, each WAL file records the length of its predecessor, so RocksDB
//!    also stops after an older file that has lost whole records at its end.
//! 3. RocksDB takes a record header of zeros for preallocated space, and skips to the next block.
//!    The engine never preallocates, so this module turns such a header into a wrong checksum.
//!    It does so for every type that the engine does not write: in an encrypted file a lost page
//!    reads as noise, and RocksDB loops forever at the type of a recycled record. It also does so
//!    in the blocks after a defect, which RocksDB reads before it stops.
//! 4. `PointInTime` would also drop synced writes silently, and delete the evidence. So this module
//!    reads the files first, and fails if a record is corrupt where [`live_log`] says that it was
//!    synced. It changes nothing in that case.
//! 5. A write that fails on a full disk leaves part of a record, or a WAL file that is shorter than
//!    its successor says. An earlier release, without atomic flushes, then resumed by flushing one
//!    column family after another. If it died in between, `PointInTime` rejects to open, because
//!    an SST is newer than the defect. Nothing is missing: the failed write never reached a
//!    memtable, no write follows it, and the manifest has the synced length of the file.
//!    [`is_interrupted_resume`] detects this, and the engine then recovers without stopping there.
//!
//! The manifest has the same format, and RocksDB tolerates zeros at its end. In an encrypted
//! manifest, [`prepare_manifest`] makes a lost record header read as zeros again.

use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::{fs, io};

use data_files::{Content, File};
use engine_traits::{Error, Result};

use crate::directory;
use crate::encrypted::DatabaseFiles;
use crate::error::from_io;
use crate::live_log::{self, MARKER, Synced};
use crate::records::{BLOCK_BYTES, Defect, HEADER_BYTES, TYPE_OFFSET, first_defect};

/// A full record, its first, middle and last fragment, and the record about the previous WAL file.
const WRITTEN_TYPES: [u8; 5] = [1, 2, 3, 4, 130];
/// RocksDB knows no such type, and finds the length or the checksum of its record wrong.
const POISON_TYPE: u8 = u8::MAX;
/// The length of a WAL file without writes: a record with the number, the length and the last
/// sequence number of its predecessor.
pub(crate) const NO_WRITES_BYTES: u64 = HEADER_BYTES as u64 + 3 * 8;

/// Checks the WAL files of `directory` before RocksDB opens it.
pub(crate) fn prepare(
    directory: &Path,
    files: &DatabaseFiles,
    synced: Option<Synced>,
) -> Result<()> {
    let numbers = live_log::wal_numbers(directory).map_err(|error| from_io(directory, &error))?;

    for number in numbers {
        let path = directory.join(live_log::name_of(number));
        let failed = |error: io::Error| from_io(&path, &error);

        let mut file = match files.access.open(&path) {
            // Another process has the database open, which RocksDB will report.
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            file => file.map_err(failed)?,
        };
        let Some((offset, mut defect)) = first_defect(&mut file, 0).map_err(failed)? else {
            continue;
        };

        // Noise may have a length that exceeds the file, and so pass for an interrupted write.
        if has_foreign_type(&file, offset).map_err(failed)? {
            defect = Defect::Corrupt;
        }

        // The marker counts the bytes on disk.
        let position = (number, file.content().header_bytes() + offset);
        let length = file.on_disk().metadata().map_err(failed)?.len();
        if synced.is_some_and(|synced| was_synced(synced, position, defect, length)) {
            return Err(Error::Corruption(format!(
                "{}: the WAL is corrupt at byte {offset}, where it had been synced. Restore the \
                 file or replace this server. To continue without the writes from there on, \
                 remove the file {MARKER}",
                path.display()
            )));
        }

        poison_foreign_types(files, &path, offset).map_err(failed)?;
    }
    Ok(())
}

/// With `track_and_verify_wals` RocksDB demands a WAL file, but its own creation of a database may
/// have been interrupted before the first one.
pub(crate) fn create_first_wal(directory: &Path) -> Result<()> {
    let failed = |error: io::Error| from_io(directory, &error);

    if directory::has_database(directory)
        && live_log::wal_numbers(directory).map_err(failed)?.is_empty()
    {
        fs::File::create(directory.join(live_log::name_of(1))).map_err(failed)?;
    }
    Ok(())
}

/// Repairs the traces of a power loss in an encrypted manifest, before RocksDB reads it.
pub(crate) fn prepare_manifest(directory: &Path, files: &DatabaseFiles) -> Result<()> {
    if files.access.encryptor().is_none() {
        return Ok(());
    }

    // RocksDB reports what is wrong with `CURRENT`, or with the name in it.
    let Some(path) = directory::current_manifest(directory, &files.access) else {
        return Ok(());
    };

    restore_zero_headers(files, &path).map_err(|error| from_io(&path, &error))
}

fn restore_zero_headers(files: &DatabaseFiles, path: &Path) -> io::Result<()> {
    let mut file = files.access.open_for_repair(path)?;
    if !matches!(file.content(), Content::Encrypted(_)) {
        return Ok(());
    }

    let mut block_start = 0;
    while let Some((offset, defect)) = first_defect(&mut file, block_start)? {
        let header = offset..offset + HEADER_BYTES as u64;
        if header.end > file.size()? {
            break;
        }

        if file.is_blank(header)? {
            file.write_all_at(&[0; HEADER_BYTES], offset)?;
        } else if defect != Defect::Zeros {
            return poison_foreign_types(files, path, offset);
        }
        block_start = next_block(offset);
    }
    Ok(())
}

/// Returns whether the record at `offset` has a type that the engine does not write.
fn has_foreign_type(file: &File, offset: u64) -> io::Result<bool> {
    let mut kind = [0];
    let count = file.read_at(&mut kind, offset + TYPE_OFFSET as u64)?;

    Ok(count == 1 && !WRITTEN_TYPES.contains(&kind[0]))
}

/// Poisons the defect at `first_offset`, and the first one of each later block, unless the engine
/// writes its type.
fn poison_foreign_types(files: &DatabaseFiles, path: &Path, first_offset: u64) -> io::Result<()> {
    let mut file = files.access.open_for_repair(path)?;
    let mut defect_offset = Some(first_offset);

    while let Some(offset) = defect_offset {
        if has_foreign_type(&file, offset)? {
            file.write_all_at(&[POISON_TYPE], offset + TYPE_OFFSET as u64)?;
        }
        defect_offset = first_defect(&mut file, next_block(offset))?.map(|(offset, _)| offset);
    }
    Ok(())
}

/// Returns where RocksDB goes on after a defect at `offset`.
fn next_block(offset: u64) -> u64 {
    (offset + 1).next_multiple_of(BLOCK_BYTES as u64)
}

/// Returns whether opening `directory` has failed with `error` only because the last write of the
/// WAL is incomplete, and some column families were flushed after it.
pub(crate) fn is_interrupted_resume(
    directory: &Path,
    files: &DatabaseFiles,
    error: &rocksdb::Error,
) -> bool {
    // Only the message shows this. After an I/O error, the caller reports RocksDB's error.
    let message = "SST file contains data beyond the point of corruption";
    error.as_ref().contains(message)
        && has_no_write_after_a_defect(directory, files).unwrap_or(false)
}

fn has_no_write_after_a_defect(directory: &Path, files: &DatabaseFiles) -> io::Result<bool> {
    let mut is_complete = true;
    for number in live_log::wal_numbers(directory)? {
        let mut file = files
            .access
            .open(&directory.join(live_log::name_of(number)))?;
        if file.size()? <= NO_WRITES_BYTES {
            continue;
        }
        match first_defect(&mut file, 0)? {
            None if is_complete => {}
            Some((_, Defect::Incomplete)) if is_complete => is_complete = false,
            _ => return Ok(false),
        }
    }
    Ok(true)
}

/// Returns whether a defect at `offset` of WAL file `number`, which has `length` bytes, destroys
/// synced writes.
fn was_synced(synced: Synced, (number, offset): (u64, u64), defect: Defect, length: u64) -> bool {
    let is_before = (number, offset) < (synced.number, synced.bytes.unwrap_or(u64::MAX));
    match defect {
        Defect::WrongLength | Defect::Zeros | Defect::Corrupt => is_before,
        // A write that failed on a full disk also leaves an incomplete record. But if all synced
        // bytes are there, one of them must be a corrupt length.
        Defect::Incomplete => {
            is_before && number == synced.number && synced.bytes.is_some_and(|it| it <= length)
        }
    }
}
