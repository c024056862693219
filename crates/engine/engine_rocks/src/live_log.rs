//! Records which WAL file is active and how much of it is synced, to detect the loss of either.
//!
//! RocksDB's manifest tracks the closed WAL files, but not the active one. If that file is lost,
//! after a file system repair or an incomplete copy, RocksDB opens as if it had been empty. Its
//! name and its synced length are therefore recorded in a marker file, [`MARKER`]:
//!
//! 1. The first synced write to a new WAL file records it before the write returns. All WAL files
//!    and their directory are synced first, and the marker afterwards.
//! 2. Later synced writes update the length without syncing the marker. After a power loss the
//!    length may thus be too small, but never too large. It is updated only if no other write
//!    overlapped and the last one has succeeded, so it is always the end of a record.
//! 3. When the engine opens, the recorded file must have that length, or the manifest must show
//!    that all its data is in SSTs. A process may therefore crash between creating a WAL file and
//!    recording it, or never record one. [`wal_recovery`](crate::wal_recovery) checks the records.
//! 4. An engine that has opened has flushed everything to SSTs and starts a new WAL file, so the
//!    marker is cleared.
//! 5. If the marker is missing or empty, nothing is checked.
//!
//! This module must never fail a write. The data is durable without the marker; only its loss would
//! go undetected.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use data_files::HEADER_BYTES;
use engine_traits::{Error, Result};
use parking_lot::Mutex;

use crate::error::from_io;
use crate::wal_recovery::NO_WRITES_BYTES;

/// The name of the marker file, in the directory of the WAL files.
pub(crate) const MARKER: &str = "LIVE-LOG";

/// The fixed length of the marker, so that an update needs no free space and is atomic.
const MARKER_BYTES: usize = 32;

/// The lengths of a plain or encrypted WAL file before its first write. A sync beside the creation
/// of the file can record one of them, although it has synced only the previous file.
const LENGTHS_WITHOUT_WRITES: [u64; 3] = [
    NO_WRITES_BYTES,
    HEADER_BYTES,
    HEADER_BYTES + NO_WRITES_BYTES,
];

/// The content of the marker: older WAL files are synced completely, and this one up to `bytes`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Synced {
    pub(crate) number: u64,
    /// With the header of an encrypted file. `None` in a marker of an earlier version: the whole
    /// file then counts as synced.
    pub(crate) bytes: Option<u64>,
}

impl Synced {
    fn parse(text: &str) -> Option<Synced> {
        let mut words = text.split_whitespace();
        Some(Synced {
            number: number_of(words.next()?)?,
            bytes: words.next().and_then(|bytes| bytes.parse().ok()),
        })
    }
}

/// Maintains the marker of an open engine.
pub(crate) struct LiveLog {
    directory: PathBuf,
    /// The number of writes that have started, and of those that have returned.
    started: AtomicU64,
    finished: AtomicU64,
    /// Whether the active WAL file may end with part of a record.
    last_write_failed: AtomicBool,
    /// The recorded WAL file, and the engine's state number when it was last the newest one.
    recorded: Mutex<Option<(u64, u64)>>,
}

impl LiveLog {
    /// Clears the marker. The engine in `directory` has just opened.
    pub(crate) fn opened(directory: &Path) -> Self {
        // A stale marker is harmless: the manifest shows that its file is obsolete.
        let _ = write_marker(directory, "").and_then(|marker| marker.sync_data());
        LiveLog {
            directory: directory.to_owned(),
            started: AtomicU64::new(0),
            finished: AtomicU64::new(0),
            last_write_failed: AtomicBool::new(false),
            recorded: Mutex::new(None),
        }
    }

    /// Records the result of a write, before it returns.
    pub(crate) fn set_last_write_failed(&self, failed: bool) {
        // Writers share this cache line, so it is written only if it changes.
        if self.last_write_failed.load(Ordering::SeqCst) != failed {
            self.last_write_failed.store(failed, Ordering::SeqCst);
        }
    }

    pub(crate) fn has_last_write_failed(&self) -> bool {
        self.last_write_failed.load(Ordering::SeqCst)
    }

    /// Runs a write that does not sync the WAL.
    pub(crate) fn unsynced(&self, write: impl FnOnce() -> Result<()>) -> Result<()> {
        self.started.fetch_add(1, Ordering::SeqCst);
        let result = write();
        self.finished.fetch_add(1, Ordering::SeqCst);
        result
    }

    /// Runs a write that syncs the WAL, and records what it has synced. `state` returns a number
    /// that increases whenever a new WAL file starts.
    pub(crate) fn synced(
        &self,
        write: impl FnOnce() -> Result<()>,
        state: impl FnOnce() -> u64,
    ) -> Result<()> {
        let finished = self.finished.load(Ordering::SeqCst);
        self.unsynced(write)?;
        let ends_with_record = || {
            self.started.load(Ordering::SeqCst) == finished + 1
                && !self.last_write_failed.load(Ordering::SeqCst)
        };
        // After a failure the next synced write retries.
        let _ = self.record(state(), ends_with_record);
        Ok(())
    }

    fn record(&self, state: u64, ends_with_record: impl Fn() -> bool) -> io::Result<()> {
        let mut recorded = self.recorded.lock();
        let number = match *recorded {
            Some((number, newest_at)) if state <= newest_at => number,
            _ => wal_numbers(&self.directory)?
                .pop()
                .ok_or(io::ErrorKind::NotFound)?,
        };
        let name = name_of(number);
        let length = self.directory.join(&name).metadata()?.len();
        let bytes = ends_with_record().then_some(length);
        if recorded.is_none_or(|(before, _)| before != number) {
            sync_wal_files(&self.directory)?;
            let text = format!("{name} {}", bytes.unwrap_or(0));
            write_marker(&self.directory, &text)?.sync_data()?;
        } else if let Some(bytes) = bytes {
            write_marker(&self.directory, &format!("{name} {bytes}"))?;
        }
        *recorded = Some((number, state));
        Ok(())
    }
}

/// Reads the marker.
pub(crate) fn read(directory: &Path) -> Option<Synced> {
    let marker = fs::read_to_string(directory.join(MARKER)).unwrap_or_default();

    Synced::parse(&marker)
}

/// Fails if the WAL file that the marker names is missing or truncated. The data of the files
/// before `oldest_needed` is in SSTs.
pub(crate) fn check(directory: &Path, synced: Synced, oldest_needed: u64) -> Result<()> {
    if synced.number < oldest_needed {
        return Ok(());
    }

    let name = name_of(synced.number);
    let path = directory.join(&name);
    let needed_bytes = synced
        .bytes
        .filter(|bytes| !LENGTHS_WITHOUT_WRITES.contains(bytes));

    let lost_part = match path.metadata() {
        Ok(metadata) if metadata.len() >= needed_bytes.unwrap_or(0) => return Ok(()),
        Ok(_) => "the end of the WAL file",
        Err(error) if error.kind() == io::ErrorKind::NotFound => "the WAL file",
        Err(error) => return Err(from_io(&path, &error)),
    };

    Err(Error::Corruption(format!(
        "{}: {lost_part} {name} is missing, and with it the last acknowledged writes. Restore it \
         from the source of this directory, or remove the file {MARKER} to continue without them",
        directory.display()
    )))
}

/// Returns the numbers of the WAL files, in ascending order.
pub(crate) fn wal_numbers(directory: &Path) -> io::Result<Vec<u64>> {
    let mut numbers = Vec::new();
    for entry in fs::read_dir(directory)? {
        numbers.extend(entry?.file_name().to_str().and_then(number_of));
    }
    numbers.sort_unstable();
    Ok(numbers)
}

/// Syncs all WAL files and their names. A switch may have followed the caller's own sync.
fn sync_wal_files(directory: &Path) -> io::Result<()> {
    for number in wal_numbers(directory)? {
        match File::open(directory.join(name_of(number))) {
            // A flush has just made it obsolete.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            file => file?.sync_data()?,
        }
    }
    File::open(directory)?.sync_all()
}

/// Overwrites the marker, and returns it unsynced.
fn write_marker(directory: &Path, text: &str) -> io::Result<File> {
    let mut options = OpenOptions::new();
    let mut file = options
        .write(true)
        .create(true)
        .truncate(false)
        .open(directory.join(MARKER))?;
    // If the text is too long, the length loses its last digits and stays a lower bound.
    let width = MARKER_BYTES - 1;
    file.write_all(format!("{text:<width$.width$}\n").as_bytes())?;
    Ok(file)
}

/// Returns RocksDB's name for a WAL file.
pub(crate) fn name_of(number: u64) -> String {
    format!("{number:06}.log")
}

fn number_of(name: &str) -> Option<u64> {
    name.strip_suffix(".log")?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_greatest_name_fits() {
        assert!(name_of(u64::MAX).len() + " 0".len() < MARKER_BYTES);
        assert_eq!(number_of(&name_of(7)), Some(7));
        assert_eq!(number_of("LOG.old.12"), None);
    }

    #[test]
    fn markers_of_both_versions_are_read() {
        let synced = |bytes| Some(Synced { number: 4, bytes });
        assert_eq!(Synced::parse("000004.log 120   \n"), synced(Some(120)));
        assert_eq!(Synced::parse("000004.log       \n"), synced(None));
    }

    #[test]
    fn length_is_not_recorded_if_another_write_overlaps_the_sync_or_has_failed() {
        let directory = tempfile::tempdir().unwrap();
        let log = LiveLog::opened(directory.path());
        let grow = |bytes: usize| {
            fs::write(directory.path().join(name_of(4)), vec![1; bytes]).unwrap();
            Ok(())
        };
        let recorded = || read(directory.path()).unwrap().bytes;
        log.synced(|| grow(10), || 1).unwrap();
        assert_eq!(recorded(), Some(10));
        log.synced(|| log.unsynced(|| grow(20)), || 1).unwrap();
        log.unsynced(|| log.synced(|| grow(30), || 1)).unwrap();
        assert_eq!(recorded(), Some(10));
        log.synced(|| grow(40), || 1).unwrap();
        assert_eq!(recorded(), Some(40));
        log.set_last_write_failed(true);
        log.synced(|| grow(45), || 1).unwrap();
        assert_eq!(recorded(), Some(40));
        log.set_last_write_failed(false);
        log.synced(|| grow(50), || 1).unwrap();
        assert_eq!(recorded(), Some(50));
    }
}
