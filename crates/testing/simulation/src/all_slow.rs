//! All servers are slow: each store and PD member runs for 0.1 s after a pause of 0.7 s, in turn.
//!
//! No server is better off, so store liveness must not cost goodput: clients get at least 0.8 of
//! what they get from the same cluster without it. Soon afterwards, failover is fast again.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::{join, join_all};
use runtime::Instant;
use test_tools::requests;

use crate::client::{Client, Reply};
use crate::cluster::{Cluster, STORES};
use crate::failover;

const PAUSE: Duration = Duration::from_millis(700);
const RUN: Duration = Duration::from_millis(100);

/// How long goodput is measured.
const MEASUREMENT: Duration = Duration::from_secs(32);
const GOODPUT_RATIO_MIN: f64 = 0.8;
const CLIENTS: usize = 16;

/// Restarted stores have elected their leaders and chosen their leases within this time.
const WARM_UP: Duration = Duration::from_secs(5);
const BACKOFF_MS_MAX: u64 = 100;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Compares the goodput with and without store liveness, and then checks a failover.
pub(crate) async fn run(client: &Client) {
    let cluster = &client.cluster;

    // The two measurements must differ only in store liveness.
    cluster.pd.halt_scheduling(true).await;

    cluster.restart_stores(STORES);
    let baseline = measure_goodput(client).await;

    cluster.restart_stores(0);
    let goodput = measure_goodput(client).await;

    let comparison = format!("{goodput} requests succeed with store liveness, {baseline} without");
    cluster.log_event(comparison.clone());
    cluster.count("goodput compared on slow servers");

    assert!(baseline > 0, "{comparison}");
    assert!(
        f64::from(goodput) >= GOODPUT_RATIO_MIN * f64::from(baseline),
        "{comparison}"
    );

    until_forgotten(cluster).await;
    failover::check(cluster).await;
}

/// Returns the number of requests that succeed while all servers are slow.
async fn measure_goodput(client: &Client) -> u32 {
    let cluster = &client.cluster;
    let clock = &cluster.runtime.clock;
    cluster.runtime.timer.sleep(WARM_UP).await;

    let end = clock.now() + MEASUREMENT;
    let clients = (0..CLIENTS).map(|number| write_and_read(client, number, end));
    let pauses = pause_in_turn(cluster, || clock.now() < end);

    let (successes, ()) = join(join_all(clients), pauses).await;
    successes.into_iter().sum()
}

/// Writes and reads one key alternately. Returns the number of requests that succeed before `end`.
async fn write_and_read(client: &Client, number: usize, end: Instant) -> u32 {
    let clock = &client.cluster.runtime.clock;
    let key = format!("m/slow/{number}").into_bytes();
    let mut successes = 0_u32;

    loop {
        // The stale routes of `Client::send` would make the goodput depend on earlier elections.
        let route = client.cluster.pd.current_route(&key);
        let ctx = route.expect("PD knows the only region").context();

        let has_succeeded = if successes.is_multiple_of(2) {
            let reply = client.send_to(ctx, requests::raw_put(&key, "value")).await;
            matches!(reply, Reply::Response(Ok(())))
        } else {
            let reply = client.send_to(ctx, requests::raw_get(&key)).await;
            matches!(reply, Reply::Response(Ok(_)))
        };

        if clock.now() >= end {
            return successes;
        }

        if has_succeeded {
            successes += 1;
        } else {
            client.pause(BACKOFF_MS_MAX).await;
        }
    }
}

/// The random fault: all servers are slow for `length`, or until the faults are healed.
pub(crate) async fn inject(cluster: Arc<Cluster>, length: Duration) {
    cluster.log_event(format!("all servers are paused in turn for {length:?}"));
    cluster.count("all servers slow");

    let clock = &cluster.runtime.clock;
    let end = clock.now() + length;
    let goes_on = || clock.now() < end && cluster.injecting_faults.load(Ordering::Relaxed);

    pause_in_turn(&cluster, goes_on).await;
}

#[derive(Clone, Copy)]
enum Server {
    Store(u64),
    PdMember(u64),
}

/// Pauses all stores and PD members again and again, each at another time, while `goes_on`.
async fn pause_in_turn(cluster: &Cluster, goes_on: impl Fn() -> bool) {
    let stores = cluster.stores().into_iter().map(Server::Store);
    let members = cluster.pd.members().ids().into_iter().map(Server::PdMember);
    let servers: Vec<Server> = stores.chain(members).collect();

    let stagger = (PAUSE + RUN) / u32::try_from(servers.len()).unwrap();
    let goes_on = &goes_on;

    let schedules = servers
        .into_iter()
        .zip(0_u32..)
        .map(|(server, position)| async move {
            // All stop at once: a server that still ran would rightly replace the paused leaders.
            pause(cluster, server, PAUSE + stagger * position).await;

            while goes_on() {
                cluster.runtime.timer.sleep(RUN).await;
                pause(cluster, server, PAUSE).await;
            }
        });
    join_all(schedules).await;
}

async fn pause(cluster: &Cluster, server: Server, length: Duration) {
    match server {
        Server::Store(store_id) => cluster.pause(store_id, length).await,
        Server::PdMember(member_id) => cluster.pd.members().pause(member_id, length).await,
    }
}

/// Waits until no store remembers a pause, and so all have their usual timeouts.
pub(crate) async fn until_forgotten(cluster: &Cluster) {
    let is_patient = |store_id: u64| {
        let Some(store) = cluster.running(store_id) else {
            return false;
        };

        let now = store.runtime.clock.now();
        let liveness = store.storage.engine().liveness();
        liveness.is_some_and(|liveness| !liveness.patience(now).is_zero())
    };

    let waiting = async {
        while cluster.stores().into_iter().any(is_patient) {
            cluster.runtime.timer.sleep(POLL_INTERVAL).await;
        }
    };
    cluster.in_time("a store stays patient", waiting).await;
}
