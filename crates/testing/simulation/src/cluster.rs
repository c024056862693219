//! The simulated stores: their disks and their running processes.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use std::{fs, io};

use api_version::ApiV1;
use concurrency_manager::ConcurrencyManager;
use data_files::DataFiles;
use engine_mem::MemEngine;
use engine_traits::{KvEngine as _, WriteOptions};
use futures::channel::mpsc::unbounded;
use futures::future::join_all;
use kv::OnFatal;
use kvproto::metapb::{Peer, Region};
use liveness::Liveness;
use lock_manager::Detector;
use online_config::ReadableDuration;
use parking_lot::Mutex;
use raft_log_engine::{CachedLog, Durability, LogBatch, LogChange, MemoryLog, RaftLog as _};
use raftkv::{Hooks, Inbox, Options, RaftEngine, SplitConfig};
use raftstore::{StagedSsts, states};
use runtime::{JoinHandle, Rng, Runtime, ShutdownTrigger, Stepper, shutdown_pair};
use storage::Storage;
use store_tasks::{ControlHandler, PdSplitIds, PdWiring};
use tempfile::TempDir;
use txn_types::TimeStamp;

use crate::costs::{Costs, TimedLog};
use crate::feeds::{RecordedGaps, StoreFeeds};
use crate::network::{Network, Port, StoreTransport};
use crate::pd_client::SimulatedPdClient;
use crate::pd_cluster::PdCluster;
use crate::sizes::Sizes;
use crate::{Scenario, detectors, garbage, ground_truth, growth, healing, sockets};

/// The number of stores at the start. Their ids count from 1.
pub(crate) const STORES: u64 = 5;
/// Maximum drift of a store's clock, in parts per million: the fastest slew of chrony. The drift
/// between two stores stays below [`raftstore::Config::max_clock_drift`].
const DRIFT_MAX: u64 = 83_334;
const BYTES_MAX: usize = 64 << 20;
/// Timeout of each phase of a run, in simulated time.
pub(crate) const PHASE_TIMEOUT: Duration = Duration::from_secs(120);

/// The storage stack that serves a store's requests.
pub(crate) type StoreStorage = Storage<RaftEngine<MemEngine>, Detector, ApiV1>;

/// One run of a store's process, from its start to its next crash.
#[derive(Clone)]
pub(crate) struct Incarnation(Arc<AtomicBool>);

impl Incarnation {
    pub(crate) fn is_alive(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    pub(crate) fn is(&self, other: &Incarnation) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

pub(crate) struct Running {
    pub(crate) storage: StoreStorage,
    pub(crate) detector: Detector,
    pub(crate) inbox: Inbox,
    pub(crate) staged: Arc<StagedSsts>,
    pub(crate) pd: Arc<SimulatedPdClient>,
    pub(crate) control: ControlHandler,
    pub(crate) feeds: Option<StoreFeeds>,
    pub(crate) incarnation: Incarnation,
    /// Stop the GC worker, and the transport and the heartbeats.
    shutdown: [ShutdownTrigger; 2],
    /// Tasks on this runtime stop while the process is paused.
    pub(crate) runtime: Runtime,
    process: Stepper,
}

impl Running {
    pub(crate) fn is_paused(&self) -> bool {
        self.process.is_paused()
    }

    /// Waits while the store is paused. Messages that queued up meanwhile are delivered with random
    /// delays after it resumes.
    pub(crate) async fn until_resumed(&self, cluster: &Cluster) {
        while self.process.is_paused() {
            let passed = self.runtime.spawner.spawn(async {}).await;
            passed.expect("an empty task completes");
            cluster.random_delay(5_000).await;
        }
    }
}

/// One of the two disks of a store.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Disk {
    Data,
    Log,
}

/// What a store or a PD member keeps across a crash.
pub(crate) struct Disks {
    pub(crate) engine: MemEngine,
    pub(crate) log: MemoryLog,
    /// Snapshots in transit and staged SSTs, stored in real files.
    pub(crate) files: TempDir,
}

impl Disks {
    /// Loses a part of the unsynced writes, which the seeds select.
    pub(crate) fn crash(&mut self, engine_seed: u64, log_seed: u64) {
        // Later writes of the old process must not be visible.
        let files = TempDir::new().unwrap();
        copy_files(self.files.path(), files.path()).unwrap();

        *self = Disks {
            engine: self.engine.crash_torn(engine_seed),
            log: self.log.crash_torn(log_seed),
            files,
        };
    }
}

impl Default for Disks {
    fn default() -> Self {
        Disks {
            engine: MemEngine::default(),
            log: MemoryLog::default(),
            files: TempDir::new().unwrap(),
        }
    }
}

#[derive(Default)]
struct Node {
    /// The address on which the store listens while it runs.
    address: String,
    disks: Disks,
    running: Option<Arc<Running>>,
    /// Whether writes to one of the disks fail.
    writes_fail: bool,
    /// That of the store's last run.
    concurrency: Option<ConcurrencyManager>,
}

impl Node {
    /// A server starts with a timestamp of PD as its `max_ts`, and a region with one peer relies on
    /// that. A start cannot wait here, so it takes the `max_ts` of the last run, which is older.
    fn next_concurrency_manager(&mut self) -> ConcurrencyManager {
        let last_run = self.concurrency.as_ref();
        let max_ts = last_run.map_or(TimeStamp::zero(), ConcurrencyManager::max_ts);

        self.concurrency
            .insert(ConcurrencyManager::new(max_ts))
            .clone()
    }
}

pub(crate) struct Cluster {
    pub(crate) runtime: Runtime,
    pub(crate) rng: Rng,
    pub(crate) pd: PdCluster,
    pub(crate) network: Network,
    pub(crate) start: growth::Start,
    pub(crate) sizes: Sizes,
    stepper: Stepper,
    nodes: Mutex<BTreeMap<u64, Node>>,
    /// Stores up to this id run without store liveness, like TiKV's.
    without_liveness: AtomicU64,
    /// Whether the stores serve change feeds.
    has_feeds: bool,
    pub(crate) gaps: RecordedGaps,
    /// The store on which a replica was damaged on purpose, or 0.
    pub(crate) damaged_store: AtomicU64,
    /// Whether faults are being injected.
    pub(crate) injecting_faults: AtomicBool,
    /// Whether clients have suspended their writes.
    pub(crate) quiet: AtomicBool,
    /// The region and peer ids that are known to be in use, also on lost stores.
    pub(crate) used_ids: Mutex<BTreeMap<u64, ground_truth::Owner>>,
    /// Coverage counters, by event.
    reached: Mutex<BTreeMap<&'static str, u64>>,
    /// The event log, for debugging.
    events: Mutex<Vec<String>>,
}

impl Cluster {
    /// Starts all stores. The first one or three have a replica of the only region.
    pub(crate) fn new(stepper: &Stepper, scenario: Scenario) -> Arc<Self> {
        let runtime = stepper.runtime();
        let start = match runtime.rng.below(8) {
            // That scenario halts the scheduling, so its region would never grow.
            _ if scenario == Scenario::AllSlow => growth::Start::ThreeVoters,
            0 => growth::Start::GrowingIdle,
            1 => growth::Start::GrowingUnderFaults,
            _ => growth::Start::ThreeVoters,
        };
        let region = first_region(start.voters());
        let mut nodes = BTreeMap::new();
        for store_id in 1..=STORES {
            let node = Node {
                address: format!("store-{store_id}:20160"),
                ..Node::default()
            };
            if store_id <= start.voters() {
                let mut batch = node.disks.engine.write_batch();
                states::put_new_region(&mut batch, &region).unwrap();
                let engine = &node.disks.engine;
                engine.write(batch, &WriteOptions::SYNCED).unwrap();
            }
            nodes.insert(store_id, node);
        }
        let without_liveness = match runtime.rng.below(8) {
            0 => STORES,
            1 => 1 + runtime.rng.below(STORES - 1),
            _ => 0,
        };
        let cluster = Arc::new(Cluster {
            start,
            sizes: Sizes::choose(&runtime.rng),
            without_liveness: AtomicU64::new(without_liveness),
            has_feeds: scenario == Scenario::Watch,
            gaps: Mutex::default(),
            pd: PdCluster::new(stepper),
            network: Network::default(),
            rng: runtime.rng.fork(),
            runtime,
            stepper: stepper.clone(),
            nodes: Mutex::new(nodes),
            damaged_store: AtomicU64::new(0),
            injecting_faults: AtomicBool::new(false),
            quiet: AtomicBool::new(false),
            used_ids: Mutex::default(),
            reached: Mutex::default(),
            events: Mutex::default(),
        });
        cluster.network.heal();
        (1..=STORES).for_each(|store_id| cluster.start(store_id));
        cluster
    }

    /// Returns whether a store neither sends nor handles liveness heartbeats.
    pub(crate) fn lacks_liveness(&self, store_id: u64) -> bool {
        store_id <= self.without_liveness.load(Ordering::Relaxed)
    }

    /// Restarts all stores. Those with ids up to `without_liveness` then lack store liveness.
    pub(crate) fn restart_stores(self: &Arc<Self>, without_liveness: u64) {
        (1..=STORES).for_each(|store_id| self.crash(store_id));

        self.without_liveness
            .store(without_liveness, Ordering::Relaxed);
        (1..=STORES).for_each(|store_id| self.start(store_id));
    }

    /// Returns true with probability `1 / one_in` while faults are being injected.
    pub(crate) fn has_fault(&self, one_in: u64) -> bool {
        self.injecting_faults.load(Ordering::Relaxed) && self.rng.chance(1, one_in)
    }

    /// Sleeps for a random time, such as the latency of a message.
    pub(crate) async fn random_delay(&self, micros_max: u64) {
        let delay = Duration::from_micros(self.rng.below(micros_max));
        self.runtime.timer.sleep(delay).await;
    }

    /// Awaits `work`, and fails the run with `failure` after [`PHASE_TIMEOUT`].
    pub(crate) async fn in_time<T>(&self, failure: &str, work: impl Future<Output = T>) -> T {
        let timer = &self.runtime.timer;
        let Ok(result) = timer.timeout(PHASE_TIMEOUT, Box::pin(work)).await else {
            self.log_regions().await;
            panic!("{failure}");
        };
        result
    }

    /// Waits for the clients and the other tasks of a phase.
    pub(crate) async fn join_tasks(&self, tasks: Vec<JoinHandle<()>>) {
        let results = self.in_time("clients did not finish", join_all(tasks));
        for result in results.await {
            result.expect("a simulation task failed");
        }
    }

    /// Increments the coverage counter of an event.
    pub(crate) fn count(&self, what: &'static str) {
        *self.reached.lock().entry(what).or_default() += 1;
    }

    pub(crate) fn reached(&self) -> BTreeMap<&'static str, u64> {
        self.reached.lock().clone()
    }

    /// Appends a line to the event log, unless it repeats the previous line.
    pub(crate) fn log_event(&self, what: String) {
        let at = self.runtime.clock.now().as_nanos() / 1_000_000;
        let mut events = self.events.lock();
        if !events.last().is_some_and(|last| last.ends_with(&what)) {
            events.push(format!("{at:>7} ms  {what}"));
        }
    }

    /// Logs the regions and their leaders, as seen by the stores and by PD.
    pub(crate) async fn log_regions(&self) {
        for route in self.pd.routes() {
            self.log_event(format!("PD has {route:?}"));
            for store_id in self.stores() {
                let store = self.running(store_id);
                let status =
                    store.map(|it| it.storage.engine().region_status(route.region.get_id()));
                if let Some(status) = status
                    && let Some(status) = status.await
                {
                    self.log_event(format!("store {store_id} has a replica: {status:?}"));
                }
            }
        }
        for store_id in self.stores() {
            let Some(store) = self.running(store_id) else {
                self.log_event(format!("store {store_id} is down"));
                continue;
            };
            for report in store.storage.engine().region_heartbeats(None).await {
                self.log_event(format!("store {store_id} reports {report:?}"));
            }
        }
    }

    pub(crate) fn events(&self) -> Vec<String> {
        self.events.lock().clone()
    }

    /// Returns the ids of all stores that have disks, running or not.
    pub(crate) fn stores(&self) -> Vec<u64> {
        self.nodes.lock().keys().copied().collect()
    }

    pub(crate) fn address(&self, store_id: u64) -> String {
        self.nodes.lock()[&store_id].address.clone()
    }

    /// Sets the address of a stopped store. A new store gets empty disks.
    pub(crate) fn install(&self, store_id: u64, address: String) {
        self.nodes.lock().entry(store_id).or_default().address = address;
    }

    /// Crashes a store and removes its disks.
    pub(crate) fn destroy(&self, store_id: u64) {
        self.crash(store_id);
        self.nodes.lock().remove(&store_id);
    }

    /// Returns the running store that listens on an address, with its id.
    pub(crate) fn listener(&self, address: &str) -> Option<(u64, Arc<Running>)> {
        let nodes = self.nodes.lock();
        let mut there = nodes.iter().filter(|(_, node)| node.address == address);
        there.find_map(|(store_id, node)| Some((*store_id, node.running.clone()?)))
    }

    pub(crate) fn running(&self, store_id: u64) -> Option<Arc<Running>> {
        self.nodes.lock().get(&store_id)?.running.clone()
    }

    pub(crate) fn is_running(&self, store_id: u64) -> bool {
        self.running(store_id).is_some()
    }

    pub(crate) fn liveness(&self, store_id: u64) -> Option<Arc<Liveness>> {
        self.running(store_id)?.storage.engine().liveness().cloned()
    }

    /// Returns how much longer than on a fast network the support for a store may last, because
    /// the store has adapted to earlier delays.
    pub(crate) fn extra_support(&self, store_id: u64) -> Duration {
        let liveness = self.liveness(store_id);
        let durations = liveness
            .iter()
            .flat_map(|it| (1..=STORES).map(|other| it.support_duration(other)));
        let longest = durations.max().unwrap_or_default();
        longest.saturating_sub(liveness::Settings::default().support_duration)
    }

    /// Returns the KV engine of a store, whether the store is running or not.
    pub(crate) fn disk(&self, store_id: u64) -> MemEngine {
        self.nodes.lock()[&store_id].disks.engine.clone()
    }

    /// Returns the Raft logs of a store, whether the store is running or not.
    pub(crate) fn raft_log(&self, store_id: u64) -> MemoryLog {
        self.nodes.lock()[&store_id].disks.log.clone()
    }

    /// Starts a store from the data that survived its last crash, unless it is running.
    pub(crate) fn start(self: &Arc<Self>, store_id: u64) {
        let mut nodes = self.nodes.lock();
        let node = nodes.get_mut(&store_id).unwrap();
        if node.running.is_some() {
            return;
        }
        let incarnation = Incarnation(Arc::new(AtomicBool::new(true)));
        let (shards, pools) = self.sizes.threads(&self.rng);
        let inbox = Inbox::new(BYTES_MAX, shards);
        let faster = self.rng.below(2 * DRIFT_MAX + 1) as i32 - DRIFT_MAX as i32;
        let process = self.stepper.process(faster);
        let runtime = process.runtime();
        let (costs, (stop, stopped)) = (Costs::choose(&process, &self.rng), shutdown_pair());
        let pd = SimulatedPdClient::start(self, &incarnation, &runtime);
        let (events, event_rx) = unbounded();
        let port = Port {
            cluster: Arc::downgrade(self),
            store_id,
            incarnation: incarnation.clone(),
            runtime: runtime.clone(),
        };
        let streams = self.sizes.streams(&self.rng);
        let log = TimedLog(node.disks.log.clone(), costs.clone());
        let concurrency = node.next_concurrency_manager();
        let staged = StagedSsts::open(node.disks.files.path().join("import"), DataFiles::plain());
        let options = Options {
            store_id,
            engine: node.disks.engine.clone(),
            log: CachedLog::new(log, self.sizes.cache_bytes()),
            config: self.sizes.config(&self.rng),
            max_pending_bytes: BYTES_MAX,
            inbox: inbox.clone(),
            transport: Arc::new(StoreTransport {
                client: streams.map(|it| sockets::raft_client(&port, &inbox, it, stopped.clone())),
                port,
                costs,
                events,
            }),
            split_ids: Arc::new(PdSplitIds(pd.clone())),
            split: SplitConfig {
                split_keys: 30,
                max_keys: 45,
                at_once: 3,
                interval: Duration::from_secs(1),
                diff_bytes: 1,
                ..SplitConfig::default()
            },
            snapshots: node.disks.files.path().join("snapshots"),
            data_files: DataFiles::plain(),
            on_fatal: self.on_fatal(store_id, &incarnation),
            pools,
            inline_round_max: Duration::ZERO,
            hooks: Hooks {
                hasher: Some(healing::hasher()),
                concurrency: Some(concurrency.clone()),
                merge: None,
                staged_ssts: Some(staged.clone()),
            },
            checks_invariants: true,
        };
        let engine = RaftEngine::start(options, &runtime).unwrap();

        let pool = |name: &str| yatp::Builder::new(name).build_stepped(&process);
        let detector = detectors::start(self, store_id, &incarnation, &runtime);
        let gc_shutdown = garbage::remove(
            Arc::downgrade(self),
            node.disks.engine.clone(),
            concurrency.safe_point().clone(),
            &runtime,
        );
        let storage = Storage::new(
            engine,
            detector.clone(),
            concurrency,
            &runtime,
            pool("read"),
            pool("sched"),
            &storage::Config::default(),
        );
        storage.set_pessimistic_txn(&self.lock_config());
        let wiring = PdWiring {
            store_id,
            storage: &storage,
            detector: &detector,
            pd: pd.clone(),
            events: event_rx,
        };
        let control = wiring.control(&runtime, stopped.clone());
        wiring.start(&server_config(), &runtime, stopped.clone());
        let start_feeds = || StoreFeeds::start(self, &storage, pd.clone(), &runtime, stopped);
        let feeds = self.has_feeds.then(start_feeds);
        node.running = Some(Arc::new(Running {
            storage,
            detector,
            inbox,
            staged,
            pd,
            control,
            feeds,
            incarnation,
            shutdown: [gc_shutdown, stop],
            runtime,
            process,
        }));
    }

    /// Picks a random mode for pessimistic locks: in-memory, pipelined or synchronous.
    fn lock_config(&self) -> lock_manager::Config {
        let kind = self.rng.below(4);
        lock_manager::Config {
            in_memory: kind < 2,
            pipelined: kind < 3,
            ..lock_manager::Config::default()
        }
    }

    /// Returns the fatal error handler of a store. It crashes the store after an injected write
    /// failure, and panics on any other fatal error.
    fn on_fatal(self: &Arc<Self>, store_id: u64, incarnation: &Incarnation) -> OnFatal {
        let (cluster, incarnation) = (Arc::downgrade(self), incarnation.clone());
        Arc::new(move |reason: &str| {
            let Some(cluster) = cluster.upgrade().filter(|_| incarnation.is_alive()) else {
                return;
            };
            assert!(cluster.writes_fail(store_id), "store {store_id}: {reason}");
            cluster.log_event(format!("store {store_id} exits after a write failure"));
            // From now on this incarnation sends nothing.
            incarnation.0.store(false, Ordering::Relaxed);
            let (ended, incarnation) = (cluster.clone(), incarnation.clone());
            drop(cluster.runtime.spawner.spawn(async move {
                if ended
                    .running(store_id)
                    .is_some_and(|it| it.incarnation.is(&incarnation))
                {
                    ended.crash(store_id);
                }
            }));
        })
    }

    /// Makes all writes to a disk fail until the store crashes.
    pub(crate) fn fail_writes(&self, store_id: u64, disk: Disk) {
        let mut nodes = self.nodes.lock();
        let node = nodes.get_mut(&store_id).unwrap();
        if node.running.is_some() {
            node.writes_fail = true;
            match disk {
                Disk::Data => node.disks.engine.fail_writes(true),
                Disk::Log => node.disks.log.fail_writes(true),
            }
        }
    }

    pub(crate) fn writes_fail(&self, store_id: u64) -> bool {
        self.nodes.lock()[&store_id].writes_fail
    }

    /// Fills both disks of a store for `length`, or until it crashes.
    pub(crate) async fn fill_disks(&self, store_id: u64, length: Duration) {
        let (engine, log) = {
            let disks = &self.nodes.lock()[&store_id].disks;
            (disks.engine.clone(), disks.log.clone())
        };
        if self.running(store_id).is_none() {
            return;
        }
        self.log_event(format!(
            "the disk of store {store_id} is full for {length:?}"
        ));
        self.count("disk full");
        engine.fill_disk(true);
        log.fill_disk(true);
        self.runtime.timer.sleep(length).await;
        engine.fill_disk(false);
        log.fill_disk(false);
    }

    /// Restarts a store without the log of one region.
    pub(crate) fn lose_log(self: &Arc<Self>, store_id: u64, region_id: u64) {
        self.crash(store_id);
        let mut batch = LogBatch::default();
        batch.push(region_id, LogChange::Remove);
        let log = self.raft_log(store_id);
        log.write(batch, Durability::Synced).unwrap();
        self.start(store_id);
    }

    /// Pauses the process of a store. It resumes with its state intact, unaware of the pause.
    pub(crate) async fn pause(&self, store_id: u64, length: Duration) {
        let Some(store) = self.running(store_id) else {
            return;
        };
        store.process.pause();
        self.runtime.timer.sleep(length).await;
        store.process.resume();
    }

    /// Blocks the named threads of a store, as a stalled disk would. Its other threads keep
    /// running.
    pub(crate) async fn hang(&self, store_id: u64, threads: &str, length: Duration) {
        if self.running(store_id).is_some() {
            self.log_event(format!(
                "{threads} of store {store_id} hangs for {length:?}"
            ));
            self.count("thread hung");
            self.hang_threads(store_id, threads, length).await;
        }
    }

    /// Like [`hang`](Self::hang), without a line in the event log.
    pub(crate) async fn hang_threads(&self, store_id: u64, threads: &str, length: Duration) {
        let process = self.running(store_id).map(|it| it.process.clone());
        process.iter().for_each(|it| it.hang(threads));
        self.runtime.timer.sleep(length).await;
        process.iter().for_each(Stepper::end_hang);
    }

    pub(crate) fn end_hangs(&self) {
        let stores = self.stores().into_iter().filter_map(|id| self.running(id));
        stores.for_each(|store| store.process.end_hang());
    }

    /// Returns whether any store is paused.
    pub(crate) fn is_any_paused(&self) -> bool {
        let nodes = self.nodes.lock();
        let mut running = nodes.values().filter_map(|node| node.running.as_ref());
        running.any(|it| it.process.is_paused())
    }

    /// Shifts the wall clock of a store.
    pub(crate) fn jump_wall_clock(&self, store_id: u64, nanos: i64) {
        if let Some(store) = self.running(store_id) {
            store.process.virtual_clock().jump_unix(nanos);
        }
    }

    /// Crashes a store. A random part of its unsynced writes is lost.
    pub(crate) fn crash(&self, store_id: u64) {
        let running = {
            let mut nodes = self.nodes.lock();
            let node = nodes.get_mut(&store_id).unwrap();
            let Some(running) = node.running.take() else {
                return;
            };
            node.writes_fail = false;
            node.disks.crash(self.rng.u64(), self.rng.u64());
            running
        };
        running.incarnation.0.store(false, Ordering::Relaxed);
        // Let the remaining tasks of the old process finish.
        running.process.resume();
        running.process.end_hang();
        running.shutdown.iter().for_each(ShutdownTrigger::trigger);
        drop(running.storage.engine().close());
        self.count("store crashed");
    }
}

/// Returns the settings of a store's heartbeats to PD.
fn server_config() -> node_config::Config {
    let mut config = node_config::Config::default();
    let interval = ReadableDuration(Duration::from_secs(1));
    config.raftstore.pd_heartbeat_tick_interval = interval;
    config.raftstore.pd_store_heartbeat_tick_interval = interval;
    config.resolved_ts.advance_ts_interval = ReadableDuration(Duration::from_millis(400));
    config
}

fn copy_files(from: &Path, to: &Path) -> io::Result<()> {
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let copy = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            fs::create_dir(&copy)?;
            copy_files(&entry.path(), &copy)?;
        } else {
            fs::copy(entry.path(), copy)?;
        }
    }
    Ok(())
}

/// Returns the only region of a new cluster, with a voter on each of the first `voters` stores.
pub(crate) fn first_region(voters: u64) -> Region {
    let mut region = Region::default();
    region.set_id(2);
    region.mut_region_epoch().set_conf_ver(1);
    region.mut_region_epoch().set_version(1);

    for store_id in 1..=voters {
        region.mut_peers().push(peer(10 + store_id, store_id));
    }
    region
}

pub(crate) fn peer(id: u64, store_id: u64) -> Peer {
    let mut peer = Peer::default();
    peer.set_id(id);
    peer.set_store_id(store_id);
    peer
}
