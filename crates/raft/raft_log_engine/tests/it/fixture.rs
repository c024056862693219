//! On-disk logs in temporary directories, and simulated crashes for them.

use std::fs;
use std::ops::{Range, RangeInclusive};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use data_files::DataFiles;
use kvproto_core::eraftpb::Entry;
use kvproto_core::raft_serverpb::RaftLocalState;
use online_config::ReadableSize;
use parking_lot::Mutex;
use raft_log_engine::{
    Config, DiskLog, Durability, LogBatch, LogChange, RaftLog, Result, verify_log,
};
use tempfile::TempDir;

/// Returns a configuration with small files, so that a few batches cause rotations and purges.
pub(crate) fn small(dir: PathBuf) -> Config {
    Config {
        dir,
        target_file_size: ReadableSize::kb(4),
        purge_threshold: ReadableSize::kb(16),
        recovery_threads: 3,
        ..Config::default()
    }
}

pub(crate) fn open_plain(config: &Config) -> Result<DiskLog> {
    DiskLog::open(config, &DataFiles::plain())
}

pub(crate) fn entries(indexes: Range<u64>, bytes: usize) -> LogChange {
    let entry = |index| {
        let mut entry = Entry::default();
        entry.index = index;
        entry.data = vec![index as u8; bytes].into();
        entry
    };
    LogChange::Append(indexes.map(entry).collect())
}

pub(crate) fn write(log: &impl RaftLog, region_id: u64, change: LogChange) -> Result<()> {
    let mut batch = LogBatch::default();
    batch.push(region_id, change);
    log.write(batch, Durability::Synced)
}

/// The files of one kind, in their order.
pub(crate) fn files(dir: &Path, extension: &str) -> Vec<PathBuf> {
    let files = fs::read_dir(dir).unwrap().map(|file| file.unwrap().path());
    let mut files: Vec<_> = files
        .filter(|path| path.extension().is_some_and(|found| found == extension))
        .collect();
    files.sort();
    files
}

/// Returns the end offsets of a file's header and records. Each record starts with its length,
/// whose lowest byte holds other data.
pub(crate) fn record_ends(file: &Path) -> Vec<usize> {
    let bytes = fs::read(file).unwrap();
    let mut ends = vec![69];
    while let Some(head) = bytes.get(ends[ends.len() - 1]..ends[ends.len() - 1] + 8) {
        let length = u64::from_be_bytes(head.try_into().unwrap()) >> 8;
        if length == 0 {
            break;
        }
        ends.push(ends[ends.len() - 1] + length as usize);
    }
    ends
}

/// A log whose crash loses unsynced data, simulated by copying and truncating its files.
#[derive(Clone)]
pub(crate) struct Crashable {
    pub(crate) log: DiskLog,
    dir: PathBuf,
    /// The active file and its synced length.
    synced: Arc<Mutex<(PathBuf, usize)>>,
    homes: Arc<Homes>,
}

/// Directories that are removed at the end.
pub(crate) struct Homes {
    root: TempDir,
    next: AtomicU64,
}

impl Homes {
    pub(crate) fn new() -> Arc<Homes> {
        Arc::new(Homes {
            root: TempDir::with_prefix("raft-log-").unwrap(),
            next: AtomicU64::new(0),
        })
    }

    pub(crate) fn root(&self) -> &Path {
        self.root.path()
    }

    pub(crate) fn next(&self) -> PathBuf {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        self.root.path().join(number.to_string())
    }

    /// A copy of a log's directory.
    pub(crate) fn copy(&self, dir: &Path) -> PathBuf {
        let copy = self.next();
        fs::create_dir(&copy).unwrap();
        for file in fs::read_dir(dir).unwrap() {
            let file = file.unwrap().path();
            fs::copy(&file, copy.join(file.file_name().unwrap())).unwrap();
        }
        copy
    }

    pub(crate) fn crashable(self: &Arc<Self>) -> Crashable {
        Crashable::open(self.next(), self)
    }
}

impl Crashable {
    fn open(dir: PathBuf, homes: &Arc<Homes>) -> Crashable {
        let log = Crashable {
            log: open_plain(&small(dir.clone())).unwrap(),
            dir,
            synced: Arc::default(),
            homes: Arc::clone(homes),
        };
        log.note_sync();
        log
    }

    fn written(&self) -> (PathBuf, usize) {
        let last = files(&self.dir, "raftlog").pop().unwrap();
        let end = *record_ends(&last).last().unwrap();
        (last, end)
    }

    fn note_sync(&self) {
        *self.synced.lock() = self.written();
    }

    /// Returns the end of the append queue's last sync, as the log itself has recorded it.
    fn recorded_sync(&self) -> (PathBuf, usize) {
        let mut record = fs::read(self.dir.join("SYNCED")).unwrap();
        record.resize(16, 0);

        let file_number = u64::from_be_bytes(record[..8].try_into().unwrap());
        let offset = u64::from_be_bytes(record[8..].try_into().unwrap());
        let file = self.dir.join(format!("{file_number:016}.raftlog"));
        (file, offset as usize)
    }

    /// A file is closed with a sync, so only the last can lose something.
    pub(crate) fn crash(&self, seed: u64) -> Crashable {
        let copy = self.homes.copy(&self.dir);
        let (last, end) = self.written();
        let (file, synced) = self.synced.lock().clone();
        let from = if file == last { synced } else { 69 };
        let at = from + (seed / 3) as usize % (end - from + 1);
        let copied = copy.join(last.file_name().unwrap());
        let file = fs::OpenOptions::new().write(true).open(copied).unwrap();
        match seed % 3 {
            0 => file.set_len(at as u64).unwrap(),
            1 => {
                file.set_len(at as u64).unwrap();
                file.set_len(at as u64 + 1000).unwrap();
            }
            // A range did not reach the disk, although later data did.
            _ => {
                let lost = (end - at).min(100 + (seed / 1000) as usize % 2000);
                file.write_all_at(&vec![0; lost], at as u64).unwrap();
            }
        }

        verify_log(&copy, &DataFiles::plain()).unwrap();
        Crashable::open(copy, &self.homes)
    }
}

impl RaftLog for Crashable {
    fn raft_state(&self, region_id: u64) -> Result<Option<RaftLocalState>> {
        self.log.raft_state(region_id)
    }

    fn indexes(&self, region_id: u64) -> Option<RangeInclusive<u64>> {
        self.log.indexes(region_id)
    }

    fn entry(&self, region_id: u64, index: u64) -> Result<Option<Entry>> {
        self.log.entry(region_id, index)
    }

    fn entries(&self, region_id: u64, indexes: Range<u64>, max_bytes: u64) -> Result<Vec<Entry>> {
        self.log.entries(region_id, indexes, max_bytes)
    }

    fn regions(&self) -> Vec<u64> {
        self.log.regions()
    }

    fn write(&self, batch: LogBatch, durability: Durability) -> Result<()> {
        self.log.write(batch, durability)?;
        if durability == Durability::Synced {
            self.note_sync();
        }
        Ok(())
    }

    fn sync(&self) -> Result<()> {
        self.log.sync()?;
        self.note_sync();
        Ok(())
    }

    fn reclaim(&self) -> Result<Vec<u64>> {
        let mut before = files(&self.dir, "raftlog");
        before.extend(files(&self.dir, "rewrite"));
        let recorded_before = self.recorded_sync();

        let regions_to_compact = self.log.reclaim()?;

        let recorded = self.recorded_sync();
        if recorded != recorded_before {
            *self.synced.lock() = recorded;
        }
        if before.iter().any(|file| !file.exists()) {
            // Deleting a file, of either queue, begins with a sync.
            self.note_sync();
        }
        Ok(regions_to_compact)
    }

    fn disk_usage(&self) -> u64 {
        self.log.disk_usage()
    }
}
