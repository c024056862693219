//! The calls that a store makes to PD, as a trait. The gRPC client implements it, and tests and the
//! simulator have their own implementations.
//!
//! Keys are region keys, that is, in the memcomparable encoding of region boundaries.

use std::sync::Arc;

use kvproto::{keyspacepb, metapb, pdpb, replication_modepb};
use txn_types::TimeStamp;

use crate::Result;

/// A boxed `'static` future.
pub type BoxFuture<T> = futures::future::BoxFuture<'static, T>;

/// Called with each region heartbeat response, which carries an operator step. It runs on the
/// client's task, so it should only dispatch the work.
pub type RegionHeartbeatHandler = Arc<dyn Fn(pdpb::RegionHeartbeatResponse) + Send + Sync>;

/// Called after the client has reconnected to a PD leader.
pub type ReconnectHandler = Arc<dyn Fn() + Send + Sync>;

/// A region and its leader, if known.
#[derive(Clone, Debug, PartialEq, Default)]
pub struct RegionWithLeader {
    /// The region as of its last heartbeat.
    pub region: metapb::Region,
    /// The region's leader.
    pub leader: Option<metapb::Peer>,
}

/// The API of the placement driver (PD) that a store uses.
pub trait PdClient: Send + Sync + 'static {
    /// Returns the cluster id, which is never 0.
    fn cluster_id(&self) -> u64;

    /// Returns whether the cluster has its first region.
    fn is_bootstrapped(&self) -> BoxFuture<Result<bool>>;

    /// Creates the first region on the first store. Fails with
    /// [`Error::AlreadyBootstrapped`](crate::Error::AlreadyBootstrapped) if another store was
    /// faster.
    fn bootstrap_cluster(
        &self,
        store: metapb::Store,
        region: metapb::Region,
    ) -> BoxFuture<Result<replication_modepb::ReplicationStatus>>;

    /// Allocates `count` (at least 1) consecutive ids and returns the last one.
    fn alloc_id(&self, count: u32) -> BoxFuture<Result<u64>>;

    /// Returns whether the cluster is being restored from a snapshot.
    fn is_snapshot_recovering(&self) -> BoxFuture<Result<bool>>;

    /// Registers a store or updates its metadata.
    fn put_store(
        &self,
        store: metapb::Store,
    ) -> BoxFuture<Result<replication_modepb::ReplicationStatus>>;

    /// Returns a store and its latest statistics, also for a removed store.
    fn get_store(&self, store_id: u64) -> BoxFuture<Result<(metapb::Store, pdpb::StoreStats)>>;

    /// Returns all stores, in no particular order.
    fn get_all_stores(&self, exclude_tombstone: bool) -> BoxFuture<Result<Vec<metapb::Store>>>;

    /// Sends a store heartbeat with the store's statistics.
    fn store_heartbeat(
        &self,
        stats: pdpb::StoreStats,
    ) -> BoxFuture<Result<pdpb::StoreHeartbeatResponse>>;

    /// Queues a heartbeat for a region that this store leads. The newest heartbeat of each region
    /// is kept and resent after a reconnect. The call never blocks, and the client fills in the
    /// header.
    fn region_heartbeat(&self, heartbeat: pdpb::RegionHeartbeatRequest) -> Result<()>;

    /// Stops resending the heartbeat of a region that this store no longer leads.
    fn forget_region(&self, region_id: u64);

    /// Sets the handler for region heartbeat responses. Responses that arrive earlier are dropped;
    /// PD resends their operator steps.
    fn handle_region_heartbeat_response(&self, handler: RegionHeartbeatHandler);

    /// Sets the handler that is called after a reconnect.
    fn handle_reconnect(&self, handler: ReconnectHandler);

    /// Reports the buckets of a region.
    fn report_buckets(&self, epoch: metapb::RegionEpoch, buckets: metapb::Buckets) -> Result<()>;

    /// Allocates `count` (at least 1) consecutive timestamps and returns the highest.
    fn get_tso(&self, count: u32) -> BoxFuture<Result<TimeStamp>>;

    /// Returns the region that contains this key, if PD knows one.
    fn get_region(&self, key: Vec<u8>) -> BoxFuture<Result<Option<RegionWithLeader>>>;

    /// Returns the region before the one that contains this key.
    fn get_prev_region(&self, key: Vec<u8>) -> BoxFuture<Result<Option<RegionWithLeader>>>;

    /// Returns the region with this id.
    fn get_region_by_id(&self, region_id: u64) -> BoxFuture<Result<Option<RegionWithLeader>>>;

    /// Returns the regions that overlap `[start, end)` in key order, at most `limit` if that is
    /// above 0. An empty `end` is unbounded.
    fn scan_regions(
        &self,
        start: Vec<u8>,
        end: Vec<u8>,
        limit: i32,
    ) -> BoxFuture<Result<Vec<RegionWithLeader>>>;

    /// Allocates the ids of the regions and peers that a split of `region` will create.
    fn ask_batch_split(
        &self,
        region: metapb::Region,
        split_count: u32,
        reason: pdpb::SplitReason,
    ) -> BoxFuture<Result<Vec<pdpb::SplitID>>>;

    /// Reports a completed split, with the resulting regions in key order.
    fn report_batch_split(&self, regions: Vec<metapb::Region>) -> BoxFuture<Result<()>>;

    /// Returns the GC safe point, below which only the newest version of a key must be kept.
    fn get_gc_safe_point(&self) -> BoxFuture<Result<TimeStamp>>;

    /// Returns the GC state of every keyspace, without barriers. The id `u32::MAX` stands for all
    /// data without its own safe point. The default implementation returns only that state.
    fn get_gc_states(&self) -> BoxFuture<Result<Vec<pdpb::GCState>>> {
        let lookup = self.get_gc_safe_point();
        Box::pin(async move {
            let mut common = pdpb::GCState::default();
            common.mut_keyspace_scope().set_keyspace_id(u32::MAX);
            common.set_gc_safe_point(lookup.await?.into_inner());
            Ok(vec![common])
        })
    }

    /// Advances the GC safe point and returns the safe point now in effect.
    fn update_gc_safe_point(&self, safe_point: TimeStamp) -> BoxFuture<Result<TimeStamp>>;

    /// Reports that everything up to this timestamp is resolved on this store.
    fn report_min_resolved_ts(
        &self,
        store_id: u64,
        min_resolved_ts: TimeStamp,
    ) -> BoxFuture<Result<()>>;

    /// Returns the keyspace with this name.
    fn load_keyspace(&self, name: &str) -> BoxFuture<Result<keyspacepb::KeyspaceMeta>>;
}
