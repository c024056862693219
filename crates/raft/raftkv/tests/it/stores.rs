//! Test stores connected by an in-memory network without latency.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use data_files::DataFiles;
use engine_mem::MemEngine;
use engine_traits::{Cf, KvEngine as _, WriteBatch as _, WriteOptions};
use futures::future::{BoxFuture, FutureExt as _, ready};
use kv::{Result, conformance};
use kvproto::metapb::Region;
use kvproto::raft_serverpb::RaftMessage;
use liveness::{Heartbeat, HeartbeatError, HeartbeatResponse};
use parking_lot::Mutex;
use raft_log_engine::MemoryLog;
use raftkv::{Hooks, Inbox, Options, Pools, RaftEngine, SplitConfig, SplitId, SplitIds, Transport};
use raftstore::{Config, SnapshotFiles, states};
use runtime::{Runtime, Stepper};
use tempfile::TempDir;

/// The persistent state of a store.
#[derive(Clone)]
pub(crate) struct Disks {
    pub(crate) engine: MemEngine,
    pub(crate) log: MemoryLog,
    pub(crate) snapshots: Arc<TempDir>,
}

impl Default for Disks {
    fn default() -> Self {
        Disks {
            engine: MemEngine::default(),
            log: MemoryLog::default(),
            snapshots: Arc::new(TempDir::new().unwrap()),
        }
    }
}

impl Disks {
    /// Returns the disks of a store with a replica of `region` and keys on both sides of its range.
    pub(crate) fn with(region: &Region) -> Self {
        let disks = Disks::default();
        let mut batch = disks.engine.write_batch();
        states::put_new_region(&mut batch, region).unwrap();
        for key in conformance::keys_outside_region() {
            for cf in Cf::DATA {
                batch.put(cf, &keys::data_key(key.as_encoded()), b"of another region");
            }
        }
        disks.engine.write(batch, &WriteOptions::SYNCED).unwrap();
        disks
    }

    /// Returns the state after a crash.
    pub(crate) fn crash(&self, seed: u64) -> Self {
        Disks {
            engine: self.engine.crash_torn(seed),
            log: self.log.crash_torn(seed),
            snapshots: self.snapshots.clone(),
        }
    }
}

/// A store connected to the network.
#[derive(Clone)]
pub(crate) struct Connected {
    pub(crate) engine: RaftEngine<MemEngine>,
    pub(crate) inbox: Inbox,
}

/// The network: the connected stores by id.
#[derive(Default)]
pub(crate) struct Network {
    pub(crate) stores: Mutex<BTreeMap<u64, Connected>>,
    /// If set, snapshots are added to this list instead of being delivered.
    pub(crate) stuck_snapshots: Mutex<Option<Vec<RaftMessage>>>,
    pub(crate) stores_with_liveness: Vec<u64>,
}

impl Network {
    pub(crate) fn engine(&self, store_id: u64) -> RaftEngine<MemEngine> {
        self.stores.lock()[&store_id].engine.clone()
    }
}

/// Returns `region` with further peers, each given by its id and its store's.
pub(crate) fn with_peers(mut region: Region, peers: &[(u64, u64)]) -> Region {
    for (peer_id, store_id) in peers {
        let peer = region.mut_peers().push_default();
        peer.set_id(*peer_id);
        peer.set_store_id(*store_id);
    }
    region
}

#[derive(Clone)]
struct TestTransport {
    has_liveness: bool,
    network: Weak<Network>,
    runtime: Runtime,
}

impl TestTransport {
    fn store(&self, store_id: u64) -> Option<Connected> {
        self.network
            .upgrade()?
            .stores
            .lock()
            .get(&store_id)
            .cloned()
    }
}

impl liveness::Transport for TestTransport {
    fn ask(
        &self,
        store_id: u64,
        heartbeat: Heartbeat,
    ) -> BoxFuture<'static, std::result::Result<HeartbeatResponse, HeartbeatError>> {
        let respond = || {
            let store = self.store(store_id).ok_or(HeartbeatError::Lost)?;
            let liveness = store.engine.liveness().ok_or(HeartbeatError::Foreign)?;
            Ok(liveness.handle_heartbeat(&heartbeat, self.runtime.clock.now()))
        };
        ready(respond()).boxed()
    }
}

impl Transport for TestTransport {
    fn liveness(&self) -> Option<(liveness::Settings, Arc<dyn liveness::Transport>)> {
        match self.has_liveness {
            true => Some((liveness::Settings::default(), Arc::new(self.clone()))),
            false => None,
        }
    }

    fn send(&self, messages: Vec<RaftMessage>) {
        for message in messages {
            if let Some(store) = self.store(message.get_to_peer().get_store_id()) {
                store.inbox.receive(message);
            }
        }
    }

    fn send_snapshot(&self, message: RaftMessage, files: SnapshotFiles) {
        if let Some(network) = self.network.upgrade()
            && let Some(stuck) = &mut *network.stuck_snapshots.lock()
        {
            return stuck.push(message);
        }
        let (from, to) = (
            message.get_from_peer().clone(),
            message.get_to_peer().clone(),
        );
        let region_id = message.get_region_id();
        let stores = self
            .store(from.get_store_id())
            .zip(self.store(to.get_store_id()));
        if let Some((sender, receiver)) = stores {
            let received = receiver.inbox.receive_snapshot(message, files);
            drop(self.runtime.spawner.spawn(async move {
                sender
                    .inbox
                    .snapshot_sent(region_id, to.get_id(), received.await);
            }));
        }
    }
}

/// Allocates ids that no other store of the test uses.
struct Ids(AtomicU64);

impl SplitIds for Ids {
    fn allocate(
        &self,
        region: &Region,
        new_regions: usize,
    ) -> BoxFuture<'static, Result<Vec<SplitId>>> {
        let next = || self.0.fetch_add(1, Ordering::Relaxed);
        let ids = (0..new_regions).map(|_| SplitId {
            region_id: next(),
            peer_ids: region.get_peers().iter().map(|_| next()).collect(),
        });
        ready(Ok(ids.collect())).boxed()
    }
}

/// Starts a store, and connects it.
pub(crate) fn start(
    stepper: &Stepper,
    network: &Arc<Network>,
    store_id: u64,
    disks: Disks,
) -> RaftEngine<MemEngine> {
    start_with(Config::default(), stepper, network, store_id, disks)
}

pub(crate) fn start_with(
    config: Config,
    stepper: &Stepper,
    network: &Arc<Network>,
    store_id: u64,
    disks: Disks,
) -> RaftEngine<MemEngine> {
    let options = parameters(config, stepper, network, store_id, disks);

    start_from(options, stepper, network)
}

/// Starts a store with changed [`parameters`], and connects it.
pub(crate) fn start_from(
    options: Options<MemEngine, MemoryLog>,
    stepper: &Stepper,
    network: &Arc<Network>,
) -> RaftEngine<MemEngine> {
    let store_id = options.store_id;
    let inbox = options.inbox.clone();
    let engine = RaftEngine::start(options, &stepper.runtime()).unwrap();
    let connected = Connected {
        engine: engine.clone(),
        inbox,
    };
    network.stores.lock().insert(store_id, connected);
    engine
}

/// Returns the parameters with which [`start_with`] starts a store.
pub(crate) fn parameters(
    config: Config,
    stepper: &Stepper,
    network: &Arc<Network>,
    store_id: u64,
    disks: Disks,
) -> Options<MemEngine, MemoryLog> {
    Options {
        store_id,
        engine: disks.engine,
        log: disks.log,
        config,
        max_pending_bytes: 64 << 20,
        inbox: Inbox::new(64 << 20, 1),
        transport: Arc::new(TestTransport {
            has_liveness: network.stores_with_liveness.contains(&store_id),
            network: Arc::downgrade(network),
            runtime: stepper.runtime(),
        }),
        split_ids: Arc::new(Ids(AtomicU64::new(1000 * store_id))),
        split: SplitConfig::default(),
        snapshots: disks.snapshots.path().to_owned(),
        data_files: DataFiles::plain(),
        on_fatal: Arc::new(|reason: &str| panic!("{reason}")),
        pools: Pools::default(),
        inline_round_max: Duration::ZERO,
        hooks: Hooks::default(),
        checks_invariants: false,
    }
}
