//! Test nodes, clients and a plain HTTP request.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use grpcio::{ChannelBuilder, Environment};
use kvproto::kvrpcpb::{Context, RawGetRequest, RawPutRequest};
use kvproto::tikvpb::TikvClient;
use online_config::ReadableDuration;
use server::Node;
use server::config::Config;
use test_tools::requests;

/// Returns a configuration in which the OS chooses all ports.
pub(crate) fn config(data_dir: &Path) -> Config {
    let mut config = Config::default();
    config.storage.data_dir = data_dir.to_owned();
    config.server.addr = "127.0.0.1:0".to_owned();
    config.server.status_addr = "127.0.0.1:0".to_owned();
    config.server.grpc_concurrency = 1;
    config.server.graceful_shutdown_timeout = ReadableDuration(Duration::from_secs(2));
    config.pd.embedded.addr = "127.0.0.1:0".to_owned();
    // Requests address the single region that covers all keys.
    config.pd.embedded.separate_keyspaces = false;
    config
}

pub(crate) fn start(data_dir: &Path) -> Node {
    Node::start(config(data_dir)).unwrap()
}

pub(crate) fn stop(node: Node) {
    futures::executor::block_on(node.shutdown());
}

pub(crate) fn client(node: &Node) -> TikvClient {
    let env = Arc::new(Environment::new(1));
    TikvClient::new(ChannelBuilder::new(env).connect(&node.addrs().advertised))
}

pub(crate) fn context(node: &Node) -> Context {
    let identity = node.identity();
    let mut context = Context::default();
    context.set_region_id(identity.region.get_id());
    context.set_region_epoch(identity.region.get_region_epoch().clone());
    context.set_peer(identity.peer.clone());
    context.set_cluster_id(identity.cluster_id);
    context
}

pub(crate) fn put_request(context: Context, key: &[u8], value: &[u8]) -> RawPutRequest {
    let mut request = requests::raw_put(key, value);
    request.set_context(context);
    request
}

pub(crate) fn get_request(context: Context, key: &[u8]) -> RawGetRequest {
    let mut request = requests::raw_get(key);
    request.set_context(context);
    request
}

pub(crate) fn put(node: &Node, key: &[u8], value: &[u8]) {
    let request = put_request(context(node), key, value);
    let response = client(node).raw_put(&request).unwrap();
    assert!(
        response.get_error().is_empty() && !response.has_region_error(),
        "{response:?}"
    );
}

pub(crate) fn get(node: &Node, key: &[u8]) -> Option<Vec<u8>> {
    let request = get_request(context(node), key);
    let mut response = client(node).raw_get(&request).unwrap();
    assert!(
        response.get_error().is_empty() && !response.has_region_error(),
        "{response:?}"
    );
    (!response.get_not_found()).then(|| response.take_value())
}

/// Sends a GET and returns the status line and the body.
pub(crate) fn http_get(addr: SocketAddr, path: &str) -> (String, String) {
    http_request(addr, "GET", path)
}

/// Sends a request without a body, and returns the status line and the body of the response.
pub(crate) fn http_request(addr: SocketAddr, method: &str, path: &str) -> (String, String) {
    let mut stream = TcpStream::connect(addr).unwrap();
    write!(
        stream,
        "{method} {path} HTTP/1.1\r\nHost: test\r\nConnection: close\r\n\r\n"
    )
    .unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    (head.lines().next().unwrap().to_owned(), body.to_owned())
}
