//! What a store does while its engine writes past the WAL, so that a sync would cost a flush.

use engine_traits::{Cf, KvEngine};
use raft_log_engine::RaftLog;
use raftstore::Config;

use crate::cluster::Cluster;
use crate::cluster::requests::split;

/// Returns a single store whose engine bypasses its WAL.
fn bypassing_store() -> Cluster {
    let mut cluster = Cluster::with_async_apply(1, 1, Config::default(), 1);
    cluster.live(3);

    cluster.nodes[&1].engine.report_wal_bypass(true);
    cluster
}

/// Writes `value` many times, and compacts the log.
fn write_and_compact(cluster: &mut Cluster, value: &str) {
    for _ in 0..100 {
        cluster.put(1, 1, "a", value);
        cluster.settle();
    }

    cluster.propose_compactions(1);
    cluster.settle();
}

/// Lets the store delete compacted entries, and returns the first index of the log.
fn first_index_after_log_gc(cluster: &mut Cluster) -> u64 {
    cluster.store(1).remove_compacted().unwrap();

    *cluster.nodes[&1].log.indexes(1).unwrap().start()
}

#[test]
fn log_keeps_compacted_entries_until_the_engine_has_flushed_their_writes() {
    let mut cluster = bypassing_store();
    let engine = cluster.nodes[&1].engine.clone();
    let initial_first = first_index_after_log_gc(&mut cluster);

    write_and_compact(&mut cluster, "flushed");
    assert_eq!(first_index_after_log_gc(&mut cluster), initial_first);

    engine.flush(&Cf::ALL).unwrap();
    write_and_compact(&mut cluster, "only in the log");

    let deleted = first_index_after_log_gc(&mut cluster) - initial_first;
    assert!((90..=110).contains(&deleted), "{deleted}");
    assert!(engine.unsynced_batches() >= 100, "log GC has synced");

    cluster.crash(1, None);
    assert_eq!(cluster.value(1, "a").unwrap(), "flushed");
    cluster.start(1);
    cluster.live(30);
    assert_eq!(cluster.value(1, "a").unwrap(), "only in the log");
}

#[test]
fn log_gc_syncs_the_engine_when_the_log_needs_space() {
    let mut cluster = bypassing_store();
    write_and_compact(&mut cluster, "1");
    let kept_first = first_index_after_log_gc(&mut cluster);

    cluster.store(1).force_compactions(&[1]);
    assert!(first_index_after_log_gc(&mut cluster) > kept_first);
    assert_eq!(cluster.nodes[&1].engine.unsynced_batches(), 0);
}

#[test]
fn log_gc_syncs_the_engine_when_the_writes_have_stopped() {
    let mut cluster = bypassing_store();
    write_and_compact(&mut cluster, "1");
    let kept_first = first_index_after_log_gc(&mut cluster);

    cluster.live(10);
    assert!(first_index_after_log_gc(&mut cluster) > kept_first);
    assert_eq!(cluster.nodes[&1].engine.unsynced_batches(), 0);
}

#[test]
fn split_is_applied_outside_the_event_loop() {
    let mut cluster = bypassing_store();
    let submitted_tasks = |cluster: &Cluster| cluster.nodes[&1].submitted.lock().len();

    cluster.put(1, 1, "a", "1");
    assert_eq!(submitted_tasks(&cluster), 0);

    cluster.administer(1, 1, split("m", 2, vec![21]));
    assert_eq!(submitted_tasks(&cluster), 1);
}

#[test]
fn flushed_entries_are_deleted_although_the_engine_has_no_space_to_sync() {
    let mut cluster = bypassing_store();
    let engine = cluster.nodes[&1].engine.clone();
    write_and_compact(&mut cluster, "flushed");
    let kept_first = first_index_after_log_gc(&mut cluster);

    engine.flush(&Cf::ALL).unwrap();
    write_and_compact(&mut cluster, "only in the log");
    engine.fill_disk(true);
    cluster.store(1).force_compactions(&[1]);

    let deleted = first_index_after_log_gc(&mut cluster) - kept_first;
    assert!((90..=110).contains(&deleted), "{deleted}");
}
