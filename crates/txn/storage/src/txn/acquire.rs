//! The path of a pessimistic lock request through the scheduler: check the keys, lock or wait, and
//! resume when the lock is released.
//!
//! 1. A request is admitted and latched like any command, and checks its keys on a snapshot: inline
//!    if the data that it needs is in memory, otherwise in the pool.
//! 2. If another transaction holds a key, the request joins the wait queue of that key *while it
//!    holds the latch*, and then gives up its latches, its admission and its task. The command that
//!    releases the lock needs that latch, so it runs later.
//! 3. A command whose applied write has released locks notifies the queues while it still holds its
//!    latches. A waiter in retry mode gets its response immediately. A resumed waiter inherits the
//!    latch of its key from the releasing command, so no command that waits for the latch runs in
//!    between, and it sees the state after that write. A failed write releases nothing, and the
//!    waiters stay queued.
//! 4. A resumed request may not take the lock, because its client is gone or its key does not
//!    exist. The other waiters would then never be woken, so it passes the wake-up on as if it had
//!    released the lock.
//! 5. A request leaves the queue exactly once: on a release, on a timeout, or on a deadlock. The
//!    code that removes it owns its only response channel.
//! 6. A waiter that was woken to retry and was overtaken has its turn the next time: a request that
//!    finds the key free and is willing to wait queues behind it, as if the key were locked.
//! 7. An in-memory lock takes effect when it is in the table, and a written lock when its write is
//!    applied. With pipelined locking the client gets the response as soon as the write is
//!    proposed, but the latches are held until it finishes.
//! 8. If the outcome of a lock's write is unknown, its latches are poisoned
//!    ([`super::latch_guard`]) and the waiters of the key stay queued: there is no release to wake
//!    them for.
//! 9. When this store loses the leadership of a region, its locks are released elsewhere, so their
//!    waiters fail immediately. A request that checked its key before that and reaches the queue
//!    afterwards detects the leadership change by a counter.
//!
//! Must never: hold a lock across an await, lose a wake-up, or respond twice.

use std::future::Future;
use std::num::NonZeroU64;
use std::time::Duration;

use concurrency_manager::KeySpan;
use engine_traits::Cf;
use futures::StreamExt as _;
use futures::future::{Either, select};
use kv::in_memory_locks::PessimisticLock;
use kv::{
    Engine, Modify, Snapshot, SnapshotContext, Subscribed, WriteData, WriteEvent, region_error,
};
use lock_manager::{Holder, LockManager, Wait, WakeUpMode};
use protobuf::Message as _;
use runtime::Instant;
use tracker::TrackerHandle;
use txn_types::{Key, LockValue};

use super::actions::key_is_locked;
use super::admission::Weight;
use super::commands::{
    ACQUIRE_KIND as KIND, AcquirePessimisticLock, Granted, LockDecision, PessimisticLocked,
};
use super::confirmation::ts_before;
use super::early_response::no_write_result;
use super::inline_task::Place;
use super::latch_guard::LatchGuard;
use super::lock_waits::{LockResponder, PARKED_BYTES, Parked, tag};
use super::scheduler::{Scheduler, task_options};
use super::stages::Submission;
use crate::deadline::Deadline;
use crate::txn::actions::acquire_pessimistic_lock::KeyLocked;
use crate::{Error, Result, metrics, statistics};

/// A lock request that is checking its keys under their latches.
pub(super) struct Attempt {
    /// Boxed, because it is moved through every step.
    pub(super) request: Box<AcquirePessimisticLock>,
    pub(super) responder: LockResponder,
    pub(super) deadline: Deadline,
    /// Set once it has waited: a resumed request that waits again gets no new timeout.
    pub(super) waiting: Option<WaitPeriod>,
    /// The count of lost leaderships before it checked its keys.
    pub(super) departures: u64,
    pub(super) tracker: TrackerHandle,
}

/// The time for which a request waits for a lock.
#[derive(Clone, Copy)]
pub(super) struct WaitPeriod {
    pub(super) since: Instant,
    pub(super) until: Instant,
    /// The latest end, in a long queue whose lock keeps changing hands.
    pub(super) until_max: Instant,
}

/// The state in which an attempt leaves its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeyState {
    /// The key is locked, by this request or another, so a release will follow.
    Locked,
    /// The key is not locked, as far as the attempt knows.
    Free,
}

impl<E: Engine, L: LockManager> Scheduler<E, L> {
    /// Runs a lock request.
    pub(crate) fn acquire(
        &self,
        request: AcquirePessimisticLock,
        tracker: TrackerHandle,
    ) -> impl Future<Output = Result<PessimisticLocked>> + Send + 'static + use<E, L> {
        let (responder, response) = LockResponder::channel();
        let started = self.start_acquire(request, responder, tracker);
        async move {
            // Poll the task first: inline, it responds during the poll. The task ends once the
            // request is queued.
            match select(started?, response).await {
                Either::Left((Ok(()), response)) => response.await,
                // The task may have been dropped after submitting a write. Prefer its own response,
                // if it sent one.
                Either::Left((Err(error), response)) => match response.await {
                    Err(Error::Closed) => Err(error),
                    result => result,
                },
                // The response channel is closed, and the task has the reason.
                Either::Right((Err(Error::Closed), started)) => {
                    started.await.and(Err(Error::Closed))
                }
                Either::Right((result, _)) => result,
            }
        }
    }

    fn start_acquire(
        &self,
        request: AcquirePessimisticLock,
        responder: LockResponder,
        tracker: TrackerHandle,
    ) -> Result<impl Future<Output = Result<()>> + Send + Unpin + 'static + use<E, L>> {
        request.validate(&self.shared.limits)?;
        self.check_leader(&request.ctx)?;

        let deadline = Deadline::of(&request.ctx, &self.shared.clock);
        let weight = Weight {
            keys: request.keys.len(),
            bytes: request.bytes(),
        };
        let place = self.place_of(weight);
        let options = task_options(&request.ctx, request.start_ts.into_inner());
        self.check_wait(KIND, options, &place, &deadline)?;
        let admission = self.admit_held(KIND, weight, &deadline)?;

        let this = self.clone();
        let started = self.shared.clock.now();
        let here = place.clone();
        let attempt = Attempt {
            request: Box::new(request),
            responder,
            deadline,
            waiting: None,
            departures: 0,
            tracker,
        };
        let work = async move {
            this.first_attempt(attempt, here).await;
            this.record_duration(KIND, started);
            Ok(())
        };
        self.start(admission.cover(KIND, work), options, place)
    }

    /// Takes the latches and tries inline. A request that needs disk I/O restarts in the pool.
    async fn first_attempt(&self, mut attempt: Attempt, place: Place) {
        let request = &attempt.request;
        let newest_ts = request
            .start_ts
            .max(request.for_update_ts)
            .max(ts_before(request.min_commit_ts));

        let concurrency_manager = &self.shared.concurrency_manager;
        concurrency_manager.renew_limit_for(newest_ts).await;
        if let Err(error) = concurrency_manager.check_ts(newest_ts, KIND) {
            return attempt.responder.send(Err(error.into()));
        }

        // At most two rounds: the check in the pool always has a result.
        let mut latch_wait = Duration::ZERO;
        loop {
            let keys = attempt.request.keys.iter();
            let keys = keys.map(|locked| locked.key.as_encoded());
            let latch_set = self.shared.latches.set_for(keys);

            let guard = match self.latch(latch_set, &attempt.deadline).await {
                Ok(latched) => {
                    latch_wait += latched.waited;
                    latched.guard
                }
                Err(error) => return attempt.responder.send(Err(error)),
            };

            attempt.departures = self.shared.waits.departures();
            let checked = if place.is_pool() {
                Some(self.check_keys(&attempt).await)
            } else {
                self.check_keys_inline(&attempt)
            };

            if let Some(checked) = checked {
                statistics::record_latch_wait(KIND, &attempt.tracker, latch_wait);
                return drop(self.settle(guard, attempt, checked).await);
            }

            drop(guard);
            place.enter_pool().await;
        }
    }

    /// Checks the keys under their latches, and locks them or waits.
    pub(super) async fn attempt(
        &self,
        guard: LatchGuard,
        mut attempt: Attempt,
    ) -> (LatchGuard, KeyState) {
        attempt.departures = self.shared.waits.departures();
        let checked = self.check_keys(&attempt).await;
        self.settle(guard, attempt, checked).await
    }

    /// Acts on the result of the check.
    async fn settle(
        &self,
        mut guard: LatchGuard,
        mut attempt: Attempt,
        checked: Result<(LockDecision, E::Snap)>,
    ) -> (LatchGuard, KeyState) {
        let (decision, snapshot) = match checked {
            Ok(decision) => decision,
            Err(error) => {
                attempt.responder.send(Err(error));
                return (guard, KeyState::Free);
            }
        };
        let key_state = match decision {
            LockDecision::Granted(granted) => match self.queue_behind(attempt, &granted) {
                Some(attempt) => self.grant(&mut guard, attempt, granted, snapshot).await,
                // The waiter whose turn it is takes the key, or passes it on.
                None => KeyState::Locked,
            },
            LockDecision::Blocked(key, lock) => {
                self.give_up_turns(&attempt, &key);
                self.block(attempt, &key, lock);
                KeyState::Locked
            }
            LockDecision::Shrink(key, locks) => {
                let bytes = locks.to_bytes();
                let modify = Modify::Put(Cf::Lock, key.clone(), bytes);
                let written = self
                    .put(&mut guard, &mut attempt, vec![modify], snapshot.term())
                    .await;
                let error = written.err().unwrap_or_else(|| {
                    let lock = LockValue::Shared(locks);
                    Error::from(key_is_locked(lock, &key))
                });
                attempt.responder.send(Err(error));
                KeyState::Locked
            }
        };
        (guard, key_state)
    }

    async fn check_keys(&self, attempt: &Attempt) -> Result<(LockDecision, E::Snap)> {
        let shared = &self.shared;
        attempt.deadline.check(&shared.clock)?;
        let begun = shared.clock.now();
        let view = SnapshotContext::new(attempt.request.ctx.clone());
        let snapshot = self.snapshot(view, &attempt.deadline).await?;
        self.decide_lock(attempt, snapshot, begun)
    }

    /// Checks the keys inline. Returns `None` if that needs waiting or disk I/O.
    fn check_keys_inline(&self, attempt: &Attempt) -> Option<Result<(LockDecision, E::Snap)>> {
        let begun = self.shared.clock.now();
        let checked = self
            .memory_snapshot(&attempt.request.ctx)?
            .and_then(|snapshot| self.decide_lock(attempt, snapshot, begun));
        let needs_io = |error: &Error| error.is_not_in_memory();
        (!checked.as_ref().is_err_and(needs_io)).then_some(checked)
    }

    fn decide_lock(
        &self,
        attempt: &Attempt,
        snapshot: E::Snap,
        before_snapshot: Instant,
    ) -> Result<(LockDecision, E::Snap)> {
        let decision = self.process(KIND, &attempt.tracker, before_snapshot, |ctx| {
            attempt.request.decide(snapshot.clone(), ctx)
        })?;

        // GC may have removed the records that the request would have conflicted with.
        if let LockDecision::Granted(Granted {
            locks, modifies, ..
        }) = &decision
            && !(locks.is_empty() && modifies.is_empty())
        {
            let safe_point = self.shared.concurrency_manager.safe_point();
            let keys = attempt.request.keys.iter().map(|locked| &locked.key);
            safe_point.check_within(KeySpan::of_keys(keys), attempt.request.start_ts)?;
        }
        Ok((decision, snapshot))
    }

    /// Creates the locks of a granted request.
    async fn grant(
        &self,
        guard: &mut LatchGuard,
        attempt: Attempt,
        granted: Granted,
        snapshot: E::Snap,
    ) -> KeyState {
        let Granted {
            locks,
            mut modifies,
            output,
        } = granted;
        if locks.is_empty() && modifies.is_empty() {
            // The transaction already holds the locks, or the keys are not to be locked.
            let has_it = output.keys.iter().any(|key_result| !is_absent(key_result));
            attempt.responder.send(Ok(output));
            return if has_it {
                KeyState::Locked
            } else {
                KeyState::Free
            };
        }
        if self.shared.waits.in_memory()
            && modifies.is_empty()
            && let Some(table) = snapshot.memory_locks()
        {
            let inserted = table.insert(&in_memory(&locks));
            let result = if inserted { "success" } else { "full" };
            metrics::IN_MEMORY_LOCKS_TOTAL
                .with_label_values(&[result])
                .inc();
            if inserted {
                let exclusive = |(key, lock)| (key, LockValue::Exclusive(lock));
                self.update_holders(locks.into_iter().map(exclusive));
                attempt.responder.send(Ok(output));
                return KeyState::Locked;
            }
        }
        let put = |(key, lock): (Key, txn_types::Lock)| Modify::Put(Cf::Lock, key, lock.to_bytes());
        modifies.extend(locks.into_iter().map(put));
        let awaited = self.awaited_locks(&modifies);
        let outcome = self.put_and_respond(guard, attempt, modifies, snapshot.term(), output);
        match outcome.await {
            Ok(()) => {
                self.update_holders(awaited);
                KeyState::Locked
            }
            Err(()) => KeyState::Free,
        }
    }

    /// Writes the locks and responds with `output`: on proposal with pipelined locking, otherwise
    /// after the write is applied.
    async fn put_and_respond(
        &self,
        guard: &mut LatchGuard,
        mut attempt: Attempt,
        modifies: Vec<Modify>,
        term: Option<NonZeroU64>,
        output: PessimisticLocked,
    ) -> std::result::Result<(), ()> {
        if !self.shared.waits.pipelined() {
            let written = self.put(guard, &mut attempt, modifies, term).await;
            let done = written.as_ref().map(|_| ()).map_err(|_| ());
            attempt.responder.send(written.map(|()| output));
            return done;
        }
        let data = WriteData {
            modifies,
            term,
            deadline: attempt.deadline.at(),
            ..WriteData::default()
        };
        let subscribed = Subscribed {
            proposed: true,
            ..Subscribed::default()
        };
        let ctx = attempt.request.ctx.clone();
        guard.write_begins();
        attempt.responder.begin_to_write();
        let mut events = self.shared.engine.async_write(ctx, data, subscribed);
        let mut pending = Some((attempt.responder, output));
        let written = loop {
            match events.next().await {
                Some(WriteEvent::Proposed) => {
                    if let Some((responder, output)) = pending.take() {
                        responder.send(Ok(output));
                    }
                }
                Some(WriteEvent::Committed) => {}
                Some(WriteEvent::Finished(result)) => break result,
                None => break Err(no_write_result()),
            }
        };
        guard.write_ended(&written);
        let done = written.as_ref().map(|_| ()).map_err(|_| ());
        if let Some((responder, output)) = pending {
            responder.send(written.map(|()| output).map_err(Error::from));
        }
        done
    }

    async fn put(
        &self,
        guard: &mut LatchGuard,
        attempt: &mut Attempt,
        modifies: Vec<Modify>,
        term: Option<NonZeroU64>,
    ) -> Result<()> {
        let submission = Submission {
            kind: KIND,
            ctx: attempt.request.ctx.clone(),
            data: WriteData {
                modifies,
                term,
                ..WriteData::default()
            },
            deadline: attempt.deadline,
        };

        attempt.responder.begin_to_write();
        self.submit(submission, guard, &attempt.tracker, None::<fn()>)
            .await
    }

    /// Returns the locks in `modifies` whose keys have waiters. No other key can get a waiter
    /// before the write, since the latches are held.
    pub(super) fn awaited_locks(&self, modifies: &[Modify]) -> Vec<(Key, LockValue)> {
        let waits = &self.shared.waits;
        if waits.is_quiet() {
            return Vec::new();
        }
        let puts = modifies.iter().filter_map(|modify| match modify {
            Modify::Put(Cf::Lock, key, bytes) => Some((key, bytes)),
            Modify::Put(..) | Modify::Delete(..) | Modify::DeleteRange(..) => None,
        });
        let awaited: Vec<_> =
            waits.with(|queues| puts.filter(|(key, _)| queues.has(key)).collect());
        let parsed = awaited
            .into_iter()
            .filter_map(|(key, bytes)| Some((key.clone(), LockValue::parse(bytes).ok()?)));
        parsed.collect()
    }

    /// Updates the wait queues with the new lock holders. The latches of the keys are held.
    pub(super) fn update_holders(&self, locks: impl IntoIterator<Item = (Key, LockValue)>) {
        let waits = &self.shared.waits;
        for (key, lock) in locks {
            if waits.is_quiet() {
                return;
            }
            let now = self.shared.clock.now();
            let holder = || Holder::new(&lock);
            let effects = waits.with(|queues| queues.acquired(now, &key, holder));
            self.act_without_resumes(effects);

            // A long queue reports its edges to the new holder from a timer.
            self.arm();
        }
    }

    /// Queues a grantable request on a key where it is another transaction's turn. Returns the
    /// request if there is no such key, or it is not willing to wait.
    fn queue_behind(&self, attempt: Attempt, granted: &Granted) -> Option<Attempt> {
        let waits = &self.shared.waits;
        let locks_nothing = granted.locks.is_empty() && granted.modifies.is_empty();
        if waits.is_quiet() || locks_nothing {
            return Some(attempt);
        }
        let now = self.shared.clock.now();
        let Some(period) = self.wait_period(&attempt, now) else {
            return Some(attempt);
        };
        let start_ts = attempt.request.start_ts;
        let mut unparked = Some(attempt);
        // Check and enqueue under one lock of the queues: a turn that ended in between would never
        // wake the request.
        let behind = waits.with(|queues| {
            let attempt = unparked.as_ref()?;
            if waits.departures() != attempt.departures {
                // A leadership was lost. The write fails if it was that of this region.
                return None;
            }
            let mut keys = attempt.request.keys.iter();
            let taken = keys.find(|locked| queues.is_turn_of_others(&locked.key, start_ts))?;
            let key = taken.key.clone();
            Some(queues.enqueue_behind(&key, wait_of(unparked.take()?, period)))
        });
        if let Some(effects) = behind {
            self.arm();
            self.act_without_resumes(effects);
        }
        unparked
    }

    /// Returns the period of a blocked request's wait, or `None` if it must not wait.
    fn wait_period(&self, attempt: &Attempt, now: Instant) -> Option<WaitPeriod> {
        let period = attempt.waiting.or_else(|| {
            let timeouts = self.shared.waits.timeouts(attempt.request.wait_timeout)?;

            let end_of = |timeout: Duration| match attempt.deadline.at() {
                Some(deadline) => deadline.min(now + timeout),
                None => now + timeout,
            };
            Some(WaitPeriod {
                since: now,
                until: end_of(timeouts.usual),
                until_max: end_of(timeouts.in_moving_queue),
            })
        });
        period.filter(|period| period.until > now)
    }

    /// Gives up the request's turns on its other keys, which it will not lock while it waits for
    /// `key`.
    fn give_up_turns(&self, attempt: &Attempt, key: &Key) {
        let waits = &self.shared.waits;
        let request = &attempt.request;
        if waits.is_quiet() || request.keys.len() == 1 {
            return;
        }
        let now = self.shared.clock.now();
        for other in request.keys.iter().map(|locked| &locked.key) {
            if other != key {
                let effects =
                    waits.with(|queues| queues.give_up_turn(now, other, request.start_ts));
                self.act_and_resume(effects);
            }
        }
    }

    /// Queues the request on `key`, or responds with the reason why it cannot wait.
    fn block(&self, attempt: Attempt, key: &Key, lock: LockValue) {
        let waits = &self.shared.waits;
        let now = self.shared.clock.now();
        let Some(period) = self.wait_period(&attempt, now) else {
            attempt.responder.send(Err(key_is_locked(lock, key).into()));
            return;
        };
        let holder = Holder::new(&lock);
        let departures = attempt.departures;
        let mut unparked = Some(wait_of(attempt, period));
        let parked = waits.with(|queues| {
            if waits.departures() != departures {
                return None;
            }
            Some(queues.enqueue(now, key, holder, unparked.take()?))
        });
        match parked {
            None => {
                // A leadership was lost. If it was that of this region, the request would never be
                // woken. The client's retry finds out.
                if let Some(wait) = unparked {
                    let error = kv::Error::from(region_error::stale_command());
                    wait.payload.responder.send(Err(error.into()));
                }
            }
            Some(Ok(effects)) => {
                self.arm();
                self.act_without_resumes(effects);
            }
            Some(Err(rejected)) => {
                let (_, wait) = *rejected;
                metrics::LOCK_WAIT_ENDS_TOTAL
                    .with_label_values(&["no_room"])
                    .inc();
                let error = key_is_locked(lock, key);
                wait.payload.responder.send(Err(error.into()));
            }
        }
    }
}

/// Converts a request into a queue entry.
fn wait_of(attempt: Attempt, period: WaitPeriod) -> Wait<Parked> {
    let request = *attempt.request;
    let message = match request.mode {
        WakeUpMode::Retry => request.primary,
        WakeUpMode::Resume => request.to_wire().write_to_bytes().unwrap_or_default(),
    };
    Wait {
        start_ts: request.start_ts,
        mode: request.mode,
        shared: request.shared,
        first_lock: request.is_first_lock,
        overtaken: false,
        since: period.since,
        until: period.until,
        until_max: period.until_max,
        tag: tag(request.ctx.get_resource_group_tag()),
        payload_bytes: PARKED_BYTES + message.len(),
        payload: Parked {
            responder: attempt.responder,
            request: message.into_boxed_slice(),
            deadline: attempt.deadline,
            tracker: attempt.tracker,
        },
    }
}

/// Returns whether the response reports the key as absent.
fn is_absent(key_result: &KeyLocked) -> bool {
    matches!(key_result, KeyLocked::Value(None))
}

fn in_memory(locks: &[(Key, txn_types::Lock)]) -> Vec<(Key, PessimisticLock)> {
    locks
        .iter()
        .map(|(key, lock)| {
            let lock = PessimisticLock {
                primary: lock.primary.clone().into(),
                start_ts: lock.ts,
                ttl: lock.ttl,
                for_update_ts: lock.for_update_ts,
                min_commit_ts: lock.min_commit_ts,
                last_change: lock.last_change,
                is_locked_with_conflict: lock.is_locked_with_conflict,
            };
            (key.clone(), lock)
        })
        .collect()
}
