//! The state of one call across its retries: the deadline, the backoff, and whether a write is in
//! doubt.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use runtime::{Backoff, Instant, Runtime};

use crate::{Error, ReadFrom, Result};

/// A failover takes about 500 ms, and a longer backoff would add to it.
pub(crate) const FOREGROUND_BACKOFF: Backoff = Backoff {
    min: Duration::from_millis(1),
    max: Duration::from_millis(128),
};

/// For work that no user waits for.
pub(crate) const BACKGROUND_BACKOFF: Backoff = Backoff {
    min: Duration::from_millis(100),
    max: Duration::from_secs(5),
};

/// Counts the requests that a store may have executed, or may yet execute, without the client
/// having seen the result.
#[derive(Debug, Default)]
pub(crate) struct InDoubt(AtomicUsize);

impl InDoubt {
    pub(crate) fn any(&self) -> bool {
        self.0.load(Ordering::Relaxed) > 0
    }
}

/// Whether a request may be sent again while an earlier attempt is in doubt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Resend {
    Always,
    /// A store cannot recognise the repeat of a raw write, and would apply it over later writes.
    UnlessInDoubt,
}

pub(crate) struct Attempts<'a> {
    runtime: &'a Runtime,
    timeout: Duration,
    backoff: Backoff,
    deadline: Instant,
    /// The failures since the last progress.
    failures: u32,
    /// The error of the last of them that was retried.
    retried_error: Option<Error>,
    in_doubt: Option<&'a InDoubt>,
    pub(crate) resend: Resend,
    /// Where the first attempt goes. Retries go to the leader.
    pub(crate) read_from: ReadFrom,
    /// The most keys or pairs in one request. It shrinks when a store finds a request too large.
    pub(crate) items_max: usize,
}

impl<'a> Attempts<'a> {
    pub(crate) fn new(runtime: &'a Runtime, timeout: Duration, backoff: Backoff) -> Attempts<'a> {
        Attempts {
            runtime,
            timeout,
            backoff,
            deadline: runtime.clock.now() + timeout,
            failures: 0,
            retried_error: None,
            in_doubt: None,
            resend: Resend::Always,
            read_from: ReadFrom::Leader,
            items_max: usize::MAX,
        }
    }

    /// Counts the attempts of this call in `in_doubt` until their result is known.
    pub(crate) fn counted_in(mut self, in_doubt: &'a InDoubt) -> Attempts<'a> {
        self.in_doubt = Some(in_doubt);
        self
    }

    pub(crate) fn reading_from(mut self, read_from: ReadFrom) -> Attempts<'a> {
        self.read_from = read_from;
        self
    }

    pub(crate) fn failures(&self) -> u32 {
        self.failures
    }

    pub(crate) fn time_left(&self) -> Duration {
        let now = self.runtime.clock.now();
        self.deadline.saturating_duration_since(now)
    }

    /// Records a request whose result is unknown. Each one is, from just before it is sent, so that
    /// it stays in doubt if its future is dropped.
    pub(crate) fn on_doubt(&self) {
        if let Some(in_doubt) = self.in_doubt {
            in_doubt.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Records that the result of the last request is known.
    pub(crate) fn on_known_result(&self) {
        if let Some(in_doubt) = self.in_doubt {
            in_doubt.0.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// Restarts the timeout and the backoff, because a part of the call is done.
    pub(crate) fn on_progress(&mut self) {
        self.deadline = self.runtime.clock.now() + self.timeout;
        self.failures = 0;
        self.retried_error = None;
    }

    /// Waits before the next attempt, or fails with `error` at the deadline. The first retry is
    /// immediate, since most failures are stale routes that the failure itself has corrected.
    pub(crate) async fn back_off(&mut self, error: Error) -> Result<()> {
        self.back_off_at_least(Duration::ZERO, error).await
    }

    /// Like [`back_off`](Self::back_off), for a store that has asked for a pause.
    pub(crate) async fn back_off_at_least(&mut self, least: Duration, error: Error) -> Result<()> {
        let backoff = self.backoff.pause_after(self.failures);
        self.failures = self.failures.saturating_add(1);

        // The jitter keeps transactions that have conflicted from meeting again.
        let half = backoff / 2;
        let jitter = Duration::from_micros(self.runtime.rng.below(half.as_micros() as u64 + 1));
        let pause = least.max(half + jitter);

        if pause >= self.time_left() {
            return Err(self.with_earlier_reason(error));
        }

        self.retried_error = Some(error);
        self.runtime.timer.sleep(pause).await;
        Ok(())
    }

    /// The deadline can cut the last attempt off, whose error then says nothing about the cause.
    fn with_earlier_reason(&self, error: Error) -> Error {
        match (error, &self.retried_error) {
            (Error::Unavailable(reason), Some(Error::Unavailable(earlier)))
                if self.time_left().is_zero() && reason != *earlier =>
            {
                Error::Unavailable(format!("{reason}; before that, {earlier}"))
            }
            (error, _) => error,
        }
    }
}

#[cfg(test)]
mod tests {
    use runtime::Stepper;

    use super::*;

    #[test]
    fn retries_slow_down_and_end_at_the_deadline_with_the_last_error() {
        let stepper = Stepper::new(1);
        let runtime = stepper.runtime();
        let start = runtime.clock.now();
        let timeout = Duration::from_secs(2);
        let Backoff { min, max } = FOREGROUND_BACKOFF;
        let mut attempts = Attempts::new(&runtime, timeout, FOREGROUND_BACKOFF);

        let mut pauses = Vec::new();
        let error = loop {
            let before = runtime.clock.now();
            match stepper.block_on(attempts.back_off(Error::LockLost)) {
                Ok(()) => pauses.push(runtime.clock.now().saturating_duration_since(before)),
                Err(error) => break error,
            }
        };

        assert_eq!(error, Error::LockLost);
        assert_eq!(pauses[0], Duration::ZERO);
        assert!(pauses[1] <= min);
        assert!((max / 2..=max).contains(pauses.last().unwrap()));

        let elapsed = runtime.clock.now().saturating_duration_since(start);
        assert!((timeout - max..timeout).contains(&elapsed));
    }

    #[test]
    fn attempt_that_the_deadline_cuts_off_does_not_hide_the_cause() {
        let stepper = Stepper::new(1);
        let runtime = stepper.runtime();
        let timeout = Duration::from_secs(2);
        let unavailable = |reason: &str| Error::Unavailable(reason.to_owned());

        let mut attempts = Attempts::new(&runtime, timeout, FOREGROUND_BACKOFF);
        let first = stepper.block_on(attempts.back_off(unavailable("disk full")));
        assert_eq!(first, Ok(()));

        stepper.block_on(runtime.timer.sleep(timeout));

        let last = stepper.block_on(attempts.back_off(unavailable("no response")));
        assert_eq!(
            last,
            Err(unavailable("no response; before that, disk full"))
        );
    }
}
