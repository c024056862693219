//! PD's web dashboard: its files and data over HTTP, and the rendered page in the Chromium that the
//! variable `CHROMIUM` names.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use kvproto::pdpb::UpdateServiceGCSafePointRequest;
use serde_json::{Value, json};
use tempfile::TempDir;
use test_cluster::{Cluster, Process, TikvServer, Wait, get, request};
use test_tools::tier::time_limit;

use crate::ctl::Ctl;
use crate::servers::{get_json, set_config};
use crate::wire::pd_client;

const TIMEOUT: Duration = Duration::from_secs(90);
const OVERVIEW: &str = "/dashboard/overview.json";
/// Becomes an element if the page takes it for markup.
const MARKUP_KEY: &str = "<img src=x onerror=document.title=1>";
/// Prints the DOM after 1 s of virtual time, which stands still while a request is in flight.
pub(crate) const CHROMIUM_FLAGS: &str = "--headless --no-sandbox --disable-gpu --disable-quic \
    --no-first-run --disable-background-networking --disable-component-update --disable-sync \
    --enable-logging=stderr --virtual-time-budget=1000 --dump-dom";

/// Polls the overview until `holds` is true for it.
async fn overview_when(pd: SocketAddr, holds: impl Fn(&Value) -> bool) -> Value {
    let mut wait = Wait::up_to(TIMEOUT);
    loop {
        let response = get(pd, OVERVIEW).await.unwrap();
        let overview = serde_json::from_str(&response.body).unwrap();
        if response.status == 200 && holds(&overview) {
            return overview;
        }
        wait.pause(response.body).await;
    }
}

/// Starts a server with two regions, split at [`MARKUP_KEY`]. Returns it with the address of PD.
async fn server_with_split() -> (TikvServer, SocketAddr) {
    let server = TikvServer::builder().one_region().start().await.unwrap();
    let pd = server.pd_address();
    let overview = overview_when(pd, |it| it["regions"][0]["leader"].is_string()).await;
    let region_id = overview["regions"][0]["id"].as_str().unwrap();
    let ctl = Ctl { pd: pd.to_string() };
    ctl.says(&["split-region", region_id, MARKUP_KEY, "--wait", "60s"]);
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
async fn render(chromium: &Path, pd: SocketAddr, fragment: &str) -> String {
    let home = TempDir::with_prefix("tikv-test-").unwrap();
    let mut command = Command::new(chromium);
    command.args(CHROMIUM_FLAGS.split_whitespace());
    command.arg(format!("--user-data-dir={}", home.path().display()));
    command.arg(format!("http://{pd}/dashboard#{fragment}"));
    let log = home.path().join("output.log");
    let mut browser = Process::spawn_command("chromium", command, &log).unwrap();
    let status = browser.wait(time_limit(TIMEOUT)).await.unwrap();
    assert!(status.success(), "{}", browser.log());
    browser.log()
}

#[tokio::test]
async fn dashboard_is_read_only_and_loads_no_outside_url() {
    let mut server = TikvServer::start().await.unwrap();
    let pd = server.pd_address();
    let redirect = get(pd, "/dashboard").await.unwrap();
    assert_eq!(
        (redirect.status, redirect.header("location")),
        (307, "/dashboard/")
    );
    let files = [
        ("/dashboard/", "text/html", r#"src="app.js""#),
        ("/dashboard/app.js", "text/javascript", "overview.json"),
        ("/dashboard/elements.js", "text/javascript", "export "),
        ("/dashboard/format.js", "text/javascript", "export "),
        ("/dashboard/plots.js", "text/javascript", "export "),
        ("/dashboard/view.js", "text/javascript", "export "),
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
        // An import of types is a comment in a script.
        let text = text.replace("/** @import {", "");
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

    set_config(&server, json!({ "security.redact-info-log": true })).await;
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
    let page = render(Path::new(&chromium), pd, "key=%3Cimg%20src%3Dy%3E%5Cxff").await;
    let escaped_key = MARKUP_KEY.replace('<', "&lt;").replace('>', "&gt;");
    let expected = [
        "<h2>At risk</h2>".to_owned(),
        format!("<li>{problem}</li>"),
        format!(">{}</code>", server.client_address()),
        format!("<code>{escaped_key}</code>"),
        "<dt>Version</dt>".to_owned(),
        "<dt>Safe point</dt>".to_owned(),
        // The region of the key is rendered last.
        r"<code>&lt;img src=y&gt;\xff</code> is in".to_owned(),
    ];
    for text in expected {
        assert!(page.contains(&text), "no {text} in {page}");
    }
    assert!(!page.contains("<img"), "{page}");
    // Script errors and violations of the Content-Security-Policy are console messages.
    assert!(!page.contains(":CONSOLE"), "{page}");
    server.stop().await.unwrap();
}

#[tokio::test]
async fn lookup_finds_the_region_of_a_key() {
    let (mut server, pd) = server_with_split().await;
    let lookup = async |parameters: &str| {
        let response = get(pd, &format!("/dashboard/region.json?{parameters}")).await;
        let response = response.unwrap();

        let region: Value = serde_json::from_str(&response.body).unwrap();
        (response.status, region["start"].as_str().map(str::to_owned))
    };

    let boundary = hex::encode(MARKUP_KEY);
    let upper_region = (200, Some(MARKUP_KEY.to_owned()));
    let lower_region = (200, Some(String::new()));

    assert_eq!(lookup(&format!("hex={boundary}")).await, upper_region);
    assert_eq!(lookup("hex=3c").await, lower_region);
    assert_eq!(lookup("hex=3").await, (400, None));

    // As a raw key it is below the encoded boundary, which has a marker after its eighth byte.
    assert_eq!(
        lookup(&format!("hex={boundary}&raw=true")).await,
        lower_region
    );
    assert_eq!(lookup("hex=61&keyspace=DEFAULT").await, upper_region);
    assert_eq!(lookup("hex=61&keyspace=missing").await.1, None);
    server.stop().await.unwrap();
}

fn event_texts(overview: &Value) -> Vec<&str> {
    let events = overview["events"].as_array().unwrap().iter();
    events
        .map(|event| event["text"].as_str().unwrap())
        .collect()
}

#[tokio::test]
async fn unfinished_restore_is_a_job_and_its_barrier_is_listed() {
    let mut server = TikvServer::start().await.unwrap();
    let pd = server.pd_address();
    let client = client::Client::connect(&server.pd_endpoints()[0])
        .await
        .unwrap();
    let now = client.timestamp().await.unwrap();

    let mut barrier = UpdateServiceGCSafePointRequest::default();
    let cluster_id = overview_when(pd, |_| true).await["cluster-id"].take();
    barrier.mut_header().cluster_id = cluster_id.as_str().unwrap().parse().unwrap();
    barrier.set_service_id(b"tikv-ctl-restore-7".to_vec());
    barrier.set_safe_point(now.into_inner());
    barrier.set_TTL(3600);

    let pd_client = pd_client(&server);
    pd_client.update_service_gc_safe_point(&barrier).unwrap();

    let has_begun = |overview: &Value| event_texts(overview).contains(&"Began: a restore.");
    let overview = overview_when(pd, has_begun).await;
    assert_eq!(overview["jobs"][0]["id"], "tikv-ctl-restore-7");
    assert_eq!(overview["barriers"]["oldest"][0]["unix-ms"], now.physical());

    barrier.set_TTL(0);
    pd_client.update_service_gc_safe_point(&barrier).unwrap();

    let has_ended = |overview: &Value| event_texts(overview).contains(&"Ended: a restore.");
    assert_eq!(overview_when(pd, has_ended).await["barriers"]["count"], 0);
    server.stop().await.unwrap();
}

#[tokio::test]
async fn history_survives_the_pd_leader_and_shows_its_outage() {
    let mut cluster = Cluster::start().await.unwrap();
    let leader = cluster.pd_leader().await.unwrap();
    let survivor = cluster.pd_endpoints()[(leader + 1) % 3].parse().unwrap();
    let lost_address = cluster.servers[leader].client_address().to_string();

    // PD saves the history every 10 s. So it has saved a sample that is older than twice that.
    let is_whole = |sample: &Value| sample["memory-mib"].as_object().unwrap().len() == 3;
    let saved_sample = |overview: &Value| {
        let sample = overview["history"]
            .as_array()?
            .iter()
            .find(|sample| is_whole(sample))?;
        let age_ms = overview["unix-ms"]
            .as_u64()?
            .checked_sub(sample["unix-ms"].as_u64()?)?;
        (age_ms > 20_000).then(|| sample.clone())
    };
    let before = overview_when(survivor, |overview| saved_sample(overview).is_some()).await;

    cluster.servers[leader].kill().unwrap();

    // A concurrent check may take a sample after the end of the range whose events are shown.
    let is_in_history = |overview: &Value| {
        let sample = &overview["latest-sample"];
        sample["stores-up"] == 2 && sample["unix-ms"].as_u64() <= overview["to-ms"].as_u64()
    };
    let after = overview_when(survivor, is_in_history).await;

    let old_sample = saved_sample(&before).unwrap();
    let samples = after["history"].as_array().unwrap();
    assert!(
        samples
            .iter()
            .any(|sample| sample["unix-ms"] == old_sample["unix-ms"])
    );

    let events = event_texts(&after);
    let failure = format!("at {lost_address} is unreachable.");
    let elections = events
        .iter()
        .filter(|text| text.ends_with("became the PD leader."));
    assert!(
        events.iter().any(|text| text.ends_with(&failure)),
        "{events:?}"
    );
    assert!(elections.count() >= 2, "{events:?}");

    let mut stores = after["stores"].as_array().unwrap().iter();
    let lost_store = stores
        .find(|store| store["address"] == lost_address)
        .unwrap();
    assert_eq!(lost_store["replicas"], after["report"]["regions"]);

    // A range that ends before the kill has no trace of it.
    let earlier = format!("{OVERVIEW}?seconds=300&until={}", before["unix-ms"]);
    let earlier = get_json(survivor, &earlier).await;
    assert!(
        !event_texts(&earlier)
            .iter()
            .any(|text| text.ends_with(&failure))
    );

    let Some(chromium) = test_tools::skip::program("CHROMIUM") else {
        return;
    };

    // The range begins once all three stores were up.
    let seconds =
        (after["unix-ms"].as_u64().unwrap() - old_sample["unix-ms"].as_u64().unwrap()) / 1000;
    let fragment = format!("seconds={seconds}&until={}", after["unix-ms"]);
    let page = render(&chromium, survivor, &fragment).await;

    let expected = [
        "availability: Stores up from 2 to 3".to_owned(),
        r#"<path class="mark bad""#.to_owned(),
        format!("{failure}</span></li>"),
        "became the PD leader.</span></li>".to_owned(),
    ];
    for text in expected {
        assert!(page.contains(&text), "no {text} in {page}");
    }
    assert!(!page.contains(":CONSOLE"), "{page}");
}
