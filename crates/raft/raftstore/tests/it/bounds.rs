//! The limits per store: bytes in flight to a follower, log size, and snapshots.

use kvproto_messages::eraftpb::MessageType;
use kvproto_messages::pdpb::StoreStats;
use raft_log_engine::RaftLog;
use raftstore::Config;
use test_case::test_case;

use crate::cluster::requests::split;
use crate::cluster::{Cluster, Packet};

/// A key of each region. Region 1 has the last.
const KEYS: [&str; 8] = ["a", "b", "c", "d", "e", "f", "g", "h"];

fn region_of(place: usize) -> u64 {
    (place as u64 + 1) % KEYS.len() as u64 + 1
}

/// Returns a cluster in which store 1 leads a region for each key.
fn cluster(config: Config) -> Cluster {
    let mut cluster = Cluster::new(3, 3, config, 1);
    cluster.elect(1);
    for (place, key) in KEYS[1..].iter().enumerate() {
        let id = region_of(place);
        cluster.administer(
            1,
            1,
            split(key, id, (1..=3).map(|it| id * 10 + it).collect()),
        );
        cluster.live(3);
    }
    cluster
}

fn write_everywhere(cluster: &mut Cluster, value: &str) {
    for (place, key) in KEYS.iter().enumerate() {
        cluster.put(1, region_of(place), key, value);
    }
    cluster.settle();
}

fn assert_store_3_has(cluster: &Cluster, value: &str) {
    for key in KEYS {
        assert!(cluster.value(3, key).as_deref() == Some(value), "{key}");
    }
}

/// Runs the cluster for `ticks`, and calls `check` after each packet.
fn watch(cluster: &mut Cluster, ticks: usize, mut check: impl FnMut(&mut Cluster)) {
    for _ in 0..ticks {
        cluster.tick(&[1, 2, 3], 1);
        while let Some(packet) = cluster.wire.pop_front() {
            cluster.deliver(packet);
            check(cluster);
        }
    }
}

fn entry_bytes_to_store_3(cluster: &Cluster) -> u64 {
    let packets = cluster.wire.iter().filter(|it| it.link() == (1, 3));
    let entries = packets.flat_map(|it| it.message().get_message().get_entries());
    entries.map(|entry| entry.data.len() as u64).sum()
}

#[test_case(true; "follower returns")]
#[test_case(false; "follower stops acknowledging")]
fn bytes_in_flight_to_a_store_are_bounded(restarts: bool) {
    let config = Config {
        message_max_bytes: 4 << 10,
        inflight_max_bytes: 32 << 10,
        ..Config::default()
    };
    let limit = 2 * config.inflight_max_bytes;
    let mut cluster = cluster(config);
    let value = "v".repeat(1_000);
    if restarts {
        cluster.crash(3, None);
    }
    let (mut held, mut most) = (Vec::new(), 0);
    for _ in 0..100 {
        for (place, key) in KEYS.iter().enumerate() {
            cluster.put(1, region_of(place), key, &value);
        }
        while let Some(packet) = cluster.wire.pop_front() {
            match packet.link() {
                (1, 3) if !restarts => held.push(packet),
                _ => cluster.deliver(packet),
            }
        }
    }
    cluster.wire.extend(held);
    if restarts {
        cluster.start(3);
    }
    watch(&mut cluster, 8, |it| {
        most = most.max(entry_bytes_to_store_3(it))
    });
    assert!(
        (limit / 8..=limit).contains(&most),
        "{most} bytes in flight"
    );
    assert_store_3_has(&cluster, &value);
    let log = |store_id| cluster.nodes[&store_id].log.indexes(1);
    assert_eq!(log(3), log(1), "the follower has caught up from the log");
}

/// Does what the log engine asks for while it stays above its purge threshold.
fn force_compactions(cluster: &mut Cluster, store_id: u64) {
    let regions: Vec<_> = (0..KEYS.len()).map(region_of).collect();
    for _ in 0..5 {
        cluster.store(store_id).force_compactions(&regions);
        cluster.run(store_id);
        cluster.settle();
        cluster.store(store_id).remove_compacted().unwrap();
    }
}

#[test]
fn forced_compaction_does_not_wait_for_a_store_that_is_down() {
    let mut cluster = cluster(Config::default());
    cluster.crash(3, None);
    for round in 0..40 {
        write_everywhere(&mut cluster, &round.to_string());
    }
    cluster.live(3);
    // The follower's log engine may reach its threshold before the leader's.
    for store_id in [2, 1] {
        assert!(cluster.store(store_id).log_entries() > 300);
        force_compactions(&mut cluster, store_id);
        let left = cluster.store(store_id).log_entries();
        assert!(left <= 3 * KEYS.len() as u64, "store {store_id}: {left}");
    }
    cluster.start(3);
    cluster.live(20);
    assert_store_3_has(&cluster, "39");
}

#[test]
fn idle_region_compacts_a_log_of_few_large_entries() {
    let mut cluster = cluster(Config::default());
    for _ in 0..20 {
        write_everywhere(&mut cluster, &"v".repeat(4_000));
    }
    for _ in 0..6 {
        cluster.live(10);
        cluster.propose_compactions(1);
        cluster.live(3);
        cluster.store(2).remove_compacted().unwrap();
    }
    let left = cluster.store(2).log_entries();
    assert!(left <= 3 * KEYS.len() as u64, "{left}");
}

/// Returns a cluster in which all regions must send a snapshot to store 3, which is stopped.
fn cluster_that_needs_snapshots() -> Cluster {
    let mut cluster = cluster(Config {
        snapshots_max: 2,
        ..Config::default()
    });
    cluster.crash(3, None);
    for value in ["1", "2", "3"] {
        write_everywhere(&mut cluster, value);
    }
    force_compactions(&mut cluster, 1);
    cluster
}

#[test_case(false; "before the upgrade")]
#[test_case(true; "with the precheck")]
fn snapshots_in_flight_are_bounded_and_reported(is_upgraded: bool) {
    let mut cluster = cluster_that_needs_snapshots();
    if is_upgraded {
        cluster.finish_upgrade();
    }
    cluster.start(3);
    let (mut most, mut most_reported) = (0, 0);
    watch(&mut cluster, 20, |cluster| {
        let is_snapshot = |it: &&Packet| matches!(it, Packet::Snapshot(..));
        most = most.max(cluster.wire.iter().filter(is_snapshot).count());
        let mut stats = StoreStats::default();
        cluster.store(1).meta().fill_store_stats(&mut stats);
        most_reported = most_reported.max(stats.get_sending_snap_count());
    });
    assert_eq!((most, most_reported), (2, 2));
    assert_store_3_has(&cluster, "3");
}

#[test]
fn no_snapshot_is_generated_for_a_store_that_fails_the_precheck() {
    let mut cluster = cluster_that_needs_snapshots();
    cluster.finish_upgrade();
    cluster.start(3);
    let meta = cluster.store(3).meta().clone();
    meta.set_disk_status(kv::DiskStatus::Full);
    cluster.live(20);
    assert_eq!(cluster.made, 0);
    meta.set_disk_status(kv::DiskStatus::Normal);
    cluster.live(20);
    assert_eq!(cluster.made, KEYS.len() as u64);
    assert_store_3_has(&cluster, "3");
}

#[test]
fn follower_with_a_full_disk_gets_no_entries_until_it_has_space() {
    let mut cluster = cluster(Config::default());
    write_everywhere(&mut cluster, "1");
    let meta = cluster.store(3).meta().clone();
    meta.set_disk_status(kv::DiskStatus::Full);
    cluster.live(3);
    let before = cluster.store(3).log_entries();
    for value in ["2", "3"] {
        write_everywhere(&mut cluster, value);
        cluster.live(3);
    }
    assert_eq!(cluster.store(3).log_entries(), before);
    assert_eq!(cluster.value(2, "a").as_deref(), Some("3"));
    meta.set_disk_status(kv::DiskStatus::Normal);
    cluster.live(6);
    assert_store_3_has(&cluster, "3");
}

#[test]
fn late_rejection_does_not_make_the_leader_resend_acknowledged_entries() {
    let mut cluster = cluster(Config::default());
    write_everywhere(&mut cluster, "1");
    let (_, matched) = cluster.peer(1, 1).log_span();
    cluster.put(1, 1, "h", "2");
    let append = cluster.wire.iter().find(|it| it.link() == (1, 3));
    let mut rejection = append.unwrap().message().clone();
    cluster.wire.clear();
    let (leader, follower) = (rejection.take_from_peer(), rejection.take_to_peer());
    rejection.set_from_peer(follower);
    rejection.set_to_peer(leader);
    let message = rejection.mut_message();
    message.set_msg_type(MessageType::MsgAppendResponse);
    message.clear_entries();
    (message.from, message.to, message.log_term) = (13, 11, 0);
    (message.reject, message.index, message.reject_hint) = (true, matched, matched - 3);
    cluster.store(1).wake(1).unwrap().unreachable(13);
    cluster.deliver(Packet::Message(rejection));
    watch(&mut cluster, 3, |cluster| {
        let packets = cluster.wire.iter().map(Packet::message);
        let sent = packets.filter(|it| it.get_region_id() == 1);
        for entry in sent.flat_map(|it| it.get_message().get_entries()) {
            assert!(entry.index > matched, "entry {} is sent again", entry.index);
        }
    });
    assert_eq!(cluster.value(3, "h").as_deref(), Some("2"));
}
