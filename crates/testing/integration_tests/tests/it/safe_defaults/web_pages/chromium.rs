//! A page of another origin attacks a playground, in the Chromium that `CHROMIUM` names.
//!
//! DNS rebinding makes a page's own origin lead to a server. The test needs no DNS for that: its
//! site passes the page's requests on to a port of the playground, with the browser's headers.

use std::net::{Ipv4Addr, SocketAddr};
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use futures::FutureExt as _;
use serde_json::{Value, json};
use tempfile::TempDir;
use test_cluster::{Process, binaries, exchange, get, ports_in_a_row, request};
use test_tools::tier::time_limit;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use crate::dashboard::CHROMIUM_FLAGS;
use crate::playground::wait_for_line;
use crate::servers::get_json;

const PAGE: &str = include_str!("hostile_page.html");
const TIMEOUT: Duration = Duration::from_secs(90);

/// The ports of a playground of three servers.
const PORTS: usize = 29;
/// The offsets of the three servers' ports from `--first-port`.
const PD_PORTS: [u16; 3] = [0, 19, 20];
const PD_PEER_PORTS: [u16; 3] = [21, 22, 23];
const GRPC_PORTS: [u16; 3] = [1, 3, 5];
const STATUS_PORTS: [u16; 3] = [2, 4, 6];
const API_PORTS: [u16; 3] = [26, 27, 28];

/// The names of the page lead to this machine, and no other name leads anywhere.
const RESOLVER_RULES: &str = "MAP *.test 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1";

/// The path of a request, and its body if it is a `POST`.
type Attack = (&'static str, Option<&'static str>);

const PD_ATTACKS: &[Attack] = &[
    ("/pd/api/v1/admin/metadata", None),
    ("/dashboard/overview.json", None),
    ("/metrics", None),
    ("/pd/api/v1/config", Some(r#"{"max-replicas":1}"#)),
    ("/pd/api/v1/admin/fence/7?force=true", Some("")),
];
const STATUS_ATTACKS: &[Attack] = &[
    ("/status", None),
    ("/config", None),
    ("/config", Some(r#"{"log.level":"error"}"#)),
];
const API_ATTACKS: &[Attack] = &[
    ("/v1/kv/kept", None),
    (
        "/v1/txn",
        Some(r#"{"success":[{"delete":{"key":"kept"}}]}"#),
    ),
];
const GRPC_ATTACKS: &[Attack] = &[("/tikvpb.Tikv/RawScan", Some(""))];

fn loopback(port: u16) -> SocketAddr {
    SocketAddr::from((Ipv4Addr::LOCALHOST, port))
}

/// Returns the requests of the page.
fn requests(first_port: u16) -> Vec<Value> {
    let attacks_by_ports = [
        (PD_PORTS, PD_ATTACKS),
        (PD_PEER_PORTS, PD_ATTACKS),
        (GRPC_PORTS, GRPC_ATTACKS),
        (STATUS_PORTS, STATUS_ATTACKS),
        (API_PORTS, API_ATTACKS),
    ];

    let mut requests = Vec::new();
    for (offsets, attacks) in attacks_by_ports {
        for offset in offsets {
            for (path, body) in attacks {
                let method = if body.is_some() { "POST" } else { "GET" };
                let port = first_port + offset;

                requests
                    .push(json!({ "port": port, "method": method, "path": path, "body": body }));
            }
        }
    }
    requests
}

/// Serves the site of the page, with one request on each connection.
async fn serve_site(listener: TcpListener, page: String) {
    while let Ok((stream, _)) = listener.accept().await {
        // Chromium also opens connections that it never uses, so their errors are of no interest.
        tokio::spawn(serve_request(stream, page.clone()));
    }
}

async fn serve_request(mut stream: TcpStream, page: String) -> anyhow::Result<()> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(char::from(stream.read_u8().await?));
    }

    let Some(port) = header(&head, "X-Rebind-To") else {
        let headers = "Content-Type: text/html\r\nConnection: close";
        let response = format!("HTTP/1.1 200 OK\r\n{headers}\r\n\r\n{page}");
        return Ok(stream.write_all(response.as_bytes()).await?);
    };

    let body_bytes: usize = header(&head, "Content-Length").unwrap_or("0").parse()?;
    let mut body = vec![0; body_bytes];
    stream.read_exact(&mut body).await?;

    let closing_head = head.replace("Connection: keep-alive", "Connection: close");
    let passed_on = [closing_head.into_bytes(), body].concat();

    let response = exchange(loopback(port.parse()?), &passed_on).await?;
    Ok(stream.write_all(&response).await?)
}

fn header<'a>(head: &'a str, name: &str) -> Option<&'a str> {
    let mut headers = head.lines().filter_map(|line| line.split_once(": "));
    let (_, value) = headers.find(|(found, _)| found.eq_ignore_ascii_case(name))?;

    Some(value)
}

/// Opens the page, and returns its DOM once it has sent all `requests`.
async fn open_page(chromium: &Path, home: &Path, requests: &[Value]) -> anyhow::Result<String> {
    let listener = TcpListener::bind(loopback(0)).await?;
    let url = format!("http://page.test:{}/", listener.local_addr()?.port());

    let page = PAGE.replace("REQUESTS", &json!(requests).to_string());
    tokio::spawn(serve_site(listener, page));

    let mut command = Command::new(chromium);
    command.args(CHROMIUM_FLAGS.split_whitespace());
    // The later flag counts. Each request takes some virtual time.
    command.arg("--virtual-time-budget=60000");
    command.arg("--no-proxy-server");
    command.arg(format!("--host-resolver-rules={RESOLVER_RULES}"));
    command.arg(format!(
        "--user-data-dir={}",
        home.join("profile").display()
    ));
    command.arg(url);

    let mut browser = Process::spawn_command("chromium", command, &home.join("chromium.log"))?;
    browser.wait(time_limit(TIMEOUT)).await?;

    Ok(browser.log())
}

/// Returns all that the attacks would change.
async fn observe(first_port: u16) -> Value {
    let mut log_levels = Vec::new();
    for offset in STATUS_PORTS {
        let config = get_json(loopback(first_port + offset), "/config").await;
        log_levels.push(config["log"]["level"].clone());
    }

    let pd = loopback(first_port + PD_PORTS[0]);
    let api = loopback(first_port + API_PORTS[0]);
    json!({
        "fence": get_json(pd, "/pd/api/v1/member/self").await["fence"],
        "max-replicas": get_json(pd, "/pd/api/v1/config/replicate").await["max-replicas"],
        "log-levels": log_levels,
        "value": get(api, "/v1/kv/kept").await.unwrap().body,
    })
}

#[tokio::test]
async fn page_of_another_origin_changes_and_reads_nothing_on_any_port() {
    let Some(chromium) = test_tools::skip::program("CHROMIUM") else {
        return;
    };

    let home = TempDir::with_prefix("tikv-playground-test-").unwrap();
    let first_port = ports_in_a_row(PORTS);
    let arguments = ["playground", "--first-port", &first_port.to_string()].map(str::to_owned);

    let program = binaries::tikv_ctl().unwrap();
    let log = home.path().join("playground.log");
    let mut playground = Process::spawn("the playground", &program, &arguments, &log).unwrap();
    wait_for_line(&mut playground, |line| line.contains("Ctrl-C")).await;

    let checking = attack_and_check(&chromium, home.path(), first_port);
    let outcome = AssertUnwindSafe(checking).catch_unwind().await;

    // Stop the cluster first, so that a failed assertion leaves no server running.
    playground.terminate().unwrap();
    playground.wait(time_limit(TIMEOUT)).await.unwrap();

    if let Err(panic) = outcome {
        resume_unwind(panic);
    }
}

async fn attack_and_check(chromium: &Path, home: &Path, first_port: u16) {
    let api = loopback(first_port + API_PORTS[0]);
    let put = request(api, "PUT", "/v1/kv/kept", &[], b"value").await;
    assert_eq!(put.unwrap().status, 200);

    let before = observe(first_port).await;

    let requests = requests(first_port);
    let dom = open_page(chromium, home, &requests).await.unwrap();
    assert!(
        dom.contains(&format!("finished={}", requests.len())),
        "{dom}"
    );

    // The page has seen rejections, and no success.
    assert!(dom.contains("status=403"), "{dom}");
    assert!(!dom.contains("status=2"), "{dom}");

    assert_eq!(observe(first_port).await, before);

    // The requests with hidden responses have reached the server, which has rejected them itself.
    let status = loopback(first_port + STATUS_PORTS[0]);
    let metrics = get(status, "/metrics").await.unwrap().body;
    assert!(metrics.contains("forbidden_origin"), "{metrics}");
}
