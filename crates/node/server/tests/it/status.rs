//! The pages of the status server.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;

use online_config::ReadableSize;
use server::config::Config;
use server::{Error, NodeBuilder};

use crate::fixture::{config, get, http_get, start, stop};

/// Sends a request and returns the head and the body of the response.
fn http(addr: SocketAddr, request: &str) -> (String, Vec<u8>) {
    let mut stream = TcpStream::connect(addr).unwrap();
    stream.write_all(request.as_bytes()).unwrap();
    let mut response = Vec::new();
    stream.read_to_end(&mut response).unwrap();
    let end = response.windows(4).position(|four| four == b"\r\n\r\n");
    let body = response.split_off(end.unwrap() + 4);
    (String::from_utf8(response).unwrap(), body)
}

fn post(addr: SocketAddr, path: &str, body: &str) -> (String, String) {
    let length = body.len();
    let (head, body) = http(
        addr,
        &format!(
            "POST {path} HTTP/1.1\r\nHost: a\r\nConnection: close\r\nContent-Length: \
             {length}\r\n\r\n{body}"
        ),
    );
    (head, String::from_utf8(body).unwrap())
}

#[test]
fn status_pages_are_served() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(dir.path());
    get(&node, b"k");
    let addr = node.addrs().status.unwrap();

    let (line, body) = http_get(addr, "/status");
    assert!(line.contains("200"), "{line}");
    let status: serde_json::Value = serde_json::from_str(&body).unwrap();
    assert_eq!(status["cluster_id"], node.identity().cluster_id);
    assert_eq!(status["store_id"], node.identity().store_id);

    let (_, body) = http_get(addr, "/config");
    let config: serde_json::Value = serde_json::from_str(&body).unwrap();
    assert_eq!(config["storage"]["api-version"], 1);
    assert_eq!(config["storage"]["enable-ttl"], false);
    assert_eq!(config["storage"]["scheduler-concurrency"], 524_288);
    assert_eq!(config["server"]["addr"], "127.0.0.1:0");

    let (_, body) = http_get(addr, "/metrics");
    assert!(
        body.contains("tikv_grpc_msg_duration_seconds_bucket{type=\"raw_get\""),
        "{body}"
    );
    assert!(
        body.contains("tikv_grpc_request_source_counter_vec{source=\"unknown\"}"),
        "{body}"
    );

    assert!(
        body.contains("tikv_store_size_bytes{type=\"capacity\"}"),
        "{body}"
    );

    for metric in [
        "tikv_critical_error_total{type=\"log\"}",
        "tikv_engine_write_stall{db=\"kv\",type=\"write_stall_total\"}",
        "process_start_time_seconds",
    ] {
        assert!(body.contains(metric), "{metric}: {body}");
    }

    for (path, response) in [
        ("/engine_type", "raft-kv"),
        ("/resource_groups", "[]"),
        ("/debug/pprof/heap_list", ""),
    ] {
        let (line, body) = http_get(addr, path);
        assert!(line.contains("200"), "{path}: {line}");
        assert_eq!(body, response, "{path}");
    }

    let (line, body) = http_get(addr, "/ready?verbose=1");
    assert!(line.contains("200"), "{line}");
    let ready: serde_json::Value = serde_json::from_str(&body).unwrap();
    assert_eq!(ready["serving"], true);
    assert_eq!(ready["placement_driver"], true);

    let (line, _) = http_get(addr, "/nothing");
    assert!(line.contains("404"), "{line}");
    stop(node);
}

#[test]
fn idle_connections_are_bounded_and_give_way() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(dir.path());
    let addr = node.addrs().status.unwrap();
    let idle: Vec<_> = (0..80)
        .map(|_| std::net::TcpStream::connect(addr).unwrap())
        .collect();
    drop(idle);
    let (line, _) = http_get(addr, "/ready");
    assert!(line.contains("200"), "{line}");
    stop(node);
}

#[test]
fn region_and_command_line_pages_are_served() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(dir.path());
    let addr = node.addrs().status.unwrap();
    let region = &node.identity().region;
    let (line, body) = http_get(addr, &format!("/region/{}", region.get_id()));
    assert!(line.contains("200"), "{line}");
    let page: serde_json::Value = serde_json::from_str(&body).unwrap();
    assert_eq!(page["region_state"]["id"], region.get_id());
    let store_id = node.identity().store_id;
    assert_eq!(page["region_state"]["peers"][0]["store_id"], store_id);
    assert_eq!(page["region_state"]["peers"][0]["role"], "Voter");
    let (_, body) = http_get(addr, "/debug/pprof/cmdline");
    let program = std::env::args().next().unwrap();
    assert!(body.starts_with(&program), "{body:?}");
    stop(node);
}

#[test]
fn metrics_are_gzipped_if_the_client_accepts_it() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(dir.path());
    let addr = node.addrs().status.unwrap();
    let (head, body) = http(
        addr,
        "GET /metrics HTTP/1.1\r\nHost: a\r\nConnection: close\r\nAccept-Encoding: gzip\r\n\r\n",
    );
    assert!(head.contains("content-encoding: gzip"), "{head}");
    assert!(
        head.contains("content-type: text/plain; version=0.0.4"),
        "{head}"
    );
    let mut text = String::new();
    flate2::read::GzDecoder::new(body.as_slice())
        .read_to_string(&mut text)
        .unwrap();
    assert!(text.contains("tikv_grpc_msg_duration_seconds"), "{text}");
    stop(node);
}

/// A node cannot change what it does not own: the logger and the allocator belong to the program.
#[test]
fn node_without_logger_and_heap_profiler_rejects_their_requests() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(dir.path());
    let addr = node.addrs().status.unwrap();
    let (head, body) = post(addr, "/config", "{\"log.level\": \"debug\"}");
    assert!(head.contains("400"), "{head}");
    assert!(body.contains("cannot be changed"), "{body}");
    let (line, body) = http_get(addr, "/debug/pprof/heap");
    assert!(line.contains("501"), "{line}");
    assert!(body.contains("no heap profiler"), "{body}");
    stop(node);
}

/// Returns the HTTP status of a `POST /config` that changes nothing, with a body of `length` bytes.
fn status_of_body(addr: SocketAddr, length: usize) -> String {
    let (head, _) = post(addr, "/config", &format!("{:length$}", "{}"));
    head.split(' ').nth(1).unwrap().to_owned()
}

#[test]
fn setting_is_set_by_the_program_changed_online_and_reloaded() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("tikv.toml");
    std::fs::write(&file, "").unwrap();

    let mut config = config(&dir.path().join("data"));
    config.server.status_max_body_size = ReadableSize::kb(1);
    let node = NodeBuilder::new(config)
        .config_file(file.clone())
        .start()
        .unwrap();
    let addr = node.addrs().status.unwrap();

    assert_eq!(status_of_body(addr, 1024), "200");
    assert_eq!(status_of_body(addr, 1025), "413");

    // A change takes effect, shows in `/config` and reaches the file.
    let (head, body) = post(
        addr,
        "/config",
        r#"{"server.status-max-body-size": "2KiB"}"#,
    );
    assert!(head.contains("200"), "{head} {body}");
    assert_eq!(status_of_body(addr, 1025), "200");

    for path in ["/config", "/config?full=true"] {
        let (_, body) = http_get(addr, path);
        let shown: serde_json::Value = serde_json::from_str(&body).unwrap();
        assert_eq!(shown["server"]["status-max-body-size"], "2KiB");
    }

    let saved = Config::from_file(&file).unwrap().config;
    assert_eq!(saved.server.status_max_body_size, ReadableSize::kb(2));

    // A change is validated.
    let (head, body) = post(addr, "/config", r#"{"server.status-max-body-size": "1B"}"#);
    assert!(head.contains("400"), "{head}");
    assert!(body.contains("must be from 1KiB to 1MiB"), "{body}");

    // A reload reads the key from the file.
    std::fs::write(&file, "server.status-max-body-size = '1KiB'").unwrap();
    let reload = "PUT /config/reload HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n";
    let (head, _) = http(addr, reload);
    assert!(head.contains("200"), "{head}");
    assert_eq!(status_of_body(addr, 1025), "413");

    stop(node);
}

#[test]
fn invalid_setting_fails_the_startup() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = config(dir.path());
    config.server.status_max_body_size = ReadableSize::gb(1);

    let started = NodeBuilder::new(config).start();

    let Err(Error::Config(node_config::Error::Invalid(problems))) = started else {
        panic!("the configuration was accepted");
    };
    assert_eq!(problems[0].key, "server.status-max-body-size");
}

/// Two nodes in one process share the log but have separate configurations.
#[test]
fn config_change_affects_only_one_node() {
    let output: Box<dyn std::io::Write + Send> = Box::new(std::io::sink());
    let log = logger::Config::default();
    let (_, guard) = logger::scoped(&log, output, Arc::new(|| 0));
    let guard = Arc::new(guard);
    let (dir_a, dir_b) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let start = |dir: &std::path::Path| {
        NodeBuilder::new(config(dir))
            .log(guard.clone())
            .start()
            .unwrap()
    };
    let (a, b) = (start(dir_a.path()), start(dir_b.path()));
    let change = "{\"raftstore.pd-heartbeat-tick-interval\": \"7s\"}";
    let (head, body) = post(a.addrs().status.unwrap(), "/config", change);
    assert!(head.contains("200"), "{head} {body}");
    let interval = |node: &server::Node| {
        let (_, body) = http_get(node.addrs().status.unwrap(), "/config");
        let config: serde_json::Value = serde_json::from_str(&body).unwrap();
        config["raftstore"]["pd-heartbeat-tick-interval"].clone()
    };
    assert_eq!(interval(&a), "7s");
    assert_eq!(interval(&b), "1m");
    stop(a);
    stop(b);
}
