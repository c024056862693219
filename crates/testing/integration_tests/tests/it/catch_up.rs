//! A store that is down and returns: what it costs the others, and how it catches up.

use std::time::Duration;

use integration_tests::{PdServer, TikvServer, allocated_bytes, get, request};
use tokio::time::Instant;

use crate::clients;
use crate::failures::eventually;
use crate::healing::until_consistent;
use crate::replicas::{FIRST_REGIONS, until, voters};

const TIMEOUT: Duration = Duration::from_secs(60);
/// Short Raft logs, and elections within 1 to 2 s.
pub(crate) const CONFIG: &str = "[raftstore]\nraft-base-tick-interval = \"100ms\"\npd-heartbeat-tick-interval = \"1s\"\n\
    pd-store-heartbeat-tick-interval = \"1s\"\nraft-log-gc-threshold = 5\nraft-log-gc-count-limit = 20";
/// Number of keys written while a store is down.
const KEYS: usize = 200;
/// Log GC runs on its own timer, and the store that is killed next may be the one that sent the
/// snapshot.
const ROUNDS: usize = 10;

/// Returns the sum of the series of a store's metric that contain all of `words`.
async fn metric(server: &TikvServer, words: [&str; 2]) -> u64 {
    let metrics = get(server.status_address(), "/metrics").await.unwrap().body;
    let series = metrics
        .lines()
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
    let dead = server.client_address().to_string();
    let others_lead = ("another leader", FIRST_REGIONS);
    until(endpoint, others_lead, |_, leader| leader != dead).await;
}

async fn write(server: &TikvServer, round: usize) {
    let client = clients::raw(server).await;
    let value = |n: usize| format!("{round}-{n}").repeat(50);
    for n in 0..KEYS {
        let deadline = Instant::now() + TIMEOUT;
        // Retry until there is a new leader.
        while let Err(error) = client.put(format!("away-{n:04}"), value(n)).await {
            assert!(Instant::now() < deadline, "write {n}: {error}");
        }
    }
}

async fn check(server: &TikvServer, round: usize) {
    let client = clients::raw(server).await;
    let deadline = Instant::now() + TIMEOUT;
    let found = loop {
        match client
            .scan("away-".to_owned().."away.".to_owned(), 1000)
            .await
        {
            Ok(found) => break found,
            Err(error) => assert!(Instant::now() < deadline, "no leader: {error}"),
        }
    };
    assert_eq!(found.len(), KEYS);
    for (n, pair) in found.into_iter().enumerate() {
        assert_eq!(pair.1, format!("{round}-{n}").repeat(50).into_bytes());
    }
}

pub(crate) async fn three_stores(config: &str) -> (PdServer, Vec<TikvServer>) {
    let pd = PdServer::start().await.unwrap();
    let endpoint = pd.address().to_string();
    let mut servers = Vec::new();
    for _ in 0..3 {
        let server = TikvServer::builder().pd_endpoints(endpoint.clone());
        servers.push(server.config(config).start().await.unwrap());
        // A leader on its way to a store that is then killed would mislead `tikv-client` for good.
        let setting = br#"{"leader-schedule-limit": 0}"#;
        let response = request(pd.address(), "POST", "/pd/api/v1/config", &[], setting).await;
        assert_eq!(response.unwrap().status, 200);
    }
    let three = ("three replicas", FIRST_REGIONS);
    until(&endpoint, three, |region, _| voters(region) == 3).await;
    (pd, servers)
}

#[tokio::test]
async fn a_store_catches_up_through_a_snapshot() {
    let (mut pd, mut servers) = three_stores(CONFIG).await;
    let endpoint = pd.address().to_string();
    for round in 0.. {
        assert!(round < ROUNDS, "no Raft log was compacted");
        kill(&mut servers[2], &endpoint).await;
        write(&servers[0], round).await;
        let before = snapshots(&servers[0]).await;
        servers[2].restart().await.unwrap();
        // Now every quorum needs the store that has come back.
        kill(&mut servers[1], &endpoint).await;
        write(&servers[0], round).await;
        check(&servers[0], round).await;
        let after = snapshots(&servers[0]).await;
        servers[1].restart().await.unwrap();
        if after > before {
            break;
        }
    }
    for server in &mut servers {
        server.stop().await.unwrap();
    }
    pd.stop().await.unwrap();
}

/// Overwrites a few keys with `mib` MiB of data that does not compress.
async fn overwrite(server: &TikvServer, mib: usize) {
    let client = clients::raw(server).await;
    let mut value = vec![0; 256 << 10];
    rand::fill(&mut value[..]);
    for n in 0..mib * 4 {
        let deadline = Instant::now() + TIMEOUT;
        while let Err(error) = client.put(format!("big-{}", n % 8), value.clone()).await {
            assert!(Instant::now() < deadline, "write {n}: {error}");
        }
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
