//! A follower takes only the entries that fit its disk, however often the disk is measured.

use raftstore::Config;
use test_case::test_case;

use crate::cluster::{Cluster, Packet};
use crate::stalls::is_append_to_store_3;

const VALUE_BYTES: u64 = 100 << 10;
/// An entry is written to the Raft log, to the WAL and to an SST.
const SPACE_PER_ENTRY: u64 = 3 * VALUE_BYTES;

const DISK_BYTES: u64 = 10 * SPACE_PER_ENTRY;
const RESERVE_BYTES: u64 = DISK_BYTES / 3;

/// When the follower writes the entries that it takes.
#[derive(Clone, Copy, PartialEq)]
enum WriteTime {
    AfterEachAppend,
    AfterAllAppends,
}

/// Proposes entries, and returns the appends that carry them to store 3. None is committed.
fn appends_to_store_3(cluster: &mut Cluster, entries: u64) -> Vec<Packet> {
    let value = "v".repeat(VALUE_BYTES as usize);
    for number in 0..entries {
        cluster.put(1, 1, &format!("key-{number}"), &value);
    }

    let packets = cluster.wire.drain(..);
    let appends: Vec<_> = packets.filter(is_append_to_store_3).collect();

    assert_eq!(appends.len() as u64, entries);
    appends
}

fn last_index_of_store_3(cluster: &Cluster) -> u64 {
    let (_, last_index) = cluster.peer(3, 1).log_span();
    last_index
}

/// Does what the server does when it has read the free space of the disk.
fn measure(cluster: &mut Cluster, free_bytes: u64) {
    let meta = cluster.store(3).meta();
    let measurement = meta.begin_space_measurement();
    let after_backlog = free_bytes.saturating_sub(measurement.backlog_bytes);

    meta.set_free_space(measurement, after_backlog, RESERVE_BYTES);
}

#[test_case(WriteTime::AfterAllAppends; "not yet in the log")]
#[test_case(WriteTime::AfterEachAppend; "not yet committed")]
fn measurement_keeps_the_space_of_entries_that_are(write_time: WriteTime) {
    let mut cluster = Cluster::upgraded(Cluster::new);
    let index_before = last_index_of_store_3(&cluster);

    for append in appends_to_store_3(&mut cluster, 30) {
        let logged_entries = last_index_of_store_3(&cluster) - index_before;
        let log_bytes = logged_entries * VALUE_BYTES;
        measure(&mut cluster, DISK_BYTES.saturating_sub(log_bytes));

        let now = cluster.now();
        let message = append.message().clone();
        cluster.store(3).receive(message, now).unwrap();

        if write_time == WriteTime::AfterEachAppend {
            cluster.run(3);
        }
    }
    cluster.run(3);

    let taken_entries = last_index_of_store_3(&cluster) - index_before;
    let space = taken_entries * SPACE_PER_ENTRY;
    assert!(
        (DISK_BYTES - RESERVE_BYTES..DISK_BYTES).contains(&space),
        "{taken_entries} entries"
    );
}

#[test]
fn entries_that_a_new_leader_replaces_give_their_space_back() {
    let mut cluster = Cluster::new(5, 5, Config::default(), 1);
    cluster.finish_upgrade();
    cluster.elect(1);

    let backlog_bytes = |cluster: &mut Cluster| {
        let measurement = cluster.store(3).meta().begin_space_measurement();
        measurement.backlog_bytes
    };

    // Two stores of five are no quorum.
    for append in appends_to_store_3(&mut cluster, 2) {
        cluster.deliver(append);
    }
    assert!(backlog_bytes(&mut cluster) >= 4 * VALUE_BYTES);

    cluster.crash(1, None);
    cluster.live_dropping(60, |packet| matches!(packet.link(), (3, _) | (_, 3)));
    cluster.live(30);

    assert_eq!(cluster.value(3, "key-0"), None);
    assert_eq!(backlog_bytes(&mut cluster), 0);
}
