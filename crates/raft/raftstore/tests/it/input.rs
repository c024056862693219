//! Invalid messages and snapshots: they are dropped, and the region keeps working.

use data_files::DataFiles;
use kvproto_messages::eraftpb::{Entry, MessageType};
use kvproto_messages::raft_serverpb::{RaftMessage, RaftSnapshotData};
use protobuf::Message as _;
use raftstore::{Config, SnapshotFiles};

use crate::cluster::requests::{add_learner, put};
use crate::cluster::{Cluster, Outcome, Packet};

/// Returns a cluster in which store 1 leads and all peers have three entries.
fn cluster() -> Cluster {
    let mut cluster = Cluster::led_by_store_1();
    for value in ["1", "2"] {
        cluster.put(1, 1, "k", value);
        cluster.live(3);
    }
    cluster
}

/// Returns the leader's next message of that type to store 2.
fn next(cluster: &mut Cluster, kind: MessageType) -> RaftMessage {
    cluster.submit(1, 1, put("k", "3"));
    cluster.tick(&[1], 2);
    let message = cluster.wire.iter().find_map(|packet| match packet {
        Packet::Message(message)
            if message.get_to_peer().get_store_id() == 2
                && message.get_message().get_msg_type() == kind =>
        {
            Some(message.clone())
        }
        _ => None,
    });
    message.unwrap_or_else(|| panic!("the leader has sent no {kind:?}"))
}

fn assert_makes_progress(cluster: &mut Cluster) {
    cluster.settle();
    let leader = cluster.leader(1).unwrap();
    let outcome = cluster.put(leader, 1, "k", "4");
    cluster.live(5);
    assert!(
        matches!(&*outcome.lock(), Outcome::Done(_)),
        "{:?}",
        outcome.lock()
    );
    let applied = |store_id| cluster.peer(store_id, 1).applied();
    assert_eq!([applied(2), applied(3)], [applied(1), applied(1)]);
}

#[test]
fn invalid_appends_are_dropped() {
    type Spoil = fn(&mut RaftMessage);
    let appends: [(&str, Spoil); 7] = [
        ("a term that is too large", |it| {
            it.mut_message().term = u64::MAX;
        }),
        ("entries with a gap", |it| {
            it.mut_message().entries[0].index += 1;
        }),
        ("an index that overflows", |it| {
            it.mut_message().index = u64::MAX;
        }),
        ("a conflict with a committed entry", |it| {
            let message = it.mut_message();
            (message.index, message.log_term) = (5, 5);
            let mut entry = Entry::default();
            (entry.index, entry.term) = (6, message.term - 1);
            message.entries = vec![entry].into();
        }),
        ("a proposal", |it| {
            it.mut_message().set_msg_type(MessageType::MsgPropose);
        }),
        ("a leader transfer request", |it| {
            it.mut_message()
                .set_msg_type(MessageType::MsgTransferLeader);
        }),
        ("a snapshot without data", |it| {
            let message = it.mut_message();
            message.set_msg_type(MessageType::MsgSnapshot);
            message.mut_snapshot().mut_metadata().index = 100;
            message.mut_snapshot().mut_metadata().term = 7;
        }),
    ];
    for (name, spoil) in appends {
        let mut cluster = cluster();
        let before = cluster.peer(2, 1).term();
        let mut message = next(&mut cluster, MessageType::MsgAppend);
        spoil(&mut message);
        cluster.receive(2, message);
        assert_eq!(cluster.peer(2, 1).term(), before, "{name}");
        assert_makes_progress(&mut cluster);
    }
}

/// From the leader, such a heartbeat proves that the follower has lost entries: see `healing`.
#[test]
fn heartbeat_of_a_non_member_with_a_commit_index_beyond_the_log_is_dropped() {
    let mut cluster = cluster();
    let mut message = next(&mut cluster, MessageType::MsgHeartbeat);
    message.mut_message().commit = 1_000;
    message.mut_message().from = 99;
    message.set_from_peer(crate::cluster::peer(99, 1));
    cluster.receive(2, message);
    assert!(!cluster.peer(2, 1).is_quarantined());
    assert_makes_progress(&mut cluster);
}

#[test]
fn misaddressed_messages_are_dropped() {
    type Address = fn(&mut RaftMessage);
    let addresses: [(&str, Address); 4] = [
        ("another store", |it| it.mut_to_peer().set_store_id(9)),
        ("a stale peer id", |it| it.mut_to_peer().set_id(2)),
        ("no region", |it| it.set_region_id(0)),
        ("a region that this message cannot create", |it| {
            it.set_region_id(77)
        }),
    ];
    for (name, address) in addresses {
        let mut cluster = cluster();
        let mut message = next(&mut cluster, MessageType::MsgAppend);
        address(&mut message);
        let before = cluster.peer(2, 1).log_span();
        cluster.receive(2, message);
        assert_eq!(cluster.peer(2, 1).log_span(), before, "{name}");
        assert_eq!(cluster.store(2).peers().count(), 1, "{name}");
        assert_makes_progress(&mut cluster);
    }
}

/// Returns a cluster with an uninitialized peer on store 2, and the snapshot in flight to it.
fn awaited_snapshot() -> (Cluster, RaftMessage, SnapshotFiles) {
    let mut cluster = Cluster::new(2, 1, Config::default(), 1);
    cluster.live(1);
    cluster.put(1, 1, "k", "1");
    cluster.administer(1, 1, add_learner(12, 2));
    for _ in 0..1000 {
        match cluster.wire.pop_front() {
            Some(Packet::Snapshot(message, files)) => return (cluster, message, files),
            Some(packet) => cluster.deliver(packet),
            None => cluster.tick(&[1, 2], 1),
        }
    }
    panic!("no snapshot is sent: {:#?}", cluster.last_lines());
}

fn change_metadata(message: &mut RaftMessage, change: impl FnOnce(&mut RaftSnapshotData)) {
    let snapshot = message.mut_message().mut_snapshot();
    let mut data = RaftSnapshotData::parse_from_bytes(&snapshot.data).unwrap();
    change(&mut data);
    snapshot.data = data.write_to_bytes().unwrap().into();
}

fn change_first(files: &SnapshotFiles, change: impl FnOnce(&mut Vec<u8>)) {
    let path = files.paths()[0].as_ref().unwrap();
    let mut content = std::fs::read(path).unwrap();
    change(&mut content);
    std::fs::write(path, content).unwrap();
}

/// Replaces the first file's content, and updates the message's size and checksum to match.
fn replace_first(message: &mut RaftMessage, files: &SnapshotFiles, content: Vec<u8>) {
    let number = files.paths().iter().position(Option::is_some).unwrap();
    let (size, checksum) = (content.len() as u64, crc32fast::hash(&content));
    std::fs::write(files.paths()[number].as_ref().unwrap(), content).unwrap();
    change_metadata(message, |data| {
        let file = &mut data.mut_meta().mut_cf_files()[number];
        file.set_size(size);
        file.set_checksum(checksum);
    });
}

/// Encodes one entry of a file in the format of the test engine.
fn entry(key: &[u8]) -> Vec<u8> {
    let parts = [key, b"v"].into_iter();
    let with_length =
        parts.flat_map(|part| [&(part.len() as u32).to_le_bytes()[..], part].concat());
    with_length.collect()
}

#[test]
fn invalid_snapshots_are_rejected_and_sent_again() {
    type Spoil = fn(&mut RaftMessage, &mut SnapshotFiles);
    let cases: [(&str, Spoil); 9] = [
        ("a flipped bit", |_, files| {
            change_first(files, |content| content[3] ^= 1);
        }),
        ("a malformed file", |message, files| {
            replace_first(message, files, b"these are no entries".to_vec());
        }),
        ("keys without the data prefix", |message, files| {
            replace_first(message, files, entry(b"\x01\x03"));
        }),
        ("a missing file", |_, files| {
            let two = files.paths()[..2].to_vec();
            *files = SnapshotFiles::new(two, DataFiles::plain(), files.clone());
        }),
        ("a truncated file", |_, files| {
            change_first(files, |content| content.truncate(content.len() - 1));
        }),
        ("malformed metadata", |message, _| {
            message.mut_message().mut_snapshot().data = vec![0xff].into();
        }),
        ("a wrong size", |message, _| {
            change_metadata(message, |data| {
                data.mut_meta().mut_cf_files()[0].set_size(u64::MAX);
            });
        }),
        ("a path instead of a column family", |message, _| {
            change_metadata(message, |data| {
                data.mut_meta().mut_cf_files()[0].set_cf("../../default".to_owned());
            });
        }),
        ("another region", |message, _| {
            change_metadata(message, |data| data.mut_region().set_id(5));
        }),
    ];
    for (name, spoil) in cases {
        let (mut cluster, mut message, mut files) = awaited_snapshot();
        spoil(&mut message, &mut files);
        cluster.deliver(Packet::Snapshot(message, files));
        let peer = cluster.peer(2, 1);
        assert!(!peer.is_initialized(), "{name}");
        assert!(!cluster.snapshots(2).join("1").exists(), "{name}");

        cluster.live(10);
        let peer = cluster.peer(2, 1);
        assert!(peer.is_initialized(), "{name}: it is not sent again");
    }
}
