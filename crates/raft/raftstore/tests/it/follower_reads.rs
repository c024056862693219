//! Follower reads: their lock check, and their end when the leader or the log does not arrive. The
//! transcript `follower_read` shows the messages.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use kvproto_messages::kvrpcpb::LockInfo;
use raftstore::{Config, ReadLockChecker, StoreHooks};

use crate::cluster::Cluster;

fn cluster() -> Cluster {
    with_leader_and_data(Cluster::new(3, 3, Config::default(), 1))
}

fn with_leader_and_data(mut cluster: Cluster) -> Cluster {
    cluster.finish_upgrade();
    cluster.elect(1);
    cluster.put(1, 1, "free", "1");
    cluster.live(3);
    cluster.transcript.lock().clear();
    cluster
}

fn results(cluster: &Cluster) -> Vec<String> {
    let lines = cluster.transcript.lock();
    let reads = lines.iter().filter(|it| it.starts_with("get "));
    reads.cloned().collect()
}

/// The key `locked` has a memory lock of a transaction that started at 10.
#[derive(Default)]
struct OneLock {
    max_ts: AtomicU64,
}

impl ReadLockChecker for OneLock {
    fn raise_max_ts(&self, start_ts: u64) -> bool {
        self.max_ts.fetch_max(start_ts, Ordering::Relaxed);
        true
    }

    fn blocking_lock(&self, start_ts: u64, start: &[u8], end: &[u8]) -> Option<LockInfo> {
        (start_ts >= 10 && (start..end).contains(&&b"locked"[..])).then(LockInfo::default)
    }
}

#[test]
fn memory_lock_blocks_only_the_reads_that_it_concerns() {
    let locks = Arc::new(OneLock::default());
    let hooks = StoreHooks {
        lock_checker: Some(locks.clone()),
        ..StoreHooks::default()
    };
    let mut cluster = Cluster::new(3, 3, Config::default(), 1);
    cluster.recreate_with_hooks(1, hooks);
    let mut cluster = with_leader_and_data(cluster);

    for (key, start_ts) in [("free", 30), ("locked", 20), ("locked", 5)] {
        cluster.follower_get(2, 1, key, start_ts);
    }
    cluster.run(2);
    cluster.settle();
    let mut results = results(&cluster);
    results.sort();
    let expected = ["get free: 1", "get locked: locked", "get locked: nothing"];
    assert_eq!(results, expected);
    assert_eq!(locks.max_ts.load(Ordering::Relaxed), 30);
}

#[test]
fn follower_serves_no_old_value_behind_a_deposed_leader() {
    let mut cluster = Cluster::new(5, 5, Config::default(), 1);
    cluster.finish_upgrade();
    cluster.elect(1);
    for (minority, majority) in [1, 2].into_iter().flat_map(|a| [3, 4, 5].map(|b| (a, b))) {
        let links = [(minority, majority), (majority, minority)];
        cluster.blocked_links.extend(links);
    }
    // Store 1 is paused, and so still considers itself the leader.
    for _ in 0..40 {
        cluster.tick(&[3, 4, 5], 1);
        cluster.settle();
    }
    cluster.put(cluster.leader(1).unwrap(), 1, "free", "2");
    cluster.settle();
    assert!(cluster.peer(1, 1).is_leader());

    cluster.follower_get(2, 1, "free", 0);
    cluster.live(5);
    let results = results(&cluster);
    assert_eq!(results.len(), 1);
    assert!(results[0].contains("rejected, not leader"), "{results:?}");
}

#[test]
fn lost_request_is_repeated() {
    let mut cluster = cluster();
    cluster.follower_get(2, 1, "free", 0);
    cluster.run(2);
    cluster.wire.clear();
    cluster.live(1);
    assert_eq!(results(&cluster), ["get free: 1"]);
}
