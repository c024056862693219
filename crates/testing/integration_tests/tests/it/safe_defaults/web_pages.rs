//! The guard of the HTTP ports, on every route of every port, and the secrets in PD's metadata.
//! These tests send the headers of a browser. `chromium` uses a real one.

mod chromium;

use std::net::SocketAddr;

use kvproto::etcdserverpb::{KvClient, PutRequest};
use test_cluster::{Cluster, PdServer, TikvServer, exchange, get};

use crate::pd_fence::change_fence;
use crate::servers::get_json;
use crate::wire::channel;

/// `cargo xtask codegen` generates it from the route tables, so a new route joins these tests.
const ROLES_PAGE: &str = include_str!("../../../../../../docs/reference/roles.md");

/// A script of another origin, whose request goes to loopback or uses TLS.
const CROSS_SITE: &str = "Host: localhost\r\nSec-Fetch-Site: cross-site";
/// The same, in plain text to another machine.
const FOREIGN_ORIGIN: &str = "Host: localhost\r\nOrigin: http://page.example";
/// A page that has pointed its own name at the server.
const REBOUND: &str = "Host: page.example\r\nUser-Agent: Mozilla/5.0\r\nAccept-Language: en";
/// A click on a link in another page.
const LINK: &str = "Host: localhost\r\nSec-Fetch-Site: cross-site\r\nSec-Fetch-Dest: document";
/// An image in any page, in plain text to another machine.
const IMAGE: &str = "Host: localhost\r\nUser-Agent: Mozilla/5.0\r\nAccept: image/*";
/// A program that comes through a Kubernetes Service.
const PROGRAM: &str = "Host: kv.default.svc\r\nUser-Agent: Go-http-client/1.1";

/// Their responses say nothing about the cluster, so anybody may `GET` them.
const PUBLIC_PATHS: [&str; 3] = ["/dashboard", "/dashboard/", "/v1/health"];

/// Returns the paths in a section of the page, with `7` for each parameter.
fn paths_below(heading: &str) -> Vec<String> {
    let (_, rest) = ROLES_PAGE.split_once(&format!("## {heading}\n")).unwrap();
    let section = rest.split("\n## ").next().unwrap();

    let mut paths = Vec::new();
    for row in section.lines().filter(|line| line.starts_with("| `")) {
        // The first cell is `PATH` or `METHOD PATH`.
        let route = row.split('`').nth(1).unwrap();
        let pattern = route.rsplit(' ').next().unwrap();

        let segments = pattern.split('/').map(|segment| {
            if segment.starts_with('{') {
                "7"
            } else {
                segment
            }
        });
        paths.push(Vec::from_iter(segments).join("/"));
    }

    assert!(!paths.is_empty(), "no paths below {heading}");
    paths
}

/// Sends a request, and returns the whole response in lower case. `line` is a method and a path.
async fn send(address: SocketAddr, line: &str, headers: &str, body: &str) -> String {
    let request = format!("{line} HTTP/1.1\r\n{headers}\r\nConnection: close\r\n\r\n{body}");
    let response = exchange(address, request.as_bytes()).await.unwrap();

    String::from_utf8_lossy(&response).to_lowercase()
}

#[track_caller]
fn assert_status(response: &str, status: u16, request: &str) {
    let status_line = format!("http/1.1 {status} ");

    assert!(response.starts_with(&status_line), "{request}: {response}");
}

async fn assert_path_is_guarded(address: SocketAddr, path: &str) {
    for method in ["GET", "POST"] {
        if method == "GET" && PUBLIC_PATHS.contains(&path) {
            continue;
        }

        let line = format!("{method} {path}");
        for headers in [CROSS_SITE, FOREIGN_ORIGIN, REBOUND] {
            let response = send(address, &line, headers, "").await;
            assert_status(&response, 403, &format!("{address} {line} {headers:?}"));
        }
    }
}

/// Returns the address of the peer port of a PD member.
async fn peer_address(pd: SocketAddr) -> SocketAddr {
    let members = get_json(pd, "/pd/api/v1/members").await;
    let url = members["members"][0]["peer_urls"][0].as_str().unwrap();

    url.trim_start_matches("http://").parse().unwrap()
}

#[tokio::test]
async fn every_route_of_every_port_rejects_web_pages() {
    let cluster = Cluster::start_with_api().await.unwrap();
    let leader_index = cluster.pd_leader().await.unwrap();
    let leader = &cluster.servers[leader_index];
    let follower = &cluster.servers[(leader_index + 1) % 3];

    let ports = [
        (leader.pd_address(), "HTTP paths of PD"),
        (follower.pd_address(), "HTTP paths of PD"),
        (peer_address(leader.pd_address()).await, "HTTP paths of PD"),
        (leader.status_address(), "HTTP paths of the status server"),
        (leader.api_address(), "Routes of the HTTP API"),
    ];

    for (address, heading) in ports {
        for path in paths_below(heading) {
            assert_path_is_guarded(address, &path).await;
        }
    }
}

#[tokio::test]
async fn links_and_programs_pass_but_no_page_frames_or_starts_anything() {
    let mut server = TikvServer::start().await.unwrap();
    let pd = server.pd_address();
    let status = server.status_address();

    let admitted = [
        (pd, "GET /dashboard/", LINK),
        (pd, "GET /pd/api/v1/members", PROGRAM),
        (status, "GET /metrics", LINK),
        (status, "GET /config", PROGRAM),
    ];
    for (address, line, headers) in admitted {
        let response = send(address, line, headers, "").await;

        assert_status(&response, 200, line);
        assert!(response.contains("x-frame-options: deny"), "{line}");
    }

    let with_effect = [
        (pd, "GET /pd/api/v1/debug/pprof/profile"),
        (status, "GET /debug/pprof/profile"),
        (status, "GET /debug/pprof/heap_activate"),
    ];
    for (address, line) in with_effect {
        for headers in [LINK, IMAGE] {
            assert_status(&send(address, line, headers, "").await, 403, line);
        }
    }

    server.stop().await.unwrap();
}

#[tokio::test]
async fn no_port_ignores_a_transfer_coding_or_a_precondition() {
    let mut server = TikvServer::builder().with_api().start().await.unwrap();
    let put = r#"{"success":[{"put":{"key":"k","value":"v"}}]}"#;

    let writes = [
        (server.pd_address(), "POST /pd/api/v1/config", "{}"),
        (server.status_address(), "POST /config", "{}"),
        (server.api_address(), "POST /v1/txn", put),
    ];
    let rejected_headers = [
        ("Transfer-Encoding: gzip, chunked", 501),
        ("Transfer-Encoding: chunked\r\nIf-Match: \"7\"", 400),
        ("Transfer-Encoding: chunked\r\nIf-None-Match: *", 400),
    ];

    for (address, line, json) in writes {
        let chunked_body = format!("{:x}\r\n{json}\r\n0\r\n\r\n", json.len());

        for (headers, status) in rejected_headers {
            let headers = format!("Host: localhost\r\n{headers}");

            let response = send(address, line, &headers, &chunked_body).await;
            assert_status(&response, status, &format!("{line} {headers:?}"));
        }
    }

    let stored = get(server.api_address(), "/v1/kv/k").await.unwrap();
    assert_eq!(stored.status, 404);

    server.stop().await.unwrap();
}

#[tokio::test]
async fn metadata_has_secrets_only_while_pd_is_fenced() {
    const SECRET: &str = "the secret key of a bucket";
    const KEYS: [&str; 2] = [
        "/tidb/br-stream/info/task",
        "/tidb/cdc/default/default/changefeed/info/feed",
    ];

    let pds = [PdServer::start().await.unwrap()];
    let address = pds[0].address();

    let etcd = KvClient::new(channel(&address.to_string()));
    for key in KEYS {
        let mut put = PutRequest::default();
        put.set_key(key.into());
        put.set_value(SECRET.into());

        etcd.put(&put).unwrap();
    }

    let read_metadata = async |query: &str| {
        let path = format!("/pd/api/v1/admin/metadata{query}");
        get(address, &path).await.unwrap()
    };

    let serving = read_metadata("").await.body;
    assert!(serving.contains(&hex::encode(KEYS[0])), "{serving}");
    assert!(!serving.contains(&hex::encode(SECRET)), "{serving}");

    // A hand-back must not take that copy for the whole.
    assert_eq!(read_metadata("?whole=true").await.status, 400);

    assert_eq!(change_fence(&pds, "POST", 1).await, 200);

    let fenced = read_metadata("?whole=true").await.body;
    assert_eq!(fenced.matches(&hex::encode(SECRET)).count(), KEYS.len());
}
