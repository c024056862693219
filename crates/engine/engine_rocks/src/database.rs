//! The open database: its column families, and the calls that all handles share.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use data_files::DataFiles;
use engine_traits::{Cf, CompactionFilterFactory, EmptySpans, Error, RangeLatches, Result};
use rocksdb::properties::{
    CUR_SIZE_ALL_MEM_TABLES, CURRENT_SUPER_VERSION_NUMBER, TOTAL_SST_FILES_SIZE,
};
use rocksdb::statistics::Ticker;
use rocksdb::{
    Cache, ColumnFamilyDescriptor, DBRecoveryMode, DBWithThreadMode, ErrorKind, LiveFile,
    MultiThreaded, Options, WriteBatch,
};

use crate::batch::{CfIds, cf_id_of_probe};
use crate::blobs::{self, BlobGcSwitch};
use crate::config::{CfConfig, Config};
use crate::corruption::CorruptFiles;
use crate::directory::FENCE;
use crate::disk_usage::DiskUsage;
use crate::encrypted::DatabaseFiles;
use crate::error::{from_open, from_rocks, is_failed_wal_append};
use crate::ffi::{self, Flush};
use crate::filter::{FilterSource, Slot, SlotFactory};
use crate::live_log::LiveLog;
use crate::lock_tombstones::LockTombstones;
use crate::options::{BYTES_PER_SYNC, cf_options, db_options, for_wal_bypass, size, table_options};
use crate::owned::{CfHandle, OpenDb};
use crate::pressure::StallLimits;
use crate::range_tombstones::RangeTombstones;
use crate::sst_index::SstIndexes;
use crate::sst_totals::SstTotals;
use crate::verify::{self, DirectoryLock};
use crate::wal_bypass::{Mode, WalBypass};
use crate::{disk_full, external, wal_recovery};

/// The only mode for which the binding exposes the pointer that `ffi` needs.
pub(crate) type Db = DBWithThreadMode<MultiThreaded>;

/// What a database is opened for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    /// Data without replicas, as in [`RocksEngine::open`](crate::RocksEngine::open).
    #[default]
    Standalone,
    /// Replicated regions. The directory is permanently fenced against versions without a Raft
    /// log, which would ignore the writes that exist only there.
    ///
    /// Such an engine keeps accepting writes after a compaction has found a corrupt SST, because
    /// its store replaces the affected replicas. And while it is busy, its unsynced writes bypass
    /// the WAL. The end of the process can then lose them as a power loss would, and a sync has to
    /// flush the memtables.
    Replicated {
        /// Values of at least this size in the default column family go to blob files. That column
        /// family then accepts no compaction filter, and the caller must call `adjust_blob_gc`
        /// regularly.
        min_blob_bytes: Option<u64>,
    },
}

impl Role {
    fn start_data(self) -> verify::StartData {
        match self {
            Role::Standalone => verify::StartData::Unknown,
            Role::Replicated { .. } => verify::StartData::StoreState,
        }
    }

    fn min_blob_bytes(self) -> Option<u64> {
        match self {
            Role::Standalone => None,
            Role::Replicated { min_blob_bytes } => min_blob_bytes,
        }
    }
}

/// An open RocksDB database and the state that its handles share.
pub(crate) struct Database {
    db: Arc<OpenDb>,
    cf_ids: CfIds,
    path: PathBuf,
    pub(crate) files: DatabaseFiles,
    cache: BlockCache,
    /// Holds the statistics that the database counts in.
    options: Options,
    /// By column family. The slot of the raft column family stays empty.
    filters: [Slot; Cf::ALL.len()],
    /// By column family.
    stall_limits: [StallLimits; Cf::ALL.len()],
    live_log: LiveLog,
    /// `None` unless the database was opened with the fence, for replicated regions.
    pub(crate) wal_bypass: Option<WalBypass>,
    pub(crate) lock_tombstones: LockTombstones,
    pub(crate) range_tombstones: RangeTombstones,
    pub(crate) blob_gc: BlobGcSwitch,
    config: Config,
    role: Role,
    pub(crate) writes: AtomicU64,
    pub(crate) sst_indexes: SstIndexes,
    pub(crate) sst_totals: SstTotals,
    /// The number of calls into RocksDB that have visited every SST.
    #[cfg(test)]
    pub(crate) sst_scans: AtomicU64,
    disk_usage: DiskUsage,
    disk_full: disk_full::DiskFull,
    pub(crate) range_latches: RangeLatches,
    pub(crate) empty_spans: EmptySpans,
    /// `None` unless the database was opened with the fence, for replicated regions. Other data has
    /// no replica to be repaired from, so a corrupt SST stops all writes at its next compaction.
    pub(crate) corrupt_files: Option<Arc<CorruptFiles>>,
    /// The last field, so that it is released after `db` has closed.
    _lock: DirectoryLock,
}

impl Drop for Database {
    fn drop(&mut self) {
        if self.wal_bypass.as_ref().is_some_and(WalBypass::is_on) {
            // After a failure, the store applies these writes again from its Raft log.
            let _ = self.flush(&Cf::ALL, Flush::Wait);
        }

        // A compaction filter may share `db`. Once the compactions have ended, this thread is the
        // last owner, and closes the database.
        let wait = true;
        self.db().cancel_all_background_work(wait);
    }
}

/// The block cache of an engine. Clones share the cache.
#[derive(Clone)]
pub struct BlockCache {
    cache: Cache,
    capacity: Arc<AtomicU64>,
}

impl BlockCache {
    /// Resizes the cache, evicting the blocks that no longer fit.
    pub fn set_capacity(&self, bytes: u64) {
        let capacity = usize::try_from(bytes).unwrap_or(usize::MAX);
        self.cache.clone().set_capacity(capacity);
        self.capacity.store(bytes, Ordering::Relaxed);
    }
}

impl Database {
    /// Opens the database, with the fence column family if it exists or the data is replicated.
    pub(crate) fn open(path: &Path, config: &Config, role: Role, files: DataFiles) -> Result<Self> {
        let fence = role != Role::Standalone;

        let problems = config.validate();
        if !problems.is_empty() {
            return Err(Error::InvalidArgument(problems.join("; ")));
        }

        let lock = DirectoryLock::acquire(path)?;
        let files = DatabaseFiles::new(files);
        let verified = verify::before_open(path, &files, config, role.start_data())?;

        wal_recovery::create_first_wal(path)?;
        files.remove_plain_info_logs(path);

        let cache_capacity = config.block_cache_size.0;
        let cache = Cache::new_lru_cache(usize::try_from(cache_capacity).unwrap_or(usize::MAX));
        let mut options = db_options(config)?;

        let corrupt_files = fence.then(|| Arc::new(CorruptFiles::load(path, &files.access)));
        if let Some(corrupt_files) = &corrupt_files {
            ffi::listen_to_compactions(&mut options, corrupt_files.clone());
            blobs::listen_to_reads(&mut options);
        }

        let wal_bypass = fence.then(|| WalBypass::new(config));
        if let Some(wal_bypass) = &wal_bypass {
            options = for_wal_bypass(options, config)?;
            ffi::listen_to_flushes(&mut options, wal_bypass.last_flushed_sequence.clone());
        }

        verify::track_manifest(&mut options, path, &files);
        blobs::remove_files_of_failed_compactions(&mut options);
        files.apply_to(&mut options);

        let filters = Cf::ALL.map(|_| Slot::default());
        let cfs = || {
            let cfs = Cf::ALL.map(|cf| {
                let mut options = cf_options(cf, config.cf(cf), &cache)?;
                if Cf::DATA.contains(&cf) {
                    options.set_compaction_filter_factory(SlotFactory(filters[cf.index()].clone()));
                }
                if cf == Cf::Default {
                    blobs::configure(&mut options, role.min_blob_bytes(), &cache);
                }
                Ok(ColumnFamilyDescriptor::new(cf.name(), options))
            });
            let fence = (fence || verified.is_fenced)
                .then(|| Ok(ColumnFamilyDescriptor::new(FENCE, Options::default())));
            cfs.into_iter().chain(fence).collect::<Result<Vec<_>>>()
        };
        let db = match Db::open_cf_descriptors(&options, path, cfs()?) {
            Err(error) if wal_recovery::is_interrupted_resume(path, &files, &error) => {
                options.set_wal_recovery_mode(DBRecoveryMode::SkipAnyCorruptedRecord);
                Db::open_cf_descriptors(&options, path, cfs()?)
            }
            opened => opened,
        };
        let db = db.map_err(|error| from_open(path, &error))?;
        let db = Arc::new(OpenDb::new(db)?);
        let mut cf_ids = CfIds::default();
        for cf in Cf::ALL {
            cf_ids[cf.index()] = cf_id(&db, cf)?;
        }

        let database = Database {
            db,
            cf_ids,
            path: path.to_owned(),
            files,
            cache: BlockCache {
                cache,
                capacity: Arc::new(AtomicU64::new(cache_capacity)),
            },
            options,
            filters,
            stall_limits: Cf::ALL.map(|cf| StallLimits::of(config.cf(cf))),
            live_log: LiveLog::opened(path),
            wal_bypass,
            lock_tombstones: LockTombstones::default(),
            range_tombstones: RangeTombstones::default(),
            blob_gc: BlobGcSwitch::default(),
            config: config.clone(),
            role,
            writes: AtomicU64::new(0),
            sst_indexes: SstIndexes::default(),
            sst_totals: SstTotals::default(),
            #[cfg(test)]
            sst_scans: AtomicU64::new(0),
            disk_usage: DiskUsage::default(),
            disk_full: Default::default(),
            range_latches: RangeLatches::default(),
            empty_spans: EmptySpans::default(),
            corrupt_files,
            _lock: lock,
        };

        blobs::remove_leftover_files(database.db(), &verified.leftover_blob_files)?;
        Ok(database)
    }

    pub(crate) fn db(&self) -> &Db {
        self.db.db()
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn cf_ids(&self) -> CfIds {
        self.cf_ids
    }

    pub(crate) fn cf(&self, cf: Cf) -> &CfHandle<'_> {
        self.db.cf(cf)
    }

    pub(crate) fn cf_config(&self, cf: Cf) -> &CfConfig {
        self.config.cf(cf)
    }

    /// Records the file that the error of a read reports as corrupt.
    pub(crate) fn record_corruption(&self, error: &Error) {
        if let Some(corrupt_files) = &self.corrupt_files {
            corrupt_files.record_failed_read(self, error);
        }
    }

    /// Lists the SSTs of `cf` by level, and within level 0 from the newest to the oldest.
    pub(crate) fn live_files(&self, cf: Cf) -> Result<Vec<LiveFile>> {
        #[cfg(test)]
        self.sst_scans.fetch_add(1, Ordering::Relaxed);

        let mut files = self.db().live_files().map_err(|error| from_rocks(&error))?;
        files.retain(|file| file.column_family_name == cf.name());
        Ok(files)
    }

    /// Deletes the SSTs below level 0 that lie within `[start, end)`.
    pub(crate) fn delete_files(&self, cf: Cf, start: &[u8], end: &[u8]) -> Result<()> {
        // RocksDB treats the end key as inclusive, so pass a slightly smaller key. An SST that ends
        // between the two stays, which the trait allows.
        let Some(last) = below(end).filter(|last| &last[..] >= start) else {
            return Ok(());
        };

        let delete = || {
            self.db()
                .delete_file_in_range_cf(self.cf(cf), start, &last[..])
        };
        self.change_files(cf, delete)
            .map_err(|error| from_rocks(&error))
    }

    /// Runs `change`, which adds or deletes files of `cf`.
    pub(crate) fn change_files<T>(&self, cf: Cf, change: impl FnOnce() -> T) -> T {
        let sequence = || self.db().latest_sequence_number();

        match cf {
            Cf::Write => self.empty_spans.track_files(change, sequence),
            Cf::Default | Cf::Lock | Cf::Raft => change(),
        }
    }

    /// Returns the options for writing an SST that another engine will ingest.
    pub(crate) fn file_options(&self, cf: Cf, block_bytes: u64) -> Result<Options> {
        let config = self.config.cf(cf);
        let mut options = cf_options(cf, config, &self.cache.cache)?;
        let mut table = table_options(cf, config, &self.cache.cache);
        table.set_block_size(size(block_bytes));
        table.set_format_version(external::FORMAT);
        options.set_block_based_table_factory(&table);
        options.set_bytes_per_sync(BYTES_PER_SYNC);
        self.files.apply_to(&mut options);
        Ok(options)
    }

    /// Installs the compaction filter factory of a column family.
    pub(crate) fn set_filter(&self, cf: Cf, factory: CompactionFilterFactory) -> Result<()> {
        if cf == Cf::Default && self.role.min_blob_bytes().is_some() {
            let reason = format!("a filter of {cf} would not see its values in blob files");
            return Err(Error::InvalidArgument(reason));
        }

        let db = Arc::downgrade(&self.db);
        self.filters[cf.index()]
            .set(FilterSource { factory, db, cf })
            .map_err(|_| Error::InvalidArgument(format!("{cf} has a filter already")))
    }

    /// Returns the write stall limits of a column family.
    pub(crate) fn stall_limits(&self, cf: Cf) -> StallLimits {
        self.stall_limits[cf.index()]
    }

    pub(crate) fn cache_usage(&self) -> u64 {
        self.cache.cache.get_usage() as u64
    }

    pub(crate) fn cache_capacity(&self) -> u64 {
        self.cache.capacity.load(Ordering::Relaxed)
    }

    pub(crate) fn block_cache(&self) -> BlockCache {
        self.cache.clone()
    }

    /// A counter since the opening.
    pub(crate) fn ticker(&self, ticker: Ticker) -> u64 {
        self.options.get_ticker_count(ticker)
    }

    /// An integer property of a column family; 0 when the engine does not know it.
    pub(crate) fn property(&self, cf: Cf, name: &rocksdb::properties::PropName) -> u64 {
        #[cfg(test)]
        if crate::sst_totals::SCANNING_PROPERTIES.contains(&name) {
            self.sst_scans.fetch_add(1, Ordering::Relaxed);
        }

        self.db()
            .property_int_value_cf(self.cf(cf), name)
            .ok()
            .flatten()
            .unwrap_or(0)
    }

    /// Writes a finished batch. With `sync` it returns after the WAL is on stable storage.
    pub(crate) fn write(&self, rep: &[u8], sync: bool, disable_wal: bool) -> Result<()> {
        if self.lock_tombstones.take_flush_request(self) {
            // If the flush cannot start, the write reports the cause, or the next scan asks again.
            let _ = self.start_flush(Cf::Lock);
        }

        let held_mode = match &self.wal_bypass {
            None => None,
            Some(bypass) if sync => Some(bypass.end_and_hold(self)?),
            Some(bypass) => Some(bypass.hold_for_write(self, rep.len() as u64)),
        };
        let is_bypassed = held_mode.as_deref() == Some(&Mode::Bypassed);

        let mut options = rocksdb::WriteOptions::default();
        options.set_sync(sync);
        options.disable_wal(disable_wal || is_bypassed);

        let write = || {
            let written = self.db().write_opt(WriteBatch::from_data(rep), &options);
            self.live_log.set_last_write_failed(written.is_err());
            written.map_err(|error| self.write_error(from_rocks(&error)))
        };
        match sync {
            true => self.live_log.synced(write, || self.wal_state())?,
            false => self.live_log.unsynced(write)?,
        }
        self.writes.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    fn write_error(&self, error: Error) -> Error {
        // RocksDB waits for the space of its largest memtable, and then flushes all of them.
        let memtable_sizes = Cf::ALL.map(|cf| self.config.cf(cf).memtable_bytes());
        let needed = memtable_sizes
            .into_iter()
            .fold(self.memtable_memory(), u64::max);

        self.disk_full.write_error(&self.path, needed, error)
    }

    pub(crate) fn has_last_write_failed(&self) -> bool {
        self.live_log.has_last_write_failed()
    }

    fn memtable_memory(&self) -> u64 {
        let sizes = Cf::ALL.map(|cf| self.property(cf, CUR_SIZE_ALL_MEM_TABLES));
        sizes.into_iter().sum()
    }

    /// Flushes exactly `cfs`. While the WAL may be bypassed, only a flush of all is safe.
    pub(crate) fn flush(&self, cfs: &[Cf], flush: Flush) -> Result<()> {
        // A flush starts a new WAL file. RocksDB tries that even after it has stopped, and never
        // resumes if it fails.
        self.check_is_writable()?;
        if !disk_full::has_space(&self.path, self.memtable_memory()) {
            let reason = format!("{}: no space for a flush", self.path.display());
            return Err(Error::NoSpace(reason));
        }

        let handles: Vec<_> = cfs.iter().map(|cf| self.cf(*cf)).collect();

        ffi::flush(self.db(), &handles, flush).map_err(|error| self.write_error(error))
    }

    /// Starts a flush of `cf`, and of the other column families if a WAL bypass needs that.
    pub(crate) fn start_flush(&self, cf: Cf) -> Result<()> {
        match &self.wal_bypass {
            Some(bypass) => bypass.start_flush(self, cf),
            None => self.flush(&[cf], Flush::Start),
        }
    }

    /// Makes every earlier write durable, except those for which the caller has disabled the WAL.
    pub(crate) fn sync_wal(&self) -> Result<()> {
        if let Some(bypass) = &self.wal_bypass {
            // Later writes may bypass the WAL again, so the mode need not be held.
            drop(bypass.end_and_hold(self)?);
        }

        if self.live_log.has_last_write_failed() {
            self.check_wal_is_appendable()?;
        }

        let sync = || {
            self.db()
                .flush_wal(true)
                .map_err(|error| self.write_error(from_rocks(&error)))
        };
        self.live_log.synced(sync, || self.wal_state())
    }

    /// Returns the error of a failed append to the WAL, until RocksDB has resumed from it.
    ///
    /// RocksDB rejects a sync of such a file, and treats that rejection as a fatal error, from
    /// which it never resumes. After a failed flush the sync works, and lets the Raft log free its
    /// space. An append that fails between this check and the sync still costs a restart.
    fn check_wal_is_appendable(&self) -> Result<()> {
        match self.check_is_writable() {
            Err(error) if is_failed_wal_append(&error) => Err(error),
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// An engine that has stopped answers every write with the error that has stopped it.
    pub(crate) fn check_is_writable(&self) -> Result<()> {
        let mut options = rocksdb::WriteOptions::default();
        options.disable_wal(true);
        // A write stall is no error here, and the caller must not wait for it.
        options.set_no_slowdown(true);

        match self.db().write_opt(WriteBatch::default(), &options) {
            Err(error) if error.kind() != ErrorKind::Incomplete => {
                Err(self.write_error(from_rocks(&error)))
            }
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// Returns a number that increases whenever a new WAL file starts: that happens with a new
    /// memtable, which gives its column family a new super version.
    fn wal_state(&self) -> u64 {
        let state = |cf| self.property(cf, CURRENT_SUPER_VERSION_NUMBER);
        Cf::ALL.into_iter().map(state).sum()
    }

    /// Bytes that the directory takes on the disk, blocks allocated in advance included.
    pub(crate) fn disk_usage(&self) -> Result<u64> {
        let of_cf = |cf| self.property(cf, TOTAL_SST_FILES_SIZE) + self.live_blob_bytes(cf);
        let table_bytes = Cf::ALL.into_iter().map(of_cf).sum();
        let usage = self.disk_usage.get(&self.path, table_bytes);
        usage.map_err(|error| Error::Io(format!("{}: {error}", self.path.display())))
    }
}

/// The binding does not expose the id, but a batch contains it.
fn cf_id(db: &OpenDb, cf: Cf) -> Result<u32> {
    let mut probe = WriteBatch::default();
    probe.put_cf(db.cf(cf), b"", b"");
    cf_id_of_probe(probe.data())
        .ok_or_else(|| Error::Engine(format!("the column family {cf} has no id")))
}

/// A key below `end` with few keys between: `end` without its last byte when that is zero, or
/// with that byte one less and some of the greatest bytes after it.
fn below(end: &[u8]) -> Option<Vec<u8>> {
    let (last, head) = end.split_last()?;
    let mut key = head.to_vec();
    if let Some(less) = last.checked_sub(1) {
        key.extend([less, 0xff, 0xff, 0xff, 0xff]);
    }
    Some(key)
}

#[cfg(test)]
mod tests {
    use super::below;

    #[test]
    fn the_end_is_outside() {
        assert_eq!(below(b""), None);
        assert_eq!(below(b"a\0").unwrap(), b"a");
        assert!(below(b"b").unwrap() < b"b".to_vec());
        assert!(below(b"b").unwrap() > b"azzz".to_vec());
    }
}
