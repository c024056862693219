//! [`NodeEngine`] for regions that Raft replicates.

use std::sync::Arc;

use engine_traits::{Cf, CompactionFilterFactory, KvEngine};
use futures::future::BoxFuture;
use kv::DiskStatus;
use kv::in_memory_locks::LockTableLimits;
use kvproto::{metapb, pdpb};
use liveness::Liveness;
use raft_transport::{RaftInbox, SnapshotInbox};
use raftkv::{RaftEngine, SplitConfig};
use raftstore::{
    ConsistencyReport, LeaderProgress, PeerStatus, RecoveryStep, ReplicaReport, StoreMeta,
};
use txn_types::TimeStamp;

use super::NodeEngine;

impl<E: KvEngine> NodeEngine for RaftEngine<E> {
    type Kv = E;

    const HAS_RAFT_LOG: bool = true;

    fn liveness(&self) -> Option<Arc<Liveness>> {
        self.liveness().cloned()
    }

    fn raft_inbox(&self) -> Option<Arc<dyn RaftInbox>> {
        Some(Arc::new(self.inbox()))
    }

    fn snapshot_inbox(&self) -> Option<Arc<dyn SnapshotInbox>> {
        Some(Arc::new(self.inbox()))
    }

    fn raft_engine(&self) -> Option<&RaftEngine<E>> {
        Some(self)
    }

    fn kv_engine(&self) -> &E {
        self.kv_engine()
    }

    fn region_by_id(&self, id: u64) -> Option<metapb::Region> {
        self.region(id)
    }

    fn region_status(
        &self,
        id: u64,
    ) -> impl Future<Output = Option<PeerStatus>> + Send + 'static + use<E> {
        self.region_status(id)
    }

    fn region_count(&self) -> usize {
        self.region_count()
    }

    fn region_reports(
        &self,
        of: Option<Vec<u64>>,
    ) -> impl Future<Output = Vec<pdpb::RegionHeartbeatRequest>> + Send {
        self.region_heartbeats(of)
    }

    fn store_meta(&self) -> Option<Arc<StoreMeta>> {
        Some(self.meta().clone())
    }

    fn regions_to_report(&self, round: u64) -> Vec<u64> {
        self.regions_to_report(round)
    }

    fn led_regions(&self) -> Vec<u64> {
        self.led_regions()
    }

    fn leads(&self, region_id: u64) -> bool {
        self.leading(region_id).is_some()
    }

    fn leader_progress(&self, of: Vec<u64>) -> BoxFuture<'static, Vec<LeaderProgress>> {
        Box::pin(self.leader_progress(of))
    }

    fn recover(
        &self,
        steps: Vec<RecoveryStep>,
    ) -> BoxFuture<'static, Option<(Vec<ReplicaReport>, bool)>> {
        Box::pin(self.recover(steps))
    }

    fn check_consistency(
        &self,
        region_id: u64,
        context: Vec<u8>,
    ) -> Option<BoxFuture<'static, kv::Result<ConsistencyReport>>> {
        Some(Box::pin(self.check_consistency(region_id, context)))
    }

    fn max_ts_synced(&self, region_id: u64, term: u64) {
        self.max_ts_synced(region_id, term);
    }

    fn max_ts_synced_at(&self, region_id: u64, term: u64, version: u64) -> bool {
        self.max_ts_synced_at(region_id, term, version)
    }

    fn advance_resolved_ts(&self, now: TimeStamp) {
        self.advance_resolved_ts(now);
    }

    fn report_traffic(&self, stats: &mut pdpb::StoreStats) {
        self.report_traffic(stats);
    }

    fn dominant_read_rate(&self) -> Option<u64> {
        self.dominant_read_rate()
    }

    fn split_by_load(&self, thresholds: raftkv::LoadThresholds) -> BoxFuture<'static, ()> {
        Box::pin(self.split_by_load(thresholds))
    }

    fn hand_all_over(&self) -> impl Future<Output = usize> + Send + 'static + use<E> {
        self.transfer_all_leaders()
    }

    fn carry_out(
        &self,
        step: pdpb::RegionHeartbeatResponse,
    ) -> impl Future<Output = kv::Result<()>> + Send + 'static + use<E> {
        self.execute_operator_step(step)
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

    fn set_split_config(&self, config: SplitConfig) {
        self.set_split_config(config);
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
