//! Crashes at chosen points, and the recovery after a restart.

use engine_traits::{Cf, KvEngine, Peekable, WriteBatch as _, WriteOptions};
use kvproto_messages::eraftpb::MessageType;
use kvproto_messages::raft_serverpb::{RaftLocalState, RaftMessage};
use raft_log_engine::{Durability, LogBatch, LogChange, RaftLog as _};
use raftstore::{Config, Output};

use crate::cluster::requests::{add_learner, put, remove_peer, split};
use crate::cluster::{Cluster, Outcome, Packet, raft_message, short_log};

fn written(outcome: &parking_lot::Mutex<Outcome>) -> bool {
    matches!(&*outcome.lock(), Outcome::Done(_))
}

/// Returns a cluster whose next packet is a snapshot for a store that was down, with the ids of the
/// leader's store and that store.
fn store_before_snapshot() -> (Cluster, u64, u64) {
    let mut cluster = Cluster::new(3, 3, short_log(), 1);
    cluster.live(25);
    let leader = cluster.leader(1).unwrap();
    let lagging = leader % 3 + 1;
    cluster.crash(lagging, None);
    for value in ["1", "2", "3", "4", "5"] {
        let outcome = cluster.put(leader, 1, "k", value);
        cluster.live(5);
        assert!(written(&outcome));
    }
    cluster.propose_compactions(leader);
    cluster.settle();
    cluster.start(lagging);

    let mut packets = 0;
    while !matches!(cluster.wire.front(), Some(Packet::Snapshot(..))) {
        match cluster.wire.pop_front() {
            Some(packet) => cluster.deliver(packet),
            None => cluster.tick(&[1, 2, 3], 1),
        }
        packets += 1;
        assert!(
            packets < 1000,
            "no snapshot is sent: {:#?}",
            cluster.last_lines()
        );
    }
    (cluster, leader, lagging)
}

/// Delivers the snapshot of `store_before_snapshot`. The output has its restore, which has not run.
fn begin_restore(cluster: &mut Cluster, lagging: u64) -> Output {
    let Some(Packet::Snapshot(message, files)) = cluster.wire.pop_front() else {
        unreachable!("it is the next packet");
    };

    let now = cluster.now();
    let store = cluster.store(lagging);
    assert!(store.receive_snapshot(message, files, now).unwrap());
    store.run(now).unwrap()
}

/// Like `store_before_snapshot`, but the snapshot was received, the log write of its restore
/// failed, and the store crashed.
fn interrupted_snapshot() -> (Cluster, u64, u64) {
    let (mut cluster, leader, lagging) = store_before_snapshot();
    cluster.nodes[&lagging].log.fail_writes(true);
    let output = begin_restore(&mut cluster, lagging);
    let node = &cluster.nodes[&lagging];
    let restored = output.restores[0].run(&node.engine, &node.log);
    assert!(restored.is_err(), "the log was not written");
    cluster.crash(lagging, None);
    (cluster, leader, lagging)
}

fn assert_replicates(cluster: &mut Cluster, leader: u64, lagging: u64) {
    let outcome = cluster.put(leader, 1, "k", "6");
    cluster.live(5);
    assert!(written(&outcome));
    assert_eq!(cluster.value(lagging, "k").as_deref(), Some("6"));
}

#[test]
fn snapshot_restore_completes_after_a_crash_between_engine_and_log() {
    let (mut cluster, leader, lagging) = interrupted_snapshot();
    cluster.start(lagging);
    // The connection broke.
    let sender = cluster.store(leader).wake(1).unwrap();
    sender.snapshot_sent(10 + lagging, false);

    let restored = cluster.peer(lagging, 1).applied();
    assert!(restored.0 > 10, "{restored:?}");
    assert_eq!(cluster.value(lagging, "k").as_deref(), Some("5"));
    assert_replicates(&mut cluster, leader, lagging);
}

#[test]
fn peer_campaigns_between_a_snapshot_restore_and_its_next_round() {
    let (mut cluster, leader, lagging) = store_before_snapshot();
    let output = begin_restore(&mut cluster, lagging);

    let node = &cluster.nodes[&lagging];
    let restored = output.restores[0].run(&node.engine, &node.log).unwrap();
    cluster.store(lagging).restored(restored).unwrap();

    // This outlasts the vote guard of the restart, and the longest election timeout.
    for _ in 0..4 * Config::default().election_ticks {
        cluster.tick(&[], 1);
        let now = cluster.now();
        cluster.store(lagging).tick(now);
    }
    cluster.run(lagging);
    let is_pre_vote = |packet: &Packet| {
        packet.message().get_message().get_msg_type() == MessageType::MsgRequestPreVote
    };
    assert!(cluster.wire.iter().any(is_pre_vote));

    let sender = cluster.store(leader).wake(1).unwrap();
    sender.snapshot_sent(10 + lagging, true);
    cluster.live(5);
    assert_replicates(&mut cluster, leader, lagging);
}

/// Otherwise raft-rs would treat them as part of the suspended round, and panic.
#[test]
fn messages_and_ticks_during_a_snapshot_restore_are_dropped() {
    let (mut cluster, leader, lagging) = store_before_snapshot();
    let mut heartbeat = cluster.wire.front().unwrap().message().clone();
    let term = heartbeat.get_message().term;
    let inner = heartbeat.mut_message();
    *inner = Default::default();
    inner.set_msg_type(MessageType::MsgHeartbeat);
    (inner.from, inner.to, inner.term) = (10 + leader, 10 + lagging, term);
    let output = begin_restore(&mut cluster, lagging);
    let now = cluster.now();
    let node = &cluster.nodes[&lagging];
    let restored = output.restores[0].run(&node.engine, &node.log).unwrap();
    let store = cluster.store(lagging);
    store.receive(heartbeat.clone(), now).unwrap();
    store.tick(now);
    store.restored(restored).unwrap();
    store.receive(heartbeat, now).unwrap();
    store.tick(now);
    cluster.run(lagging);
    cluster
        .store(leader)
        .wake(1)
        .unwrap()
        .snapshot_sent(10 + lagging, true);
    cluster.live(5);
    assert_replicates(&mut cluster, leader, lagging);
}

#[test]
fn region_with_missing_snapshot_files_is_corrupt() {
    let (mut cluster, leader, lagging) = interrupted_snapshot();
    std::fs::remove_dir_all(cluster.snapshots(lagging)).unwrap();
    cluster.start(lagging);
    assert!(cluster.store(lagging).peer(1).is_none());
    let transcript = cluster.transcript.lock().join("\n");
    assert!(
        transcript.contains("region 1 is corrupt: snapshot metadata"),
        "{transcript}"
    );
    let outcome = cluster.put(leader, 1, "k", "6");
    cluster.live(5);
    assert!(written(&outcome), "the other peers continue");
}

#[test]
fn files_of_a_failed_restore_are_removed_with_the_replica() {
    let mut cluster = Cluster::led_by_store_1();

    let restore_dir = cluster.snapshots(3).join("1");
    std::fs::create_dir_all(&restore_dir).unwrap();
    std::fs::write(restore_dir.join("message"), "of a failed restore").unwrap();

    cluster.administer(1, 1, remove_peer(13, 3));
    cluster.live(60);

    assert!(cluster.store(3).peer(1).is_none());
    assert!(!restore_dir.exists());
}

fn vote(from: u64) -> RaftMessage {
    let mut message = raft_message(MessageType::MsgRequestVote, from, 94, 7);
    message.set_region_id(9);
    message.mut_region_epoch().set_conf_ver(4);
    let vote = message.mut_message();
    (vote.log_term, vote.index) = (6, 8);
    message
}

#[test]
fn vote_of_an_uninitialized_peer_survives_a_crash() {
    let mut cluster = Cluster::new(4, 1, Config::default(), 1);
    for (from, granted) in [(91, true), (92, false), (91, true)] {
        cluster.deliver(Packet::Message(vote(from)));
        let response = cluster
            .wire
            .pop_back()
            .expect("a vote request always gets a response");
        let Packet::Message(response) = response else {
            panic!("a snapshot instead of a vote");
        };
        let response = response.get_message();
        assert_eq!(response.get_msg_type(), MessageType::MsgRequestVoteResponse);
        assert_eq!(response.reject, !granted, "peer {from}");
        cluster.crash(4, None);
        cluster.start(4);
        // Wait until any lease that the store may have acknowledged before the crash has expired.
        cluster.tick(&[4], 10);
    }
}

#[test]
fn split_region_keeps_its_writes_after_a_crash() {
    let mut cluster = Cluster::new(1, 1, Config::default(), 1);
    cluster.live(1);
    assert!(written(&cluster.administer(1, 1, split("m", 2, vec![21]))));
    assert!(written(&cluster.put(1, 2, "a", "1")));
    cluster.crash(1, None);
    cluster.start(1);
    cluster.live(1);
    let found = cluster.get(1, 2, "a").lock().take().unwrap();
    assert_eq!(found.unwrap().as_deref(), Some(&b"1"[..]));
    assert!(written(&cluster.put(1, 1, "z", "1")));
}

#[test]
fn interrupted_peer_removal_completes_after_a_restart() {
    let mut cluster = Cluster::new(2, 2, Config::default(), 1);
    cluster.live(25);
    let leader = cluster.leader(1).unwrap();
    let other = 3 - leader;
    let outcome = cluster.put(leader, 1, "k", "1");
    cluster.live(5);
    assert!(written(&outcome));
    cluster.administer(leader, 1, remove_peer(10 + other, other));
    cluster.live(30);
    assert!(cluster.store(other).peer(1).is_none());

    // Simulate a crash before the log was deleted.
    let node = &cluster.nodes[&other];
    assert_eq!(node.log.regions(), Vec::<u64>::new());
    let mut state = RaftLocalState::default();
    state.set_last_index(8);
    let mut log = LogBatch::default();
    log.push(1, LogChange::State(state));
    node.log.write(log, Durability::Synced).unwrap();
    let mut batch = node.engine.write_batch();
    batch.put(Cf::Default, b"zk", b"1");
    node.engine.write(batch, &WriteOptions::SYNCED).unwrap();
    cluster.crash(other, None);
    cluster.start(other);
    let node = &cluster.nodes[&other];
    assert_eq!(node.log.regions(), Vec::<u64>::new());
    assert_eq!(node.engine.get(Cf::Default, b"zk").unwrap(), None);
}

#[test]
fn corrupt_region_is_reported_and_other_regions_serve() {
    let mut cluster = Cluster::new(1, 1, Config::default(), 1);
    cluster.live(1);
    assert!(written(&cluster.administer(1, 1, split("m", 2, vec![21]))));
    assert!(written(&cluster.put(1, 2, "a", "1")));
    let node = &cluster.nodes[&1];
    let mut batch = node.engine.write_batch();
    batch.put(Cf::Raft, &keys::apply_state_key(2), b"\xff");
    node.engine.write(batch, &WriteOptions::SYNCED).unwrap();
    cluster.crash(1, None);
    cluster.transcript.lock().clear();
    cluster.start(1);
    let transcript = cluster.transcript.lock().join("\n");
    assert!(transcript.contains("region 2 is corrupt"), "{transcript}");
    cluster.live(1);
    assert!(written(&cluster.put(1, 1, "z", "1")));
    assert!(matches!(
        &*cluster.put(1, 2, "a", "1").lock(),
        Outcome::Rejected(_)
    ));
    assert!(
        cluster.nodes[&1].log.regions().contains(&2),
        "nothing is deleted"
    );
}

#[test]
fn failed_log_write_returns_an_error() {
    let mut cluster = Cluster::new(1, 1, Config::default(), 1);
    cluster.live(1);
    cluster.nodes[&1].log.fail_writes(true);
    let outcome = cluster.submit(1, 1, put("a", "1"));
    let now = cluster.now();
    let result = cluster.store(1).run(now);
    assert!(result.is_err(), "{:?}", result.map(|output| output.events));
    cluster.crash(1, None);
    assert_eq!(*outcome.lock(), Outcome::Unknown);
}

/// A new store acknowledges a region's leader before it learns that the region was split from one
/// that it has. The peer that the split creates replaces the uninitialized one, and inherits its
/// vote guard.
#[test]
fn vote_guard_survives_the_replacement_of_its_peer() {
    let mut cluster = Cluster::new(4, 3, Config::default(), 1);
    cluster.elect(1);
    cluster.administer(1, 1, add_learner(14, 4));
    let next = |cluster: &mut Cluster| loop {
        match cluster.wire.pop_front() {
            Some(packet) => return packet,
            None => cluster.tick(&[1, 2, 3, 4], 1),
        }
    };
    let late = loop {
        match next(&mut cluster) {
            snapshot @ Packet::Snapshot(..) => break snapshot,
            packet => cluster.deliver(packet),
        }
    };
    cluster.administer(1, 1, split("m", 2, vec![21, 22, 23, 24]));
    let leader = |cluster: &mut Cluster| {
        let waits = cluster.store(4).peer(2)?;
        Some((waits.is_initialized(), waits.status().leader_id))
    };
    let until = |cluster: &mut Cluster, wanted: (bool, u64)| {
        for _ in 0..1_000 {
            match next(cluster) {
                snapshot @ Packet::Snapshot(..) => cluster.lose(&snapshot),
                packet => cluster.deliver(packet),
            }
            match leader(cluster) {
                Some(found) if found == wanted => return,
                Some((true, other)) => panic!("store 4 follows {other}, and may vote for any peer"),
                _ => {}
            }
        }
        panic!("{:#?}", cluster.last_lines());
    };
    until(&mut cluster, (false, 21));
    cluster.deliver(late);
    until(&mut cluster, (true, 21));
}

/// A pre-vote response carries a higher term to a follower while its leader still serves lease
/// reads.
#[test]
fn vote_guard_survives_a_higher_term() {
    let mut cluster = Cluster::led_by_store_1();
    cluster.put(1, 1, "k", "1");
    cluster.live(3);
    let now = cluster.now();
    let leader = cluster.peer(1, 1);
    assert!(leader.lease().held_at(now, None));
    let term = leader.term();
    let from_candidate = |kind, reject| {
        let mut message = raft_message(kind, 12, 13, term + 1);
        let raft = message.mut_message();
        (raft.index, raft.log_term, raft.reject) = (1 << 20, term, reject);
        Packet::Message(message)
    };
    cluster.deliver(from_candidate(MessageType::MsgRequestPreVoteResponse, true));
    assert_eq!(cluster.peer(3, 1).term(), term + 1);
    for kind in [MessageType::MsgRequestPreVote, MessageType::MsgRequestVote] {
        cluster.deliver(from_candidate(kind, false));
        let response = cluster.wire.iter().find(|it| it.link() == (3, 2));
        assert!(response.is_none(), "{:?}", response.unwrap().message());
    }
}

/// In a rolling restart, the next store transfers its leaders and stops just after the previous one
/// has returned.
#[test]
fn restarted_store_votes_for_a_transferee() {
    let mut cluster = Cluster::led_by_store_1();
    cluster.crash(3, None);
    cluster.start(3);
    cluster.live(3);
    cluster.transfer_leader(1, 12);
    let timeout_now = cluster.wire.pop_front().unwrap();
    cluster.crash(1, None);
    cluster.deliver(timeout_now);
    cluster.live(1);
    assert_eq!(cluster.leader(1), Some(2));
}
