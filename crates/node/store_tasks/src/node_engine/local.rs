//! [`NodeEngine`] for one unreplicated region.

use std::num::NonZeroU64;

use engine_traits::{Cf, CompactionFilterFactory, KvEngine};
use kv::in_memory_locks::LockTableLimits;
use kv::{DiskStatus, LocalEngine};
use kvproto::{metapb, pdpb};

use super::NodeEngine;

impl<E: KvEngine> NodeEngine for LocalEngine<E> {
    type Kv = E;

    fn kv_engine(&self) -> &E {
        self.kv_engine()
    }

    fn region_by_id(&self, id: u64) -> Option<metapb::Region> {
        (self.region().region.get_id() == id).then(|| self.current_region())
    }

    fn region_count(&self) -> usize {
        1
    }

    async fn region_reports(&self, _: Option<Vec<u64>>) -> Vec<pdpb::RegionHeartbeatRequest> {
        let mut report = pdpb::RegionHeartbeatRequest::default();
        report.set_region(self.current_region());
        report.set_leader(self.region().peer.clone());
        report.set_term(self.region().term().map_or(0, NonZeroU64::get));
        let (mut size, mut keys) = (0, 0);
        for cf in Cf::DATA {
            let (start, end) = (keys::DATA_MIN_KEY, keys::DATA_MAX_KEY);
            let engine = self.kv_engine();
            size += engine.approximate_data_size(cf, start, end).unwrap_or(0);
            keys += engine.approximate_keys(cf, start, end).unwrap_or(0);
        }
        report.set_approximate_size(size);
        report.set_approximate_keys(keys);
        vec![report]
    }

    fn filter_compactions(&self, cf: Cf, factory: CompactionFilterFactory) -> kv::Result<()> {
        self.filter_compactions(cf, factory)
    }

    fn disk_status(&self) -> DiskStatus {
        self.disk_status()
    }

    fn set_disk_room(&self, status: DiskStatus, budget: u64) {
        self.set_disk_budget(status, budget);
    }

    fn disk_room_used(&self) -> impl Future<Output = ()> + Send {
        self.disk_budget_used()
    }

    fn flush_soon(&self) {
        self.flush_soon();
    }

    fn set_write_limits(&self, max_write_bytes: usize, max_pending_bytes: usize) {
        self.set_write_limits(max_write_bytes, max_pending_bytes);
    }

    fn set_memory_lock_limits(&self, limits: LockTableLimits) {
        self.set_memory_lock_limits(limits);
    }

    fn close(&self) -> impl Future<Output = ()> + Send + 'static + use<E> {
        self.close()
    }
}
