//! The engine traits: reads, iteration, writes and maintenance.
//!
//! Every operation is synchronous, so the caller chooses the thread on which it may block.

use std::fs::File;
use std::path::{Path, PathBuf};

use crate::newer_entries::AllEntries;
use crate::{
    BlobGc, Cf, CompactionEstimate, CompactionFilterFactory, Compression, CorruptFile, EngineRange,
    EngineStats, EntryVisitor, Error, FileWriter, IterOptions, NewerEntries, RangeLatches,
    ReadOptions, Result, SpaceNeed, WalBypassState, WriteBatch, WriteOptions, WritePressure,
};

/// Point reads.
pub trait Peekable {
    /// Looks up `key` and passes its value to `f` without copying it. Returns `None` if the key
    /// does not exist.
    ///
    /// # Errors
    /// [`Error::NotCached`] if `only_cached` is set and the read needs a file; [`Error::Io`] or
    /// [`Error::Corruption`] if a file cannot be read.
    fn get_with<R>(
        &self,
        cf: Cf,
        key: &[u8],
        opts: &ReadOptions,
        f: impl FnOnce(&[u8]) -> R,
    ) -> Result<Option<R>>;

    /// Returns a copy of the value of `key`, or `None` if the key does not exist.
    ///
    /// # Errors
    /// [`Error::Io`] or [`Error::Corruption`] if a file cannot be read.
    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Vec<u8>>> {
        self.get_with(cf, key, &ReadOptions::default(), <[u8]>::to_vec)
    }
}

/// Ordered reads.
pub trait Iterable {
    /// An iterator that keeps its data source alive.
    type Iter: EngineIterator;

    /// Returns an unpositioned iterator over one column family. It sees the state at the time of
    /// this call, even when it is created from an engine instead of a snapshot.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if [`IterOptions::check`] rejects the options.
    fn iter(&self, cf: Cf, opts: IterOptions) -> Result<Self::Iter>;
}

/// A cursor over the keys of one column family in byte order, within the bounds of its options.
///
/// It is *valid* when it is positioned on an entry. Every movement returns whether the iterator is
/// valid afterwards. [`next`](EngineIterator::next) and [`prev`](EngineIterator::prev) leave an
/// invalid iterator invalid. After an error it is invalid until the next successful seek.
///
/// # Examples
/// ```
/// use engine_mem::MemEngine;
/// use engine_traits::{
///     Cf, EngineIterator, IterOptions, Iterable, KvEngine, WriteBatch, WriteOptions,
/// };
///
/// let engine = MemEngine::new();
/// let mut batch = engine.write_batch();
/// for key in [b"a", b"b", b"c"] {
///     batch.put(Cf::Default, key, b"value");
/// }
/// engine.write(batch, &WriteOptions::SYNCED)?;
///
/// // The lower bound is inclusive, and the upper bound exclusive.
/// let mut entries = engine.iter(Cf::Default, IterOptions::between("a", "c"))?;
/// assert!(entries.seek_to_last()?);
/// assert_eq!(entries.key(), b"b");
///
/// assert!(entries.prev()?);
/// assert_eq!(entries.key(), b"a");
/// assert!(!entries.prev()?);
/// # Ok::<(), engine_traits::Error>(())
/// ```
pub trait EngineIterator: Send + 'static {
    /// Moves to the first entry at or after `key`.
    fn seek(&mut self, key: &[u8]) -> Result<bool>;

    /// Moves to the last entry at or before `key`.
    fn seek_for_prev(&mut self, key: &[u8]) -> Result<bool>;

    /// Moves to the first entry.
    fn seek_to_first(&mut self) -> Result<bool>;

    /// Moves to the last entry.
    fn seek_to_last(&mut self) -> Result<bool>;

    /// Moves to the next entry.
    fn next(&mut self) -> Result<bool>;

    /// Moves to the previous entry.
    fn prev(&mut self) -> Result<bool>;

    /// Returns whether the iterator is positioned on an entry.
    fn valid(&self) -> bool;

    /// Returns the current key. It is empty if the iterator is invalid, so callers check
    /// [`valid`](Self::valid) first.
    fn key(&self) -> &[u8];

    /// Returns the current value. It is empty if the iterator is invalid, and unspecified with
    /// `key_only`.
    fn value(&self) -> &[u8];
}

/// An immutable point-in-time view of all column families, containing only complete batches. Cheap
/// to clone. It pins old versions on disk, so it should not be held for long.
///
/// # Examples
/// ```
/// use engine_mem::MemEngine;
/// use engine_traits::{Cf, KvEngine, Peekable, ReadOptions, WriteBatch, WriteOptions};
///
/// let engine = MemEngine::new();
/// let mut batch = engine.write_batch();
/// batch.put(Cf::Default, b"key", b"value");
/// engine.write(batch, &WriteOptions::SYNCED)?;
///
/// let snapshot = engine.snapshot();
///
/// let mut batch = engine.write_batch();
/// batch.delete(Cf::Default, b"key");
/// engine.write(batch, &WriteOptions::SYNCED)?;
///
/// // The snapshot still has the value. `get_with` reads it without a copy.
/// let length = snapshot.get_with(Cf::Default, b"key", &ReadOptions::default(), <[u8]>::len)?;
/// assert_eq!(length, Some(5));
/// # Ok::<(), engine_traits::Error>(())
/// ```
pub trait Snapshot: Peekable + Iterable + Clone + Send + Sync + 'static {
    /// Returns what all reads of the calling thread have cost the engine so far.
    fn thread_read_counts() -> crate::ReadCounts {
        crate::ReadCounts::default()
    }

    /// Returns the spans that scans may skip, if the engine keeps track of its writes for that.
    fn empty_spans(&self) -> Option<crate::SnapshotSpans<'_>> {
        None
    }

    /// Scans `range`, which must not be empty, for the keys that end in a timestamp above `ts`. An
    /// engine with files skips those that have no such key. The scan does not fill the block cache.
    fn newer_entries(&self, cf: Cf, range: EngineRange, _ts: u64) -> Result<Box<dyn NewerEntries>> {
        let options = IterOptions {
            fill_cache: false,
            ..IterOptions::between(range.start, range.end)
        };

        Ok(Box::new(AllEntries::new(self.iter(cf, options)?)))
    }
}

/// An ordered key-value store with column families. Clones share the store.
///
/// Range arguments are `[start, end)`. A range whose end is not above its start is empty and never
/// an error.
///
/// The `# Errors` sections name the errors that callers react to. Any fallible method may also
/// return [`Error::Engine`] for another failure of the underlying engine.
///
/// # Examples
/// ```
/// use engine_mem::MemEngine;
/// use engine_traits::{Cf, KvEngine, Peekable, WriteBatch, WriteOptions};
///
/// let engine = MemEngine::new();
/// let before = engine.snapshot();
///
/// let mut batch = engine.write_batch();
/// batch.put(Cf::Default, b"key", b"value");
/// engine.write(batch, &WriteOptions::SYNCED)?;
///
/// // The write is visible, except in the earlier snapshot.
/// assert_eq!(engine.get(Cf::Default, b"key")?, Some(b"value".to_vec()));
/// assert_eq!(before.get(Cf::Default, b"key")?, None);
///
/// // A synced write survives a crash.
/// let restarted = engine.crash();
/// assert_eq!(restarted.get(Cf::Default, b"key")?, Some(b"value".to_vec()));
/// # Ok::<(), engine_traits::Error>(())
/// ```
pub trait KvEngine: Peekable + Iterable + Clone + Send + Sync + 'static {
    /// The snapshot type of this engine.
    type Snapshot: Snapshot;
    /// The write batch type of this engine.
    type WriteBatch: WriteBatch;

    /// Returns a snapshot of the current state.
    fn snapshot(&self) -> Self::Snapshot;

    /// Returns an empty write batch for this engine.
    fn write_batch(&self) -> Self::WriteBatch;

    /// Applies the batch atomically: readers and crash recovery see all of it or none of it.
    /// Batches become visible and durable in the order in which they were applied: if one survives
    /// a crash, so does every earlier one that used the WAL.
    ///
    /// # Errors
    /// - [`Error::InvalidArgument`] if `opts` sets both `sync` and `disable_wal`, or if a key or
    ///   value is too large for the engine. Nothing is written.
    /// - [`Error::NoSpace`] if the disk is full, and [`Error::Io`] if the write or sync fails. The
    ///   batch may still reappear after a crash.
    fn write(&self, batch: Self::WriteBatch, opts: &WriteOptions) -> Result<()>;

    /// Like [`KvEngine::write`], for a caller that must retry the batch when the disk is full.
    ///
    /// # Errors
    /// The errors of [`KvEngine::write`]. After [`Error::NoSpace`], `batch` is unchanged; after any
    /// other result its content is unspecified.
    fn write_or_keep(&self, batch: &mut Self::WriteBatch, opts: &WriteOptions) -> Result<()>;

    /// Makes every earlier write that used the WAL durable.
    ///
    /// # Errors
    /// [`Error::NoSpace`] if the disk is full; [`Error::Io`] if the sync fails.
    fn sync_wal(&self) -> Result<()>;

    /// Flushes the memtables of `cfs` and waits for the result. Afterwards their data is durable,
    /// whether or not it used the WAL, and so is the WAL of every earlier write.
    ///
    /// # Errors
    /// [`Error::NoSpace`] if the disk is full; [`Error::Io`] if the sync or the flush fails.
    fn flush(&self, cfs: &[Cf]) -> Result<()>;

    /// Compacts a range, dropping tombstones and overwritten entries. A `None` bound is unbounded.
    ///
    /// # Errors
    /// [`Error::Corruption`] if a corrupt file is known to overlap the range;
    /// [`Error::Engine`] if the engine reports a background error during the compaction.
    fn compact_range(&self, cf: Cf, start: Option<&[u8]>, end: Option<&[u8]>) -> Result<()>;

    /// Installs a compaction filter factory for the data column family `cf`. It applies to every
    /// compaction that starts after this call, until the engine is closed.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if `cf` is not in [`Cf::DATA`] or already has a factory.
    fn filter_compactions(&self, cf: Cf, factory: CompactionFilterFactory) -> Result<()>;

    /// Deletes the SSTs that lie entirely inside the range, immediately and regardless of
    /// snapshots. Keys of the range may remain; [`WriteBatch::delete_range`] removes them all.
    ///
    /// # Errors
    /// [`Error::NoSpace`] or [`Error::Io`] if the engine cannot record the deletion.
    fn delete_files_in_range(&self, cf: Cf, start: &[u8], end: &[u8]) -> Result<()>;

    /// Writes entries of `cf` to a new, durable file for [`ingest`](Self::ingest). It copies from
    /// the current position of `entries`, which must be valid, until the iterator ends or the file
    /// holds `max_bytes` of keys and values.
    ///
    /// # Errors
    /// [`Error::Io`] or [`Error::NoSpace`] if the file cannot be written;
    /// [`Error::InvalidArgument`] if an entry is too large; any error of `entries`.
    fn write_file(
        &self,
        cf: Cf,
        path: &Path,
        entries: &mut impl EngineIterator,
        max_bytes: u64,
    ) -> Result<()>;

    /// Creates a file for [`ingest`](Self::ingest) into `cf`, in a format that TiKV reads if the
    /// engine is RocksDB.
    ///
    /// # Errors
    /// [`Error::Io`] or [`Error::NoSpace`] if the file cannot be created.
    fn create_file(
        &self,
        cf: Cf,
        path: &Path,
        compression: Compression,
    ) -> Result<Box<dyn FileWriter>>;

    /// Passes the entries of a file to `visit` in key order, from `start` on. Deletions are left
    /// out. The file's directory must be writable.
    ///
    /// # Errors
    /// [`Error::Io`] if the file cannot be read; [`Error::Corruption`] if it is malformed.
    fn read_file(&self, path: &Path, start: &[u8], visit: &mut EntryVisitor<'_>) -> Result<()>;

    /// Ingests the entries of each file into its column family durably, as if they were written
    /// now in one batch: a snapshot has all of them or none, and so does the engine after a crash.
    /// Where files overlap, the later one wins. They are left in place, and their checksums are
    /// verified first.
    ///
    /// # Errors
    /// [`Error::Io`] if a file cannot be read, [`Error::Corruption`] if it is malformed, and the
    /// errors of [`KvEngine::write`].
    fn ingest_atomically(&self, files: &[(Cf, &Path)]) -> Result<()>;

    /// Like [`ingest_atomically`](Self::ingest_atomically), for the files of one column family.
    ///
    /// # Errors
    /// The errors of [`KvEngine::ingest_atomically`].
    fn ingest(&self, cf: Cf, files: &[PathBuf]) -> Result<()> {
        let files: Vec<(Cf, &Path)> = files.iter().map(|path| (cf, path.as_path())).collect();

        self.ingest_atomically(&files)
    }

    /// Returns whether all entries of `files` lie in `[start, end)`, without ingesting them. It
    /// also verifies their checksums.
    ///
    /// # Errors
    /// [`Error::Io`] if a file cannot be read; [`Error::Corruption`] if it is malformed.
    fn files_lie_within(&self, files: &[PathBuf], start: &[u8], end: &[u8]) -> Result<bool>;

    /// Returns the first and the last key of all `files`, or `None` if they have no entry. It also
    /// verifies their checksums.
    ///
    /// # Errors
    /// [`Error::Io`] if a file cannot be read; [`Error::Corruption`] if it is malformed.
    fn key_bounds_of_files(&self, files: &[PathBuf]) -> Result<Option<(Vec<u8>, Vec<u8>)>>;

    /// Makes a file outside the engine as durable as the engine's synced writes. An in-memory
    /// engine does not need to sync it.
    ///
    /// # Errors
    /// [`Error::Io`] or [`Error::NoSpace`] if the sync fails.
    fn sync_file(&self, file: &File) -> Result<()> {
        let synced = file.sync_all();
        synced.map_err(|error| Error::Io(format!("cannot sync a file: {error}")))
    }

    /// Returns the approximate size of the range in bytes, in memtables and SSTs. SSTs count with
    /// their compressed size.
    ///
    /// # Errors
    /// [`Error::Io`] or [`Error::Corruption`] if a file cannot be read.
    fn approximate_size(&self, cf: Cf, start: &[u8], end: &[u8]) -> Result<u64>;

    /// Returns the approximate bytes of the keys and values in the range, before compression.
    ///
    /// # Errors
    /// [`Error::Io`] or [`Error::Corruption`] if a file cannot be read.
    fn approximate_data_size(&self, cf: Cf, start: &[u8], end: &[u8]) -> Result<u64> {
        self.approximate_size(cf, start, end)
    }

    /// Returns the approximate number of entries in the range.
    ///
    /// # Errors
    /// [`Error::Io`] or [`Error::Corruption`] if a file cannot be read.
    fn approximate_keys(&self, cf: Cf, start: &[u8], end: &[u8]) -> Result<u64>;

    /// Returns the bytes used on disk.
    ///
    /// # Errors
    /// [`Error::Io`] if the engine's directory cannot be read.
    fn disk_usage(&self) -> Result<u64>;

    /// Returns the bytes of memory used by memtables, caches and indexes.
    fn memory_usage(&self) -> u64;

    /// Returns statistics for metrics.
    fn stats(&self) -> EngineStats;

    /// Returns the sequence number of the last write, or `None` if the engine has no such numbers.
    /// It increases by one with each change and survives a restart, so two equal results mean that
    /// nothing was written in between.
    fn last_change(&self) -> Option<u64> {
        None
    }

    /// Returns the engine's progress while it has chosen to write past its WAL. A sync then has to
    /// flush the memtables, so a caller that can wait for the next flush should do that instead.
    fn wal_bypass(&self) -> Option<WalBypassState>;

    /// Starts or stops the garbage collection of blob files, depending on how much garbage they
    /// have. It may block. While the result is `Running`, the next call must follow soon.
    fn adjust_blob_gc(&self, _need: SpaceNeed) -> Result<BlobGc> {
        Ok(BlobGc::Idle)
    }

    /// Rewrites all blob files without their garbage, and blocks meanwhile. If the disk has no room
    /// for a copy of the next file, it returns `NoSpace`.
    fn rewrite_blob_files(&self) -> Result<()> {
        Ok(())
    }

    /// Returns the backlog of flushes and compactions, or `None` if the engine has no background
    /// work.
    fn write_pressure(&self) -> Option<WritePressure> {
        None
    }

    /// Returns the latches that order this engine's local writers. The engine latches the range
    /// deletions of a batch itself. The caller latches an ingest, a deletion of files, and any
    /// replacement that takes several calls.
    fn range_latches(&self) -> &RangeLatches;

    /// Estimates the gain and the cost of compacting a deleted range.
    ///
    /// # Errors
    /// [`Error::Engine`] if the engine cannot list its files.
    fn estimate_compaction(
        &self,
        _cf: Cf,
        _start: &[u8],
        _end: &[u8],
    ) -> Result<CompactionEstimate> {
        Ok(CompactionEstimate::default())
    }

    /// Returns the live files in which any read or compaction has found corruption. It is cheap
    /// while there are none.
    fn corrupt_files(&self) -> Vec<CorruptFile>;

    /// Tries to delete a corrupt file; the caller retries while the file is listed. Like
    /// [`delete_files_in_range`](Self::delete_files_in_range), it may lose any flushed entry in the
    /// file's range, and expose older ones.
    ///
    /// # Errors
    /// [`Error::NoSpace`] or [`Error::Io`] if the engine cannot record the deletion.
    fn delete_corrupt_file(&self, file: &CorruptFile) -> Result<()>;
}
