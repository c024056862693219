//! Repeats the requests to an object store that fail for a transient reason.
//!
//! An outage is survived on two levels:
//!
//! 1. A store repeats a request for two minutes. It then gives up its thread, and returns
//!    [`Error::Unavailable`].
//! 2. BR and `tikv-ctl` recognize that error by its text, and send their request again.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{Either, select};
use runtime::{Backoff, Runtime, Shutdown};

use crate::{Error, Result};

/// How long a store repeats a request. It must return to its backup within the five minutes for
/// which its GC barrier holds.
const STORE_RETRY_TIME: Duration = Duration::from_secs(120);
/// A shorter outage is routine, and is not logged.
const LOGGED_AFTER: Duration = Duration::from_secs(5);
const BACKOFF: Backoff = Backoff {
    min: Duration::from_millis(100),
    max: Duration::from_secs(15),
};

/// Starts the message of a transient failure.
const UNAVAILABLE: &str = "the storage is unavailable";

/// Returns whether the error message in the response of a store reports a transient failure.
#[must_use]
pub fn is_unavailable(message: &str) -> bool {
    message.starts_with(UNAVAILABLE)
}

/// Returns the error for a transient failure that has lasted for `waited`.
pub(crate) fn unavailable(waited: Duration, cause: &str) -> Error {
    Error::Unavailable(outage_message(waited, cause))
}

fn outage_message(waited: Duration, cause: &str) -> String {
    let waited = humantime::format_duration(Duration::from_secs(waited.as_secs()));

    // BR repeats a request if the message contains "timeout after".
    format!("{UNAVAILABLE} (timeout after {waited}): {cause}")
}

/// The failure of one attempt.
pub(crate) enum Failure {
    /// A later attempt may succeed. Holds the cause.
    Transient(String),
    Permanent(Error),
}

type Report = dyn Fn(&str, Duration) + Send + Sync;

/// How long failed requests are repeated, and how that is reported and stopped.
#[derive(Clone)]
pub struct Retry {
    runtime: Runtime,
    time: Duration,
    stop: Option<Shutdown>,
    report: Arc<Report>,
}

impl Retry {
    /// Repeats a request until `time` has passed since its first failure, and logs the failures.
    #[must_use]
    pub fn new(runtime: &Runtime, time: Duration) -> Retry {
        let log = |cause: &str, waited: Duration| {
            if waited >= LOGGED_AFTER {
                tracing::warn!(cause, ?waited, "backup storage is unavailable, retrying");
            }
        };

        Retry {
            runtime: runtime.clone(),
            time,
            stop: None,
            report: Arc::new(log),
        }
    }

    /// Returns the retries of a store, whose clients repeat their own requests too.
    pub(crate) fn of_store(runtime: &Runtime) -> Retry {
        Retry::new(runtime, STORE_RETRY_TIME)
    }

    /// Ends all requests and pauses when `stop` is triggered.
    #[must_use]
    pub fn until(mut self, stop: Shutdown) -> Retry {
        self.stop = Some(stop);
        self
    }

    /// Calls `report` before each pause instead of logging, with the cause of the failure and the
    /// time since the first one.
    #[must_use]
    pub fn reporting(mut self, report: impl Fn(&str, Duration) + Send + Sync + 'static) -> Retry {
        self.report = Arc::new(report);
        self
    }

    /// Returns the same retries, for at most `time`.
    pub(crate) fn at_most(&self, time: Duration) -> Retry {
        Retry {
            time: self.time.min(time),
            ..self.clone()
        }
    }

    /// Runs `attempt` until it succeeds, fails permanently, runs out of time or is stopped.
    pub(crate) async fn run<T, F>(&self, attempt: impl Fn() -> F) -> Result<T>
    where
        F: Future<Output = std::result::Result<T, Failure>>,
    {
        let Some(stop) = &self.stop else {
            return self.repeat(attempt).await;
        };

        let began = self.runtime.clock.now();
        match select(pin!(stop.wait()), pin!(self.repeat(attempt))).await {
            Either::Left(_) => {
                let waited = self.runtime.clock.now() - began;
                Err(Error::Stopped(outage_message(
                    waited,
                    "the process is stopping",
                )))
            }
            Either::Right((result, _)) => result,
        }
    }

    async fn repeat<T, F>(&self, attempt: impl Fn() -> F) -> Result<T>
    where
        F: Future<Output = std::result::Result<T, Failure>>,
    {
        let mut first_failure_at = None;
        let mut failures = 0;

        loop {
            let cause = match attempt().await {
                Ok(value) => return Ok(value),
                Err(Failure::Permanent(error)) => return Err(error),
                Err(Failure::Transient(cause)) => cause,
            };

            let now = self.runtime.clock.now();
            let waited = now - *first_failure_at.get_or_insert(now);
            if waited >= self.time {
                return Err(unavailable(waited, &cause));
            }

            failures += 1;
            let pause = BACKOFF.pause_after(failures);

            // Throttled stores must not all return at the same moment.
            let jitter_ms = self.runtime.rng.below(pause.as_millis() as u64 / 2);
            let next_attempt_at = now + (pause - Duration::from_millis(jitter_ms));
            (self.report)(&cause, waited);
            self.runtime.timer.sleep_until(next_attempt_at).await;
        }
    }
}
