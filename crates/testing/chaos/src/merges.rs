//! Keeps regions splitting and merging during a run: PD merges a region soon after its split, and a
//! task requests the next split at a random key.

use std::net::SocketAddr;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::json;
use test_cluster::pd_api;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, timeout};

use crate::cluster::Cluster;

const SPLIT_INTERVAL: Duration = Duration::from_millis(700);
const SPLIT_TIMEOUT: Duration = Duration::from_secs(2);

/// Sets the time for which PD does not merge a region after its split.
pub(crate) async fn set_delay(cluster: &Cluster, delay: &str) -> anyhow::Result<()> {
    let settings = json!({ "split-merge-interval": delay });
    cluster.configure_pd(&settings).await
}

/// Requests splits until the returned set is dropped. A request may fail because of a fault.
pub(crate) fn keep_splitting(cluster: &Cluster, seed: u64) -> JoinSet<()> {
    let members: Vec<SocketAddr> = cluster.servers.iter().map(|it| it.pd).collect();
    let (mut rng, mut tasks) = (StdRng::seed_from_u64(seed), JoinSet::new());
    tasks.spawn(async move {
        let mut ticks = interval(SPLIT_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            let pd = members[rng.random_range(0..members.len())];
            // One letter, encoded as a transactional key.
            let letter = rng.random_range(b'b'..=b'q');
            let body = json!({ "split_keys": [format!("{letter:02x}00000000000000f8")] });
            let split = pd_api::post(pd, "regions/split", &body);
            let _ = timeout(SPLIT_TIMEOUT, split).await;
        }
    });
    tasks
}

/// Returns the number of merges that leaders have logged.
pub(crate) fn count(cluster: &mut Cluster) -> usize {
    let logs = cluster.servers.iter_mut().map(|it| it.process().log());
    logs.map(|log| log.matches("merged a region").count()).sum()
}
