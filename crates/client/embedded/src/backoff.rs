//! The pauses between the attempts of one call.

use std::time::Duration;

use runtime::{Backoff, Instant, Runtime};

/// Most pauses wait for one sync of the WAL.
const BACKOFF: Backoff = Backoff {
    min: Duration::from_micros(500),
    max: Duration::from_millis(64),
};

/// Spaces the attempts of one call by a backoff with jitter, up to a timeout.
pub(crate) struct Attempts<'a> {
    runtime: &'a Runtime,
    started_at: Instant,
    timeout: Duration,
    failures: u32,
}

impl<'a> Attempts<'a> {
    pub(crate) fn new(runtime: &'a Runtime, timeout: Duration) -> Attempts<'a> {
        Attempts {
            runtime,
            started_at: runtime.clock.now(),
            timeout,
            failures: 0,
        }
    }

    /// Pauses after a failed attempt, or returns its error if the timeout has passed.
    pub(crate) async fn pause_after<E>(&mut self, error: E) -> Result<(), E> {
        let now = self.runtime.clock.now();
        if now.saturating_duration_since(self.started_at) >= self.timeout {
            return Err(error);
        }

        self.failures = self.failures.saturating_add(1);
        let pause = BACKOFF.pause_after(self.failures);
        let jitter = Duration::from_micros(self.runtime.rng.below(pause.as_micros() as u64));

        self.runtime.timer.sleep(pause + jitter).await;
        Ok(())
    }
}
