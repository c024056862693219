//! Request deadlines.
//!
//! Only the client knows how long it will wait. A request with `max_execution_duration_ms` 0 has no
//! deadline: the size limits bound its cost, and a server-side default would fail requests that a
//! client is still waiting for.
//! Must never: read a clock other than the injected one.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use futures::FutureExt as _;
use kvproto_core::kvrpcpb::Context;
use runtime::{Clock, Instant, Timer};

use crate::{Error, Result};

/// A request's deadline, if it has one.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Deadline {
    at: Option<Instant>,
}

impl Deadline {
    /// Returns the deadline `max_execution_duration_ms` from now. Zero means no deadline.
    pub(crate) fn of(ctx: &Context, clock: &Clock) -> Self {
        let millis = ctx.get_max_execution_duration_ms();
        // Treat more than a year as no deadline: a client may send any value.
        const YEAR_MS: u64 = 366 * 24 * 3600 * 1000;
        let at = (1..=YEAR_MS)
            .contains(&millis)
            .then(|| clock.now() + Duration::from_millis(millis));
        Self { at }
    }

    /// Returns the instant of the deadline, if any.
    pub(crate) fn at(&self) -> Option<Instant> {
        self.at
    }

    /// Returns whether the deadline will have passed after `wait`.
    pub(crate) fn passes_within(&self, wait: Duration, clock: &Clock) -> bool {
        self.at.is_some_and(|at| clock.now() + wait > at)
    }

    /// Awaits `work` until the deadline. No timer is created if `work` is ready immediately.
    pub(crate) async fn wait_for<F: Future>(
        &self,
        timer: &Timer,
        mut work: Pin<&mut F>,
    ) -> Result<F::Output> {
        let mut end = None;
        poll_fn(|cx| {
            if let Poll::Ready(done) = work.as_mut().poll(cx) {
                return Poll::Ready(Ok(done));
            }
            let Some(at) = self.at else {
                return Poll::Pending;
            };
            let end = end.get_or_insert_with(|| timer.sleep_until(at));
            end.poll_unpin(cx).map(|()| Err(Error::DeadlineExceeded))
        })
        .await
    }

    /// Fails with `DeadlineExceeded` if the deadline has passed.
    pub(crate) fn check(&self, clock: &Clock) -> Result<()> {
        match self.at {
            Some(at) if clock.now() >= at => Err(Error::DeadlineExceeded),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use runtime::VirtualClock;

    use super::*;

    fn of(millis: u64, clock: &Clock) -> Deadline {
        let mut ctx = Context::default();
        ctx.set_max_execution_duration_ms(millis);
        Deadline::of(&ctx, clock)
    }

    #[test]
    fn deadline_expires_at_its_instant() {
        let time = VirtualClock::new();
        let clock = time.clock();
        let deadline = of(10, &clock);
        time.advance(Duration::from_millis(9));
        deadline.check(&clock).unwrap();
        assert!(!deadline.passes_within(Duration::from_millis(1), &clock));
        assert!(deadline.passes_within(Duration::from_nanos(1_000_001), &clock));
        time.advance(Duration::from_millis(1));
        assert!(matches!(
            deadline.check(&clock),
            Err(Error::DeadlineExceeded)
        ));
    }

    #[test]
    fn zero_and_huge_durations_never_expire() {
        let time = VirtualClock::new();
        let clock = time.clock();
        for millis in [0, u64::MAX, 1 << 50] {
            let deadline = of(millis, &clock);
            time.advance(Duration::from_secs(1 << 30));
            deadline.check(&clock).unwrap();
            assert!(!deadline.passes_within(Duration::MAX, &clock));
        }
    }
}
