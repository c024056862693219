//! Replicas that have lost state: they stop voting, report themselves, and can be replaced.

use engine_mem::MemEngine;
use kvproto_messages::eraftpb::ConfChangeType;
use kvproto_messages::pdpb::StoreStats;
use raft_log_engine::MemoryLog;
use raftstore::{RecoveryStep, old_copy};
use test_case::test_case;

use crate::cluster::requests::{change_peer, remove_peer};
use crate::cluster::{Cluster, peer};

#[derive(Clone, Copy)]
enum Loss {
    /// The log is from an earlier backup.
    OldLog,
    /// The log and the engine are from an earlier backup.
    OldDisk,
    NoLog,
    NoEngine,
    EmptyDisk,
}

/// Returns a cluster that store 1 leads, and in which store 3 has restarted after `loss`.
fn cluster_after(loss: Loss) -> Cluster {
    let mut cluster = Cluster::upgraded(Cluster::new);
    cluster.put(1, 1, "k", "1");
    cluster.live(3);
    let backup = |cluster: &Cluster| {
        let node = &cluster.nodes[&3];
        engine_traits::KvEngine::sync_wal(&node.engine).unwrap();
        (node.engine.crash(), node.log.crash())
    };
    let old = backup(&cluster);
    cluster.put(1, 1, "k", "2");
    cluster.live(3);
    let new = backup(&cluster);
    cluster.crash(3, None);
    let node = cluster.nodes.get_mut(&3).unwrap();
    (node.engine, node.log) = match loss {
        Loss::OldLog => (new.0, old.1),
        Loss::OldDisk => old,
        Loss::NoLog => (new.0, MemoryLog::new()),
        Loss::NoEngine => (MemEngine::new(), new.1),
        Loss::EmptyDisk => (MemEngine::new(), MemoryLog::new()),
    };
    cluster.start(3);
    cluster.live(5);
    cluster
}

pub(crate) fn damaged_regions(cluster: &mut Cluster, store_id: u64) -> Vec<u64> {
    let mut stats = StoreStats::default();
    cluster.store(store_id).meta().fill_store_stats(&mut stats);
    stats.take_damaged_regions_id()
}

/// Does what PD does when a store reports region 1 as damaged and its leader the peer as down.
pub(crate) fn replace_replica(cluster: &mut Cluster, store_id: u64) {
    assert_eq!(damaged_regions(cluster, store_id), [1]);
    let leader = cluster.leader(1).unwrap();
    let heartbeat = cluster.peer(leader, 1).region_heartbeat();
    let down = heartbeat.unwrap().take_down_peers();
    let down: Vec<_> = down.iter().map(|it| it.get_peer().get_id()).collect();
    assert_eq!(down, [10 + store_id]);
    for (kind, peer_id) in [
        (ConfChangeType::RemoveNode, 10 + store_id),
        (ConfChangeType::AddLearnerNode, 100),
        (ConfChangeType::AddNode, 100),
    ] {
        cluster.administer(leader, 1, change_peer(kind, peer_id, store_id));
        cluster.live(8);
    }
    assert_eq!(cluster.peer(store_id, 1).me(), &peer(100, store_id));
    assert!(damaged_regions(cluster, store_id).is_empty());
}

#[test_case(Loss::OldLog)]
#[test_case(Loss::OldDisk)]
#[test_case(Loss::NoLog)]
#[test_case(Loss::NoEngine)]
#[test_case(Loss::EmptyDisk)]
fn damaged_replica_is_replaced_on_its_store(loss: Loss) {
    let mut cluster = cluster_after(loss);
    replace_replica(&mut cluster, 3);
    assert_eq!(cluster.value(3, "k").as_deref(), Some("2"));
    cluster.crash(1, None);
    cluster.live(60);
    assert!(cluster.leader(1).is_some(), "the new replica votes");
}

/// It may have acknowledged entries that only the stopped leader still has.
#[test_case(Loss::OldLog)]
#[test_case(Loss::OldDisk)]
#[test_case(Loss::EmptyDisk)]
fn damaged_replica_does_not_vote(loss: Loss) {
    let mut cluster = cluster_after(loss);
    cluster.crash(1, None);
    cluster.live(60);
    assert_eq!(cluster.leader(1), None);
    cluster.start(1);
    cluster.live(60);
    replace_replica(&mut cluster, 3);
}

/// Stores 1 and 3 commit writes while store 2 is down. Then store 1 stops, and store 3 is left with
/// a copy from before these writes. All stores are down.
fn cluster_with_an_old_copy() -> Cluster {
    let mut cluster = Cluster::upgraded(Cluster::new);
    cluster.live(3);

    let node = &cluster.nodes[&3];
    engine_traits::KvEngine::sync_wal(&node.engine).unwrap();
    let old_engine = node.engine.crash();
    let old_log = node.log.crash();

    cluster.crash(2, None);
    for _ in 0..3 {
        cluster.put(1, 1, "k", "acknowledged");
        cluster.live(3);
    }
    engine_traits::KvEngine::sync_wal(&cluster.nodes[&1].engine).unwrap();
    cluster.crash(1, None);
    cluster.crash(3, None);

    let node = cluster.nodes.get_mut(&3).unwrap();
    node.engine = old_engine;
    node.log = old_log;
    cluster
}

#[test_case(true; "the copy has the replica")]
#[test_case(false; "the replica was created after the copy")]
fn distrusted_peer_does_not_vote(has_replica: bool) {
    let mut cluster = cluster_with_an_old_copy();
    let node = cluster.nodes.get_mut(&3).unwrap();
    if !has_replica {
        node.engine = MemEngine::new();
        node.log = MemoryLog::new();
    }
    old_copy::distrust_peers_below(&node.engine, 50).unwrap();

    cluster.start(2);
    cluster.start(3);
    cluster.live(60);
    assert_eq!(cluster.leader(1), None);

    cluster.start(1);
    cluster.live(60);
    replace_replica(&mut cluster, 3);
    assert_eq!(cluster.value(3, "k").as_deref(), Some("acknowledged"));
}

#[test_case(vec![]; "on a store in service")]
#[test_case(vec![RecoveryStep::Fence(1)]; "on a removed store")]
fn replica_with_writes_that_the_leader_lacks_stops_and_keeps_them(steps: Vec<RecoveryStep>) {
    let mut cluster = cluster_with_an_old_copy();
    cluster.start(2);
    cluster.start(3);
    cluster.live(60);
    let leader = cluster.leader(1).unwrap();

    cluster.start(1);
    cluster.live(10);
    assert_eq!(damaged_regions(&mut cluster, 1), [1]);

    let now = cluster.now();
    cluster.store(1).recover(steps, now).unwrap();

    cluster.administer(leader, 1, remove_peer(11, 1));
    cluster.live(60);
    cluster.crash(1, None);
    cluster.start(1);
    cluster.live(10);

    let marked = old_copy::regions_with_lost_writes(&cluster.nodes[&1].engine);
    assert_eq!(marked.unwrap(), [1]);
    assert_eq!(cluster.value(1, "k").as_deref(), Some("acknowledged"));
}

/// Lets stores 2 and 3 continue without the writes of store 1, which stays down. Returns the store
/// of their leader.
fn lose_writes_of_store_1() -> (Cluster, u64) {
    let mut cluster = cluster_with_an_old_copy();
    cluster.start(2);
    cluster.start(3);
    cluster.live(60);

    let leader = cluster.leader(1).unwrap();
    (cluster, leader)
}

/// Makes the leader compact the entries that conflict with those of store 1.
fn compact_conflicting_entries(cluster: &mut Cluster, leader: u64) {
    for _ in 0..20 {
        cluster.put(leader, 1, "other", "value");
        cluster.live(1);
    }
    for _ in 0..5 {
        cluster.store(leader).force_compactions(&[1]);
        cluster.run(leader);
        cluster.settle();
        cluster.store(leader).remove_compacted().unwrap();
    }
    assert!(cluster.store(leader).log_entries() < 10);
}

fn assert_store_1_keeps_its_writes(cluster: &Cluster) {
    let marked = old_copy::regions_with_lost_writes(&cluster.nodes[&1].engine);
    assert_eq!(marked.unwrap(), [1]);
    assert_eq!(cluster.value(1, "k").as_deref(), Some("acknowledged"));
}

#[test]
fn snapshot_does_not_replace_writes_that_the_leader_lacks() {
    let (mut cluster, leader) = lose_writes_of_store_1();
    compact_conflicting_entries(&mut cluster, leader);

    cluster.start(1);
    cluster.live(20);

    assert_store_1_keeps_its_writes(&cluster);
}

#[test]
fn snapshot_of_a_restarted_leader_does_not_replace_writes_that_it_lacks() {
    let (mut cluster, leader) = lose_writes_of_store_1();
    compact_conflicting_entries(&mut cluster, leader);

    for store_id in [2, 3] {
        engine_traits::KvEngine::sync_wal(&cluster.nodes[&store_id].engine).unwrap();
        cluster.crash(store_id, None);
        cluster.start(store_id);
    }
    cluster.live(60);

    cluster.start(1);
    cluster.live(20);

    assert_store_1_keeps_its_writes(&cluster);
}

#[test]
fn replica_that_was_removed_meanwhile_keeps_writes_that_the_leader_lacks() {
    let (mut cluster, leader) = lose_writes_of_store_1();
    cluster.administer(leader, 1, remove_peer(11, 1));
    cluster.live(5);

    // The replica campaigns, and the members respond with tombstone messages.
    cluster.start(1);
    cluster.live(60);

    assert_store_1_keeps_its_writes(&cluster);
}
