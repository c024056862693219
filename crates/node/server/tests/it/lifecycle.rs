//! Startup, shutdown and restart; two nodes in one process; startup errors.

use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::executor::block_on;
use grpcio::{ChannelBuilder, Environment, ServiceBuilder};
use kvproto::healthpb::{
    HealthCheckRequest, HealthCheckResponse_ServingStatus as Status, HealthClient,
};
use kvproto::kvrpcpb::{
    FlashbackToVersionRequest, FlashbackToVersionResponse, PrepareFlashbackToVersionRequest,
    PrepareFlashbackToVersionResponse,
};
use online_config::ReadableDuration;
use rustix::net::sockopt::set_socket_reuseaddr;
use rustix::net::{AddressFamily, SocketType, bind, getsockname, listen, socket};
use server::{Error, Node, NodeBuilder};

use crate::fixture::{client, config, context, get, get_request, http_get, put, start, stop};

#[test]
fn a_restart_keeps_data_and_ids() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(dir.path());
    let identity = node.identity().clone();
    put(&node, b"k", b"v");
    stop(node);

    let node = start(dir.path());
    assert_eq!(*node.identity(), identity);
    assert_eq!(get(&node, b"k"), Some(b"v".to_vec()));
    // Dropping the node also shuts it down.
    drop(node);
    drop(start(dir.path()));
}

/// The first region is split at the keyspace boundaries, and embedding programs address the region
/// of the identity in their requests.
#[test]
fn identity_region_is_not_split_after_startup() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = config(dir.path());
    config.pd.embedded.separate_keyspaces = true;
    let node = Node::start(config.clone()).unwrap();
    let region = node.identity().region.clone();
    assert_eq!(region.get_start_key(), b"");
    assert_ne!(region.get_end_key(), b"");
    put(&node, b"k", b"v");
    stop(node);

    let node = Node::start(config).unwrap();
    assert_eq!(node.identity().region, region);
    assert_eq!(get(&node, b"k"), Some(b"v".to_vec()));
    stop(node);
}

/// After a restart during a flashback, the client that began it must be able to finish it.
#[test]
fn node_restarts_with_a_region_in_flashback() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(dir.path());
    let mut request = PrepareFlashbackToVersionRequest::default();
    request.set_context(context(&node));
    request.set_version(1);
    request.set_start_ts(2);
    let response = client(&node).kv_prepare_flashback_to_version(&request);
    assert_eq!(
        response.unwrap(),
        PrepareFlashbackToVersionResponse::default()
    );
    stop(node);

    let node = start(dir.path());
    let mut request = FlashbackToVersionRequest::default();
    request.set_context(context(&node));
    request.set_version(1);
    request.set_start_ts(2);
    request.set_commit_ts(3);
    let response = client(&node).kv_flashback_to_version(&request).unwrap();
    assert_eq!(response, FlashbackToVersionResponse::default());
    put(&node, b"k", b"v");
    stop(node);
}

#[test]
fn two_nodes_in_one_process_are_independent() {
    let (dir_a, dir_b) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (a, b) = (start(dir_a.path()), start(dir_b.path()));
    assert_ne!(a.identity().cluster_id, b.identity().cluster_id);
    put(&a, b"k", b"v");
    assert_eq!(get(&b, b"k"), None);
    stop(a);
    assert_eq!(get(&b, b"k"), None);
    stop(b);
}

#[test]
fn data_directory_in_use_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(dir.path());
    let error = NodeBuilder::new(config(dir.path()))
        .start()
        .err()
        .unwrap()
        .to_string();
    assert!(error.contains("in use by another server"), "{error}");
    put(&node, b"k", b"v");
    stop(node);
}

#[test]
fn address_in_use_is_reported_with_its_key() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = taken.local_addr().unwrap().to_string();
    for key in ["server.addr", "server.status-addr", "pd.embedded.addr"] {
        let dir = tempfile::tempdir().unwrap();
        let mut config = config(dir.path());
        match key {
            "server.addr" => config.server.addr.clone_from(&addr),
            "server.status-addr" => config.server.status_addr.clone_from(&addr),
            _ => config.pd.embedded.addr.clone_from(&addr),
        }
        let error = NodeBuilder::new(config).start().err().unwrap();
        let text = error.to_string();
        let last = key.rsplit('.').next().unwrap();
        assert!(
            text.contains(last) && text.contains("in use") && text.contains(&addr),
            "{text}"
        );
    }
}

/// Two servers that start concurrently can both find the address free.
#[test]
fn address_taken_during_startup_fails_the_start() {
    let other = socket(AddressFamily::INET, SocketType::STREAM, None).unwrap();
    set_socket_reuseaddr(&other, true).unwrap();
    bind(&other, &SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
    let addr = SocketAddr::try_from(getsockname(&other).unwrap()).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let mut config = config(dir.path());
    config.server.addr = addr.to_string();
    // When the node creates its services it has reserved all addresses but is not listening yet.
    let take = move || {
        listen(&other, 1).unwrap();
        ServiceBuilder::new().build()
    };
    let rejected = NodeBuilder::new(config).service(Box::new(take));
    let error = rejected.start().err().unwrap();
    let text = error.to_string();
    assert!(text.contains(&format!("cannot listen on {addr}")), "{text}");
}

#[test]
fn invalid_configuration_is_rejected_before_any_write() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("never");
    let mut config = config(&path);
    config.storage.api_version = 2;
    let error = NodeBuilder::new(config).start().err().unwrap();
    assert!(matches!(error, Error::Config(_)), "{error}");
    assert!(!path.exists());
}

#[test]
fn data_of_one_cluster_is_not_served_in_another() {
    let (dir_a, dir_b) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    stop(start(dir_a.path()));
    let other = start(dir_b.path());
    let mut config = config(dir_a.path());
    config.pd.endpoints.clone_from(&other.addrs().pd);
    let error = NodeBuilder::new(config).start().err().unwrap();
    assert!(
        matches!(
            error,
            Error::DataDir(data_dir::Error::ClusterIdMismatch { .. })
        ),
        "{error}"
    );
    stop(other);
}

#[test]
fn health_and_readiness_follow_the_node() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(dir.path());
    let env = Arc::new(Environment::new(1));
    let channel = ChannelBuilder::new(env).connect(&node.addrs().advertised);
    let health = HealthClient::new(channel);
    let response = health.check(&HealthCheckRequest::default()).unwrap();
    assert_eq!(response.get_status(), Status::SERVING);
    let (line, _) = http_get(node.addrs().status.unwrap(), "/ready");
    assert!(line.contains("200"), "{line}");
    stop(node);
    assert!(health.check(&HealthCheckRequest::default()).is_err());
}

#[test]
fn request_for_another_cluster_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(dir.path());
    let mut context = context(&node);
    context.set_cluster_id(context.get_cluster_id() + 1);
    match client(&node).raw_get(&get_request(context, b"k")) {
        Err(grpcio::Error::RpcFailure(status)) => {
            assert_eq!(status.code(), grpcio::RpcStatusCode::INVALID_ARGUMENT);
        }
        other => panic!("{other:?}"),
    }
    stop(node);
}

#[test]
fn shutdown_ends_watchers_and_ignores_idle_connections() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = config(dir.path());
    config.server.graceful_shutdown_timeout = ReadableDuration::secs(60);
    let node = NodeBuilder::new(config).start().unwrap();
    let silent = TcpStream::connect(node.addrs().listen.unwrap()).unwrap();
    let env = Arc::new(Environment::new(1));
    let channel = ChannelBuilder::new(env).connect(&node.addrs().advertised);
    let health = HealthClient::new(channel);
    let mut watched = health.watch(&HealthCheckRequest::default()).unwrap();
    let mut next = || block_on(watched.next()).map(|message| message.map(|it| it.get_status()));
    assert_eq!(next().unwrap().unwrap(), Status::SERVING);

    let clock = runtime::Clock::system();
    let began = clock.now();
    stop(node);
    assert!(clock.now().saturating_duration_since(began) < Duration::from_secs(30));
    assert_eq!(next().unwrap().unwrap(), Status::NOT_SERVING);
    assert!(next().is_none_or(|message| message.is_err()));
    drop(silent);
}
