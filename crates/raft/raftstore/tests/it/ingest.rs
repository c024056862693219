//! SST ingest through the log, inline and with async apply.

use std::sync::Arc;

use engine_traits::{Cf, Compression, KvEngine as _};
use kvproto_messages::import_sstpb::SSTMeta;
use parking_lot::Mutex;
use raftstore::{IngestCommand, RecoveryStep, SstId, StagedSsts};
use test_case::test_case;

use crate::cluster::requests::{delete_range, put, remove_peer, split};
use crate::cluster::{Cluster, Outcome, Packet, Start};

const ALL: [u64; 3] = [1, 2, 3];

fn staged(cluster: &mut Cluster, store_id: u64) -> Arc<StagedSsts> {
    cluster
        .store(store_id)
        .meta()
        .staged_ssts()
        .unwrap()
        .clone()
}

/// Stages a file for region 1 on `stores`, in which all `keys` have `value`.
fn stage(cluster: &mut Cluster, stores: &[u64], keys: &[&str], value: &str) -> SSTMeta {
    let mut sst = SSTMeta::default();
    sst.set_uuid(format!("{value:16}").into());
    sst.set_cf_name("default".into());
    sst.set_region_id(1);
    sst.set_region_epoch(cluster.request_context(1, 1).ctx.take_region_epoch());
    sst.mut_range().set_start(keys[0].into());
    sst.mut_range().set_end(keys[keys.len() - 1].into());
    for store_id in stores {
        let staged = staged(cluster, *store_id);
        let (engine, file) = (&cluster.nodes[store_id].engine, staged.temp_file().unwrap());
        let writer = engine.create_file(Cf::Default, file.path(), Compression::Lz4);
        let mut writer = writer.unwrap();
        for key in keys {
            writer
                .put(&keys::data_key(key.as_bytes()), value.as_bytes())
                .unwrap();
        }
        writer.finish().unwrap();
        staged.stage(file, &SstId::of(&sst).unwrap()).unwrap();
    }
    sst
}

/// Submits an ingest without running the store.
fn ingest(cluster: &mut Cluster, store_id: u64, ssts: &[&SSTMeta]) -> Arc<Mutex<Outcome>> {
    let (reply, outcome) = cluster.waiting("ingest".to_owned());
    let command = IngestCommand {
        request_ctx: cluster.request_context(store_id, 1),
        ssts: ssts.iter().map(|sst| (*sst).clone()).collect(),
        reply,
    };
    let now = cluster.now();
    cluster.store(store_id).ingest(1, command, now);
    outcome
}

fn rejection(outcome: &Mutex<Outcome>) -> raftstore::Rejection {
    match outcome.lock().clone() {
        Outcome::Rejected(error) => error,
        other => panic!("not rejected: {other:?}"),
    }
}

/// Asserts the values of the keys `a` to `d` on every store. `-` stands for none.
#[track_caller]
fn assert_values(cluster: &Cluster, expected: &str) {
    for store_id in ALL {
        let values = ["a", "b", "c", "d"].map(|key| cluster.value(store_id, key));
        let values = values.map(|value| value.unwrap_or("-".to_owned()));
        assert_eq!(values.concat(), expected, "store {store_id}");
    }
}

/// Submits, for one round: puts, two overlapping files, a range deletion, a file and a put.
fn submit_mixed_round(cluster: &mut Cluster) {
    let first = stage(cluster, &ALL, &["a", "b", "c", "d"], "1");
    let second = stage(cluster, &ALL, &["b", "c"], "2");
    let third = stage(cluster, &ALL, &["d"], "3");
    cluster.submit(1, 1, put("a", "0"));
    ingest(cluster, 1, &[&first, &second]);
    cluster.submit(1, 1, delete_range("c", "e"));
    ingest(cluster, 1, &[&third]);
    cluster.submit(1, 1, put("e", "4"));
    cluster.run(1);
}

#[test_case(Cluster::new; "inline")]
#[test_case(Cluster::with_async_apply; "async apply")]
#[test_case(Cluster::pipelined; "pipelined")]
fn i06_i07_writes_and_overlapping_files_take_effect_in_log_order(start: Start) {
    let mut cluster = Cluster::upgraded(start);
    submit_mixed_round(&mut cluster);
    cluster.live(3);
    assert_values(&cluster, "12-3");
    assert_eq!(ALL.map(|it| staged(&mut cluster, it).list().len()), [0; 3]);
    assert_eq!(cluster.made, 0);
}

#[test]
fn i03_crash_at_any_step_gives_equal_replicas_without_a_snapshot() {
    for (victim, steps) in [1, 2]
        .into_iter()
        .flat_map(|it| (0..40).map(move |n| (it, n)))
    {
        let mut cluster = Cluster::upgraded(Cluster::with_async_apply);
        submit_mixed_round(&mut cluster);
        for _ in 0..steps {
            cluster.step();
        }
        // The engine has ingested, and the peer does not know it yet.
        let tasks = cluster.nodes[&victim].submitted.lock().len();
        cluster.apply(victim, tasks);
        cluster.crash(victim, Some(steps));
        cluster.start(victim);
        cluster.live(30);
        assert_values(&cluster, "12-3");
        assert_eq!(cluster.made, 0, "store {victim} after {steps} steps");
    }
}

#[test]
fn i02_repeated_ingest_is_applied_once() {
    let mut cluster = Cluster::upgraded(Cluster::with_async_apply);
    let sst = stage(&mut cluster, &ALL, &["a"], "1");
    let [first, second] = [(); 2].map(|()| ingest(&mut cluster, 1, &[&sst]));
    assert!(rejection(&second).message.contains("ingest file conflict"));
    cluster.submit(1, 1, put("a", "2"));
    cluster.run(1);
    cluster.live(3);
    assert!(matches!(*first.lock(), Outcome::Done(_)));
    assert!(rejection(&ingest(&mut cluster, 1, &[&sst])).has_stale_command());

    cluster.crash(1, None);
    cluster.start(1);
    cluster.live(30);
    let leader = cluster.leader(1).unwrap();
    assert!(rejection(&ingest(&mut cluster, leader, &[&sst])).has_stale_command());
    assert_values(&cluster, "2---");
}

#[test_case(Cluster::new, &[1, 3], None; "missing on one follower")]
#[test_case(Cluster::with_async_apply, &[1], None; "missing on both followers")]
#[test_case(Cluster::pipelined, &ALL, Some(2); "damaged on a follower")]
#[test_case(Cluster::with_async_apply, &ALL, Some(1); "damaged on the leader")]
fn i04_unusable_file_costs_the_replica_a_snapshot(
    start: Start,
    stores: &[u64],
    damaged: Option<u64>,
) {
    let mut cluster = Cluster::upgraded(start);
    let sst = stage(&mut cluster, stores, &["a", "b"], "1");
    if let Some(store_id) = damaged {
        let path = staged(&mut cluster, store_id).path(&SstId::of(&sst).unwrap());
        std::fs::write(path, "no entries").unwrap();
    }
    ingest(&mut cluster, 1, &[&sst]);
    cluster.submit(1, 1, put("b", "2"));
    cluster.run(1);
    cluster.live(40);
    cluster.put(cluster.leader(1).unwrap(), 1, "c", "3");
    cluster.live(3);
    assert_values(&cluster, "123-");
    assert!(cluster.made > 0);
    for store_id in ALL {
        assert!(!cluster.peer(store_id, 1).is_quarantined());
    }
}

#[test]
fn i05_change_of_the_epoch_rejects_the_files_on_all_replicas() {
    let mut cluster = Cluster::upgraded(Cluster::new);
    let sst = stage(&mut cluster, &ALL, &["a", "d"], "1");
    cluster.administer(1, 1, split("b", 2, vec![21, 22, 23]));
    assert!(rejection(&ingest(&mut cluster, 1, &[&sst])).has_server_is_busy());
    cluster.live(3);
    assert!(rejection(&ingest(&mut cluster, 1, &[&sst])).has_epoch_not_match());
    let outside = stage(&mut cluster, &ALL, &["a", "d"], "2");
    assert!(rejection(&ingest(&mut cluster, 1, &[&outside])).has_key_not_in_region());

    // The conf change is not applied yet, so only apply can reject this one.
    let sst = stage(&mut cluster, &ALL, &["c"], "3");
    cluster.administer(1, 1, remove_peer(13, 3));
    let outcome = ingest(&mut cluster, 1, &[&sst]);
    assert_eq!(*outcome.lock(), Outcome::Waiting);
    cluster.live(3);
    assert!(rejection(&outcome).has_epoch_not_match());
    assert_values(&cluster, "----");
}

#[test]
fn ingest_waits_for_disk_space() {
    let mut cluster = Cluster::upgraded(Cluster::new);
    let sst = stage(&mut cluster, &ALL, &["a"], "1");
    let outcome = ingest(&mut cluster, 1, &[&sst]);
    cluster.nodes[&1].engine.fill_disk(true);
    cluster.live(2);
    assert_eq!(*outcome.lock(), Outcome::Waiting);
    cluster.nodes[&1].engine.fill_disk(false);
    cluster.live(3);
    assert!(matches!(*outcome.lock(), Outcome::Done(_)));
    assert_values(&cluster, "1---");
    assert_eq!(cluster.made, 0);
}

/// Returns a cluster in which store 3 lacks an ingested file, and has not got its snapshot yet.
pub(crate) fn cluster_with_missing_file() -> Cluster {
    let mut cluster = Cluster::upgraded(Cluster::new);
    let sst = stage(&mut cluster, &[1, 2], &["a"], "1");
    ingest(&mut cluster, 1, &[&sst]);
    cluster.live_dropping(8, Packet::is_snapshot);

    assert_eq!(cluster.value(3, "a"), None);
    cluster
}

#[test]
fn forced_log_compaction_does_not_block_the_snapshot_for_a_missing_file() {
    let mut cluster = cluster_with_missing_file();

    cluster.store(3).force_compactions(&[1]);
    cluster.live(10);

    assert_values(&cluster, "1---");
}

#[test]
fn recovery_counts_only_the_entries_before_a_missing_file() {
    let mut cluster = cluster_with_missing_file();
    let now = cluster.now();

    let [complete, stalled] = [2, 3].map(|store_id| {
        let store = cluster.store(store_id);
        store.recover(vec![RecoveryStep::Fence(1)], now).unwrap();
        let (reports, _) = store.replica_reports();
        reports[0].last_entry
    });

    assert!(stalled < complete, "{stalled:?} and {complete:?}");
}
