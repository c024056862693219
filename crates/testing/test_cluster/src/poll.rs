//! Paces a loop that polls by running a program.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

/// The least time between two polls.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Pauses between polls for twice as long as the last one took.
///
/// On a busy machine a program takes longer than a fixed interval. Polls at that interval would
/// follow each other without a pause, and take the CPU from the servers that they wait for.
#[derive(Debug)]
pub struct PollPauses {
    poll_started_at: Instant,
}

impl PollPauses {
    /// Call it before the first poll.
    #[must_use]
    pub fn start() -> PollPauses {
        PollPauses {
            poll_started_at: Instant::now(),
        }
    }

    /// Waits until the next poll is due.
    pub async fn pause(&mut self) {
        let pause = (2 * self.poll_started_at.elapsed()).clamp(PAUSE_MIN, PAUSE_MAX);
        sleep_until(Instant::now() + pause).await;
        self.poll_started_at = Instant::now();
    }
}
