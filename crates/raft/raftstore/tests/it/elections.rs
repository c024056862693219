//! Elections of which a store sees only some messages.

use kvproto_messages::eraftpb::{Entry, MessageType};
use kvproto_messages::raft_serverpb::RaftMessage;
use raftstore::Config;

use crate::cluster::requests::{Found, put};
use crate::cluster::{Cluster, Outcome};

/// Writes are blocked until the transfer is aborted.
#[test]
fn leader_transfer_without_a_response_is_aborted() {
    let mut cluster = Cluster::new(3, 3, Config::default(), 1);
    cluster.store(1).wake(1).unwrap().campaign();
    cluster.run(1);
    cluster.live(3);
    cluster.blocked_links.insert((1, 2));
    let leader = cluster.store(1).wake(1).unwrap();
    leader.transfer_leader(12).unwrap();
    cluster.run(1);
    cluster.settle();
    let rejected = cluster.put(1, 1, "a", "1");
    assert!(matches!(*rejected.lock(), Outcome::Rejected(_)));
    cluster.live(3);
    let written = cluster.put(1, 1, "a", "1");
    cluster.settle();
    assert!(matches!(*written.lock(), Outcome::Done(_)));
}

/// Otherwise writes based on the last reported term would be rejected forever.
#[test]
fn leader_that_wins_a_new_term_within_a_round_reports_it() {
    let mut cluster = Cluster::new(3, 3, Config::default(), 1);
    cluster.store(1).wake(1).unwrap().campaign();
    cluster.run(1);
    cluster.live(3);
    let leader = cluster.store(1).peer(1).unwrap();
    let (region, me, term) = (leader.region().clone(), leader.me().clone(), leader.term());
    let peers = region.get_peers().iter();
    let other = peers.clone().find(|peer| peer.get_store_id() == 2).unwrap();
    cluster.transcript.lock().clear();
    let now = cluster.now();
    for (kind, term) in [
        (MessageType::MsgAppendResponse, term + 1),
        (MessageType::MsgTimeoutNow, term + 1),
        (MessageType::MsgRequestVoteResponse, term + 2),
    ] {
        let mut message = RaftMessage::default();
        message.set_region_id(1);
        message.set_region_epoch(region.get_region_epoch().clone());
        message.set_from_peer(other.clone());
        message.set_to_peer(me.clone());
        let inner = message.mut_message();
        inner.set_msg_type(kind);
        (inner.from, inner.to, inner.term) = (other.get_id(), me.get_id(), term);
        cluster.store(1).receive(message, now).unwrap();
    }
    let waiting: Found = cluster.get(1, 1, "k");
    // Nothing is sent early while the new term is not persisted.
    *cluster.crash_at_early_send.lock() = Some((1, 0));
    cluster.run(1);
    assert_eq!(cluster.crash_at_early_send.lock().take(), Some((1, 0)));
    let leader = cluster.store(1).peer(1).unwrap();
    assert!(leader.is_leader());
    assert_eq!(leader.term(), term + 2);
    let transcript = cluster.transcript.lock().join("\n");
    let expected = format!("leads region 1 in term {}", term + 2);
    assert!(transcript.contains(&expected), "{transcript}");
    cluster.live(5);
    assert!(waiting.lock().is_some(), "the read got no response");
}

/// Otherwise raft-rs would forward the write, and the new leader's entry would be mistaken for it.
#[test]
fn write_is_rejected_if_the_leader_changes_within_its_round() {
    let mut cluster = Cluster::new(3, 3, Config::default(), 1);
    cluster.store(1).wake(1).unwrap().campaign();
    cluster.run(1);
    cluster.live(3);
    let leader = cluster.store(1).peer(1).unwrap();
    let (region, me, term) = (leader.region().clone(), leader.me().clone(), leader.term());
    let (last, last_term) = (leader.log_span().1, leader.applied().1);
    let mut peers = region.get_peers().iter();
    let other = peers.find(|peer| peer.get_store_id() == 2).unwrap();
    let context = cluster.request_context(1, 1);
    let outcome = cluster.write(1, 1, context, vec![put("k", "1")]);
    let now = cluster.now();
    let mut message = RaftMessage::default();
    message.set_region_id(1);
    message.set_region_epoch(region.get_region_epoch().clone());
    message.set_from_peer(other.clone());
    message.set_to_peer(me.clone());
    let inner = message.mut_message();
    inner.set_msg_type(MessageType::MsgAppend);
    (inner.from, inner.to, inner.term) = (other.get_id(), me.get_id(), term + 1);
    (inner.index, inner.log_term, inner.commit) = (last, last_term, last + 1);
    let mut entry = Entry::default();
    (entry.index, entry.term) = (last + 1, term + 1);
    inner.entries.push(entry);
    cluster.store(1).receive(message, now).unwrap();
    cluster.run(1);
    assert_eq!(cluster.store(1).peer(1).unwrap().applied().0, last + 1);
    assert!(matches!(*outcome.lock(), Outcome::Rejected(_)));
}

/// Each would otherwise grant the other's pre-vote, and then vote for itself.
#[test]
fn two_simultaneous_pre_candidates_do_not_split_the_vote() {
    let mut cluster = Cluster::new(3, 3, Config::default(), 1);
    cluster.crash(1, None);
    let term = cluster.store(2).peer(1).unwrap().term();
    for store_id in [2, 3] {
        cluster.store(store_id).wake(1).unwrap().campaign();
        cluster.run(store_id);
    }
    cluster.settle();
    assert_eq!(cluster.leader(1), Some(3));
    assert_eq!(cluster.store(3).peer(1).unwrap().term(), term + 1);
}
