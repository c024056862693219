//! The maintenance API of a store: its regions and their sizes, disk space, and limits.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use engine_traits::{Cf, CompactionFilterFactory, KvEngine};
use futures::Future;
use futures::channel::oneshot;
use futures::future::{FutureExt as _, join_all};
use kv::in_memory_locks::LockTableLimits;
use kv::space;
use kv::{DiskStatus, Result};
use kvproto::metapb::Region;
use kvproto::pdpb::RegionHeartbeatRequest;
use raftstore::StoreMeta;

use crate::commands::{Command, CommandQueue, Query};
use crate::engine::RaftEngine;
use crate::regions::{RegionView, Regions};
use crate::size_estimate::SizeEstimate;
use crate::split_check::SplitConfig;

/// The region heartbeats that are built in one step. Other work of the Raft threads and of the
/// caller's thread runs between two steps.
const HEARTBEAT_PAGE: usize = 128;

/// The idle regions that a store reports per heartbeat interval, as far as [`IDLE_ROUNDS_MAX`]
/// allows.
const IDLE_HEARTBEATS: usize = 10_000;
/// An idle region is reported at least once in this many intervals, as a hibernated one is in TiKV.
const IDLE_ROUNDS_MAX: usize = 5;

/// Returns whether an idle region of a store with `leaders` leaders is reported in `round`.
fn is_turn(region_id: u64, leaders: usize, round: u64) -> bool {
    let rounds = (leaders / IDLE_HEARTBEATS).clamp(1, IDLE_ROUNDS_MAX) as u64;
    // Ids are allocated in strides, so consecutive blocks of them share a turn.
    (region_id / 64 + round).is_multiple_of(rounds)
}

impl<E: KvEngine> RaftEngine<E> {
    /// Returns this store's metadata of a region, or `None` if it has no peer of the region.
    #[must_use]
    pub fn region(&self, region_id: u64) -> Option<Region> {
        let view = self.inner.regions.get(region_id);
        view.map(|view| view.region().clone())
    }

    /// Returns the number of regions on this store.
    #[must_use]
    pub fn region_count(&self) -> usize {
        self.inner.regions.len()
    }

    /// Returns the ids of the regions that this store leads, in ascending order.
    #[must_use]
    pub fn led_regions(&self) -> Vec<u64> {
        self.inner.regions.led()
    }

    /// Returns the led regions that send their periodic heartbeat in heartbeat interval `round`. On
    /// a store with very many leaders, a region without writes skips up to 4 intervals of 5.
    #[must_use]
    pub fn regions_to_report(&self, round: u64) -> Vec<u64> {
        let led = self.inner.regions.matching(|view| view.leads);
        let due = led.iter().filter(|view| {
            is_turn(view.region().get_id(), led.len(), round) || view.size_estimate.has_writes()
        });
        due.map(|view| view.region().get_id()).collect()
    }

    /// Returns the store's cluster version and statistics, which it exchanges with PD in store
    /// heartbeats.
    #[must_use]
    pub fn meta(&self) -> &Arc<StoreMeta> {
        &self.inner.meta
    }

    /// Builds region heartbeats for PD, with approximate sizes and traffic, for the regions `of`
    /// or for all if it is `None`. Regions that this store does not lead are left out. So are all
    /// regions while the store is busy or stopping.
    pub fn region_heartbeats(
        &self,
        of: Option<Vec<u64>>,
    ) -> impl Future<Output = Vec<RegionHeartbeatRequest>> + Send + 'static + use<E> {
        let (engine, commands) = (self.inner.engine.clone(), self.inner.commands.clone());
        let (views, clock) = (self.inner.regions.clone(), self.inner.clock.clone());
        let regions = of.unwrap_or_else(|| self.led_regions());
        async move {
            let mut all = Vec::new();
            for page in regions.chunks(HEARTBEAT_PAGE) {
                for (shard, of) in commands.by_shard(page.iter().copied(), |id| *id) {
                    let (responder, response) = oneshot::channel();
                    let query = Query::RegionHeartbeats { of, responder };
                    commands.submit_to(shard, Command::Query(query), 0);
                    let mut heartbeats = response.await.unwrap_or_default();
                    heartbeats
                        .iter_mut()
                        .for_each(|it| measure(&engine, &views, it));
                    all.append(&mut heartbeats);
                }
            }
            crate::traffic::fill_heartbeats(&views, &clock, &mut all);
            all
        }
    }

    /// Installs a compaction filter factory for `cf`. See [`space::filter_compactions`].
    ///
    /// # Errors
    ///
    /// Passes on the error of the KV engine if it cannot install the factory.
    pub fn filter_compactions(&self, cf: Cf, factory: CompactionFilterFactory) -> Result<()> {
        space::filter_compactions(&self.inner.engine, cf, factory)
    }

    /// Returns the disk status last passed to [`RaftEngine::set_disk_budget`].
    #[must_use]
    pub fn disk_status(&self) -> DiskStatus {
        self.inner.disk.status()
    }

    /// Sets the disk status, and the number of bytes that may be written before free space should
    /// be measured again.
    pub fn set_disk_budget(&self, status: DiskStatus, budget: u64) {
        self.inner.disk.set(status, budget);
        self.inner.meta.set_disk_status(status);
    }

    /// Completes when the budget of [`RaftEngine::set_disk_budget`] has been written. Only one task
    /// may wait at a time.
    pub async fn disk_budget_used(&self) {
        self.inner.disk.used_up().await;
    }

    /// Schedules a flush of the KV engine's memtables and a release of unneeded Raft log space.
    /// Both run on other threads.
    pub fn flush_soon(&self) {
        drop(shrink_logs(&self.inner.commands));
        self.inner.destroy.flush();
    }

    /// Sets the size limit of one write and the limit on the total bytes of writes in flight. The
    /// second is raised to the first if it is lower.
    pub fn set_write_limits(&self, max_write_bytes: usize, max_pending_bytes: usize) {
        let limit = &self.inner.max_write_bytes;
        limit.store(max_write_bytes, Ordering::Relaxed);
        let quota = &self.inner.quota;
        quota.set_max_bytes(max_pending_bytes.max(max_write_bytes));
    }

    /// Limits split keys to those that a client could write under this `storage.max-key-size`.
    pub fn set_max_key_size(&self, max_key_size: usize) {
        // Split keys arrive encoded, and under API V2 the setting applies before the encoding.
        let encoded_bytes_max = codec::bytes::encoded_len(max_key_size);

        let limit = &self.inner.split_key_bytes_max;
        limit.store(encoded_bytes_max, Ordering::Relaxed);
    }

    /// Sets the thresholds for automatic splits.
    pub fn set_split_config(&self, config: SplitConfig) {
        *self.inner.split.lock() = config;
    }

    /// Sets the memory limits of in-memory pessimistic locks.
    pub fn set_memory_lock_limits(&self, limits: LockTableLimits) {
        self.inner.regions.set_lock_limits(limits);
    }
}

/// Fills in the region's approximate size and number of keys.
fn measure(engine: &impl KvEngine, regions: &Regions, heartbeat: &mut RegionHeartbeatRequest) {
    let region = heartbeat.get_region();
    let is_same = |view: &Arc<RegionView>| view.region().region_epoch == region.region_epoch;
    let (bytes, keys) = match regions.get(region.get_id()).filter(is_same) {
        Some(view) => view.size_estimate.get(engine, region),
        None => SizeEstimate::default().get(engine, region),
    };
    crate::metrics::REGION_SIZE.observe(bytes as f64);
    // PD takes 0 for an unknown size.
    heartbeat.set_approximate_size(bytes.max(1));
    heartbeat.set_approximate_keys(keys);
}

/// Frees the space that the Raft logs do not need. The caller need not wait for the future.
pub(crate) fn shrink_logs(commands: &CommandQueue) -> impl Future<Output = ()> + use<> {
    let mut responses = Vec::new();
    commands.broadcast(|| {
        let (responder, response) = oneshot::channel();
        responses.push(response);
        Command::ShrinkLogs(responder)
    });
    join_all(responses).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_regions_take_turns_only_on_a_store_with_many_leaders() {
        for (leaders, turns) in [(19_999, 20), (20_000, 10), (1_000_000, 4)] {
            let regions = || (0..3_200).map(|number| number * 4);
            for region_id in regions() {
                let due = (0..20).filter(|round| is_turn(region_id, leaders, *round));
                assert_eq!(due.count(), turns);
            }
            let at_once = regions().filter(|id| is_turn(*id, leaders, 7)).count();
            assert_eq!(at_once, 3_200 * turns / 20);
        }
    }
}
