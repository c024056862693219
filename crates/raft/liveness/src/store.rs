//! The liveness state of one store, shared by all its threads and regions.
//!
//! 1. The requester records the time and sends a heartbeat. The receiver grants support from the
//!    time at which it receives the heartbeat, and responds with the generation of that support.
//!    The requester relies on the support from the time that it recorded.
//! 2. Support that is not renewed expires. The granting store honours it until the expiry is
//!    recorded here, which may be late but never early, and the next support has a new generation.
//!    So a leader that relies on the old support never mistakes the new one for it.
//! 3. The leaders that rely on support and the followers that are bound by it read the same record
//!    under one lock, whatever the number of threads.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use runtime::Instant;

use crate::activity::Activity;
use crate::granted::GrantedSupport;
use crate::messages::{Heartbeat, HeartbeatResponse};
use crate::pacing::Pacing;
use crate::received::{ReceivedSupport, Supporter};
use crate::settings::Settings;
use crate::slowness::Slowness;
use crate::watchdog::{STUCK_TIMEOUT, Watchdog};

/// The changes in support since the last call of [`Liveness::take_changes`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SupportChanges {
    /// The store ids and incarnations from which this store has withdrawn its support. The regions
    /// led there may elect new leaders.
    pub given_up: BTreeSet<(u64, u64)>,
    /// The stores whose support for this store has a new generation or has expired. Leases based on
    /// it must be re-established.
    pub changed: BTreeSet<u64>,
}

type Listener = Box<dyn Fn() + Send + Sync>;

/// The support that one store has granted and received. It does no I/O and reads no clock: callers
/// pass in the time.
pub struct Liveness {
    store_id: u64,
    incarnation: u64,
    settings: Settings,
    state: Mutex<State>,
    /// A client's request has arrived since the last heartbeats.
    has_had_request: AtomicBool,
    /// The watchdog of [`begin_work`](Self::begin_work).
    work: Watchdog,
    watchdogs: Mutex<Vec<Arc<Watchdog>>>,
    listener: Mutex<Option<Listener>>,
}

#[derive(Default)]
struct State {
    granted: GrantedSupport,
    received: ReceivedSupport,
    changes: SupportChanges,
    activity: Activity,
    slowness: Slowness,
    /// This store has withdrawn support and has not yet sent that to the other stores.
    is_urgent: bool,
}

impl State {
    fn expire(&mut self, now: Instant) -> bool {
        let given_up = self.granted.expire(now);
        self.is_urgent |= !given_up.is_empty();
        let lost = self.received.expire(now);
        let has_changes = !given_up.is_empty() || !lost.is_empty();
        self.changes.given_up.extend(given_up);
        self.changes.changed.extend(lost);
        has_changes
    }
}

impl Liveness {
    /// Creates the state for a new incarnation of a store. `incarnation` must differ from all
    /// earlier ones.
    #[must_use]
    pub fn new(store_id: u64, incarnation: u64, settings: Settings) -> Self {
        Liveness {
            store_id,
            incarnation,
            settings,
            state: Mutex::default(),
            has_had_request: AtomicBool::new(false),
            work: Watchdog::new(STUCK_TIMEOUT),
            watchdogs: Mutex::default(),
            listener: Mutex::default(),
        }
    }

    /// Returns the store's id.
    pub fn store_id(&self) -> u64 {
        self.store_id
    }

    /// Returns the store's incarnation.
    pub fn incarnation(&self) -> u64 {
        self.incarnation
    }

    /// Records that the store serves a client, so that its failure must be noticed quickly.
    pub fn record_request(&self) {
        // The load spares the callers a write to a shared cache line.
        if !self.has_had_request.load(Ordering::Relaxed) {
            self.has_had_request.store(true, Ordering::Relaxed);
        }
    }

    /// Chooses the pace of the heartbeats from now on. Returns the time until the next are due.
    pub(crate) fn choose_interval(&self, now: Instant) -> Duration {
        let has_had_request = self.has_had_request.swap(false, Ordering::Relaxed);
        let mut state = self.state.lock();

        // A slower pace needs good links: only over those does every store get the heartbeat that
        // is sent now, and so learn of the longer support.
        let is_quiet = !has_had_request && state.received.has_only_good_links(&self.settings);
        if is_quiet {
            state.activity.record_quiet(now, &self.settings);
        } else {
            state.activity.record_busy();
        }

        self.timing(&state).beat_interval
    }

    fn timing(&self, state: &State) -> Settings {
        state.activity.pace.timing(&self.settings)
    }

    /// Calls `listener` whenever there is something for [`take_changes`](Self::take_changes), on
    /// the thread that detects the change.
    pub fn listen(&self, listener: impl Fn() + Send + Sync + 'static) {
        *self.listener.lock() = Some(Box::new(listener));
    }

    /// Returns the changes since the last call.
    pub fn take_changes(&self) -> SupportChanges {
        std::mem::take(&mut self.state.lock().changes)
    }

    fn notify(&self) {
        if let Some(listener) = &*self.listener.lock() {
            listener();
        }
    }

    /// Sends heartbeats only to `stores` from now on: the stores that share regions with this one.
    pub fn request_support_from(&self, stores: &[u64]) {
        self.state.lock().received.request_support_from(stores);
    }

    pub(crate) fn targets(&self) -> Vec<u64> {
        self.state.lock().received.targets()
    }

    /// Counts a heartbeat interval, and returns the stores whose heartbeat is due.
    pub(crate) fn due_targets(&self) -> Vec<u64> {
        self.state.lock().received.due_targets(&self.settings)
    }

    /// Returns the round-trip time to a store, or 0 if it was not measured.
    pub fn round_trip(&self, store_id: u64) -> Duration {
        let state = self.state.lock();
        let pacing = state.received.pacing(store_id);
        pacing.map_or(Duration::ZERO, Pacing::round_trip)
    }

    /// Returns the support duration that this store currently requests from a store.
    pub fn support_duration(&self, store_id: u64) -> Duration {
        let state = self.state.lock();
        let pacing = state.received.pacing(store_id);
        let timing = self.timing(&state);

        pacing.map_or(timing.support_duration, |pacing| pacing.duration(&timing))
    }

    /// Records when heartbeat `number` was sent and when its response arrived, so that later
    /// heartbeats adapt to the delay. Must precede [`handle_response`](Self::handle_response).
    pub fn record_round_trip(
        &self,
        store_id: u64,
        number: u64,
        times: (Instant, Instant),
        response: HeartbeatResponse,
    ) {
        let mut state = self.state.lock();
        let timing = self.timing(&state);

        if let Some(pacing) = state.received.pacing_if_newest(store_id, number) {
            pacing.record(times, response.generation != 0, &timing);
        }
    }

    /// Ends all support, granted or received, that has expired by `now`.
    pub fn expire(&self, now: Instant) {
        let has_changes = self.state.lock().expire(now);
        if has_changes {
            self.notify();
        }
    }

    /// Returns whether a withdrawal of support must be sent at once, and clears that flag.
    pub(crate) fn take_urgent(&self) -> bool {
        std::mem::take(&mut self.state.lock().is_urgent)
    }

    pub(crate) fn next_end(&self) -> Option<Instant> {
        self.state.lock().granted.next_end()
    }

    /// Builds the next heartbeat to store `to`. The caller must read the clock before this call.
    pub fn next_heartbeat(&self, to: u64) -> Heartbeat {
        let mut state = self.state.lock();
        let timing = self.timing(&state);
        let (number, acked, duration) = state.received.next_request(to, &timing);

        Heartbeat {
            store_id: self.store_id,
            incarnation: self.incarnation,
            number,
            answered: acked,
            support_duration: duration,
            supports: state.granted.supported(),
            slowness: state.slowness.own_report(),
        }
    }

    /// Handles another store's heartbeat and returns the response. `now` must be read after the
    /// heartbeat arrived.
    pub fn handle_heartbeat(&self, heartbeat: &Heartbeat, now: Instant) -> HeartbeatResponse {
        let mut state = self.state.lock();
        state
            .slowness
            .record_report(heartbeat.store_id, heartbeat.slowness, now);

        let mut has_changes = state.expire(now);
        let before = state.granted.supported_by(heartbeat.store_id);
        let generation = state.granted.handle_heartbeat(heartbeat, now);
        // The sender has withdrawn support, which may unblock pending elections here.
        has_changes |= before != heartbeat.supports
            && before.iter().any(|it| !heartbeat.supports.contains(it));
        drop(state);
        if has_changes {
            self.notify();
        }
        HeartbeatResponse {
            incarnation: self.incarnation,
            generation,
        }
    }

    /// Handles a store's response to heartbeat `number`, which was sent after `sent_at`. The
    /// response has arrived at `now`.
    pub fn handle_response(
        &self,
        store_id: u64,
        number: u64,
        sent_at: Instant,
        now: Instant,
        mut response: HeartbeatResponse,
    ) {
        // Support that has expired in transit is ignored: reported as new, it would give a
        // partitioned leader more time before it steps down.
        let until = self.supported_until(store_id, number, sent_at);
        if until <= now {
            response.generation = 0;
        }

        let mut state = self.state.lock();
        let is_new = state
            .received
            .handle_response(store_id, number, response, until);
        if is_new {
            state.changes.changed.insert(store_id);
        }
        drop(state);
        if is_new {
            self.notify();
        }
    }

    fn supported_until(&self, store_id: u64, number: u64, sent_at: Instant) -> Instant {
        // No heartbeat requests less than the configured duration.
        let requested = self.state.lock().received.requested(store_id, number);
        let requested = requested.unwrap_or(self.settings.support_duration);
        sent_at + self.settings.lease_duration_of(requested)
    }

    /// Records that a store has responded to a heartbeat, with or without support.
    pub(crate) fn record_response(&self, store_id: u64) {
        let mut state = self.state.lock();

        state.granted.record_response(store_id);
        state.received.set_refuses_connections(store_id, false);
    }

    /// Records that a heartbeat to a store has got no response.
    pub(crate) fn record_loss(&self, store_id: u64, now: Instant) {
        let mut state = self.state.lock();

        state.granted.record_loss(store_id, now);
        state.received.set_refuses_connections(store_id, false);
    }

    /// Records that a heartbeat to a store has failed because the connection was refused or closed.
    ///
    /// That ends the [patience with the store](Self::patience_with), but not the support for it: a
    /// firewall also refuses connections, and the store behind it may still serve lease reads.
    pub fn record_refusal(&self, store_id: u64, now: Instant) {
        let mut state = self.state.lock();
        let is_new = !state.received.refuses_connections(store_id);

        state.granted.record_loss(store_id, now);
        state.received.set_refuses_connections(store_id, true);
        drop(state);

        // Elections may be waiting for the end of that patience.
        if is_new {
            self.notify();
        }
    }

    /// Records that a store does not implement store liveness.
    pub fn mark_lacks_liveness(&self, store_id: u64) {
        self.state.lock().received.mark_lacks_liveness(store_id);
    }

    /// Returns whether a store has reported that it does not implement store liveness.
    pub fn lacks_liveness(&self, store_id: u64) -> bool {
        self.state.lock().received.lacks_liveness(store_id)
    }

    /// Returns this store's support for an incarnation of another store. The support may have just
    /// expired without the expiry being recorded yet.
    pub fn support_for(&self, store_id: u64, incarnation: u64) -> Option<HeartbeatResponse> {
        let (supported, generation) = self.state.lock().granted.support_for(store_id)?;
        (supported == incarnation).then_some(HeartbeatResponse {
            incarnation: self.incarnation,
            generation,
        })
    }

    /// Returns whether a store has sent heartbeats before and this store's support for it has
    /// expired. A store that has since restarted without store liveness is not silent.
    pub fn is_silent(&self, store_id: u64) -> bool {
        let state = self.state.lock();

        state.granted.has_expired(store_id) && !state.received.lacks_liveness(store_id)
    }

    /// Returns the stores that are sent heartbeats but give no support, except those that do not
    /// implement store liveness.
    pub fn missing_supporters(&self) -> BTreeSet<u64> {
        self.state.lock().received.missing_supporters()
    }

    /// Returns the [`missing_supporters`](Self::missing_supporters), except those that have only
    /// just begun to get heartbeats. PD removes a new replica from a store that is reported as
    /// unreachable, which on a long link would happen before its first support, again and again.
    pub fn unreachable_stores(&self) -> BTreeSet<u64> {
        self.state.lock().received.unreachable_stores()
    }

    /// Returns whether this store still honours `support` for a store.
    pub fn still_supports(&self, store_id: u64, support: HeartbeatResponse) -> bool {
        let granted = self.state.lock().granted.support_for(store_id);
        granted.is_some_and(|(_, generation)| {
            HeartbeatResponse {
                incarnation: self.incarnation,
                generation,
            } == support
        })
    }

    /// Returns the handle for `support`, which binds a follower on another store, if that store
    /// still renews it.
    pub fn supporter(&self, store_id: u64, support: HeartbeatResponse) -> Option<Supporter> {
        self.state.lock().received.supporter(store_id, support)
    }

    /// Returns whether a store is live and no longer supports `other`, a store id and incarnation.
    /// Its peers can then vote to replace the leaders on `other`.
    pub fn has_withdrawn_support(&self, store_id: u64, other: (u64, u64)) -> bool {
        let state = self.state.lock();
        if store_id == self.store_id {
            let supported = state.granted.support_for(other.0);
            return supported.is_none_or(|(incarnation, _)| incarnation != other.1);
        }
        state.granted.has_withdrawn_support(store_id, other)
    }

    /// Records that the store begins a piece of work. A store that gets stuck in it stops sending
    /// heartbeats.
    pub fn begin_work(&self, now: Instant) {
        self.work.set_busy_since(Some(now));
    }

    /// Records that the store has finished its work.
    pub fn end_work(&self) {
        self.work.set_busy_since(None);
    }

    /// Adds a watchdog for one more thread or queue of the store. The store stops sending
    /// heartbeats while that has made no progress for `timeout`.
    pub fn add_watchdog(&self, timeout: Duration) -> Arc<Watchdog> {
        let watchdog = Arc::new(Watchdog::new(timeout));
        self.watchdogs.lock().push(watchdog.clone());
        watchdog
    }

    /// Returns whether some work has taken too long, also compared with the other stores: the disk
    /// hangs or is full.
    pub(crate) fn is_stuck(&self, now: Instant) -> bool {
        let work_stall = self.work_stall(now);
        if work_stall <= STUCK_TIMEOUT {
            return false;
        }

        let state = self.state.lock();
        work_stall > state.slowness.stuck_timeout(&state.received.targets())
    }

    /// Returns the longest stall of the work in progress.
    fn work_stall(&self, now: Instant) -> Duration {
        let watchdogs = self.watchdogs.lock();
        let stalls = watchdogs.iter().map(|watchdog| watchdog.stall(now));

        stalls.fold(self.work.stall(now), Duration::max)
    }

    /// Records that the task that sends the heartbeats sleeps until `due` at the latest.
    pub fn record_sleep(&self, due: Instant) {
        self.state.lock().slowness.record_sleep(due);
    }

    /// Records that this task has woken up. If it is late, the process was paused.
    pub fn record_wake(&self, now: Instant) {
        let work_stall = self.work_stall(now);

        self.state.lock().slowness.record_wake(work_stall, now);
    }

    /// Returns how long this store waits before it acts on a lack of support, because its own
    /// process was paused lately. Zero for a healthy store.
    pub fn patience(&self, now: Instant) -> Duration {
        self.state.lock().slowness.patience(now)
    }

    /// Returns the [`patience`](Self::patience) with one store. There is none with a store that
    /// refuses connections: it is down, not slow.
    pub fn patience_with(&self, store_id: u64, now: Instant) -> Duration {
        let state = self.state.lock();

        if state.received.refuses_connections(store_id) {
            return Duration::ZERO;
        }
        state.slowness.patience(now)
    }

    /// Returns whether a store may give no support only because it or this store was paused.
    pub fn may_be_slow(&self, store_id: u64, now: Instant) -> bool {
        let state = self.state.lock();

        if state.received.refuses_connections(store_id) {
            return false;
        }

        let was_paused_itself = !state.slowness.patience(now).is_zero();
        was_paused_itself || state.slowness.report_of(store_id).has_recurring_pauses
    }

    /// Returns whether the process of a store, which may be this one, is paused again and again.
    /// Such a store can neither renew nor grant support in time.
    pub fn has_recurring_pauses(&self, store_id: u64) -> bool {
        let state = self.state.lock();

        let report = if store_id == self.store_id {
            state.slowness.own_report()
        } else {
            state.slowness.report_of(store_id)
        };
        report.has_recurring_pauses
    }
}
