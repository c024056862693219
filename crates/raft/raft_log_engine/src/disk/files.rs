//! The file system layer under raft-engine, which turns IO failures into error values.
//!
//! raft-engine writes the batches of several threads as a group, on one of those threads. If a sync
//! fails it panics there, and the panic releases the other writers with a success. It also
//! truncates any corruption that it finds on open. This layer therefore ensures that:
//!
//! 1. a failed sync is recorded and reported to raft-engine as a success, and each writer checks
//!    that record before it returns;
//! 2. after a recorded failure nothing more is written and, above all, no file is deleted, because
//!    its replacement may be lost;
//! 3. all appended data is synced before a file is deleted, because that data may be what made the
//!    file obsolete and a crash could lose it. Each deletion is durable before the next, or a crash
//!    could leave a gap;
//! 4. a panic that cannot be prevented (the directory sync on file rotation) unwinds through a file
//!    writer, which records the failure before the group is released;
//! 5. only data that was never synced is truncated: see [`synced`](super::synced);
//! 6. no offset of an encrypted file is written twice, which would reveal the XOR of both texts.
//!    Space is allocated before a write, and a file that may have a torn write is sealed.

use std::io::{self, ErrorKind, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use data_files::DataFiles;
use parking_lot::{Mutex, RwLock};
use raft_engine::env::{DefaultFileSystem, FileSystem, Handle, Permission, WriteExt};

use super::directory::{self, Queue};
use super::log_file::{Cursor, LogFile};
use super::synced::{Place, Synced};
use super::zeros::ZerosAhead;

/// The state of the disk under a log.
pub(super) struct DiskState {
    /// The failure that stopped all writes. It is never cleared.
    failure: OnceLock<String>,
    synced: Synced,
    /// The number of deleted files of the append queue.
    deleted: AtomicU64,
    /// The number of times that the disk was full.
    full: AtomicU64,
}

impl DiskState {
    pub(super) fn new(synced: Synced) -> Self {
        DiskState {
            failure: OnceLock::new(),
            synced,
            deleted: AtomicU64::new(0),
            full: AtomicU64::new(0),
        }
    }

    /// Stops all writes. Only the first reason is kept, because later ones are its consequences.
    pub(super) fn fail(&self, reason: String) {
        self.failure.get_or_init(|| reason);
    }

    pub(super) fn failure(&self) -> Option<&str> {
        self.failure.get().map(String::as_str)
    }

    pub(super) fn deleted(&self) -> u64 {
        self.deleted.load(Ordering::Relaxed)
    }

    pub(super) fn times_full(&self) -> u64 {
        self.full.load(Ordering::Relaxed)
    }

    fn note_full(&self) {
        self.full.fetch_add(1, Ordering::Relaxed);
    }

    fn check(&self) -> io::Result<()> {
        match self.failure() {
            Some(reason) => Err(io::Error::other(reason.to_owned())),
            None => Ok(()),
        }
    }
}

/// The file system implementation for raft-engine.
pub(super) struct Files {
    plain: DefaultFileSystem,
    data_files: DataFiles,
    disk: Arc<DiskState>,
    /// The last two files of the append queue: see [`Files::active`].
    appended: Mutex<Vec<Arc<File>>>,
}

impl Files {
    pub(super) fn new(disk: Arc<DiskState>, data_files: DataFiles) -> Self {
        Files {
            plain: DefaultFileSystem,
            data_files,
            disk,
            appended: Mutex::default(),
        }
    }

    /// Returns the active file of the append queue. Earlier files were synced when they were
    /// closed. A later one is left without a header by a rotation on a full disk.
    fn active(&self) -> Option<Arc<File>> {
        let is_written = |file: &&Arc<File>| file.end.load(Ordering::Acquire) > 0;
        self.appended.lock().iter().rfind(is_written).cloned()
    }

    fn file(&self, path: &Path, inner: LogFile, permission: Permission) -> File {
        File {
            inner: RwLock::new(inner),
            disk: Arc::clone(&self.disk),
            number: Queue::of(path),
            path: path.to_owned(),
            is_last: permission == Permission::ReadWrite,
            end: AtomicU64::new(0),
        }
    }
}

/// An open file.
pub(super) struct File {
    /// An encrypted log replaces it when it opens, before it appends to the file.
    inner: RwLock<LogFile>,
    disk: Arc<DiskState>,
    path: PathBuf,
    number: Option<(Queue, u64)>,
    /// Whether anything may still be written to it.
    is_last: bool,
    /// The write offset, or 0 if the file has no writer.
    end: AtomicU64,
}

/// raft-engine rotates to a new file after a write error that has this text.
const ROTATION_REQUEST: &str = "nospace";

/// Whether a file takes more batches.
#[derive(Clone, Copy, PartialEq, Eq)]
enum WriterState {
    Open,
    /// The keystream beyond its end may have been used, or it is plain in an encrypted log. The
    /// next batch goes to a new file.
    Sealed,
}

/// The writer of a file.
pub(super) struct FileWriter {
    cursor: Cursor,
    file: Arc<File>,
    state: WriterState,
    /// The space from the write offset up to this one is allocated.
    allocated_end: u64,
    zeros: ZerosAhead,
}

impl FileWriter {
    /// Writes to an encrypted file only where the disk has space, so that a full disk tears no
    /// write.
    fn append(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if !self.cursor.is_encrypted() {
            return self.cursor.write(bytes);
        }

        // raft-engine ignores a failure of its own allocation.
        let start = self.file.end.load(Ordering::Acquire);
        if start + bytes.len() as u64 > self.allocated_end {
            self.cursor.allocate(start as usize, bytes.len())?;
        }

        // A file system that copies on write, or lacks `fallocate`, can still run out of space.
        let written = self.cursor.write(bytes);
        if written.is_err() {
            self.state = WriterState::Sealed;
        }
        written
    }
}

impl FileSystem for Files {
    type Handle = File;
    type Reader = Cursor;
    type Writer = FileWriter;

    fn create<P: AsRef<Path>>(&self, path: P) -> io::Result<File> {
        self.disk.check()?;
        let created = LogFile::create(&self.data_files, path.as_ref());
        let inner = created.inspect_err(|error| {
            if is_full(error) {
                self.disk.note_full();
            }
        })?;
        Ok(self.file(path.as_ref(), inner, Permission::ReadWrite))
    }

    fn open<P: AsRef<Path>>(&self, path: P, permission: Permission) -> io::Result<File> {
        let inner = LogFile::open(&self.data_files, path.as_ref(), permission)?;
        Ok(self.file(path.as_ref(), inner, permission))
    }

    fn delete<P: AsRef<Path>>(&self, path: P) -> io::Result<()> {
        self.active().map_or(Ok(()), |file| file.sync())?;
        self.disk.check()?;

        if let Some((queue, number)) = Queue::of(path.as_ref())
            && let Err(error) = self.disk.synced.release(queue, number)
        {
            // raft-engine has forgotten the file, so the deletion of the next would leave a gap.
            self.disk.fail(format!("a sync failed: {error}"));
            return Err(error);
        }

        self.plain.delete(&path)?;
        if let Some((Queue::Appended, _)) = Queue::of(path.as_ref()) {
            self.disk.deleted.fetch_add(1, Ordering::Relaxed);
        }
        path.as_ref().parent().map_or(Ok(()), directory::sync)
    }

    fn rename<P: AsRef<Path>>(&self, from: P, to: P) -> io::Result<()> {
        self.disk.check()?;
        self.plain.rename(from, to)
    }

    fn new_reader(&self, file: Arc<File>) -> io::Result<Self::Reader> {
        file.inner.read().cursor()
    }

    fn new_writer(&self, file: Arc<File>) -> io::Result<FileWriter> {
        let mut inner = file.inner.write();
        let state = match inner.prepare_append(&self.data_files, &file.path) {
            Ok(()) => WriterState::Open,
            // Only a server that has started can free space.
            Err(error) if is_full(&error) => {
                tracing::warn!(%error, "no space to copy a log file, continuing in a new one");
                WriterState::Sealed
            }
            Err(error) => return Err(error),
        };
        let cursor = inner.cursor()?;
        drop(inner);

        if let Some((Queue::Appended, _)) = file.number {
            let files = self.active().into_iter().chain([Arc::clone(&file)]);
            *self.appended.lock() = files.collect();
        }
        Ok(FileWriter {
            cursor,
            file,
            state,
            allocated_end: 0,
            zeros: ZerosAhead::default(),
        })
    }
}

impl Handle for File {
    /// Called only to truncate a corrupt tail when a log is opened.
    fn truncate(&self, offset: usize) -> io::Result<()> {
        let is_synced = |(queue, file)| {
            let offset = offset as u64;
            Place { file, offset } < self.disk.synced.place(queue)
        };
        if !self.is_last || self.number.is_some_and(is_synced) {
            let path = self.path.display();
            let problem = format!("{path} is corrupt at byte {offset}, within its synced data");
            return Err(io::Error::new(ErrorKind::InvalidData, problem));
        }

        if self.disk.synced.is_read_only() {
            return Ok(());
        }
        self.inner.read().truncate(offset)
    }

    fn file_size(&self) -> io::Result<usize> {
        self.inner.read().size()
    }

    fn sync(&self) -> io::Result<()> {
        let offset = self.end.load(Ordering::Acquire);
        let synced = self.inner.read().sync();

        match (synced, self.number) {
            (Ok(()), Some((queue, file))) => self.disk.synced.note(queue, Place { file, offset }),
            (Ok(()), None) => {}
            (Err(error), _) => self.disk.fail(format!("a sync failed: {error}")),
        }
        Ok(())
    }
}

impl Drop for FileWriter {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.file.disk.fail("writing ended in a panic".into());
        }
    }
}

/// Returns whether an error means that the disk is full, which is temporary.
pub(super) fn is_full(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded
    )
}

impl Write for FileWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.disk.check()?;

        if self.state == WriterState::Sealed {
            // A purge does not retry by itself, and must take this error for a temporary one.
            self.file.disk.note_full();
            return Err(io::Error::new(ErrorKind::StorageFull, ROTATION_REQUEST));
        }

        match self.append(bytes) {
            Ok(written) => {
                let start = self.file.end.fetch_add(written as u64, Ordering::Release);

                if let Some(range) = self.zeros.after_write(start..start + written as u64) {
                    // The batch is complete without them. A failing disk fails its sync too.
                    let _ = self.file.inner.read().write_zeros(range);
                }
                Ok(written)
            }
            // raft-engine recognizes the unchanged text of this error and retries in a new file. On
            // a full disk each retry would leave a file behind.
            Err(error) if is_full(&error) => {
                self.file.disk.note_full();
                Err(io::Error::new(error.kind(), "not enough space for a batch"))
            }
            Err(error) => {
                self.file.disk.fail(format!("a write failed: {error}"));
                Err(error)
            }
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.cursor.flush()
    }
}

impl Seek for FileWriter {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let offset = self.cursor.seek(to)?;
        self.file.end.store(offset, Ordering::Release);
        Ok(offset)
    }
}

impl WriteExt for FileWriter {
    fn truncate(&mut self, offset: usize) -> io::Result<()> {
        self.zeros = ZerosAhead::default();
        self.allocated_end = 0;

        self.cursor.truncate(offset)?;
        self.file.end.store(offset as u64, Ordering::Release);
        Ok(())
    }

    fn allocate(&mut self, offset: usize, size: usize) -> io::Result<()> {
        // Preallocation shortens the syncs that Raft waits for. Only purges write the rewrite
        // queue, whose preallocated space would double the size of an idle log.
        if matches!(self.file.number, Some((Queue::Kept, _))) {
            return Ok(());
        }

        self.cursor.allocate(offset, size)?;
        self.zeros.allocated((offset + size) as u64);

        // After a failed allocation, raft-engine continues beyond the range that it did not get.
        let write_offset = self.file.end.load(Ordering::Acquire);
        if offset as u64 <= self.allocated_end.max(write_offset) {
            self.allocated_end = (offset + size) as u64;
        }
        Ok(())
    }
}
