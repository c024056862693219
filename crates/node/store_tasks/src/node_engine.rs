//! The interface that a node needs from its region engine, in addition to [`kv::Engine`].
//!
//! Transactions access one region at a time, through requests. A node manages the whole store: it
//! reports regions to PD, maintains the underlying data, sets limits and closes the engine. Nothing
//! here is on the request path.

mod local;
mod replicated;

use std::sync::Arc;

use engine_traits::{Cf, CompactionFilterFactory, KvEngine};
use futures::future::BoxFuture;
use kv::in_memory_locks::LockTableLimits;
use kv::{DiskStatus, Engine};
use kvproto::{metapb, pdpb};
use liveness::Liveness;
use raft_transport::{RaftInbox, SnapshotInbox};
use raftkv::{LoadThresholds, RaftEngine, SplitConfig};
use raftstore::{
    ConsistencyReport, Event, LeaderProgress, PeerStatus, RecoveryStep, ReplicaReport, StoreMeta,
};
use txn_types::TimeStamp;

/// An event in a region of this store that other components must handle.
#[derive(Clone, Debug, PartialEq)]
pub enum RegionEvent {
    /// This store's peer became the leader, or has taken over a range as the leader of a merge.
    Elected {
        /// The region id.
        region_id: u64,
        /// The term in which it was elected.
        term: u64,
    },
    /// This store's peer is no longer the leader.
    Left {
        /// The region id.
        region_id: u64,
    },
    /// The region's range, membership or state changed.
    Changed {
        /// The region id.
        region_id: u64,
    },
    /// A region that this store leads was split into these regions, in key order.
    Split(Vec<metapb::Region>),
    /// The region's peer was removed from this store.
    Removed {
        /// The region id.
        region_id: u64,
    },
}

impl RegionEvent {
    /// Converts an event of a replicated region, unless it concerns no other component.
    #[must_use]
    pub fn of(event: &Event) -> Option<RegionEvent> {
        Some(match event {
            Event::Role {
                region_id,
                term,
                leads: true,
            } => RegionEvent::Elected {
                region_id: *region_id,
                term: *term,
            },
            Event::Role { region_id, .. } | Event::Corrupt { region_id, .. } => RegionEvent::Left {
                region_id: *region_id,
            },
            Event::RegionChanged(region) => RegionEvent::Changed {
                region_id: region.get_id(),
            },
            Event::CaughtUp { region_id } => RegionEvent::Changed {
                region_id: *region_id,
            },
            Event::Split { parts, lead, .. } if *lead => RegionEvent::Split(parts.clone()),
            Event::Removed { region_id } => RegionEvent::Removed {
                region_id: *region_id,
            },
            Event::Split { .. } | Event::LogCompacted { .. } => return None,
        })
    }
}

/// The region engine of a node. Clones share the same engine.
pub trait NodeEngine: Engine {
    /// The key-value engine that holds the data of all regions.
    type Kv: KvEngine;

    /// Whether a Raft log has every write before the key-value engine does.
    const HAS_RAFT_LOG: bool = false;

    /// Resolves when every region that needs no other store is serving; other regions are not
    /// awaited. Until a region serves, the engine rejects its requests with region errors or lets
    /// them wait within their deadlines.
    fn opened(&self) -> impl Future<Output = ()> + Send {
        std::future::ready(())
    }

    /// Returns the inbox for Raft messages from other stores. Without one, the Raft RPCs return
    /// `UNIMPLEMENTED`.
    fn raft_inbox(&self) -> Option<Arc<dyn RaftInbox>> {
        None
    }

    /// Returns the inbox for snapshots from other stores. Without one, the snapshot RPC returns
    /// `UNIMPLEMENTED`.
    fn snapshot_inbox(&self) -> Option<Arc<dyn SnapshotInbox>> {
        None
    }

    /// Returns the handler for liveness heartbeats from other stores, if store liveness is enabled.
    fn liveness(&self) -> Option<Arc<Liveness>> {
        None
    }

    /// Returns the replicated engine, if this is one. Only it serves imports and backups.
    fn raft_engine(&self) -> Option<&RaftEngine<Self::Kv>> {
        None
    }

    /// Returns the underlying engine, for maintenance and statistics. Writing to it directly
    /// bypasses the regions.
    fn kv_engine(&self) -> &Self::Kv;

    /// Returns the current metadata of a region, if this store has a peer of it.
    fn region_by_id(&self, id: u64) -> Option<metapb::Region>;

    /// Returns the Raft status of this store's peer of a region, if regions are replicated.
    fn region_status(
        &self,
        id: u64,
    ) -> impl Future<Output = Option<PeerStatus>> + Send + 'static + use<Self> {
        let _ = id;
        std::future::ready(None)
    }

    /// Returns the number of regions on this store. Zero is a valid state.
    fn region_count(&self) -> usize;

    /// Returns region heartbeats for the regions that this store leads: those listed in `of`, or
    /// all. The caller fills in the interval.
    fn region_reports(
        &self,
        of: Option<Vec<u64>>,
    ) -> impl Future<Output = Vec<pdpb::RegionHeartbeatRequest>> + Send;

    /// Returns the state that a replicated store exchanges with PD in store heartbeats.
    fn store_meta(&self) -> Option<Arc<StoreMeta>> {
        None
    }

    /// Returns the replicated regions that this store leads.
    fn led_regions(&self) -> Vec<u64> {
        Vec::new()
    }

    /// Returns those of them that send their periodic heartbeat in heartbeat interval `round`.
    fn regions_to_report(&self, _round: u64) -> Vec<u64> {
        self.led_regions()
    }

    /// Returns whether this store leads a replicated region.
    fn leads(&self, region_id: u64) -> bool {
        self.led_regions().contains(&region_id)
    }

    /// Returns the progress of the replicas, for those of the regions `of` that this store leads.
    fn leader_progress(&self, _of: Vec<u64>) -> BoxFuture<'static, Vec<LeaderProgress>> {
        Box::pin(std::future::ready(Vec::new()))
    }

    /// Executes the steps of an unsafe recovery: see [`raftkv::RaftEngine::recover`].
    fn recover(
        &self,
        _steps: Vec<RecoveryStep>,
    ) -> BoxFuture<'static, Option<(Vec<ReplicaReport>, bool)>> {
        Box::pin(std::future::ready(None))
    }

    /// Starts to compare the replicas of a region that this store leads. Returns `None` if regions
    /// are not replicated.
    fn check_consistency(
        &self,
        region_id: u64,
        context: Vec<u8>,
    ) -> Option<BoxFuture<'static, kv::Result<ConsistencyReport>>> {
        let _ = (region_id, context);
        None
    }

    /// Records that `max_ts` was synced with PD after the leader was elected in `term`; see
    /// [`kv::Snapshot::max_ts_synced`].
    fn max_ts_synced(&self, region_id: u64, term: u64) {
        let _ = (region_id, term);
    }

    /// Like [`max_ts_synced`](Self::max_ts_synced), for a sync that began when the region had the
    /// epoch version `version`. Returns `false` if the sync must be repeated.
    fn max_ts_synced_at(&self, region_id: u64, term: u64, _version: u64) -> bool {
        self.max_ts_synced(region_id, term);
        true
    }

    /// See [`raftkv::RaftEngine::advance_resolved_ts`].
    fn advance_resolved_ts(&self, _now: TimeStamp) {}

    /// See [`raftkv::RaftEngine::report_traffic`].
    fn report_traffic(&self, _stats: &mut pdpb::StoreStats) {}

    /// See [`raftkv::RaftEngine::dominant_read_rate`].
    fn dominant_read_rate(&self) -> Option<u64> {
        None
    }

    /// See [`raftkv::RaftEngine::split_by_load`].
    fn split_by_load(&self, _thresholds: LoadThresholds) -> BoxFuture<'static, ()> {
        Box::pin(std::future::ready(()))
    }

    /// Transfers all leaders to other stores before the node stops. Resolves to the number of
    /// regions.
    fn hand_all_over(&self) -> impl Future<Output = usize> + Send + 'static + use<Self> {
        std::future::ready(0)
    }

    /// Executes an operator step from PD on a region that this store leads, or returns the reason
    /// for rejecting it.
    fn carry_out(
        &self,
        step: pdpb::RegionHeartbeatResponse,
    ) -> impl Future<Output = kv::Result<()>> + Send + 'static + use<Self> {
        let _ = step;
        std::future::ready(Ok(()))
    }

    /// Installs a compaction filter factory for `cf`. The filters receive encoded keys and never
    /// see local state. Call it at most once per column family while the engine is open.
    fn filter_compactions(&self, cf: Cf, factory: CompactionFilterFactory) -> kv::Result<()>;

    /// Returns the disk status that was set last.
    fn disk_status(&self) -> DiskStatus;

    /// Sets the disk status, and the number of bytes that may be written before the next disk
    /// check.
    fn set_disk_room(&self, status: DiskStatus, budget: u64);

    /// Resolves when the bytes allowed by [`NodeEngine::set_disk_room`] have been written. Only one
    /// task may wait at a time.
    fn disk_room_used(&self) -> impl Future<Output = ()> + Send;

    /// Schedules a memtable flush on another thread.
    fn flush_soon(&self);

    /// Sets the thresholds for automatic splits, if the engine splits regions.
    fn set_split_config(&self, config: SplitConfig) {
        let _ = config;
    }

    /// Sets the maximum size of one write and the maximum total size of queued and in-flight
    /// writes. The total is never less than one maximum-size write.
    fn set_write_limits(&self, max_write_bytes: usize, max_pending_bytes: usize);

    /// Sets the memory limits for in-memory pessimistic locks.
    fn set_memory_lock_limits(&self, limits: LockTableLimits);

    /// Rejects further requests. Resolves when every admitted write has completed and no thread of
    /// this engine holds the key-value engine any more.
    fn close(&self) -> impl Future<Output = ()> + Send + 'static + use<Self>;
}
