//! Targeted faults. They matter only at one specific moment, which random injection would rarely
//! hit.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kvproto::eraftpb::MessageType;
use kvproto::raft_serverpb::RaftMessage;

use crate::cluster::{Cluster, Disk};
use crate::faults::{any_region, partition};

/// How long a store is paused while the others elect a new leader.
const PAUSE: Duration = Duration::from_secs(4);

/// Time for transactions in flight to finish.
const FINISH: Duration = Duration::from_millis(1_500);

/// May inject a fault right after a store sends a vote, `MsgTimeoutNow` or a ReadIndex heartbeat.
pub(crate) fn after_message(cluster: &Arc<Cluster>, message: &RaftMessage) {
    let raft = message.get_message();
    let from = message.get_from_peer().get_store_id();
    let to = message.get_to_peer().get_store_id();
    let runtime = cluster.runtime.clone();
    let spawner = &runtime.spawner;
    match raft.get_msg_type() {
        MessageType::MsgRequestVoteResponse if !raft.reject && cluster.has_fault(20) => {
            drop(spawner.spawn(lose_voter(cluster.clone(), from, to)));
        }
        MessageType::MsgTimeoutNow if cluster.has_fault(3) => {
            drop(spawner.spawn(lose_former_leader(cluster.clone(), from)));
        }
        MessageType::MsgHeartbeat if !raft.context.is_empty() && cluster.has_fault(120) => {
            drop(spawner.spawn(pause_during_read_index(cluster.clone(), from)));
        }
        _ => {}
    }
}

/// Crashes and restarts a voter right after its vote, and partitions the candidate.
async fn lose_voter(cluster: Arc<Cluster>, voter: u64, candidate: u64) {
    cluster.log_event(format!(
        "store {voter} crashes after its vote for {candidate}"
    ));
    cluster.count("voter crashed");
    cluster.crash(voter);
    cluster.start(voter);
    partition(&cluster, candidate);
}

/// Partitions a leader that has sent `MsgTimeoutNow`, so that it does not learn of its successor.
async fn lose_former_leader(cluster: Arc<Cluster>, store_id: u64) {
    cluster.log_event(format!(
        "store {store_id} transfers leadership and is partitioned"
    ));
    cluster.count("former leader partitioned");
    partition(&cluster, store_id);
}

/// Pauses a leader that has sent ReadIndex heartbeats. It handles the responses only after a new
/// leader has been elected.
async fn pause_during_read_index(cluster: Arc<Cluster>, store_id: u64) {
    cluster.log_event(format!("store {store_id} is paused during a read index"));
    cluster.count("leader paused during read index");
    let paused = cluster.clone();
    let pause = async move { paused.pause(store_id, PAUSE).await };
    drop(cluster.runtime.spawner.spawn(pause));
    let round_trip = Duration::from_millis(200);
    cluster.runtime.timer.sleep(round_trip).await;
    partition(&cluster, store_id);
}

/// Partitions one follower from the leader so that it campaigns, then restarts the other follower,
/// which had still been receiving the leader's heartbeats.
pub(crate) async fn forgetful_voter(cluster: &Arc<Cluster>) {
    let Some((route, ..)) = any_region(cluster) else {
        return;
    };
    let leader = route.leader.get_store_id();
    let stores = route.region.get_peers().iter().map(|it| it.get_store_id());
    let mut others = stores.filter(|it| *it != leader);
    let Some((one, other)) = others.next().zip(others.next()) else {
        return;
    };
    cluster.log_event(format!(
        "store {one} is partitioned from leader {leader}, and store {other} restarts"
    ));
    cluster.count("voter restarted");
    // Any write would make the other follower's log longer, and it would reject the vote request.
    cluster.quiet.store(true, Ordering::Relaxed);
    cluster.runtime.timer.sleep(FINISH).await;
    let links = [(leader, one), (one, leader)];
    cluster.network.partitioned.lock().extend(links);
    let missed = Duration::from_millis(1_000 + cluster.rng.below(1_500));
    cluster.runtime.timer.sleep(missed).await;
    cluster.quiet.store(false, Ordering::Relaxed);
    partition(cluster, leader);
    cluster.crash(other);
    cluster.start(other);
}

/// May fail the Raft log writes of a store that is about to receive a snapshot, so that it crashes
/// between the steps of applying it.
pub(crate) fn before_snapshot(cluster: &Cluster, store_id: u64) {
    if cluster.has_fault(8) {
        cluster.log_event(format!(
            "store {store_id} receives a snapshot and fails to write its Raft log"
        ));
        cluster.count("snapshot interrupted");
        cluster.fail_writes(store_id, Disk::Log);
    }
}
