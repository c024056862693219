//! A lease ends before another leader can be elected, and returns after a failed leader transfer.

use std::time::Duration;

use kvproto_messages::eraftpb::MessageType;
use liveness::SUPPORT_DURATION_MAX;
use raftstore::Config;

use crate::cluster::liveness::{LivenessCluster, SOON};
use crate::cluster::{Cluster, Outcome, Packet, raft_message, short_log};

fn has_lease(cluster: &Cluster, store_id: u64) -> bool {
    let now = cluster.now();
    let lease = cluster.peer(store_id, 1).lease();
    lease.held_at(now, None)
}

/// Makes store 3 need a snapshot, and returns that snapshot before it is delivered.
fn snapshot_for_store_3(env: &mut LivenessCluster) -> Packet {
    env.blocked_raft_links.insert((1, 3));
    for _ in 0..10 {
        env.cluster.put(1, 1, "a", "1");
        env.steps(1);
    }
    let now = env.cluster.now();
    env.cluster.store(1).propose_compactions(now);
    env.steps(1);
    env.blocked_raft_links.clear();
    for _ in 0..10 {
        env.cluster.store(1).tick(now);
        env.cluster.run(1);
        while let Some(packet) = env.cluster.wire.pop_front() {
            if matches!(packet, Packet::Snapshot(..)) {
                return packet;
            }
            env.cluster.deliver(packet);
        }
    }
    panic!("no snapshot: {:#?}", env.cluster.last_lines());
}

#[test]
fn follower_stays_bound_after_a_snapshot() {
    // A leader of an earlier version sends no tag with a snapshot.
    for has_tag in [true, false] {
        let mut env = LivenessCluster::led_by_store_1(Cluster::new(3, 3, short_log(), 1));
        let mut snapshot = snapshot_for_store_3(&mut env);
        if let Packet::Snapshot(message, _) = &mut snapshot
            && !has_tag
        {
            message.clear_extra_ctx();
        }
        env.cluster.deliver(snapshot);

        // The lease now rests on store 3 alone, which gets no further Raft message from the leader.
        env.cluster.blocked_links.extend([(1, 2), (2, 1)]);
        env.blocked_raft_links.extend([(1, 3), (3, 1)]);
        env.ticks(&[2, 3], 60);
        assert!(has_lease(&env.cluster, 1));
        assert_eq!(env.cluster.leader(1), Some(1), "tag {has_tag}");
    }
}

#[test]
fn lease_ends_when_a_leader_steps_down_while_apply_is_stuck() {
    let config = Config {
        apply_apart_bytes: 1,
        apply_max_bytes: 1,
        ..Config::default()
    };
    let mut env = LivenessCluster::led_by_store_1(Cluster::with_async_apply(3, 3, config, 1));
    // The task of the first write never runs, and the second one fills the backlog.
    for key in ["a", "b"] {
        env.cluster.put(1, 1, key, "1");
        env.steps(1);
    }
    assert!(has_lease(&env.cluster, 1));
    // The leader sends no Raft heartbeats, so check quorum fails.
    env.ticks(&[1], 25);
    assert!(!env.cluster.peer(1, 1).is_leader());
    assert!(!has_lease(&env.cluster, 1));
}

#[test]
fn restarted_store_neither_votes_nor_campaigns_while_its_support_may_last() {
    let tick_interval = Duration::from_millis(10);
    let config = Config {
        tick_interval,
        ..Config::default()
    };
    let mut env = LivenessCluster::led_by_store_1(Cluster::new(3, 3, config, 1));
    env.cluster.crash(3, None);
    env.start(3);
    let cluster = &mut env.cluster;
    let started = cluster.now();

    let restarted = cluster.peer(3, 1);
    let mut pre_vote = raft_message(MessageType::MsgRequestPreVote, 12, 13, restarted.term() + 1);
    let message = pre_vote.mut_message();
    (message.index, message.log_term) = (restarted.log_span().1, restarted.term());

    let mut sent = Vec::new();
    while cluster.now() < started + SUPPORT_DURATION_MAX * 2 {
        cluster.tick(&[3], 1);
        cluster.deliver(Packet::Message(pre_vote.clone()));
        let elapsed = cluster.now() - started;
        let kind = |packet: Packet| packet.message().get_message().get_msg_type();
        sent.extend(cluster.wire.drain(..).map(|it| (kind(it), elapsed)));
    }
    for kind in [
        MessageType::MsgRequestPreVoteResponse,
        MessageType::MsgRequestPreVote,
    ] {
        let (_, first) = sent.iter().find(|it| it.0 == kind).unwrap();
        assert!(*first >= SUPPORT_DURATION_MAX, "{kind:?} after {first:?}");
    }
}

#[test]
fn lease_returns_after_a_lost_timeout_now() {
    let mut env = LivenessCluster::partitioned(&[]);
    env.cluster.transfer_leader(1, 12);
    let timeout_now = env.cluster.wire.pop_front().unwrap();
    let kind = timeout_now.message().get_message().get_msg_type();
    assert_eq!(kind, MessageType::MsgTimeoutNow);
    assert!(!has_lease(&env.cluster, 1));

    env.ticks(&[1, 2, 3], 5);
    assert!(has_lease(&env.cluster, 1));
    // The message is for an earlier term by now.
    env.cluster.deliver(timeout_now);
    env.steps(SOON);
    assert_eq!(env.cluster.leader(1), Some(1));
    let written = env.cluster.put(1, 1, "a", "1");
    env.steps(1);
    assert!(matches!(*written.lock(), Outcome::Done(_)));
}
