//! Reads as the official clients send them: large responses, and timestamps after a TSO jump.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::sync::Arc;

use grpcio::{ChannelBuilder, Environment};
use kvproto::kvrpcpb::RawScanRequest;
use kvproto::tikvpb::TikvClient;
use runtime::Runtime;
use server::Node;
use test_tools::requests;
use txn_types::TimeStamp;

use crate::fixture::{client, context, put, start, stop};

#[test]
fn large_response_reaches_the_client() {
    const VALUES: usize = 70;
    let dir = tempfile::tempdir().unwrap();
    let node = start(dir.path());
    let value = vec![b'v'; 1 << 20];
    for n in 0..VALUES {
        put(&node, format!("k{n:03}").as_bytes(), &value);
    }
    // Like the official clients, set no message size limit.
    let channel = ChannelBuilder::new(Arc::new(Environment::new(1)))
        .max_receive_message_len(-1)
        .connect(&node.addrs().advertised);
    let mut request = RawScanRequest::default();
    request.set_context(context(&node));
    request.set_limit(10_240);
    let response = TikvClient::new(channel).raw_scan(&request).unwrap();
    assert!(!response.has_region_error(), "{response:?}");
    let whole = response.get_kvs().iter().filter(|kv| kv.value == value);
    assert_eq!(whole.count(), VALUES);
    stop(node);
}

/// Resets PD's TSO, as a restore does.
fn reset_ts(node: &Node, to: TimeStamp) {
    let address = node.addrs().pd[0].trim_start_matches("http://").to_owned();
    let mut stream = TcpStream::connect(&address).unwrap();
    let body = format!("{{\"tso\": \"{}\"}}", to.into_inner());
    write!(
        stream,
        "POST /pd/api/v1/admin/reset-ts HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\
         Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    )
    .unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
}

#[test]
fn tso_jump_fails_no_read() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(dir.path());
    let runtime = Runtime::system("test", 1).unwrap();
    let millis = runtime.clock.unix_millis();
    let get = |ahead_secs: u64| {
        let ts = TimeStamp::compose(millis + ahead_secs * 1000, 0);
        let mut request = requests::get("k", ts.into_inner());
        request.set_context(context(&node));
        client(&node).kv_get(&request).unwrap()
    };
    let rejected = get(600);
    let message = rejected.get_region_error().get_message();
    assert!(message.contains("invalid max_ts update"), "{rejected:?}");
    reset_ts(&node, TimeStamp::compose(millis + 600_000, 0));
    let response = get(600);
    assert!(
        response.get_not_found() && !response.has_region_error(),
        "{response:?}"
    );
    stop(node);
    runtime.shutdown();
}
