//! The wait queue of one key.
//! Must never: track timers; `WaitQueues` does that for all keys.

use std::sync::Arc;
use std::time::Duration;

use kvproto_core::kvrpcpb::LockInfo;
use runtime::Instant;
use txn_types::{Key, TimeStamp};

use super::waiters::{Place, Waiters};
use super::{Effects, Holder, Wait, WakeUpMode};
use crate::{ReleasedLock, SHARED_LOCK_HOLDERS_MAX, WaitFor, key_hash};

/// An instant, and a sequence number that makes it unique.
pub(super) type TimedKey = (Instant, u64);

/// Removed waiters, each with its sequence number.
pub(super) type Popped<T> = Vec<(u64, Wait<T>)>;

/// Maximum number of woken transactions to remember. Only those that never retry stay for long.
pub(super) const WOKEN_MAX: usize = 16;

/// The number of waiters that are woken to retry if the first has not taken the lock in time. One
/// of them will, and the rest keep waiting without a round trip. While none does, each further
/// batch is twice as large, up to [`WAKE_UP_BATCH_MAX`].
const WAKE_UP_BATCH_MIN: usize = 32;
const WAKE_UP_BATCH_MAX: usize = 1024;

/// Maximum number of edges that are reported as soon as the lock has changed hands.
const IMMEDIATE_EDGES_MAX: usize = 64;

/// More edges are reported once the holder has kept the lock for this long for each of them. Their
/// cost is then a small part of the time for which the lock was held.
const DELAY_PER_EDGE: Duration = Duration::from_micros(100);
const EDGES_DELAY_MAX: Duration = Duration::from_millis(250);

/// The waiters of a queue from which their timeouts are postponed while the lock changes hands. A
/// client notices the cancellation of its statement only between two requests, so the waiters of a
/// shorter queue, whose retries cost little, time out as they have asked.
const LONG_QUEUE_WAITERS: usize = 64;

/// A transaction whose request was woken to retry, and that has not retried yet.
#[derive(Clone, Copy, Debug)]
struct Woken {
    txn: TimeStamp,
    /// Whether another transaction held the lock at its previous retry.
    overtaken: bool,
}

/// The delayed wake-up after a release.
#[derive(Debug)]
struct Delayed {
    at: TimedKey,
    released: ReleasedLock,
    /// Whether to wake the waiters that were behind the first at the release. False if the lock was
    /// taken meanwhile, since another release will follow.
    wakes: bool,
    /// Whether a waiter must be resumed then, since the one that was woken first may never retry.
    resume_one: bool,
    /// Maximum number of waiters to wake then.
    batch_size: usize,
    /// At most [`WOKEN_MAX`], the earliest first.
    woken: Vec<Woken>,
}

#[derive(Debug)]
pub(super) struct KeyQueue<T> {
    key: Arc<Key>,
    waiters: Waiters<T>,
    /// How many of them are in [`WakeUpMode::Retry`].
    retrying: u32,
    /// How many of them have edges in the detector.
    with_edges: u32,
    /// The current or the last holder of the lock.
    holder: Holder,
    /// Whether the lock is known to be held.
    held: bool,
    /// When the lock changed hands or was released, if it did since the queue exists.
    changed: Option<Instant>,
    delayed: Option<Box<Delayed>>,
    /// When the edges to the holder are due, while they are deferred. The detector then has none.
    edges_due: Option<TimedKey>,
}

/// The change to the delayed wake-up timer of a key.
#[derive(Debug, Default)]
pub(super) struct DelayChange {
    pub(super) replaced: Option<TimedKey>,
    pub(super) set: Option<TimedKey>,
}

/// The result of a delayed wake-up.
pub(super) struct Due<T> {
    pub(super) released: ReleasedLock,
    pub(super) popped: Popped<T>,
    /// Whether the transactions whose turn it was did not retry, so that the turn passes on.
    pub(super) missed: bool,
    /// The time of the next delayed wake-up, if not all waiters were woken.
    pub(super) again: Option<TimedKey>,
}

impl<T> KeyQueue<T> {
    pub(super) fn new(key: Arc<Key>, holder: Holder, changed: Option<Instant>) -> Self {
        KeyQueue {
            key,
            waiters: Waiters::default(),
            retrying: 0,
            with_edges: 0,
            holder,
            held: true,
            changed,
            delayed: None,
            edges_due: None,
        }
    }

    /// Whether there is no waiter and no expected retry.
    pub(super) fn is_idle(&self) -> bool {
        let expected = self.delayed.as_ref().is_some_and(|d| !d.woken.is_empty());
        self.waiters.is_empty() && !expected
    }

    /// Whether the free lock is reserved for transactions other than `txn`, which were woken before
    /// and overtaken.
    pub(super) fn is_turn_of_others(&self, txn: TimeStamp) -> bool {
        let Some(delayed) = &self.delayed else {
            return false;
        };
        let mut entitled = delayed.woken.iter().filter(|woken| woken.overtaken);
        !self.held && entitled.clone().count() > 0 && entitled.all(|woken| woken.txn != txn)
    }

    /// Gives up the turn of `txn`, which was woken but will not take the lock. Returns the released
    /// lock if no other transaction has a turn or holds it.
    pub(super) fn give_up_turn(&mut self, txn: TimeStamp) -> Option<ReleasedLock> {
        let held = self.held;
        let delayed = self.delayed.as_mut()?;
        let before = delayed.woken.len();
        delayed
            .woken
            .retain(|woken| woken.txn != txn || !woken.overtaken);
        let gave_up = delayed.woken.len() < before;
        let others = delayed.woken.iter().any(|woken| woken.overtaken);
        (gave_up && !others && !held).then(|| delayed.released.clone())
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (Place, &Wait<T>)> + '_ {
        self.waiters.iter()
    }

    fn delayed_at(&self) -> Option<TimedKey> {
        self.delayed.as_ref().map(|delayed| delayed.at)
    }

    pub(super) fn edges_due(&self) -> Option<TimedKey> {
        self.edges_due
    }

    /// Returns the timers of the key itself, without those of its waiters.
    pub(super) fn timers(&self) -> impl Iterator<Item = TimedKey> + use<T> {
        self.delayed_at().into_iter().chain(self.edges_due)
    }

    pub(super) fn holder_info(&self) -> Box<LockInfo> {
        self.holder.lock_info(self.raw_key())
    }

    /// When the lock last changed, if that was after `since`.
    pub(super) fn changed_since(&self, since: Instant) -> Option<Instant> {
        self.changed.filter(|changed| *changed > since)
    }

    /// Lets a waiter of a long queue stay until the current holder has had the lock for `timeout`.
    /// Returns its new timeout, or `None` if that would not be after `now`.
    pub(super) fn postpone_timeout(
        &mut self,
        now: Instant,
        place: Place,
        timeout: Duration,
    ) -> Option<Instant> {
        if self.waiters.len() < LONG_QUEUE_WAITERS {
            return None;
        }

        let changed_at = self.changed?;
        let wait = self.waiters.get_mut(place)?;

        let until = wait.until_max.min(changed_at + timeout);
        if until <= now {
            return None;
        }

        wait.until = until;
        Some(until)
    }

    pub(super) fn push(&mut self, number: u64, mut wait: Wait<T>, effects: &mut Effects<T>) {
        if let Some(delayed) = &mut self.delayed {
            let before = delayed.woken.len();
            delayed.woken.retain(|woken| woken.txn != wait.start_ts);
            wait.overtaken |= delayed.woken.len() < before;
        }
        self.retrying += u32::from(wait.mode == WakeUpMode::Retry);
        if !wait.first_lock {
            self.with_edges += 1;
            self.edges_of([&wait], &mut effects.detect);
        }
        self.waiters.insert((wait.start_ts, number), wait);
    }

    /// Records that the lock was taken. Another release will follow, so the delayed wake-up is
    /// cancelled.
    pub(super) fn acquired(&mut self, holder: &Holder) {
        if let Some(delayed) = &mut self.delayed {
            delayed.wakes = false;
            delayed
                .woken
                .retain(|woken| !holder.owners().contains(&woken.txn));
        }
    }

    /// Sets the holder of the lock, and replaces the edges if it has changed. If there are many,
    /// the new ones are deferred, with `number` as the sequence number of their timer.
    pub(super) fn set_holder(
        &mut self,
        now: Instant,
        number: u64,
        holder: Holder,
        effects: &mut Effects<T>,
    ) {
        if self.held && holder.owners() == self.holder.owners() {
            // The holder may have changed the time to live or its statement; waiters need to know
            // that.
            self.holder = holder;
            return;
        }
        self.all_edges(&mut effects.forget);
        self.holder = holder;
        self.held = true;
        self.changed = Some(now);

        self.edges_due = self.edges_delay().map(|delay| (now + delay, number));
        self.all_edges(&mut effects.detect);
    }

    /// Returns for how long the edges to a new holder are deferred, if they are.
    fn edges_delay(&self) -> Option<Duration> {
        let edges = self.with_edges as usize * self.holder.owners().len();
        if edges <= IMMEDIATE_EDGES_MAX {
            return None;
        }

        let delay = DELAY_PER_EDGE.saturating_mul(u32::try_from(edges).unwrap_or(u32::MAX));
        Some(delay.min(EDGES_DELAY_MAX))
    }

    /// Appends the deferred edges, which are due.
    pub(super) fn report_edges(&mut self, detect: &mut Vec<WaitFor>) {
        self.edges_due = None;
        self.all_edges(detect);
    }

    /// Whether the detector is told of the edges: the lock is held, and they are not deferred.
    fn are_edges_reported(&self) -> bool {
        self.held && self.edges_due.is_none()
    }

    /// Removes the waiters to wake on a release: the first, and if it requests a shared lock, the
    /// following ones that do too, as many as can share it.
    pub(super) fn pop_released(&mut self, now: Instant, forget: &mut Vec<WaitFor>) -> Popped<T> {
        self.changed = Some(now);
        // The previous holder may now wait for other locks, so remove the edges to it.
        self.all_edges(forget);
        self.held = false;
        self.edges_due = None;

        let mut popped = Vec::new();
        while let Some((place, next)) = self.waiters.first() {
            let shared = next.shared;
            if !popped.is_empty() && !shared {
                break;
            }
            popped.extend(self.remove(place, forget).map(|wait| (place.1, wait)));
            if !shared || popped.len() == SHARED_LOCK_HOLDERS_MAX {
                break;
            }
        }
        popped
    }

    /// Starts or restarts the delay after the release that woke `popped`. `number` is above the
    /// sequence number of every current waiter, and below that of every later one.
    pub(super) fn delay_from(
        &mut self,
        popped: &[(u64, Wait<T>)],
        at: Instant,
        number: u64,
        released: &ReleasedLock,
    ) -> DelayChange {
        let mut change = DelayChange::default();
        let retry = popped
            .iter()
            .filter(|(_, wait)| wait.mode == WakeUpMode::Retry);
        let only_retry = retry.clone().count() == popped.len();
        let wakes = !self.waiters.is_empty() && (self.retrying > 0 || only_retry);
        if popped.is_empty() || (!wakes && retry.clone().next().is_none()) {
            // A resumed request takes the lock or passes it on, so no delayed wake-up is needed.
            return change;
        }
        let mut woken = match self.delayed.take() {
            Some(before) => {
                change.replaced = Some(before.at);
                before.woken
            }
            None => Vec::new(),
        };
        woken.extend(retry.map(|(_, wait)| Woken {
            txn: wait.start_ts,
            overtaken: wait.overtaken,
        }));
        let too_many = woken.len().saturating_sub(WOKEN_MAX);
        drop(woken.drain(..too_many));
        change.set = Some((at, number));
        self.delayed = Some(Box::new(Delayed {
            at: (at, number),
            released: released.clone(),
            wakes,
            resume_one: only_retry,
            batch_size: WAKE_UP_BATCH_MIN,
            woken,
        }));
        change
    }

    /// Removes the waiters to wake after the delay: those in retry mode that were queued at the
    /// release, up to the first resumable one if one must be resumed. If there are very many, only
    /// the oldest; the rest follow after another delay.
    pub(super) fn pop_delayed(
        &mut self,
        next_at: Instant,
        forget: &mut Vec<WaitFor>,
    ) -> Option<Due<T>> {
        let mut delayed = self.delayed.take()?;
        let mut places = Vec::new();
        for (place, wait) in self.waiters.iter() {
            if !delayed.wakes {
                break;
            }
            if place.1 > delayed.at.1 {
                continue;
            }
            match wait.mode {
                WakeUpMode::Retry => places.push(place),
                WakeUpMode::Resume if delayed.resume_one => {
                    places.push(place);
                    break;
                }
                WakeUpMode::Resume => {}
            }
            if places.len() > delayed.batch_size {
                break;
            }
        }
        let more = places.len() > delayed.batch_size;
        places.truncate(delayed.batch_size);
        let mut popped = Vec::with_capacity(places.len());
        for place in places {
            popped.extend(self.remove(place, forget).map(|wait| (place.1, wait)));
        }
        let expected = delayed.woken.iter().any(|woken| woken.overtaken);
        let due = Due {
            released: delayed.released.clone(),
            popped,
            missed: !more && expected && !self.held,
            again: more.then_some((next_at, delayed.at.1)),
        };
        if let Some(at) = due.again {
            delayed.at = at;
            delayed.batch_size = WAKE_UP_BATCH_MAX.min(2 * delayed.batch_size);
            delayed.woken.clear();
            self.delayed = Some(delayed);
        }
        Some(due)
    }

    pub(super) fn remove(&mut self, place: Place, forget: &mut Vec<WaitFor>) -> Option<Wait<T>> {
        let wait = self.waiters.remove(place)?;
        self.retrying -= u32::from(wait.mode == WakeUpMode::Retry);
        if !wait.first_lock {
            self.with_edges -= 1;
            // The edges of another request of the transaction are the same ones.
            if !self.has_edges(wait.start_ts) {
                self.edges_of([&wait], forget);
            }
        }
        Some(wait)
    }

    /// Removes all requests of one transaction.
    pub(super) fn remove_txn(
        &mut self,
        start_ts: TimeStamp,
        forget: &mut Vec<WaitFor>,
    ) -> Popped<T> {
        let places: Vec<_> = self.waiters.of_txn(start_ts).map(|(at, _)| at).collect();
        let mut removed = Vec::with_capacity(places.len());
        for place in places {
            removed.extend(self.remove(place, forget).map(|wait| (place.1, wait)));
        }
        removed
    }

    /// Removes all waiters.
    pub(super) fn remove_all(&mut self, forget: &mut Vec<WaitFor>) -> Popped<T> {
        let mut removed = Vec::new();
        while let Some((place, _)) = self.waiters.first() {
            removed.extend(self.remove(place, forget).map(|wait| (place.1, wait)));
        }
        removed
    }

    fn has_edges(&self, txn: TimeStamp) -> bool {
        self.waiters.of_txn(txn).any(|(_, wait)| !wait.first_lock)
    }

    /// Whether `holder` is known to hold the lock, alone or with others.
    pub(super) fn is_held_by(&self, holder: TimeStamp) -> bool {
        self.held && self.holder.owners().binary_search(&holder).is_ok()
    }

    /// Whether `wait` is still ongoing, and its end will be reported.
    pub(super) fn goes_on(&self, wait: &WaitFor) -> bool {
        self.are_edges_reported() && self.is_held_by(wait.holder) && self.has_edges(wait.txn)
    }

    /// Returns the edges of all waiters with their start times. Between a release and the next
    /// acquisition they point to the previous holder.
    pub(super) fn edges(&self) -> impl Iterator<Item = (WaitFor, Instant)> + '_ {
        let (raw, hash) = self.name();
        self.waiters.iter().flat_map(move |(_, wait)| {
            let edges = self.edges_named(wait, raw.clone(), hash);
            edges.map(|edge| (edge, wait.since))
        })
    }

    /// Appends the edges of all waiters that hold other locks.
    fn all_edges(&self, edges: &mut Vec<WaitFor>) {
        if self.with_edges > 0 {
            let waits = self.waiters.iter().map(|(_, wait)| wait);
            self.edges_of(waits.filter(|wait| !wait.first_lock), edges);
        }
    }

    /// Appends the edges of `waits`. There are none while the lock is free or they are deferred.
    fn edges_of<'a>(
        &'a self,
        waits: impl IntoIterator<Item = &'a Wait<T>>,
        edges: &mut Vec<WaitFor>,
    ) where
        T: 'a,
    {
        if self.are_edges_reported() {
            let (raw, hash) = self.name();
            for wait in waits {
                edges.extend(self.edges_named(wait, raw.clone(), hash));
            }
        }
    }

    fn edges_named(
        &self,
        wait: &Wait<T>,
        key: Arc<[u8]>,
        key_hash: u64,
    ) -> impl Iterator<Item = WaitFor> + use<'_, T> {
        let (txn, tag) = (wait.start_ts, wait.tag.clone());
        let owners = self.holder.owners().iter();
        let others = owners.filter(move |owner| **owner != txn);
        others.map(move |holder| WaitFor {
            txn,
            holder: *holder,
            key: key.clone(),
            key_hash,
            tag: tag.clone(),
        })
    }

    fn raw_key(&self) -> Vec<u8> {
        // A key that does not decode cannot have been locked, but its bytes still identify it.
        let key = &self.key;
        key.to_raw().unwrap_or_else(|_| key.as_encoded().to_vec())
    }

    /// Returns the raw key and its hash for edges. They are computed on demand: most waiters hold
    /// no other lock.
    fn name(&self) -> (Arc<[u8]>, u64) {
        let raw = self.raw_key();
        let hash = key_hash(&raw);
        (raw.into(), hash)
    }
}
