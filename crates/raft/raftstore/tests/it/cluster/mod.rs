//! A test cluster: several stores, the network between them, and a manual clock.
//!
//! Every event is recorded in order as one line of [`Cluster::transcript`].

pub(crate) mod liveness;
mod replies;
pub(crate) mod requests;
pub(crate) mod show;
mod tikv_leader;
pub(crate) mod workers;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::PathBuf;
use std::sync::Arc;

use data_files::DataFiles;
use engine_mem::MemEngine;
use engine_traits::{Cf, KvEngine, Peekable, WriteOptions};
use kvproto_messages::eraftpb::MessageType;
use kvproto_messages::metapb::{Peer, Region};
use kvproto_messages::raft_serverpb::RaftMessage;
use parking_lot::Mutex;
use raft_log_engine::MemoryLog;
use raftstore::{
    Applied, ApplyTask, Applying, Config, Event, Output, SnapshotFiles, StagedSsts, Store,
    StoreContext, StoreHooks, states,
};
use runtime::{Instant, VirtualClock};
use tempfile::TempDir;

pub(crate) use replies::Outcome;
use workers::Workers;

/// The recorded events, one per line.
pub(crate) type Transcript = Arc<Mutex<Vec<String>>>;

/// A constructor of a cluster, such as [`Cluster::new`].
pub(crate) type Start = fn(u64, u64, Config, u64) -> Cluster;

pub(crate) struct Node {
    pub(crate) engine: MemEngine,
    pub(crate) log: MemoryLog,
    /// The engine that the next crash leaves, see [`Cluster::save_engine`].
    saved_engine: Option<MemEngine>,
    /// `None` while the store is stopped.
    pub(crate) store: Option<Store<MemEngine, MemoryLog>>,
    /// The apply tasks that the store's regions have submitted.
    pub(crate) submitted: Arc<Mutex<Vec<ApplyTask>>>,
    /// Apply results that have not been passed to the store yet.
    pub(crate) applied: Vec<Applied<<MemEngine as KvEngine>::WriteBatch>>,
    pub(crate) workers: Workers,
    hooks: StoreHooks,
}

/// The panic payload that kills a store in the middle of a round.
struct Killed {
    crash_seed: u64,
}

/// A message or snapshot in flight between two stores.
#[derive(Clone)]
pub(crate) enum Packet {
    Message(RaftMessage),
    Snapshot(RaftMessage, SnapshotFiles),
}

impl Packet {
    pub(crate) fn message(&self) -> &RaftMessage {
        match self {
            Packet::Message(message) | Packet::Snapshot(message, _) => message,
        }
    }

    pub(crate) fn is_snapshot(&self) -> bool {
        matches!(self, Packet::Snapshot(..))
    }

    pub(crate) fn link(&self) -> (u64, u64) {
        let message = self.message();
        let from = message.get_from_peer().get_store_id();
        (from, message.get_to_peer().get_store_id())
    }
}

pub(crate) struct Cluster {
    pub(crate) config: Config,
    pub(crate) clock: VirtualClock,
    pub(crate) nodes: BTreeMap<u64, Node>,
    pub(crate) wire: VecDeque<Packet>,
    /// The messages that leaders have sent in the middle of a round.
    early: Arc<Mutex<Vec<RaftMessage>>>,
    /// The store that crashes at its next early send, and the seed of that crash.
    pub(crate) crash_at_early_send: Arc<Mutex<Option<(u64, u64)>>>,
    /// The directed links on which all packets are lost.
    pub(crate) blocked_links: BTreeSet<(u64, u64)>,
    pub(crate) transcript: Transcript,
    seed: u64,
    async_apply: bool,
    has_workers: bool,
    /// The version that stores get from PD when they start.
    pub(crate) cluster_version: String,
    /// The snapshot files, with a subdirectory per store.
    dir: TempDir,
    /// The number of generated snapshots.
    pub(crate) made: u64,
}

impl Cluster {
    /// Creates the stores 1 to `stores`. The first `members` of them have region 1, with peers 11,
    /// 12 and so on.
    pub(crate) fn new(stores: u64, members: u64, config: Config, seed: u64) -> Self {
        Self::begin(stores, members, config, seed, false)
    }

    /// Creates a cluster whose stores use async apply. See [`Cluster::apply`].
    pub(crate) fn with_async_apply(stores: u64, members: u64, config: Config, seed: u64) -> Self {
        Self::begin(stores, members, config, seed, true)
    }

    fn begin(stores: u64, members: u64, config: Config, seed: u64, async_apply: bool) -> Self {
        assert_eq!(config.validate(), Vec::<String>::new());
        let mut cluster = Cluster {
            config,
            clock: VirtualClock::new(),
            nodes: BTreeMap::new(),
            wire: VecDeque::new(),
            early: Arc::default(),
            crash_at_early_send: Arc::default(),
            blocked_links: BTreeSet::new(),
            transcript: Transcript::default(),
            seed,
            async_apply,
            has_workers: false,
            cluster_version: String::new(),
            dir: TempDir::new().unwrap(),
            made: 0,
        };
        let mut region = Region::default();
        region.set_id(1);
        region.mut_region_epoch().set_version(1);
        region.mut_region_epoch().set_conf_ver(1);
        let peers = (1..=members).map(|store_id| peer(10 + store_id, store_id));
        region.set_peers(peers.collect());
        for store_id in 1..=stores {
            let engine = MemEngine::new();
            if store_id <= members {
                let mut batch = engine.write_batch();
                states::put_new_region(&mut batch, &region).unwrap();
                engine.write(batch, &WriteOptions::SYNCED).unwrap();
            }
            let node = Node {
                engine,
                log: MemoryLog::new(),
                saved_engine: None,
                store: None,
                submitted: Arc::default(),
                applied: Vec::new(),
                workers: Workers::default(),
                hooks: StoreHooks::default(),
            };
            cluster.nodes.insert(store_id, node);
            cluster.start(store_id);
        }
        cluster
    }

    /// Sets a cluster version under which all features are on.
    pub(crate) fn finish_upgrade(&mut self) {
        self.cluster_version = raftstore::store_version("8.5.5");
        for store in self.nodes.values().filter_map(|it| it.store.as_ref()) {
            store.meta().set_cluster_version(&self.cluster_version);
        }
    }

    /// Creates three stores with the default configuration, and elects store 1.
    pub(crate) fn led_by_store_1() -> Self {
        let mut cluster = Cluster::new(3, 3, Config::default(), 1);
        cluster.elect(1);
        cluster
    }

    /// Like [`Cluster::led_by_store_1`], with all features on.
    pub(crate) fn upgraded(start: Start) -> Self {
        let mut cluster = start(3, 3, Config::default(), 1);
        cluster.finish_upgrade();
        cluster.elect(1);
        cluster
    }

    /// Makes the peer of region 1 on a store campaign. Its messages stay on the wire.
    pub(crate) fn campaign(&mut self, store_id: u64) {
        self.store(store_id).wake(1).unwrap().campaign();
        self.run(store_id);
    }

    /// Elects the peer of region 1 on a store.
    pub(crate) fn elect(&mut self, store_id: u64) {
        self.campaign(store_id);
        self.live(3);
        assert_eq!(self.leader(1), Some(store_id));
    }

    /// Makes the leader of region 1 on a store begin a transfer. Its messages stay on the wire.
    pub(crate) fn transfer_leader(&mut self, store_id: u64, transferee_id: u64) {
        let leader = self.store(store_id).wake(1).unwrap();
        leader.transfer_leader(transferee_id).unwrap();
        self.run(store_id);
    }

    /// Passes a message to a store, and runs it.
    pub(crate) fn receive(&mut self, store_id: u64, message: RaftMessage) {
        let now = self.now();
        self.store(store_id).receive(message, now).unwrap();
        self.run(store_id);
    }

    /// Proposes log compactions for the regions that a store leads.
    pub(crate) fn propose_compactions(&mut self, store_id: u64) {
        let now = self.now();
        self.store(store_id).propose_compactions(now);
        self.run(store_id);
    }

    /// Compacts the logs of the regions that a store leads, on all running stores.
    pub(crate) fn compact(&mut self, store_id: u64) {
        self.propose_compactions(store_id);
        self.settle();
        for store in self.nodes.values_mut().filter_map(|it| it.store.as_mut()) {
            store.remove_compacted().unwrap();
        }
    }

    /// Returns the value of a key in a store's engine.
    pub(crate) fn value(&self, store_id: u64, key: &str) -> Option<String> {
        let key = keys::data_key(key.as_bytes());
        let value = self.nodes[&store_id].engine.get(Cf::Default, &key);
        value.unwrap().map(|it| String::from_utf8(it).unwrap())
    }

    pub(crate) fn now(&self) -> Instant {
        self.clock.now()
    }

    /// Returns the directory in which a store keeps received snapshots.
    pub(crate) fn snapshots(&self, store_id: u64) -> PathBuf {
        self.dir.path().join(store_id.to_string())
    }

    pub(crate) fn start(&mut self, store_id: u64) {
        let now = self.now();
        let snapshots = self.snapshots(store_id);
        let node = self.nodes.get_mut(&store_id).unwrap();
        let context = StoreContext {
            store_id,
            config: Arc::new(self.config.clone()),
            log: node.log.clone(),
            seed: self.seed,
            snapshots,
            data_files: DataFiles::plain(),
        };
        let staged = self.dir.path().join(format!("import-{store_id}"));
        let hooks = StoreHooks {
            staged_ssts: Some(StagedSsts::open(staged, DataFiles::plain())),
            ..node.hooks.clone()
        };
        let shards = Store::open_shards(context, node.engine.clone(), hooks, 1, now);
        let mut store = shards.unwrap().remove(0);

        let (early, dies) = (self.early.clone(), self.crash_at_early_send.clone());
        store.enable_early_send(move |messages| {
            early.lock().extend(messages);
            if let Some((_, crash_seed)) = dies.lock().take_if(|(dying, _)| *dying == store_id) {
                resume_unwind(Box::new(Killed { crash_seed }));
            }
        });
        if self.async_apply {
            let submitted = node.submitted.clone();
            store.enable_async_apply(move |task| submitted.lock().push(task));
        }
        if self.has_workers {
            store.enable_workers();
        }
        store.meta().set_cluster_version(&self.cluster_version);
        node.store = Some(store);
        self.run(store_id);
    }

    /// Replaces a store that has not voted yet by a new one with `hooks`.
    pub(crate) fn recreate_with_hooks(&mut self, store_id: u64, hooks: StoreHooks) {
        let node = self.nodes.get_mut(&store_id).unwrap();
        node.hooks = hooks;
        node.log = MemoryLog::new();

        self.start(store_id);
        if self.has_workers {
            self.store(store_id).set_offload(workers::OFFLOAD_ALL);
        }
    }

    /// Crashes a store. Unsynced writes are lost, except for a prefix that `crash_seed` selects.
    pub(crate) fn crash(&mut self, store_id: u64, crash_seed: Option<u64>) {
        let node = self.nodes.get_mut(&store_id).unwrap();
        node.store = None;
        node.submitted.lock().clear();
        node.applied.clear();
        node.workers = Workers::default();
        (node.engine, node.log) = match crash_seed {
            Some(seed) => (node.engine.crash_torn(seed), node.log.crash_torn(seed)),
            None => (node.engine.crash(), node.log.crash()),
        };
        if let Some(saved) = node.saved_engine.take() {
            node.engine = saved;
        }
    }

    /// Makes the next crash of a store lose all later writes to its engine, even synced ones.
    pub(crate) fn save_engine(&mut self, store_id: u64) {
        let node = self.nodes.get_mut(&store_id).unwrap();
        node.saved_engine = Some(node.engine.crash());
    }

    pub(crate) fn store(&mut self, store_id: u64) -> &mut Store<MemEngine, MemoryLog> {
        let node = self.nodes.get_mut(&store_id).unwrap();
        node.store.as_mut().expect("the store is stopped")
    }

    /// Returns the peer of a region on a running store, which must have one.
    #[track_caller]
    pub(crate) fn peer(&self, store_id: u64, region_id: u64) -> &raftstore::Peer<MemoryLog> {
        let store = self.nodes[&store_id].store.as_ref();
        store
            .expect("the store is stopped")
            .peer(region_id)
            .unwrap()
    }

    pub(crate) fn is_running(&self, store_id: u64) -> bool {
        self.nodes[&store_id].store.is_some()
    }

    /// Runs a store until it is idle, and puts its messages on the wire.
    pub(crate) fn run(&mut self, store_id: u64) {
        let now = self.now();
        loop {
            let ran = catch_unwind(AssertUnwindSafe(|| self.store(store_id).run(now)));
            let early = std::mem::take(&mut *self.early.lock());
            self.wire.extend(early.into_iter().map(Packet::Message));
            let output = match ran {
                Ok(output) => output.unwrap(),
                Err(panic) => match panic.downcast::<Killed>() {
                    Ok(killed) => return self.crash(store_id, Some(killed.crash_seed)),
                    Err(panic) => resume_unwind(panic),
                },
            };
            self.store(store_id).check_invariants(now);
            self.take_work(store_id);
            let goes_on = self.serve_snapshots(store_id, &output);
            self.take(store_id, output);
            if !goes_on {
                return;
            }
        }
    }

    /// Applies the first `tasks` submitted tasks of a store with one write.
    pub(crate) fn apply(&mut self, store_id: u64, tasks: usize) {
        let node = self.nodes.get_mut(&store_id).unwrap();
        let mut applying = Applying::new(node.engine.clone());
        let submitted: Vec<_> = node.submitted.lock().drain(..tasks).collect();
        for task in submitted {
            applying.add(task).unwrap();
        }
        node.applied.push(applying.finish().unwrap());
    }

    /// Passes the pending apply results to a store.
    pub(crate) fn report_applied(&mut self, store_id: u64) {
        let now = self.now();
        let node = self.nodes.get_mut(&store_id).unwrap();
        let applied = std::mem::take(&mut node.applied);
        for applied in applied {
            self.store(store_id).applied(applied, now).unwrap();
        }
        self.run(store_id);
    }

    /// Runs the pending apply tasks of one store. Returns whether there were any.
    fn apply_all(&mut self) -> bool {
        let stores = self.nodes.iter();
        let submitted =
            stores.map(|(id, node)| (*id, node.submitted.lock().len(), node.applied.len()));
        let mut submitted = submitted.filter(|(_, tasks, applied)| tasks + applied > 0);
        let Some((store_id, tasks, _)) = submitted.next() else {
            return false;
        };
        drop(submitted);
        self.apply(store_id, tasks);
        self.report_applied(store_id);
        true
    }

    /// Runs the snapshot work at once that a server would run on other threads.
    fn serve_snapshots(&mut self, store_id: u64, output: &Output) -> bool {
        let node = self.nodes.get_mut(&store_id).unwrap();
        let store = node.store.as_mut().unwrap();
        let mut served = false;
        for region_id in &output.wanted_snapshots {
            if let Some(make) = store.make_snapshot(*region_id) {
                self.made += 1;
                let dir = self.dir.path().join(format!("made-{}", self.made));
                store.snapshot_made(make.run(&node.engine, dir));
                served = true;
            }
        }
        for restore in &output.restores {
            let restored = restore.run(&node.engine, &node.log).unwrap();
            store.restored(restored).unwrap();
            served = true;
        }
        served
    }

    fn take(&mut self, store_id: u64, output: Output) {
        let mut transcript = self.transcript.lock();
        let events = output.events.iter().filter(|event| is_recorded(event));
        transcript.extend(events.map(|event| format!("store {store_id}: {}", show::event(event))));
        drop(transcript);
        self.wire
            .extend(output.messages.into_iter().map(Packet::Message));
        let snapshots = output.snapshots.into_iter();
        self.wire
            .extend(snapshots.map(|(message, files)| Packet::Snapshot(message, files)));
    }

    /// Delivers a packet, unless its link is blocked or the receiver is stopped.
    pub(crate) fn deliver(&mut self, packet: Packet) {
        let (from, to) = packet.link();
        let lost = self.blocked_links.contains(&(from, to)) || !self.is_running(to);
        let line = show::packet(&packet);
        self.transcript
            .lock()
            .push(if lost { format!("{line}, lost") } else { line });
        let region_id = packet.message().get_region_id();
        let receiver = packet.message().get_to_peer().get_id();
        let is_snapshot = matches!(packet, Packet::Snapshot(..));
        let mut arrived = !lost;
        if !lost {
            let now = self.now();
            let store = self.store(to);
            match packet {
                Packet::Message(message) => store.receive(message, now).unwrap(),
                Packet::Snapshot(message, files) => {
                    arrived = store.receive_snapshot(message, files, now).unwrap();
                }
            }
            self.run(to);
        }
        // The sender is notified when a snapshot transfer ends or a connection breaks.
        if (is_snapshot || lost) && self.is_running(from) {
            if let Some(sender) = self.store(from).wake(region_id) {
                match is_snapshot {
                    true => sender.snapshot_sent(receiver, arrived),
                    false => sender.unreachable(receiver),
                }
            }
            self.run(from);
        }
    }

    /// Drops a packet. The sender is notified only for a snapshot.
    pub(crate) fn lose(&mut self, packet: &Packet) {
        let (from, _) = packet.link();
        if matches!(packet, Packet::Snapshot(..)) && self.is_running(from) {
            let receiver = packet.message().get_to_peer().get_id();
            if let Some(sender) = self.store(from).wake(packet.message().get_region_id()) {
                sender.snapshot_sent(receiver, false);
            }
            self.run(from);
        }
    }

    /// Delivers all packets in order until the cluster is idle.
    pub(crate) fn settle(&mut self) {
        let is_idle = (0..100_000).any(|_| !self.step());
        assert!(
            is_idle,
            "the cluster does not become idle: {:#?}",
            self.last_lines()
        );
    }

    /// Finishes one piece of a store's work, or else delivers one packet. Returns `false` if the
    /// cluster is idle.
    pub(crate) fn step(&mut self) -> bool {
        if self.apply_all() || self.finish_work() {
            return true;
        }
        let packet = self.wire.pop_front();
        packet.map(|packet| self.deliver(packet)).is_some()
    }

    /// Advances the clock and ticks `stores`, `ticks` times.
    pub(crate) fn tick(&mut self, stores: &[u64], ticks: u64) {
        for _ in 0..ticks {
            self.clock.advance(self.config.tick_interval);
            let now = self.now();
            for &store_id in stores {
                if self.is_running(store_id) {
                    self.store(store_id).tick(now);
                    self.run(store_id);
                }
            }
        }
    }

    /// Ticks all running stores `ticks` times, and delivers all packets after each tick.
    pub(crate) fn live(&mut self, ticks: u64) {
        let stores: Vec<_> = self.nodes.keys().copied().collect();
        for _ in 0..ticks {
            self.tick(&stores, 1);
            self.settle();
        }
    }

    /// Like [`Cluster::live`], but loses the packets that match, and runs no async work.
    pub(crate) fn live_dropping(&mut self, ticks: u64, is_lost: impl Fn(&Packet) -> bool) {
        let stores: Vec<_> = self.nodes.keys().copied().collect();
        for _ in 0..ticks {
            self.tick(&stores, 1);

            while let Some(packet) = self.wire.pop_front() {
                if is_lost(&packet) {
                    self.lose(&packet);
                } else {
                    self.deliver(packet);
                }
            }
        }
    }

    /// Returns the running store that leads a region. If several claim to, returns the one with the
    /// highest term.
    pub(crate) fn leader(&self, region_id: u64) -> Option<u64> {
        let running = self.nodes.iter();
        let peers =
            running.filter_map(|(id, node)| Some((*id, node.store.as_ref()?.peer(region_id)?)));
        let leaders = peers.filter(|(_, peer)| peer.is_leader());
        leaders
            .max_by_key(|(_, peer)| peer.term())
            .map(|(id, _)| id)
    }

    /// Returns the end of the transcript, or all of it if `SEED` is set.
    pub(crate) fn last_lines(&self) -> Vec<String> {
        let transcript = self.transcript.lock();
        let shown = match std::env::var_os("SEED") {
            Some(_) => transcript.len(),
            None => 60,
        };
        transcript[transcript.len().saturating_sub(shown)..].to_vec()
    }
}

pub(crate) fn peer(id: u64, store_id: u64) -> Peer {
    let mut peer = Peer::default();
    peer.set_id(id);
    peer.set_store_id(store_id);
    peer
}

/// Returns a message between two peers of region 1, in the region's first epoch. The last digit of
/// a peer id is its store.
pub(crate) fn raft_message(kind: MessageType, from: u64, to: u64, term: u64) -> RaftMessage {
    let mut message = RaftMessage::default();
    message.set_region_id(1);
    message.mut_region_epoch().set_version(1);
    message.mut_region_epoch().set_conf_ver(1);
    message.set_from_peer(peer(from, from % 10));
    message.set_to_peer(peer(to, to % 10));

    let inner = message.mut_message();
    inner.set_msg_type(kind);
    inner.from = from;
    inner.to = to;
    inner.term = term;
    message
}

/// Returns a configuration under which a follower needs a snapshot after a few writes.
pub(crate) fn short_log() -> Config {
    Config {
        log_min_removed: 1,
        log_max_entries: 4,
        ..Config::default()
    }
}

/// Returns `false` for events that only repeat other lines.
fn is_recorded(event: &Event) -> bool {
    !matches!(event, Event::LogCompacted { .. })
}
