//! An unsafe recovery from old copies, whose engines lack what only their logs have.

use engine_traits::KvEngine as _;
use raft_log_engine::MemoryLog;
use raftstore::{RecoveryStep, ReplicaReport, old_copy};
use test_case::test_case;

use crate::cluster::requests::split;
use crate::cluster::{Cluster, Start};

const STORES: [u64; 3] = [1, 2, 3];

/// It is above the ids of all peers of these tests.
const NEW_PEER_ID: u64 = 50;

fn led_by_store_1(start: Start) -> Cluster {
    let mut cluster = Cluster::upgraded(start);
    cluster.live(3);
    cluster
}

fn restart_as_old_copies(cluster: &mut Cluster) {
    for store_id in STORES {
        cluster.crash(store_id, None);
        old_copy::distrust_peers_below(&cluster.nodes[&store_id].engine, NEW_PEER_ID).unwrap();
    }

    STORES
        .into_iter()
        .for_each(|store_id| cluster.start(store_id));
    cluster.live(3);
}

fn apply_log(cluster: &mut Cluster, store_id: u64, region_id: u64) {
    let steps = vec![
        RecoveryStep::Fence(region_id),
        RecoveryStep::ApplyLog(region_id),
    ];
    let now = cluster.now();

    cluster.store(store_id).recover(steps, now).unwrap();
    cluster.run(store_id);
    cluster.live(10);
}

fn only_report(cluster: &mut Cluster, store_id: u64) -> ReplicaReport {
    let (mut reports, is_changing) = cluster.store(store_id).replica_reports();

    assert!(reports.len() == 1 && !is_changing, "{reports:?}");
    reports.remove(0)
}

#[test_case(Cluster::new)]
#[test_case(Cluster::with_async_apply)]
#[test_case(Cluster::pipelined)]
fn fenced_copies_apply_and_report_their_logs_but_elect_no_leader(start: Start) {
    let mut cluster = led_by_store_1(start);
    cluster.crash(3, None);
    cluster.put(1, 1, "k", "acknowledged");
    cluster.live(3);

    restart_as_old_copies(&mut cluster);
    assert_eq!(cluster.value(1, "k"), None);

    for store_id in STORES {
        apply_log(&mut cluster, store_id, 1);
    }
    cluster.live(60);

    assert_eq!(cluster.value(1, "k").as_deref(), Some("acknowledged"));
    assert!(only_report(&mut cluster, 1).last_entry > only_report(&mut cluster, 3).last_entry);
    assert_eq!(cluster.leader(1), None);
}

#[test]
fn merge_in_the_log_takes_a_source_that_is_not_fenced_yet() {
    let mut cluster = led_by_store_1(Cluster::new);
    cluster.administer(1, 1, split("m", 2, vec![21, 22, 23]));
    cluster.live(3);
    cluster.put(1, 2, "a", "in the source");
    cluster.live(3);

    // The copy of store 3 is from its last moment with two regions.
    cluster.merge(1, 2, 1);
    let mut copy = None;
    while cluster.store(3).peer(2).is_some() {
        let node = &cluster.nodes[&3];
        copy = Some((node.engine.crash(), node.log.crash()));

        if !cluster.step() {
            cluster.tick(&STORES, 1);
        }
    }
    cluster.crash(3, None);
    let node = cluster.nodes.get_mut(&3).unwrap();
    (node.engine, node.log) = copy.unwrap();

    restart_as_old_copies(&mut cluster);
    apply_log(&mut cluster, 3, 1);

    assert_eq!(only_report(&mut cluster, 3).region.get_start_key(), b"");
    assert_eq!(cluster.value(3, "a").as_deref(), Some("in the source"));
}

#[test]
fn replicas_without_logs_rank_by_what_they_have_applied() {
    let mut cluster = led_by_store_1(Cluster::new);
    cluster.nodes[&3].engine.sync_wal().unwrap();
    cluster.put(1, 1, "k", "acknowledged");
    cluster.live(3);
    cluster.nodes[&1].engine.sync_wal().unwrap();

    for store_id in [1, 3] {
        cluster.crash(store_id, None);
        cluster.nodes.get_mut(&store_id).unwrap().log = MemoryLog::new();
        cluster.start(store_id);
    }

    let newer = only_report(&mut cluster, 1);
    let older = only_report(&mut cluster, 3);
    assert!(newer.is_quarantined && older.is_quarantined);
    assert!(newer.last_entry > older.last_entry);
}
