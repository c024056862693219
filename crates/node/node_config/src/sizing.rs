//! Derives the sizes of the write pipeline from the machine: threads, Raft log and RocksDB limits.

use online_config::ReadableSize;
use raftkv::Pools;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Config, Problem};
use crate::sys;

const MIB: u64 = 1 << 20;

/// With fewer cores, passing a write between threads costs more than their overlap gains.
const PIPELINE_CORES_MIN: usize = 4;

const MEMTABLE_BYTES_MIN: u64 = 32 * MIB;
/// After a crash, a store applies the contents of its memtables again before it serves.
const MEMTABLE_BYTES_MAX: u64 = 128 * MIB;
/// The memory holds two memtables of each of the three data column families: one being flushed.
const MEMTABLES_IN_MEMORY: u64 = 6;
/// The Raft log keeps the entries of the memtables, and should not have to force their flush.
const MEMTABLES_IN_RAFT_LOG: u64 = 4;
/// A compaction of level 0 writes four memtables, and a base level of the same size.
const MEMTABLES_IN_DISK_RESERVE: u64 = 8;
/// Level 0 is compacted at four SSTs. A smaller base level would pass most of them on at once.
const MEMTABLES_IN_BASE_LEVEL: u64 = 4;

/// `[raft-engine]`
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "kebab-case")]
pub struct RaftEngineConfig {
    /// Total size of the Raft log above which the regions with the oldest entries compact their
    /// logs, even if a follower then needs a snapshot. 0 means 1/64 of the store's capacity, from
    /// 64 MiB to 10 GiB.
    pub purge_threshold: ReadableSize,
    /// Size of one Raft log file, at most half of `purge-threshold`. 0 means 1/16 of that, at most
    /// 128 MiB.
    pub target_file_size: ReadableSize,
}

impl RaftEngineConfig {
    pub(crate) fn validate(&self, problems: &mut Vec<Problem>) {
        let (threshold, file) = (self.purge_threshold, self.target_file_size);
        if threshold.0 != 0 && !(MIB.max(file.0.saturating_mul(2))..=1 << 50).contains(&threshold.0)
        {
            let allowed = "must be 0, or at least 1MiB and twice raft-engine.target-file-size";
            let key = "raft-engine.purge-threshold";
            problems.push(Problem::new(key, &threshold.to_string(), allowed));
        }
        if file.0 != 0 && !(64 << 10..=1 << 30).contains(&file.0) {
            let allowed = "must be 0, or from 64KiB to 1GiB";
            let key = "raft-engine.target-file-size";
            problems.push(Problem::new(key, &file.to_string(), allowed));
        }
    }

    /// Returns the effective sizes on a store of `capacity` bytes.
    pub(crate) fn on_disk(&self, capacity: u64) -> RaftEngineConfig {
        let file = self.target_file_size.0;
        let threshold = match self.purge_threshold.0 {
            0 => (capacity / 64).clamp(64 * MIB, 10 << 30).max(2 * file),
            set => set,
        };
        RaftEngineConfig {
            purge_threshold: ReadableSize(threshold),
            target_file_size: ReadableSize(or_derived(file, (threshold / 16).min(128 * MIB))),
        }
    }
}

fn or_derived<T: Default + PartialEq>(set: T, derived: T) -> T {
    if set == T::default() { derived } else { set }
}

/// Returns the defaults of `[rocksdb]`, with 0 for what a server derives from its machine.
pub(crate) fn underived_rocksdb() -> engine_rocks::Config {
    let mut rocksdb = engine_rocks::Config {
        max_background_jobs: 0,
        max_open_files: 0,
        ..engine_rocks::Config::default()
    };

    for cf in data_cfs(&mut rocksdb) {
        cf.write_buffer_size = ReadableSize(0);
        cf.max_bytes_for_level_base = ReadableSize(0);
    }
    rocksdb
}

fn data_cfs(rocksdb: &mut engine_rocks::Config) -> [&mut engine_rocks::CfConfig; 3] {
    [
        &mut rocksdb.defaultcf,
        &mut rocksdb.writecf,
        &mut rocksdb.lockcf,
    ]
}

impl Config {
    /// Returns the bytes that the store may use, or 0 if its disk cannot be measured.
    pub(crate) fn store_capacity(&self) -> u64 {
        // The data directory may not exist yet.
        let data_dir = std::path::absolute(&self.storage.data_dir).unwrap_or_default();
        let mut directories = data_dir.ancestors();
        let disk = directories.find_map(|directory| sys::disk_space(directory).ok());

        self.capacity_on(disk.map_or(0, |space| space.capacity))
    }

    /// Returns the bytes that the store may use on a disk of `disk_bytes`.
    pub(crate) fn capacity_on(&self, disk_bytes: u64) -> u64 {
        or_derived(self.raftstore.capacity.0, disk_bytes).min(disk_bytes)
    }

    /// Returns `[rocksdb]` with the sizes of the memtables and base levels filled in, for a store
    /// of `capacity` bytes whose memtables may take `memory` bytes together.
    pub(crate) fn with_memtable_sizes(&self, memory: u64, capacity: u64) -> engine_rocks::Config {
        let raft_log = self.raft_engine.on_disk(capacity).purge_threshold.0;
        let disk_reserve = or_derived(self.storage.reserve_space.0, u64::MAX);
        let affordable = (memory / MEMTABLES_IN_MEMORY)
            .min(raft_log / MEMTABLES_IN_RAFT_LOG)
            .min(disk_reserve / MEMTABLES_IN_DISK_RESERVE);
        let derived = (affordable / MIB * MIB).clamp(MEMTABLE_BYTES_MIN, MEMTABLE_BYTES_MAX);

        let mut rocksdb = self.rocksdb.engine.clone();
        for cf in data_cfs(&mut rocksdb) {
            let memtable = or_derived(cf.write_buffer_size.0, derived);
            let base_level = memtable
                .max(MEMTABLE_BYTES_MIN)
                .saturating_mul(MEMTABLES_IN_BASE_LEVEL);

            cf.write_buffer_size = ReadableSize(memtable);
            cf.max_bytes_for_level_base.0 = or_derived(cf.max_bytes_for_level_base.0, base_level);
        }
        rocksdb
    }

    /// Returns the effective sizes of the Raft log on a disk of `disk_bytes`.
    pub fn raft_log_sizes(&self, disk_bytes: u64) -> RaftEngineConfig {
        self.raft_engine.on_disk(self.capacity_on(disk_bytes))
    }

    /// Returns the number of Raft threads, and the sizes of the other pools.
    pub fn raft_threads(&self, cores: usize) -> (usize, Pools) {
        let set = &self.raftstore;
        let shards = or_derived(set.store_pool_size, (cores / 4).clamp(1, 8));
        let if_large = |threads| threads * usize::from(cores >= PIPELINE_CORES_MIN);
        let mut pools = Pools::default();
        pools.log_writers =
            usize::try_from(set.store_io_pool_size).unwrap_or(if_large(shards.div_ceil(4)));
        pools.appliers = or_derived(set.apply_pool_size, if_large((cores / 4).clamp(2, 8)));
        pools.snapshot_workers = or_derived(set.snap_generator_pool_size, (cores / 8).clamp(1, 4));
        (shards, pools)
    }

    /// Returns the capacity of the cache of recent Raft entries. Above its minimum, it comes out of
    /// the memory that the plan leaves unassigned.
    pub fn entry_cache_bytes(&self, cores: usize) -> u64 {
        let wanted = 16 * MIB * cores as u64;
        wanted.min(self.memory_plan().limit / 64).max(32 * MIB)
    }

    /// Returns RocksDB's `max_background_jobs` and `max_open_files`.
    pub(crate) fn rocksdb_limits(&self, cores: usize, open_file_limit: u64) -> (i32, i32) {
        let jobs = (cores / 2 + 2).clamp(3, 16) as i32;
        let files = (open_file_limit / 8 * 5).clamp(64, 40_960) as i32;
        (
            or_derived(self.rocksdb.engine.max_background_jobs, jobs),
            or_derived(self.rocksdb.engine.max_open_files, files),
        )
    }
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use super::*;

    fn threads(config: &Config, cores: usize) -> [usize; 4] {
        let (shards, pools) = config.raft_threads(cores);
        [
            shards,
            pools.log_writers,
            pools.appliers,
            pools.snapshot_workers,
        ]
    }

    #[test_case(2 => ([1, 0, 0, 1], 3))]
    #[test_case(4 => ([1, 1, 2, 1], 4))]
    #[test_case(16 => ([4, 1, 4, 2], 10))]
    #[test_case(32 => ([8, 2, 8, 4], 16))]
    #[test_case(256 => ([8, 2, 8, 4], 16))]
    fn threads_follow_the_cores(cores: usize) -> ([usize; 4], i32) {
        let config = Config::default();
        (threads(&config, cores), config.rocksdb_limits(cores, 0).0)
    }

    #[test_case(600 => (64, 4))]
    #[test_case(64 << 10 => (1024, 64))]
    #[test_case(4 << 20 => (10 << 10, 128))]
    fn raft_log_follows_the_disk(capacity_mib: u64) -> (u64, u64) {
        let sizes = RaftEngineConfig::default().on_disk(capacity_mib * MIB);
        (
            sizes.purge_threshold.0 / MIB,
            sizes.target_file_size.0 / MIB,
        )
    }

    #[test_case(1024, 1 << 20, "" => (128, 512); "large machine")]
    #[test_case(300, 1 << 20, "" => (50, 200); "little memory")]
    #[test_case(1024, 16 << 10, "" => (64, 256); "small disk")]
    #[test_case(30, 600, "" => (32, 128); "smallest machine")]
    #[test_case(1024, 1 << 20, "storage.reserve-space = '320MiB'" => (40, 160); "small reserve")]
    #[test_case(1024, 1 << 20, "rocksdb.writecf.write-buffer-size = '1MiB'" => (1, 128); "key")]
    fn memtables_follow_memory_and_disk(memory_mib: u64, disk_mib: u64, text: &str) -> (u64, u64) {
        let config = Config::from_toml(text).unwrap().config;
        let rocksdb = config.with_memtable_sizes(memory_mib * MIB, disk_mib * MIB);

        (
            rocksdb.writecf.write_buffer_size.0 / MIB,
            rocksdb.writecf.max_bytes_for_level_base.0 / MIB,
        )
    }

    #[test]
    fn keys_override_the_derived_sizes() {
        let text = "[raftstore]\nstore-pool-size = 3\nstore-io-pool-size = 0\napply-pool-size = 5\n\
                    snap-generator-pool-size = 7\n[raft-engine]\ntarget-file-size = '128MiB'\n\
                    [rocksdb]\nmax-open-files = -1";
        let config = Config::from_toml(text).unwrap().config;
        assert_eq!(config.validate(), []);
        assert_eq!(threads(&config, 32), [3, 0, 5, 7]);
        assert_eq!(config.rocksdb_limits(32, 1024), (16, -1));
        assert_eq!(Config::default().rocksdb_limits(2, 1024), (3, 640));
        let log = config.raft_engine.on_disk(0);
        assert_eq!(log.purge_threshold, ReadableSize::mb(256));
    }

    #[test]
    fn purge_threshold_must_hold_two_files() {
        let text = "[raft-engine]\npurge-threshold = '8MiB'\ntarget-file-size = '5MiB'";
        let problems = Config::from_toml(text).unwrap().config.validate();
        assert_eq!(problems[0].key, "raft-engine.purge-threshold");
    }
}
