//! An ingest beside writes, reads, splits, GC and the safe timestamp.

use std::cell::Cell;

use futures::TryStreamExt as _;
use futures::future::join_all;
use kvproto::import_sstpb::{
    DuplicateDetectRequest, MultiIngestRequest, SuspendImportRPCRequest, SwitchMode,
    SwitchModeRequest,
};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use test_cluster::until;
use test_tools::requests;

use super::store::{Store, advance_safe_point, pair};
use crate::change_feed::protocol::mvcc_info;
use crate::clients;

/// Runs `step` again and again while 20 versions of the key `imported` are ingested. Their values
/// are too long for a write record.
async fn beside_ingests(store: &Store, step: impl AsyncFn(usize)) {
    let is_over = Cell::new(false);
    let ingests = async {
        for version in 0..20 {
            let value = format!("{version:0300}");
            store.import(vec![pair("imported", &value)]).await;
            assert_eq!(store.read("imported").await, Some(value));
        }
        is_over.set(true);
    };
    let steps = async {
        for number in (0..).take_while(|_| !is_over.get()) {
            step(number).await;
        }
    };
    futures::join!(ingests, steps);
}

#[tokio::test]
async fn i09_write_during_an_ingest_is_in_every_later_snapshot() {
    let store = Store::start("").await;
    beside_ingests(&store, async |number| {
        let before = number.checked_sub(1).map(|it| it.to_string());
        assert_eq!(store.read("written").await, before);
        clients::write(&store.client, &[("written", &number.to_string())]).await;
    })
    .await;
}

#[tokio::test]
async fn i16_reader_never_meets_a_write_record_without_its_value() {
    let (store, newest) = (Store::start("").await, Cell::new(None));
    beside_ingests(&store, async |_| {
        let version = store.read("imported").await;
        assert!(newest.replace(version.clone()) <= version);
    })
    .await;
}

/// As in TiKV. It is why no transaction may use a range while it is imported.
#[tokio::test]
async fn i16_lock_record_of_a_missing_key_hides_only_an_older_import() {
    let store = Store::start("").await;
    let ssts = store.stage_now(vec![pair("k", "older")]).await;
    let mut transaction = clients::begin(&store.client).await;
    transaction.lock_keys(["k".to_owned()]).await.unwrap();
    transaction.commit().await.unwrap();
    store.ingest(&ssts).await;
    assert_eq!(store.read("k").await, None);
    store.import(vec![pair("k", "newer")]).await;
    assert_eq!(store.read("k").await.unwrap(), "newer");
}

#[tokio::test]
async fn i10_pd_sees_the_size_and_the_region_splits_when_import_mode_ends() {
    let config = "[coprocessor]\nregion-max-size = '1536KiB'\nregion-split-size = '1MiB'\n\
        [raftstore]\nsplit-region-check-tick-interval = '100ms'\npd-heartbeat-tick-interval = '1s'";
    let store = Store::start(config).await;
    let switch_to = |mode| {
        let mut request = SwitchModeRequest::default();
        request.set_mode(mode);
        store.importer.switch_mode(&request).unwrap();
    };
    switch_to(SwitchMode::Import);
    let mut rng = StdRng::seed_from_u64(1);
    let mut pairs = Vec::from_iter((0..350).map(|it| pair(&format!("k{it:03}"), "")));
    for pair in &mut pairs {
        pair.value.resize(10_000, 0);
        rng.fill_bytes(&mut pair.value);
    }
    store.import(pairs).await;
    until("PD has the size", async || {
        let regions = store.pd("regions").await;
        assert_eq!(regions["count"], 1);
        regions["regions"][0]["approximate_size"].as_u64() >= Some(3)
    })
    .await;
    switch_to(SwitchMode::Normal);
    let is_split = async || store.pd("regions").await["count"].as_u64() >= Some(3);
    until("the region is split", is_split).await;
}

#[tokio::test]
async fn i11_gc_removes_ingested_versions() {
    let store = Store::start("[gc]\npoll-interval = '100ms'").await;
    for version in 0..3 {
        let value = format!("{version:0300}");
        store.import(vec![pair("k", &value)]).await;
        advance_safe_point(&store.client).await;
        until("one version is left", async || {
            let stored = mvcc_info(&store.wire, "k").await;
            (stored.writes.len(), stored.values.len()) == (1, 1)
        })
        .await;
        assert_eq!(store.read("k").await, Some(value));
    }
}

#[tokio::test]
async fn i13_concurrent_ingests_of_one_range_do_not_stall_writes() {
    let (store, mut staged) = (Store::start("").await, Vec::new());
    for version in 0..80 {
        let pairs = vec![pair("a", &version.to_string()), pair("z", "")];
        staged.push(store.stage_now(pairs).await);
    }
    join_all(staged.iter().map(|ssts| store.ingest(ssts))).await;
    assert_eq!(store.read("a").await.unwrap(), "79");
    let metrics = test_cluster::get(store.server.status_address(), "/metrics");
    let metrics = metrics.await.unwrap().body;
    let mut stalls = metrics
        .lines()
        .filter(|it| it.starts_with("tikv_engine_write_stall"));
    assert!(stalls.next().unwrap().ends_with(" 0"), "{metrics}");
}

#[tokio::test]
async fn i15_suspension_ends_by_its_timer_and_the_safe_timestamp_passes_the_ingest() {
    let store = Store::start("").await;
    let ssts = store.stage_now(vec![pair("k", "v")]).await;
    let suspend = |seconds| {
        let mut request = SuspendImportRPCRequest::default();
        (request.should_suspend_imports, request.duration_in_secs) = (true, seconds);
        let response = store.importer.suspend_import_rpc(&request);
        response.ok().map(|it| it.already_suspended)
    };
    // Clients probe with an empty request.
    let is_busy = || {
        let response = store.importer.multi_ingest(&MultiIngestRequest::default());
        response.unwrap().get_error().has_server_is_busy()
    };
    assert_eq!((suspend(7 * 3600), is_busy()), (None, false));
    assert_eq!((suspend(3600), is_busy()), (Some(false), true));
    assert!(store.try_ingest(&ssts).await.unwrap().has_server_is_busy());
    assert_eq!(suspend(1), Some(true));
    store.ingest(&ssts).await;
    assert!(store.try_ingest(&ssts).await.unwrap().has_stale_command());

    let mut request = requests::get("k", store.now().await);
    request.set_context(store.wire.ctx());
    request.mut_context().set_stale_read(true);
    until("the safe timestamp advances", async || {
        store.pd("min-resolved-ts").await["min_resolved_ts"].as_u64() >= Some(request.version)
    })
    .await;
    assert_eq!(store.wire.response(&request).await.value, b"v");
}

#[tokio::test]
async fn duplicate_detect_reports_both_versions_of_a_key_that_was_imported_twice() {
    let store = Store::start("").await;
    let first = store.import(vec![pair("a", "1"), pair("b", "2")]).await;
    let second = store.import(vec![pair("b", "3"), pair("c", "4")]).await;
    let mut request = DuplicateDetectRequest::default();
    request.set_context(store.wire.ctx());
    let responses = store.importer.duplicate_detect(&request).unwrap();
    let responses: Vec<_> = responses.try_collect().await.unwrap();
    let pairs = responses.iter().flat_map(|it| it.get_pairs());
    let found = Vec::from_iter(pairs.map(|it| (it.key[0], it.value[0], it.commit_ts)));
    assert_eq!(found, [(b'b', b'3', second), (b'b', b'2', first)]);
}
