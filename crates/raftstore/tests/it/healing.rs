//! Replicas that have lost state: they stop voting, report themselves, and can be replaced.

use engine_mem::MemEngine;
use kvproto::eraftpb::ConfChangeType;
use kvproto::pdpb::StoreStats;
use kvproto::raft_cmdpb::ChangePeerRequest;
use raft_log_engine::MemoryLog;
use raftstore::Config;
use test_case::test_case;

use crate::cluster::requests::conf_change;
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
    let mut cluster = Cluster::new(3, 3, Config::default(), 1);
    cluster.finish_upgrade();
    cluster.elect(1);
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
    let heartbeat = cluster.store(leader).peer(1).unwrap().region_heartbeat();
    let down = heartbeat.unwrap().take_down_peers();
    let down: Vec<_> = down.iter().map(|it| it.get_peer().get_id()).collect();
    assert_eq!(down, [10 + store_id]);
    for (kind, peer_id) in [
        (ConfChangeType::RemoveNode, 10 + store_id),
        (ConfChangeType::AddLearnerNode, 100),
        (ConfChangeType::AddNode, 100),
    ] {
        let mut change = ChangePeerRequest::default();
        change.set_change_type(kind);
        change.set_peer(peer(peer_id, store_id));
        cluster.administer(leader, 1, conf_change(vec![change]));
        cluster.live(8);
    }
    assert_eq!(
        cluster.store(store_id).peer(1).unwrap().me(),
        &peer(100, store_id)
    );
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
