//! Region merges with stores that crash, miss the merge, or are not upgraded. The transcripts
//! `merge` and `merge_rollback` show the messages.

use kvproto_messages::raft_cmdpb::{AdminCmdType, AdminRequest};
use raftstore::Config;

use crate::cluster::requests::{put, remove_peer, split};
use crate::cluster::{Cluster, Outcome, Packet, short_log, show};

const STORES: [u64; 3] = [1, 2, 3];

/// Splits region 2, with the key `a`, off region 1, with the key `x`. Store 1 leads both.
fn two_regions(mut cluster: Cluster) -> Cluster {
    cluster.finish_upgrade();
    cluster.elect(1);
    cluster.administer(1, 1, split("m", 2, vec![21, 22, 23]));
    cluster.live(3);
    cluster.put(1, 2, "a", "1");
    cluster.put(1, 1, "x", "1");
    cluster.live(3);
    cluster
}

fn regions(cluster: &mut Cluster, store_id: u64) -> Vec<String> {
    let peers = cluster.store(store_id).peers();
    let initialized = peers.filter(|it| !it.region().get_peers().is_empty());
    initialized.map(|it| show::region(it.region())).collect()
}

fn assert_merged(cluster: &mut Cluster) {
    for store_id in STORES {
        let merged = ["region 1 [, ) epoch 4/1 peers 11, 12, 13"];
        let lines = cluster.last_lines();
        assert_eq!(regions(cluster, store_id), merged, "{lines:#?}");
        for key in ["a", "x"] {
            assert_eq!(cluster.value(store_id, key).as_deref(), Some("1"), "{key}");
        }
    }
}

fn rejection(cluster: &mut Cluster, source: u64, target: u64) -> String {
    let outcome = cluster.merge(1, source, target);
    cluster.live(3);
    let outcome = show::outcome(&outcome.lock());
    assert!(outcome.starts_with("rejected"), "{outcome}");
    outcome
}

#[test]
fn merge_finishes_whenever_a_store_crashes() {
    for start in [Cluster::new, Cluster::with_async_apply, Cluster::pipelined] {
        for (store_id, steps) in STORES
            .into_iter()
            .flat_map(|id| (0..30).map(move |it| (id, it)))
        {
            let mut cluster = two_regions(start(3, 3, Config::default(), steps));
            cluster.merge(1, 2, 1);
            for _ in 0..steps {
                cluster.step();
            }
            cluster.crash(store_id, Some(steps));
            cluster.settle();
            cluster.start(store_id);
            cluster.live(60);
            // The crash may have come before the proposal.
            if let Some(leader) = cluster.leader(2) {
                cluster.merge(leader, 2, 1);
                cluster.live(10);
            }
            assert_merged(&mut cluster);
        }
    }
}

#[test]
fn store_that_missed_the_merge_catches_up_by_log_or_snapshot() {
    for is_compacted in [false, true] {
        let config = Config {
            log_min_removed: 1,
            log_max_entries: if is_compacted { 4 } else { 1000 },
            ..Config::default()
        };
        let mut cluster = two_regions(Cluster::new(3, 3, config, 1));
        cluster.crash(3, None);
        let prepared = cluster.merge(1, 2, 1);
        cluster.settle();
        assert!(matches!(*prepared.lock(), Outcome::Done(_)));
        for _ in 0..20 {
            cluster.put(1, 1, "b", "2");
            cluster.live(1);
        }
        cluster.compact(1);
        cluster.start(3);
        cluster.live(60);
        assert_merged(&mut cluster);
        assert_eq!(cluster.value(3, "b").as_deref(), Some("2"));
        assert_eq!(cluster.made > 0, is_compacted);
    }
}

#[test]
fn write_during_the_merge_is_kept_or_rejected() {
    for steps in 0..12 {
        let mut cluster = two_regions(Cluster::new(3, 3, Config::default(), 1));
        let context = cluster.request_context(1, 2);
        let before = cluster.put(1, 2, "b", "2");
        cluster.merge(1, 2, 1);
        for _ in 0..steps {
            cluster.step();
        }
        let during = cluster.write(1, 2, context, vec![put("c", "3")]);
        cluster.live(5);
        assert_merged(&mut cluster);
        assert!(matches!(*before.lock(), Outcome::Done(_)));
        assert!(matches!(*during.lock(), Outcome::Rejected(_)), "{steps}");
        for store_id in STORES {
            assert_eq!(cluster.value(store_id, "b").as_deref(), Some("2"));
            assert_eq!(cluster.value(store_id, "c"), None);
        }
    }
}

#[test]
fn merge_of_regions_that_do_not_fit_is_rejected() {
    let mut cluster = two_regions(Cluster::new(3, 3, Config::default(), 1));
    cluster.administer(1, 1, split("t", 3, vec![31, 32, 33]));
    cluster.live(3);
    assert!(rejection(&mut cluster, 2, 1).contains("not adjacent"));
    assert!(rejection(&mut cluster, 2, 2).contains("not adjacent"));

    cluster.administer(1, 3, remove_peer(33, 3));
    cluster.live(3);
    assert!(rejection(&mut cluster, 2, 3).contains("not on the same stores"));
}

#[test]
fn lagging_replica_prevents_the_merge_but_not_writes() {
    let mut cluster = two_regions(Cluster::new(3, 3, Config::default(), 1));
    cluster.crash(3, None);
    cluster.put(1, 2, "b", "2");
    cluster.settle();
    assert!(rejection(&mut cluster, 2, 1).contains("lags behind"));
    let written = cluster.put(1, 2, "c", "3");
    cluster.settle();
    assert!(matches!(*written.lock(), Outcome::Done(_)));
}

#[test]
fn snapshot_is_accepted_with_another_region_between_its_old_and_new_range() {
    let mut cluster = two_regions(Cluster::new(3, 3, short_log(), 1));

    // Region 2 moves from [, m) to [p, ) while store 3 is down.
    cluster.crash(3, None);
    cluster.merge(1, 1, 2);
    cluster.live(3);
    cluster.administer(1, 2, split("n", 3, vec![31, 32, 33]));
    cluster.live(3);
    cluster.administer(1, 2, split("p", 4, vec![41, 42, 43]));
    cluster.live(3);
    for _ in 0..20 {
        cluster.put(1, 2, "x", "2");
        cluster.settle();
    }
    cluster.compact(1);

    // Region 4, [n, p), gets its snapshot first.
    cluster.start(3);
    cluster.live_dropping(
        30,
        |packet| matches!(packet, Packet::Snapshot(message, _) if message.get_region_id() == 2),
    );
    assert!(cluster.peer(3, 4).is_initialized());

    cluster.live(30);
    assert_eq!(regions(&mut cluster, 3), regions(&mut cluster, 1));
    assert_eq!(cluster.value(3, "a").as_deref(), Some("1"));
    assert_eq!(cluster.value(3, "x").as_deref(), Some("2"));
}

fn prepare_flashback() -> AdminRequest {
    let mut request = AdminRequest::default();
    request.set_cmd_type(AdminCmdType::PrepareFlashback);
    request.mut_prepare_flashback().set_start_ts(7);
    request
}

#[test]
fn merge_rolls_back_when_its_target_enters_flashback() {
    let mut cluster = two_regions(Cluster::new(3, 3, Config::default(), 1));
    let merge = cluster.merge(1, 2, 1);
    cluster.administer(1, 1, prepare_flashback());
    cluster.live(5);
    assert!(matches!(*merge.lock(), Outcome::Done(_)));

    cluster.administer(1, 2, prepare_flashback());
    cluster.live(3);

    for store_id in STORES {
        for region_id in [1, 2] {
            let peer = cluster.peer(store_id, region_id);
            assert!(peer.region().get_is_in_flashback() && !peer.is_merging());
        }
    }
}

#[test]
fn merge_rolls_back_when_the_source_is_stuck_beside_the_leader_of_the_target() {
    let mut cluster = two_regions(Cluster::new(3, 3, Config::default(), 1));
    cluster
        .store(1)
        .wake(1)
        .unwrap()
        .transfer_leader(13)
        .unwrap();
    cluster.live(3);
    let is_for_stuck_source = |packet: &Packet| packet.message().get_to_peer().get_id() == 23;

    cluster.merge(1, 2, 1);
    cluster.live_dropping(20, is_for_stuck_source);
    assert!(cluster.peer(1, 2).is_merging());
    let report = cluster.store(1).meta().stall_report();
    assert_eq!(report.prepared_merges, [(2, 1)].into());

    cluster.live_dropping(30, is_for_stuck_source);
    assert!(!cluster.peer(1, 2).is_merging());
}
