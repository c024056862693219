//! The transport between the stores' deadlock detectors: ordered streams that stall during a
//! network partition.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::channel::mpsc;
use futures::future::{BoxFuture, ready};
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _};
use lock_manager::{DetectStream, Detector, DetectorLimits, DetectorPeers, Role, StreamEnd};
use runtime::Runtime;

use crate::cluster::{Cluster, Incarnation};

const LIMITS: DetectorLimits = DetectorLimits {
    wait_ttl: Duration::from_secs(1),
    max_graph_bytes: 1 << 20,
    max_queued: 64,
};
/// Retransmission interval on a partitioned link.
const RETRANSMIT: Duration = Duration::from_millis(200);
/// Maximum latency of a message.
const LATENCY_MICROS_MAX: u64 = 1_000;

/// Starts the detector of one incarnation of a store.
pub(crate) fn start(
    cluster: &Arc<Cluster>,
    store_id: u64,
    incarnation: &Incarnation,
    runtime: &Runtime,
) -> Detector {
    let peers = Peers {
        cluster: Arc::downgrade(cluster),
        store_id,
        incarnation: incarnation.clone(),
        connected: AtomicU64::new(0),
    };
    Detector::new(Role::Follower, LIMITS, Arc::new(peers), runtime)
}

/// Returns the store of the detector leader, according to the region heartbeats.
pub(crate) fn leader(cluster: &Cluster) -> Option<u64> {
    Some(cluster.pd.current_route(b"")?.leader.get_store_id())
}

struct Peers {
    cluster: Weak<Cluster>,
    store_id: u64,
    incarnation: Incarnation,
    /// The store to which the last stream was opened.
    connected: AtomicU64,
}

impl Peers {
    fn open(&self) -> Option<DetectStream> {
        let cluster = self.cluster.upgrade()?;
        let (from, to) = (self.store_id, leader(&cluster)?);
        let incarnations = [
            self.incarnation.clone(),
            cluster.running(to)?.incarnation.clone(),
        ];
        self.connected.store(to, Ordering::Relaxed);
        let (requests, sent) = mpsc::channel(LIMITS.max_queued);
        let cluster = self.cluster.clone();
        let deadlocks = sent.map(Ok).try_filter_map(move |request| {
            let (cluster, incarnations) = (cluster.upgrade(), incarnations.clone());
            let response = async move {
                let cluster = cluster?;
                travel(&cluster, from, to).await;
                let store = cluster.running(to)?;
                store.until_resumed(&cluster).await;
                incarnations
                    .iter()
                    .all(Incarnation::is_alive)
                    .then_some(())?;
                let found = store.detector.serve(request).ok()?;
                travel(&cluster, to, from).await;
                Some(found)
            };
            response.map(|found| found.ok_or_else(|| StreamEnd("no longer the leader".to_owned())))
        });
        Some(DetectStream {
            requests,
            deadlocks: deadlocks.boxed(),
        })
    }
}

async fn travel(cluster: &Cluster, from: u64, to: u64) {
    cluster.random_delay(LATENCY_MICROS_MAX).await;
    while cluster.network.partitioned.lock().contains(&(from, to)) {
        cluster.runtime.timer.sleep(RETRANSMIT).await;
    }
}

impl DetectorPeers for Peers {
    fn connect(&self) -> BoxFuture<'static, Result<DetectStream, StreamEnd>> {
        ready(self.open().ok_or_else(|| StreamEnd("no leader".to_owned()))).boxed()
    }

    fn has_moved(&self) -> BoxFuture<'static, bool> {
        let leader = self.cluster.upgrade().and_then(|it| leader(&it));
        ready(leader.is_some_and(|it| it != self.connected.load(Ordering::Relaxed))).boxed()
    }
}
