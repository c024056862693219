//! Validates a log directory before it is opened.
//!
//! raft-engine treats any corruption in the last file as a torn write, skips the files before a
//! gap, and treats an unknown format as corruption. This module therefore checks the directory
//! first, and changes nothing if it finds a problem.

use std::ffi::OsStr;
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, ErrorKind, Read, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use data_files::{DataFiles, Obsolete, create_dir_durably};
use raft_engine::Engine;

use super::files::Files;
use super::synced::{self, Synced};
use super::tail;
use crate::{Error, Result};

/// The name of raft-engine's lock file.
const LOCK: &str = "LOCK";
/// The file with the version of this crate's own data in the log files. It is written before the
/// first of them.
const FORMAT: &str = "FORMAT";
/// The highest such version that this code supports.
const FORMAT_MAX: u64 = 1;

/// Every file starts with this, followed by its format as a big-endian `u64`.
const MAGIC: &[u8] = b"RAFT-LOG-FILE-HEADER-9986AB3E47F320B394C8E84916EB0ED5";
/// The minimum header length.
const HEADER_BYTES_MIN: usize = MAGIC.len() + 8;
/// The header length of format 2, in which files are written.
pub(super) const HEADER_BYTES: u64 = (HEADER_BYTES_MIN + ALIGNMENT.len()) as u64;
/// The last header field: records are not aligned. raft-engine would trust any other value and pad
/// to it.
const ALIGNMENT: [u8; 8] = [0; 8];
/// The latest format that raft-engine reads.
const FILE_FORMAT_MAX: u64 = 2;
/// The number of the first file of a new queue.
const FIRST_FILE: u64 = 1;

/// raft-engine has two sequences of files.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Queue {
    /// The append queue: batches in the order of writing.
    Appended,
    /// The rewrite queue: live data from purged files.
    Kept,
}

impl Queue {
    pub(super) const ALL: [Queue; 2] = [Queue::Appended, Queue::Kept];

    fn suffix(self) -> &'static str {
        match self {
            Queue::Appended => ".raftlog",
            Queue::Kept => ".rewrite",
        }
    }

    /// Returns the queue and sequence number of a file.
    pub(super) fn of(path: &Path) -> Option<(Queue, u64)> {
        let name = path.file_name().and_then(OsStr::to_str)?;
        Queue::ALL.into_iter().find_map(|queue| {
            let number = name.strip_suffix(queue.suffix())?.parse().ok()?;
            (queue.name(number) == name).then_some((queue, number))
        })
    }

    fn name(self, number: u64) -> String {
        format!("{number:016}{}", self.suffix())
    }
}

/// The last file of a queue, which may end with a torn write.
pub(super) struct Tail {
    pub(super) path: PathBuf,
    /// The start of the first record that may not have been synced.
    unsynced_offset: u64,
}

/// What the checks have found in an intact directory.
pub(super) struct Listing {
    has_format: bool,
    pub(super) files: Vec<PathBuf>,
    /// The number of the oldest file of each queue.
    first_files: [u64; 2],
    pub(super) tails: Vec<Tail>,
    /// The files that a rotation on a full disk has left without a header.
    abandoned: Vec<PathBuf>,
}

/// Creates the directory, or validates it and truncates a torn tail. Returns its files and the
/// synced position.
pub(super) fn prepare(directory: &Path, data_files: &DataFiles) -> Result<(Vec<PathBuf>, Synced)> {
    let failed = |error| io_error(directory, &error);
    create_dir_durably(directory).map_err(failed)?;

    // Held during the checks; raft-engine then takes the lock itself.
    let _lock = lock(directory)?;
    let mut synced = Synced::read(directory);
    let listing = check(directory, &synced, data_files)?;

    if !listing.has_format {
        write_format(directory).map_err(failed)?;
    }
    synced
        .open(directory, listing.first_files)
        .map_err(failed)?;

    for path in &listing.abandoned {
        let removed = Obsolete::RaftLog
            .remove(path)
            .and_then(|()| sync(directory));
        removed.map_err(|error| io_error(path, &error))?;
    }
    for Tail {
        path,
        unsynced_offset,
    } in &listing.tails
    {
        tail::settle(path, *unsynced_offset, data_files).map_err(|error| io_error(path, &error))?;
    }
    Ok((listing.files, synced))
}

/// Checks the format, the names, the headers and the lengths of the files. It writes nothing.
pub(super) fn check(directory: &Path, synced: &Synced, data_files: &DataFiles) -> Result<Listing> {
    let has_format = check_format(directory)?;
    let queues = list(directory)?;
    if !has_format && let Some((_, path)) = queues.iter().flatten().next() {
        let directory = directory.display();
        let problem = format!("{directory} has {}, but no {FORMAT}", path.display());
        return Err(Error::Corruption(problem));
    }

    let mut listing = Listing {
        has_format,
        files: Vec::new(),
        first_files: [FIRST_FILE; 2],
        tails: Vec::new(),
        abandoned: Vec::new(),
    };
    for (queue, mut files) in Queue::ALL.into_iter().zip(queues) {
        check_sequence(directory, queue, &files, synced)?;
        if let Some((number, _)) = files.first() {
            listing.first_files[queue as usize] = *number;
        }

        // After a failed rotation, writes continue in the previous file. That one may therefore
        // have the torn tail.
        let place = synced.place(queue);
        if let [_, .., (number, last)] = &files[..]
            && *number > place.file
            && check_header(last, true, data_files)? == 0
        {
            listing.abandoned.push(last.clone());
            files.pop();
        }

        for (index, (number, path)) in files.iter().enumerate() {
            let is_last = index + 1 == files.len();
            let header_bytes = check_header(path, is_last, data_files)?;

            let synced_bytes = if place.file == *number {
                place.offset
            } else {
                0
            };
            check_length(path, synced_bytes, data_files)?;

            if is_last && header_bytes > 0 {
                listing.tails.push(Tail {
                    path: path.clone(),
                    unsynced_offset: synced_bytes.max(header_bytes),
                });
            }
            listing.files.push(path.clone());
        }
    }
    Ok(listing)
}

/// Removes a closed log that its user has given up.
///
/// The record of the synced files goes first, and then the files from the oldest on. So the next
/// start does not take what a crash has left for a damaged log.
pub fn remove_log(directory: &Path) -> io::Result<()> {
    Obsolete::RaftLog.remove(&directory.join(synced::NOTE))?;
    Obsolete::RaftLog.remove_tree(directory)?;

    // After a power loss, the old log must not return beside the next identity of its user.
    let changed = directory.ancestors().take(2).find(|dir| dir.is_dir());
    changed.map_or(Ok(()), sync)
}

pub(super) fn io_error(path: &Path, error: &io::Error) -> Error {
    match error.kind() {
        // The header of an encrypted file. The error names the file.
        ErrorKind::InvalidData => Error::Corruption(error.to_string()),
        _ => Error::Io(format!("{}: {error}", path.display())),
    }
}

/// Makes the names in a directory durable.
pub(super) fn sync(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

pub(super) fn lock(directory: &Path) -> Result<File> {
    let mut options = OpenOptions::new();
    let options = options.create(true).write(true).truncate(false);
    let lock = options.open(directory.join(LOCK));
    let lock = lock.map_err(|error| io_error(directory, &error))?;
    match lock.try_lock() {
        Ok(()) => Ok(lock),
        Err(TryLockError::WouldBlock) => Err(Error::InUse(directory.to_owned())),
        Err(TryLockError::Error(error)) => Err(io_error(directory, &error)),
    }
}

/// Returns whether the directory has a format version. An unknown version is rejected.
fn check_format(directory: &Path) -> Result<bool> {
    let path = directory.join(FORMAT);
    let text = match fs::read(&path) {
        Ok(text) => text,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(false),
        Err(error) => return Err(io_error(&path, &error)),
    };
    if text.is_empty() {
        // A crash occurred after the file was created but before it was written, and so before the
        // first log file.
        return Ok(false);
    }
    match String::from_utf8_lossy(&text).trim().parse() {
        Ok(found) if found > FORMAT_MAX => Err(Error::LaterFormat {
            file: path,
            found,
            known: FORMAT_MAX,
        }),
        Ok(_) => Ok(true),
        Err(_) => {
            let problem = format!("{} does not contain a valid format version", path.display());
            Err(Error::Corruption(problem))
        }
    }
}

fn write_format(directory: &Path) -> io::Result<()> {
    let mut file = File::create(directory.join(FORMAT))?;
    writeln!(file, "{FORMAT_MAX}")?;
    file.sync_all()?;
    sync(directory)
}

/// Returns the files of each queue with their sequence numbers, in order.
fn list(directory: &Path) -> Result<[Vec<(u64, PathBuf)>; 2]> {
    let mut queues = [Vec::new(), Vec::new()];
    let items = fs::read_dir(directory).map_err(|error| io_error(directory, &error))?;
    for item in items {
        let path = item.map_err(|error| io_error(directory, &error))?.path();
        // raft-engine would mistake a copy of a file for the file itself, and panic on a name that
        // is not UTF-8.
        let name = path.file_name().and_then(OsStr::to_str);
        let ends_like = |queue: Queue| name.is_none_or(|name| name.ends_with(queue.suffix()));
        match Queue::of(&path) {
            Some((queue, number)) => queues[queue as usize].push((number, path)),
            None if Queue::ALL.into_iter().any(ends_like) => {
                let problem = format!(
                    "{} is an unexpected file in the raft log directory",
                    path.display()
                );
                return Err(Error::Corruption(problem));
            }
            None => {}
        }
    }
    queues.iter_mut().for_each(|files| files.sort());
    Ok(queues)
}

/// Fails if a file is missing between others, or at either end of the recorded ones.
fn check_sequence(
    directory: &Path,
    queue: Queue,
    files: &[(u64, PathBuf)],
    synced: &Synced,
) -> Result<()> {
    let numbers: Vec<u64> = files.iter().map(|(number, _)| *number).collect();
    let gap = numbers.windows(2).find(|pair| pair[0] + 1 != pair[1]);

    let oldest = numbers.first().copied().unwrap_or(0);
    let lost_first = synced.first_file(queue).filter(|first| *first < oldest);

    let newest = numbers.last().copied().unwrap_or(0);
    let lost_last = Some(synced.place(queue).file).filter(|last| newest < *last);

    let (missing, advice) = match (gap, lost_last.or(lost_first)) {
        (Some(pair), _) => (pair[0] + 1, String::new()),
        (None, Some(lost)) => {
            let note = synced::NOTE;
            let advice = format!("; to continue without its entries, remove the file {note}");
            (lost, advice)
        }
        (None, None) => return Ok(()),
    };
    Err(Error::Corruption(format!(
        "{} is missing and contained acknowledged entries. Restore it from the source of this directory{advice}",
        directory.join(queue.name(missing)).display()
    )))
}

/// Fails if a file is shorter than its synced length.
fn check_length(path: &Path, synced: u64, data_files: &DataFiles) -> Result<()> {
    let length = data_files
        .size(path)
        .map_err(|error| io_error(path, &error))?;
    if length >= synced {
        return Ok(());
    }
    let path = path.display();
    let problem = format!("{path} ends at byte {length}, and {synced} bytes of it were synced");
    Err(Error::Corruption(problem))
}

/// Returns the length of a file's header. The header is written first, so a last file without one
/// is empty, or all zeros after a crash before its first sync; the result is then 0. Any other
/// content is corruption.
fn check_header(path: &Path, is_last: bool, data_files: &DataFiles) -> Result<u64> {
    let mut file = data_files
        .open(path)
        .map_err(|error| io_error(path, &error))?;
    let mut header = Vec::new();
    let mut beginning = Read::by_ref(&mut file).take(HEADER_BYTES);
    beginning
        .read_to_end(&mut header)
        .map_err(|error| io_error(path, &error))?;
    if let Some(format) = header.strip_prefix(MAGIC)
        && let Some(format) = format.first_chunk()
    {
        let found = u64::from_be_bytes(*format);
        let known = FILE_FORMAT_MAX;
        match found {
            1 => return Ok(HEADER_BYTES_MIN as u64),
            2 if header[HEADER_BYTES_MIN..] == ALIGNMENT => return Ok(HEADER_BYTES),
            0 | 2 => {}
            _ => {
                let file = path.to_owned();
                return Err(Error::LaterFormat { file, found, known });
            }
        }
    }
    let magic = &header[..header.len().min(MAGIC.len())];
    let is_truncated = (header.len() as u64) < HEADER_BYTES && MAGIC.starts_with(magic);
    let is_blank = file
        .is_all_blank()
        .map_err(|error| io_error(path, &error))?;
    if is_last && (is_truncated || is_blank) {
        return Ok(0);
    }
    let problem = format!("{} does not have a valid raft log header", path.display());
    Err(Error::Corruption(problem))
}

/// Returns the first file with a corrupt record, for the error message: raft-engine does not report
/// the file.
pub(super) fn first_broken<'a>(files: &'a [PathBuf], system: &Arc<Files>) -> Option<&'a Path> {
    let broken = |file: &&PathBuf| match Engine::dump_with_file_system(file, system.clone()) {
        Ok(mut items) => items.any(|item| item.is_err()),
        Err(_) => true,
    };
    files.iter().find(broken).map(PathBuf::as_path)
}
