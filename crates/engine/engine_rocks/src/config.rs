//! Engine settings. Keys have TiKV's names where the meaning is the same.
//!
//! The defaults suit a small machine: memory is allocated as data arrives, so an idle engine stays
//! small.

use engine_traits::Cf;
use online_config::ReadableSize;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Settings of a [`RocksEngine`](crate::RocksEngine).
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct Config {
    /// Number of threads for flushes and compactions together, at least 2. 0 means 3, except that a
    /// server derives it from the cores.
    pub max_background_jobs: i32,
    /// Maximum number of open SSTs; -1 means no limit. Keep it below the process's open file limit.
    /// 0 means 640, except that a server derives it from that limit.
    pub max_open_files: i32,
    /// Total WAL size that forces a flush. A larger value means fewer flushes and a longer replay
    /// at startup.
    pub max_total_wal_size: ReadableSize,
    /// Size of the block cache, which also holds indexes and bloom filters and is shared by all
    /// column families. It is the main setting for read performance. Default 128 MiB.
    pub block_cache_size: ReadableSize,
    /// Total memtable size of all column families; when it is nearly reached, the largest memtable
    /// is flushed early. With 0 only the size of each memtable is limited, except that a server
    /// derives the total from `memory-usage-limit`.
    pub write_buffer_limit: ReadableSize,
    /// Maximum size of one RocksDB info log file, of which three are kept.
    pub info_log_max_size: ReadableSize,
    /// The default column family: long values and raw data.
    pub defaultcf: CfConfig,
    /// The write column family: commit and rollback records.
    pub writecf: CfConfig,
    /// The lock column family: transaction locks.
    pub lockcf: CfConfig,
    /// The raft column family: region state.
    pub raftcf: CfConfig,
}

/// Settings of one column family.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct CfConfig {
    /// Size at which a memtable is flushed. A store then flushes all column families together. 0
    /// means 32 MiB, except that a server derives up to 128 MiB from its memory and its disk.
    pub write_buffer_size: ReadableSize,
    /// Maximum number of active and immutable memtables before writes stall. Flow control
    /// (`storage.flow-control`) starts at half of this number. At least 2.
    pub max_write_buffer_number: i32,
    /// Number of level 0 SSTs that triggers a compaction. A lower value means cheaper reads and
    /// more write amplification. `lockcf` has the lowest default, because the tombstones of
    /// released locks slow down every scan. At least 1.
    pub level0_file_num_compaction_trigger: i32,
    /// Target size of an SST in the base level. It doubles with each further level.
    pub target_file_size_base: ReadableSize,
    /// Target size of the base level, the first level below level 0. 0 means 128 MiB, except that a
    /// server raises that to four times `write-buffer-size`.
    pub max_bytes_for_level_base: ReadableSize,
    /// Bits per key of the SST and memtable bloom filters, which avoid reads for absent keys; 0
    /// disables them.
    pub bloom_filter_bits_per_key: f64,
    /// Size of an SST block before compression.
    pub block_size: ReadableSize,
}

impl Default for CfConfig {
    fn default() -> Self {
        CfConfig {
            write_buffer_size: ReadableSize::mb(32),
            max_write_buffer_number: 5,
            level0_file_num_compaction_trigger: 4,
            target_file_size_base: ReadableSize::mb(16),
            max_bytes_for_level_base: ReadableSize::mb(128),
            bloom_filter_bits_per_key: 10.0,
            block_size: ReadableSize::kb(16),
        }
    }
}

impl CfConfig {
    pub(crate) fn memtable_bytes(&self) -> u64 {
        match self.write_buffer_size.0 {
            0 => CfConfig::default().write_buffer_size.0,
            set => set,
        }
    }

    pub(crate) fn base_level_bytes(&self) -> u64 {
        match self.max_bytes_for_level_base.0 {
            0 => CfConfig::default().max_bytes_for_level_base.0,
            set => set,
        }
    }
}

impl Default for Config {
    fn default() -> Self {
        let with_buffer = |size| CfConfig {
            write_buffer_size: size,
            ..CfConfig::default()
        };
        Config {
            max_background_jobs: 3,
            max_open_files: 640,
            max_total_wal_size: ReadableSize::mb(64),
            block_cache_size: ReadableSize::mb(128),
            write_buffer_limit: ReadableSize(0),
            info_log_max_size: ReadableSize::mb(1),
            defaultcf: CfConfig::default(),
            writecf: CfConfig::default(),
            lockcf: CfConfig {
                level0_file_num_compaction_trigger: 1,
                ..with_buffer(ReadableSize::mb(16))
            },
            raftcf: with_buffer(ReadableSize::mb(8)),
        }
    }
}

impl Config {
    pub(crate) fn background_jobs(&self) -> i32 {
        match self.max_background_jobs {
            0 => Config::default().max_background_jobs,
            set => set,
        }
    }

    pub(crate) fn open_files(&self) -> i32 {
        match self.max_open_files {
            0 => Config::default().max_open_files,
            set => set,
        }
    }

    /// The settings of one column family.
    pub(crate) fn cf(&self, cf: Cf) -> &CfConfig {
        match cf {
            Cf::Default => &self.defaultcf,
            Cf::Lock => &self.lockcf,
            Cf::Write => &self.writecf,
            Cf::Raft => &self.raftcf,
        }
    }

    /// Returns one message per invalid setting, with its name, value and allowed range. The result
    /// is empty if the settings are valid.
    ///
    /// # Examples
    /// ```
    /// use engine_rocks::Config;
    /// use online_config::ReadableSize;
    ///
    /// let mut config = Config::default();
    /// config.block_cache_size = ReadableSize::mb(512);
    /// assert!(config.validate().is_empty());
    ///
    /// config.max_background_jobs = 1;
    /// assert_eq!(config.validate(), ["max-background-jobs is 1, it must be from 2 to 256"]);
    /// ```
    pub fn validate(&self) -> Vec<String> {
        let mut problems = Vec::new();
        let mut within = |name: String, value: i64, low: i64, high: i64| {
            if value < low || value > high {
                problems.push(format!(
                    "{name} is {value}, it must be from {low} to {high}"
                ));
            }
        };
        const GIB: i64 = 1 << 30;
        let bytes = |size: ReadableSize| i64::try_from(size.0).unwrap_or(i64::MAX);
        within(
            "max-background-jobs".into(),
            self.background_jobs().into(),
            2,
            256,
        );
        if self.max_open_files != -1 {
            within(
                "max-open-files".into(),
                self.open_files().into(),
                64,
                1 << 24,
            );
        }
        let wal = bytes(self.max_total_wal_size);
        within("max-total-wal-size".into(), wal, 1 << 20, 64 * GIB);
        within(
            "block-cache-size".into(),
            bytes(self.block_cache_size),
            1 << 20,
            4096 * GIB,
        );
        if self.write_buffer_limit.0 != 0 {
            let limit = bytes(self.write_buffer_limit);
            within("write-buffer-limit".into(), limit, 4 << 20, 4096 * GIB);
        }
        within(
            "info-log-max-size".into(),
            bytes(self.info_log_max_size),
            1 << 16,
            GIB,
        );
        for (name, cf) in [
            ("defaultcf", &self.defaultcf),
            ("writecf", &self.writecf),
            ("lockcf", &self.lockcf),
            ("raftcf", &self.raftcf),
        ] {
            let named = |key| format!("{name}.{key}");
            let (low, high) = (1 << 16, 8 * GIB);
            within(
                named("write-buffer-size"),
                bytes(ReadableSize(cf.memtable_bytes())),
                low,
                high,
            );
            within(
                named("target-file-size-base"),
                bytes(cf.target_file_size_base),
                low,
                high,
            );
            let base = bytes(ReadableSize(cf.base_level_bytes()));
            within(named("max-bytes-for-level-base"), base, 1 << 20, 4096 * GIB);
            within(named("block-size"), bytes(cf.block_size), 1 << 10, 16 << 20);
            let buffers = cf.max_write_buffer_number.into();
            within(named("max-write-buffer-number"), buffers, 2, 64);
            let trigger = cf.level0_file_num_compaction_trigger.into();
            within(named("level0-file-num-compaction-trigger"), trigger, 1, 20);
            let bits = cf.bloom_filter_bits_per_key;
            // Not a number becomes 0 here and is caught below.
            within(named("bloom-filter-bits-per-key"), bits as i64, 0, 64);
            if bits.is_nan() {
                within(named("bloom-filter-bits-per-key"), -1, 0, 64);
            }
        }
        problems
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_are_valid_and_all_problems_are_reported() {
        assert_eq!(Config::default().validate(), Vec::<String>::new());
        let mut config = Config::default();
        config.max_background_jobs = 1;
        config.max_open_files = -1;
        config.writecf.max_write_buffer_number = 1;
        config.lockcf.bloom_filter_bits_per_key = f64::NAN;
        config.raftcf.write_buffer_size = ReadableSize(u64::MAX);
        let problems = config.validate();
        assert_eq!(problems.len(), 4, "{problems:#?}");
        assert_eq!(
            problems[0],
            "max-background-jobs is 1, it must be from 2 to 256"
        );
        assert!(
            problems
                .iter()
                .any(|problem| problem.starts_with("raftcf.write-buffer-size"))
        );
    }
}
