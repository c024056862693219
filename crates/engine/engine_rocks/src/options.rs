//! Translates the engine's settings into the options of RocksDB.

use engine_traits::{Cf, Result};
use rocksdb::statistics::StatsLevel;
use rocksdb::{BlockBasedOptions, Cache, DBCompressionType, DBRecoveryMode, Options};

use crate::config::{CfConfig, Config};
use crate::error::from_rocks;
use crate::range_tombstones::RANGE_TOMBSTONES_MAX;
use crate::tombstones::{self, DEAD_RECORDS_MAX};
use crate::{prefix, pressure};

/// Files are synced incrementally while they are written, so that the final sync is short.
pub(crate) const BYTES_PER_SYNC: u64 = 1 << 20;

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

pub(crate) fn db_options(config: &Config) -> Result<Options> {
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
    // RocksDB resumes from a full disk by flushing its memtables and dropping the WAL. If it did so
    // for one column family after another, a crash in between could leave half of a write batch.
    // `wal_bypass` relies on this option too.
    options.set_atomic_flush(true);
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

/// Adds what an engine needs that may write past its WAL.
pub(crate) fn for_wal_bypass(mut options: Options, config: &Config) -> Result<Options> {
    // RocksDB orders two concurrent flushes only if they have a column family in common, so a crash
    // could keep the later one and lose the earlier. Its flush at shutdown would wait for a short
    // level 0, which a corrupt SST prevents for good.
    let compactions = config.background_jobs() - 1;
    let settings = format!(
        "max_background_flushes=1;max_background_compactions={compactions};\
         avoid_flush_during_shutdown=true"
    );

    options
        .get_options_from_string(settings)
        .map_err(|error| from_rocks(&error))
}

/// Returns column family options that flush a memtable for its tombstones. The binding has no
/// setters for them.
fn with_flush_triggers(cf: Cf) -> Result<Options> {
    // The entries that an iterator may skip in a memtable. Zero means no limit.
    let skipped_max = match cf {
        Cf::Write => DEAD_RECORDS_MAX,
        Cf::Default | Cf::Lock | Cf::Raft => 0,
    };
    let settings = format!(
        "memtable_op_scan_flush_trigger={skipped_max};\
         memtable_max_range_deletions={RANGE_TOMBSTONES_MAX}"
    );

    Options::default()
        .get_options_from_string(settings)
        .map_err(|error| from_rocks(&error))
}

pub(crate) fn size(bytes: u64) -> usize {
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

pub(crate) fn table_options(cf: Cf, config: &CfConfig, cache: &Cache) -> BlockBasedOptions {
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

pub(crate) fn cf_options(cf: Cf, config: &CfConfig, cache: &Cache) -> Result<Options> {
    let mut options = with_flush_triggers(cf)?;
    prefix::set_filters(&mut options, cf, config.bloom_filter_bits_per_key);
    tombstones::set_compaction_triggers(&mut options, cf);
    if matches!(cf, Cf::Write | Cf::Default) {
        crate::newer_entries::collect_max_ts(&mut options);
    }
    options.set_level_zero_file_num_compaction_trigger(config.level0_file_num_compaction_trigger);
    options.set_block_based_table_factory(&table_options(cf, config, cache));
    options.set_write_buffer_size(size(config.memtable_bytes()));
    options.set_max_write_buffer_number(config.max_write_buffer_number);
    options.set_target_file_size_base(config.target_file_size_base.0);
    // Larger files in the lower levels keep the file count of a large store manageable.
    options.set_target_file_size_multiplier(2);
    options.set_max_bytes_for_level_base(config.base_level_bytes());
    options.set_level_compaction_dynamic_level_bytes(true);
    options.set_compression_per_level(&COMPRESSION.map(|(compression, _)| compression));
    pressure::set_stall_triggers(&mut options, config);
    Ok(options)
}
