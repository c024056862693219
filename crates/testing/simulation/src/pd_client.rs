//! A store's PD client, which calls the simulated PD members directly. The server's own heartbeats
//! and event handling run on top of it, and it uses the real outbox for region heartbeats.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::channel::mpsc::{UnboundedReceiver, UnboundedSender, unbounded};
use futures::future::{Either, select};
use futures::{FutureExt as _, StreamExt as _};
use kvproto::keyspacepb::KeyspaceMeta;
use kvproto::metapb::{Buckets, Region, RegionEpoch, Store};
use kvproto::pdpb::{
    RegionHeartbeatRequest, RegionHeartbeatResponse, SplitID, SplitReason, StoreHeartbeatResponse,
    StoreStats,
};
use kvproto::replication_modepb::ReplicationStatus;
use parking_lot::Mutex;
use pd::{PdInstance, RegionHeartbeats};
use pd_client::{
    BoxFuture, Error, HeartbeatOutbox, PdClient, ReconnectHandler, RegionHeartbeatHandler,
    RegionWithLeader, Result, RpcCause,
};
use runtime::Runtime;
use txn_types::TimeStamp;

use crate::cluster::{Cluster, Incarnation, STORES};

/// The pause before a new heartbeat stream.
const RECONNECT: Duration = Duration::from_millis(200);
/// A store's timestamp is at times this late, so that a new leader lacks its `max_ts` meanwhile.
const TSO_DELAY_MS_MAX: u64 = 300;

pub(crate) struct SimulatedPdClient {
    cluster: Weak<Cluster>,
    incarnation: Incarnation,
    outbox: Mutex<HeartbeatOutbox>,
    /// Wakes the task of the heartbeat stream.
    queued: UnboundedSender<()>,
    on_step: Mutex<Option<RegionHeartbeatHandler>>,
    on_reconnect: Mutex<Option<ReconnectHandler>>,
}

impl SimulatedPdClient {
    pub(crate) fn start(
        cluster: &Arc<Cluster>,
        incarnation: &Incarnation,
        runtime: &Runtime,
    ) -> Arc<Self> {
        let (queued, wakeups) = unbounded();
        let client = Arc::new(SimulatedPdClient {
            cluster: Arc::downgrade(cluster),
            incarnation: incarnation.clone(),
            outbox: Mutex::default(),
            queued,
            on_step: Mutex::default(),
            on_reconnect: Mutex::default(),
        });
        drop(
            runtime
                .spawner
                .spawn(client.clone().keep_streaming(wakeups)),
        );
        client
    }

    fn cluster(&self) -> Option<Arc<Cluster>> {
        self.cluster
            .upgrade()
            .filter(|_| self.incarnation.is_alive())
    }

    /// Calls a member that considers itself the PD leader.
    fn call<T, F>(
        &self,
        request: impl FnOnce(Arc<Cluster>, Arc<PdInstance>) -> F + Send + 'static,
    ) -> BoxFuture<Result<T>>
    where
        F: Future<Output = pd::Result<T>> + Send,
    {
        let cluster = self.cluster();
        async move {
            let cluster = cluster.ok_or(Error::Closed)?;
            let failed = |cause, detail| Error::Rpc {
                method: "PD",
                cause,
                detail,
            };
            let pd = cluster
                .pd
                .running()
                .ok_or_else(|| failed(RpcCause::Unavailable, "no leader".to_owned()))?;
            let response = cluster.pd.call(request(cluster.clone(), pd)).await;
            response.map_err(|error| failed(RpcCause::Other, error.to_string()))
        }
        .boxed()
    }

    async fn keep_streaming(self: Arc<Self>, mut wakeups: UnboundedReceiver<()>) {
        while let Some(cluster) = self.cluster() {
            if let Some(mut stream) = cluster.pd.running().map(|it| it.region_heartbeats()) {
                self.outbox.lock().restart();
                self.on_reconnect
                    .lock()
                    .iter()
                    .for_each(|handler| handler());
                while self.send_queued(&cluster, &stream).await.is_some() {
                    let next = select(wakeups.next(), stream.next_step().boxed());
                    if let Either::Right((step, _)) = next.await {
                        self.dispatch(&cluster, step);
                    }
                }
            }
            cluster.runtime.timer.sleep(RECONNECT).await;
        }
    }

    /// Returns `None` if the store has crashed, or the member is no longer the PD leader.
    async fn send_queued(&self, cluster: &Cluster, stream: &RegionHeartbeats) -> Option<()> {
        loop {
            self.cluster()?;
            let Some(heartbeat) = self.outbox.lock().pop() else {
                return Some(());
            };
            let step = cluster.pd.call(stream.send(heartbeat)).await.ok()?;
            self.dispatch(cluster, step);
        }
    }

    fn dispatch(&self, cluster: &Cluster, step: Option<RegionHeartbeatResponse>) {
        let Some(step) = step.filter(|it| !it.get_header().has_error()) else {
            return;
        };
        cluster.count("operator step received");
        let what = match (step.has_change_peer_v2(), step.has_transfer_leader()) {
            (true, _) => "conf change",
            (_, true) => "leader transfer",
            _ => "split",
        };
        let region_id = step.get_region_id();
        cluster.log_event(format!("operator step for region {region_id}: {what}"));
        if let Some(handler) = &*self.on_step.lock() {
            handler(step);
        }
    }
}

/// Checks that no store keeps a heartbeat of a region that it does not lead: it would send that to
/// the next PD leader.
pub(crate) async fn check_outboxes(cluster: &Cluster) {
    let stale = || -> Vec<(u64, u64)> {
        let stores = (1..=STORES).filter_map(|id| Some((id, cluster.running(id)?)));
        let stale = stores.flat_map(|(store_id, store)| {
            let mut regions = store.pd.outbox.lock().regions();
            regions.retain(|id| store.storage.engine().leading(*id).is_none());
            regions.into_iter().map(move |id| (store_id, id))
        });
        stale.collect()
    };
    // A leader may have moved just now.
    let mut lasting = stale();
    for _ in 0..20 {
        if lasting.is_empty() {
            return;
        }
        cluster.runtime.timer.sleep(RECONNECT).await;
        let now = stale();
        lasting.retain(|it| now.contains(it));
    }
    panic!("these stores keep heartbeats of regions that they do not lead: {lasting:?}");
}

fn unused<T>() -> T {
    panic!("a running store makes no such call")
}

impl PdClient for SimulatedPdClient {
    fn cluster_id(&self) -> u64 {
        unused()
    }

    fn store_heartbeat(&self, stats: StoreStats) -> BoxFuture<Result<StoreHeartbeatResponse>> {
        self.call(async move |cluster, pd| {
            let mut response = pd.respond_to_store_heartbeat(stats).await?;
            response.set_cluster_version(cluster.sizes.cluster_version());
            Ok(response)
        })
    }

    fn region_heartbeat(&self, heartbeat: RegionHeartbeatRequest) -> Result<()> {
        let cluster = self.cluster().ok_or(Error::Closed)?;
        cluster.pd.heartbeat(heartbeat.clone());
        self.outbox.lock().put(heartbeat);
        self.queued.unbounded_send(()).map_err(|_| Error::Closed)
    }

    fn forget_region(&self, region_id: u64) {
        self.outbox.lock().forget(region_id);
    }

    fn handle_region_heartbeat_response(&self, handler: RegionHeartbeatHandler) {
        *self.on_step.lock() = Some(handler);
    }

    fn handle_reconnect(&self, handler: ReconnectHandler) {
        *self.on_reconnect.lock() = Some(handler);
    }

    fn get_tso(&self, _count: u32) -> BoxFuture<Result<TimeStamp>> {
        self.call(async |cluster, pd| {
            if cluster.has_fault(2) {
                let delay = Duration::from_millis(cluster.rng.below(TSO_DELAY_MS_MAX));
                cluster.runtime.timer.sleep(delay).await;
            }
            pd.timestamp().await.map(TimeStamp::new)
        })
    }

    fn ask_batch_split(
        &self,
        region: Region,
        count: u32,
        _: SplitReason,
    ) -> BoxFuture<Result<Vec<SplitID>>> {
        self.call(async move |_, pd| pd.split_ids(region, count).await)
    }

    fn report_batch_split(&self, regions: Vec<Region>) -> BoxFuture<Result<()>> {
        self.call(async move |_, pd| pd.report_split(regions).await)
    }

    fn is_bootstrapped(&self) -> BoxFuture<Result<bool>> {
        unused()
    }

    fn bootstrap_cluster(&self, _: Store, _: Region) -> BoxFuture<Result<ReplicationStatus>> {
        unused()
    }

    fn alloc_id(&self, _: u32) -> BoxFuture<Result<u64>> {
        unused()
    }

    fn is_snapshot_recovering(&self) -> BoxFuture<Result<bool>> {
        unused()
    }

    fn put_store(&self, _: Store) -> BoxFuture<Result<ReplicationStatus>> {
        unused()
    }

    fn get_store(&self, _: u64) -> BoxFuture<Result<(Store, StoreStats)>> {
        unused()
    }

    fn get_all_stores(&self, _: bool) -> BoxFuture<Result<Vec<Store>>> {
        unused()
    }

    fn report_buckets(&self, _: RegionEpoch, _: Buckets) -> Result<()> {
        unused()
    }

    fn get_region(&self, _: Vec<u8>) -> BoxFuture<Result<Option<RegionWithLeader>>> {
        unused()
    }

    fn get_prev_region(&self, _: Vec<u8>) -> BoxFuture<Result<Option<RegionWithLeader>>> {
        unused()
    }

    fn get_region_by_id(&self, _: u64) -> BoxFuture<Result<Option<RegionWithLeader>>> {
        unused()
    }

    fn scan_regions(
        &self,
        _: Vec<u8>,
        _: Vec<u8>,
        _: i32,
    ) -> BoxFuture<Result<Vec<RegionWithLeader>>> {
        unused()
    }

    fn get_gc_safe_point(&self) -> BoxFuture<Result<TimeStamp>> {
        unused()
    }

    fn update_gc_safe_point(&self, _: TimeStamp) -> BoxFuture<Result<TimeStamp>> {
        unused()
    }

    fn report_min_resolved_ts(&self, _: u64, _: TimeStamp) -> BoxFuture<Result<()>> {
        // Nothing in a run reads it from PD.
        Box::pin(std::future::ready(Ok(())))
    }

    fn load_keyspace(&self, _: &str) -> BoxFuture<Result<KeyspaceMeta>> {
        unused()
    }
}
