//! The `[raftstore]` section: the timers, threads and limits of replication.

use std::time::Duration;

use online_config::{ReadableDuration, ReadableSize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Problem;
use crate::checks::{duration_within, within};

/// `[raftstore]`
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "kebab-case")]
pub struct RaftstoreConfig {
    /// Disk space that this store may use. 0 means the whole disk.
    pub capacity: ReadableSize,
    /// Interval between the region heartbeats that a leader sends to PD.
    pub pd_heartbeat_tick_interval: ReadableDuration,
    /// Interval between the store heartbeats sent to PD.
    pub pd_store_heartbeat_tick_interval: ReadableDuration,
    /// Duration of a Raft tick, the time unit of elections and leases. Must be the same on all
    /// stores.
    pub raft_base_tick_interval: ReadableDuration,
    /// Number of ticks between the Raft heartbeats of a leader.
    pub raft_heartbeat_ticks: usize,
    /// Raft election timeout in ticks. A follower starts an election when it has received nothing
    /// from the leader for a random time between 1 and 2 times this value. Must be the same on all
    /// stores.
    pub raft_election_timeout_ticks: usize,
    /// Enables store liveness heartbeats. With them, leaders are replaced as soon as their store
    /// stops responding, and idle regions hibernate at almost no cost. Without them, leaders are
    /// replaced after the election timeout. Must be the same on all stores.
    pub store_liveness: bool,
    /// Interval between store liveness heartbeats. An idle store sends every third, and adds the
    /// other two intervals to its timeout.
    pub store_liveness_interval: ReadableDuration,
    /// A store loses its region leaders when it sends no liveness heartbeat for this long. Must be
    /// at least 3 times `store-liveness-interval` and at most 1 s. Set it above the longest
    /// expected network stall between stores.
    pub store_liveness_timeout: ReadableDuration,
    /// Raft log GC truncates a log only if that removes more than this number of entries.
    pub raft_log_gc_threshold: u64,
    /// Number of entries at which a Raft log is truncated even if a replica has not received them
    /// all. That replica then needs a snapshot.
    pub raft_log_gc_count_limit: u64,
    /// Size at which a Raft log is truncated even if a replica has not received all entries. That
    /// replica then needs a snapshot.
    pub raft_log_gc_size_limit: ReadableSize,
    /// Interval between split checks of regions that have grown, clamped to between 100 ms and 1
    /// hour.
    pub split_region_check_tick_interval: ReadableDuration,
    /// A region is checked for a split after this many bytes were written to it since its last
    /// check.
    pub region_split_check_diff: ReadableSize,
    /// Number of Raft threads, among which the regions are divided. 0 means a quarter of the cores,
    /// from 1 to 8.
    pub store_pool_size: usize,
    /// Number of threads that write and sync the Raft log. With 0 the Raft threads do that while
    /// the disk is fast. -1 means 0 with fewer than 4 cores, else 1 for every 4 Raft threads.
    pub store_io_pool_size: i32,
    /// Number of threads that apply committed entries. 0 means that the Raft threads apply small
    /// batches with fewer than 4 cores, else a quarter of the cores, from 2 to 8.
    pub apply_pool_size: usize,
    /// Number of threads that generate snapshots, and of those that restore them. 0 means an eighth
    /// of the cores, from 1 to 4.
    pub snap_generator_pool_size: usize,
    /// Interval in which each leader compares the replicas of its region once. A check reads all
    /// data of the region on every replica. `0s` disables periodic checks.
    pub consistency_check_interval: ReadableDuration,
    /// A Raft thread writes its log and applies entries itself, which takes the least CPU, until
    /// its rounds keep taking longer than this. It then uses the pools of `store-io-pool-size` and
    /// `apply-pool-size`. With 0 it always uses them, so that no write waits for the sync of
    /// another before it is replicated.
    pub max_inline_round_time: ReadableDuration,
}

impl Default for RaftstoreConfig {
    fn default() -> Self {
        RaftstoreConfig {
            capacity: ReadableSize(0),
            pd_heartbeat_tick_interval: ReadableDuration(Duration::from_secs(60)),
            pd_store_heartbeat_tick_interval: ReadableDuration(Duration::from_secs(10)),
            raft_base_tick_interval: ReadableDuration(Duration::from_secs(1)),
            raft_heartbeat_ticks: 2,
            raft_election_timeout_ticks: 10,
            store_liveness: true,
            store_liveness_interval: ReadableDuration(liveness::Settings::default().beat_interval),
            store_liveness_timeout: ReadableDuration(
                liveness::Settings::default().support_duration,
            ),
            raft_log_gc_threshold: 50,
            raft_log_gc_count_limit: 196_608,
            raft_log_gc_size_limit: ReadableSize::mb(192),
            split_region_check_tick_interval: ReadableDuration(Duration::from_secs(10)),
            region_split_check_diff: ReadableSize::mb(16),
            store_pool_size: 0,
            store_io_pool_size: -1,
            apply_pool_size: 0,
            snap_generator_pool_size: 0,
            consistency_check_interval: ReadableDuration(Duration::ZERO),
            max_inline_round_time: ReadableDuration::millis(1),
        }
    }
}

impl RaftstoreConfig {
    pub(crate) fn validate(&self, problems: &mut Vec<Problem>) {
        let low = Duration::from_millis(100);
        let high = Duration::from_secs(3600);
        for (key, value) in [
            (
                "raftstore.pd-heartbeat-tick-interval",
                &self.pd_heartbeat_tick_interval,
            ),
            (
                "raftstore.pd-store-heartbeat-tick-interval",
                &self.pd_store_heartbeat_tick_interval,
            ),
        ] {
            duration_within(problems, key, value, low, high);
        }

        let key = "raftstore.raft-base-tick-interval";
        let low = Duration::from_millis(10);
        let high = Duration::from_secs(60);
        duration_within(problems, key, &self.raft_base_tick_interval, low, high);

        let heartbeat = self.raft_heartbeat_ticks;
        let election = self.raft_election_timeout_ticks;
        within(
            problems,
            "raftstore.raft-heartbeat-ticks",
            &heartbeat,
            &1,
            &100,
        );
        let key = "raftstore.raft-election-timeout-ticks";
        within(problems, key, &election, &(heartbeat + 1), &1000);

        let low = Duration::from_millis(10);
        let high = liveness::SUPPORT_DURATION_MAX / 3;
        let interval = &self.store_liveness_interval;
        let key = "raftstore.store-liveness-interval";
        duration_within(problems, key, interval, low, high);

        let low = interval.0.saturating_mul(3);
        let high = liveness::SUPPORT_DURATION_MAX;
        let key = "raftstore.store-liveness-timeout";
        duration_within(problems, key, &self.store_liveness_timeout, low, high);

        for (key, value) in [
            ("raft-log-gc-threshold", self.raft_log_gc_threshold),
            ("raft-log-gc-count-limit", self.raft_log_gc_count_limit),
            ("raft-log-gc-size-limit", self.raft_log_gc_size_limit.0),
        ] {
            let key = format!("raftstore.{key}");
            within(problems, &key, &value, &1, &u64::MAX);
        }
        for (key, value) in [
            ("raftstore.store-pool-size", self.store_pool_size),
            ("raftstore.apply-pool-size", self.apply_pool_size),
            (
                "raftstore.snap-generator-pool-size",
                self.snap_generator_pool_size,
            ),
        ] {
            within(problems, key, &value, &0, &64);
        }
        let key = "raftstore.store-io-pool-size";
        within(problems, key, &self.store_io_pool_size, &-1, &64);
    }
}
