//! The deadlock detector of one store: the leader with the wait-for graph, or a follower that
//! forwards to it.
//!
//! 1. The leader checks its graph synchronously, on the caller's thread, for its own waits and for
//!    those that other stores send. A follower queues its waits for the leader
//!    ([`super::follower`]).
//! 2. Every role change clears the graph: a new leader knows nothing of earlier reports, and a
//!    graph kept from an earlier leadership would contain waits that have ended.
//! 3. A follower rejects requests of other stores, so that they look up the leader again.
//! 4. Most waits are short. Longer ones are reported again periodically, and a follower then checks
//!    that its stream still goes to the leader. So a new leader soon finds every cycle, however the
//!    previous one failed.
//!
//! Must never: call the listener under a lock, or block.

use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use fail::fail_point;
use futures::channel::mpsc;
use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _};
use kvproto_core::deadlock::{
    DeadlockRequest, DeadlockRequestType, DeadlockResponse, WaitForEntry,
};
use parking_lot::Mutex;
use runtime::{Clock, Runtime, Timer};

use super::follower::{DetectStream, DetectorPeers, Follower, Outbox, StreamEnd};
use super::graph::{Found, WaitForGraph};
use super::open_waits::OpenWaits;
use super::{Deadlock, from_response, from_wire, request, response, wire_entry};
use crate::{DeadlockListener, LockManager, WaitFor};

/// The age at which a wait is reported again, and the interval of further reports.
pub(super) const REPEAT: Duration = Duration::from_millis(150);

/// The role of this store in the cluster's deadlock detection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// This store holds the wait-for graph.
    Leader,
    /// This store forwards its waits to the leader.
    Follower,
}

/// This store is not the detector leader; the sender must look up the leader again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NotLeader;

/// The resource limits of a detector.
#[derive(Clone, Copy, Debug)]
pub struct DetectorLimits {
    /// How long a reported wait stays valid: the maximum lock wait timeout.
    pub wait_ttl: Duration,
    /// Maximum bytes of the wait-for graph.
    pub max_graph_bytes: usize,
    /// Maximum number of new waits in the queue to the leader. As many cleanup messages fit in
    /// addition; further messages are dropped.
    pub max_queued: usize,
}

struct State {
    role: Role,
    /// The region that makes this store the leader, if the role follows region leadership.
    first_region: Option<u64>,
    graph: WaitForGraph,
    open: OpenWaits,
    /// Signals that there are open waits.
    opened: mpsc::Sender<()>,
}

impl State {
    /// Schedules a repeated report of the open waits, if there are any.
    fn watch_open(&mut self) {
        if !self.open.is_empty() {
            // A full channel means that it is already scheduled.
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

/// The deadlock detector of a store. Clones share it.
#[derive(Clone)]
pub struct Detector {
    inner: Arc<Inner>,
}

impl Detector {
    /// Creates a detector in `role` that connects to the leader through `peers`.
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
        let notify = move |found: DeadlockResponse| {
            if let Some(inner) = inner.upgrade() {
                inner.notify(from_response(found));
            }
        };
        let follower = Follower::new(
            queued,
            moves,
            peers,
            Box::new(notify),
            runtime.clock.clone(),
        );
        // The task ends when the detector is dropped, which closes its queue.
        drop(runtime.spawner.spawn(follower.run()));
        detector
    }

    /// Creates the detector of a standalone store, which is always the leader.
    pub fn standalone(limits: DetectorLimits, runtime: &Runtime) -> Self {
        // Nothing has to be kept for another leader.
        let limits = DetectorLimits {
            max_queued: 0,
            ..limits
        };
        Detector::new(Role::Leader, limits, Arc::new(NoPeers), runtime)
    }

    /// Sets the TTL of waits and the memory limit of the graph.
    pub fn set_limits(&self, wait_ttl: Duration, max_graph_bytes: usize) {
        let mut state = self.inner.state.lock();
        state.open.ttl = wait_ttl;
        state.graph.set_limits(wait_ttl, max_graph_bytes);
    }

    /// Sets the role of this store and clears the graph.
    pub fn set_role(&self, role: Role) {
        self.inner.state.lock().set_role(role);
    }

    /// Updates the role after a region change. [`Role::Leader`] means that this store leads the
    /// region and that the region contains the empty key. The store stops being the leader when
    /// either no longer holds, as after a split that moves the key to a new region.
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

    /// Returns the current role.
    pub fn role(&self) -> Role {
        self.inner.state.lock().role
    }

    /// Returns the bytes of the wait-for graph.
    #[cfg(test)]
    pub(super) fn graph_bytes(&self) -> usize {
        self.inner.state.lock().graph.bytes()
    }

    /// Handles a request of another store. Returns a response only if the wait closes a cycle.
    ///
    /// # Errors
    ///
    /// [`NotLeader`] if this store is a follower.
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

    /// Returns every wait in this store's graph, which is empty on a follower.
    pub fn wait_for_entries(&self) -> Vec<WaitForEntry> {
        let waits = self.inner.state.lock().graph.waits();
        waits.iter().map(wire_entry).collect()
    }
}

/// The peers of a standalone store.
struct NoPeers;

impl DetectorPeers for NoPeers {
    fn connect(&self) -> BoxFuture<'static, Result<DetectStream, StreamEnd>> {
        let end = StreamEnd("there is no other store".to_owned());
        futures::future::ready(Err(end)).boxed()
    }
}

/// Implements step 4. It is idle while there are no waits, and ends with the detector.
async fn repeat_waits(
    detector: Weak<Inner>,
    mut openings: mpsc::Receiver<()>,
    peers: Arc<dyn DetectorPeers>,
    mut moved: mpsc::Sender<()>,
    timer: Timer,
) {
    fail_point!("lock_manager_waits_not_resent", |_| ());
    while openings.next().await.is_some() {
        timer.sleep(REPEAT).await;
        let has_sent = detector.upgrade().is_some_and(|it| it.repeat());
        if has_sent && peers.has_moved().await {
            // A full channel means that the move is already signalled.
            let _ = moved.try_send(());
        }
    }
}

impl Inner {
    /// Reports a wait to the leader. It is queued under the lock, or it could be reordered after
    /// its own cleanup.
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

    /// Reports long waits again. Returns whether any was sent to another store.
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
        found.into_iter().for_each(|found| self.notify(found));
        has_sent
    }

    fn notify(&self, found: Deadlock) {
        self.state.lock().open.end(&found.wait);
        if let Some(listener) = self.listener.get().and_then(Weak::upgrade) {
            listener.on_deadlock(found);
        }
    }
}

impl LockManager for Detector {
    fn listen(&self, listener: Weak<dyn DeadlockListener>) {
        // A second listener would receive deadlocks of waits that it does not own.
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
                self.inner.notify(found);
            }
        }
    }

    fn forget(&self, waits: Vec<WaitFor>) {
        fail_point!("lock_manager_ended_wait_kept", |_| ());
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
