//! All servers are slow: each runs for 0.1 s after a pause of 0.7 s, in turn. No server is better
//! off, so store liveness must not cost the clients their goodput.

use std::time::Duration;

use futures::future::join_all;
use test_cluster::{Cluster, TikvServer};
use tikv_client::RawClient;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::clients;

const CYCLE: Duration = Duration::from_millis(800);
/// The part of each cycle in which a server runs.
const RUN: Duration = Duration::from_millis(100);
const SERVERS: u32 = 3;

/// It includes the seconds in which the servers notice that they are slow.
const MEASUREMENT: Duration = Duration::from_secs(60);
const CLIENTS: usize = 48;
const GOODPUT_RATIO_MIN: f64 = 0.8;

#[tokio::test]
async fn store_liveness_costs_little_goodput_while_all_servers_are_slow() {
    let mut with_liveness = start_cluster("").await;
    let mut without_liveness = start_cluster("[raftstore]\nstore-liveness = false").await;

    // Both run at the same time, so that other load on this machine affects them alike.
    let (goodput, baseline) = tokio::join!(
        measure_goodput(&mut with_liveness),
        measure_goodput(&mut without_liveness),
    );

    let ratio = f64::from(goodput) / f64::from(baseline);
    println!("goodput ratio {ratio:.2}: {goodput} requests with liveness, {baseline} without");

    assert!(baseline > 0);
    assert!(ratio >= GOODPUT_RATIO_MIN, "goodput ratio {ratio:.2}");
}

async fn start_cluster(config: &str) -> Cluster {
    let server = || TikvServer::builder().config(config);

    Cluster::start_from(server).await.unwrap()
}

/// Returns the number of requests that succeed while all servers of `cluster` are slow.
async fn measure_goodput(cluster: &mut Cluster) -> u32 {
    let client = RawClient::new_with_config(cluster.pd_endpoints(), clients::config()).await;
    let client = client.unwrap();

    // The client connects and learns its route while the servers are healthy.
    client.put("slow".to_owned(), "value").await.unwrap();

    let end = Instant::now() + MEASUREMENT;
    let workers = (0..CLIENTS).map(|number| write_and_read(&client, number, end));

    let ((), successes) = tokio::join!(pause_in_turn(cluster, end), join_all(workers));
    successes.into_iter().sum()
}

/// Writes and reads one key alternately. Returns the number of requests that succeed before `end`.
async fn write_and_read(client: &RawClient, number: usize, end: Instant) -> u32 {
    let key = format!("slow/{number}");
    let mut successes = 0;

    let requests = async {
        loop {
            if client.put(key.clone(), "value").await.is_ok() {
                successes += 1;
            }
            if client.get(key.clone()).await.is_ok() {
                successes += 1;
            }

            // A client that fails at once must not keep the servers from being resumed.
            tokio::task::yield_now().await;
        }
    };

    // Only the timeout ends the requests.
    let _: Result<(), _> = timeout_at(end, requests).await;
    successes
}

/// Lets one server run at a time, until `end`. The sleeps are the fault, and wait for no event.
async fn pause_in_turn(cluster: &mut Cluster, end: Instant) {
    for server in &mut cluster.servers {
        server.pause().unwrap();
    }

    let mut next_turn = Instant::now() + CYCLE - RUN;
    while next_turn < end {
        for server in &mut cluster.servers {
            sleep_until(next_turn).await;
            server.resume().unwrap();

            sleep_until(Instant::now() + RUN).await;
            server.pause().unwrap();

            next_turn += CYCLE / SERVERS;
        }
    }

    for server in &mut cluster.servers {
        server.resume().unwrap();
    }
}
