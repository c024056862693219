//! Mistakes, limits, and the requests of web pages. None of them may change a key.

use serde_json::json;
use test_cluster::exchange;

use super::{Api, assert_fails, failure, start, start_cluster, success};

async fn assert_has_no_key(api: Api) {
    assert_eq!(success(&api.get("/v1/kv").await)["items"], json!([]));
}

#[tokio::test]
async fn mistakes_get_their_code() {
    let (mut server, api) = start("").await;

    let invalid_requests = [
        ("PUT /v1/kv/", "v"),
        ("PUT /v1/kv/100%", "v"),
        ("PUT /v1/kv/k?lease=5", "v"),
        ("PUT /v1/kv/k?keyspace=shop", "v"),
        ("DELETE /v1/kv/k", "v"),
        ("GET /v1/kv?limit=0", ""),
        ("GET /v1/kv?reverse=yes", ""),
        ("GET /v1/kv?cursor=AA", ""),
        ("GET /v1/kv/k?at=yesterday", ""),
        ("GET /v1/watch?start=a&end=a", ""),
        ("POST /v1/txn", ""),
        (
            "POST /v1/txn",
            r#"{"success":[{"put":{"key":"k","value":"v"}}],"else":[]}"#,
        ),
    ];
    for (line, body) in invalid_requests {
        let response = api.send(line, &[], body.as_bytes()).await;
        assert_eq!(
            failure(&response),
            (400, "invalid_request".to_owned()),
            "{line}"
        );
    }

    for header in [("If-Match", "7"), ("Content-Encoding", "gzip")] {
        let response = api.send("PUT /v1/kv/k", &[header], b"v").await;
        assert_fails(&response, 400, "invalid_request");
    }

    assert_fails(&api.get("/v2/kv").await, 404, "unknown_path");
    let response = api.send("POST /v1/kv/k", &[], b"v").await;
    assert_fails(&response, 405, "method_not_allowed");
    assert_eq!(response.header("allow"), "GET, PUT, DELETE");

    assert_has_no_key(api).await;
    server.stop().await.unwrap();
}

#[tokio::test]
async fn request_beyond_a_limit_gets_413() {
    let config = "api.max-body-size = '64KiB'\nstorage.max-write-size = '32KiB'";
    let (mut server, api) = start(config).await;

    let put = json!({ "put": { "key": "k", "value": "v" } });
    let operations = json!({ "success": vec![put; 129] }).to_string();
    let long_key = format!("PUT /v1/kv/{}", "k".repeat(9000));

    // The client is still sending the first body when the server rejects it.
    let requests = [
        ("PUT /v1/kv/k", vec![0; 8 << 20]),
        ("PUT /v1/kv/k", vec![0; 48 << 10]),
        (&long_key, Vec::new()),
        ("POST /v1/txn", operations.into_bytes()),
    ];
    for (line, body) in requests {
        assert_fails(&api.send(line, &[], &body).await, 413, "too_large");
    }

    // The server does not wait for a declared body, and counts one without a declared length.
    let head = "PUT /v1/kv/k HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n";
    let chunk = "v".repeat(0x10001);
    for rest in [
        "Content-Length: 99999999999\r\n\r\n".to_owned(),
        format!("Transfer-Encoding: chunked\r\n\r\n10001\r\n{chunk}\r\n0\r\n\r\n"),
    ] {
        let response = exchange(api.0, format!("{head}{rest}").as_bytes()).await;
        assert!(response.unwrap().starts_with(b"HTTP/1.1 413"));
    }

    assert_has_no_key(api).await;
    server.stop().await.unwrap();
}

#[tokio::test]
async fn page_of_another_origin_can_neither_read_nor_write() {
    let (mut server, api) = start("api.allowed-hosts = ['kv.example']").await;
    let put = br#"{"success":[{"put":{"key":"k","value":"v"}}]}"#;

    let marks = [
        (("Origin", "http://page.example"), "forbidden_origin"),
        (("Sec-Fetch-Site", "cross-site"), "forbidden_origin"),
        (("Host", "page.example:20280"), "unknown_host"),
    ];
    for (header, code) in marks {
        assert_fails(&api.send("POST /v1/txn", &[header], put).await, 403, code);
        assert_fails(&api.send("GET /v1/kv", &[header], b"").await, 403, code);

        let preflight = api.send("OPTIONS /v1/kv/k", &[header], b"").await;
        assert_fails(&preflight, 403, code);
        assert_eq!(preflight.header("access-control-allow-origin"), "");
    }
    assert_has_no_key(api).await;

    success(&api.send("GET /v1/kv", &[("Host", "kv.example")], b"").await);
    server.stop().await.unwrap();
}

#[tokio::test]
async fn value_is_never_served_as_html() {
    let (mut server, api) = start("").await;
    let html = [("Content-Type", "text/html"), ("Accept", "text/html")];
    success(&api.send("PUT /v1/kv/page.html", &html, b"<script>").await);

    let response = api.send("GET /v1/kv/page.html", &html, b"").await;

    assert_eq!(response.header("content-type"), "application/octet-stream");
    assert_eq!(response.header("x-content-type-options"), "nosniff");
    assert!(
        response
            .header("content-security-policy")
            .contains("sandbox")
    );
    server.stop().await.unwrap();
}

/// PD and the region lose their quorum together, so the put fails before it sends anything.
#[tokio::test]
async fn server_without_a_quorum_is_unavailable() {
    let (mut cluster, apis) = start_cluster().await;
    let leader = cluster.pd_leader().await.unwrap();
    let survivor = (leader + 1) % cluster.servers.len();
    let api = apis[survivor];

    for (index, server) in cluster.servers.iter_mut().enumerate() {
        if index != survivor {
            server.kill().unwrap();
        }
    }

    assert_fails(
        &api.send("PUT /v1/kv/k", &[], b"v").await,
        503,
        "unavailable",
    );
}
