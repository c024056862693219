//! Checks that regions elect leaders while every fsync of every store is slow.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{Either, join_all, select};

use crate::cluster::{Cluster, STORES};
use crate::failover;

const FSYNC: Duration = Duration::from_millis(200);
/// Deadline for a new leader. It is shorter than the election timeout would allow with real ticks.
const ELECTED: Duration = Duration::from_secs(5);

/// Slows down all disks, then crashes the store with the most leaders.
pub(crate) async fn check(cluster: &Arc<Cluster>) {
    // Only a log writer's fsync can take virtual time.
    if !cluster.sizes.has_log_writers || (1..=STORES).any(|it| cluster.lacks_liveness(it)) {
        return;
    }
    cluster.count("leader crashed on slow disks");
    let disks = (1..=STORES).map(|store_id| async move {
        loop {
            cluster.hang_threads(store_id, "log-writer", FSYNC).await;
            // The writes that have gathered complete.
            cluster.runtime.timer.sleep(Duration::from_micros(1)).await;
        }
    });
    let election = async {
        cluster.runtime.timer.sleep(FSYNC).await;
        failover::crash_busiest(cluster, ELECTED).await;
    };
    let (Either::Left(_) | Either::Right(_)) = select(join_all(disks), Box::pin(election)).await;
    cluster.end_hangs();
}
