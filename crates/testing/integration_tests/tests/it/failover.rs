//! What clients observe when servers with embedded PD members restart, crash or hang.

use std::cell::Cell;
use std::time::Duration;

use futures::future::join_all;
use serde_json::Value;
use test_cluster::{Cluster, PdServer, get};
use tikv_client::{RawClient, TransactionClient};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use crate::clients;
use crate::failures::{ctl, eventually};
use crate::replicas::until_others_lead;
use crate::servers::start_store;

/// Less than the 13 s after which gRPC drops an unresponsive connection.
const SOON: Duration = Duration::from_secs(8);
/// `tikv-client` looks for another PD member only after it has used its current one for this long.
const RECONNECT: Duration = Duration::from_secs(1);

#[tokio::test]
async fn stores_fail_over_from_a_pd_leader_that_hangs() {
    let mut cluster = Cluster::start().await.unwrap();
    let hanging = cluster.pd_leader().await.unwrap();
    cluster.servers[hanging].pause().unwrap();
    // Its first call is forwarded to the member that hangs.
    let other = &cluster.servers[(hanging + 1) % 3];
    let endpoint = &other.pd_endpoints()[0];
    let reported = until_others_lead(&cluster.servers[hanging], endpoint);
    timeout(SOON, reported)
        .await
        .expect("the new PD leader knows no region leaders");
    // `tikv-client` may contact any member when it connects, and waits for it without a timeout.
    cluster.servers[hanging].resume().unwrap();
    let client = clients::transactional(&cluster.servers[(hanging + 1) % 3]).await;
    clients::write(&client, &[("k", "v")]).await;
}

#[tokio::test]
async fn a_new_pd_leader_gets_store_heartbeats_at_once() {
    let mut pd = PdServer::start().await.unwrap();
    let pd_addrs = [pd.address().to_string()];
    let seldom = "[raftstore]\npd-store-heartbeat-tick-interval = \"10m\"";
    let _server = start_store(&pd, seldom).await;
    // PD keeps store statistics only in memory.
    let has_reported = || {
        let output = ctl(&pd_addrs, "--json store").stdout;
        let output: Value = serde_json::from_slice(&output).unwrap_or_default();
        output[0]["capacity"].as_u64() > Some(0)
    };
    eventually("a first store heartbeat", has_reported).await;
    pd.kill().unwrap();
    pd.restart().await.unwrap();
    eventually("a store heartbeat to the new PD leader", has_reported).await;
}

#[tokio::test]
async fn follower_forwards_nothing_to_an_elected_pd_leader_before_it_serves() {
    const CLIENTS_PER_FOLLOWER: usize = 4;

    let mut cluster = Cluster::start().await.unwrap();
    let leader = cluster.pd_leader().await.unwrap();

    let mut followers = cluster.pd_endpoints();
    followers.remove(leader);
    let addresses = Vec::from_iter(followers.iter().map(|endpoint| endpoint.parse().unwrap()));
    let addresses = addresses.repeat(CLIENTS_PER_FOLLOWER);

    let is_stopped = &Cell::new(false);
    let requests = addresses.into_iter().map(|address| async move {
        // A request that is forwarded to the stopping leader may fail, with another error.
        while !is_stopped.get() {
            let body = get(address, "/pd/api/v1/stores").await.unwrap().body;
            assert!(!body.contains("disagree on the leader"), "{body}");
        }
    });
    let stop = async {
        cluster.servers[leader].stop().await.unwrap();
        is_stopped.set(true);
    };
    tokio::join!(join_all(requests), stop);
}

#[tokio::test]
async fn no_request_fails_and_no_transaction_ends_while_each_server_is_restarted() {
    restart_each_under_load(&mut Cluster::start().await.unwrap()).await;
}

/// Restarts one server after the other, and fails if a request fails meanwhile.
pub(crate) async fn restart_each_under_load(cluster: &mut Cluster) {
    let raw = RawClient::new_with_config(cluster.pd_endpoints(), clients::config());
    let client = TransactionClient::new_with_config(cluster.pd_endpoints(), clients::config());
    let (raw, client) = (raw.await.unwrap(), client.await.unwrap());
    let mut long = clients::begin_pessimistic(&client).await;
    clients::put(&mut long, "long", "kept").await;

    let (is_over, worked) = (Cell::new(false), Notify::new());
    let work = async {
        for value in (0_u64..).take_while(|_| !is_over.get()) {
            let value = value.to_string();
            raw.put("plain".to_owned(), value.clone()).await.unwrap();
            assert_eq!(
                raw.get("plain".to_owned()).await.unwrap().unwrap(),
                value.as_bytes()
            );
            clients::write(&client, &[("a", &value), ("z", &value)]).await;
            assert_eq!(clients::read(&client, "z").await.unwrap(), value);
            worked.notify_waiters();
        }
    };
    let restarts = async {
        for server in &mut cluster.servers {
            let connected = Instant::now();
            while connected.elapsed() <= RECONNECT {
                worked.notified().await;
            }
            server.stop().await.unwrap();
            worked.notified().await;
            server.restart().await.unwrap();
            worked.notified().await;
        }
        is_over.set(true);
    };
    tokio::join!(work, restarts);
    long.commit().await.unwrap();
    assert_eq!(clients::read(&client, "long").await.unwrap(), "kept");
}
