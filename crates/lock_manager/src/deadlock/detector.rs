//! The detector of one store: the leader's graph, or the way to the leader.
//!
//! 1. As the leader it looks at its own graph at once, in the caller's thread, for its own waits and for those that
//!    other stores send. As a follower it queues its waits for the leader ([`super::follower`]).
//! 2. At each change of the role the graph is empty: who leads anew knows nothing of what was reported before, and a
//!    graph that was left and found again would hold waits that have ended.
//! 3. A request of another store that reaches a follower is refused, so that the other one asks who leads.
//! 4. Most waits are short. Those that last are reported again at intervals, and a follower then asks whether it still
//!    speaks to the right store. So a new leader soon knows every circle, however the former one has gone.
//!
//! Must never: call the listener under a lock, or wait.

use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use fail::fail_point;
use futures::channel::mpsc;
use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _};
use kvproto::deadlock::{DeadlockRequest, DeadlockRequestType, DeadlockResponse, WaitForEntry};
use parking_lot::Mutex;
use runtime::{Clock, Runtime, Timer};

use super::follower::{DetectStream, DetectorPeers, Follower, Outbox, StreamEnd};
use super::graph::{Found, WaitForGraph};
use super::open_waits::OpenWaits;
use super::{Deadlock, from_response, from_wire, request, response, wire_entry};
use crate::{DeadlockListener, LockManager, WaitFor};

/// A wait that has lasted so long is reported again, and as often.
pub(super) const REPEAT: Duration = Duration::from_millis(150);

/// Whether this store finds the deadlocks of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// It does.
    Leader,
    /// Another one does.
    Follower,
}

/// This store does not find the deadlocks of the cluster: ask again who does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NotLeader;

/// What a detector may take.
#[derive(Clone, Copy, Debug)]
pub struct DetectorLimits {
    /// How long a wait counts: as long as a request may wait for a lock.
    pub wait_ttl: Duration,
    /// Bytes of the graph.
    pub max_graph_bytes: usize,
    /// Waits that may stand in the queue to the leader, and as many ends of waits; further ones are dropped.
    pub max_queued: usize,
}

struct State {
    role: Role,
    /// The region by which this store leads, where regions decide that.
    first_region: Option<u64>,
    graph: WaitForGraph,
    open: OpenWaits,
    /// Tells that there are open waits.
    opened: mpsc::Sender<()>,
}

impl State {
    /// Has the open waits looked at after a while, if there are any.
    fn watch_open(&mut self) {
        if !self.open.is_empty() {
            // Without room it has been asked for already.
            let _ = self.opened.try_send(());
        }
    }

    fn set_role(&mut self, role: Role) {
        self.role = role;
        self.graph.clear();
        tracing::info!(?role, "deadlock detector changed its role");
    }
}

struct Inner {
    state: Mutex<State>,
    listener: OnceLock<Weak<dyn DeadlockListener>>,
    to_leader: Outbox,
    clock: Clock,
}

/// The detector of a store; clones share it.
#[derive(Clone)]
pub struct Detector {
    inner: Arc<Inner>,
}

impl Detector {
    /// A detector in `role` that finds the leader through `peers`.
    pub fn new(
        role: Role,
        limits: DetectorLimits,
        peers: Arc<dyn DetectorPeers>,
        runtime: &Runtime,
    ) -> Self {
        let (to_leader, queued) = Outbox::new(limits.max_queued);
        let (opened, openings) = mpsc::channel(0);
        let (moved, moves) = mpsc::channel(0);
        let detector = Detector {
            inner: Arc::new(Inner {
                state: Mutex::new(State {
                    role,
                    first_region: None,
                    open: OpenWaits::new(limits.max_queued, limits.wait_ttl),
                    opened,
                    graph: WaitForGraph::new(limits.wait_ttl, limits.max_graph_bytes),
                }),
                listener: OnceLock::new(),
                to_leader,
                clock: runtime.clock.clone(),
            }),
        };
        let inner = Arc::downgrade(&detector.inner);
        let timer = runtime.timer.clone();
        let repeating = repeat_waits(inner.clone(), openings, peers.clone(), moved, timer);
        drop(runtime.spawner.spawn(repeating));
        let tell = move |found: DeadlockResponse| {
            if let Some(inner) = inner.upgrade() {
                inner.tell(from_response(found));
            }
        };
        let follower = Follower::new(queued, moves, peers, Box::new(tell), runtime.clock.clone());
        // Ends with the detector, whose end of the queue it waits for.
        drop(runtime.spawner.spawn(follower.run()));
        detector
    }

    /// The detector of a store that is alone: it leads, and there is nobody else to ask.
    pub fn alone(limits: DetectorLimits, runtime: &Runtime) -> Self {
        // Nothing has to be kept for another leader.
        let limits = DetectorLimits {
            max_queued: 0,
            ..limits
        };
        Detector::new(Role::Leader, limits, Arc::new(Nobody), runtime)
    }

    /// Takes over how long a wait counts, and what the graph may take.
    pub fn set_limits(&self, wait_ttl: Duration, max_graph_bytes: usize) {
        let mut state = self.inner.state.lock();
        state.open.ttl = wait_ttl;
        state.graph.set_limits(wait_ttl, max_graph_bytes);
    }

    /// This store has become, or is no more, the one that finds the deadlocks of the cluster.
    pub fn set_role(&self, role: Role) {
        self.inner.state.lock().set_role(role);
    }

    /// Takes the role that follows from a change of a region: with [`Role::Leader`] this store leads it and it has the empty
    /// key. The role ends when either is no longer so, as after a split that gives the key to a new region.
    pub fn region_changed(&self, region_id: u64, role: Role) {
        let mut state = self.inner.state.lock();
        match role {
            Role::Leader => state.first_region = Some(region_id),
            Role::Follower if state.first_region == Some(region_id) => state.first_region = None,
            Role::Follower => return,
        }
        if state.role != role {
            state.set_role(role);
        }
    }

    /// The present role.
    pub fn role(&self) -> Role {
        self.inner.state.lock().role
    }

    /// Bytes of the graph.
    pub fn graph_bytes(&self) -> usize {
        self.inner.state.lock().graph.bytes()
    }

    /// Answers a request of another store. Only a circle has an answer.
    pub fn serve(
        &self,
        mut request: DeadlockRequest,
    ) -> Result<Option<DeadlockResponse>, NotLeader> {
        let wait = from_wire(request.take_entry());
        let mut state = self.inner.state.lock();
        if state.role != Role::Leader {
            return Err(NotLeader);
        }
        let graph = &mut state.graph;
        match request.get_tp() {
            DeadlockRequestType::Detect => {
                let found = graph.detect(self.inner.clock.now(), &wait);
                drop(state);
                if let Found::Deadlock(found) = found {
                    return Ok(Some(response(&found)));
                }
            }
            DeadlockRequestType::CleanUpWaitFor => {
                graph.clean_up_wait_for(wait.txn, wait.holder, wait.key_hash);
            }
            DeadlockRequestType::CleanUp => graph.clean_up(wait.txn),
        }
        Ok(None)
    }

    /// Every wait that this store knows as the leader.
    pub fn wait_for_entries(&self) -> Vec<WaitForEntry> {
        let waits = self.inner.state.lock().graph.waits();
        waits.iter().map(wire_entry).collect()
    }
}

/// The other stores of one that is alone.
struct Nobody;

impl DetectorPeers for Nobody {
    fn connect(&self) -> BoxFuture<'static, Result<DetectStream, StreamEnd>> {
        let alone = StreamEnd("there is no other store".to_owned());
        futures::future::ready(Err(alone)).boxed()
    }
}

/// Step 4. It sleeps while nobody waits, and ends with the detector.
async fn repeat_waits(
    detector: Weak<Inner>,
    mut openings: mpsc::Receiver<()>,
    peers: Arc<dyn DetectorPeers>,
    mut moved: mpsc::Sender<()>,
    timer: Timer,
) {
    fail_point!("lock_manager_move_unnoticed", |_| ());
    while openings.next().await.is_some() {
        timer.sleep(REPEAT).await;
        let has_sent = detector.upgrade().is_some_and(|it| it.repeat());
        if has_sent && peers.has_moved().await {
            // Without room it has been said already.
            let _ = moved.try_send(());
        }
    }
}

impl Inner {
    /// Lets the leader know of a wait. It is queued under the lock, or it could follow its own end.
    fn report(&self, state: &mut State, wait: &WaitFor) -> Option<Deadlock> {
        if state.role == Role::Follower {
            self.to_leader
                .push(request(DeadlockRequestType::Detect, wait));
            return None;
        }
        match state.graph.detect(self.clock.now(), wait) {
            Found::Deadlock(found) => Some(*found),
            Found::Nothing | Found::Full => None,
        }
    }

    /// Reports again what has lasted. The answer is whether any of it went to another store.
    fn repeat(&self) -> bool {
        let mut state = self.state.lock();
        let old = state.open.older_than(REPEAT, self.clock.now());
        let found: Vec<_> = old
            .iter()
            .filter_map(|wait| self.report(&mut state, wait))
            .collect();
        state.watch_open();
        let has_sent = state.role == Role::Follower && !old.is_empty();
        drop(state);
        found.into_iter().for_each(|found| self.tell(found));
        has_sent
    }

    fn tell(&self, found: Deadlock) {
        self.state.lock().open.end(&found.wait);
        if let Some(listener) = self.listener.get().and_then(Weak::upgrade) {
            listener.on_deadlock(found);
        }
    }
}

impl LockManager for Detector {
    fn listen(&self, listener: Weak<dyn DeadlockListener>) {
        // A second listener would own waits of which it knows nothing.
        let _ = self.inner.listener.set(listener);
    }

    fn detect(&self, waits: Vec<WaitFor>) {
        for wait in waits {
            let mut state = self.inner.state.lock();
            state.open.begin(&wait, self.inner.clock.now());
            state.watch_open();
            let found = self.inner.report(&mut state, &wait);
            drop(state);
            if let Some(found) = found {
                self.inner.tell(found);
            }
        }
    }

    fn forget(&self, waits: Vec<WaitFor>) {
        fail_point!("lock_manager_end_of_wait_lost", |_| ());
        for wait in waits {
            let mut state = self.inner.state.lock();
            state.open.end(&wait);
            if state.role == Role::Follower {
                let message = request(DeadlockRequestType::CleanUpWaitFor, &wait);
                self.inner.to_leader.push(message);
                continue;
            }
            let (txn, holder) = (wait.txn, wait.holder);
            state.graph.clean_up_wait_for(txn, holder, wait.key_hash);
        }
    }
}
