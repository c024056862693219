//! gRPC limits: streams per connection, keepalive, message size and compression.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::Duration;

use futures::executor::block_on;
use futures::{FutureExt as _, StreamExt as _};
use grpcio::{
    Channel, ChannelBuilder, CompressionAlgorithms, Environment, RpcStatus, RpcStatusCode,
};
use kvproto::compression::INFLATED_BYTES_MAX;
use kvproto::healthpb::{HealthCheckRequest, HealthClient};
use kvproto::pdpb::{GetMembersRequest, PdClient};
use kvproto::tikvpb::TikvClient;
use online_config::{ReadableDuration, ReadableSize};
use server::NodeBuilder;
use test_tools::tier::time_limit;

use crate::fixture::{client, config, context, get, put, put_request, stop};

#[test]
fn a_connection_has_no_more_streams_than_allowed() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = config(dir.path());
    config.server.grpc_concurrent_stream = 2;
    let node = NodeBuilder::new(config).start().unwrap();
    let env = Arc::new(Environment::new(1));
    // Otherwise channels to the same address share a connection.
    let channel = ChannelBuilder::new(env)
        .use_local_subchannel_pool(true)
        .connect(&node.addrs().advertised);
    let health = HealthClient::new(channel);
    let request = HealthCheckRequest::default();
    let mut watches: Vec<_> = (0..2).map(|_| health.watch(&request).unwrap()).collect();
    for watch in &mut watches {
        block_on(watch.next()).unwrap().unwrap();
    }
    let mut third = health.check_async(&request).unwrap();
    // Meanwhile serve another connection, long enough for the third stream to have been served too.
    for n in 0..20u8 {
        put(&node, b"k", &[n]);
        assert!((&mut third).now_or_never().is_none(), "after {n}");
    }
    for mut watch in watches {
        watch.cancel();
    }
    block_on(third).unwrap();
    stop(node);
}

#[test]
fn a_connection_whose_peer_is_silent_is_closed() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = config(dir.path());
    config.server.grpc_keepalive_time = ReadableDuration(Duration::from_secs(1));
    config.server.grpc_keepalive_timeout = ReadableDuration(Duration::from_secs(1));
    let node = NodeBuilder::new(config).start().unwrap();
    let mut silent = TcpStream::connect(node.addrs().listen.unwrap()).unwrap();
    silent
        .set_read_timeout(Some(time_limit(Duration::from_secs(30))))
        .unwrap();
    // Send the client preface and empty settings, then nothing, not even a ping ack.
    let settings = [0, 0, 0, 4, 0, 0, 0, 0, 0];
    silent
        .write_all(&[b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", &settings[..]].concat())
        .unwrap();
    let mut received = Vec::new();
    // A close or a reset ends the read before the timeout does.
    if let Err(error) = silent.read_to_end(&mut received) {
        assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset, "{error}");
    }
    assert!(!received.is_empty(), "the server sent no preface");
    put(&node, b"k", b"v");
    stop(node);
}

#[test]
fn oversized_message_is_rejected_and_the_next_is_served() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = config(dir.path());
    config.storage.storage.max_write_size = ReadableSize::mb(1);
    config.server.max_grpc_recv_msg_len = ReadableSize::mb(2);
    let node = NodeBuilder::new(config).start().unwrap();
    let mut request = put_request(context(&node), b"k", &vec![0; 3 << 20]);
    let client = client(&node);
    match client.raw_put(&request) {
        Err(grpcio::Error::RpcFailure(status)) => {
            assert_eq!(status.code(), RpcStatusCode::RESOURCE_EXHAUSTED, "{status}");
        }
        other => panic!("{other:?}"),
    }
    // Below the message limit but above the write limit, which yields a region error.
    request.set_value(vec![0; 3 << 19]);
    let response = client.raw_put(&request).unwrap();
    let error = response.get_region_error();
    assert!(error.has_raft_entry_too_large(), "{response:?}");
    put(&node, b"k", b"v");
    assert_eq!(get(&node, b"k").unwrap(), b"v");
    stop(node);
}

fn compressing_channel(address: &str, algorithm: CompressionAlgorithms) -> Channel {
    ChannelBuilder::new(Arc::new(Environment::new(1)))
        .default_compression_algorithm(algorithm)
        .connect(address)
}

fn failure_of<T: std::fmt::Debug>(outcome: grpcio::Result<T>) -> RpcStatus {
    match outcome {
        Err(grpcio::Error::RpcFailure(status)) => status,
        other => panic!("{other:?}"),
    }
}

#[test]
fn store_inflates_gzip_only_up_to_the_limit() {
    let dir = tempfile::tempdir().unwrap();
    let node = NodeBuilder::new(config(dir.path())).start().unwrap();
    let gzip = CompressionAlgorithms::GRPC_COMPRESS_GZIP;
    let client = TikvClient::new(compressing_channel(&node.addrs().advertised, gzip));

    let oversized = put_request(context(&node), b"k", &vec![0; INFLATED_BYTES_MAX]);
    let status = failure_of(client.raw_put(&oversized));
    let limit = format!("inflates to more than {INFLATED_BYTES_MAX} bytes");
    assert!(status.message().contains(&limit), "{status}");

    // gRPC sends the short value as it is, because gzip would make it longer.
    for value in [vec![7; 1], vec![7; 1 << 20]] {
        let request = put_request(context(&node), b"k", &value);
        client.raw_put(&request).unwrap();

        assert_eq!(get(&node, b"k").unwrap(), value);
    }
    stop(node);
}

#[test]
fn store_declines_deflate_and_pd_declines_gzip() {
    let dir = tempfile::tempdir().unwrap();
    let node = NodeBuilder::new(config(dir.path())).start().unwrap();

    let deflate = CompressionAlgorithms::GRPC_COMPRESS_DEFLATE;
    let store = TikvClient::new(compressing_channel(&node.addrs().advertised, deflate));
    let request = put_request(context(&node), b"k", &[0; 1000]);
    let status = failure_of(store.raw_put(&request));
    assert_eq!(status.code(), RpcStatusCode::UNIMPLEMENTED, "{status}");

    let gzip = CompressionAlgorithms::GRPC_COMPRESS_GZIP;
    let pd_address = node.addrs().pd[0].replace("http://", "");
    let pd = PdClient::new(compressing_channel(&pd_address, gzip));
    let status = failure_of(pd.get_members(&GetMembersRequest::default()));
    assert_eq!(status.code(), RpcStatusCode::UNIMPLEMENTED, "{status}");

    stop(node);
}

#[test]
fn message_beyond_the_grpc_quota_is_cut_off_before_its_end() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = config(dir.path());
    config.server.grpc_memory_pool_quota = ReadableSize::mb(16);
    let node = NodeBuilder::new(config).start().unwrap();

    // A store that has received the whole request responds with a region error instead.
    let request = put_request(context(&node), b"k", &vec![0; 64 << 20]);
    failure_of(client(&node).raw_put(&request));

    put(&node, b"k", b"v");
    stop(node);
}
