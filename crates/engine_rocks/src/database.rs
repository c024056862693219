//! The open database: options, column families, and the calls that all handles share.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use engine_traits::internal::RangeLatches;
use engine_traits::{Cf, CompactionFilterFactory, Error, Result};
use rocksdb::properties::{CURRENT_SUPER_VERSION_NUMBER, TOTAL_SST_FILES_SIZE};
use rocksdb::statistics::{StatsLevel, Ticker};
use rocksdb::{
    BlockBasedOptions, Cache, ColumnFamilyDescriptor, DBCompressionType, DBRecoveryMode,
    DBWithThreadMode, LiveFile, MultiThreaded, Options, WriteBatch,
};

use crate::batch::{CfIds, cf_id_of_probe};
use crate::config::{CfConfig, Config};
use crate::corruption::CorruptSsts;
use crate::directory::{self, FENCE};
use crate::disk_full;
use crate::disk_usage::DiskUsage;
use crate::error::{from_open, from_rocks, is_failed_wal_append};
use crate::external;
use crate::ffi;
use crate::filter::{FilterSource, Slot, SlotFactory};
use crate::live_log::{self, LiveLog};
use crate::owned::{CfHandle, OpenDb};
use crate::prefix;
use crate::pressure::{self, StallLimits};
use crate::sst_index::SstIndexes;
use crate::sst_totals::SstTotals;
use crate::wal_recovery;

/// The only mode for which the binding exposes the pointer that `ffi` needs.
pub(crate) type Db = DBWithThreadMode<MultiThreaded>;

/// Files are synced incrementally while they are written, so that the final sync is short.
const BYTES_PER_SYNC: u64 = 1 << 20;

/// Compression by level: none or fast for levels that are rewritten soon, strong for the bulk of
/// the data. Each type comes with its name in RocksDB's option strings.
pub(crate) const COMPRESSION: [(DBCompressionType, &str); LAST_LEVEL as usize + 1] = [
    (DBCompressionType::None, "kNoCompression"),
    (DBCompressionType::None, "kNoCompression"),
    (DBCompressionType::Lz4, "kLZ4Compression"),
    (DBCompressionType::Lz4, "kLZ4Compression"),
    (DBCompressionType::Lz4, "kLZ4Compression"),
    (DBCompressionType::Zstd, "kZSTD"),
    (DBCompressionType::Zstd, "kZSTD"),
];

/// RocksDB has seven levels by default.
pub(crate) const LAST_LEVEL: i32 = 6;

/// An open RocksDB database and the state that its handles share.
pub(crate) struct Database {
    db: Arc<OpenDb>,
    cf_ids: CfIds,
    path: PathBuf,
    cache: BlockCache,
    /// Holds the statistics that the database counts in.
    options: Options,
    /// By column family. The slot of the raft column family stays empty.
    filters: [Slot; Cf::ALL.len()],
    /// By column family.
    stall_limits: [StallLimits; Cf::ALL.len()],
    live_log: LiveLog,
    config: Config,
    pub(crate) writes: AtomicU64,
    pub(crate) sst_indexes: SstIndexes,
    pub(crate) sst_totals: SstTotals,
    /// The number of calls into RocksDB that have visited every SST.
    #[cfg(test)]
    pub(crate) sst_scans: AtomicU64,
    disk_usage: DiskUsage,
    disk_full: disk_full::DiskFull,
    pub(crate) range_latches: RangeLatches,
    /// `None` unless the database was opened with the fence, for replicated regions. Other data has
    /// no replica to be repaired from, so a corrupt SST stops all writes at its next compaction.
    pub(crate) corrupt_ssts: Option<Arc<CorruptSsts>>,
}

impl Drop for Database {
    fn drop(&mut self) {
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
    /// Opens the database, with the fence column family if it exists or `fence` is set.
    pub(crate) fn open(path: &Path, config: &Config, fence: bool) -> Result<Self> {
        let problems = config.validate();
        if !problems.is_empty() {
            return Err(Error::InvalidArgument(problems.join("; ")));
        }
        let is_fenced = directory::check(path)?;
        wal_recovery::prepare(path, live_log::check(path)?)?;
        let cache_capacity = config.block_cache_size.0;
        let cache = Cache::new_lru_cache(usize::try_from(cache_capacity).unwrap_or(usize::MAX));
        let mut options = db_options(config)?;

        let corrupt_ssts = fence.then(|| Arc::new(CorruptSsts::load(path)));
        if let Some(corrupt_ssts) = &corrupt_ssts {
            ffi::listen_to_compactions(&mut options, corrupt_ssts.clone());
        }

        let filters = Cf::ALL.map(|_| Slot::default());
        let cfs = || {
            let cfs = Cf::ALL.map(|cf| {
                let mut options = cf_options(cf, config.cf(cf), &cache)?;
                if Cf::DATA.contains(&cf) {
                    options.set_compaction_filter_factory(SlotFactory(filters[cf.index()].clone()));
                }
                Ok(ColumnFamilyDescriptor::new(cf.name(), options))
            });
            let fence = (fence || is_fenced)
                .then(|| Ok(ColumnFamilyDescriptor::new(FENCE, Options::default())));
            cfs.into_iter().chain(fence).collect::<Result<Vec<_>>>()
        };
        let db = match Db::open_cf_descriptors(&options, path, cfs()?) {
            Err(error) if wal_recovery::is_interrupted_resume(path, &error) => {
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
        Ok(Database {
            db,
            cf_ids,
            path: path.to_owned(),
            cache: BlockCache {
                cache,
                capacity: Arc::new(AtomicU64::new(cache_capacity)),
            },
            options,
            filters,
            stall_limits: Cf::ALL.map(|cf| StallLimits::of(config.cf(cf))),
            live_log: LiveLog::opened(path),
            config: config.clone(),
            writes: AtomicU64::new(0),
            sst_indexes: SstIndexes::default(),
            sst_totals: SstTotals::default(),
            #[cfg(test)]
            sst_scans: AtomicU64::new(0),
            disk_usage: DiskUsage::default(),
            disk_full: Default::default(),
            range_latches: RangeLatches::default(),
            corrupt_ssts,
        })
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

    /// Converts the error of a read, and records the SST that it reports as corrupt.
    pub(crate) fn read_error(&self, error: &rocksdb::Error) -> Error {
        let error = from_rocks(error);
        self.record_corruption(&error);
        error
    }

    pub(crate) fn record_corruption(&self, error: &Error) {
        if let Some(corrupt_ssts) = &self.corrupt_ssts {
            corrupt_ssts.record(error);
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

        let deleted = self
            .db()
            .delete_file_in_range_cf(self.cf(cf), start, &last[..]);
        deleted.map_err(|error| from_rocks(&error))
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
        Ok(options)
    }

    /// Installs the compaction filter factory of a column family.
    pub(crate) fn set_filter(&self, cf: Cf, factory: CompactionFilterFactory) -> Result<()> {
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
        let mut options = rocksdb::WriteOptions::default();
        options.set_sync(sync);
        options.disable_wal(disable_wal);
        let write = || {
            let written = self.db().write_opt(WriteBatch::from_data(rep), &options);
            self.live_log.set_last_write_failed(written.is_err());
            written.map_err(|error| self.write_error(&error))
        };
        match sync {
            true => self.live_log.synced(write, || self.wal_state())?,
            false => self.live_log.unsynced(write)?,
        }
        self.writes.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    fn write_error(&self, error: &rocksdb::Error) -> Error {
        // RocksDB waits for the space of its largest memtable, and then flushes all of them.
        let largest = Cf::ALL.map(|cf| self.config.cf(cf).write_buffer_size.0);
        let used =
            Cf::ALL.map(|cf| self.property(cf, rocksdb::properties::CUR_SIZE_ALL_MEM_TABLES));
        let needed = largest.into_iter().chain([used.iter().sum()]).max();
        let needed = needed.unwrap_or_default();
        self.disk_full.write_error(&self.path, needed, error)
    }

    /// Makes every earlier write to the WAL durable.
    pub(crate) fn sync_wal(&self) -> Result<()> {
        if self.live_log.has_last_write_failed() {
            self.check_wal_is_appendable()?;
        }

        let sync = || {
            self.db()
                .flush_wal(true)
                .map_err(|error| self.write_error(&error))
        };
        self.live_log.synced(sync, || self.wal_state())
    }

    /// Returns the error of a failed append to the WAL, until RocksDB has resumed from it.
    ///
    /// RocksDB rejects a sync of such a file, and treats that rejection as a fatal error, from
    /// which it never resumes. After a failed flush the sync works, and lets the Raft log free its
    /// space. An append that fails between this check and the sync still costs a restart.
    fn check_wal_is_appendable(&self) -> Result<()> {
        let sync = false;
        let disable_wal = false;

        // An engine that has stopped answers every write with the error that has stopped it.
        match self.write(WriteBatch::default().data(), sync, disable_wal) {
            Err(error) if is_failed_wal_append(&error) => Err(error),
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
        let of_cf = |cf| self.property(cf, TOTAL_SST_FILES_SIZE);
        let ssts = Cf::ALL.into_iter().map(of_cf).sum();
        let usage = self.disk_usage.get(&self.path, ssts);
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

fn db_options(config: &Config) -> Result<Options> {
    // Disable preallocation, or the WAL would take a memtable's size on disk from the start. The
    // binding has no setter for it.
    let mut options = Options::default()
        .get_options_from_string("allow_fallocate=false;track_and_verify_wals=true")
        .map_err(|error| from_rocks(&error))?;
    options.create_if_missing(true);
    options.create_missing_column_families(true);
    // `wal_recovery` explains this mode and `track_and_verify_wals`, which has no setter either.
    options.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
    // A missing synced WAL file fails the open. This option covers closed files; `live_log` covers
    // the active one.
    options.set_track_and_verify_wals_in_manifest(true);
    options.set_paranoid_checks(true);
    options.set_max_total_wal_size(config.max_total_wal_size.0);
    // Zero means no limit there as well.
    let buffers = usize::try_from(config.write_buffer_limit.0).unwrap_or(usize::MAX);
    options.set_db_write_buffer_size(buffers);
    options.set_manifest_preallocation_size(64 << 10);
    options.set_max_manifest_file_size(16 << 20);
    options.set_max_background_jobs(config.background_jobs());
    options.set_max_open_files(config.open_files());
    options.set_bytes_per_sync(BYTES_PER_SYNC);
    options.set_skip_stats_update_on_db_open(true);
    let log_size = usize::try_from(config.info_log_max_size.0).unwrap_or(usize::MAX);
    options.set_max_log_file_size(log_size);
    options.set_keep_log_file_num(3);
    options.set_stats_dump_period_sec(0);
    options.set_stats_persist_period_sec(0);
    options.enable_statistics();
    options.set_statistics_level(StatsLevel::ExceptHistogramOrTimers);
    Ok(options)
}

/// Tombstones of released locks that a scan may skip in a memtable before the memtable is flushed.
/// Every transaction leaves some, and every scan skips those in its range: 4096 of them take less
/// than 0.5 ms, and a flush for that many is cheap.
const DEAD_LOCKS_MAX: u32 = 4096;

/// Tombstones of write records that a seek may skip in a memtable before it is flushed, or in a row
/// in an SST before it is compacted. Rollbacks on a contended key leave them, and so does GC.
const DEAD_RECORDS_MAX: u32 = 1024;

/// The ratio of tombstones at which an SST of values is compacted, whatever its size. Tombstones
/// free no space until they are compacted with the values that they delete.
const DEAD_VALUES_SHARE: f64 = 0.25;

/// Returns column family options that flush the memtable once an iterator has skipped `dead`
/// entries in it.
fn flushed_after(dead: u32) -> Result<Options> {
    Options::default()
        .get_options_from_string(format!("memtable_op_scan_flush_trigger={dead}"))
        .map_err(|error| from_rocks(&error))
}

fn size(bytes: u64) -> usize {
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

fn table_options(cf: Cf, config: &CfConfig, cache: &Cache) -> BlockBasedOptions {
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(cache);
    table.set_block_size(size(config.block_size.0));
    // Indexes and filters live in the cache too, so that the cache's size bounds them.
    table.set_cache_index_and_filter_blocks(true);
    table.set_cache_index_and_filter_blocks_with_high_priority(true);
    table.set_pin_l0_filter_and_index_blocks_in_cache(true);
    let bits = config.bloom_filter_bits_per_key;
    if bits > 0.0 {
        table.set_bloom_filter(bits, false);
        // Lookups in a column family with prefixes are prefix seeks, hardly ever point gets.
        table.set_whole_key_filtering(cf.prefix(&[]).is_none());
    }
    table
}

fn cf_options(cf: Cf, config: &CfConfig, cache: &Cache) -> Result<Options> {
    let mut options = match cf {
        // The binding has no setter for it.
        Cf::Lock => flushed_after(DEAD_LOCKS_MAX)?,
        Cf::Write => flushed_after(DEAD_RECORDS_MAX)?,
        Cf::Default | Cf::Raft => Options::default(),
    };
    prefix::set_filters(&mut options, cf, config.bloom_filter_bits_per_key);
    if cf == Cf::Write {
        // An SST with this many consecutive tombstones is compacted, whatever its size, until they
        // are gone.
        let (window, trigger) = (2 * DEAD_RECORDS_MAX as usize, DEAD_RECORDS_MAX as usize);
        options.add_compact_on_deletion_collector_factory(window, trigger, 0.0);
    }
    if cf == Cf::Default {
        options.add_compact_on_deletion_collector_factory(0, 0, DEAD_VALUES_SHARE);
    }
    options.set_level_zero_file_num_compaction_trigger(config.level0_file_num_compaction_trigger);
    options.set_block_based_table_factory(&table_options(cf, config, cache));
    options.set_write_buffer_size(size(config.write_buffer_size.0));
    options.set_max_write_buffer_number(config.max_write_buffer_number);
    options.set_target_file_size_base(config.target_file_size_base.0);
    // Larger files in the lower levels keep the file count of a large store manageable.
    options.set_target_file_size_multiplier(2);
    options.set_max_bytes_for_level_base(config.max_bytes_for_level_base.0);
    options.set_level_compaction_dynamic_level_bytes(true);
    options.set_compression_per_level(&COMPRESSION.map(|(compression, _)| compression));
    pressure::set_stall_triggers(&mut options, config);
    Ok(options)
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
