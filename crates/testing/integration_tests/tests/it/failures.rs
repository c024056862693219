//! Runs the commands of `docs/operate/failures.md` against the failures that they are for.

use std::process::Output;
use std::time::Duration;

use serde_json::{Value, json};
use test_cluster::{Cluster, ServerBuilder, SmallDisk, TikvServer, Wait, pd_api, poll_until};
use tikv_client::RawClient;

use crate::clients;
use crate::ctl::Ctl;
use crate::pages::blocks;
use crate::replicas::until_replicated;

const PAGE: &str = include_str!("../../../../../docs/operate/failures.md");
const TIMEOUT: Duration = Duration::from_secs(60);

/// With a capacity, the verdict does not depend on how full this machine's disk is.
fn server() -> ServerBuilder {
    TikvServer::builder().argument("--capacity=2GiB")
}

async fn healthy_cluster() -> Cluster {
    let cluster = Cluster::start_from(server).await.unwrap();

    // A PD member that responds may still be a learner.
    wait_for_status(&cluster, 0).await;
    cluster
}

/// Waits until `status` exits with `code`.
async fn wait_for_status(cluster: &Cluster, code: i32) {
    let status = async || ctl_on(cluster, "status");
    poll_until(TIMEOUT, status, |output| output.status.code() == Some(code)).await;
}

/// Returns the names of the reachable and of the unreachable PD members.
fn members(cluster: &Cluster) -> (Vec<String>, Vec<String>) {
    let reported = ctl_on(cluster, "--json members").stdout;
    let members: Vec<Value> = serde_json::from_slice(&reported).unwrap_or_default();

    let names = |is_reachable: bool| {
        members
            .iter()
            .filter(|member| member["answers"] == is_reachable)
            .map(|member| member["name"].as_str().unwrap().to_owned())
            .collect()
    };
    (names(true), names(false))
}

fn ctl_on(cluster: &Cluster, words: &str) -> Output {
    ctl(&cluster.pd_endpoints(), words)
}

pub(crate) fn ctl(pd_addrs: &[String], words: &str) -> Output {
    let pd = pd_addrs.join(",");
    Ctl { pd }.run(&Vec::from_iter(words.split(' ')))
}

/// Like [`ctl`], for a command that must succeed. Returns all its output.
#[track_caller]
pub(crate) fn ctl_succeeds(pd_addrs: &[String], words: &str) -> String {
    let output = ctl(pd_addrs, words);

    assert!(output.status.success(), "{words}: {}", text(&output));
    text(&output)
}

/// Returns the lines of a chapter's code blocks in one language. There must be some.
fn quoted(chapter: &str, language: &str) -> Vec<&'static str> {
    let (_, rest) = PAGE.split_once(&format!("## {chapter}\n")).unwrap();
    let text = rest.split("\n## ").next().unwrap();

    let lines = Vec::from_iter(blocks(text, language).into_iter().flat_map(str::lines));
    assert!(!lines.is_empty(), "no {language} in: {chapter}");
    lines
}

/// Returns the commands of a chapter.
pub(crate) fn commands(chapter: &str) -> Vec<&'static str> {
    let lines = quoted(chapter, "sh").into_iter();
    lines
        .map(|line| line.strip_prefix("tikv-ctl ").unwrap())
        .collect()
}

pub(crate) fn text(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr)
}

pub(crate) async fn eventually(what: &str, mut is_so: impl FnMut() -> bool) {
    let mut wait = Wait::up_to(TIMEOUT);
    while !is_so() {
        wait.pause(format!("not in time: {what}")).await;
    }
}

#[test]
fn every_chapter_has_a_command() {
    for chapter in PAGE.lines().filter_map(|line| line.strip_prefix("## ")) {
        assert_ne!(commands(chapter), [""; 0]);
    }
}

#[tokio::test]
async fn documented_restart_commands_work() {
    let cluster = healthy_cluster().await;
    let address = cluster.servers[1].client_address().to_string();
    for command in commands("A server has to be restarted") {
        let command = command.replace("ADDRESS", &address);
        ctl_succeeds(&cluster.pd_endpoints(), &command);
    }
}

/// Checks that the commands for an unreachable server work and name it.
async fn assert_missed(cluster: &Cluster, server: usize) {
    wait_for_status(cluster, 4).await;
    for command in commands("A server is unreachable") {
        let output = ctl_on(cluster, command);
        let reported = text(&output);
        assert!(output.status.code() != Some(1), "{command}: {reported}");
        if ["status", "members"].contains(&command) {
            let pd = &cluster.servers[server].pd_address().to_string();
            let names_it = |line: &str| line.contains(pd) && line.contains("unreachable");
            assert!(reported.lines().any(names_it), "{command}: {reported}");
        }
    }
}

#[tokio::test]
async fn documented_commands_name_a_server_that_hangs() {
    let mut cluster = healthy_cluster().await;
    cluster.servers[2].pause().unwrap();
    assert_missed(&cluster, 2).await;
}

#[tokio::test]
async fn data_commands_work_while_any_one_server_hangs() {
    let mut cluster = healthy_cluster().await;
    for server in 0..3 {
        wait_for_status(&cluster, 0).await;
        cluster.servers[server].pause().unwrap();
        let is_written = || {
            ctl_on(&cluster, "--timeout 3s raw put k v")
                .status
                .success()
        };
        eventually("a write", is_written).await;
        cluster.servers[server].resume().unwrap();
    }
}

#[tokio::test]
async fn documented_commands_name_a_full_disk() {
    let Some((disk, home)) = SmallDisk::mount(400).unwrap() else {
        return;
    };
    let config = "[raftstore]\npd-store-heartbeat-tick-interval = \"1s\"";
    let first = TikvServer::start().await.unwrap();
    let _second = TikvServer::builder().join(&first).start().await.unwrap();
    let third = TikvServer::builder().config(config).join(&first);
    let third = third.start_in(home).await.unwrap();
    let pd_addrs = first.pd_endpoints();
    until_replicated(&pd_addrs[0]).await;

    let is_named = || {
        let reported = text(&ctl(&pd_addrs, commands("A disk is full")[0]));
        reported.contains(&format!("{} has 0 % of its disk", third.client_address()))
    };
    let json = |words| serde_json::from_slice::<Value>(&ctl(&pd_addrs, words).stdout).unwrap();
    let (region, stores) = (json("--json regions --raw --key k"), json("--json store"));
    let address = third.client_address().to_string();
    let mut stores = stores.as_array().unwrap().iter();
    let store = stores.find(|it| it["address"] == *address).unwrap();
    let lead = format!("transfer-leader {} {}", region[0]["id"], store["id"]);
    let leads = || ctl(&pd_addrs, &lead).status.success();
    // Otherwise the leader balancer could move the leader.
    let unbalanced = json!({ "leader-schedule-limit": 0 });
    pd_api::post(first.pd_address(), "config", &unbalanced)
        .await
        .unwrap();
    eventually("it leads", leads).await;

    assert!(!is_named());
    disk.fill().unwrap();
    eventually("the disk is named", is_named).await;
    let put = |value: &str| {
        ctl(&pd_addrs, &format!("raw put k {value}"))
            .status
            .success()
    };
    eventually("the others go on", || put("full")).await;
    // `status` probes the store, whereas the scheduler waits for its next heartbeat.
    let is_rejected = || text(&ctl(&pd_addrs, &lead)).contains("its disk is full");
    eventually("it cannot become the leader", is_rejected).await;
    disk.empty().unwrap();
    eventually("it has free space", || !is_named()).await;

    // Only a store that has caught up can become the leader.
    eventually("it leads again", leads).await;
    assert_eq!(text(&ctl(&pd_addrs, "raw get k")), "full\n");
}

#[tokio::test]
async fn documented_commands_for_clock_skew_and_latency_spikes_work() {
    let pauses = "The network has latency spikes";
    let server = TikvServer::builder().config(&quoted(pauses, "toml").join("\n"));
    let server = server.start().await.unwrap();
    let run = |command: &str| {
        let command = command.replace("ADDRESS", &server.status_address().to_string());
        text(&ctl(&server.pd_endpoints(), &command))
    };
    let reported = run(commands(pauses)[0]);
    assert!(
        reported.contains("store-liveness-timeout = \"900ms\""),
        "{reported}"
    );

    let reported = run(&format!("--json {}", commands("Clocks are skewed")[0]));
    let reported: Value = serde_json::from_str(&reported).unwrap();
    assert!(
        reported["clock-ahead-ms"].as_i64().unwrap().abs() < 60_000,
        "{reported}"
    );
}

#[tokio::test]
async fn documented_commands_replace_a_lost_server() {
    let mut cluster = healthy_cluster().await;
    let client = RawClient::new_with_config(cluster.pd_endpoints(), clients::config()).await;
    let client = client.unwrap();
    client.put("k".to_owned(), "1".to_owned()).await.unwrap();

    cluster.servers[2].kill().unwrap();
    client.put("k".to_owned(), "2".to_owned()).await.unwrap();
    assert_missed(&cluster, 2).await;

    let gone = cluster.servers[2].client_address().to_string();
    for command in commands("A server is permanently lost") {
        let command = command.replace("ADDRESS", &gone);
        ctl_succeeds(&cluster.pd_endpoints(), &command);
        if cluster.servers.len() == 3 {
            cluster.add(server()).await.unwrap();
            eventually("a new PD member", || members(&cluster).0.len() == 3).await;
            // The lost store may already be a tombstone, so the number of stores proves nothing.
            eventually("a fourth store", || {
                text(&ctl_on(&cluster, "store"))
                    .contains(&cluster.servers[3].client_address().to_string())
            })
            .await;
        }
    }

    // The new member can name the others only once it has its replica of PD's metadata.
    wait_for_status(&cluster, 0).await;

    // Kill two of the three remaining PD members.
    for number in [0, 1] {
        cluster.servers[number].kill().unwrap();
    }
    let output = ctl_on(
        &cluster,
        commands("Two of three servers are unreachable")[0],
    );
    let reported = text(&output);
    assert_eq!(output.status.code(), Some(5), "{reported}");
    for number in [0, 1] {
        let pd = &cluster.servers[number].pd_address().to_string();
        assert!(reported.contains(pd), "{reported}");
    }
    // The remaining member names them too, in the error of every request.
    for command in ["status", "raw get k", "--timeout 1s store"] {
        eventually(command, || {
            let reported = text(&ctl(&cluster.pd_endpoints()[3..], command));
            reported.contains("restart these PD members")
                && reported.matches(" at http://").count() == 2
        })
        .await;
    }
}

#[tokio::test]
async fn a_lost_pd_member_is_replaced() {
    let mut cluster = healthy_cluster().await;
    cluster.add(server()).await.unwrap();
    let stores = |cluster: &Cluster| text(&ctl_on(cluster, "store")).matches("store ").count();
    eventually("a fourth store", || stores(&cluster) == 4).await;
    assert_eq!(members(&cluster).0.len(), 3);
    let soon = json!({ "max-store-down-time": "5s" });
    pd_api::post(cluster.pd(), "config", &soon).await.unwrap();

    cluster.servers[1].kill().unwrap();
    let is_healthy = |cluster: &Cluster| {
        let (reachable, unreachable) = members(cluster);
        reachable.len() == 3 && unreachable.is_empty()
    };
    eventually("the fourth runs a PD member", || is_healthy(&cluster)).await;
    let replaced = members(&cluster).0;

    // The returning server has its data and runs without a PD member.
    let misses_one = |cluster: &Cluster| {
        let reported = text(&ctl_on(cluster, "status"));
        assert!(reported.contains("4 servers"), "{reported}");
        reported.contains("is unreachable")
    };
    eventually("it is missed", || misses_one(&cluster)).await;
    cluster.servers[1].restart().await.unwrap();
    eventually("it is reachable again", || !misses_one(&cluster)).await;
    assert_eq!(members(&cluster).0, replaced);
}
