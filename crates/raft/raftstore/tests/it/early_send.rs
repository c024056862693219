//! Early send: the messages that followers receive before the leader has persisted its round.

use kvproto_messages::raft_cmdpb::{AdminCmdType, AdminRequest};
use kvproto_messages::raft_serverpb::RaftMessage;
use raftstore::Config;

use crate::cluster::requests::split;
use crate::cluster::{Cluster, Outcome};

#[test]
fn write_survives_a_leader_crash_before_its_own_append() {
    let mut cluster = Cluster::led_by_store_1();
    *cluster.crash_at_early_send.lock() = Some((1, 0));
    let outcome = cluster.put(1, 1, "k", "1");
    assert!(!cluster.is_running(1), "nothing was sent early");
    assert_eq!(*outcome.lock(), Outcome::Unknown);
    let stores = [2, 3];
    for _ in 0..40 {
        cluster.settle();
        cluster.tick(&stores, 1);
    }
    let leader = cluster.leader(1).unwrap();
    let found = cluster.get(leader, 1, "k");
    cluster.settle();
    let found = found.lock().take().unwrap();
    assert_eq!(found, Ok(Some(b"1".to_vec())));
}

/// Otherwise another store could serve a range that readers on this store still consider theirs.
#[test]
fn split_commit_is_not_sent_before_the_leader_applies_it() {
    let mut cluster = Cluster::led_by_store_1();
    cluster.administer(1, 1, split("m", 2, vec![21, 22, 23]));
    let (_, at) = cluster.peer(1, 1).log_span();
    let from_2 = response_to_first(&mut cluster);
    // Store 3 lacks the entry and rejects the append.
    cluster.store(1).wake(1).unwrap().unreachable(13);
    cluster.wire.clear();
    cluster.tick(&[1], Config::default().heartbeat_ticks as u64);
    cluster.wire.retain(|packet| packet.link() == (1, 3));
    let from_3 = response_to_first(&mut cluster);
    let now = cluster.now();
    for response in [from_2, from_3] {
        cluster.store(1).receive(response, now).unwrap();
    }
    // The round that applies the split also appends this command.
    *cluster.crash_at_early_send.lock() = Some((1, 0));
    let mut compaction = AdminRequest::default();
    compaction.set_cmd_type(AdminCmdType::CompactLog);
    cluster.administer(1, 1, compaction);
    assert!(!cluster.is_running(1), "nothing was sent early");
    let sent = cluster.wire.iter().map(|packet| packet.message());
    let committed = sent.map(|message| message.get_message().commit);
    assert_eq!(committed.max(), Some(at - 1));
}

fn response_to_first(cluster: &mut Cluster) -> RaftMessage {
    let first = cluster.wire.pop_front().unwrap();
    cluster.wire.clear();
    cluster.deliver(first);
    cluster.wire.pop_front().unwrap().message().clone()
}
