//! The alert rules and the Grafana dashboard of docs/operate/monitoring.md, against real servers.
//!
//! The tests that evaluate them need the Prometheus binary that `PROMETHEUS` names.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use serde_json::Value;
use tempfile::TempDir;
use test_cluster::{Cluster, Process, TikvServer, Wait, free_address, get, request};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;

use crate::clients;
use crate::pages::blocks;

const PAGE: &str = include_str!("../../../../../docs/operate/monitoring.md");
const RULES: &str = include_str!("../../../../../docs/operate/monitoring/alerts.yml");
const DASHBOARD: &str = include_str!("../../../../../docs/operate/monitoring/grafana.json");

const TIMEOUT: Duration = Duration::from_secs(60);
/// Longer than the window of the latency alerts, so that one slow write cannot fail a test.
const ALERT_TIMEOUT: Duration = Duration::from_secs(150);
/// Less than the 10 s between two periodic health checks.
const SOON: Duration = Duration::from_secs(8);

/// Polls until `check` succeeds, and fails with its last error after `timeout`.
async fn until<E: Debug>(timeout: Duration, what: &str, check: impl AsyncFn() -> Result<(), E>) {
    let mut wait = Wait::up_to(timeout);

    while let Err(error) = check().await {
        wait.pause(format!("{what}: {error:#?}")).await;
    }
}

fn none<T>(found: impl IntoIterator<Item = T>) -> Result<(), Vec<T>> {
    let found: Vec<T> = found.into_iter().collect();
    if found.is_empty() { Ok(()) } else { Err(found) }
}

/// Returns the values of one key in the rule file.
fn rule_values(key: &str) -> Vec<&'static str> {
    let values = RULES
        .lines()
        .filter_map(|line| line.trim_start().strip_prefix(key));
    values
        .map(|value| value.trim_matches([' ', '\'']))
        .collect()
}

fn panel_queries() -> Vec<String> {
    let dashboard: Value = serde_json::from_str(DASHBOARD).unwrap();
    let panels = dashboard["panels"].as_array().unwrap().iter();
    let targets = panels
        .filter_map(|panel| panel["targets"].as_array())
        .flatten();
    let queries: Vec<_> = targets
        .map(|it| it["expr"].as_str().unwrap().to_owned())
        .collect();
    assert!(!queries.is_empty());
    queries
}

/// Returns what a query needs: metric names, each with a text that one of its samples must contain.
fn needs(query: &str) -> Vec<(String, String)> {
    let is_name = |c: char| c.is_ascii_alphanumeric() || c == '_';
    let is_target_label = |label: &str| ["cluster", "instance", "job"].contains(&label);
    let grouped = query
        .split(" by (")
        .skip(1)
        .flat_map(|it| it.split(')').next());
    let grouped = grouped
        .flat_map(|it| it.split(", "))
        .filter(|it| !is_target_label(it));
    let (mut needs, mut rest) = (Vec::new(), query);
    while let Some(start) = rest.find(is_name) {
        let end = rest[start..]
            .find(|c| !is_name(c))
            .map_or(rest.len(), |it| start + it);
        let name = &rest[start..end];
        rest = &rest[end..];
        let mut texts = vec![String::new()];
        texts.extend(grouped.clone().map(|label| format!("{label}=\"")));
        if let Some((matchers, after)) = rest.strip_prefix('{').and_then(|it| it.split_once('}')) {
            rest = after;
            let matchers = matchers.split(", ").map(|it| it.split_once('=').unwrap());
            for (label, values) in matchers.filter(|(label, _)| !is_target_label(label)) {
                let values = values.trim_matches(['~', '"']).split('|');
                texts.extend(values.map(|value| format!("{label}=\"{value}\"")));
            }
        }
        if ["tikv_", "pd_", "etcd_", "process_"]
            .iter()
            .any(|it| name.starts_with(it))
        {
            needs.extend(texts.into_iter().map(|text| (name.to_owned(), text)));
        }
    }
    needs
}

async fn scrape(address: SocketAddr) -> String {
    get(address, "/metrics").await.unwrap().body
}

/// Returns the labels and the value of each sample of a metric.
fn samples<'a>(metrics: &'a str, name: &str) -> Vec<(&'a str, f64)> {
    let lines = metrics.lines().filter_map(|line| line.strip_prefix(name));
    let lines = lines.filter(|rest| rest.starts_with([' ', '{']));
    let pairs = lines.map(|rest| rest.rsplit_once(' ').unwrap());
    pairs
        .map(|(labels, value)| (labels, value.parse().unwrap()))
        .collect()
}

/// Writes until the servers expose every series that the rules and the panels use.
async fn write_until_exposed(cluster: &Cluster) {
    let mut queries = panel_queries();
    queries.extend(rule_values("expr:").into_iter().map(str::to_owned));
    let needed: BTreeSet<_> = queries.iter().flat_map(|query| needs(query)).collect();
    let client = clients::transactional(&cluster.servers[0]).await;
    until(TIMEOUT, "series that no server exposes", async || {
        clients::write(&client, &[("a", "1"), ("z", "1")]).await;
        let mut metrics = String::new();
        for server in &cluster.servers {
            metrics += &scrape(server.status_address()).await;
        }
        none(needed.iter().filter(|(name, text)| {
            !samples(&metrics, name)
                .iter()
                .any(|(labels, _)| labels.contains(text))
        }))
    })
    .await;
}

/// Waits until all PD members know a leader, and only `leader` exposes the cluster-wide gauges.
async fn until_only_leader_reports(cluster: &Cluster, leader: usize) {
    let gauges = [
        "pd_cluster_status",
        "pd_cluster_problems",
        "pd_cluster_verdict",
        "pd_regions_status",
    ];
    until(SOON, "wrong metrics, by server", async || {
        let mut wrong = Vec::new();
        for (index, server) in cluster.servers.iter().enumerate() {
            let is_leader = index == leader;
            for address in [server.status_address(), server.pd_address()] {
                let metrics = scrape(address).await;
                let flags = [
                    ("etcd_server_is_leader", is_leader),
                    ("etcd_server_has_leader", true),
                ];
                for (name, flag) in flags {
                    let is_right = samples(&metrics, name) == [("", f64::from(flag))];
                    wrong.extend((!is_right).then_some((index, name)));
                }
                let is_wrong = |name: &&str| samples(&metrics, name).is_empty() == is_leader;
                wrong.extend(
                    gauges
                        .into_iter()
                        .filter(is_wrong)
                        .map(|name| (index, name)),
                );
            }
        }
        none(wrong)
    })
    .await;
}

#[test]
fn needs_of_a_query_are_its_metrics_labels_and_label_values() {
    let found = needs(r#"sum by (instance, To) (rate(pd_a{job="x", type=~"b|pd_c"}[1m])) > up"#);
    let texts = ["", "To=\"", "type=\"b\"", "type=\"pd_c\""];
    assert_eq!(
        found,
        texts.map(|text| ("pd_a".to_owned(), text.to_owned()))
    );
}

#[tokio::test]
async fn servers_expose_every_series_of_the_rules_and_panels() {
    write_until_exposed(&Cluster::start().await.unwrap()).await;
}

#[tokio::test]
async fn cluster_gauges_move_with_the_pd_leader() {
    let cluster = Cluster::start().await.unwrap();
    let former = cluster.pd_leader().await.unwrap();
    until_only_leader_reports(&cluster, former).await;

    let pd = cluster.servers[former].pd_address();
    let next = (former + 1) % 3;
    let url = format!("http://{}", cluster.servers[next].pd_address());
    until(TIMEOUT, "leader transfer", async || {
        let members = get(pd, "/pd/api/v1/members").await.unwrap().body;
        let members: Value = serde_json::from_str(&members).unwrap_or_default();
        let mut all = members["members"].as_array().into_iter().flatten();
        let member = all
            .find(|it| it["client_urls"][0] == url)
            .ok_or(members.to_string())?;
        let path = format!(
            "/pd/api/v1/leader/transfer/{}",
            member["name"].as_str().unwrap()
        );
        let response = request(pd, "POST", &path, &[], b"").await.unwrap();
        if response.status == 200 {
            Ok(())
        } else {
            Err(response.body)
        }
    })
    .await;
    until_only_leader_reports(&cluster, next).await;
}

/// A Prometheus server with the configuration of docs/operate/monitoring.md.
struct Prometheus {
    address: SocketAddr,
    _process: Process,
    _home: TempDir,
}

impl Prometheus {
    fn binary() -> Option<PathBuf> {
        test_tools::skip::program("PROMETHEUS")
    }

    /// Starts Prometheus with short intervals, and with rules that fire after at most 2 s.
    async fn start(binary: PathBuf, targets: &[SocketAddr]) -> Prometheus {
        let (home, address) = (tempfile::tempdir().unwrap(), free_address());
        let targets: Vec<_> = targets.iter().map(ToString::to_string).collect();
        let shorten = |text: &str| -> String {
            let lines = text.lines().map(|line| match line.split_once(": ") {
                Some((key, _)) if key.ends_with("- targets") => format!("{key}: {targets:?}\n"),
                Some((key, _)) if key.ends_with("_interval") => format!("{key}: 1s\n"),
                Some((key, value)) if key.trim() == "for" && value != "0s" => {
                    format!("{key}: 2s\n")
                }
                _ => format!("{line}\n"),
            });
            lines.collect()
        };
        let config = blocks(PAGE, "yaml")[0];
        let (config, path) = (shorten(config), |name| home.path().join(name));
        assert!(
            !config.contains("tikv1"),
            "the example targets remain: {config}"
        );
        fs::write(path("prometheus.yml"), config).unwrap();
        fs::write(path("alerts.yml"), shorten(RULES)).unwrap();
        let arguments = [
            format!("--config.file={}", path("prometheus.yml").display()),
            format!("--storage.tsdb.path={}", path("data").display()),
            format!("--web.listen-address={address}"),
        ];
        let process = Process::spawn("prometheus", &binary, &arguments, &path("log")).unwrap();
        until(TIMEOUT, "start of Prometheus", async || {
            match get(address, "/-/ready").await {
                Ok(response) if response.status == 200 => Ok(()),
                other => Err(other),
            }
        })
        .await;
        Prometheus {
            address,
            _process: process,
            _home: home,
        }
    }

    async fn api(&self, path: &str) -> Value {
        let response = get(self.address, &format!("/api/v1/{path}")).await.unwrap();
        assert_eq!(response.status, 200, "{}", response.body);
        serde_json::from_str::<Value>(&response.body).unwrap()["data"].take()
    }

    /// Returns the number of series in the result of a query.
    async fn count(&self, query: &str) -> usize {
        let encoded: String = query.bytes().map(|byte| format!("%{byte:02X}")).collect();
        self.api(&format!("query?query={encoded}")).await["result"]
            .as_array()
            .unwrap()
            .len()
    }

    /// Waits until every rule has been evaluated, all of `expected` fire, and no other alert is
    /// pending or fires, except for those in `tolerated`.
    async fn until_firing(&self, expected: &[&str], tolerated: &[&str]) {
        until(ALERT_TIMEOUT, "alerts in the wrong state", async || {
            let data = self.api("rules").await;
            let groups = data["groups"].as_array().unwrap().iter();
            let rules: Vec<_> = groups
                .flat_map(|it| it["rules"].as_array().unwrap())
                .collect();
            let names: Vec<_> = rules
                .iter()
                .map(|it| it["name"].as_str().unwrap())
                .collect();
            assert!(
                expected.iter().all(|name| names.contains(name)),
                "{names:?}"
            );
            assert!(
                !data.to_string().contains("error expanding template"),
                "{data:#}"
            );
            let wrong = names.iter().zip(&rules).filter(|(name, rule)| {
                let state = if expected.contains(name) {
                    "firing"
                } else {
                    "inactive"
                };
                rule["health"] != "ok" || (rule["state"] != state && !tolerated.contains(name))
            });
            none(wrong.map(|(name, rule)| format!("{name}: {} {}", rule["health"], rule["state"])))
        })
        .await;
    }
}

#[tokio::test]
async fn prometheus_fills_the_panels_and_alerts_on_killed_servers() {
    let Some(binary) = Prometheus::binary() else {
        return;
    };
    let mut cluster = Cluster::start().await.unwrap();
    write_until_exposed(&cluster).await;
    let targets: Vec<_> = cluster
        .servers
        .iter()
        .map(TikvServer::status_address)
        .collect();
    let prometheus = Prometheus::start(binary, &targets).await;
    let client = clients::transactional(&cluster.servers[0]).await;
    until(TIMEOUT, "panels without data", async || {
        clients::write(&client, &[("a", "1"), ("z", "1")]).await;
        let mut empty = Vec::new();
        for query in panel_queries() {
            let query = query.replace("$cluster", "main").replace("$instance", ".*");
            let query = query.replace("$__rate_interval", "1m");
            if prometheus.count(&query).await == 0 {
                empty.push(query);
            }
        }
        none(empty)
    })
    .await;
    until(TIMEOUT, "targets with less than 5 scrapes", async || {
        let count = prometheus.count("sum_over_time(up[5m]) >= 5").await;
        if count == targets.len() {
            Ok(())
        } else {
            Err(targets.len() - count)
        }
    })
    .await;
    // The disk of the test machine may really be short of space.
    let free = r#"tikv_store_size_bytes{type="available"} / ignoring (type)
        tikv_store_size_bytes{type="capacity"} < 0.25"#;
    let is_low = prometheus.count(free).await > 0;
    let mut tolerated = Vec::from_iter(is_low.then_some("TikvLowSpace"));
    prometheus.until_firing(&[], &tolerated).await;

    // Elections and restarts on a busy test machine can cause these.
    tolerated.extend([
        "TikvSlowLogAppend",
        "TikvSlowApply",
        "TikvSlowStore",
        "TikvPdSlowDisk",
        "TikvPdSlowNetwork",
    ]);

    // The new PD leader must report the loss of the former one.
    let first = cluster.pd_leader().await.unwrap();
    cluster.servers[first].kill().unwrap();
    let one_down = [
        "TikvTargetDown",
        "TikvStoreUnreachable",
        "TikvMemberUnhealthy",
        "TikvReplicaDown",
        "TikvRegionAtRisk",
        "TikvPdAtRisk",
    ];
    prometheus.until_firing(&one_down, &tolerated).await;

    let second = (first + 1) % 3;
    cluster.servers[second].kill().unwrap();
    let two_down = ["TikvTargetDown", "TikvPdNoLeader", "TikvPdMemberNoLeader"];
    prometheus.until_firing(&two_down, &tolerated).await;

    let [first, second] = cluster.servers.get_disjoint_mut([first, second]).unwrap();
    tokio::try_join!(first.restart(), second.restart()).unwrap();
    prometheus.until_firing(&[], &tolerated).await;
}

/// Returns real metrics with the values of a server that gets worse with each scrape. Histograms
/// grow in their highest finite bucket, so a threshold above that bucket is never reached.
fn worsen(metrics: &str, scrapes: u32) -> String {
    let lines: Vec<_> = metrics
        .lines()
        .filter(|line| !line.starts_with('#'))
        .collect();
    let is_infinite = |index: usize| {
        lines
            .get(index)
            .is_some_and(|it| it.contains("le=\"+Inf\""))
    };
    let worsened = lines.iter().enumerate().map(|(index, line)| {
        let (series, _) = line.rsplit_once(' ').unwrap();
        let value = match series.split('{').next().unwrap() {
            "etcd_server_is_leader" | "etcd_server_has_leader" => 0,
            "tikv_pd_heartbeat_tick_total" => 100 / scrapes,
            name if name.ends_with("_bucket") && !is_infinite(index) && !is_infinite(index + 1) => {
                0
            }
            _ => scrapes * 1_000_000,
        };
        format!("{series} {value}\n")
    });
    worsened.collect()
}

/// Covers the rules whose faults, such as a slow disk or a 1 GiB region, are too costly to inject.
#[tokio::test]
async fn every_alert_fires_on_bad_values_of_the_real_series() {
    let Some(binary) = Prometheus::binary() else {
        return;
    };
    let cluster = Cluster::start().await.unwrap();
    write_until_exposed(&cluster).await;
    let mut exporters = Vec::new();
    for server in &cluster.servers {
        let metrics = scrape(server.status_address()).await;
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        exporters.push(listener.local_addr().unwrap());
        tokio::spawn(async move {
            for scrapes in 1..u32::MAX {
                let mut stream = BufReader::new(listener.accept().await.unwrap().0);
                let mut head = String::new();
                while stream
                    .read_line(&mut head)
                    .await
                    .is_ok_and(|read| read > "\r\n".len())
                {}
                let response = format!("HTTP/1.0 200 OK\r\n\r\n{}", worsen(&metrics, scrapes));
                // Prometheus repeats a scrape that fails.
                drop(stream.write_all(response.as_bytes()).await);
            }
        });
    }
    drop(cluster);
    let mut expected = rule_values("- alert:");
    expected.retain(|name| !["TikvTargetDown", "TikvNoTargets"].contains(name));
    let prometheus = Prometheus::start(binary.clone(), &exporters).await;
    prometheus.until_firing(&expected, &[]).await;

    let prometheus = Prometheus::start(binary, &[]).await;
    prometheus.until_firing(&["TikvNoTargets"], &[]).await;
}
