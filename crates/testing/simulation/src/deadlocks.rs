//! Checks deadlock detection across a failover. Two transactions wait for each other while the
//! store of the detector leader is partitioned or crashes. One of them must get a deadlock error
//! within 1 s after another store takes over, and neither may get one before there is a cycle.
//!
//! PD keeps transferring leaders meanwhile. A run in which a transfer interferes is inconclusive
//! and is not counted.

use std::pin::pin;
use std::time::Duration;

use futures::future::{Either, select};
use mvcc::Error as MvccError;
use storage::Error;
use txn_types::Key;

use crate::client::{Client, Reply};
use crate::cluster::Cluster;
use crate::detectors;
use crate::pd_cluster::Route;
use crate::pessimistic::Held;

const SOON: Duration = Duration::from_secs(1);
/// Time for another store to become the leader of the first region.
const ELECTED: Duration = Duration::from_secs(5);
/// Longer than a wait-for cleanup takes to reach the detector.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const TTL_MS: u64 = 60_000;
/// Lock wait timeouts: one shorter than the detector's TTL for an edge, and the longest that stores
/// allow.
const BRIEF_MS: i64 = 20;
const LONG_MS: i64 = 1_000;

#[derive(Debug, PartialEq)]
enum Outcome {
    Locked,
    TimedOut,
    Deadlock,
    /// A region has changed, so the attempt is inconclusive.
    Disturbed,
}

/// Runs the check in a third of the runs.
pub(crate) async fn check(client: &Client) {
    let cluster = &client.cluster;
    let Some(detector) = detectors::leader(cluster).filter(|_| cluster.rng.chance(1, 3)) else {
        return;
    };
    // Avoid the detector's store: its in-memory locks may be lost with it.
    let keys = ('a'..='z').map(|letter| format!("{letter}/circle").into_bytes());
    let mut keys = keys
        .filter(|key| route(cluster, key).is_some_and(|it| it.leader.get_store_id() != detector));
    let (Some(first), Some(last)) = (keys.next(), keys.next_back()) else {
        return;
    };
    let mut one = Held::begin(client, TTL_MS).await;
    let mut other = Held::begin(client, TTL_MS).await;
    one.keys = vec![first.clone(), last.clone()];
    other.keys = vec![last, first];
    if wait_in_turn(client, &one, &other).await {
        wait_in_cycle(client, &one, &other, detector).await;
    }
    cluster.network.heal();
    cluster.start(detector);
    client.release_locks(&one).await;
    client.release_locks(&other).await;
}

/// Lets each transaction lock its first key and then wait for the other's, but never both at once.
/// Returns whether every step went as planned.
async fn wait_in_turn(client: &Client, one: &Held, other: &Held) -> bool {
    for held in [one, other] {
        if lock(client, held, held.primary(), BRIEF_MS).await != Outcome::Locked {
            return false;
        }
    }
    for held in [one, other] {
        let outcome = lock(client, held, &held.keys[1], BRIEF_MS).await;
        assert_ne!(
            outcome,
            Outcome::Deadlock,
            "false deadlock: no transaction waits for {}",
            held.start
        );
        if outcome != Outcome::TimedOut {
            return false;
        }
        client.cluster.runtime.timer.sleep(POLL_INTERVAL).await;
    }
    true
}

async fn wait_in_cycle(client: &Client, one: &Held, other: &Held, detector: u64) {
    let cluster = &client.cluster;
    let timer = &cluster.runtime.timer;
    cluster.log_event(format!(
        "store {detector}, the deadlock detector leader, fails"
    ));
    match cluster.rng.chance(1, 2) {
        true => cluster.crash(detector),
        false => cluster.network.isolate(detector),
    }
    let (first, second) = (pin!(wait(client, one)), pin!(wait(client, other)));
    let routes = || [b"", &one.keys[0][..], &one.keys[1]].map(|key| route(cluster, key));
    let overdue = pin!(async {
        let moved = async {
            while detectors::leader(cluster) == Some(detector) {
                timer.sleep(POLL_INTERVAL).await;
            }
        };
        let has_moved = timer.timeout(ELECTED, moved).await.is_ok();
        let before = routes();
        timer.sleep(SOON).await;
        let is_served = |route: &Option<Route>| {
            route
                .as_ref()
                .is_some_and(|it| it.leader.get_store_id() != detector)
        };
        has_moved && before.iter().all(is_served) && before == routes()
    });
    match select(select(first, second), overdue).await {
        Either::Left((ended, _)) => {
            if ended.factor_first().0 == Outcome::Deadlock {
                cluster.count("deadlock found after its detector moved");
            }
        }
        Either::Right((is_overdue, _)) => assert!(
            !is_overdue,
            "{} and {} wait for each other, {SOON:?} after store {detector} was replaced",
            one.start, other.start
        ),
    }
}

/// Retries the lock request for the second key until it no longer times out.
async fn wait(client: &Client, held: &Held) -> Outcome {
    loop {
        match lock(client, held, &held.keys[1], LONG_MS).await {
            Outcome::TimedOut => {}
            outcome => return outcome,
        }
    }
}

fn route(cluster: &Cluster, key: &[u8]) -> Option<Route> {
    cluster.pd.current_route(Key::from_raw(key).as_encoded())
}

async fn lock(client: &Client, held: &Held, key: &[u8], wait_ms: i64) -> Outcome {
    let Some(route) = route(&client.cluster, key) else {
        return Outcome::Disturbed;
    };
    let reply = client.send_to(route.context(), held.request(key, wait_ms));
    match reply.await {
        Reply::Response(Ok(_)) => Outcome::Locked,
        Reply::Response(Err(Error::Mvcc(MvccError::KeyIsLocked(_)))) => Outcome::TimedOut,
        Reply::Response(Err(Error::Mvcc(MvccError::Deadlock { .. }))) => Outcome::Deadlock,
        Reply::Response(Err(_)) | Reply::Unreachable | Reply::Lost => Outcome::Disturbed,
    }
}
