//! The unsafe recovery scenario: a majority of the stores is lost under load, PD removes them, and
//! the cluster must serve all keys again with every acknowledged write that a survivor had.
//!
//! Some survivors are partitioned before the loss, so that they miss writes, splits and conf
//! changes. The workload has no transactions, because a lost write breaks their atomicity.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use engine_traits::KvEngine as _;
use raft_log_engine::RaftLog as _;
use serde_json::json;

use crate::admin::{Admin, describe};
use crate::client::Client;
use crate::cluster::PHASE_TIMEOUT;
use crate::ledger::Ledger;
use crate::{faults, ground_truth, operations};

/// Duration of the leader transfers and splits before the partitions.
const MOVES: Duration = Duration::from_secs(3);
const PARTITION_MS_MAX: u64 = 3_000;
/// Maximum pause between two writes, before and after the loss.
const BUSY_PAUSE_MS: u64 = 60;
const CALM_PAUSE_MS: u64 = 400;
/// The number of writes that start just before the loss.
const BURST: usize = 12;
/// The last messages of the lost stores have arrived and are in the logs after this time.
const DELIVERY: Duration = Duration::from_millis(500);
/// An interruption comes at most this long after the start of a recovery.
const INTERRUPTION_MS_MAX: u64 = 1_500;

pub(crate) async fn run(client: Client) {
    let (cluster, admin) = (&client.cluster, Admin::new(&client.cluster));
    // With five replicas, a region can have two survivors whose logs differ.
    let replicas = if cluster.rng.chance(1, 3) { 5 } else { 3 };
    cluster
        .pd
        .configure(json!({ "max-replicas": replicas }))
        .await;
    admin.until_healthy().await;
    let (ledger, pause_ms) = (
        Arc::new(Ledger::default()),
        Arc::new(AtomicU64::new(BUSY_PAUSE_MS)),
    );
    let writer = keep_writing(client.clone(), ledger.clone(), pause_ms.clone());
    let writer = cluster.runtime.spawner.spawn(writer);
    faults::move_regions(cluster.clone(), MOVES).await;
    let failed = lose_majority(&admin, &client, &ledger).await;
    pause_ms.store(CALM_PAUSE_MS, Ordering::Relaxed);

    cluster
        .in_time("the recovery does not finish", recover(&admin, &failed))
        .await;
    // Clients may have cached regions that only the lost stores knew.
    cluster.pd.forget_routes();
    check_regions(&admin, &client, &ledger).await;
    pause_ms.store(0, Ordering::Relaxed);
    writer.await.expect("a simulation task failed");
    for store_id in failed {
        let old = describe(store_id, format!("store-{store_id}:20160"));
        admin.expect_rejection(&old, "failed store rejected").await;
    }
    while cluster.stores().len() < replicas {
        admin.join(None).await;
    }
    operations::check_end(&admin, &client).await;
    cluster
        .in_time(
            "keys cannot be read after the recovery",
            ledger.check(&client),
        )
        .await;
    ground_truth::record_ids(cluster);
    let (next, highest) = (
        admin.new_id().await,
        cluster.used_ids.lock().keys().last().copied(),
    );
    assert!(
        Some(next) > highest,
        "PD allocates id {next}, but {highest:?} is in use"
    );
}

/// Starts writes, each in its own task, until `pause_ms` is 0.
async fn keep_writing(client: Client, ledger: Arc<Ledger>, pause_ms: Arc<AtomicU64>) {
    while let most_ms @ 1.. = pause_ms.load(Ordering::Relaxed) {
        start_write(&client, &ledger);
        client.pause(most_ms).await;
    }
}

fn start_write(client: &Client, ledger: &Arc<Ledger>) {
    let (writer, ledger) = (client.clone(), ledger.clone());
    let write = async move { ledger.write_any(&writer).await };
    drop(client.cluster.runtime.spawner.spawn(write));
}

/// Destroys 3 or 4 of the 5 stores, and returns their ids.
async fn lose_majority(admin: &Admin, client: &Client, ledger: &Arc<Ledger>) -> BTreeSet<u64> {
    let (cluster, rng) = (&admin.cluster, &admin.cluster.rng);
    let mut failed = admin.shuffled_stores();
    let survivors = failed.split_off(if rng.chance(1, 4) { 4 } else { 3 });
    for store_id in &survivors {
        if rng.chance(1, 3) {
            cluster.log_event(format!("store {store_id} is partitioned"));
            cluster.network.isolate(*store_id);
        }
        let length = Duration::from_millis(rng.below(PARTITION_MS_MAX));
        faults::move_regions(cluster.clone(), length).await;
    }
    let splitting = cluster.clone();
    let split = async move { faults::split(&splitting).await };
    drop(cluster.runtime.spawner.spawn(split));
    (0..BURST).for_each(|_| start_write(client, ledger));
    admin.pause(12).await;
    ground_truth::record_ids(cluster);
    cluster.log_event(format!("stores {failed:?} are lost"));
    failed.iter().for_each(|id| cluster.destroy(*id));
    // A later write can be acknowledged only by a survivor.
    let earlier_writes = ledger.len();
    cluster.network.heal();
    cluster.runtime.timer.sleep(DELIVERY).await;
    // A survivor that crashes during the recovery must not lose what it has now.
    for store_id in survivors {
        cluster.raft_log(store_id).sync().unwrap();
        cluster.disk(store_id).sync_wal().unwrap();
    }
    ledger.excuse_lost_writes(cluster, earlier_writes);
    admin.health().await;
    failed.into_iter().collect()
}

/// Runs a recovery with up to two interruptions. A new PD leader has to be asked again.
async fn recover(admin: &Admin, failed: &BTreeSet<u64>) {
    let cluster = &admin.cluster;
    let mut interruptions = cluster.rng.below(3);
    loop {
        let last = admin.pd().await.recovery_stages().pop();
        match last {
            None => {
                let timeout = PHASE_TIMEOUT / 2;
                let start = admin
                    .request(async |pd| pd.remove_failed_stores(failed.clone(), timeout).await);
                let started = start.await;
                started.unwrap_or_else(|error| panic!("the recovery is rejected: {error}"));
                cluster.log_event("the recovery starts".to_owned());
            }
            Some(stage) if stage.info.starts_with("Unsafe recovery Finished") => {
                cluster.log_event(format!("the recovery has finished: {:?}", stage.details));
                return cluster.count("recovery finished");
            }
            Some(stage) if stage.info.starts_with("Unsafe recovery failed") => {
                cluster.log_regions().await;
                panic!("{}", stage.info);
            }
            Some(_) if interruptions > 0 => {
                interruptions -= 1;
                admin.pause(INTERRUPTION_MS_MAX).await;
                interrupt(admin).await;
            }
            Some(_) => admin.pause(100).await,
        }
    }
}

/// Injects one fault into a recovery, and heals it.
async fn interrupt(admin: &Admin) {
    let (cluster, store_id) = (&admin.cluster, admin.shuffled_stores()[0]);
    match cluster.rng.below(6) {
        0 | 1 => {
            cluster.log_event(format!("store {store_id} crashes"));
            cluster.count("store restarted during a recovery");
            cluster.crash(store_id);
            admin.pause(1_000).await;
            admin.start(store_id, cluster.address(store_id)).await;
        }
        2 | 3 => {
            cluster.log_event("all PD members crash and restart".to_owned());
            cluster.count("PD restarted during a recovery");
            cluster.pd.crash();
            cluster.pd.heal();
        }
        4 => {
            // A deposed PD leader may go on with its recovery beside that of its successor.
            let what = cluster.pd.inject_fault();
            cluster.log_event(format!("a PD member {what}"));
            cluster.count("PD fault injected");
            admin.pause(PARTITION_MS_MAX).await;
            cluster.pd.heal();
        }
        _ => {
            cluster.log_event(format!("store {store_id} is partitioned"));
            cluster.network.isolate(store_id);
            admin.pause(PARTITION_MS_MAX).await;
            cluster.network.heal();
        }
    }
}

/// Checks that the regions cover the key space exactly once, and that each accepts a write.
async fn check_regions(admin: &Admin, client: &Client, ledger: &Ledger) {
    let cluster = &admin.cluster;
    // A follower may be applying a split, or a stale replica may await its removal.
    let covered = async {
        while let Some(defect) = ground_truth::gap_or_overlap(cluster) {
            cluster.log_event(defect);
            admin.pause(200).await;
        }
    };
    cluster
        .in_time(
            "the regions do not cover the key space exactly once",
            covered,
        )
        .await;
    let writes = async {
        for region in ground_truth::regions(cluster).values() {
            while !ledger.write(client, region.get_start_key()).await {
                admin.pause(500).await;
            }
        }
    };
    cluster
        .in_time("a region accepts no writes after the recovery", writes)
        .await;
}
