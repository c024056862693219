//! The thread pools and limits of the simulated stores. The limits are small enough to be reached.

use std::time::Duration;

use kvproto::eraftpb::MessageType;
use kvproto::raft_serverpb::RaftMessage;
use node_config::COMPATIBLE_VERSION;
use raftkv::Pools;
use raftstore::{Config, store_version};
use runtime::Rng;

/// The bytes in flight to a store, in clusters with small limits.
const SMALL_WINDOW: u64 = 1_024;

/// The committed bytes of a region that may wait for apply, in clusters with small limits.
pub(crate) const SMALL_APPLY_BACKLOG: u64 = 2_048;

/// The sizes that all stores of a cluster share.
#[derive(Clone, Copy)]
pub(crate) struct Sizes {
    /// Every store writes its log on other threads. Otherwise each incarnation chooses.
    pub(crate) has_log_writers: bool,
    has_small_limits: bool,
    /// The cluster version tells the stores that one of them may be TiKV's. No region merges then,
    /// as under PD: its target could not cancel a merge, which may stay prepared for good.
    pub(crate) has_tikv_store: bool,
    /// Raft messages pass through the real transport. Otherwise no loss is ever reported.
    has_transport: bool,
}

impl Sizes {
    pub(crate) fn choose(rng: &Rng) -> Sizes {
        Sizes {
            has_log_writers: rng.chance(1, 3),
            has_small_limits: rng.chance(1, 2),
            has_tikv_store: !rng.chance(3, 4),
            has_transport: rng.chance(1, 2),
        }
    }

    /// Picks the number of Raft threads and the other pools of one incarnation.
    pub(crate) fn threads(self, rng: &Rng) -> (usize, Pools) {
        let mut pools = Pools::default();
        if !self.has_log_writers && rng.chance(2, 3) {
            return (1, pools);
        }
        pools.log_writers = 1 + rng.below(2) as usize;
        pools.appliers = rng.below(3) as usize;
        pools.snapshot_workers = 1 + rng.below(2) as usize;
        (1 + rng.below(3) as usize, pools)
    }

    /// Picks the settings of one incarnation. Half of them apply all writes asynchronously.
    pub(crate) fn config(self, rng: &Rng) -> Config {
        let mut config = Config {
            tick_interval: Duration::from_millis(100),
            log_min_removed: 5,
            log_max_entries: 50,
            ..Config::default()
        };
        if rng.chance(1, 2) {
            config.apply_apart_bytes = 1;
        }
        if self.has_small_limits {
            config.log_max_entries = 200;
            config.message_max_bytes = 256;
            config.inflight_max_bytes = SMALL_WINDOW;
            config.apply_max_bytes = SMALL_APPLY_BACKLOG;
            config.snapshots_max = 1;
        }
        config
    }

    pub(crate) fn cluster_version(self) -> String {
        if self.has_tikv_store {
            COMPATIBLE_VERSION.to_owned()
        } else {
            store_version(COMPATIBLE_VERSION)
        }
    }

    /// Picks the number of streams to a store and the bytes of their queues, if there are streams.
    pub(crate) fn streams(self, rng: &Rng) -> Option<(usize, usize)> {
        let bytes = if self.has_small_limits {
            64 << 10
        } else {
            64 << 20
        };
        self.has_transport
            .then(|| (1 + rng.below(2) as usize, bytes))
    }

    /// Returns the capacity of the entry cache.
    pub(crate) fn cache_bytes(self) -> u64 {
        if self.has_small_limits {
            4 << 10
        } else {
            1 << 20
        }
    }

    /// Checks the entries that a store sends to another at once. The largest of them may exceed
    /// each window.
    pub(crate) fn check_burst(self, sent: &[&RaftMessage]) {
        // The entry of a read index message is its id, and not part of the log.
        let sent = sent
            .iter()
            .copied()
            .filter(|it| it.get_message().get_msg_type() == MessageType::MsgAppend);
        let entries = sent.clone().flat_map(|it| it.get_message().get_entries());
        let sizes = entries.map(|entry| entry.data.len() as u64);
        let (bytes, largest) = sizes.fold((0, 0), |(sum, max), it| (sum + it, it.max(max)));
        let describe = |it: &RaftMessage| {
            let (region_id, it) = (it.get_region_id(), it.get_message());
            format!(
                "{} after {} in region {region_id}",
                it.entries.len(),
                it.index
            )
        };
        assert!(
            !self.has_small_limits || bytes <= 2 * (SMALL_WINDOW + largest),
            "a store sends {bytes} bytes of entries to another at once: {:?}",
            sent.map(describe).collect::<Vec<_>>()
        );
    }
}
