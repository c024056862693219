//! The engine's handle and its snapshots.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use data_files::DataFiles;
use engine_traits::{
    BlobGc, Cf, CfStats, CompactionEstimate, CompactionFilterFactory, Compression, CorruptFile,
    EngineIterator, EngineRange, EngineStats, EntryVisitor, Error, FileWriter, IterOptions,
    Iterable, KvEngine, NewerEntries, Peekable, RangeLatches, ReadOptions, Result, Snapshot,
    SnapshotSpans, SpaceNeed, WalBypassState, WriteBatch, WriteOptions, WritePressure,
};
use rocksdb::properties;
use rocksdb::statistics::Ticker;

use crate::batch::{self, RocksWriteBatch};
use crate::config::Config;
use crate::database::{BlockCache, Database, Role};
use crate::error::from_rocks;
use crate::iterator::RocksIterator;
use crate::newer_entries::FilteredScan;
use crate::reads::{OwnedSnapshot, PinnedValue, ReadSource};
use crate::snapshot_cache::SnapshotCache;
use crate::{blobs, estimate, external, pressure};

/// An engine backed by RocksDB. Clones share the database, which closes when the last clone,
/// snapshot and iterator is dropped.
#[derive(Clone)]
pub struct RocksEngine {
    pub(crate) database: Arc<Database>,
    snapshots: Arc<SnapshotCache>,
}

impl RocksEngine {
    /// Opens the engine in a directory, creating it if there is none. Its files are not encrypted.
    ///
    /// # Errors
    /// - [`Error::Locked`] if another process has the directory open.
    /// - [`Error::ForeignDirectory`] if the directory holds other data.
    /// - [`Error::Corruption`] if acknowledged writes are corrupt.
    /// - [`Error::InvalidArgument`] if [`Config::validate`] rejects the settings.
    ///
    /// # Examples
    /// ```
    /// use engine_rocks::{Config, RocksEngine};
    /// use engine_traits::{Cf, KvEngine, Peekable, WriteBatch, WriteOptions};
    ///
    /// let directory = tempfile::tempdir()?;
    /// let path = directory.path().join("db");
    ///
    /// let engine = RocksEngine::open(&path, &Config::default())?;
    /// let mut batch = engine.write_batch();
    /// batch.put(Cf::Default, b"key", b"value");
    /// engine.write(batch, &WriteOptions::SYNCED)?;
    ///
    /// // Dropping the last clone closes the database.
    /// drop(engine);
    ///
    /// let reopened = RocksEngine::open(&path, &Config::default())?;
    /// assert_eq!(reopened.get(Cf::Default, b"key")?, Some(b"value".to_vec()));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn open(path: impl AsRef<Path>, config: &Config) -> Result<Self> {
        RocksEngine::open_as(path.as_ref(), config, Role::Standalone, DataFiles::plain())
    }

    /// Opens the engine of a server in `role`, and all of its files through `data_files`.
    ///
    /// # Errors
    /// The errors of [`RocksEngine::open`].
    pub fn open_as(
        path: &Path,
        config: &Config,
        role: Role,
        data_files: DataFiles,
    ) -> Result<Self> {
        let database = Database::open(path, config, role, data_files)?;

        Ok(RocksEngine {
            database: Arc::new(database),
            snapshots: Arc::default(),
        })
    }

    /// Returns the directory.
    pub fn path(&self) -> &Path {
        self.database.path()
    }

    /// Returns the block cache, for resizing. It does not keep the engine open.
    pub fn block_cache(&self) -> BlockCache {
        self.database.block_cache()
    }

    /// Changes [`Config::max_background_jobs`] to at least 2. Running jobs are not interrupted.
    ///
    /// # Errors
    ///
    /// Fails if RocksDB cannot write its options file. The new limit holds nevertheless.
    pub fn set_background_jobs(&self, jobs: i32) -> Result<()> {
        let db = self.database.db();
        let jobs = jobs.max(2);

        match self.database.wal_bypass {
            // Such an engine has exactly one thread for flushes: see `for_wal_bypass`.
            Some(_) => crate::ffi::set_db_option(db, c"max_background_compactions", jobs - 1),
            None => crate::ffi::set_db_option(db, c"max_background_jobs", jobs),
        }
    }
}

/// A point-in-time view of a [`RocksEngine`].
#[derive(Clone)]
pub struct RocksSnapshot {
    snapshot: Arc<OwnedSnapshot>,
}

impl Peekable for RocksSnapshot {
    fn get_with<R>(
        &self,
        cf: Cf,
        key: &[u8],
        opts: &ReadOptions,
        f: impl FnOnce(&[u8]) -> R,
    ) -> Result<Option<R>> {
        let database = self.snapshot.database();
        let found = PinnedValue::get(database, Some(&self.snapshot), cf, key, opts)?;

        Ok(found.map(|value| f(value.bytes())))
    }
}

impl Iterable for RocksSnapshot {
    type Iter = RocksIterator;

    fn iter(&self, cf: Cf, opts: IterOptions) -> Result<RocksIterator> {
        RocksIterator::new(ReadSource::Snapshot(self.snapshot.clone()), cf, opts)
    }
}

impl Snapshot for RocksSnapshot {
    fn thread_read_counts() -> engine_traits::ReadCounts {
        crate::thread_counters::read_counts()
    }

    fn empty_spans(&self) -> Option<SnapshotSpans<'_>> {
        let spans = &self.snapshot.database().empty_spans;
        Some(spans.at(self.snapshot.sequence_number()))
    }

    fn newer_entries(&self, cf: Cf, range: EngineRange, ts: u64) -> Result<Box<dyn NewerEntries>> {
        if range.is_empty() {
            return Err(Error::InvalidArgument("the range is empty".to_owned()));
        }

        let scan = FilteredScan::new(self.snapshot.clone(), cf, &range, ts);
        Ok(Box::new(scan))
    }
}

impl Peekable for RocksEngine {
    fn get_with<R>(
        &self,
        cf: Cf,
        key: &[u8],
        opts: &ReadOptions,
        f: impl FnOnce(&[u8]) -> R,
    ) -> Result<Option<R>> {
        let found = PinnedValue::get(&self.database, None, cf, key, opts)?;

        Ok(found.map(|value| f(value.bytes())))
    }
}

impl Iterable for RocksEngine {
    type Iter = RocksIterator;

    fn iter(&self, cf: Cf, opts: IterOptions) -> Result<RocksIterator> {
        RocksIterator::new(ReadSource::Current(self.database.clone()), cf, opts)
    }
}

impl KvEngine for RocksEngine {
    type Snapshot = RocksSnapshot;
    type WriteBatch = RocksWriteBatch;

    fn snapshot(&self) -> RocksSnapshot {
        RocksSnapshot {
            snapshot: self.snapshots.latest(&self.database),
        }
    }

    fn write_batch(&self) -> RocksWriteBatch {
        RocksWriteBatch::new(self.database.cf_ids())
    }

    fn write(&self, mut batch: RocksWriteBatch, opts: &WriteOptions) -> Result<()> {
        self.write_or_keep(&mut batch, opts)
    }

    fn write_or_keep(&self, batch: &mut RocksWriteBatch, opts: &WriteOptions) -> Result<()> {
        if opts.sync && opts.disable_wal {
            return Err(Error::InvalidArgument(
                "a write without write-ahead log cannot be synced".into(),
            ));
        }
        if batch.is_empty() {
            return if opts.sync { self.sync_wal() } else { Ok(()) };
        }

        let deleted = &batch.deleted_ranges;
        let _latch = (!deleted.is_empty()).then(|| self.range_latches().latch(deleted));

        let database = &self.database;
        let changed_keys = batch.changed_keys.clone();
        let range_deletions = batch.range_deletions;
        let rep = batch.finish()?;

        let put_watches = self.range_latches().put_watches();
        let _put = put_watches.begin_put(|range| batch::puts_into(&rep, range));

        let written = database.empty_spans.track_write(
            changed_keys,
            || database.write(&rep, opts.sync, opts.disable_wal),
            || database.db().latest_sequence_number(),
        );

        self.snapshots.clear();
        written?;

        for cf in Cf::ALL {
            let deletions = range_deletions[cf.index()];
            if deletions > 0 {
                database.range_tombstones.add(database, cf, deletions);
            }
        }
        Ok(())
    }

    fn sync_wal(&self) -> Result<()> {
        self.database.sync_wal()
    }

    fn flush(&self, cfs: &[Cf]) -> Result<()> {
        // RocksDB syncs the WAL only if a flush leaves part of a batch unflushed in other column
        // families, but the trait always guarantees it.
        self.sync_wal()?;
        if cfs.is_empty() {
            // For RocksDB an empty list means all.
            return Ok(());
        }

        // A flush of only some column families must not contain writes that bypassed the WAL.
        let is_partial = !Cf::ALL.iter().all(|cf| cfs.contains(cf));
        let _logged = match &self.database.wal_bypass {
            Some(bypass) if is_partial => Some(bypass.end_and_hold(&self.database)?),
            Some(_) | None => None,
        };

        let mut options = rocksdb::FlushOptions::default();
        options.set_wait(true);
        let handles: Vec<_> = cfs.iter().map(|cf| self.database.cf(*cf)).collect();

        let flushed = self.database.db().flush_cfs_opt(&handles, &options);
        flushed.map_err(|error| from_rocks(&error))
    }

    fn compact_range(&self, cf: Cf, start: Option<&[u8]>, end: Option<&[u8]>) -> Result<()> {
        if let (Some(start), Some(end)) = (start, end)
            && start >= end
        {
            return Ok(());
        }

        let compacted = blobs::compact_range(&self.database, cf, (start, end), None);

        let is_in_range = |file: &CorruptFile| {
            file.cf == cf
                && start.is_none_or(|start| start < file.range.end.as_slice())
                && end.is_none_or(|end| file.range.start.as_slice() < end)
        };
        if let Some(corrupt_files) = &self.database.corrupt_files
            && let Some(file) = self.corrupt_files().into_iter().find(is_in_range)
        {
            let name = corrupt_files.cause_of(&self.database, &file)?;
            return Err(Error::Corruption(format!(
                "failed to compact column family {cf}: {name} is corrupt"
            )));
        }

        compacted.map_err(|cause| {
            Error::Engine(format!("failed to compact column family {cf}: {cause}"))
        })
    }

    fn filter_compactions(&self, cf: Cf, factory: CompactionFilterFactory) -> Result<()> {
        if !Cf::DATA.contains(&cf) {
            return Err(Error::InvalidArgument(format!("{cf} holds no data")));
        }
        self.database.set_filter(cf, factory)
    }

    fn delete_files_in_range(&self, cf: Cf, start: &[u8], end: &[u8]) -> Result<()> {
        for range in blobs::ranges_between_blob_ssts(&self.database, cf, start, end)? {
            self.database.delete_files(cf, &range.start, &range.end)?;
        }
        Ok(())
    }

    fn write_file(
        &self,
        cf: Cf,
        path: &Path,
        entries: &mut impl EngineIterator,
        max_bytes: u64,
    ) -> Result<()> {
        external::write(&self.database, cf, path, entries, max_bytes)
    }

    fn create_file(
        &self,
        cf: Cf,
        path: &Path,
        compression: Compression,
    ) -> Result<Box<dyn FileWriter>> {
        external::create(&self.database, cf, path, compression)
    }

    fn read_file(&self, path: &Path, start: &[u8], visit: &mut EntryVisitor<'_>) -> Result<()> {
        external::read(&self.database, path, start, visit)
    }

    fn ingest_atomically(&self, files: &[(Cf, &Path)]) -> Result<()> {
        // Without a snapshot, the files of a single column family keep the sequence number 0 in an
        // empty range, and need no compaction to get rid of another.
        self.snapshots.clear();
        let ingested = external::ingest(&self.database, files);

        self.snapshots.clear();
        ingested
    }

    fn files_lie_within(&self, files: &[PathBuf], start: &[u8], end: &[u8]) -> Result<bool> {
        let bounds = self.key_bounds_of_files(files)?;
        Ok(bounds.is_none_or(|(first, last)| start <= first.as_slice() && last.as_slice() < end))
    }

    fn key_bounds_of_files(&self, files: &[PathBuf]) -> Result<Option<(Vec<u8>, Vec<u8>)>> {
        external::key_bounds(&self.database, files)
    }

    fn approximate_size(&self, cf: Cf, start: &[u8], end: &[u8]) -> Result<u64> {
        estimate::range_bytes(&self.database, cf, start, end)
    }

    fn approximate_data_size(&self, cf: Cf, start: &[u8], end: &[u8]) -> Result<u64> {
        estimate::range_data_bytes(&self.database, cf, start, end)
    }

    fn approximate_keys(&self, cf: Cf, start: &[u8], end: &[u8]) -> Result<u64> {
        estimate::range_keys(&self.database, cf, start, end)
    }

    fn disk_usage(&self) -> Result<u64> {
        self.database.disk_usage()
    }

    fn memory_usage(&self) -> u64 {
        let of_cf = |cf| {
            self.database.property(cf, properties::SIZE_ALL_MEM_TABLES)
                + self.database.table_reader_bytes(cf)
        };
        self.database.cache_usage() + Cf::ALL.into_iter().map(of_cf).sum::<u64>()
    }

    fn stats(&self) -> EngineStats {
        let database = &self.database;
        let cf_stats = |cf| CfStats {
            cf,
            estimated_keys: database.property(cf, properties::ESTIMATE_NUM_KEYS),
            live_file_bytes: database.live_sst_bytes(cf) + database.live_blob_bytes(cf),
            mem_table_bytes: database.property(cf, properties::SIZE_ALL_MEM_TABLES),
            table_reader_bytes: database.table_reader_bytes(cf),
            pending_compaction_bytes: database
                .property(cf, properties::ESTIMATE_PENDING_COMPACTION_BYTES),
            level0_files: database.property(cf, &properties::num_files_at_level(0)),
            immutable_mem_tables: database.property(cf, properties::NUM_IMMUTABLE_MEM_TABLE),
        };
        EngineStats {
            cfs: Cf::ALL.into_iter().map(cf_stats).collect(),
            writes: database.writes.load(Ordering::Relaxed),
            wal_syncs: database.ticker(Ticker::WalFileSynced),
            wal_bytes: database.ticker(Ticker::WalFileBytes),
            block_cache_bytes: database.cache_usage(),
            block_cache_capacity: database.cache_capacity(),
            block_cache_hits: database.ticker(Ticker::BlockCacheHit),
            block_cache_misses: database.ticker(Ticker::BlockCacheMiss),
            stall_micros: database.ticker(Ticker::StallMicros),
            background_errors: database.property(Cf::Default, properties::BACKGROUND_ERRORS),
            running_background_jobs: database
                .property(Cf::Default, properties::NUM_RUNNING_FLUSHES)
                + database.property(Cf::Default, properties::NUM_RUNNING_COMPACTIONS),
        }
    }

    fn last_change(&self) -> Option<u64> {
        Some(self.database.db().latest_sequence_number())
    }

    fn wal_bypass(&self) -> Option<WalBypassState> {
        self.database.wal_bypass.as_ref()?.state(&self.database)
    }

    fn adjust_blob_gc(&self, need: SpaceNeed) -> Result<BlobGc> {
        self.database.blob_gc.adjust(&self.database, need)
    }

    fn rewrite_blob_files(&self) -> Result<()> {
        blobs::rewrite_all(&self.database)
    }

    fn write_pressure(&self) -> Option<WritePressure> {
        Some(pressure::of(&self.database))
    }

    fn range_latches(&self) -> &RangeLatches {
        &self.database.range_latches
    }

    fn estimate_compaction(&self, cf: Cf, start: &[u8], end: &[u8]) -> Result<CompactionEstimate> {
        estimate::compaction(&self.database, cf, start, end)
    }

    fn corrupt_files(&self) -> Vec<CorruptFile> {
        match &self.database.corrupt_files {
            // After an error the files stay recorded, and the next call lists them.
            Some(corrupt_files) => corrupt_files.list(&self.database).unwrap_or_default(),
            None => Vec::new(),
        }
    }

    fn delete_corrupt_file(&self, file: &CorruptFile) -> Result<()> {
        match &self.database.corrupt_files {
            Some(corrupt_files) => corrupt_files.delete(&self.database, file),
            None => Err(Error::InvalidArgument(format!(
                "{} is not known to be corrupt",
                file.name
            ))),
        }
    }
}
