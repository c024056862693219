//! What other servers see of a node that has just joined its cluster, or is leaving it.

use std::sync::Arc;
use std::time::Duration;

use futures::executor::block_on;
use grpcio::{ChannelBuilder, Environment, RpcStatusCode};
use kvproto::healthpb::{
    HealthCheckRequest, HealthCheckResponse_ServingStatus as Status, HealthClient,
};
use kvproto::kvrpcpb::{GetLockWaitInfoRequest, PessimisticLockRequest};
use online_config::ReadableDuration;
use pd_client::{PdClient as _, RpcClient};
use runtime::Runtime;
use security::Security;
use server::Node;
use test_tools::requests;
use txn_types::TimeStamp;

use crate::fixture::{client, config, context, get_request, http_get, start, stop};
use crate::replicated::retried;

/// How long a request waits for a lock, and so delays the shutdown. The test needs two store
/// heartbeats a second apart within this time.
const LOCK_WAIT_SECS: u64 = 10;

fn lock_request(node: &Node, start_ts: TimeStamp) -> PessimisticLockRequest {
    let start_ts = start_ts.into_inner();
    let mut request = requests::pessimistic_lock(["k"], start_ts, start_ts);
    request.set_context(context(node));
    request.set_lock_ttl(60_000);
    request
}

fn assert_ready(node: &Node) {
    let (line, body) = http_get(node.addrs().status.unwrap(), "/ready?verbose=1");
    assert!(line.contains("200"), "{line} {body}");
}

#[test]
fn store_without_regions_is_ready_and_rejects_requests() {
    let (dir_a, dir_b) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let first = start(dir_a.path());
    let mut joining = config(dir_b.path());
    joining.pd.endpoints.clone_from(&first.addrs().pd);
    let node = Node::start(joining).unwrap();
    assert_eq!(node.identity().cluster_id, first.identity().cluster_id);
    assert_ne!(node.identity().store_id, first.identity().store_id);
    assert_eq!(node.identity().region.get_id(), 0);
    assert_ready(&node);

    let region_id = first.identity().region.get_id();
    let page = format!("/region/{region_id}");
    let (line, _) = http_get(node.addrs().status.unwrap(), &page);
    assert!(line.contains("404"), "{line}");
    let mut request = get_request(context(&first), b"k");
    request
        .mut_context()
        .mut_peer()
        .set_store_id(node.identity().store_id);
    let response = client(&node).raw_get(&request).unwrap();
    let missing = response.get_region_error().get_region_not_found();
    assert_eq!(missing.get_region_id(), region_id);
    stop(node);
    stop(first);
}

/// During shutdown the node rejects clients, but its port stays open and it still sends heartbeats
/// to PD, until the requests that it has admitted have their responses.
#[test]
fn shutdown_rejects_clients_first_and_closes_the_port_last() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = config(dir.path());
    config.server.graceful_shutdown_timeout = ReadableDuration::secs(60);
    config.raftstore.pd_store_heartbeat_tick_interval = ReadableDuration::millis(100);
    config.pessimistic_txn.wait_for_lock_timeout = ReadableDuration::secs(LOCK_WAIT_SECS);
    let node = Node::start(config).unwrap();

    let runtime = Runtime::system("stop-test", 1).unwrap();
    let env = Arc::new(Environment::new(1));
    let pd = pd_client::Config::new(node.addrs().pd.clone());
    let pd = RpcClient::connect(pd, Security::disabled(), env.clone(), &runtime);
    let pd = block_on(pd).unwrap();
    let store_id = node.identity().store_id;
    let health = HealthClient::new(ChannelBuilder::new(env).connect(&node.addrs().advertised));
    let client = client(&node);

    // The second transaction stays in flight, because it waits for the lock of the first.
    let next_lock_request = || lock_request(&node, block_on(pd.get_tso(1)).unwrap());
    let locked = client.kv_pessimistic_lock(&next_lock_request()).unwrap();
    assert!(
        locked.get_errors().is_empty() && !locked.has_region_error(),
        "{locked:?}"
    );

    let waiting = client
        .kv_pessimistic_lock_async(&next_lock_request())
        .unwrap();
    retried(&runtime, "no request waits for the lock", || {
        let waits = client.get_lock_wait_info(&GetLockWaitInfoRequest::default());
        !waits.unwrap().get_entries().is_empty()
    });

    let request = get_request(context(&node), b"k");

    let is_busy = || block_on(pd.get_store(store_id)).unwrap().1.get_is_busy();
    assert!(!is_busy());

    let stopping = runtime.spawner.spawn_dedicated("stop", node.shutdown());
    retried(&runtime, "the node still admits requests", || {
        client.raw_get(&request).is_err()
    });

    let rejected = client.raw_get(&request);
    let Err(grpcio::Error::RpcFailure(status)) = rejected else {
        panic!("{rejected:?}");
    };
    assert_eq!(status.code(), RpcStatusCode::UNAVAILABLE, "{status:?}");
    assert!(status.message().contains("stopping"), "{status:?}");
    let checked = health.check(&HealthCheckRequest::default()).unwrap();
    assert_eq!(checked.get_status(), Status::NOT_SERVING);
    // Heartbeat timestamps have a resolution of 1 s.
    let last_report = || {
        let (_, stats) = block_on(pd.get_store(store_id)).unwrap();
        stats.get_interval().get_end_timestamp()
    };
    let before = last_report();
    while last_report() < before + 2 {
        block_on(runtime.timer.sleep(Duration::from_millis(50)));
    }
    assert!(is_busy(), "leaders could be moved to a store that stops");

    let response = block_on(waiting).unwrap();
    assert!(response.get_errors()[0].has_locked(), "{response:?}");
    block_on(stopping).unwrap();
    health.check(&HealthCheckRequest::default()).unwrap_err();
    pd.close();
    runtime.shutdown();
}
