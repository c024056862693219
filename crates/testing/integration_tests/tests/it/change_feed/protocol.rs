//! Rows, old values, resolved timestamps and errors on the wire.

use client::{Client, TransactionOptions};
use cluster_control::gap_records::Gap;
use kvproto::cdcpb::ChangeDataRequest_KvAPI as KvApi;
use kvproto::etcdserverpb::{KvClient, PutRequest};
use kvproto::kvrpcpb::{
    CleanupRequest, DeleteRangeRequest, FlashbackToVersionRequest, MvccGetByKeyRequest, MvccInfo,
    PrepareFlashbackToVersionRequest, SplitRegionRequest,
};
use kvproto::metapb::Region;
use test_cluster::TikvServer;
use test_tools::requests;

use super::stream::Stream;
use super::{commit, commit_with, connect};
use crate::failures::{ctl, eventually, text};
use crate::servers::start_one_region;
use crate::wire::{Outcome, Rpc, Wire, channel};

pub(super) const ALL_KEYS: [&str; 2] = ["", ""];
pub(super) const LONG_TTL_MS: u64 = 600_000;

/// A server with one region.
pub(crate) struct Store {
    pub(crate) server: TikvServer,
    pub(crate) client: Client,
    pub(crate) wire: Wire,
}

impl Store {
    pub(crate) async fn start(config: &str) -> Store {
        let server = start_one_region(config).await;

        Store {
            client: connect(&server).await,
            wire: Wire::connect(&server).await,
            server,
        }
    }

    pub(super) fn stream(&self) -> Stream {
        Stream::open(&self.server, self.wire.ctx())
    }

    pub(super) async fn now(&self) -> u64 {
        self.client.timestamp().await.unwrap().into_inner()
    }

    /// Leaves a lock, and returns its start timestamp.
    async fn lock(&self, key: &str) -> u64 {
        let start_ts = self.now().await;
        lock_key(&self.wire, key, start_ts, LONG_TTL_MS).await;
        start_ts
    }
}

/// Asserts that the response to an `R` has no error of any kind.
#[track_caller]
pub(crate) fn assert_done<R: Rpc>(response: R::Response) {
    let outcome = R::outcome(response);
    assert!(matches!(outcome, Outcome::Done(_)), "{outcome:?}");
}

/// Prewrites a transaction of one key.
pub(crate) async fn lock_key(wire: &Wire, key: &str, start_ts: u64, ttl_ms: u64) {
    let key = key.as_bytes();
    wire.prewrite(key, &[key], start_ts, ttl_ms).await;
}

pub(crate) async fn commit_lock(wire: &Wire, key: &str, start_ts: u64, commit_ts: u64) {
    wire.serve(requests::commit([key], start_ts, commit_ts))
        .await;
}

pub(crate) fn range_deletion(start: &str, end: &str) -> DeleteRangeRequest {
    let mut request = DeleteRangeRequest::default();
    request.set_start_key(start.into());
    request.set_end_key(end.into());
    request
}

pub(crate) async fn delete_range(wire: &Wire, [start, end]: [&str; 2]) {
    wire.serve(range_deletion(start, end)).await;
}

/// Splits the region of the wire, and returns the parts.
pub(crate) async fn split_region(wire: &Wire, keys: &[&str]) -> Vec<Region> {
    let mut request = SplitRegionRequest::default();
    request.set_split_keys(keys.iter().map(|key| (*key).into()).collect());
    wire.call(request).await.regions.into()
}

/// Returns the lock, the write records and the values of a key.
pub(crate) async fn mvcc_info(wire: &Wire, key: &str) -> MvccInfo {
    let mut request = MvccGetByKeyRequest::default();
    request.set_key(key.into());
    wire.call(request).await.take_info()
}

#[tokio::test]
async fn scanned_and_applied_rows_have_their_old_values() {
    let store = Store::start("").await;
    let client = &store.client;
    let two_phases = TransactionOptions::optimistic()
        .without_one_phase_commit()
        .without_async_commit();
    let long = "l".repeat(300);

    let checkpoint = commit(client, &[("a", "1")]).await.into_inner();
    commit(client, &[("a", &long)]).await;

    let mut stream = store.stream();
    stream.initialize(1, ALL_KEYS, checkpoint).await;

    commit_with(client, two_phases, &[("a", "3")]).await;
    commit(client, &[("a", "")]).await;
    let last = commit_with(client, TransactionOptions::pessimistic(), &[("a", "5")]).await;

    assert_eq!(
        stream.until_resolved(1, last.into_inner()).await.lines(),
        [
            format!("COMMITTED a={long} was 1"),
            format!("PREWRITE a=3 was {long}"),
            "COMMIT a=3 was ".to_owned(),
            "COMMITTED a= was 3".to_owned(),
            "COMMITTED a=5 was ".to_owned(),
        ]
    );
}

#[tokio::test]
async fn old_value_of_a_flashback_may_be_newer_than_its_start() {
    let store = Store::start("").await;
    commit(&store.client, &[("a", "1")]).await;

    // The timestamp of a 1PC commit may equal PD's next one, and the version must be below
    // `start_ts`.
    let version = store.now().await;
    let start_ts = store.now().await;
    commit(&store.client, &[("a", "2")]).await;
    let checkpoint = store.now().await;

    let mut prepare = PrepareFlashbackToVersionRequest::default();
    prepare.set_start_key("a".into());
    prepare.set_end_key("b".into());
    prepare.set_version(version);
    prepare.set_start_ts(start_ts);
    assert_eq!(store.wire.call(prepare).await.error, "");

    let mut stream = store.stream();
    stream.initialize(1, ALL_KEYS, checkpoint).await;

    let commit_ts = store.now().await;
    let mut flashback = FlashbackToVersionRequest::default();
    flashback.set_start_key("a".into());
    flashback.set_end_key("b".into());
    flashback.set_version(version);
    flashback.set_start_ts(start_ts);
    flashback.set_commit_ts(commit_ts);
    assert_eq!(store.wire.call(flashback).await.error, "");

    assert_eq!(
        stream.until_resolved(1, commit_ts).await.lines(),
        ["PREWRITE a=1 was 2", "COMMIT a=1 was "]
    );
}

#[tokio::test]
async fn each_range_of_a_region_gets_exactly_its_keys() {
    let store = Store::start("").await;
    let pairs = ["a", "b", "bb", "c", "d"].map(|key| (key, "v"));
    let ranges = [
        (["", "b"], "a"),
        (["b", "c"], "b bb"),
        (["bb", ""], "bb c d"),
        (["x", "y"], ""),
    ];

    let checkpoint = store.now().await;
    commit(&store.client, &pairs).await;

    let mut stream = store.stream();
    for (request_id, (range, _)) in (1..).zip(ranges) {
        stream.initialize(request_id, range, checkpoint).await;
    }
    let last = commit(&store.client, &pairs).await.into_inner();

    for (request_id, (_, keys)) in (1..).zip(ranges) {
        let received = stream.until_resolved(request_id, last).await;
        let found = Vec::from_iter(received.rows.iter().map(|row| super::text_of(&row.key)));

        // Once from the scan, and once from the log.
        assert_eq!(found, Vec::from_iter(keys.split_whitespace()).repeat(2));
    }
}

#[tokio::test]
async fn resolved_timestamp_waits_for_each_lock_and_then_catches_up() {
    let store = Store::start("").await;
    let mut stream = store.stream();

    let scanned = store.lock("scanned").await;
    stream.subscribe(1, ALL_KEYS, scanned - 1).await;
    // This one shows that rounds go on.
    stream.subscribe(2, ["y", "z"], scanned - 1).await;
    stream.until_resolved(1, scanned).await;

    let rolled_back = store.lock("rolled back").await;
    let deleted = store.lock("deleted").await;
    lock_key(&store.wire, "deleted", deleted, LONG_TTL_MS).await;

    let mut assert_held_at = async |ts: u64| {
        stream.until_resolved(1, ts).await;
        stream.until_resolved(2, store.now().await).await;
        stream.until_resolved(2, store.now().await).await;
        assert_eq!(stream.received[&1].resolved_ts, ts);
    };

    assert_held_at(scanned).await;
    let holder = format!(
        "held back by the transaction {scanned} with a lock on the key {}",
        hex::encode_upper("scanned")
    );
    eventually(&holder, || {
        text(&ctl(&store.server.pd_endpoints(), "status")).contains(&holder)
    })
    .await;

    commit_lock(&store.wire, "scanned", scanned, store.now().await).await;
    assert_held_at(rolled_back).await;

    let rollback = requests::rollback(["rolled back"], rolled_back);
    store.wire.serve(rollback).await;
    assert_held_at(deleted).await;

    // The lock goes without a record, so the client must subscribe again.
    delete_range(&store.wire, ["d", "e"]).await;
    stream.until_error(1).await;

    stream.subscribe(1, ALL_KEYS, deleted).await;
    stream.until_resolved(1, store.now().await).await;
}

#[tokio::test]
async fn rollback_at_the_timestamp_of_a_commit_is_no_second_commit() {
    let store = Store::start("").await;
    let mut stream = store.stream();
    stream.initialize(1, ALL_KEYS, store.now().await).await;

    let commit_ts = commit(&store.client, &[("k", "v")]).await.into_inner();

    // Only a protected rollback leaves a trace.
    let mut cleanup = CleanupRequest::default();
    cleanup.set_key(b"k".to_vec());
    cleanup.set_start_version(commit_ts);
    assert!(!store.wire.call(cleanup).await.has_error());

    let received = stream.until_resolved(1, store.now().await).await;
    assert_eq!(received.lines(), ["COMMITTED k=v was ", "ROLLBACK k= was "]);
}

#[tokio::test]
async fn name_is_free_again_after_each_way_to_end() {
    let store = Store::start("").await;
    let mut stream = store.stream();
    let checkpoint = store.now().await;

    for _ in 0..20 {
        stream.subscribe(1, ALL_KEYS, checkpoint).await;
        stream.deregister(1).await;
        assert!(stream.until_error(1).await.has_region_not_found());
    }

    // Another stream with the same name, which breaks.
    let mut broken = store.stream();
    broken.subscribe(1, ALL_KEYS, checkpoint).await;
    stream.subscribe(1, ALL_KEYS, checkpoint).await;
    broken.until_resolved(1, checkpoint).await;
    drop(broken);
    stream.until_resolved(1, store.now().await).await;

    let regions = split_region(&store.wire, &["m"]).await;
    assert!(stream.until_error(1).await.has_epoch_not_match());

    stream.subscribe(1, ALL_KEYS, checkpoint).await;
    assert!(stream.until_error(1).await.has_epoch_not_match());

    let region = regions
        .iter()
        .find(|region| region.id == stream.region.region_id);
    stream
        .region
        .set_region_epoch(region.unwrap().get_region_epoch().clone());
    stream.subscribe(1, ALL_KEYS, checkpoint).await;
    stream.until_resolved(1, store.now().await).await;
}

#[tokio::test]
async fn changefeed_passes_a_range_deletion_but_not_a_recovery() {
    let store = Store::start("").await;
    let mut stream = store.stream();
    let checkpoint = store.now().await;

    delete_range(&store.wire, ["a", "z"]).await;
    stream.subscribe(1, ALL_KEYS, checkpoint).await;
    stream.until_resolved(1, store.now().await).await;

    // PD writes this record at the start of a recovery.
    let recovered_at = store.now().await;
    let gap = Gap::of_all_keys(recovered_at.into());

    let mut record = PutRequest::default();
    record.set_key(gap.key());
    record.set_value(gap.value());

    let etcd = KvClient::new(channel(&store.server.pd_endpoints()[0]));
    etcd.put(&record).unwrap();

    stream.subscribe(2, ALL_KEYS, checkpoint).await;
    let mut error = stream.until_error(2).await;

    let reason = error.take_compatibility().required_version;
    let way_forward = format!("--overwrite-checkpoint-ts={recovered_at}");
    assert!(reason.contains(&way_forward), "{reason}");

    stream.subscribe(3, ALL_KEYS, recovered_at).await;
    stream.until_resolved(3, store.now().await).await;
}

#[tokio::test]
async fn bad_requests_get_their_errors() {
    let store = Store::start("").await;
    let mut stream = store.stream();
    let checkpoint = store.now().await;

    let [mut of_another_cluster, mut of_no_region, mut of_raw_keys] =
        [1, 2, 3].map(|request_id| stream.request(request_id, checkpoint));
    of_another_cluster.mut_header().cluster_id += 1;
    of_no_region.region_id += 1000;
    of_raw_keys.set_kv_api(KvApi::RawKV);
    for request in [of_another_cluster, of_no_region, of_raw_keys] {
        stream.send(request).await;
    }

    assert!(stream.until_error(1).await.has_cluster_id_mismatch());
    assert!(stream.until_error(2).await.has_region_not_found());
    let reason = stream
        .until_error(3)
        .await
        .take_compatibility()
        .required_version;
    assert!(reason.contains("api-version = 2"), "{reason}");

    // It must not keep later transactions from committing.
    stream.subscribe(4, ALL_KEYS, u64::MAX).await;
    stream.until_error(4).await;
    commit(&store.client, &[("k", "v")]).await;

    // The rejection of a duplicate does not end the first subscription. So its rows must have
    // arrived before, and its resolved timestamps go on.
    stream.initialize(5, ALL_KEYS, checkpoint).await;

    let of_first = stream.received.remove(&5).unwrap();
    stream.subscribe(5, ALL_KEYS, checkpoint).await;
    stream.received.insert(5, of_first);
    assert!(stream.until_error(5).await.has_duplicate_request());
}
