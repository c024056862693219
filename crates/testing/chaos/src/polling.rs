//! Pauses, and waits that fail a campaign with an error, so that it keeps the servers' data.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

pub(crate) async fn pause(duration: Duration) {
    sleep_until(Instant::now() + duration).await;
}

/// Repeats `attempt` until it succeeds. Returns its last error once `limit` has passed.
pub(crate) async fn retry<T>(
    limit: Duration,
    interval: Duration,
    mut attempt: impl AsyncFnMut() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let deadline = Instant::now() + limit;

    loop {
        match attempt().await {
            Err(_) if Instant::now() < deadline => pause(interval).await,
            result => return result,
        }
    }
}
