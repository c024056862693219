//! Conf changes and peer removals that overlap with an election or with each other.

use kvproto_messages::eraftpb::MessageType;
use kvproto_messages::metapb::PeerRole;
use raftstore::Config;

use crate::cluster::requests::add_learner;
use crate::cluster::{Cluster, peer, raft_message};

fn led_by_store_1() -> Cluster {
    let mut cluster = Cluster::new(3, 3, Config::default(), 1);
    cluster.store(1).wake(1).unwrap().campaign();
    cluster.live(3);
    cluster
}

#[test]
fn leader_steps_down_when_it_applies_its_own_demotion() {
    let mut cluster = led_by_store_1();
    // Only store 2 gets the entry, so only it can win the next election.
    cluster.blocked_links.extend([(1, 3), (2, 1)]);
    cluster.administer(1, 1, add_learner(12, 2));
    cluster.settle();
    cluster.crash(1, None);
    cluster.blocked_links.clear();
    for _ in 0..60 {
        if cluster.peer(2, 1).me().get_role() == PeerRole::Voter {
            cluster.live(1);
        }
    }
    let demoted = cluster.peer(2, 1);
    assert_eq!(demoted.me().get_role(), PeerRole::Learner);
    assert!(!demoted.is_leader());

    cluster.start(1);
    cluster.live(60);
    assert!(matches!(cluster.leader(1), Some(1 | 3)));
}

#[test]
fn tombstone_message_does_not_destroy_the_successor_of_its_peer() {
    let mut cluster = led_by_store_1();
    let mut heartbeat = raft_message(MessageType::MsgHeartbeat, 11, 33, 6);
    heartbeat.mut_region_epoch().set_conf_ver(3);

    let mut tombstone = heartbeat.clone();
    tombstone.clear_message();
    tombstone.set_to_peer(peer(13, 3));
    tombstone.set_is_tombstone(true);

    // Both arrive before the next round.
    let now = cluster.now();
    for message in [tombstone, heartbeat] {
        cluster.store(3).receive(message, now).unwrap();
    }
    cluster.run(3);
    let on_3 = cluster.store(3).peer(1).map(|peer| peer.me().get_id());
    assert_eq!(on_3, Some(33));
}
