//! The pauses between the attempts of one call.

use std::time::Duration;

use runtime::{Instant, Runtime};

/// Most pauses wait for one sync of the WAL.
const PAUSE_MICROS_MIN: u64 = 500;
const PAUSE_MICROS_MAX: u64 = 64_000;

/// Exponential backoff with jitter, up to a timeout.
pub(crate) struct Backoff<'a> {
    runtime: &'a Runtime,
    started_at: Instant,
    timeout: Duration,
    pause_micros: u64,
}

impl<'a> Backoff<'a> {
    pub(crate) fn new(runtime: &'a Runtime, timeout: Duration) -> Backoff<'a> {
        Backoff {
            runtime,
            started_at: runtime.clock.now(),
            timeout,
            pause_micros: PAUSE_MICROS_MIN,
        }
    }

    /// Pauses after a failed attempt, or returns its error if the timeout has passed.
    pub(crate) async fn pause_after<E>(&mut self, error: E) -> Result<(), E> {
        let now = self.runtime.clock.now();
        if now.saturating_duration_since(self.started_at) >= self.timeout {
            return Err(error);
        }

        let jitter_micros = self.runtime.rng.below(self.pause_micros);
        let pause = Duration::from_micros(self.pause_micros + jitter_micros);
        self.runtime.timer.sleep(pause).await;

        self.pause_micros = PAUSE_MICROS_MAX.min(self.pause_micros * 2);
        Ok(())
    }
}
