//! Wakes lock waiters on a release, a timeout or a deadlock.
//!
//! [`super::acquire`], where requests start to wait, describes the protocol.
//! Must never: hold a lock across an await, lose a wake-up, or respond twice.

use std::collections::VecDeque;
use std::future::Future;
use std::sync::Arc;

use kv::Engine;
use kvproto_core::{errorpb, metapb};
use lock_manager::{
    Deadlock, DeadlockListener, Effects, LockManager, ReleasedLock, Wait, WaitFor, Waiter,
};
use mvcc::WriteConflictReason;
use protobuf::Message as _;
use runtime::Instant;
use txn_types::{Key, TimeStamp};

use super::acquire::{Attempt, KeyState, WaitPeriod};
use super::commands::AcquirePessimisticLock;
use super::latch_guard::{LatchGuard, poisoned_error};
use super::lock_waits::Parked;
use super::scheduler::{Scheduler, Shared};
use crate::{Error, metrics};

/// Requests to be resumed under one latch, each with what was released.
type Resumed = VecDeque<(Waiter<Parked>, ReleasedLock)>;

impl<E: Engine, L: LockManager> Scheduler<E, L> {
    /// Wakes the waiters of the locks that a write has released. `guard` holds the latches of their
    /// keys, and resumed requests inherit them. Returns whether any waiter may have been woken.
    pub(super) fn wake_waiters(&self, guard: &mut LatchGuard, released: &[ReleasedLock]) -> bool {
        if released.is_empty() || self.shared.waits.is_quiet() {
            return false;
        }
        let mut groups: Vec<(LatchGuard, Resumed)> = Vec::new();
        for lock in released {
            let resumed = self.release(lock);
            if resumed.is_empty() {
                continue;
            }
            let key = lock.key.as_encoded();
            match guard.split_off(key, self.next_id()) {
                Some(part) => groups.push((part, resumed)),
                // Its latch went with that of another key of the same slot.
                None => match groups.iter_mut().find(|(part, _)| part.covers(key)) {
                    Some((_, group)) => group.extend(resumed),
                    None => self.resume_later(resumed),
                },
            }
        }
        for (part, resumed) in groups {
            let this = self.clone();
            self.spawn_resumes(async move { this.resume(part, resumed).await });
        }
        self.arm();
        true
    }

    /// Reports a release to the queues and acts on the effects. Returns the requests to resume.
    fn release(&self, lock: &ReleasedLock) -> Resumed {
        let now = self.shared.clock.now();
        let effects = self.shared.waits.with(|queues| queues.release(now, lock));
        self.act(effects)
    }

    /// Resumes requests one after the other under the latch of their keys.
    async fn resume(&self, mut guard: LatchGuard, mut resumed: Resumed) {
        while let Some((waiter, released)) = resumed.pop_front() {
            let key_state;
            (guard, key_state) = self.resume_one(guard, waiter).await;
            if guard.in_doubt() {
                // The holder of the key is unknown now, so the remaining requests cannot be
                // processed.
                for (waiter, _) in resumed {
                    waiter.wait.payload.responder.send(Err(poisoned_error()));
                }
                return;
            }
            let next_has_key = resumed.iter().any(|(_, next)| next.key == released.key);
            if key_state == KeyState::Free && !next_has_key {
                resumed.extend(self.release(&released));
                self.arm();
            }
        }
        drop(guard);
    }

    async fn resume_one(
        &self,
        guard: LatchGuard,
        waiter: Waiter<Parked>,
    ) -> (LatchGuard, KeyState) {
        let Wait {
            since,
            until,
            until_max,
            payload,
            ..
        } = waiter.wait;
        if payload.responder.is_canceled() {
            return (guard, KeyState::Free);
        }
        let request =
            kvproto_core::kvrpcpb::PessimisticLockRequest::parse_from_bytes(&payload.request)
                .map_err(|error| Error::InvalidRequest(error.to_string()))
                .and_then(AcquirePessimisticLock::try_from);
        let request = match request {
            Ok(request) => request,
            Err(error) => {
                payload.responder.send(Err(error));
                return (guard, KeyState::Free);
            }
        };
        let attempt = Attempt {
            request: Box::new(request),
            responder: payload.responder,
            deadline: payload.deadline,
            waiting: Some(WaitPeriod {
                since,
                until,
                until_max,
            }),
            departures: 0,
            tracker: payload.tracker,
        };
        self.attempt(guard, attempt).await
    }

    /// Resumes requests that cannot inherit a latch: they queue for it like any command.
    fn resume_later(&self, resumed: Resumed) {
        for next in resumed {
            let this = self.clone();
            let latches = self.shared.latches.set_for([next.0.key.as_encoded()]);
            let id = self.next_id();
            self.spawn_resumes(async move {
                match LatchGuard::acquire(&this.shared.latches, latches, id).await {
                    Ok(guard) => this.resume(guard, VecDeque::from([next])).await,
                    Err(error) => next.0.wait.payload.responder.send(Err(error)),
                }
            });
        }
    }

    /// A closed pool drops the requests with their response senders, so their clients get `Closed`.
    fn spawn_resumes(&self, work: impl Future<Output = ()> + Send + 'static) {
        let _ = self.shared.pool.spawn(yatp::TaskOptions::default(), work);
    }

    /// Sends the responses and reports to the detector. Returns the requests to resume.
    fn act(&self, effects: Effects<Parked>) -> Resumed {
        let Effects {
            retry,
            resume,
            timed_out,
            forget,
            detect,
        } = effects;
        let now = self.shared.clock.now();
        // Before the responses: a client that receives one may immediately wait for the same lock
        // again.
        if !forget.is_empty() {
            self.shared.lock_manager.forget(forget);
        }
        for (waiter, released) in retry {
            ended("retry", &waiter, now);
            respond_with_retry(waiter, &released);
        }
        for (waiter, _) in &resume {
            ended("resume", waiter, now);
        }
        for (waiter, mut info, changed) in timed_out {
            ended("timeout", &waiter, now);
            let since = changed.map_or(0, |changed| millis_since(changed, now));
            info.set_duration_to_last_update_ms(since);
            let error = mvcc::Error::KeyIsLocked(info);
            waiter.wait.payload.responder.send(Err(error.into()));
        }
        if !detect.is_empty() {
            self.detect(detect);
        }
        resume.into()
    }

    /// Reports new waits. Some may end before the detector receives them: they time out, or one
    /// closes a cycle and removes its request. Their end was then reported too early, and is
    /// reported again.
    ///
    /// The latch of the key keeps the same wait from beginning again meanwhile, except for deferred
    /// edges, which a timer reports. Such a wait loses its edge until its client retries.
    fn detect(&self, waits: Vec<WaitFor>) {
        self.shared.lock_manager.detect(waits.clone());
        let ended = self.shared.waits.with(|queues| queues.ended(waits));
        if !ended.is_empty() {
            self.shared.lock_manager.forget(ended);
        }
    }

    /// Acts on effects when the latches of the requests to resume are not held.
    pub(super) fn act_and_resume(&self, effects: Effects<Parked>) {
        let resumed = self.act(effects);
        self.resume_later(resumed);
        self.arm();
    }

    pub(super) fn act_without_resumes(&self, effects: Effects<Parked>) {
        let resumed = self.act(effects);
        assert!(
            resumed.is_empty(),
            "only a release or a timer resumes a request"
        );
    }

    /// Returns the current waits, ordered by key and age, up to `max_bytes`.
    pub(crate) fn lock_wait_info(
        &self,
        max_bytes: usize,
    ) -> Vec<kvproto_core::deadlock::WaitForEntry> {
        let now = self.shared.clock.now();
        let waits = self.shared.waits.with(|queues| queues.waits(max_bytes));
        let entry = |(wait, since)| {
            let mut entry = lock_manager::wire_entry(&wait);
            entry.set_wait_time(millis_since(since, now));
            entry
        };
        waits.into_iter().map(entry).collect()
    }

    /// Fails the waiters of a region whose leadership was lost, since its locks are now released
    /// elsewhere.
    pub(crate) fn leader_left(&self, region: &metapb::Region, reason: &errorpb::Error) {
        let (start, end) = (region.get_start_key(), region.get_end_key());
        let (waiters, forget) = self.shared.waits.leader_left(|key| {
            let key = key.as_encoded();
            key >= start && (end.is_empty() || key < end)
        });
        if !forget.is_empty() {
            self.shared.lock_manager.forget(forget);
        }
        let now = self.shared.clock.now();
        for waiter in waiters {
            ended("leader_left", &waiter, now);
            let error = kv::Error::from(reason.clone());
            waiter.wait.payload.responder.send(Err(error.into()));
        }
    }

    /// Ensures that a timer task ticks the queues at their next deadline.
    pub(super) fn arm(&self) {
        let Some(at) = self.shared.waits.arm() else {
            return;
        };
        let sleep = self.shared.waits.timer.sleep_until(at);
        let shared = Arc::downgrade(&self.shared);
        let work = async move {
            sleep.await;
            if let Some(shared) = shared.upgrade() {
                let this = Scheduler::over(shared);
                let now = this.shared.clock.now();
                let effects = this.shared.waits.fire(at, now);
                this.act_and_resume(effects);
            }
        };
        drop(self.shared.waits.spawner.spawn(work));
    }
}

/// Responds with a write conflict so that the client retries: another transaction may have changed
/// the key.
fn respond_with_retry(waiter: Waiter<Parked>, released: &ReleasedLock) {
    let payload = waiter.wait.payload;
    let error = mvcc::Error::WriteConflict {
        start_ts: waiter.wait.start_ts,
        conflict_start_ts: released.start_ts,
        conflict_commit_ts: released.commit_ts.unwrap_or(TimeStamp::zero()),
        key: waiter.key.to_raw().unwrap_or_default(),
        primary: payload.request.into_vec(),
        reason: WriteConflictReason::PessimisticRetry,
    };
    payload.responder.send(Err(error.into()));
}

/// Records the end of a wait in the metrics.
fn ended(reason: &str, waiter: &Waiter<Parked>, now: Instant) {
    let waited = now.saturating_duration_since(waiter.wait.since);
    metrics::LOCK_WAIT_DURATION.observe(waited.as_secs_f64());
    metrics::LOCK_WAIT_ENDS_TOTAL
        .with_label_values(&[reason])
        .inc();
}

/// Returns at least 1, because 0 means that the lock did not change.
fn millis_since(before: Instant, now: Instant) -> u64 {
    let millis = now.saturating_duration_since(before).as_millis();
    u64::try_from(millis).unwrap_or(u64::MAX).max(1)
}

impl<E: Engine, L: LockManager> DeadlockListener for Shared<E, L> {
    fn on_deadlock(&self, found: Deadlock) {
        let (txn, holder) = (found.wait.txn, found.wait.holder);
        let key = Key::from_raw(&found.wait.key);
        let (waiters, forget) = self.waits.with(|queues| queues.take(&key, txn, holder));
        self.lock_manager.forget(forget);
        let wait_chain = found.cycle();
        let now = self.clock.now();
        for waiter in waiters {
            ended("deadlock", &waiter, now);
            let error = mvcc::Error::Deadlock {
                start_ts: txn,
                lock_ts: holder,
                lock_key: found.wait.key.to_vec(),
                deadlock_key_hash: found.deadlock_key_hash,
                wait_chain: wait_chain.clone(),
            };
            waiter.wait.payload.responder.send(Err(error.into()));
        }
    }
}
