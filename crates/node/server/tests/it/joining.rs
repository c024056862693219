//! Nodes whose regions depend on other stores: neither startup nor shutdown may wait for a region
//! while those stores cannot reach the node.

use std::sync::Arc;
use std::time::Duration;

use futures::channel::{mpsc, oneshot};
use futures::executor::block_on;
use futures::{FutureExt as _, StreamExt as _};
use grpcio::{CallOption, ChannelBuilder, Environment, RpcStatusCode};
use kvproto::healthpb::{
    HealthCheckRequest, HealthCheckResponse_ServingStatus as Status, HealthClient,
};
use kvproto::kvrpcpb::{RawGetRequest, RawPutRequest};
use online_config::ReadableDuration;
use pd_client::{PdClient as _, RpcClient};
use runtime::Runtime;
use security::Security;
use server::config::Config;
use server::{Node, NodeBuilder};

use crate::fixture::{MemEngines, client, config, context, get, http_get, start, stop};
use crate::regions::TestRegions;

/// A node, the trigger that gives its region a leader, and the writes that it has received.
struct GatedNode {
    node: Node,
    elect: oneshot::Sender<()>,
    writes: mpsc::UnboundedReceiver<()>,
}

impl GatedNode {
    fn start(config: Config) -> GatedNode {
        let (elect, elected) = oneshot::channel();
        let (write_tx, writes) = mpsc::unbounded();
        let node = NodeBuilder::new(config)
            .start_with(MemEngines::new(), |on| {
                TestRegions::open(on, elected.shared(), write_tx)
            })
            .unwrap();
        GatedNode {
            node,
            elect,
            writes,
        }
    }
}

fn put_request(node: &Node) -> RawPutRequest {
    let mut request = RawPutRequest::default();
    request.set_context(context(node));
    request.set_key(b"k".to_vec());
    request.set_value(b"v".to_vec());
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
    let GatedNode { node, .. } = GatedNode::start(joining);
    assert_eq!(node.identity().cluster_id, first.identity().cluster_id);
    assert_ne!(node.identity().store_id, first.identity().store_id);
    assert_eq!(node.identity().region.get_id(), 0);
    assert_ready(&node);

    let region_id = first.identity().region.get_id();
    let page = format!("/region/{region_id}");
    let (line, _) = http_get(node.addrs().status.unwrap(), &page);
    assert!(line.contains("404"), "{line}");
    let mut request = RawGetRequest::default();
    request.set_context(context(&first));
    request.set_key(b"k".to_vec());
    let response = client(&node).raw_get(&request).unwrap();
    let missing = response.get_region_error().get_region_not_found();
    assert_eq!(missing.get_region_id(), region_id);
    stop(node);
    stop(first);
}

#[test]
fn a_node_starts_before_its_region_has_a_leader() {
    let dir = tempfile::tempdir().unwrap();
    let GatedNode { node, elect, .. } = GatedNode::start(config(dir.path()));
    assert_ready(&node);

    // An early request waits for its region, up to the client's deadline.
    let client = client(&node);
    let request = put_request(&node);
    let soon = CallOption::default().timeout(Duration::from_millis(100));
    client.raw_put_opt(&request, soon).unwrap_err();
    let waiting = client.raw_put_async(&request).unwrap();
    elect.send(()).unwrap();
    let response = block_on(waiting).unwrap();
    assert!(!response.has_region_error(), "{response:?}");
    assert_eq!(get(&node, b"k"), Some(b"v".to_vec()));
    stop(node);
}

/// During shutdown the node rejects clients, but other stores still reach it and it still sends
/// heartbeats to PD. So an admitted write completes even though it needs the other stores.
#[test]
fn shutdown_rejects_clients_first_and_stops_the_transport_last() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = config(dir.path());
    config.server.graceful_shutdown_timeout = ReadableDuration::secs(60);
    config.raftstore.pd_store_heartbeat_tick_interval = ReadableDuration::millis(100);
    let GatedNode {
        node,
        elect,
        mut writes,
    } = GatedNode::start(config);
    let runtime = Runtime::system("stop-test", 1).unwrap();
    let env = Arc::new(Environment::new(1));
    let pd = pd_client::Config::new(node.addrs().pd.clone());
    let pd = RpcClient::connect(pd, Security::disabled(), env.clone(), &runtime);
    let pd = block_on(pd).unwrap();
    let store_id = node.identity().store_id;
    let health = HealthClient::new(ChannelBuilder::new(env).connect(&node.addrs().advertised));
    let client = client(&node);
    let request = put_request(&node);

    let waiting = client.raw_put_async(&request).unwrap();
    block_on(writes.next()).unwrap();
    let is_busy = || block_on(pd.get_store(store_id)).unwrap().1.get_is_busy();
    assert!(!is_busy());
    let stopping = runtime.spawner.spawn_dedicated("stop", node.shutdown());
    let rejected = loop {
        let soon = CallOption::default().timeout(Duration::from_millis(100));
        match client.raw_put_opt(&request, soon) {
            // It arrived before the shutdown.
            Err(grpcio::Error::RpcFailure(status))
                if status.code() == RpcStatusCode::DEADLINE_EXCEEDED => {}
            other => break other,
        }
    };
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

    elect.send(()).unwrap();
    let response = block_on(waiting).unwrap();
    assert!(!response.has_region_error(), "{response:?}");
    block_on(stopping).unwrap();
    health.check(&HealthCheckRequest::default()).unwrap_err();
    pd.close();
    runtime.shutdown();
}
