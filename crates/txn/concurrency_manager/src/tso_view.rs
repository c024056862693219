//! What a store knows of PD's timestamp oracle (TSO), and the checks that rest on it.
//!
//! A commit above PD's latest timestamp is invisible to the reads that follow it. Only PD can tell
//! a timestamp that it has just allocated from one that a client has made up, and a read must not
//! wait for PD. So there are two checks:
//!
//! 1. Every timestamp of a request must be *plausible*: at most [`TOLERANCE`] above the last one
//!    from PD plus the time since. That needs no request, unless it fails.
//! 2. A commit waits until its timestamp is *confirmed*: PD has allocated the one before it, or a
//!    later one. Concurrent commits share a request.
//!
//! A read within the tolerance can still raise `max_ts` ahead of PD, and so delay the commits of
//! other clients. Once that has happened, they fall back to 2PC, which ignores `max_ts`.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use runtime::{Instant, Runtime};
use txn_types::TimeStamp;

use crate::limit::Oracle;

/// PD follows its clock in steps of 50 ms, and a step may be late.
const TOLERANCE: Duration = Duration::from_millis(100);

/// If PD is silent for this long, its clock has passed every timestamp that was plausible before.
const SILENCE_MAX: Duration = Duration::from_millis(250);
const _: () = assert!(SILENCE_MAX.as_millis() > 2 * TOLERANCE.as_millis());

/// The pause between two requests for a timestamp that PD has not reached.
const POLL_PAUSE: Duration = Duration::from_millis(10);

/// How long commits distrust `max_ts` after it was ahead of PD.
const DISTRUST_TIME: Duration = Duration::from_secs(10);

/// Returns the latest timestamp of a PD leader in this process, if there is one.
pub type LocalTso = Box<dyn Fn() -> Option<TimeStamp> + Send + Sync>;

/// Where a timestamp that needs a confirmation comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TsOrigin {
    /// The request that waits.
    Request,
    /// `max_ts`, which any client can raise.
    MaxTs,
}

/// A timestamp from PD.
#[derive(Clone, Copy)]
struct Sample {
    ts: TimeStamp,
    received_at: Instant,
}

/// A store's view of the TSO.
pub struct TsoView {
    runtime: Runtime,
    local: Option<LocalTso>,
    sample: Mutex<Sample>,
    /// PD has allocated this timestamp, or a later one.
    reached: AtomicU64,
    /// The highest limit so far. It spares most requests the lock and the clock.
    plausible: AtomicU64,
    /// A `max_ts` below this is trusted only if PD has reached it.
    distrusted_below: AtomicU64,
}

impl fmt::Debug for TsoView {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = formatter.debug_struct("TsoView");
        fields.field("reached", &self.reached);
        fields.finish_non_exhaustive()
    }
}

fn later(ts: TimeStamp, time: Duration) -> u64 {
    let millis = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    let one_millisecond = TimeStamp::compose(1, 0).into_inner();

    ts.into_inner()
        .saturating_add(millis.saturating_mul(one_millisecond))
}

impl TsoView {
    /// Starts from a timestamp that PD has allocated.
    #[must_use]
    pub fn new(allocated: TimeStamp, local: Option<LocalTso>, runtime: &Runtime) -> TsoView {
        let sample = Sample {
            ts: allocated,
            received_at: runtime.clock.now(),
        };

        TsoView {
            runtime: runtime.clone(),
            local,
            sample: Mutex::new(sample),
            reached: AtomicU64::new(allocated.into_inner()),
            plausible: AtomicU64::new(0),
            distrusted_below: AtomicU64::new(0),
        }
    }

    /// Records a timestamp that has just arrived from PD.
    pub fn observe(&self, ts: TimeStamp) {
        let received_at = self.runtime.clock.now();

        let mut sample = self.sample.lock();
        if ts > sample.ts {
            *sample = Sample { ts, received_at };
        }
        self.reached.fetch_max(ts.into_inner(), Ordering::SeqCst);
    }

    /// Returns the latest timestamp that PD is known to have allocated.
    #[must_use]
    pub fn latest(&self) -> TimeStamp {
        self.reached.load(Ordering::SeqCst).into()
    }

    /// Returns the highest plausible timestamp, if `ts` lies above it.
    pub(crate) fn limit_below(&self, ts: TimeStamp) -> Option<TimeStamp> {
        if ts.is_max() || ts.into_inner() <= self.plausible.load(Ordering::SeqCst) {
            return None;
        }

        let sample = *self.sample.lock();
        let now = self.runtime.clock.now();
        let age = now.saturating_duration_since(sample.received_at);

        let limit = later(sample.ts, age + TOLERANCE);
        self.plausible.fetch_max(limit, Ordering::SeqCst);
        (ts.into_inner() > limit).then(|| limit.into())
    }

    /// Returns whether PD is known to have allocated `ts` or a later timestamp.
    #[must_use]
    pub fn has_reached(&self, ts: TimeStamp) -> bool {
        if ts.into_inner() <= self.reached.load(Ordering::SeqCst) {
            return true;
        }

        let Some(latest) = self.local.as_ref().and_then(|local| local()) else {
            return false;
        };
        self.reached
            .fetch_max(latest.into_inner(), Ordering::SeqCst);
        ts <= latest
    }

    /// Returns whether the store may choose the timestamp after `ts` for a commit.
    #[must_use]
    pub fn allows_commit_after(&self, ts: TimeStamp, origin: TsOrigin) -> bool {
        let is_distrusted = origin == TsOrigin::MaxTs
            && ts.into_inner() < self.distrusted_below.load(Ordering::SeqCst);

        if is_distrusted || self.limit_below(ts).is_some() {
            return self.has_reached(ts);
        }
        true
    }

    /// Waits until PD has reached `ts`. The source of `oracle` must call [`Self::observe`].
    pub(crate) async fn confirm(&self, oracle: &Oracle, ts: TimeStamp, origin: TsOrigin) {
        // The configuration may let an implausible timestamp pass. PD might reach it in years.
        if ts.is_max() || self.limit_below(ts).is_some() {
            return;
        }

        let timer = &self.runtime.timer;
        while !self.has_reached(ts) {
            let deadline = self.runtime.clock.now() + SILENCE_MAX;
            let request = oracle.ask(|_| self.has_reached(ts));

            let has_responded = timer.timeout(SILENCE_MAX, request).await.unwrap_or(false);
            if self.has_reached(ts) {
                return;
            }
            if !has_responded {
                return timer.sleep_until(deadline).await;
            }

            if origin == TsOrigin::MaxTs {
                self.distrusted_below
                    .fetch_max(later(ts, DISTRUST_TIME), Ordering::SeqCst);
            }
            timer.sleep(POLL_PAUSE).await;
        }
    }
}

#[cfg(test)]
mod tests;
