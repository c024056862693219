//! Causal timestamps for raw writes: the versions of raw keys in API V2.
//!
//! A read returns the newest version of a key, so the later of two writes of a key must have the
//! larger timestamp, whichever stores made them and whatever happened in between. The argument:
//!
//! 1. Timestamps come from PD's TSO, which never repeats a timestamp or goes backwards, even across
//!    restarts and leader changes.
//! 2. They are fetched in batches, because a round trip for each write would cost more than the
//!    write. A batch is used in order, and its remainder is discarded once the next batch has
//!    arrived.
//! 3. A write gets its timestamp while it holds the latch of its key, and holds the latch until it
//!    is applied. So two writes of one key on this store have timestamps in the order in which they
//!    are applied.
//! 4. A restart discards the rest of the batch and fetches a new one.
//! 5. So does an ingest, whose versions have a timestamp that the client has got from PD.
//!
//! When leadership moves between stores, the new leader must [`flush`](CausalTs::flush) before its
//! `max_ts` counts as synced: the previous leader may have used timestamps above those of a batch
//! that was fetched earlier. Writes wait for that, and a write that got its timestamp in an earlier
//! term is rejected (`txn/max_ts_sync.rs`).
//!
//! A change feed must know the timestamps that may still be written: those of writes in flight, and
//! the rest of the batch. [`CausalTs::resolved`] stays below all of them.
//!
//! A write uses only a batch that was requested less than [`USABLE_MAX`] before the write began. So
//! any timestamp of PD lies below the writes that begin that much later. While in use, a batch is
//! replaced in the background when it is older than [`RENEW_AFTER`] or half used, so its size
//! follows the load. An idle store fetches nothing.
//!
//! Must never: return a timestamp that is not above every earlier one, or wait with a lock held.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::channel::oneshot;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use runtime::{Instant, Runtime};
use txn_types::TimeStamp;

use crate::{Error, Result};

/// Fetches the given number of contiguous timestamps and returns the highest, or the reason for the
/// failure.
pub type TsoSource =
    Arc<dyn Fn(u32) -> BoxFuture<'static, std::result::Result<TimeStamp, String>> + Send + Sync>;

/// Minimum and maximum batch size.
const BATCH_MIN: u32 = 128;
const BATCH_MAX: u32 = 8192;
const _: () = assert!(
    BATCH_MIN.is_power_of_two() && BATCH_MAX.is_power_of_two() && BATCH_MIN < BATCH_MAX,
    "batches grow and shrink by halves"
);

/// Age at which a batch in use is replaced.
const RENEW_AFTER: Duration = Duration::from_millis(10);

/// Age at which a batch is no longer used.
const USABLE_MAX: Duration = txn_types::RAW_TS_AGE_MAX;

/// How long writes wait for a batch before they fail.
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);

/// Allocates causal timestamps for API V2 raw writes from cached TSO batches. Clones share their
/// state.
#[derive(Clone)]
pub struct CausalTs {
    shared: Arc<Shared>,
}

struct Shared {
    source: TsoSource,
    runtime: Runtime,
    state: Mutex<State>,
}

struct State {
    /// The next timestamp and the last of the batch; none are left when `next` is above `last`.
    next: u64,
    last: u64,
    /// When the batch was requested; `None` if it must not be used.
    since: Option<Instant>,
    /// Size of the batch that was requested last.
    size: u32,
    /// Distinguishes batches requested before a flush from those requested after it.
    flushes: u64,
    refill: Refill,
    /// Callers that wait for the in-flight batch.
    waiting: Vec<oneshot::Sender<Result<()>>>,
    /// The timestamps of the writes that have not finished.
    pending: BTreeSet<TimeStamp>,
}

/// The timestamp of a write. It holds back [`CausalTs::resolved`] until it is dropped.
pub(crate) struct PendingTs {
    shared: Arc<Shared>,
    ts: TimeStamp,
}

impl PendingTs {
    pub(crate) fn get(&self) -> TimeStamp {
        self.ts
    }
}

impl Drop for PendingTs {
    fn drop(&mut self) {
        self.shared.state.lock().pending.remove(&self.ts);
    }
}

/// Whether a fetch is in flight, and whether the last one succeeded.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Refill {
    Idle,
    InFlight,
    /// The last one failed; the reason has been logged.
    Failed,
    /// A fetch is in flight after one that failed.
    Again,
}

impl Refill {
    fn is_in_flight(self) -> bool {
        matches!(self, Refill::InFlight | Refill::Again)
    }

    fn begun(self) -> Self {
        match self {
            Refill::Idle | Refill::InFlight => Refill::InFlight,
            Refill::Failed | Refill::Again => Refill::Again,
        }
    }
}

impl State {
    fn left(&self) -> u64 {
        (self.last + 1).saturating_sub(self.next)
    }

    fn age(&self, now: Instant) -> Option<Duration> {
        Some(now.saturating_duration_since(self.since?))
    }

    /// A timestamp of the batch, if a write that began at this time may use it.
    fn take(&mut self, began_at: Instant) -> Option<TimeStamp> {
        if self.age(began_at).is_none_or(|age| age >= USABLE_MAX) || self.left() == 0 {
            return None;
        }
        self.next += 1;
        Some(TimeStamp::from(self.next - 1))
    }

    /// Returns the size of the batch to fetch now; `None` while the current one suffices or a fetch
    /// is in flight.
    fn wants(&self, now: Instant) -> Option<u32> {
        if self.refill.is_in_flight() {
            return None;
        }
        let Some(age) = self.age(now) else {
            return Some(self.size);
        };
        let half_used = self.left() <= u64::from(self.size / 2);
        if half_used && age < RENEW_AFTER {
            // The batch is used up faster than it ages.
            Some((self.size * 2).min(BATCH_MAX))
        } else if age < RENEW_AFTER {
            None
        } else if self.left() > u64::from(self.size / 4 * 3) {
            Some((self.size / 2).max(BATCH_MIN))
        } else {
            Some(self.size)
        }
    }

    /// Replaces the batch, if the new one is above it.
    fn accept(&mut self, last: TimeStamp, size: u32, requested_at: Instant) -> Result<()> {
        let last = last.into_inner();
        let first = (last + 1).saturating_sub(u64::from(size));
        if first <= self.last || last == u64::MAX {
            let before = self.last;
            return Err(unavailable(format!(
                "the timestamps {first} to {last} are not above {before}"
            )));
        }
        self.next = first;
        self.last = last;
        self.since = Some(requested_at);
        Ok(())
    }
}

fn unavailable(reason: String) -> Error {
    Error::MaxTimestampNotSynced { reason }
}

impl CausalTs {
    /// Creates an allocator over `source`. Nothing is fetched until the first timestamp is needed.
    pub fn new(source: TsoSource, runtime: &Runtime) -> Self {
        let state = State {
            next: 1,
            last: 0,
            since: None,
            size: BATCH_MIN,
            flushes: 0,
            refill: Refill::Idle,
            waiting: Vec::new(),
            pending: BTreeSet::new(),
        };
        CausalTs {
            shared: Arc::new(Shared {
                source,
                runtime: runtime.clone(),
                state: Mutex::new(state),
            }),
        }
    }

    /// Returns a timestamp above every one returned before.
    ///
    /// # Errors
    ///
    /// `MaxTimestampNotSynced` if the source fails, times out or goes backwards, and `Closed` if
    /// the runtime shuts down.
    pub async fn next(&self) -> Result<TimeStamp> {
        Ok(self.next_pending().await?.get())
    }

    /// Like [`next`](Self::next), for a write that keeps the result until it has been applied.
    pub(crate) async fn next_pending(&self) -> Result<PendingTs> {
        let began_at = self.shared.runtime.clock.now();

        loop {
            match self.take(began_at) {
                Ok(ts) => {
                    let shared = self.shared.clone();
                    return Ok(PendingTs { shared, ts });
                }
                // The sender is dropped when the runtime shuts down.
                Err(refilled) => refilled.await.unwrap_or(Err(Error::Closed))?,
            }
        }
    }

    /// Discards the current batch and any in-flight one, so that the next timestamp is fetched
    /// after this call.
    pub fn flush(&self) {
        let mut state = self.shared.state.lock();
        state.since = None;
        state.flushes += 1;
    }

    /// Returns the highest timestamp up to `now` at or below which no raw write of this store can
    /// still be applied. PD must have allocated `now` before the call.
    #[must_use]
    pub fn resolved(&self, now: TimeStamp) -> TimeStamp {
        let mut state = self.shared.state.lock();

        // The rest of an idle batch would hold the result back until the next write.
        let age = state.age(self.shared.runtime.clock.now());
        if age.is_some_and(|age| age >= USABLE_MAX) && !state.refill.is_in_flight() {
            state.since = None;
        }

        // A batch that is not requested yet will be above `now`. One in flight may be below.
        let has_batch = state.since.is_some() || state.refill.is_in_flight();
        let unused = has_batch.then(|| TimeStamp::new(state.next));

        let oldest = state
            .pending
            .first()
            .copied()
            .into_iter()
            .chain(unused)
            .min();
        oldest.map_or(now, |oldest| oldest.prev().min(now))
    }

    /// Waits until the writes that have a timestamp are applied. Later ones get timestamps above
    /// all that PD had allocated before the call.
    pub async fn settle(&self) {
        self.flush();

        let newest = self.shared.state.lock().pending.last().copied();
        let is_pending = || {
            let oldest = self.shared.state.lock().pending.first().copied();
            oldest.is_some() && oldest <= newest
        };
        while is_pending() {
            self.shared.runtime.timer.sleep(RENEW_AFTER).await;
        }
    }

    /// Returns a timestamp, or a receiver to await before trying again.
    fn take(
        &self,
        began_at: Instant,
    ) -> std::result::Result<TimeStamp, oneshot::Receiver<Result<()>>> {
        let last_clock_jump = self.shared.runtime.clock.last_jump();
        let now = self.shared.runtime.clock.now();
        let mut state = self.shared.state.lock();

        // The machine may have been suspended, which makes the batch older than its age says.
        if last_clock_jump.is_some_and(|jump| state.since.is_some_and(|since| since < jump)) {
            state.since = None;
        }

        let taken = state.take(began_at);
        state.pending.extend(taken);
        let wants = state.wants(now);
        let result = taken.ok_or_else(|| {
            let (sender, refilled) = oneshot::channel();
            state.waiting.push(sender);
            refilled
        });
        if let Some(size) = wants {
            state.refill = state.refill.begun();
            let batch = Batch {
                shared: Some(self.shared.clone()),
                size,
                requested_at: now,
                flushes: state.flushes,
            };
            drop(state);
            drop(self.shared.runtime.spawner.spawn(batch.fetch()));
        }
        result
    }
}

/// An in-flight fetch. If it is dropped before it completes, its waiters are released.
struct Batch {
    /// Taken on completion.
    shared: Option<Arc<Shared>>,
    size: u32,
    requested_at: Instant,
    flushes: u64,
}

impl Batch {
    async fn fetch(mut self) {
        let Some(shared) = self.shared.clone() else {
            return;
        };
        let pending_batch = (shared.source)(self.size);
        let fetched = match shared
            .runtime
            .timer
            .timeout(FETCH_TIMEOUT, pending_batch)
            .await
        {
            Ok(fetched) => fetched,
            Err(_) => Err(format!("no response in {} s", FETCH_TIMEOUT.as_secs())),
        };
        self.end(fetched.map_err(unavailable));
    }

    fn end(&mut self, fetched: Result<TimeStamp>) {
        let Some(shared) = self.shared.take() else {
            return;
        };
        let mut state = shared.state.lock();
        let result = fetched.and_then(|last| {
            if state.flushes != self.flushes {
                // The batch predates a flush. The waiters fetch a new one.
                return Ok(());
            }
            state.size = self.size;
            state.accept(last, self.size, self.requested_at)
        });
        let failed_before = state.refill == Refill::Again;
        state.refill = match &result {
            Ok(()) => Refill::Idle,
            Err(_) => Refill::Failed,
        };
        let waiting = std::mem::take(&mut state.waiting);
        drop(state);
        if let Err(error) = &result
            && !failed_before
        {
            tracing::warn!(%error, "failed to fetch timestamps for raw writes");
        }
        for waiter in waiting {
            let outcome = match &result {
                Ok(()) => Ok(()),
                Err(error) => Err(unavailable(error.to_string())),
            };
            // A waiter that was dropped needs no timestamp.
            let _ = waiter.send(outcome);
        }
    }
}

impl Drop for Batch {
    fn drop(&mut self) {
        if let Some(shared) = self.shared.take() {
            let mut state = shared.state.lock();
            state.refill = Refill::Idle;
            let waiting = std::mem::take(&mut state.waiting);
            drop(state);
            drop(waiting);
        }
    }
}

#[cfg(test)]
mod tests;
