//! The caller's role in the HTTP API, whose own client has the certificate of a node.

use client::{Gateway, KeySpan};
use futures::StreamExt as _;
use serde_json::Value;
use test_cluster::{Trust, get};
use tokio::io::{
    AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWriteExt as _, BufReader,
};
use txn_types::reserved;

use super::locks::hold_lock;
use super::site::{ROOT, Site, reference_table};
use crate::failures::eventually;

const GRANTS: [&str; 3] = [
    "writer write --prefix a/",
    "reader read --prefix a/",
    "watcher feed --prefix a/",
];

async fn start_site() -> Site {
    start_with("", &GRANTS).await
}

async fn start_with(config: &str, grants: &[&str]) -> Site {
    let mut site = Site::new();
    site.add(site.server("node", config).with_api()).await;
    site.enforce(grants);
    site
}

/// Opens a connection with the certificate `name`, and sends the head of a request.
async fn send_head(
    site: &Site,
    name: &str,
    head: &str,
) -> anyhow::Result<impl AsyncRead + Unpin + use<>> {
    let address = site.servers[0].api_address();
    let mut connection = site.trust(name).connect(address).await?;

    let head = format!("{head}\r\nHost: localhost\r\n\r\n");
    connection.write_all(head.as_bytes()).await?;
    Ok(connection)
}

/// Returns whether the policy rejects a request, such as `GET /v1/kv`.
async fn is_rejected(site: &Site, trust: &Trust, line: &str, body: &str) -> bool {
    let (method, path) = line.split_once(' ').unwrap();
    let address = site.servers[0].api_address();

    let response = trust.request(address, method, path, body.as_bytes());
    let response = response.await.unwrap();

    let error: Value = serde_json::from_str(&response.body).unwrap_or_default();
    assert_eq!(response.status == 403, error["code"] == "permission_denied");
    response.status == 403
}

#[tokio::test]
async fn each_route_needs_its_role_on_its_keys() {
    let site = start_site().await;
    let routes = reference_table("Routes of the HTTP API");
    assert_eq!(routes.len(), 8);

    for (name, roles) in [
        ("guest", &["any"][..]),
        ("reader", &["any", "read"]),
        ("writer", &["any", "read", "write"]),
        ("watcher", &["any", "read", "feed"]),
    ] {
        let trust = site.trust(name);

        for (route, prefix) in routes
            .iter()
            .flat_map(|route| [(route, "a/"), (route, "b/")])
        {
            let put = format!(r#"{{"success":[{{"put":{{"key":"{prefix}","value":""}}}}]}}"#);

            // A watch that is admitted then fails for its time, instead of streaming.
            let (line, body) = match route[0] {
                "GET /v1/kv" => (format!("GET /v1/kv?prefix={prefix}"), ""),
                "GET /v1/watch" => (format!("GET /v1/watch?prefix={prefix}&after=never"), ""),
                "POST /v1/txn" => (route[0].to_owned(), put.as_str()),
                line => (line.replace("{key}", prefix), ""),
            };

            let is_allowed = roles.contains(&route[1]) && (prefix == "a/" || route[1] == "any");
            let is_rejected = is_rejected(&site, &trust, &line, body).await;
            assert_eq!(is_rejected, !is_allowed, "{name}: {line} {body}");
        }
    }

    assert_eq!(site.client(ROOT).await.get("b/").await, Ok(None));
}

#[tokio::test]
async fn transaction_needs_its_role_on_every_key_of_both_lists() {
    let site = start_site().await;
    let get_own = r#""success":[{"get":{"key":"a/1"}}]"#;

    let cases = [
        ("reader", "", false),
        ("reader", r#","failure":[{"delete":{"key":"a/1"}}]"#, true),
        ("writer", r#","failure":[{"delete":{"key":"a/1"}}]"#, false),
        ("writer", r#","failure":[{"get":{"key":"b/1"}}]"#, true),
        (
            "reader",
            r#","failure":[{"add":{"key":"a/1","delta":1}}]"#,
            true,
        ),
        (
            "reader",
            r#","failure":[{"get_range":{"prefix":"a/"}}]"#,
            false,
        ),
        (
            "reader",
            r#","failure":[{"get_range":{"start":"a/"}}]"#,
            true,
        ),
        (
            "reader",
            r#","failure":[{"delete_range":{"prefix":"a/"}}]"#,
            true,
        ),
        (
            "writer",
            r#","failure":[{"delete_range":{"prefix":"a/"}}]"#,
            false,
        ),
        (
            "writer",
            r#","failure":[{"delete_range":{"prefix":"a"}}]"#,
            true,
        ),
        (
            "writer",
            r#","compare":[{"key":"b/1","value":"guess"}]"#,
            true,
        ),
    ];
    for (name, rest, expected) in cases {
        let body = format!("{{{get_own}{rest}}}");
        let is_rejected = is_rejected(&site, &site.trust(name), "POST /v1/txn", &body).await;
        assert_eq!(is_rejected, expected, "{name}: {body}");
    }

    assert!(is_rejected(&site, &site.trust("reader"), "GET /v1/kv?start=a/", "").await);
}

#[tokio::test]
async fn client_without_a_certificate_gets_no_response() {
    let site = start_site().await;
    let address = site.servers[0].api_address();

    assert!(get(address, "/v1/kv").await.is_err());
    assert!(site.anonymous().get(address, "/v1/kv").await.is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watch_sends_no_change_after_its_role_is_revoked() {
    let site = start_site().await;
    let server = &site.servers[0];
    let trust = site.trust("watcher");
    let address = server.api_address();

    let watch = tokio::spawn(async move { trust.get(address, "/v1/watch?prefix=a/").await });
    let is_open = || site.run(ROOT, "metrics").contains("tikv_api_watches 1");
    crate::failures::eventually("the watch is open", is_open).await;

    site.run(ROOT, "access revoke watcher");
    site.run(ROOT, "txn put a/1 secret");

    let events = watch.await.unwrap().unwrap().body;
    assert!(
        events.contains("event: error\ndata: {\"code\":\"permission_denied\""),
        "{events}"
    );
    assert!(!events.contains("secret"), "{events}");
}

#[tokio::test]
async fn unfinished_requests_and_watches_of_one_name_leave_room_for_others() {
    let grants = [&GRANTS[..], &["other feed --prefix b/"]].concat();
    let site = start_with("[api]\nmax-watches = 4\n", &grants).await;

    let mut connections = Vec::new();
    let mut status_of = async |name: &str, head: &str| {
        let mut connection = send_head(&site, name, head).await.unwrap();

        let mut line = *b"HTTP/1.1 000";
        connection.read_exact(&mut line).await.unwrap();
        connections.push(connection);
        String::from_utf8_lossy(&line).replace("HTTP/1.1 ", "")
    };

    // The server asks for a body once it has admitted the request.
    let put = "PUT /v1/kv/a/k HTTP/1.1\r\nTransfer-Encoding: chunked\r\nExpect: 100-continue";
    assert_eq!(status_of("guest", put).await, "403");
    for _ in 0..70 {
        assert_eq!(status_of("writer", put).await, "100");
    }

    assert_eq!(
        status_of("watcher", "GET /v1/watch?prefix=a/ HTTP/1.1").await,
        "200"
    );
    assert_eq!(
        status_of("watcher", "GET /v1/watch?prefix=a/ HTTP/1.1").await,
        "429"
    );
    assert_eq!(
        status_of("other", "GET /v1/watch?prefix=b/ HTTP/1.1").await,
        "200"
    );
}

#[tokio::test]
async fn idle_connections_of_one_name_leave_room_for_others() {
    // RocksDB may take all files, so the API has its minimum of 16 connections.
    let site = start_with("[rocksdb]\nmax-open-files = 2000000000\n", &GRANTS).await;

    let connect = async |name: &str| {
        let probe = "GET /v1/health HTTP/1.1";
        let mut connection = send_head(&site, name, probe).await.ok()?;
        connection.read_u8().await.ok()?;
        Some(connection)
    };

    let mut served = Vec::new();
    for _ in 0..16 {
        served.extend(connect("guest").await);
    }

    assert_eq!(served.len(), 4);
    assert!(connect("writer").await.is_some());
}

#[tokio::test]
async fn watches_of_one_name_share_few_feeds_and_pass_the_locks_between_them() {
    const WATCHES: usize = 12;

    let site = start_site().await;
    let keys = Vec::from_iter((0..WATCHES).map(|number| format!("a/{number:02}")));

    let mut watches = Vec::new();
    for key in &keys {
        let head = format!("GET /v1/watch?key={key} HTTP/1.1");
        let mut connection = send_head(&site, "watcher", &head).await.unwrap();
        connection.read_u8().await.unwrap();
        watches.push(BufReader::new(connection).lines());
    }

    for key in &keys {
        hold_lock(&site, &format!("{key}/locked")).await;
    }

    for (key, lines) in keys.iter().zip(&mut watches) {
        site.run("writer", &format!("txn put {key} changed"));
        while !lines
            .next_line()
            .await
            .unwrap()
            .unwrap()
            .contains("changed")
        {}
    }

    // Each feed and each catch-up has a GC barrier.
    eventually("fewer feeds than watches", || {
        (1..=8).contains(&site.run(ROOT, "--json gc").matches("watch-").count())
    })
    .await;
}

#[tokio::test]
async fn idempotency_keys_and_records_belong_to_their_caller() {
    let site = start_site().await;
    site.run(ROOT, r"access grant top write --prefix \xff");
    let address = site.servers[0].api_address();

    // With the first caller's record, the second request would be rejected as another one.
    for (name, path) in [("writer", "/v1/kv/a/k"), ("top", "/v1/kv/%ff")] {
        let trust = site.trust(name);
        let response =
            trust.request_with_headers(address, "PUT", path, &[("Idempotency-Key", "1")], b"");
        assert_eq!(response.await.unwrap().status, 200);
    }

    // The records lie within this grant.
    let gateway = Gateway(site.client("top").await);
    let ts = gateway.0.timestamp().await.unwrap();
    let span = || KeySpan::prefix(b"\xff");

    let visible = gateway.0.snapshot_at(ts).await.unwrap();
    assert_eq!(visible.scan(span()).count().await, 1);

    let with_records = gateway.snapshot_with_reserved_keys(ts);
    let scanned = with_records.scan(span()).next().await.unwrap().map(drop);
    let forged = gateway
        .0
        .transact(async |txn| txn.put(reserved::PREFIX, "").await);

    for error in [scanned.unwrap_err(), forged.await.unwrap_err()] {
        assert!(error.to_string().contains("permission denied"), "{error}");
    }
}
