//! The simulated network between stores: messages are delayed, reordered, duplicated or dropped.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use data_files::DataFiles;
use futures::channel::mpsc::UnboundedSender;
use futures::future::BoxFuture;
use futures::future::{FutureExt as _, ready};
use kvproto::metapb::Region;
use kvproto::raft_serverpb::RaftMessage;
use liveness::{Heartbeat, HeartbeatError, HeartbeatResponse, SUPPORT_DURATION_MAX};
use parking_lot::Mutex;
use raft_transport::RaftClient;
use raftkv::Transport;
use raftstore::{Event, SnapshotFiles};
use runtime::Runtime;
use store_tasks::RegionEvent;
use tempfile::TempDir;

use crate::cluster::{Cluster, Incarnation, STORES};
use crate::costs::Costs;
use crate::elections::Elections;
use crate::leases;
use crate::targeted_faults;

/// The current network faults.
#[derive(Default)]
pub(crate) struct Network {
    /// Partitioned links, as `(from, to)` store ids.
    pub(crate) partitioned: Mutex<BTreeSet<(u64, u64)>>,
    /// Links that carry liveness heartbeats but no Raft messages.
    pub(crate) raft_partitioned: Mutex<BTreeSet<(u64, u64)>>,
    /// Replicas that get no messages, as `(region id, store id)`.
    pub(crate) blocked_replicas: Mutex<BTreeSet<(u64, u64)>>,
    /// Stores that control requests from PD do not reach.
    pub(crate) control_partitioned: Mutex<BTreeSet<u64>>,
    /// Messages dropped per 1000. As many are duplicated.
    pub(crate) losses: AtomicU64,
    /// Maximum message latency, in milliseconds.
    pub(crate) delay_ms: AtomicU64,
    /// Latency that all messages have in addition, in milliseconds.
    pub(crate) base_delay_ms: AtomicU64,
    pub(crate) elections: Mutex<Elections>,
}

impl Network {
    /// Partitions a store from all others.
    pub(crate) fn isolate(&self, store_id: u64) {
        let others = (1..=STORES).filter(|other| *other != store_id);
        let links = others.flat_map(|other| [(store_id, other), (other, store_id)]);
        self.partitioned.lock().extend(links);
    }

    pub(crate) fn blocks_raft(&self, from: u64, to: u64) -> bool {
        let links = [&self.partitioned, &self.raft_partitioned];
        links.iter().any(|it| it.lock().contains(&(from, to)))
    }

    pub(crate) fn heal(&self) {
        self.raft_partitioned.lock().clear();
        self.blocked_replicas.lock().clear();
        self.control_partitioned.lock().clear();
        self.base_delay_ms.store(0, Ordering::Relaxed);
        self.partitioned.lock().clear();
        self.losses.store(0, Ordering::Relaxed);
        self.delay_ms.store(2, Ordering::Relaxed);
    }
}

/// The connection of one incarnation of a store to the network.
#[derive(Clone)]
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
        let base = Duration::from_millis(network.base_delay_ms.load(Ordering::Relaxed));
        Some(base + Duration::from_micros(cluster.rng.below(longest * 1_000 + 1)))
    }

    /// Returns the cluster, unless this incarnation has crashed.
    fn live_cluster(&self) -> Option<Arc<Cluster>> {
        self.cluster
            .upgrade()
            .filter(|_| self.incarnation.is_alive())
    }

    /// Puts messages on the wire.
    pub(crate) fn transmit(&self, messages: Vec<RaftMessage>) {
        let Some(cluster) = self.live_cluster() else {
            return;
        };
        let losses = cluster.network.losses.load(Ordering::Relaxed);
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

    fn deliver(&self, cluster: &Arc<Cluster>, message: RaftMessage) {
        let to = message.get_to_peer().get_store_id();
        let (network, replica) = (&cluster.network, (message.get_region_id(), to));
        let is_blocked = network.blocks_raft(self.store_id, to)
            || network.blocked_replicas.lock().contains(&replica);
        let Some(late) = self.latency(cluster, to).filter(|_| !is_blocked) else {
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

/// What the regions of a store send through: to other stores, and to the rest of their own.
pub(crate) struct StoreTransport {
    pub(crate) port: Port,
    /// The real transport above the port, if the cluster uses it.
    pub(crate) client: Option<RaftClient>,
    pub(crate) costs: Costs,
    pub(crate) events: UnboundedSender<RegionEvent>,
}

impl Transport for StoreTransport {
    fn send(&self, messages: Vec<RaftMessage>) {
        let Some(cluster) = self.port.live_cluster() else {
            return;
        };
        let receivers = messages.iter().map(|it| it.get_to_peer().get_store_id());
        for to in receivers.collect::<BTreeSet<_>>() {
            let sent = messages
                .iter()
                .filter(|it| it.get_to_peer().get_store_id() == to);
            cluster.sizes.check_burst(&sent.collect::<Vec<_>>());
        }
        self.costs.send(messages.len());
        match &self.client {
            Some(client) => messages.into_iter().for_each(|it| client.send(it)),
            None => self.port.transmit(messages),
        }
    }

    fn send_snapshot(&self, message: RaftMessage, files: SnapshotFiles) {
        let Some(cluster) = self.port.cluster.upgrade() else {
            return;
        };
        let (region_id, peer_id) = (message.get_region_id(), message.get_to_peer().get_id());
        let to = message.get_to_peer().get_store_id();
        let (late, from) = (self.port.latency(&cluster, to), self.port.store_id);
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
            // A real sender learns only that the transfer has ended, not whether it was of use.
            let arrived = arrived || (late.is_some() && cluster.rng.chance(1, 2));
            if let Some(sender) = cluster.running(from) {
                sender.inbox.snapshot_sent(region_id, peer_id, arrived);
            }
        }));
    }

    fn liveness(&self) -> Option<(liveness::Settings, Arc<dyn liveness::Transport>)> {
        if self
            .port
            .cluster
            .upgrade()?
            .lacks_liveness(self.port.store_id)
        {
            return None;
        }
        let transport = LivenessTransport(self.port.clone());
        Some((liveness::Settings::default(), Arc::new(transport)))
    }

    fn observe(&self, event: &Event) {
        let Some(cluster) = self.port.live_cluster() else {
            return;
        };
        check_event(&cluster, self.port.store_id, event);
        if let Some(event) = RegionEvent::of(event) {
            // The receiver is gone if the run has ended.
            let _ = self.events.unbounded_send(event);
        }
    }
}

/// Logs a region event of a store, and checks that it was possible.
fn check_event(cluster: &Arc<Cluster>, store_id: u64, event: &Event) {
    match *event {
        Event::Role {
            region_id,
            term,
            leads: true,
        } => {
            cluster.count("leader elected");
            cluster.log_event(format!("store {store_id} leads region {region_id}"));
            cluster
                .network
                .elections
                .lock()
                .won(region_id, term, store_id);
            let checked = cluster.clone();
            let check = async move { leases::check(&checked, region_id, store_id, term) };
            // Check soon, but outside the winner's event loop.
            drop(cluster.runtime.spawner.spawn(check));
        }
        Event::Corrupt {
            region_id,
            ref what,
            ..
        } => {
            let line = format!("region {region_id} is corrupt on store {store_id}: {what}");
            let damaged = cluster.damaged_store.load(Ordering::Relaxed);
            assert!(damaged == store_id, "{line}");
            cluster.log_event(line);
        }
        Event::Removed { region_id } => {
            cluster.log_event(format!(
                "store {store_id} removed its replica of region {region_id}"
            ));
        }
        Event::Split { ref parts, .. } => {
            cluster.count("region split");
            let ids: Vec<_> = parts.iter().map(Region::get_id).collect();
            cluster.log_event(format!("store {store_id} split a region into {ids:?}"));
        }
        _ => {}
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
    Some(SnapshotFiles::new(paths, DataFiles::plain(), dir))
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
        let is_long = cluster.network.base_delay_ms.load(Ordering::Relaxed) > 0;
        let [lag, lag_back] = [0, 1].map(|_| match cluster.rng.chance(1, 100) && !is_long {
            true => Duration::from_millis(cluster.rng.below(1_000)),
            false => Duration::ZERO,
        });
        let round_trip = async move {
            cluster.runtime.timer.sleep(there? + lag).await;
            let Some(store) = cluster.running(store_id) else {
                return Some(Err(HeartbeatError::Refused));
            };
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
            let response = timer
                .timeout(SUPPORT_DURATION_MAX, Box::pin(round_trip))
                .await;
            response.ok().flatten().unwrap_or(Err(HeartbeatError::Lost))
        }
        .boxed()
    }
}
