//! PD without a port, called directly: for a whole cluster in one process or one thread.
//!
//! It serves store requests with the same code as the server. It does not run GC, which needs
//! clients of the stores. [`Frontend`](crate::Frontend) adds the APIs and GC.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use cluster_control::StoreControl;
use cluster_control::store_warnings::StoreWarnings;
use engine_traits::KvEngine;
use futures::future::join_all;
use kvproto::metapb::{Region, Store};
use kvproto::pdpb::{
    AllocIDRequest, AskBatchSplitRequest, BootstrapRequest, PutStoreRequest,
    RegionHeartbeatRequest, RegionHeartbeatResponse, RequestHeader, SplitID, StoreHeartbeatRequest,
    StoreStats,
};
use parking_lot::Mutex;
use pd_core::state::PdState;
use pd_etcd::meta_store::MetaStore;
use pd_gc::GcReports;
use pd_scheduler::{HeartbeatStream, file_settings, placement_settings, rules, settings};
use runtime::{JoinHandle, Runtime, Shutdown, ShutdownTrigger, shutdown_pair};
use security::Gate;
use serde_json::{Map, Value};

use crate::memory::Memory;
use crate::online::OnlineSettings;
use crate::parts::Parts;
use crate::port::ends_within;
use crate::recovery::AcceptedLosses;
use crate::service::{Service, Shared};
use crate::worker::Worker;
use crate::{PdConfig, Result, Stage, health, members, recovery};
use pd_health::Report;
use pd_scheduler::FileSettings;

/// The timeout for the tasks to exit.
const TASKS_MAX: Duration = Duration::from_secs(2);

/// A running PD (metadata, TSO and scheduler) without a port. Dropping it stops it.
pub struct PdInstance {
    pub(crate) service: Service,
    online: OnlineSettings,
    member_id: u64,
    /// The tasks that write to the engine; `None` once a caller has waited for them.
    tasks: Mutex<Option<[JoinHandle<()>; 2]>>,
    stop: ShutdownTrigger,
}

impl PdInstance {
    /// Loads the metadata from `engine`, or creates a new cluster in it. The port and GC settings
    /// of `config` are ignored.
    pub fn start<E: KvEngine>(
        config: &PdConfig,
        engine: E,
        runtime: &Runtime,
    ) -> Result<PdInstance> {
        let (stop, stopped) = shutdown_pair();
        let parts = Parts::start_on(config, engine, runtime, &stopped)?;
        Ok(PdInstance::of(parts, config, runtime, (stop, stopped)))
    }

    /// Starts on metadata that another member may take over; see [`MetaStore::is_sole`]. If a write
    /// fails for that reason, `config.on_fatal` is called.
    pub async fn start_shared(
        config: &PdConfig,
        store: Arc<dyn MetaStore>,
        runtime: &Runtime,
    ) -> Result<PdInstance> {
        let (stop, stopped) = shutdown_pair();
        let parts = Parts::start(config, store, runtime, &stopped).await?;
        Ok(PdInstance::of(parts, config, runtime, (stop, stopped)))
    }

    fn of(
        parts: Parts,
        config: &PdConfig,
        runtime: &Runtime,
        (stop, stopped): (ShutdownTrigger, Shutdown),
    ) -> PdInstance {
        let Parts {
            cluster_id,
            member_id,
            cluster,
            oracle,
            scheduler,
            store,
            tasks,
        } = parts;
        crate::metrics::count_as_leader(runtime, stopped.clone());
        let online = OnlineSettings::new(config, cluster.clone());
        let service = Service::new(Shared {
            cluster_id,
            member: OnceLock::new(),
            cluster,
            oracle,
            store_reports: Default::default(),
            gc_reports: GcReports::default(),
            gc_schedule: online.schedule(),
            scheduler,
            control: OnceLock::new(),
            grpc_control: OnceLock::new(),
            security: config.security.clone(),
            gate: Gate::of(&config.security),
            access: Default::default(),
            monitor: health::Monitor::new(store),
            recovery: Default::default(),
            request_units: Default::default(),
            memory: Memory::new(config.memory.clone(), runtime.timer.clone()),
            scan_worker: Worker::start("pd-scan", runtime, stopped.clone()),
            watch_worker: Worker::start("pd-watch", runtime, stopped.clone()),
            idle_watchers: Default::default(),
            separate_keyspaces: config.separate_keyspaces,
            runtime: runtime.clone(),
            stop: stopped,
        });
        PdInstance {
            service,
            online,
            member_id,
            tasks: Mutex::new(Some(tasks)),
            stop,
        }
    }

    fn header(&self) -> RequestHeader {
        let mut header = RequestHeader::default();
        header.set_cluster_id(self.service.cluster_id());
        header
    }

    /// Returns the cluster id, which is never 0.
    pub fn cluster_id(&self) -> u64 {
        self.service.cluster_id()
    }

    /// Returns the member id of a standalone PD.
    pub fn member_id(&self) -> u64 {
        self.member_id
    }

    /// Returns a handle to the settings that can change at run time.
    pub fn online_settings(&self) -> OnlineSettings {
        self.online.clone()
    }

    /// Returns whether the region spans a keyspace boundary, at which PD will ask its leader to
    /// split it.
    pub fn needs_split(&self, region: &Region) -> bool {
        let (start, end) = (region.get_start_key(), region.get_end_key());
        let shared = &self.service.shared;
        shared.separate_keyspaces
            && shared
                .cluster
                .read(|state| !state.keyspaces().bounds_within(start, end).is_empty())
    }

    /// Allocates a timestamp greater than all earlier ones, across restarts.
    pub async fn timestamp(&self) -> Result<u64> {
        let granted = self.service.shared.oracle.timestamps(1).await?;
        Ok(granted.to_u64())
    }

    /// Returns the timestamp above which the next one is allocated.
    pub fn latest_timestamp(&self) -> u64 {
        self.service.shared.oracle.latest()
    }

    /// Allocates `count` ids and returns the last.
    pub async fn ids(&self, count: u32) -> Result<u64> {
        let mut request = AllocIDRequest::default();
        request.set_header(self.header());
        request.set_count(count);
        Ok(self.service.allocate_ids(request).await?.get_id())
    }

    /// Bootstraps the cluster with the first store and the first region, which has one peer.
    pub async fn bootstrap(&self, store: Store, region: Region) -> Result<()> {
        let mut request = BootstrapRequest::default();
        request.set_header(self.header());
        request.set_store(store);
        request.set_region(region);
        self.service.bootstrap_cluster(request).await.map(drop)
    }

    /// Registers a store or updates its metadata.
    pub async fn register_store(&self, store: Store) -> Result<()> {
        let mut request = PutStoreRequest::default();
        request.set_header(self.header());
        request.set_store(store);
        self.service.register_store(request).await.map(drop)
    }

    /// Sets scheduling options by their names in the `/config` HTTP API.
    pub async fn configure(&self, wanted: Map<String, Value>) -> Result<()> {
        let shared = &self.service.shared;
        let cluster_id = shared.cluster_id;
        let plan = move |state: &PdState| {
            let overrides = settings::check(wanted, None)?;
            Ok((settings::plan(state.etcd(), cluster_id, overrides)?, ()))
        };
        shared.cluster.mutate(plan).await
    }

    /// Replaces the placement rules of some groups. `bundles` is a list in the format of
    /// `/config/placement-rule`.
    pub async fn set_rule_bundles(&self, bundles: Value) -> Result<()> {
        let shared = &self.service.shared;
        let cluster_id = shared.cluster_id;
        let bundles = serde_json::from_value(bundles)
            .map_err(|error| crate::Error::InvalidArgument(format!("invalid bundles: {error}")))?;

        let put = |set: &mut rules::RuleSet| set.put_bundles(bundles);
        let plan = move |state: &PdState| Ok((rules::plan_edit(state, cluster_id, put)?, ()));
        shared.cluster.mutate(plan).await
    }

    /// Stores the settings of a configuration file, if the cluster is new. Otherwise returns those
    /// that differ from the cluster's, which stay in effect.
    pub async fn configure_new_cluster(&self, settings: FileSettings) -> Result<Vec<String>> {
        let shared = &self.service.shared;
        let cluster_id = shared.cluster_id;
        let plan = move |state: &PdState| Ok(file_settings::plan(settings, state, cluster_id)?);
        shared.cluster.mutate(plan).await
    }

    /// Returns `location-labels`: the label keys that describe a store's location. The list is
    /// empty while the stored settings do not parse, so that no location is preferred.
    pub fn location_labels(&self) -> Vec<String> {
        self.placement_settings()
            .map(|settings| settings.location_labels)
            .unwrap_or_default()
    }

    fn placement_settings(&self) -> pd_scheduler::Result<placement::Settings> {
        let shared = &self.service.shared;
        let read = |state: &PdState| placement_settings::settings(state.etcd(), shared.cluster_id);
        shared.cluster.read(read)
    }

    /// Returns the leader priorities that operators have set, by member id. There are none while
    /// their document does not parse, so that no priority moves the leadership.
    pub fn leader_priorities(&self) -> BTreeMap<u64, i32> {
        let shared = &self.service.shared;
        let stored = |state: &PdState| members::leader_priorities(state.etcd(), shared.cluster_id);
        shared.cluster.read(stored).unwrap_or_default()
    }

    /// Returns all stores, including tombstones.
    pub fn stores(&self) -> Vec<Store> {
        let all = |state: &PdState| state.stores().iter().map(|it| it.store.clone()).collect();
        self.service.shared.cluster.read(all)
    }

    /// Returns the stores whose server keeps PD metadata that the group has lost. Such a server is
    /// no longer a member, and accepts no invitation.
    pub fn stores_with_lost_pd_writes(&self) -> BTreeSet<u64> {
        self.service.shared.cluster.read(|state| {
            state
                .stores()
                .iter()
                .filter(|info| StoreWarnings::of(&info.stats).keeps_lost_pd_writes)
                .map(|info| info.store.get_id())
                .collect()
        })
    }

    /// Starts to decommission a store, as `DELETE /pd/api/v1/store/{id}` does.
    pub async fn decommission(&self, store_id: u64) -> Result<()> {
        self.service.decommission(store_id).await
    }

    /// Declares that the data of a store is lost, as `force=true` in that request does.
    pub async fn declare_destroyed(&self, store_id: u64) -> Result<()> {
        self.service.declare_destroyed(store_id).await
    }

    /// Sets the client with which health checks and recoveries reach the stores. Only the first
    /// call has an effect.
    pub fn set_store_control(&self, control: Arc<dyn StoreControl>) {
        self.service.shared.control.get_or_init(|| control);
    }

    /// Probes all stores and members, and returns the health of the cluster.
    pub async fn health(&self) -> Result<Report> {
        Ok(health::check(&self.service.shared).await?.report)
    }

    /// Starts an unsafe recovery from the permanent loss of the `failed` stores. Acknowledged
    /// writes may be lost, and a key range without a replica becomes empty.
    pub async fn remove_failed_stores(
        &self,
        failed: BTreeSet<u64>,
        timeout: Duration,
    ) -> Result<()> {
        let shared = &self.service.shared;

        recovery::start(shared, Some(failed), AcceptedLosses::ALL, timeout).await
    }

    /// Returns the stages of the last recovery so far.
    pub fn recovery_stages(&self) -> Vec<Stage> {
        self.service.shared.recovery.stages()
    }

    /// Returns `max-store-down-time`: how long a store may be down before its replicas are
    /// replaced. The time is unlimited while the stored settings do not parse.
    pub fn max_store_down_time(&self) -> Duration {
        self.placement_settings()
            .map_or(Duration::MAX, |settings| settings.max_store_down_time)
    }

    /// Allocates region and peer ids for a split of `region`.
    pub async fn split_ids(&self, region: Region, new_regions: u32) -> Result<Vec<SplitID>> {
        let mut request = AskBatchSplitRequest::default();
        request.set_header(self.header());
        request.set_region(region);
        request.set_split_count(new_regions);
        let mut ids = self.service.split_ids(request).await?;
        Ok(ids.take_ids().into())
    }

    /// Records a finished split into `regions`.
    pub async fn report_split(&self, regions: Vec<Region>) -> Result<()> {
        self.service.take_split(regions).await
    }

    /// Handles a store heartbeat.
    pub async fn store_heartbeat(&self, stats: StoreStats) -> Result<()> {
        self.respond_to_store_heartbeat(stats).await.map(drop)
    }

    /// Handles a store heartbeat, and returns the response.
    pub async fn respond_to_store_heartbeat(
        &self,
        stats: StoreStats,
    ) -> Result<kvproto::pdpb::StoreHeartbeatResponse> {
        let mut request = StoreHeartbeatRequest::default();
        request.set_header(self.header());
        request.set_stats(stats);
        self.service.store_report(request).await
    }

    /// Opens a stream on which a store sends region heartbeats and receives operator steps.
    pub fn region_heartbeats(&self) -> RegionHeartbeats {
        RegionHeartbeats {
            service: self.service.clone(),
            heartbeat_stream: self.service.shared.scheduler.heartbeat_stream(),
        }
    }

    /// Stops all tasks. Later requests fail.
    pub fn stop(&self) {
        self.stop.trigger();
    }

    /// Stops all tasks and waits until nothing is written any more.
    pub async fn stopped(&self) {
        self.stop();
        let tasks = self.tasks.lock().take();
        let ended = Box::pin(join_all(tasks.into_iter().flatten()));
        let timer = &self.service.shared.runtime.timer;
        if !ends_within(timer, TASKS_MAX, ended).await {
            tracing::warn!("timed out waiting for PD tasks to stop");
        }
    }
}

impl Drop for PdInstance {
    fn drop(&mut self) {
        self.stop();
    }
}

/// One stream of region heartbeats.
pub struct RegionHeartbeats {
    service: Service,
    heartbeat_stream: HeartbeatStream,
}

impl RegionHeartbeats {
    /// Sends a region heartbeat. Returns the next operator step, if any, or a response with an
    /// error in its header.
    pub async fn send(
        &self,
        mut report: RegionHeartbeatRequest,
    ) -> Result<Option<RegionHeartbeatResponse>> {
        let cluster_id = self.service.cluster_id();
        report.mut_header().set_cluster_id(cluster_id);
        self.service
            .region_report(&self.heartbeat_stream, report)
            .await
    }

    /// Waits for the next operator step that PD sends without a preceding heartbeat.
    pub async fn next_step(&mut self) -> Option<RegionHeartbeatResponse> {
        self.heartbeat_stream.next().await
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use engine_mem::MemEngine;
    use runtime::Stepper;
    use serde_json::json;

    use super::*;
    use crate::fixture::{first_region, start_pd, store};

    fn heartbeat(region: &Region) -> RegionHeartbeatRequest {
        let mut report = RegionHeartbeatRequest::default();
        report.set_region(region.clone());
        report.set_leader(region.get_peers()[0].clone());
        report.set_term(6);
        report
    }

    /// A single-threaded cluster: a second store joins, and the only region gets a replica on it.
    #[test]
    fn instance_places_replicas_and_recovers_after_a_crash() {
        let stepper = Stepper::new(1);
        let engine = MemEngine::new();
        let instance = start_pd(&stepper, engine.clone());
        let region = first_region(2, 3, 1);
        let last = stepper.block_on(async {
            instance.bootstrap(store(1), region.clone()).await.unwrap();
            instance.register_store(store(4)).await.unwrap();
            let wanted = json!({ "max-replicas": 2 });
            let wanted = wanted.as_object().cloned().unwrap();
            instance.configure(wanted).await.unwrap();
            assert!(instance.ids(10).await.unwrap() >= 10);
            let mut heartbeats = instance.region_heartbeats();
            for store_id in [1, 4] {
                let mut stats = StoreStats::default();
                stats.set_store_id(store_id);
                instance.store_heartbeat(stats).await.unwrap();
            }
            assert_eq!(heartbeats.send(heartbeat(&region)).await.unwrap(), None);
            let step = heartbeats.next_step().await.unwrap();
            let changes = step.get_change_peer_v2().get_changes();
            assert_eq!(changes[0].get_peer().get_store_id(), 4);
            instance.timestamp().await.unwrap()
        });
        let engine = engine.crash();
        drop(instance);
        let instance = start_pd(&stepper, engine);
        stepper.advance(Duration::from_secs(1));
        stepper.block_on(async {
            assert!(instance.timestamp().await.unwrap() > last);
            instance.stop();
            assert!(instance.ids(1).await.is_err());
        });
    }
}
