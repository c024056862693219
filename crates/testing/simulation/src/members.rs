//! A PD group in one thread, with a simulated network. Members can crash, pause or be partitioned.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use data_files::DataFiles;
use engine_mem::MemEngine;
use kvproto::raft_serverpb::RaftMessage;
use parking_lot::Mutex;
use pd::{FatalHandler, PdConfig, PdInstance};
use pd_group::{ELECTION_TIMEOUT, FenceRequests, LeaderTerm, Member, Start, bootstrap};
use raftkv::{Inbox, Transport};
use raftstore::SnapshotFiles;
use runtime::{Rng, Runtime, Stepper};

use crate::cluster::Disks;

/// Maximum drift of a member's clock, in parts per million: the fastest slew of chrony.
const DRIFT_MAX: u64 = 83_334;

struct Running {
    member: Arc<Member<MemEngine>>,
    inbox: Inbox,
    other_leader_term: LeaderTerm,
    alive: Arc<AtomicBool>,
    process: Stepper,
}

/// The members of one PD group, with their disks and the links between them.
pub struct Group {
    /// The deterministic executor that runs all members.
    pub stepper: Stepper,
    /// Random source for the code that injects faults.
    pub rng: Rng,
    config: PdConfig,
    disks: Mutex<BTreeMap<u64, Disks>>,
    running: Mutex<BTreeMap<u64, Running>>,
    /// Partitioned links, as `(from, to)` member ids.
    pub cut: Mutex<BTreeSet<(u64, u64)>>,
    /// Maximum message latency, in milliseconds.
    pub delay_ms: AtomicU64,
}

struct Links {
    group: Weak<Group>,
    from: u64,
    alive: Arc<AtomicBool>,
    runtime: Runtime,
}

impl Links {
    fn link(&self, to: u64) -> Option<(Arc<Group>, Duration)> {
        let group = self.group.upgrade()?;
        let open =
            self.alive.load(Ordering::Relaxed) && !group.cut.lock().contains(&(self.from, to));
        let longest = group.delay_ms.load(Ordering::Relaxed) * 1_000;
        let late = Duration::from_micros(group.rng.below(longest + 1));
        open.then_some((group, late))
    }
}

impl Transport for Links {
    fn send(&self, messages: Vec<RaftMessage>) {
        for message in messages {
            let to = message.get_to_peer().get_store_id();
            let Some((group, late)) = self.link(to) else {
                continue;
            };
            let timer = group.stepper.runtime().timer;
            drop(group.stepper.runtime().spawner.spawn(async move {
                timer.sleep(late).await;
                group.deliver(to, message);
            }));
        }
    }

    fn send_snapshot(&self, message: RaftMessage, files: SnapshotFiles) {
        let to = message.get_to_peer().clone();
        let (region_id, from) = (message.get_region_id(), self.from);
        let Some(group) = self.group.upgrade() else {
            return;
        };
        let files = self
            .link(to.get_store_id())
            .and_then(|_| crate::network::copy_for_receiver(&files));
        drop(self.runtime.spawner.spawn(async move {
            let arrived = match group.inbox(to.get_store_id()).zip(files) {
                Some((inbox, files)) => inbox.receive_snapshot(message, files).await,
                None => false,
            };
            if let Some(inbox) = group.inbox(from) {
                inbox.snapshot_sent(region_id, to.get_id(), arrived);
            }
        }));
    }
}

impl Group {
    /// Bootstraps a group with these members and starts them.
    #[must_use]
    pub fn new(stepper: &Stepper, members: &[u64], config: PdConfig) -> Arc<Group> {
        let group = Arc::new(Group {
            rng: stepper.runtime().rng.fork(),
            stepper: stepper.clone(),
            config,
            disks: Mutex::default(),
            running: Mutex::default(),
            cut: Mutex::default(),
            delay_ms: AtomicU64::new(2),
        });
        for id in members {
            group.new_disks(*id);
            bootstrap(&group.disks.lock()[id].engine, members).unwrap();
        }
        members.iter().for_each(|id| group.start(*id));
        group
    }

    /// Gives a member empty disks.
    pub fn new_disks(&self, id: u64) {
        self.disks.lock().insert(id, Disks::default());
    }

    /// Returns the ids of all members that have disks, running or not.
    pub(crate) fn ids(&self) -> Vec<u64> {
        self.disks.lock().keys().copied().collect()
    }

    /// Crashes a member and removes its disks.
    pub(crate) fn destroy(&self, id: u64) {
        self.crash(id);
        self.disks.lock().remove(&id);
    }

    fn inbox(&self, id: u64) -> Option<Inbox> {
        Some(self.running.lock().get(&id)?.inbox.clone())
    }

    fn deliver(&self, id: u64, message: RaftMessage) {
        if let Some(receiver) = self.running.lock().get(&id) {
            receiver.other_leader_term.observe(&message);
        }

        if let Some(inbox) = self.inbox(id) {
            inbox.receive(message);
        }
    }

    /// Starts a member from the data that survived its last crash, unless it is running.
    pub fn start(self: &Arc<Self>, id: u64) {
        let (disks, mut running) = (self.disks.lock(), self.running.lock());
        if running.contains_key(&id) {
            return;
        }
        let disks = &disks[&id];
        let faster = self.rng.below(2 * DRIFT_MAX + 1) as i32 - DRIFT_MAX as i32;
        let process = self.stepper.process(faster);
        let (runtime, inbox) = (process.runtime(), Inbox::new(64 << 20, 1));
        let other_leader_term = LeaderTerm::default();
        let alive = Arc::new(AtomicBool::new(true));

        // The remaining tasks of a crashed member may fail, because its directory is gone.
        let is_alive = alive.clone();
        let on_fatal: FatalHandler = Arc::new(move |reason| {
            assert!(
                !is_alive.load(Ordering::Relaxed),
                "fatal error in a PD member: {reason}"
            );
        });

        let start = Start {
            id,
            engine: disks.engine.clone(),
            log: disks.log.clone(),
            inbox: inbox.clone(),
            other_leader_term: other_leader_term.clone(),
            transport: Arc::new(Links {
                group: Arc::downgrade(self),
                from: id,
                alive: alive.clone(),
                runtime: runtime.clone(),
            }),
            snapshots: disks.files.path().to_owned(),
            election_timeout: ELECTION_TIMEOUT,
            config: PdConfig {
                on_fatal: on_fatal.clone(),
                ..self.config.clone()
            },
            data_files: DataFiles::plain(),
            on_quarantine: Arc::new(move |quarantine| on_fatal(&quarantine.reason)),
            fence_requests: FenceRequests::default(),
        };
        let started = Running {
            member: Arc::new(Member::start(start, &runtime).unwrap()),
            inbox,
            other_leader_term,
            alive,
            process,
        };
        running.insert(id, started);
    }

    /// Crashes a member. A random part of its unsynced writes is lost.
    pub fn crash(&self, id: u64) {
        let Some(ended) = self.running.lock().remove(&id) else {
            return;
        };
        ended.alive.store(false, Ordering::Relaxed);

        let seed = self.rng.u64();
        self.disks.lock().get_mut(&id).unwrap().crash(seed, seed);
        drop(ended);
    }

    /// Pauses a member for `length`. Its clock keeps running.
    pub async fn pause(&self, id: u64, length: Duration) {
        let process = self.running.lock().get(&id).map(|it| it.process.clone());
        if let Some(process) = process {
            process.pause();
            self.stepper.runtime().timer.sleep(length).await;
            process.resume();
        }
    }

    /// Blocks the Raft thread of a member for `length`, as a slow fsync does. PD keeps running.
    pub async fn block_raft_thread(&self, id: u64, length: Duration) {
        let process = self.running.lock().get(&id).map(|it| it.process.clone());

        if let Some(process) = process {
            process.hang("raftstore");
            self.stepper.runtime().timer.sleep(length).await;
            process.end_hang();
        }
    }

    /// Shifts the wall clock of a member.
    pub fn jump(&self, id: u64, nanos: i64) {
        if let Some(it) = self.running.lock().get(&id) {
            it.process.virtual_clock().jump_unix(nanos);
        }
    }

    /// Returns whether this incarnation of a member is still running.
    pub(crate) fn still_runs(&self, member: &Weak<Member<MemEngine>>) -> bool {
        let running = self.running.lock();
        let mut members = running.values().map(|it| Arc::downgrade(&it.member));
        members.any(|it| it.ptr_eq(member))
    }

    /// Returns a running member.
    ///
    /// # Panics
    ///
    /// Panics if the member is not running.
    #[must_use]
    pub fn member(&self, id: u64) -> Arc<Member<MemEngine>> {
        self.running.lock()[&id].member.clone()
    }

    /// Returns all members that consider themselves the PD leader.
    #[must_use]
    pub fn leaders(&self) -> Vec<(u64, Arc<PdInstance>)> {
        let running = self.running.lock();
        let leaders = running
            .iter()
            .map(|(id, it)| Some((*id, it.member.active_pd()?)));
        leaders.flatten().collect()
    }

    /// Waits for a PD leader that serves timestamps, and returns it.
    pub async fn leader(&self) -> (u64, Arc<PdInstance>) {
        let timer = self.stepper.runtime().timer;
        loop {
            for (id, pd) in self.leaders() {
                if pd.timestamp().await.is_ok() {
                    return (id, pd);
                }
            }
            timer.sleep(Duration::from_millis(10)).await;
        }
    }
}
