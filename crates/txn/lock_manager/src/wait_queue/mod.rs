//! The lock wait queues: a state machine that takes events and returns effects.
//!
//! Each waiting request is a payload `T` in the queue of one key. The owner passes in events and
//! the current time, and acts on the [`Effects`]; nothing here blocks, sends or reads a clock.
//!
//! 1. *No lost wake-up.* A request is enqueued while the owner holds the latch of the key, and a
//!    release is reported under the same latch after its write. So a lock that exists when the
//!    request is enqueued is released later.
//! 2. *The oldest goes first.* The waiting transaction with the smallest start timestamp is woken;
//!    a younger one that holds other locks is the likelier victim of a deadlock.
//! 3. *No thundering herd.* One release wakes one request (several if they request shared locks,
//!    which do not exclude each other). A woken request in [`WakeUpMode::Retry`] may never retry,
//!    so the waiters that were behind it at the release are woken after a delay, unless the lock
//!    has been taken by then. Another release of the key restarts the delay. Very many waiters are
//!    woken in batches.
//! 4. *No starvation.* Between the response to a woken request and its retry, other transactions
//!    may take the lock. That is harmless once, and keeps the lock in use. A transaction that
//!    retries and finds the lock taken is marked as overtaken, and has a turn at its next wake-up:
//!    other requests that are willing to wait queue behind it until it retries or the delay ends.
//!    It is identified by its start timestamp; a transaction that restarts with another one has no
//!    turn, so no request waits for it needlessly.
//! 5. *One exit.* A waiter leaves the queue in exactly one way: it is woken, times out, or is
//!    removed. The caller that gets it from the queue owns the payload; there is no shared flag.
//! 6. *Edges follow the holder.* When the lock changes hands while requests wait, the edges
//!    reported to the detector are replaced; while the lock is free there are none. A transaction
//!    that holds no lock cannot close a cycle, and has no edges.
//! 7. *A long queue defers its edges.* To replace them for each holder would make the cost of
//!    serving the queue quadratic. So they are reported only when one holder has kept the lock for
//!    a while. No deadlock is missed, because a deadlocked holder keeps its lock.
//! 8. *A long queue that moves keeps its waiters.* A timeout lets the client check whether the
//!    holder is alive. If all waiters did that again and again, their retries would make the cost
//!    quadratic too. So a waiter stays until one holder has kept the lock for the whole timeout,
//!    which is also how long its edge to that holder lasts in the detector.
//!
//! Must never: run the owner's code, or use more bytes than its limit.

mod holder;
mod key_queue;

#[cfg(test)]
mod tests;
mod waiters;

use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::time::Duration;

use kvproto_core::kvrpcpb::LockInfo;
use runtime::Instant;
use txn_types::{Key, TimeStamp};

pub use holder::Holder;
use key_queue::{KeyQueue, TimedKey};
use waiters::Place;

use crate::{ReleasedLock, WaitFor};

/// The behaviour of a waiting request when the lock is released.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WakeUpMode {
    /// It fails with a write conflict, and its client retries.
    Retry,
    /// It is resumed on the server.
    Resume,
}

/// A waiting request.
#[derive(Debug)]
pub struct Wait<T> {
    /// The start timestamp of its transaction.
    pub start_ts: TimeStamp,
    /// Its wake-up mode.
    pub mode: WakeUpMode,
    /// Whether it wants a shared lock.
    pub shared: bool,
    /// Whether its transaction holds no lock yet.
    pub first_lock: bool,
    /// Whether it was woken before and found the lock taken. The queue sets this; pass `false`.
    pub overtaken: bool,
    /// When it began to wait: now, or earlier when it was woken in between.
    pub since: Instant,
    /// When it times out.
    pub until: Instant,
    /// How far a long queue may postpone `until` while the lock changes hands.
    pub until_max: Instant,
    /// The client's resource group tag, which is returned in a deadlock report.
    pub tag: Arc<[u8]>,
    /// Bytes of the payload on the heap.
    pub payload_bytes: usize,
    /// The owner's state for responding to the request or resuming it.
    pub payload: T,
}

/// A request that left the queue.
#[derive(Debug)]
pub struct Waiter<T> {
    /// The key that it waited for.
    pub key: Arc<Key>,
    /// The request as it was queued.
    pub wait: Wait<T>,
}

/// The actions that the owner must take after an event.
#[derive(Debug)]
#[must_use]
pub struct Effects<T> {
    /// Waiters to fail with a write conflict against the released lock.
    pub retry: Vec<(Waiter<T>, ReleasedLock)>,
    /// Waiters to resume in this order, each with the released lock.
    pub resume: Vec<(Waiter<T>, ReleasedLock)>,
    /// Waiters to fail with the lock that they wait for, each with the time of its last change
    /// during the wait, if any.
    pub timed_out: Vec<(Waiter<T>, Box<LockInfo>, Option<Instant>)>,
    /// Waits that ended.
    pub forget: Vec<WaitFor>,
    /// Waits that began; to be reported after those that ended.
    pub detect: Vec<WaitFor>,
}

impl<T> Default for Effects<T> {
    fn default() -> Self {
        Effects {
            retry: Vec::new(),
            resume: Vec::new(),
            timed_out: Vec::new(),
            forget: Vec::new(),
            detect: Vec::new(),
        }
    }
}

/// The times and the memory limit of the queues.
#[derive(Clone, Copy, Debug)]
pub struct WaitLimits {
    /// The delay from a release to the wake-up of the remaining waiters in retry mode.
    pub wake_up_delay: Duration,
    /// How long the waiters of a long queue wait for one holder.
    pub wait_timeout: Duration,
    /// Maximum bytes of all waiting requests.
    pub max_bytes: usize,
}

/// Overhead of a key's queue besides two copies of the key: its slot in a hash map that is one
/// third empty, the encoded lock, and the expected retries.
const QUEUE_BYTES: usize = 512;

/// Returns the memory of a waiting request, excluding tag and payload: the request and its entries
/// in two ordered maps, which are half empty when times and timestamps only grow.
/// `cargo xtask bench` measures the actual size.
const fn waiter_bytes_of<T>() -> usize {
    const PLACES: usize = size_of::<(Place, usize)>() + size_of::<((Instant, u64), Timed)>();
    size_of::<Wait<T>>() + 2 * PLACES
}

/// Maximum number of requests that one [`tick`](WaitQueues::tick) times out.
const TIMED_OUT_AT_ONCE: usize = 1024;

/// A timer event.
#[derive(Debug)]
enum Timed {
    /// A waiter times out.
    Waiter(Arc<Key>, TimeStamp),
    /// The delayed wake-up of a key is due, and a turn ends.
    Delayed(Arc<Key>),
    /// The deferred edges of a key are due.
    Edges(Arc<Key>),
}

/// The lock wait queues of a store, by key.
#[derive(Debug)]
pub struct WaitQueues<T> {
    keys: HashMap<Arc<Key>, KeyQueue<T>, BuildHasherDefault<DefaultHasher>>,
    /// Timers by instant and sequence number; waiters and delays draw their numbers from
    /// `next_number`.
    timed: BTreeMap<TimedKey, Timed>,
    next_number: u64,
    limits: WaitLimits,
    bytes: usize,
    len: usize,
}

impl<T> WaitQueues<T> {
    /// Creates empty queues.
    #[must_use]
    pub fn new(limits: WaitLimits) -> Self {
        WaitQueues {
            keys: HashMap::default(),
            timed: BTreeMap::new(),
            next_number: 0,
            limits,
            bytes: 0,
            len: 0,
        }
    }

    /// Changes the limits. Current waiters stay queued.
    pub fn set_limits(&mut self, limits: WaitLimits) {
        self.limits = limits;
    }

    /// Returns the number of waiting requests.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether no request is waiting.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the number of keys with a waiter or an expected retry.
    #[must_use]
    pub fn keys(&self) -> usize {
        self.keys.len()
    }

    /// Returns whether `key` has a waiter or an expected retry.
    #[must_use]
    pub fn has(&self, key: &Key) -> bool {
        self.keys.contains_key(key)
    }

    /// Returns the bytes of all waiting requests.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds a request to the queue of `key`, whose lock `holder` holds. The owner must hold the
    /// latch of the key.
    ///
    /// # Errors
    ///
    /// Returns the holder and the request if the memory limit would be exceeded.
    pub fn enqueue(
        &mut self,
        now: Instant,
        key: &Key,
        holder: Holder,
        wait: Wait<T>,
    ) -> Result<Effects<T>, Box<(Holder, Wait<T>)>> {
        if !self.fits(key, &wait) {
            return Err(Box::new((holder, wait)));
        }
        let mut effects = Effects::default();
        let shared_key = match self.keys.get_key_value(key) {
            Some((shared, _)) => shared.clone(),
            None => {
                let shared = Arc::new(key.clone());
                // A request that waited before met another lock then: it has changed since.
                let changed = (wait.since < now).then_some(now);
                let queue = KeyQueue::new(shared.clone(), holder.clone(), changed);
                self.bytes += queue_bytes(key);
                self.keys.insert(shared.clone(), queue);
                shared
            }
        };
        self.set_holder(now, &shared_key, holder, &mut effects);
        self.push(shared_key, wait, &mut effects);
        Ok(effects)
    }

    /// Returns whether a request of `start_ts` that found `key` free and is willing to wait must
    /// queue: it is another transaction's turn, and the memory limit is not reached.
    #[must_use]
    pub fn is_turn_of_others(&self, key: &Key, start_ts: TimeStamp) -> bool {
        let queue = self.keys.get(key);
        self.bytes < self.limits.max_bytes
            && queue.is_some_and(|queue| queue.is_turn_of_others(start_ts))
    }

    /// Adds a request to the queue of `key`, for which
    /// [`is_turn_of_others`](Self::is_turn_of_others) has returned `true`.
    ///
    /// # Panics
    ///
    /// Panics if the key has no waiter and no expected retry.
    pub fn enqueue_behind(&mut self, key: &Key, wait: Wait<T>) -> Effects<T> {
        let Some((key, _)) = self.keys.get_key_value(key) else {
            panic!("no transaction has a turn at {key} to wait behind");
        };
        let (key, mut effects) = (key.clone(), Effects::default());
        self.push(key, wait, &mut effects);
        effects
    }

    /// Gives up the turn of a transaction that was woken for `key` but will not take it now.
    pub fn give_up_turn(&mut self, now: Instant, key: &Key, start_ts: TimeStamp) -> Effects<T> {
        let Some((key, _)) = self.keys.get_key_value(key) else {
            return Effects::default();
        };
        let key = key.clone();
        let queue = self.keys.get_mut(&key);
        match queue.and_then(|queue| queue.give_up_turn(start_ts)) {
            Some(released) => self.release(now, &released),
            None => {
                // It may have been the last expected retry, while another transaction holds the
                // lock.
                self.drop_if_idle(&key);
                Effects::default()
            }
        }
    }

    fn set_holder(
        &mut self,
        now: Instant,
        key: &Arc<Key>,
        holder: Holder,
        effects: &mut Effects<T>,
    ) {
        let number = self.number();
        let Some(queue) = self.keys.get_mut(key) else {
            return;
        };

        let due_before = queue.edges_due();
        queue.set_holder(now, number, holder, effects);

        if let Some(due) = due_before {
            self.timed.remove(&due);
        }
        if let Some(due) = queue.edges_due() {
            self.timed.insert(due, Timed::Edges(key.clone()));
        }
    }

    fn fits(&self, key: &Key, wait: &Wait<T>) -> bool {
        let queue = if self.keys.contains_key(key) {
            0
        } else {
            queue_bytes(key)
        };
        let bytes = queue + waiter_bytes(wait);
        self.bytes.saturating_add(bytes) <= self.limits.max_bytes
    }

    /// There is a queue of `key`.
    fn push(&mut self, key: Arc<Key>, wait: Wait<T>, effects: &mut Effects<T>) {
        let number = self.number();
        self.bytes += waiter_bytes(&wait);
        self.len += 1;
        let Some(queue) = self.keys.get_mut(&key) else {
            unreachable!("the queue of {key} was found or made before");
        };
        let timed = Timed::Waiter(key, wait.start_ts);
        self.timed.insert((wait.until, number), timed);
        queue.push(number, wait, effects);
    }

    /// Reports that the lock of a key is free: an applied write released it, or a resumed request
    /// did not take it.
    pub fn release(&mut self, now: Instant, released: &ReleasedLock) -> Effects<T> {
        let mut effects = Effects::default();
        if let Some((key, _)) = self.keys.get_key_value(&released.key) {
            let key = key.clone();
            self.wake(now, &key, released, &mut effects);
            self.drop_if_idle(&key);
        }
        effects
    }

    /// Reports that `holder` now holds the lock of `key`. The owner must hold the latch of the key.
    pub fn acquired(
        &mut self,
        now: Instant,
        key: &Key,
        holder: impl FnOnce() -> Holder,
    ) -> Effects<T> {
        let mut effects = Effects::default();
        let Some((key, _)) = self.keys.get_key_value(key) else {
            return effects;
        };
        let key = key.clone();

        let holder = holder();
        if let Some(queue) = self.keys.get_mut(&key) {
            queue.acquired(&holder);
        }
        self.set_holder(now, &key, holder, &mut effects);

        self.drop_if_idle(&key);
        effects
    }

    /// Removes the requests of a deadlock victim that wait for `holder` on `key`, and returns them
    /// with the waits that ended. Removes nothing if `holder` has released the lock, which has
    /// broken the cycle.
    pub fn take(
        &mut self,
        key: &Key,
        start_ts: TimeStamp,
        holder: TimeStamp,
    ) -> (Vec<Waiter<T>>, Vec<WaitFor>) {
        let mut forget = Vec::new();
        let mut taken = Vec::new();
        let key = match self.keys.get_key_value(key) {
            Some((key, queue)) if queue.is_held_by(holder) => key.clone(),
            _ => return (taken, forget),
        };
        if let Some(queue) = self.keys.get_mut(&key) {
            for (number, wait) in queue.remove_txn(start_ts, &mut forget) {
                taken.push(self.leave(&key, number, wait));
            }
        }
        self.drop_if_idle(&key);
        (taken, forget)
    }

    /// Removes all waiters and expected retries of the keys for which `leaves` returns `true`,
    /// because their locks are now released on another store. Returns the waiters and the waits
    /// that ended.
    pub fn take_keys(&mut self, leaves: impl Fn(&Key) -> bool) -> (Vec<Waiter<T>>, Vec<WaitFor>) {
        let leaving = self.keys.keys().filter(|key| leaves(key));
        let mut leaving: Vec<_> = leaving.cloned().collect();
        leaving.sort_unstable();
        let (mut taken, mut forget) = (Vec::new(), Vec::new());
        for key in leaving {
            let Some(mut queue) = self.keys.remove(&key) else {
                continue;
            };
            self.bytes -= queue_bytes(&key);
            for timer in queue.timers() {
                self.timed.remove(&timer);
            }
            for (number, wait) in queue.remove_all(&mut forget) {
                taken.push(self.leave(&key, number, wait));
            }
        }
        (taken, forget)
    }

    /// Returns those of `waits` that have ended.
    #[must_use]
    pub fn ended(&self, mut waits: Vec<WaitFor>) -> Vec<WaitFor> {
        waits.retain(|wait| !self.goes_on(wait));
        waits
    }

    fn goes_on(&self, wait: &WaitFor) -> bool {
        let queue = self.keys.get(&Key::from_raw(&wait.key));

        queue.is_some_and(|queue| queue.goes_on(wait))
    }

    /// Processes the timeouts and delayed wake-ups that are due by `now`. If there are very many,
    /// it processes only a batch, so as not to block lock releases, and
    /// [`next_deadline`](Self::next_deadline) stays in the past.
    pub fn tick(&mut self, now: Instant) -> Effects<T> {
        let mut effects = Effects::default();
        while effects.timed_out.len() < TIMED_OUT_AT_ONCE
            && let Some(entry) = self.timed.first_entry()
        {
            let (at, number) = *entry.key();
            if at > now {
                break;
            }
            match entry.remove() {
                Timed::Waiter(key, start_ts) => {
                    let place = (start_ts, number);

                    match self.postpone_timeout(now, &key, place) {
                        Some(until) => {
                            let timed = Timed::Waiter(key, start_ts);
                            self.timed.insert((until, number), timed);
                        }
                        None => self.time_out(&key, place, &mut effects),
                    }
                }
                Timed::Delayed(key) => self.wake_delayed(now, &key, &mut effects),
                Timed::Edges(key) => {
                    if let Some(queue) = self.keys.get_mut(&key) {
                        queue.report_edges(&mut effects.detect);
                    }
                }
            }
        }

        // A later timer may have ended a wait whose edge an earlier one has added. The owner
        // reports the ends first, so that edge would stay in the detector.
        effects.detect.retain(|wait| self.goes_on(wait));
        effects
    }

    /// Returns when [`tick`](Self::tick) next has work to do.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        self.timed.first_key_value().map(|((at, _), _)| *at)
    }

    /// Returns the current waits with their start times, oldest waiter of each key first, up to
    /// `max_bytes`.
    #[must_use]
    pub fn waits(&self, max_bytes: usize) -> Vec<(WaitFor, Instant)> {
        let mut keys: Vec<_> = self.keys.keys().collect();
        keys.sort_unstable();
        let mut remaining = max_bytes;
        let mut waits = Vec::new();
        for key in keys {
            for (wait, since) in self.keys[key].edges() {
                let bytes = size_of::<WaitFor>() + wait.key.len() + wait.tag.len();
                if bytes > remaining {
                    return waits;
                }
                remaining -= bytes;
                waits.push((wait, since));
            }
        }
        waits
    }

    /// Returns the new timeout of a waiter whose timeout is due, if it is to stay.
    fn postpone_timeout(&mut self, now: Instant, key: &Key, place: Place) -> Option<Instant> {
        let queue = self.keys.get_mut(key)?;

        queue.postpone_timeout(now, place, self.limits.wait_timeout)
    }

    fn time_out(&mut self, key: &Arc<Key>, place: Place, effects: &mut Effects<T>) {
        let Some(queue) = self.keys.get_mut(key) else {
            return;
        };
        let Some(wait) = queue.remove(place, &mut effects.forget) else {
            return;
        };
        let changed = queue.changed_since(wait.since);
        let info = queue.holder_info();
        let waiter = self.leave(key, place.1, wait);
        effects.timed_out.push((waiter, info, changed));
        self.drop_if_idle(key);
    }

    fn wake_delayed(&mut self, now: Instant, key: &Arc<Key>, effects: &mut Effects<T>) {
        let Some(queue) = self.keys.get_mut(key) else {
            return;
        };
        let next_at = now + self.limits.wake_up_delay;
        let Some(due) = queue.pop_delayed(next_at, &mut effects.forget) else {
            return;
        };
        if let Some(at) = due.again {
            self.timed.insert(at, Timed::Delayed(key.clone()));
        }
        for (number, wait) in due.popped {
            self.left(key, number, wait, &due.released, effects);
        }
        if due.missed {
            self.wake(now, key, &due.released, effects);
        }
        self.drop_if_idle(key);
    }

    /// Wakes the first waiter of a key, and those that can share the lock with it.
    fn wake(
        &mut self,
        now: Instant,
        key: &Arc<Key>,
        released: &ReleasedLock,
        effects: &mut Effects<T>,
    ) {
        let number = self.number();
        let Some(queue) = self.keys.get_mut(key) else {
            return;
        };

        // A free lock has no edges.
        if let Some(due) = queue.edges_due() {
            self.timed.remove(&due);
        }

        let popped = queue.pop_released(now, &mut effects.forget);
        let delay = queue.delay_from(&popped, now + self.limits.wake_up_delay, number, released);
        if let Some(before) = delay.replaced {
            self.timed.remove(&before);
        }
        if let Some(at) = delay.set {
            self.timed.insert(at, Timed::Delayed(key.clone()));
        }
        for (number, wait) in popped {
            self.left(key, number, wait, released, effects);
        }
    }

    /// Adds a woken waiter to the effects, according to its wake-up mode.
    fn left(
        &mut self,
        key: &Arc<Key>,
        number: u64,
        wait: Wait<T>,
        released: &ReleasedLock,
        effects: &mut Effects<T>,
    ) {
        let waiter = self.leave(key, number, wait);
        match waiter.wait.mode {
            WakeUpMode::Retry => effects.retry.push((waiter, released.clone())),
            WakeUpMode::Resume => effects.resume.push((waiter, released.clone())),
        }
    }

    fn leave(&mut self, key: &Arc<Key>, number: u64, wait: Wait<T>) -> Waiter<T> {
        self.timed.remove(&(wait.until, number));
        self.bytes -= waiter_bytes(&wait);
        self.len -= 1;
        Waiter {
            key: key.clone(),
            wait,
        }
    }

    fn drop_if_idle(&mut self, key: &Arc<Key>) {
        if self.keys.get(key).is_some_and(KeyQueue::is_idle)
            && let Some(queue) = self.keys.remove(key)
        {
            self.bytes -= queue_bytes(key);
            for timer in queue.timers() {
                self.timed.remove(&timer);
            }
        }
    }

    fn number(&mut self) -> u64 {
        self.next_number += 1;
        self.next_number
    }

    /// Panics if an invariant is violated. It is meant for tests, since it scans all queues.
    pub fn check_invariants(&self) {
        let mut waiters = 0;
        let mut timed = 0;
        let mut bytes = 0;
        for (key, queue) in &self.keys {
            assert!(!queue.is_idle(), "an idle queue of {key} was kept");
            bytes += queue_bytes(key);
            for ((start_ts, number), wait) in queue.iter() {
                assert_eq!(start_ts, wait.start_ts);
                assert!(self.timed.contains_key(&(wait.until, number)));
                waiters += 1;
                bytes += waiter_bytes(wait);
            }
            for at in queue.timers() {
                assert!(self.timed.contains_key(&at));
                timed += 1;
            }
        }
        assert_eq!(waiters, self.len);
        assert_eq!(bytes, self.bytes);
        assert_eq!(self.timed.len(), waiters + timed);
    }
}

fn waiter_bytes<T>(wait: &Wait<T>) -> usize {
    waiter_bytes_of::<T>() + wait.tag.len() + wait.payload_bytes
}

fn queue_bytes(key: &Key) -> usize {
    QUEUE_BYTES + 2 * key.len()
}
