//! The simulated network between stores: messages are delayed, reordered, duplicated or dropped.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::future::{FutureExt as _, ready};
use kv::region_error;
use kvproto::metapb::Region;
use kvproto::raft_serverpb::RaftMessage;
use liveness::{Heartbeat, HeartbeatError, HeartbeatResponse};
use parking_lot::Mutex;
use raftkv::{SplitId, SplitIds, Transport};
use raftstore::{Event, SnapshotFiles};
use runtime::Runtime;
use tempfile::TempDir;

use crate::cluster::{Cluster, Incarnation, STORES};
use crate::detectors;
use crate::elections::Elections;
use crate::leases;
use crate::targeted_faults;

/// Maximum delay before a new leader syncs its `max_ts` with PD.
const SYNC_MS_MAX: u64 = 300;

/// The current network faults.
#[derive(Default)]
pub(crate) struct Network {
    /// Partitioned links, as `(from, to)` store ids.
    pub(crate) partitioned: Mutex<BTreeSet<(u64, u64)>>,
    /// Messages dropped per 1000. As many are duplicated.
    pub(crate) losses: AtomicU64,
    /// Maximum message latency, in milliseconds.
    pub(crate) delay_ms: AtomicU64,
    elections: Mutex<Elections>,
}

impl Network {
    /// Partitions a store from all others.
    pub(crate) fn isolate(&self, store_id: u64) {
        let others = (1..=STORES).filter(|other| *other != store_id);
        let links = others.flat_map(|other| [(store_id, other), (other, store_id)]);
        self.partitioned.lock().extend(links);
    }

    pub(crate) fn heal(&self) {
        self.partitioned.lock().clear();
        self.losses.store(0, Ordering::Relaxed);
        self.delay_ms.store(2, Ordering::Relaxed);
    }
}

/// The transport of one incarnation of a store.
pub(crate) struct Port {
    pub(crate) cluster: Weak<Cluster>,
    pub(crate) store_id: u64,
    pub(crate) incarnation: Incarnation,
    pub(crate) runtime: Runtime,
}

impl Port {
    /// Returns the latency of a message to store `to`, or `None` if it is dropped.
    fn latency(&self, cluster: &Cluster, to: u64) -> Option<Duration> {
        let network = &cluster.network;
        let losses = network.losses.load(Ordering::Relaxed);
        let is_partitioned = network.partitioned.lock().contains(&(self.store_id, to));
        if is_partitioned || !self.incarnation.is_alive() || cluster.rng.below(1_000) < losses {
            cluster.count("message lost");
            return None;
        }
        let longest = network.delay_ms.load(Ordering::Relaxed);
        Some(Duration::from_micros(
            cluster.rng.below(longest * 1_000 + 1),
        ))
    }

    fn deliver(&self, cluster: &Arc<Cluster>, message: RaftMessage) {
        let to = message.get_to_peer().get_store_id();
        let Some(late) = self.latency(cluster, to) else {
            return;
        };
        let cluster = cluster.clone();
        let runtime = cluster.runtime.clone();
        drop(runtime.spawner.spawn(async move {
            cluster.runtime.timer.sleep(late).await;
            if let Some(store) = cluster.running(to) {
                store.until_resumed(&cluster).await;
                store.inbox.receive(message);
            }
        }));
    }
}

impl Transport for Port {
    fn send(&self, messages: Vec<RaftMessage>) {
        // Drop the messages of a crashed incarnation.
        let Some(cluster) = self
            .cluster
            .upgrade()
            .filter(|_| self.incarnation.is_alive())
        else {
            return;
        };
        let losses = cluster.network.losses.load(Ordering::Relaxed);
        for to in 1..=STORES {
            let sent = messages
                .iter()
                .filter(|it| it.get_to_peer().get_store_id() == to);
            let entries = sent.flat_map(|it| it.get_message().get_entries());
            let sizes = entries.map(|entry| entry.data.len() as u64);
            let (bytes, largest) = sizes.fold((0, 0), |(sum, max), it| (sum + it, it.max(max)));
            cluster.sizes.check_burst(bytes, largest);
        }
        for message in messages {
            cluster.network.elections.lock().voted(&message);
            targeted_faults::after_message(&cluster, &message);
            if cluster.rng.below(1_000) < losses {
                cluster.count("message duplicated");
                self.deliver(&cluster, message.clone());
            }
            self.deliver(&cluster, message);
        }
    }

    fn send_snapshot(&self, message: RaftMessage, files: SnapshotFiles) {
        let Some(cluster) = self.cluster.upgrade() else {
            return;
        };
        let (region_id, peer_id) = (message.get_region_id(), message.get_to_peer().get_id());
        let to = message.get_to_peer().get_store_id();
        let (late, from) = (self.latency(&cluster, to), self.store_id);
        cluster.count("snapshot sent");
        let files = copy_for_receiver(&files);
        let runtime = cluster.runtime.clone();
        drop(runtime.spawner.spawn(async move {
            let longest = Duration::from_millis(100);
            cluster.runtime.timer.sleep(late.unwrap_or(longest)).await;
            let receiver = cluster.running(to).filter(|_| late.is_some());
            let arrived = match receiver.zip(files) {
                Some((store, files)) => {
                    targeted_faults::before_snapshot(&cluster, to);
                    store.inbox.receive_snapshot(message, files).await
                }
                None => false,
            };
            if let Some(sender) = cluster.running(from) {
                sender.inbox.snapshot_sent(region_id, peer_id, arrived);
            }
        }));
    }

    fn liveness(&self) -> Option<(liveness::Settings, Arc<dyn liveness::Transport>)> {
        if self.cluster.upgrade()?.lacks_liveness(self.store_id) {
            return None;
        }
        let transport = LivenessTransport(Port {
            cluster: self.cluster.clone(),
            store_id: self.store_id,
            incarnation: self.incarnation.clone(),
            runtime: self.runtime.clone(),
        });
        Some((liveness::Settings::default(), Arc::new(transport)))
    }

    fn observe(&self, event: &Event) {
        let Some(cluster) = self
            .cluster
            .upgrade()
            .filter(|_| self.incarnation.is_alive())
        else {
            return;
        };
        if let Event::Role {
            region_id,
            term,
            leads: true,
        } = event
        {
            let (winner, elections) = (self.store_id, &cluster.network.elections);
            cluster.log_event(format!("store {winner} leads region {region_id}"));
            elections.lock().won(*region_id, *term, self.store_id);
            let (region_id, term) = (*region_id, *term);
            let checked = cluster.clone();
            let check = async move { leases::check(&checked, region_id, winner, term) };
            // Check soon, but outside the winner's event loop.
            drop(cluster.runtime.spawner.spawn(check));
        }
        if let Event::Corrupt { region_id, what } = event {
            let line = format!(
                "region {region_id} is corrupt on store {}: {what}",
                self.store_id
            );
            let damaged = cluster.damaged_store.load(Ordering::Relaxed);
            assert!(damaged == self.store_id, "{line}");
            cluster.log_event(line);
        }
        if let Event::Removed { region_id } = event {
            cluster.log_event(format!(
                "store {} removed its replica of region {region_id}",
                self.store_id
            ));
        }
        let handled = on_region_event(
            cluster,
            self.store_id,
            self.incarnation.clone(),
            event.clone(),
        );
        drop(self.runtime.spawner.spawn(handled));
    }
}

/// Copies snapshot files for the receiver, so that they survive a crash of the sender. Returns
/// `None` if the sender has crashed already.
pub(crate) fn copy_for_receiver(files: &SnapshotFiles) -> Option<SnapshotFiles> {
    let dir = TempDir::new().unwrap();
    let mut paths = files.paths().to_vec();
    for (number, path) in paths.iter_mut().flatten().enumerate() {
        let own = dir.path().join(number.to_string());
        std::fs::copy(&*path, &own).ok()?;
        *path = own;
    }
    Some(SnapshotFiles::new(paths, dir))
}

/// The transport for liveness heartbeats.
struct LivenessTransport(Port);

impl liveness::Transport for LivenessTransport {
    fn ask(
        &self,
        store_id: u64,
        heartbeat: Heartbeat,
    ) -> BoxFuture<'static, Result<HeartbeatResponse, HeartbeatError>> {
        let Some(cluster) = self.0.cluster.upgrade() else {
            return ready(Err(HeartbeatError::Lost)).boxed();
        };
        let there = self.0.latency(&cluster, store_id);
        let (from, timer) = (self.0.store_id, self.0.runtime.timer.clone());
        // Some messages are delayed for so long that the heartbeat times out.
        let [lag, lag_back] = [0, 1].map(|_| match cluster.rng.chance(1, 100) {
            true => Duration::from_millis(cluster.rng.below(1_000)),
            false => Duration::ZERO,
        });
        let timeout = heartbeat.promise;
        let round_trip = async move {
            cluster.runtime.timer.sleep(there? + lag).await;
            let store = cluster.running(store_id)?;
            store.until_resumed(&cluster).await;
            let response = match store.storage.engine().liveness() {
                Some(liveness) => {
                    Ok(liveness.handle_heartbeat(&heartbeat, store.runtime.clock.now()))
                }
                None => Err(HeartbeatError::Foreign),
            };
            let back = Port {
                cluster: Arc::downgrade(&cluster),
                store_id,
                incarnation: store.incarnation.clone(),
                runtime: store.runtime.clone(),
            };
            let late = back.latency(&cluster, from)?;
            cluster.runtime.timer.sleep(late + lag_back).await;
            Some(response)
        };
        async move {
            let response = timer.timeout(timeout, Box::pin(round_trip)).await;
            response.ok().flatten().unwrap_or(Err(HeartbeatError::Lost))
        }
        .boxed()
    }
}

/// Handles a region event as the real server does.
async fn on_region_event(
    cluster: Arc<Cluster>,
    store_id: u64,
    incarnation: Incarnation,
    event: Event,
) {
    let Some(store) = cluster
        .running(store_id)
        .filter(|it| it.incarnation.is(&incarnation))
    else {
        return;
    };
    let engine = store.storage.engine();
    let changed = match &event {
        Event::Role {
            region_id, leads, ..
        } => {
            cluster.count("leader elected");
            if !leads && let Some(region) = engine.region(*region_id) {
                let reason = region_error::not_leader(*region_id, None);
                store.storage.leader_left(&region, &reason);
            }
            vec![*region_id]
        }
        Event::RegionChanged(region) => vec![region.get_id()],
        Event::Split { parts, .. } => {
            cluster.count("region split");
            let ids: Vec<_> = parts.iter().map(Region::get_id).collect();
            cluster.log_event(format!("store {store_id} split a region into {ids:?}"));
            parts.iter().map(Region::get_id).collect()
        }
        Event::CaughtUp { region_id } => vec![*region_id],
        Event::Corrupt { region_id, .. } => {
            return detectors::on_region_changed(&store, *region_id);
        }
        Event::Removed { region_id } => return detectors::on_region_changed(&store, *region_id),
        Event::LogCompacted { .. } => return,
    };
    changed
        .iter()
        .for_each(|id| detectors::on_region_changed(&store, *id));
    for report in engine.region_heartbeats(Some(changed)).await {
        // The receiver is gone if the store has crashed meanwhile.
        let _ = store.reports.unbounded_send(report);
    }
    if let Event::Role {
        region_id,
        term,
        leads: true,
    } = event
    {
        // Until it has this timestamp, the new leader does not know the `max_ts` of its
        // predecessor.
        let late = Duration::from_millis(cluster.rng.below(SYNC_MS_MAX));
        cluster.runtime.timer.sleep(late).await;
        let ts = cluster.pd.timestamp().await;
        store.storage.leader_elected(ts).await.unwrap();
        store.storage.engine().max_ts_synced(region_id, term);
    }
}

/// Allocates split ids from PD.
pub(crate) struct Ids(pub(crate) Weak<Cluster>);

impl SplitIds for Ids {
    fn allocate(
        &self,
        region: &Region,
        new_regions: usize,
    ) -> BoxFuture<'static, kv::Result<Vec<SplitId>>> {
        let Some(cluster) = self.0.upgrade() else {
            return ready(Err(kv::Error::Closed)).boxed();
        };
        let region = region.clone();
        async move {
            let ids = cluster.pd.split_ids(region, new_regions).await;
            let ids = ids.map_err(|error| region_error::server_is_busy(&error.to_string()))?;
            let ids = ids.into_iter().map(|mut id| SplitId {
                region_id: id.get_new_region_id(),
                peer_ids: id.take_new_peer_ids(),
            });
            Ok(ids.collect())
        }
        .boxed()
    }
}
