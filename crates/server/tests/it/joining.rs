//! Nodes on an engine whose regions other stores have as well: neither the start nor the stop may wait for a region
//! while it keeps the others out.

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

/// A node, how its region gets a leader, and the writes that have come.
struct Led {
    node: Node,
    elect: oneshot::Sender<()>,
    writes: mpsc::UnboundedReceiver<()>,
}

impl Led {
    fn start(config: Config) -> Led {
        let (elect, elected) = oneshot::channel();
        let (told, writes) = mpsc::unbounded();
        let node = NodeBuilder::new(config)
            .start_with(MemEngines::new(), |on| {
                TestRegions::open(on, elected.shared(), told)
            })
            .unwrap();
        Led {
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
fn a_store_without_a_region_is_ready_and_refuses_what_it_has_not() {
    let (dir_a, dir_b) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let first = start(dir_a.path());
    let mut joining = config(dir_b.path());
    joining.pd.endpoints.clone_from(&first.addrs().pd);
    let Led { node, .. } = Led::start(joining);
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
    let answer = client(&node).raw_get(&request).unwrap();
    let missing = answer.get_region_error().get_region_not_found();
    assert_eq!(missing.get_region_id(), region_id);
    stop(node);
    stop(first);
}

#[test]
fn a_node_starts_before_its_region_has_a_leader() {
    let dir = tempfile::tempdir().unwrap();
    let Led { node, elect, .. } = Led::start(config(dir.path()));
    assert_ready(&node);

    // What comes early waits for its region, and its client no longer than it likes.
    let client = client(&node);
    let request = put_request(&node);
    let soon = CallOption::default().timeout(Duration::from_millis(100));
    client.raw_put_opt(&request, soon).unwrap_err();
    let waiting = client.raw_put_async(&request).unwrap();
    elect.send(()).unwrap();
    let answer = block_on(waiting).unwrap();
    assert!(!answer.has_region_error(), "{answer:?}");
    assert_eq!(get(&node, b"k"), Some(b"v".to_vec()));
    stop(node);
}

/// While a node stops, stores still reach it and the placement driver hears of it; its clients are sent away. So a write
/// that was admitted is answered, although it needs the others.
#[test]
fn a_stop_refuses_clients_first_and_ends_the_transport_last() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = config(dir.path());
    config.server.graceful_shutdown_timeout = ReadableDuration::secs(60);
    config.raftstore.pd_store_heartbeat_tick_interval = ReadableDuration::millis(100);
    let Led {
        node,
        elect,
        mut writes,
    } = Led::start(config);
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
    let refused = loop {
        let soon = CallOption::default().timeout(Duration::from_millis(100));
        match client.raw_put_opt(&request, soon) {
            // It came before the stop.
            Err(grpcio::Error::RpcFailure(status))
                if status.code() == RpcStatusCode::DEADLINE_EXCEEDED => {}
            other => break other,
        }
    };
    let Err(grpcio::Error::RpcFailure(status)) = refused else {
        panic!("{refused:?}");
    };
    assert_eq!(status.code(), RpcStatusCode::UNAVAILABLE, "{status:?}");
    assert!(status.message().contains("stopping"), "{status:?}");
    let told = health.check(&HealthCheckRequest::default()).unwrap();
    assert_eq!(told.get_status(), Status::NOT_SERVING);
    // Reports count in seconds.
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
    let answer = block_on(waiting).unwrap();
    assert!(!answer.has_region_error(), "{answer:?}");
    block_on(stopping).unwrap();
    health.check(&HealthCheckRequest::default()).unwrap_err();
    pd.close();
    runtime.shutdown();
}
