//! What PD checks beyond a role: the etcd keys of a request, and the owner of a GC barrier. The
//! calls go through a follower, so the leader must know the client by its forwarded name.

use futures::{SinkExt as _, StreamExt as _};
use grpcio::{Channel, RpcStatusCode, WriteFlags};
use kvproto::etcdserverpb::{self as etcd, KvClient, LeaseClient, WatchClient};
use kvproto::meta_storagepb::{self as meta, MetaStorageClient};
use kvproto::pdpb::{self, PdClient};

use super::site::{ROOT, Site};
use crate::change_feed::request_header;

const OF_TICDC: &str = "/tidb/cdc/owner";
const OF_TIDB: &str = "/tidb/ddl/owner";
const POLICY: &str = "/tikv-server/access/policy";
const BARRIER_OWNERS: &str = "/tikv-server/access/barrier-owners";
const LOG_BARRIER: &str = "log-backup-coordinator";

const FOLLOWER: usize = 1;
const DAY_SECONDS: i64 = 24 * 60 * 60;

fn is_denied<T: std::fmt::Debug>(result: grpcio::Result<T>) -> bool {
    match result {
        Ok(_) => false,
        Err(grpcio::Error::RpcFailure(status))
            if status.code() == RpcStatusCode::PERMISSION_DENIED =>
        {
            true
        }
        Err(error) => panic!("{error}"),
    }
}

fn put(key: &str) -> etcd::PutRequest {
    let mut put = etcd::PutRequest::default();
    put.set_key(key.into());
    put
}

fn read(key: &str) -> etcd::RangeRequest {
    let mut range = etcd::RangeRequest::default();
    range.set_key(key.into());
    range
}

/// Returns the id of a new lease.
fn grant_lease(channel: Channel) -> i64 {
    let mut grant = etcd::LeaseGrantRequest::default();
    grant.set_TTL(DAY_SECONDS);
    LeaseClient::new(channel).lease_grant(&grant).unwrap().ID
}

/// Returns transactions that put TiCDC's key, and also use `key`: each in another place.
fn transactions_with(key: &str) -> Vec<etcd::TxnRequest> {
    let operation = |key| {
        let mut operation = etcd::RequestOp::default();
        operation.set_request_put(put(key));
        operation
    };

    let mut base = etcd::TxnRequest::default();
    base.mut_success().push(operation(OF_TICDC));

    let mut in_comparison = base.clone();
    in_comparison
        .mut_compare()
        .push_default()
        .set_key(key.into());

    let mut in_other_branch = base.clone();
    in_other_branch.mut_failure().push(operation(key));

    let mut nested = base;
    let inner = nested.mut_failure().push_default().mut_request_txn();
    inner
        .mut_success()
        .push_default()
        .set_request_range(read(key));

    vec![in_comparison, in_other_branch, nested]
}

async fn is_watch_cancelled(client: &WatchClient, key: &str) -> bool {
    let mut request = etcd::WatchRequest::default();
    request.mut_create_request().set_key(key.into());

    let (mut requests, mut responses) = client.watch().unwrap();
    requests
        .send((request, WriteFlags::default()))
        .await
        .unwrap();
    responses.next().await.unwrap().unwrap().canceled
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn etcd_keys_are_checked_in_every_service() {
    let site = Site::enforcing(2, &["ticdc feed", "br backup"]).await;
    let channel = |name| site.channel(name, site.pd_address(FOLLOWER));
    let ticdc = KvClient::new(channel("ticdc"));
    let root = KvClient::new(channel(ROOT));

    for request in transactions_with(OF_TIDB) {
        assert!(is_denied(ticdc.txn(&request)), "{request:?}");
    }
    assert_eq!(root.range(&read(OF_TICDC)).unwrap().count, 0);
    for request in transactions_with("/tidb/cdc/other") {
        assert!(!is_denied(ticdc.txn(&request)), "{request:?}");
    }

    let watcher = WatchClient::new(channel("ticdc"));
    assert!(is_watch_cancelled(&watcher, OF_TIDB).await);
    assert!(!is_watch_cancelled(&watcher, OF_TICDC).await);

    let mut get = meta::GetRequest::default();
    get.set_key(OF_TIDB.into());
    assert!(is_denied(
        MetaStorageClient::new(channel("ticdc")).get(&get)
    ));

    let mut load = pdpb::LoadGlobalConfigRequest::default();
    load.set_config_path("/tidb/".to_owned());
    assert!(is_denied(
        PdClient::new(channel("ticdc")).load_global_config(&load)
    ));

    // Revoking a lease deletes its keys.
    let mut leased = put(OF_TIDB);
    leased.set_lease(grant_lease(channel(ROOT)));
    root.put(&leased).unwrap();

    let mut revoke = etcd::LeaseRevokeRequest::default();
    revoke.set_ID(leased.lease);
    assert!(is_denied(
        LeaseClient::new(channel("ticdc")).lease_revoke(&revoke)
    ));
    assert_eq!(root.range(&read(OF_TIDB)).unwrap().count, 1);

    // The stores allow any storage, and not even an admin may bypass the checks of a policy change.
    assert!(is_denied(
        KvClient::new(channel("br")).put(&put("/tidb/br-stream/info/task"))
    ));
    assert!(is_denied(root.put(&put(POLICY))));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_its_owner_moves_a_barrier_and_only_an_admin_runs_gc() {
    let site = Site::enforcing(2, &["first feed --prefix a/", "second backup"]).await;
    let pd = |name| PdClient::new(site.channel(name, site.pd_address(FOLLOWER)));

    let header = request_header(&pd(ROOT));

    let set_barrier = |name, id: &str, ttl_seconds| {
        let mut request = pdpb::UpdateServiceGCSafePointRequest::default();
        request.set_header(header.clone());
        request.set_service_id(id.into());
        request.set_safe_point(1);
        request.set_TTL(ttl_seconds);
        pd(name).update_service_gc_safe_point(&request)
    };
    assert!(!is_denied(set_barrier("first", "job", DAY_SECONDS)));
    assert!(is_denied(set_barrier("first", "job", 8 * DAY_SECONDS)));
    assert!(is_denied(set_barrier(
        "first",
        &"j".repeat(1000),
        DAY_SECONDS
    )));
    assert!(is_denied(set_barrier("first", "gc_worker", i64::MAX)));
    assert!(is_denied(set_barrier("second", "job", DAY_SECONDS)));
    assert!(is_denied(set_barrier("second", "job", 0)));

    for ttl_seconds in [0, DAY_SECONDS] {
        assert!(is_denied(set_barrier("first", LOG_BARRIER, ttl_seconds)));
        assert!(!is_denied(set_barrier("second", LOG_BARRIER, ttl_seconds)));
    }

    let mut delete = pdpb::DeleteGCBarrierRequest::default();
    delete.set_header(header.clone());
    delete.set_barrier_id("job".to_owned());
    assert!(is_denied(pd("second").delete_gc_barrier(&delete)));
    assert!(
        pd(ROOT)
            .delete_gc_barrier(&delete)
            .unwrap()
            .has_deleted_barrier_info()
    );

    let mut update = pdpb::UpdateGCSafePointRequest::default();
    update.set_header(header.clone());
    assert!(!is_denied(pd("first").update_gc_safe_point(&update)));
    update.set_safe_point(1);
    assert!(is_denied(pd("first").update_gc_safe_point(&update)));

    let collector = site.run(ROOT, "--json gc");
    assert!(collector.contains("placement driver"), "{collector}");
}

/// TiDB's etcd client gets HTTP/1.1 in the handshake, and speaks gRPC nevertheless.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn preface_selects_http2_whatever_the_handshake_has_chosen() {
    const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
    const FRAME_TYPE_OFFSET: usize = 3;
    const SETTINGS_FRAME: u8 = 4;

    let site = Site::start(1, "").await;
    let trust = site.trust(ROOT);

    let response = trust.exchange(site.pd_address(0), PREFACE, FRAME_TYPE_OFFSET + 1);
    assert_eq!(response.await.unwrap()[FRAME_TYPE_OFFSET], SETTINGS_FRAME);
}

#[tokio::test]
async fn tenant_stores_little_in_pd_and_uses_no_foreign_lease() {
    let grants = [
        "tenant backup --prefix a/",
        "tenant feed --prefix a/",
        "ticdc feed",
    ];
    let site = Site::enforcing(1, &grants).await;
    let channel = |name| site.channel(name, site.pd_address(0));

    site.fails("tenant", "status", "monitor");

    for (bytes, is_allowed) in [(10, true), (1000, false)] {
        let mut request = pdpb::StoreGlobalConfigRequest::default();
        let time = request.mut_changes().push_default();
        time.set_name("last-scoped-backup-txn/a".to_owned());
        time.set_value("1".repeat(bytes));

        let stored = PdClient::new(channel("tenant")).store_global_config(&request);
        assert_ne!(is_denied(stored), is_allowed);
    }

    let lease = grant_lease(channel(ROOT));

    for (name, key, is_allowed) in [(ROOT, OF_TIDB, true), ("ticdc", OF_TICDC, false)] {
        let mut leased = put(key);
        leased.set_lease(lease);
        assert_ne!(
            is_denied(KvClient::new(channel(name)).put(&leased)),
            is_allowed
        );
    }

    let mut renewal = etcd::LeaseKeepAliveRequest::default();
    renewal.set_ID(lease);
    let leases = LeaseClient::new(channel("ticdc"));
    let (mut requests, mut responses) = leases.lease_keep_alive().unwrap();

    // The rejection may end the call before the send has completed.
    let _ = requests.send((renewal, WriteFlags::default())).await;
    assert!(is_denied(responses.next().await.unwrap()));
}

#[tokio::test]
async fn prefix_needs_a_keyspace_under_api_v2() {
    let site = Site::start(1, crate::change_feed::API_V2).await;

    site.fails(ROOT, "access grant app read --prefix x", "needs a keyspace");
    site.run(ROOT, "--keyspace DEFAULT access grant app read --prefix x");
}

#[tokio::test]
async fn writer_scatters_only_regions_with_its_keys() {
    let site = Site::enforcing(1, &["tenant write --prefix a/"]).await;
    let pd = PdClient::new(site.channel("tenant", site.pd_address(0)));
    let header = request_header(&pd);

    for (key, is_allowed) in [("a/1", true), ("z", false)] {
        let mut lookup = pdpb::GetRegionRequest::default();
        lookup.set_header(header.clone());
        lookup.set_region_key(key.into());

        let mut scatter = pdpb::ScatterRegionRequest::default();
        scatter.set_region_id(pd.get_region(&lookup).unwrap().get_region().id);
        scatter.set_header(lookup.take_header());
        assert_ne!(is_denied(pd.scatter_region(&scatter)), is_allowed, "{key}");
    }
}

#[tokio::test]
async fn tenant_learns_only_of_the_gaps_in_its_keys() {
    let site = Site::enforcing(1, &["tenant write --prefix a/", "other read --prefix b/"]).await;

    site.run("tenant", "txn put a/1 v");
    let before = site.client("tenant").await.timestamp().await.unwrap();
    let read = format!("txn get a/1 --at {before}");
    assert_eq!(site.run("tenant", &read), "v\n");

    site.run(ROOT, "unsafe-destroy-range a/ a0 --yes");
    site.fails("tenant", &read, "no longer has that past");

    let keys = cluster_control::gap_records::after(before);
    let mut request = meta::GetRequest::default();
    request.set_key(keys.start);
    request.set_range_end(keys.end);

    let pd = MetaStorageClient::new(site.channel("other", site.pd_address(0)));
    assert_eq!(pd.get(&request).unwrap().get_kvs(), []);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn barrier_from_before_the_enforcement_is_closed_to_other_names() {
    let site = Site::start(2, "").await;
    let channel = |name| site.channel(name, site.pd_address(FOLLOWER));
    let header = request_header(&PdClient::new(channel(ROOT)));

    let set_barrier = |name, id: &str, ttl_seconds| {
        let mut request = pdpb::UpdateServiceGCSafePointRequest::default();
        request.set_header(header.clone());
        request.set_service_id(id.into());
        request.set_safe_point(1);
        request.set_TTL(ttl_seconds);
        PdClient::new(channel(name)).update_service_gc_safe_point(&request)
    };

    // Without its record, this barrier is like one that was set without TLS.
    set_barrier("first", "ownerless", DAY_SECONDS).unwrap();
    let mut delete = etcd::DeleteRangeRequest::default();
    delete.set_key(BARRIER_OWNERS.into());
    KvClient::new(channel(ROOT)).delete_range(&delete).unwrap();

    set_barrier("first", "job", DAY_SECONDS).unwrap();
    site.enforce(&["first feed", "second feed"]);

    for id in ["ownerless", "job"] {
        for ttl_seconds in [0, DAY_SECONDS] {
            assert!(is_denied(set_barrier("second", id, ttl_seconds)), "{id}");
        }
    }
    assert!(!is_denied(set_barrier("first", "job", DAY_SECONDS)));
    assert!(!is_denied(set_barrier(ROOT, "ownerless", 0)));
}
