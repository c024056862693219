//! A running scheduler for tests, with three stores and one region.

use std::sync::Arc;
use std::time::Duration;

use engine_mem::MemEngine;
use kvproto_messages::metapb::{Peer, Region, Store};
use kvproto_messages::pdpb::{RegionHeartbeatRequest, RegionHeartbeatResponse, StoreStats};
use pd_core::change::Change;
use pd_core::state::PdState;
use pd_core::{Cluster, etcd_writes};
use pd_etcd::EtcdLimits;
use pd_etcd::meta_store::EngineMetaStore;
use pd_scheduler::{Contact, HeartbeatStream, OperatorRequest, Result, Scheduler, run};
use runtime::{Runtime, ShutdownTrigger, Stepper, shutdown_pair};
use serde_json::json;

pub(crate) const CLUSTER_ID: u64 = 7;
pub(crate) const STORE_IDS: [u64; 3] = [1, 2, 3];
const REGION_ID: u64 = 10;

/// Long enough for the scheduler to plan what it is going to plan.
const PLANNING_SECONDS: u32 = 15;

pub(crate) struct World {
    pub(crate) stepper: Stepper,
    pub(crate) cluster: Cluster,
    pub(crate) scheduler: Scheduler,
    /// The stores that report the highest slow score.
    pub(crate) slow_stores: Vec<u64>,
    runtime: Runtime,
    region: Region,
    leader: Peer,
    /// All stores share one heartbeat stream.
    stream: HeartbeatStream,
    _stop: ShutdownTrigger,
}

/// Returns the etcd key of a document of the test cluster.
pub(crate) fn key(name: &str) -> String {
    format!("/pd/{CLUSTER_ID}/{name}")
}

pub(crate) fn store(store_id: u64) -> Store {
    let mut store = Store::default();
    store.set_id(store_id);
    store.set_address(format!("store-{store_id}:1"));
    store.set_version("8.5.5".to_owned());
    store
}

fn region_on(store_ids: &[u64]) -> Region {
    let mut region = Region::default();
    region.set_id(REGION_ID);
    region.mut_region_epoch().set_version(1);
    region
        .mut_region_epoch()
        .set_conf_ver(store_ids.len() as u64);

    for store_id in store_ids {
        let peer = region.mut_peers().push_default();
        peer.set_id(REGION_ID + store_id);
        peer.set_store_id(*store_id);
    }
    region
}

impl World {
    /// Starts a cluster whose region has voters on these stores, and its leader on store 1.
    pub(crate) fn with_voters_on(store_ids: &[u64]) -> World {
        let stepper = Stepper::new(1);
        let runtime = stepper.runtime();
        let (stop, stopped) = shutdown_pair();

        let (cluster, _) = Cluster::start(
            Arc::new(EngineMetaStore::new(MemEngine::new())),
            EtcdLimits::default(),
            Arc::new(|reason: &str| panic!("{reason}")),
            &runtime,
            stopped.clone(),
        )
        .unwrap();

        let scheduler = Scheduler::new(CLUSTER_ID, &runtime);
        let rounds = run(scheduler.clone(), cluster.clone(), runtime.clone(), stopped);
        drop(runtime.spawner.spawn(rounds));

        let region = region_on(store_ids);
        let world = World {
            stream: scheduler.heartbeat_stream(),
            leader: region.get_peers()[0].clone(),
            slow_stores: Vec::new(),
            stepper,
            cluster,
            scheduler,
            runtime,
            region,
            _stop: stop,
        };

        world.mutate(|state| state.plan_bootstrap(CLUSTER_ID, store(1), region_on(&[1]), 0));
        for store_id in STORE_IDS {
            world.mutate(move |state| state.plan_put_store(store(store_id)));
            world.stream.bind(store_id);
        }
        world
    }

    fn mutate(&self, plan: impl FnOnce(&PdState) -> pd_etcd::Result<Vec<Change>> + Send + 'static) {
        let applied = self.cluster.mutate(|state| Ok((plan(state)?, ())));
        self.stepper.block_on(applied).unwrap();
    }

    /// Applies a change of the scheduler's documents, unless `plan` fails.
    pub(crate) fn apply(&self, plan: impl FnOnce(&PdState) -> Result<Vec<Change>>) -> Result<()> {
        let changes = self.cluster.read(plan)?;
        self.mutate(|_| Ok(changes));
        Ok(())
    }

    /// Writes a key as an etcd client does.
    pub(crate) fn put(&self, key: &str, value: &str) {
        self.apply(|state| Ok(etcd_writes::plan_put(state.etcd(), key, value)?))
            .unwrap();
    }

    /// Deletes a key as an etcd client does.
    pub(crate) fn delete(&self, key: &str) {
        self.apply(|state| Ok(etcd_writes::plan_delete(state.etcd(), key)?))
            .unwrap();
    }

    /// Sends the heartbeats of all stores and of the region.
    pub(crate) fn send_heartbeats(&self) {
        let unix_nanos = i64::try_from(self.runtime.clock.unix_nanos()).unwrap();
        for store_id in STORE_IDS {
            let mut stats = StoreStats::default();
            stats.set_store_id(store_id);
            if self.slow_stores.contains(&store_id) {
                stats.set_slow_score(100);
            }

            let contact = Contact::of(&stats);
            self.mutate(move |state| state.plan_store_heartbeat(stats, unix_nanos));
            self.scheduler.on_store_heartbeat(store_id, contact);
        }

        let mut heartbeat = RegionHeartbeatRequest::default();
        heartbeat.set_region(self.region.clone());
        heartbeat.set_leader(self.leader.clone());
        heartbeat.set_term(6);
        self.mutate(|state| state.plan_region_heartbeat(heartbeat));

        // This ends an operator that has succeeded. The scheduling loop resends any other step.
        self.scheduler.on_region_heartbeat(&self.cluster, REGION_ID);
    }

    /// Sends heartbeats until the scheduler sends an operator step, or evidently plans none.
    pub(crate) fn next_step(&mut self) -> Option<RegionHeartbeatResponse> {
        for _ in 0..PLANNING_SECONDS {
            self.send_heartbeats();
            self.stepper.advance(Duration::from_secs(1));

            if let Some(step) = self.stream.waiting() {
                return Some(step);
            }
        }
        None
    }

    /// Waits for a leader transfer and executes it. Returns the store of the new leader.
    pub(crate) fn follow_leader_transfer(&mut self) -> u64 {
        let step = self.next_step().unwrap();
        assert!(step.has_transfer_leader(), "{step:?}");

        self.leader = step.get_transfer_leader().get_peer().clone();
        self.send_heartbeats();
        self.leader.get_store_id()
    }

    /// Requests a leader transfer, as `pd-ctl operator add transfer-leader` does.
    pub(crate) fn request_leader_transfer(&self, store_id: u64) -> Result<()> {
        let request = json!({
            "name": "transfer-leader",
            "region_id": REGION_ID,
            "to_store_id": store_id,
        });
        let request: OperatorRequest = serde_json::from_value(request).unwrap();

        let started = self.scheduler.request_operator(&self.cluster, &request);
        self.stepper.block_on(started)
    }
}
