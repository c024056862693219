//! Paces a loop that polls for an event, and fails the test if the event does not come.

use std::fmt::{Debug, Display};
use std::time::Duration;

use test_tools::tier::time_limit;
use tokio::time::{Instant, sleep_until};

/// The least time between two polls.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The wait for one event. It pauses between polls for twice as long as the last one took.
///
/// On a busy machine a poll takes longer than a fixed interval. Polls at that interval would follow
/// each other without a pause, and take the CPU from the servers that they wait for.
#[derive(Debug)]
pub struct Wait {
    deadline: Instant,
    poll_started_at: Instant,
}

impl Wait {
    /// Begins to wait for an event that an otherwise idle machine reaches within `expected`. Call
    /// it before the first poll.
    #[must_use]
    pub fn up_to(expected: Duration) -> Wait {
        let now = Instant::now();

        Wait {
            deadline: now + time_limit(expected),
            poll_started_at: now,
        }
    }

    /// Pauses until the next poll is due.
    ///
    /// # Panics
    ///
    /// Panics with `last_seen`, the result of the last poll, if the time is up.
    #[track_caller]
    pub fn pause(&mut self, last_seen: impl Display) -> impl Future<Output = ()> {
        assert!(!self.is_over(), "timed out: {last_seen}");

        self.until_next_poll()
    }

    /// Returns whether the time is up.
    #[must_use]
    pub fn is_over(&self) -> bool {
        Instant::now() >= self.deadline
    }

    /// Pauses until the next poll is due, also if the time is up.
    pub async fn until_next_poll(&mut self) {
        let pause = (2 * self.poll_started_at.elapsed()).clamp(PAUSE_MIN, PAUSE_MAX);

        sleep_until(Instant::now() + pause).await;
        self.poll_started_at = Instant::now();
    }
}

/// Polls until `is_reached` holds. Panics with `goal` if it does not within two minutes, or the
/// longer time of the gate.
pub async fn until(goal: &str, mut is_reached: impl AsyncFnMut() -> bool) {
    let mut wait = Wait::up_to(Duration::from_mins(2));

    while !is_reached().await {
        wait.pause(goal).await;
    }
}

/// Calls `attempt` until it succeeds, and returns its value. Panics with the last error if that
/// takes longer than [`Wait::up_to`] allows.
pub async fn retry<T, E: Debug>(
    expected: Duration,
    mut attempt: impl AsyncFnMut() -> Result<T, E>,
) -> T {
    let mut wait = Wait::up_to(expected);

    loop {
        match attempt().await {
            Ok(value) => return value,
            Err(error) => wait.pause(format!("{error:?}")).await,
        }
    }
}

/// Calls `read` until its value is the wanted one, and returns it. Panics like [`retry`].
pub async fn poll_until<T: Debug>(
    expected: Duration,
    mut read: impl AsyncFnMut() -> T,
    is_wanted: impl Fn(&T) -> bool,
) -> T {
    let attempt = async || {
        let value = read().await;
        if is_wanted(&value) {
            Ok(value)
        } else {
            Err(value)
        }
    };
    retry(expected, attempt).await
}

#[cfg(test)]
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind};

    use super::*;

    #[tokio::test]
    async fn wait_fails_with_the_last_result_once_the_time_is_up() {
        let mut wait = Wait::up_to(Duration::from_secs(60));
        wait.pause("no leader").await;

        wait.deadline = Instant::now();
        let panic = catch_unwind(AssertUnwindSafe(|| drop(wait.pause("no leader")))).unwrap_err();

        let message = panic.downcast_ref::<String>().unwrap();
        assert_eq!(message, "timed out: no leader");
    }
}
