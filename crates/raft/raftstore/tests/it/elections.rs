//! Elections of which a store sees only some messages.

use kvproto_messages::eraftpb::{Entry, MessageType};
use raftstore::Config;

use crate::cluster::requests::{Found, put};
use crate::cluster::{Cluster, Outcome, raft_message};

/// Writes are blocked until the transfer is aborted.
#[test]
fn leader_transfer_without_a_response_is_aborted() {
    let mut cluster = Cluster::led_by_store_1();
    cluster.blocked_links.insert((1, 2));
    cluster.transfer_leader(1, 12);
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
    let mut cluster = Cluster::led_by_store_1();
    let term = cluster.peer(1, 1).term();
    cluster.transcript.lock().clear();
    let now = cluster.now();
    for (kind, term) in [
        (MessageType::MsgAppendResponse, term + 1),
        (MessageType::MsgTimeoutNow, term + 1),
        (MessageType::MsgRequestVoteResponse, term + 2),
    ] {
        let message = raft_message(kind, 12, 11, term);
        cluster.store(1).receive(message, now).unwrap();
    }
    let waiting: Found = cluster.get(1, 1, "k");
    // Nothing is sent early while the new term is not persisted.
    *cluster.crash_at_early_send.lock() = Some((1, 0));
    cluster.run(1);
    assert_eq!(cluster.crash_at_early_send.lock().take(), Some((1, 0)));
    let leader = cluster.peer(1, 1);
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
    let mut cluster = Cluster::led_by_store_1();
    let leader = cluster.peer(1, 1);
    let term = leader.term();
    let (last, last_term) = (leader.log_span().1, leader.applied().1);
    let outcome = cluster.submit(1, 1, put("k", "1"));

    let mut message = raft_message(MessageType::MsgAppend, 12, 11, term + 1);
    let inner = message.mut_message();
    (inner.index, inner.log_term, inner.commit) = (last, last_term, last + 1);
    let mut entry = Entry::default();
    (entry.index, entry.term) = (last + 1, term + 1);
    inner.entries.push(entry);
    cluster.receive(1, message);
    assert_eq!(cluster.peer(1, 1).applied().0, last + 1);
    assert!(matches!(*outcome.lock(), Outcome::Rejected(_)));
}

/// Each would otherwise grant the other's pre-vote, and then vote for itself.
#[test]
fn two_simultaneous_pre_candidates_do_not_split_the_vote() {
    let mut cluster = Cluster::new(3, 3, Config::default(), 1);
    cluster.crash(1, None);
    let term = cluster.peer(2, 1).term();
    for store_id in [2, 3] {
        cluster.campaign(store_id);
    }
    cluster.settle();
    assert_eq!(cluster.leader(1), Some(3));
    assert_eq!(cluster.peer(3, 1).term(), term + 1);
}
