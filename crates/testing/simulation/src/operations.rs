//! The operations scenario: while clients work, an administrator adds, wipes, moves, decommissions
//! and restarts stores, and stops one only after a healthy verdict.
//!
//! Faults make replicas lag in between. A fault begins before a health check and never during one,
//! so the verdict has no excuse for missing it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cluster_control::extension::{Extension as _, StoreProfile};
use kvproto::metapb::{Peer, PeerRole};
use pd_core::stores::is_removed;
use runtime::Rng;

use crate::admin::{Admin, SETTINGS, describe};
use crate::client::Client;
use crate::workloads::Workloads;
use crate::{faults, ground_truth, healing, play};

/// The default of `max-replicas`.
const STORES_MIN: usize = 3;
/// A run is several times as long as a fault phase, so its clients are slower.
const SLOWDOWN: u64 = 12;
/// Duration of the leader transfers and splits that accompany some operations.
const MOVES: Duration = Duration::from_secs(1);
const FAULT_MS_MAX: u64 = 6_000;
/// Some outages exceed `max-store-down-time`, which is 5 s.
const OUTAGE_MS_MAX: u64 = 7_000;

#[derive(Clone, Copy)]
enum Operation {
    Join,
    JoinMisconfigured,
    Wipe,
    ChangeAddress,
    ExchangeAddresses,
    Decommission,
    Restart,
}

/// Returns every operation once and two more, in random order.
fn choose_operations(rng: &Rng) -> Vec<Operation> {
    let another = || match rng.chance(3, 4) {
        true => Operation::Decommission,
        false => Operation::Wipe,
    };
    let mut all = vec![
        Operation::Join,
        Operation::JoinMisconfigured,
        Operation::Wipe,
        Operation::ChangeAddress,
        Operation::ExchangeAddresses,
        Operation::Decommission,
        Operation::Restart,
        another(),
        another(),
    ];
    all.sort_by_cached_key(|_| rng.u64());
    all
}

struct Operations {
    admin: Admin,
    client: Client,
    work: Arc<Workloads>,
}

pub(crate) async fn run(client: Client) {
    let (cluster, admin) = (client.cluster.clone(), Admin::new(&client.cluster));
    let work = Workloads::open(&client).await;
    let is_working = Arc::new(AtomicBool::new(true));
    let goes_on = is_working.clone();
    let mut tasks = work.spawn(&client, SLOWDOWN, move || goes_on.load(Ordering::Relaxed));
    let operations = Operations {
        admin: admin.clone(),
        client: client.clone(),
        work: work.clone(),
    };
    let spawner = &cluster.runtime.spawner;
    for (number, operation) in choose_operations(&cluster.rng).into_iter().enumerate() {
        if number == 0 || cluster.rng.chance(1, 4) {
            tasks.push(spawner.spawn(faults::move_regions(cluster.clone(), MOVES)));
        }
        let fault = cluster
            .rng
            .chance(1, 2)
            .then(|| spawner.spawn(inject_fault(admin.clone())));
        admin.pause(1_000).await;
        operations.execute(operation).await;
        if let Some(fault) = fault {
            fault.await.expect("a simulation task failed");
        }
    }
    is_working.store(false, Ordering::Relaxed);
    cluster.join_tasks(tasks).await;

    let checks = work.check(&client);
    cluster
        .in_time("the checks of the histories timed out", checks)
        .await;
    check_end(&admin, &client).await;
}

/// Checks that the cluster becomes healthy, that its replicas are equal, and that PD has exactly
/// the existing stores, at their addresses.
pub(crate) async fn check_end(admin: &Admin, client: &Client) {
    let cluster = &admin.cluster;
    admin.until_healthy().await;
    play::settle(client, &cluster.runtime.clock).await;
    let checked = healing::check_consistency(cluster);
    cluster
        .in_time("the consistency check timed out", checked)
        .await;
    let stores = admin.registered().await;
    let stores = stores.iter().filter(|it| !is_removed(it));
    let registered = stores.map(|it| (it.get_id(), it.get_address().to_owned()));
    let existing = cluster
        .stores()
        .into_iter()
        .map(|id| (id, cluster.address(id)));
    assert_eq!(
        registered.collect::<Vec<_>>(),
        existing.collect::<Vec<_>>(),
        "PD has other stores than those that exist"
    );
}

/// Injects one fault, and heals it after a while.
async fn inject_fault(admin: Admin) {
    let (cluster, network) = (&admin.cluster, &admin.cluster.network);
    let stores = admin.shuffled_stores();
    let (store_id, others) = (stores[0], &stores[1..]);
    let links = others
        .iter()
        .flat_map(|it| [(store_id, *it), (*it, store_id)]);
    let length = Duration::from_millis(cluster.rng.below(FAULT_MS_MAX));
    let log = |what| cluster.log_event(format!("store {store_id} {what} for {length:?}"));
    match cluster.rng.below(8) {
        0 => {
            log("is paused");
            return cluster.pause(store_id, length).await;
        }
        1 => return cluster.hang(store_id, "log-", length).await,
        2 => {
            log("is partitioned from PD");
            network.control_partitioned.lock().insert(store_id);
        }
        3 | 4 => {
            log("is partitioned from the other stores");
            network.partitioned.lock().extend(links);
            *admin.partitioned.lock() = Some((store_id, cluster.runtime.clock.now()));
        }
        5 | 6 => {
            log("loses its Raft messages");
            network.raft_partitioned.lock().extend(links);
        }
        _ => {
            cluster.log_event("all PD members crash and restart".to_owned());
            cluster.count("PD restarted");
            cluster.pd.crash();
            return cluster.pd.heal();
        }
    }
    cluster.runtime.timer.sleep(length).await;
    network.heal();
    *admin.partitioned.lock() = None;
    cluster.log_event("the network is healed".to_owned());
}

impl Operations {
    async fn execute(&self, operation: Operation) {
        let stores = self.admin.shuffled_stores();
        let store_id = stores[0];
        match operation {
            Operation::Join => self.admin.join(None).await,
            Operation::JoinMisconfigured => self.join_misconfigured(store_id).await,
            Operation::Wipe => self.wipe(store_id).await,
            Operation::ChangeAddress => self.change_address(store_id).await,
            Operation::ExchangeAddresses => self.exchange_addresses(store_id, stores[1]).await,
            Operation::Decommission => self.decommission(store_id).await,
            Operation::Restart => self.restart(store_id).await,
        }
    }

    /// Stops a store after a healthy verdict, and checks that the registers stay available.
    async fn stop(&self, store_id: u64) {
        let cluster = &self.admin.cluster;
        self.admin.until_healthy().await;
        cluster.log_event(format!("store {store_id} is stopped"));
        match cluster.rng.chance(1, 3) {
            true => faults::stop_gracefully(cluster, store_id).await,
            false => cluster.crash(store_id),
        }
        self.admin.health().await;
        let reads = self.work.registers.check(&self.client);
        let failure = format!("keys are unavailable without store {store_id}");
        cluster.in_time(&failure, reads).await;
    }

    async fn restart(&self, store_id: u64) {
        let (admin, cluster) = (&self.admin, &self.admin.cluster);
        self.stop(store_id).await;
        admin.pause(OUTAGE_MS_MAX).await;
        admin.start(store_id, cluster.address(store_id)).await;
        cluster.count("store restarted");
    }

    async fn change_address(&self, store_id: u64) {
        let admin = &self.admin;
        self.stop(store_id).await;
        let address = format!("host-{}:20160", admin.new_id().await);
        admin.start(store_id, address).await;
        admin.cluster.count("address changed");
    }

    /// Both stores have to be down at once, so some regions are briefly unavailable.
    async fn exchange_addresses(&self, one: u64, other: u64) {
        let (admin, cluster) = (&self.admin, &self.admin.cluster);
        let addresses = (cluster.address(one), cluster.address(other));
        self.stop(one).await;
        cluster.crash(other);
        admin.start(one, addresses.1).await;
        admin.health().await;
        admin.start(other, addresses.0).await;
        cluster.count("addresses exchanged");
    }

    /// Replaces a store whose disks are lost by an empty one.
    async fn wipe(&self, store_id: u64) {
        let (admin, cluster) = (&self.admin, &self.admin.cluster);
        let address = cluster.address(store_id);
        self.stop(store_id).await;
        cluster.log_event(format!("store {store_id} loses its disks"));
        cluster.destroy(store_id);
        let early = describe(admin.new_id().await, address.clone());
        admin
            .expect_rejection(&early, "duplicate address rejected")
            .await;
        match admin
            .request(async |pd| pd.declare_destroyed(store_id).await)
            .await
        {
            // A retry may find the store removed.
            Ok(()) | Err(pd::Error::StoreTombstone(_)) => {}
            Err(error) => panic!("failed to declare store {store_id} destroyed: {error}"),
        }
        let old = describe(store_id, address.clone());
        admin
            .expect_rejection(&old, "destroyed store rejected")
            .await;
        let keeps_address = cluster.rng.chance(1, 2);
        admin.join(keeps_address.then_some(address)).await;
        cluster.count(match keeps_address {
            true => "store wiped and replaced at its address",
            false => "store wiped and replaced at another address",
        });
    }

    async fn join_misconfigured(&self, running: u64) {
        let (admin, cluster) = (&self.admin, &self.admin.cluster);
        let store_id = admin.new_id().await;
        let twin = describe(store_id, cluster.address(running));
        admin
            .expect_rejection(&twin, "duplicate address rejected")
            .await;
        let mut store = describe(store_id, format!("store-{store_id}:20160"));
        let (key, _, wrong) = SETTINGS[cluster.rng.below(SETTINGS.len() as u64) as usize];
        let mut profile = StoreProfile::of(&store).unwrap();
        profile.settings.insert(key.to_owned(), wrong.to_owned());
        profile.attach(&mut store);
        admin
            .expect_rejection(&store, "conflicting setting rejected")
            .await;
    }

    /// Removes a store as soon as PD has made it a tombstone.
    async fn decommission(&self, store_id: u64) {
        let (admin, cluster) = (&self.admin, &self.admin.cluster);
        admin.until_healthy().await;
        let result = loop {
            match admin
                .request(async |pd| pd.decommission(store_id).await)
                .await
            {
                // A region may have a fourth voter for a moment.
                Err(pd::Error::Refused(_)) if cluster.stores().len() > STORES_MIN => {
                    admin.pause(1_000).await;
                }
                result => break result,
            }
        };
        cluster.log_event(format!("decommission of store {store_id}: {result:?}"));
        if cluster.stores().len() <= STORES_MIN {
            assert!(
                result.is_err(),
                "PD decommissions a store that all regions need"
            );
            return cluster.count("decommission rejected");
        }
        let removal = async {
            let is_done = |it: &_| is_removed(it) && it.get_id() == store_id;
            while !admin.registered().await.iter().any(is_done) {
                admin.health().await;
                admin.pause(1_000).await;
            }
        };
        cluster
            .in_time("a decommission does not end", removal)
            .await;
        // A step that adds a learner may be in flight. PD promotes only learners that it knows, and
        // `check_end` requires that it has removed this one.
        let votes = |it: &Peer| it.get_store_id() == store_id && it.get_role() != PeerRole::Learner;
        for (region_id, region) in ground_truth::regions(cluster) {
            assert!(
                !region.get_peers().iter().any(votes),
                "store {store_id} is a tombstone, but has a voter of region {region_id}"
            );
        }
        let old = describe(store_id, cluster.address(store_id));
        cluster.destroy(store_id);
        admin
            .expect_rejection(&old, "tombstone store rejected")
            .await;
        cluster.count("store decommissioned");
    }
}
