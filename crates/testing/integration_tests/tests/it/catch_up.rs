//! A store that is down and returns: what it costs the others, and how it catches up.

use std::time::Duration;

use serde_json::{Value, json};
use tempfile::TempDir;
use test_cluster::{
    PdServer, SmallDisk, TikvServer, allocated_bytes, get, pd_api, poll_until, retry,
};
use test_tools::tier::time_limit;
use tokio::time::{Instant, interval};

use crate::clients::{self, incompressible};
use crate::failures::eventually;
use crate::healing::until_consistent;
use crate::pd_ctl::Admin;
use crate::replicas::{until, until_others_lead, until_replicated};
use crate::servers::{get_json, start_store, start_stores};

const TIMEOUT: Duration = Duration::from_secs(60);
/// Short Raft logs, and elections within 1 to 2 s.
pub(crate) const CONFIG: &str = "[raftstore]\nraft-base-tick-interval = \"100ms\"\npd-heartbeat-tick-interval = \"1s\"\n\
    pd-store-heartbeat-tick-interval = \"1s\"\nraft-log-gc-threshold = 5\nraft-log-gc-count-limit = 20";
/// Number of keys written while a store is down.
const KEYS: usize = 200;

/// Returns the sum of the series of a store's metric that contain all of `words`.
pub(crate) async fn metric(server: &TikvServer, words: [&str; 2]) -> u64 {
    let metrics = get(server.status_address(), "/metrics").await.unwrap().body;
    let series = metrics
        .lines()
        .filter(|line| !line.starts_with('#'))
        .filter(|line| words.iter().all(|it| line.contains(it)));
    series
        .map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap())
        .sum()
}

/// Returns the number of snapshots that a store has sent since its start.
async fn snapshots(server: &TikvServer) -> u64 {
    metric(
        server,
        ["tikv_raftstore_raft_sent_message_total", "\"snapshot\""],
    )
    .await
}

/// Kills a store and waits until its regions have other leaders, because `tikv-client` does not
/// fail over from a dead store.
pub(crate) async fn kill(server: &mut TikvServer, endpoint: &str) {
    server.kill().unwrap();
    until_others_lead(server, endpoint).await;
}

async fn write(server: &TikvServer, round: usize) {
    let client = clients::raw(server).await;
    let value = |n: usize| format!("{round}-{n}").repeat(50);
    for n in 0..KEYS {
        // Retry until there is a new leader.
        retry(TIMEOUT, || client.put(format!("away-{n:04}"), value(n))).await;
    }
}

async fn check(server: &TikvServer, round: usize) {
    let client = clients::raw(server).await;
    let scan = || client.scan("away-".to_owned().."away.".to_owned(), 1000);

    let found = retry(TIMEOUT, scan).await;
    assert_eq!(found.len(), KEYS);
    for (n, pair) in found.into_iter().enumerate() {
        assert_eq!(pair.1, format!("{round}-{n}").repeat(50).into_bytes());
    }
}

pub(crate) async fn three_stores(config: &str) -> (PdServer, Vec<TikvServer>) {
    three_stores_with_last_in(TempDir::with_prefix("tikv-test-").unwrap(), config).await
}

pub(crate) async fn three_stores_with_last_in(
    home: TempDir,
    config: &str,
) -> (PdServer, Vec<TikvServer>) {
    let pd = PdServer::start().await.unwrap();
    let endpoint = pd.address().to_string();
    let mut servers = Vec::new();
    for home in [None, None, Some(home)] {
        let server = TikvServer::builder().pd_endpoints(&endpoint).config(config);
        let started = match home {
            Some(home) => server.start_in(home).await,
            None => server.start().await,
        };
        servers.push(started.unwrap());
        // A leader on its way to a store that is then killed would mislead `tikv-client` for good.
        let setting = json!({ "leader-schedule-limit": 0 });
        pd_api::post(pd.address(), "config", &setting)
            .await
            .unwrap();
    }
    until_replicated(&endpoint).await;
    (pd, servers)
}

/// Waits until a store has truncated the Raft log of a region beyond `index`.
async fn until_truncated_beyond(server: &TikvServer, region_id: u64, index: u64) {
    let path = format!("/region/{region_id}");
    let status = || get_json(server.status_address(), &path);
    let is_beyond =
        |status: &Value| status["raft_apply"]["truncated_state"]["index"].as_u64() > Some(index);

    poll_until(TIMEOUT, status, is_beyond).await;
}

#[tokio::test]
async fn a_store_catches_up_through_a_snapshot() {
    let (mut pd, mut servers) = three_stores(CONFIG).await;
    let endpoint = pd.address().to_string();

    let admin = Admin::http_only(pd.address());
    let region = admin.send("GET v1/region/key/away-").await;
    let region_id = region["id"].as_u64().unwrap();

    // A new region has far fewer entries than half of these writes, so the log of the store that is
    // down ends before the truncated index.
    kill(&mut servers[2], &endpoint).await;
    write(&servers[0], 0).await;
    until_truncated_beyond(&servers[0], region_id, KEYS as u64 / 2).await;

    // Only the first store can send the snapshot, and every quorum needs the one that returns.
    let snapshots_before = snapshots(&servers[0]).await;
    servers[1].kill().unwrap();
    servers[2].restart().await.unwrap();
    until_others_lead(&servers[1], &endpoint).await;

    check(&servers[0], 0).await;
    write(&servers[0], 1).await;
    check(&servers[0], 1).await;
    assert!(snapshots(&servers[0]).await > snapshots_before);

    servers[1].restart().await.unwrap();
    until_consistent(&endpoint).await;

    for server in &mut servers {
        server.stop().await.unwrap();
    }
    pd.stop().await.unwrap();
}

/// Overwrites a few keys with `mib` MiB of data that does not compress.
async fn overwrite(server: &TikvServer, mib: usize) {
    let client = clients::raw(server).await;
    let value = incompressible(256 << 10);
    for n in 0..mib * 4 {
        let key = format!("big-{}", n % 8);
        retry(TIMEOUT, || client.put(key.clone(), value.clone())).await;
    }
}

#[tokio::test]
async fn raft_log_stays_near_its_threshold_while_a_store_is_down() {
    let config =
        "[raftstore]\nraft-base-tick-interval = '100ms'\n[raft-engine]\npurge-threshold = '8MiB'";
    let (pd, mut servers) = three_stores(config).await;
    let endpoint = pd.address().to_string();
    kill(&mut servers[2], &endpoint).await;
    overwrite(&servers[0], 96).await;
    for server in &servers[..2] {
        let bytes = || allocated_bytes(&server.data_dir().join("raft")).unwrap();
        eventually("a short Raft log", || bytes() < 24 << 20).await;
    }
    servers[2].restart().await.unwrap();
    until_consistent(&endpoint).await;
}

#[tokio::test]
async fn returning_store_gets_its_backlog_without_overflowing_the_queues() {
    let config = "[raft-engine]\npurge-threshold = '1GiB'";
    let (pd, mut servers) = three_stores(config).await;
    let endpoint = pd.address().to_string();
    kill(&mut servers[2], &endpoint).await;
    overwrite(&servers[0], 150).await;
    let before = [snapshots(&servers[0]).await, snapshots(&servers[1]).await];
    servers[2].restart().await.unwrap();
    let log = servers[2].data_dir().join("raft");
    eventually("the backlog", || {
        allocated_bytes(&log).unwrap_or(0) > 100 << 20
    })
    .await;
    for (server, before) in servers.iter().zip(before) {
        assert_eq!(
            metric(server, ["tikv_server_report_failure_msg_total", "\"full\""]).await,
            0
        );
        assert_eq!(snapshots(server).await, before);
    }
    until_consistent(&endpoint).await;
}

/// Writes `count` values of 256 KiB that do not compress, to keys that start with `big-`.
async fn fill(server: &TikvServer, count: usize, mut after_each: impl FnMut()) {
    let client = clients::raw(server).await;
    for n in 0..count {
        let value = incompressible(256 << 10);
        retry(TIMEOUT, || client.put(format!("big-{n:04}"), value.clone())).await;
        after_each();
    }
}

#[tokio::test]
async fn follower_with_a_small_disk_keeps_its_reserve_and_recovers() {
    const DISK_MIB: u64 = 240;
    let Some((disk, home)) = SmallDisk::mount(DISK_MIB).unwrap() else {
        return;
    };
    let (pd, mut servers) = three_stores_with_last_in(home, CONFIG).await;
    let endpoint = pd.address().to_string();
    let (small, mut most) = (servers[2].data_dir(), 0);
    let measure = || most = most.max(allocated_bytes(&small).unwrap());
    fill(&servers[0], 1_000, measure).await;
    // The reserve grows with the data, which therefore ends at about 100 MiB.
    let range = (90 << 20)..(DISK_MIB - 1) << 20;
    assert!(range.contains(&most), "the follower used {most} bytes");

    let all = "big-".to_owned().."big.".to_owned();
    let client = clients::raw(&servers[0]).await;
    client.delete_range(all).await.unwrap();
    until_consistent(&endpoint).await;
    // Now every quorum needs the store with the small disk.
    kill(&mut servers[1], &endpoint).await;
    write(&servers[0], 0).await;
    check(&servers[0], 0).await;
    drop(servers);
    drop(disk);
}

#[tokio::test]
async fn few_snapshots_exist_at_once_and_none_outlasts_its_receiver() {
    const REGIONS: usize = 30;
    let config = format!(
        "{CONFIG}\nregion-split-check-diff = '64KiB'\nsplit-region-check-tick-interval = '100ms'\n\
        [coprocessor]\nregion-max-size = '768KiB'\nregion-split-size = '512KiB'\n\
        [server]\nsnap-io-max-bytes-per-sec = '1MiB'"
    );
    let pd = PdServer::start().await.unwrap();
    let endpoint = pd.address().to_string();
    let leader = start_store(&pd, &config).await;
    fill(&leader, 3 * REGIONS, || ()).await;
    until(&endpoint, ("splits", REGIONS), |_, _| true).await;
    let made = leader.data_dir().join("moving/made");
    let snapshots = || std::fs::read_dir(&made).map_or(0, Iterator::count);

    // Every region needs a snapshot for the new stores.
    let mut others = start_stores(&pd, 2, &config).await;
    let (mut ticks, mut most) = (interval(Duration::from_millis(20)), 0);
    let deadline = Instant::now() + time_limit(TIMEOUT);
    while most < 2 {
        assert!(Instant::now() < deadline, "no snapshots");
        ticks.tick().await;
        most = most.max(snapshots());
    }
    for _ in 0..200 {
        ticks.tick().await;
        most = most.max(snapshots());
    }
    assert!(most <= 8, "{most} snapshots at once");
    for other in &mut others {
        other.kill().unwrap();
    }
    eventually("no snapshot files", || snapshots() == 0).await;
}
