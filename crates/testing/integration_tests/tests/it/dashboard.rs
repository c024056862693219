//! PD's web dashboard: its files and data over HTTP, and the rendered page in the Chromium that the
//! variable `CHROMIUM` names.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use integration_tests::{Process, TikvServer, binaries, get, request};
use serde_json::Value;
use tempfile::TempDir;
use tokio::time::{Instant, interval};

const TIMEOUT: Duration = Duration::from_secs(60);
const OVERVIEW: &str = "/dashboard/overview.json";
/// Becomes an element if the page takes it for markup.
const MARKUP_KEY: &str = "<img src=x onerror=document.title=1>";
/// Prints the DOM after 1 s of virtual time, which stands still while a request is in flight.
const CHROMIUM_FLAGS: &str = "--headless --no-sandbox --disable-gpu --disable-quic --no-first-run \
                              --disable-background-networking --disable-component-update \
                              --disable-sync --enable-logging=stderr --virtual-time-budget=1000 \
                              --dump-dom";

/// Polls the overview until `holds` is true for it.
async fn overview_when(pd: SocketAddr, holds: impl Fn(&Value) -> bool) -> Value {
    let (deadline, mut ticks) = (
        Instant::now() + TIMEOUT,
        interval(Duration::from_millis(50)),
    );
    loop {
        ticks.tick().await;
        let response = get(pd, OVERVIEW).await.unwrap();
        let overview = serde_json::from_str(&response.body).unwrap();
        if response.status == 200 && holds(&overview) {
            return overview;
        }
        assert!(Instant::now() < deadline, "{}", response.body);
    }
}

/// Starts a server with two regions, split at [`MARKUP_KEY`]. Returns it with the address of PD.
async fn server_with_split() -> (TikvServer, SocketAddr) {
    let server = TikvServer::builder().one_region().start().await.unwrap();
    let pd: SocketAddr = server.pd_endpoints()[0].parse().unwrap();
    let overview = overview_when(pd, |it| it["regions"][0]["leader"].is_string()).await;
    let region_id = overview["regions"][0]["id"].as_str().unwrap();
    let split = Command::new(binaries::tikv_ctl().unwrap())
        .args(["--pd", &pd.to_string(), "split-region", region_id])
        .args([MARKUP_KEY, "--wait", "60s"])
        .output()
        .unwrap();
    assert!(split.status.success(), "{split:?}");
    let is_split = |it: &Value| it["report"]["regions"] == 2 && it["regions"][1].is_object();
    overview_when(pd, is_split).await;
    (server, pd)
}

/// Returns the start and end keys of the regions, sorted.
fn ranges(overview: &Value) -> Vec<[&str; 2]> {
    let regions = overview["regions"].as_array().unwrap().iter();
    let ranges = regions.map(|it| ["start", "end"].map(|name| it[name].as_str().unwrap()));
    let mut ranges: Vec<_> = ranges.collect();
    ranges.sort_unstable();
    ranges
}

/// Returns the DOM of the rendered dashboard, and Chromium's log with the console messages.
async fn render(chromium: &Path, pd: SocketAddr) -> String {
    let home = TempDir::with_prefix("tikv-test-").unwrap();
    let mut command = Command::new(chromium);
    command.args(CHROMIUM_FLAGS.split_whitespace());
    command.arg(format!("--user-data-dir={}", home.path().display()));
    command.arg(format!("http://{pd}/dashboard"));
    let log = home.path().join("output.log");
    let mut browser = Process::spawn_command("chromium", command, &log).unwrap();
    let status = browser.wait(TIMEOUT).await.unwrap();
    assert!(status.success(), "{}", browser.log());
    browser.log()
}

#[tokio::test]
async fn dashboard_is_read_only_and_loads_no_outside_url() {
    let mut server = TikvServer::start().await.unwrap();
    let pd = server.pd_endpoints()[0].parse().unwrap();
    let redirect = get(pd, "/dashboard").await.unwrap();
    assert_eq!(
        (redirect.status, redirect.header("location")),
        (307, "/dashboard/")
    );
    let files = [
        ("/dashboard/", "text/html", r#"src="app.js""#),
        ("/dashboard/app.js", "text/javascript", "overview.json"),
        ("/dashboard/style.css", "text/css", "prefers-color-scheme"),
        (OVERVIEW, "application/json", r#""verdict""#),
    ];
    for (path, content_type, expected) in files {
        let response = get(pd, path).await.unwrap();
        assert_eq!(response.status, 200, "{path}: {}", response.body);
        assert!(response.body.contains(expected), "{path}");
        assert!(
            response.header("content-type").starts_with(content_type),
            "{path}"
        );
        assert_eq!(
            response.header("x-content-type-options"),
            "nosniff",
            "{path}"
        );
        assert_eq!(response.header("cache-control"), "no-store", "{path}");
        let policy = response.header("content-security-policy");
        assert!(
            policy.starts_with("default-src 'none'; script-src 'self';"),
            "{path}: {policy}"
        );
        assert!(!policy.contains("unsafe"), "{path}: {policy}");
        let post = request(pd, "POST", path, &[], b"{}").await.unwrap();
        assert_eq!(post.status, 405, "{path}");
        if path == OVERVIEW {
            continue;
        }
        // The SVG namespace is an identifier, which no browser fetches.
        let text = response.body.replace("http://www.w3.org/2000/svg", "");
        for outside in ["://", "\"//", "url(", "@import"] {
            assert!(!text.contains(outside), "{path} contains {outside}");
        }
        for parser in [
            "innerHTML",
            "outerHTML",
            "insertAdjacentHTML",
            "document.write",
        ] {
            assert!(!text.contains(parser), "{path} parses markup with {parser}");
        }
    }
    assert_eq!(get(pd, "/dashboard/missing.js").await.unwrap().status, 404);
    server.stop().await.unwrap();
}

#[tokio::test]
async fn overview_redacts_keys_with_redact_info_log() {
    let (mut server, pd) = server_with_split().await;
    let overview = overview_when(pd, |_| true).await;
    assert_eq!(ranges(&overview), [["", MARKUP_KEY], [MARKUP_KEY, ""]]);

    let change = br#"{"security.redact-info-log": true}"#;
    let response = request(server.status_address(), "POST", "/config", &[], change).await;
    assert_eq!(response.unwrap().status, 200);
    let overview = overview_when(pd, |_| true).await;
    assert_eq!(ranges(&overview), [["", "?"], ["?", ""]]);
    assert!(!overview.to_string().contains("onerror"), "{overview}");
    server.stop().await.unwrap();
}

#[tokio::test]
async fn page_shows_the_verdict_and_keys_as_text() {
    let Some(chromium) = test_tools::skip::program("CHROMIUM") else {
        return;
    };
    let (mut server, pd) = server_with_split().await;
    // A single server has no redundancy.
    let problem = "2 regions would lose quorum if another server fails";
    overview_when(pd, |it| it["report"]["problems"][0] == problem).await;
    let page = render(Path::new(&chromium), pd).await;
    let escaped_key = MARKUP_KEY.replace('<', "&lt;").replace('>', "&gt;");
    let expected = [
        "<h2>At risk</h2>".to_owned(),
        format!("<li>{problem}</li>"),
        format!(">{}</code>", server.client_address()),
        format!("<code>{escaped_key}</code>"),
        // GC is rendered last.
        "<dt>Safe point</dt>".to_owned(),
    ];
    for text in expected {
        assert!(page.contains(&text), "no {text} in {page}");
    }
    assert!(!page.contains("<img"), "{page}");
    // Script errors and violations of the Content-Security-Policy are console messages.
    assert!(!page.contains(":CONSOLE"), "{page}");
    server.stop().await.unwrap();
}
