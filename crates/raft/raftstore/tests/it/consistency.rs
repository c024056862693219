//! The consistency check: it finds a diverged replica, and quarantines only a minority.

use std::sync::Arc;

use engine_traits::{Cf, KvEngine, WriteBatch, WriteOptions};
use parking_lot::Mutex;
use raftstore::{Config, ConsistencyReport, Rejection};
use test_case::test_case;

use crate::cluster::Cluster;
use crate::cluster::requests::add_learner;
use crate::healing::{damaged_regions, replace_replica};

fn cluster() -> Cluster {
    let mut cluster = Cluster::pipelined(3, 3, Config::default(), 1);
    cluster.elect(1);
    cluster.put(1, 1, "k", "1");
    cluster.live(3);
    cluster
}

/// Where a check puts its result.
type ResultSlot = Arc<Mutex<Option<Result<ConsistencyReport, Rejection>>>>;

/// Starts a check of region 1, with writes before and after it in the same round.
fn start_check(cluster: &mut Cluster) -> ResultSlot {
    let result = Arc::new(Mutex::new(None));
    let (slot, now) = (result.clone(), cluster.now());
    let reply = Box::new(move |report| *slot.lock() = Some(report));
    cluster.put(1, 1, "before", "1");
    cluster.store(1).check_consistency(1, b"", reply, now);
    cluster.put(1, 1, "after", "1");
    result
}

fn check(cluster: &mut Cluster) -> Result<ConsistencyReport, Rejection> {
    let result = start_check(cluster);

    cluster.live(60);
    result.lock().take().expect("the check has ended")
}

fn overwrite(cluster: &Cluster, store_id: u64, value: &str) {
    let engine = &cluster.nodes[&store_id].engine;
    let mut batch = engine.write_batch();
    batch.put(Cf::Default, &keys::data_key(b"k"), value.as_bytes());
    engine.write(batch, &WriteOptions::SYNCED).unwrap();
}

#[test]
fn check_is_rejected_until_all_stores_support_it() {
    let mut cluster = cluster();
    let rejection = format!("{:?}", check(&mut cluster).unwrap_err());
    assert!(rejection.contains("finish the upgrade"), "{rejection}");
    cluster.finish_upgrade();
    let report = check(&mut cluster).unwrap();
    assert!(report.majority.is_some());
    assert!(
        report
            .hashes
            .iter()
            .all(|(_, hash)| *hash == report.majority)
    );
}

#[test_case(1; "leader")]
#[test_case(3; "follower")]
fn diverged_replica_stays_quarantined_until_it_is_replaced(store_id: u64) {
    let mut cluster = cluster();
    cluster.finish_upgrade();
    overwrite(&cluster, store_id, "wrong");
    let report = check(&mut cluster).unwrap();
    let differ = report.hashes.iter().filter(|it| it.1 != report.majority);
    let differ: Vec<_> = differ.map(|(peer, _)| peer.get_store_id()).collect();
    assert_eq!(differ, [store_id]);
    assert_eq!(damaged_regions(&mut cluster, store_id), [1]);
    cluster.crash(store_id, None);
    cluster.start(store_id);
    cluster.live(5);
    replace_replica(&mut cluster, store_id);
    assert_eq!(cluster.value(store_id, "k").as_deref(), Some("1"));
}

#[test]
fn mismatch_without_a_majority_quarantines_no_replica() {
    let mut cluster = cluster();
    cluster.finish_upgrade();
    overwrite(&cluster, 1, "wrong");
    cluster.crash(3, None);
    let report = check(&mut cluster).unwrap();
    assert!(report.has_mismatch());
    assert_eq!(report.majority, None);
    for store_id in [1, 2] {
        assert!(damaged_regions(&mut cluster, store_id).is_empty());
    }
}

/// A new replica starts from a snapshot, so it never applies the entry that asks for its hash.
#[test]
fn check_does_not_wait_for_a_replica_that_is_added_meanwhile() {
    let mut cluster = Cluster::new(4, 3, Config::default(), 1);
    cluster.elect(1);
    cluster.finish_upgrade();

    // Store 3 keeps the check open until the learner is a member.
    cluster.blocked_links.insert((3, 1));
    let result = start_check(&mut cluster);
    cluster.settle();

    cluster.administer(1, 1, add_learner(14, 4));
    cluster.settle();

    cluster.blocked_links.clear();
    cluster.live(10);

    let report = result.lock().take().expect("the check has ended").unwrap();
    assert!(report.majority.is_some());

    for (replica, hash) in report.hashes {
        let is_new = replica.get_store_id() == 4;
        assert_eq!(hash, report.majority.filter(|_| !is_new), "{replica:?}");
    }
}
