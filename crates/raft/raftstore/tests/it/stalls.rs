//! Replicas that make no progress: when they are reported to PD, and when they are not.

use kvproto_messages::eraftpb::MessageType;
use raftstore::Config;

use crate::cluster::requests::remove_peer;
use crate::cluster::{Cluster, Packet};
use crate::ingest::cluster_with_missing_file;

/// Enough for the leader to find a stuck follower, and for its store to confirm that.
const REPORT_TICKS: u64 = 55;

/// Returns a cluster whose leader, on store 1, knows that `store_id` has only its reserve left.
fn with_store_at_its_reserve(store_id: u64) -> Cluster {
    let mut cluster = Cluster::upgraded(Cluster::new);
    let meta = cluster.store(store_id).meta().clone();
    meta.set_disk_status(kv::DiskStatus::AlmostFull);
    cluster.live(3);
    cluster
}

pub(crate) fn is_append_to_store_3(packet: &Packet) -> bool {
    let kind = packet.message().get_message().get_msg_type();
    kind == MessageType::MsgAppend && packet.link() == (1, 3)
}

/// Returns whether PD gets both reports on which it replaces the replica on store 3.
fn is_reported(cluster: &mut Cluster) -> bool {
    let heartbeat = cluster.peer(1, 1).region_heartbeat().unwrap();
    let is_down = heartbeat
        .get_down_peers()
        .iter()
        .any(|down| down.get_peer().get_id() == 13);

    let report = cluster.store(3).meta().stall_report();
    is_down && report.stuck_replicas.contains(&1)
}

#[test]
fn follower_that_gets_no_entries_is_reported_until_it_advances() {
    let mut cluster = Cluster::upgraded(Cluster::new);
    cluster.put(1, 1, "k", "1");

    cluster.live_dropping(REPORT_TICKS, is_append_to_store_3);
    assert!(is_reported(&mut cluster));

    cluster.live(5);
    assert!(!is_reported(&mut cluster));
    assert_eq!(cluster.value(3, "k").as_deref(), Some("1"));
}

#[test]
fn stuck_follower_keeps_its_vote() {
    let mut cluster = Cluster::upgraded(Cluster::new);
    cluster.put(1, 1, "k", "1");
    cluster.live_dropping(REPORT_TICKS, is_append_to_store_3);

    cluster.crash(1, None);
    cluster.live(60);

    assert_eq!(cluster.leader(1), Some(2));
}

#[test]
fn follower_at_its_reserve_gets_entries_while_the_other_is_stuck() {
    let mut cluster = with_store_at_its_reserve(2);

    cluster.put(1, 1, "k", "1");
    cluster.live_dropping(REPORT_TICKS, is_append_to_store_3);

    assert_eq!(cluster.value(1, "k").as_deref(), Some("1"));
}

#[test]
fn follower_at_its_reserve_gets_no_entries_even_if_its_own_responses_are_late() {
    let mut cluster = with_store_at_its_reserve(3);

    let ticks = Config::default().election_ticks as u64 + 2;
    cluster.live_dropping(ticks, |packet| packet.link() == (3, 1));
    cluster.put(1, 1, "k", "1");

    assert!(!cluster.wire.iter().any(is_append_to_store_3));
    cluster.settle();
    assert_eq!(cluster.value(1, "k").as_deref(), Some("1"));
}

#[test]
fn follower_at_its_reserve_takes_none_of_the_large_appends_in_flight() {
    let mut cluster = Cluster::upgraded(Cluster::new);
    let value = "v".repeat(100 << 10);
    for key in ["a", "b", "c"] {
        cluster.put(1, 1, key, &value);
    }

    let meta = cluster.store(3).meta().clone();
    meta.set_free_space(meta.begin_space_measurement(), 8 << 20, 10 << 20);
    meta.set_disk_status(kv::DiskStatus::AlmostFull);
    cluster.live(5);

    assert!(cluster.value(2, "c").is_some());
    assert!(cluster.value(3, "a").is_none());

    // Now the quorum needs it.
    cluster.crash(2, None);
    cluster.live(REPORT_TICKS);
    assert!(cluster.value(3, "c").is_some());
}

#[test]
fn follower_that_lacks_the_entry_of_its_removal_is_destroyed_at_once() {
    let mut cluster = with_store_at_its_reserve(3);

    cluster.administer(1, 1, remove_peer(13, 3));
    cluster.live(2);

    assert!(cluster.store(3).peer(1).is_none());
}

#[test]
fn follower_that_does_not_apply_is_reported_and_can_be_removed() {
    let mut cluster = cluster_with_missing_file();

    cluster.live_dropping(REPORT_TICKS, Packet::is_snapshot);
    assert!(is_reported(&mut cluster));

    cluster.administer(1, 1, remove_peer(13, 3));
    cluster.live_dropping(5, Packet::is_snapshot);
    assert!(cluster.store(3).peer(1).is_none());
}

#[test]
fn follower_with_an_apply_backlog_does_not_get_the_leadership() {
    let mut cluster = cluster_with_missing_file();
    let leader = cluster.store(1).wake(1).unwrap();

    let rejection = leader.transfer_leader(13).unwrap_err();

    assert!(rejection.message.contains("backlog"), "{rejection:?}");
    leader.transfer_leader(12).unwrap();
}

#[test]
fn time_for_which_a_store_was_down_does_not_count() {
    let mut cluster = Cluster::upgraded(Cluster::new);
    cluster.crash(3, None);
    cluster.put(1, 1, "k", "1");
    cluster.live(2 * REPORT_TICKS);

    cluster.start(3);
    for _ in 0..REPORT_TICKS / 2 {
        cluster.live_dropping(1, is_append_to_store_3);
        assert!(!is_reported(&mut cluster));
    }
}

#[test]
fn time_of_a_slow_snapshot_transfer_does_not_count() {
    let mut cluster = cluster_with_missing_file();

    // The snapshot neither arrives nor fails.
    for _ in 0..2 * REPORT_TICKS {
        cluster.tick(&[1, 2, 3], 1);
        while let Some(packet) = cluster.wire.pop_front() {
            if !packet.is_snapshot() {
                cluster.deliver(packet);
            }
        }
    }

    assert!(!is_reported(&mut cluster));
}

#[test]
fn removed_peer_whose_former_members_are_gone_learns_of_its_removal_from_pd() {
    let mut cluster = Cluster::upgraded(Cluster::new);
    let before_removal = cluster.peer(1, 1).region().clone();
    cluster.crash(3, None);
    cluster.administer(1, 1, remove_peer(13, 3));
    cluster.live(3);
    let after_removal = cluster.peer(1, 1).region().clone();

    cluster.crash(1, None);
    cluster.crash(2, None);
    cluster.start(3);
    cluster.live(cluster.config.missing_leader_ticks as u64);

    let check = cluster.store(3).meta().take_stale_peer_checks().remove(0);
    assert_eq!(check.response(&before_removal), None);

    cluster.deliver(Packet::Message(check.response(&after_removal).unwrap()));
    assert!(cluster.store(3).peer(1).is_none());
}
