//! The task that sends liveness heartbeats and expires the support for silent stores.
//!
//! It needs a dedicated thread: if a heartbeat queues behind other work, the store loses its
//! leaders.

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;

use fail::fail_point;
use futures::future::{BoxFuture, select};
use futures::stream::{FuturesUnordered, StreamExt as _};
use runtime::{Instant, Runtime, Shutdown};

use crate::messages::{Heartbeat, HeartbeatResponse};
use crate::store::Liveness;

/// Carries liveness heartbeats to other stores.
pub trait Transport: Send + Sync + 'static {
    /// Sends a heartbeat and waits for the response, at most for
    /// [`SUPPORT_DURATION_MAX`](crate::SUPPORT_DURATION_MAX).
    fn ask(
        &self,
        store_id: u64,
        heartbeat: Heartbeat,
    ) -> BoxFuture<'static, Result<HeartbeatResponse, HeartbeatError>>;
}

/// Why a heartbeat got no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HeartbeatError {
    /// The other store does not implement store liveness.
    Foreign,
    /// The connection was refused or closed. A store that is only slow accepts connections.
    Refused,
    /// The other store was unreachable or responded too late.
    Lost,
}

/// Sends liveness heartbeats until `shutdown` is triggered.
pub async fn run(
    liveness: Arc<Liveness>,
    transport: Arc<dyn Transport>,
    runtime: Runtime,
    shutdown: Shutdown,
) {
    let (clock, timer) = (&runtime.clock, &runtime.timer);
    let mut next = clock.now();
    let mut in_flight = FuturesUnordered::new();
    while !shutdown.is_triggered() {
        let now = clock.now();
        liveness.record_wake(now);

        // Pending elections on other stores wait for a withdrawal, so it is sent at once.
        liveness.expire(now);
        let is_urgent = liveness.take_urgent();
        if is_urgent || now >= next {
            next = now + liveness.choose_interval(now);
            if !liveness.is_stuck(now) {
                let targets = match is_urgent {
                    true => liveness.targets(),
                    false => liveness.due_targets(),
                };
                for store_id in targets {
                    in_flight.push(ask(&liveness, &*transport, &runtime, store_id));
                }
            }
        }
        let wake = liveness.next_end().map_or(next, |end| end.min(next));
        liveness.record_sleep(wake);

        let responses = pin!(async {
            while in_flight.next().await.is_some() {}
            pending::<()>().await;
        });
        select(responses, select(shutdown.wait(), timer.sleep_until(wake))).await;
    }
}

async fn ask(liveness: &Liveness, transport: &dyn Transport, runtime: &Runtime, store_id: u64) {
    // Read the clock before building the heartbeat: support is counted from this instant.
    let sent_at = runtime.clock.now();
    let heartbeat = liveness.next_heartbeat(store_id);
    let number = heartbeat.number;
    match transport.ask(store_id, heartbeat).await {
        Ok(response) => {
            let now = runtime.clock.now();
            liveness.record_response(store_id);
            liveness.record_round_trip(store_id, number, (sent_at, now), response);
            let since = counted_since(sent_at, now);
            liveness.handle_response(store_id, number, since, now, response);
        }
        Err(HeartbeatError::Foreign) => liveness.mark_lacks_liveness(store_id),
        Err(HeartbeatError::Refused) => liveness.record_refusal(store_id, runtime.clock.now()),
        Err(HeartbeatError::Lost) => liveness.record_loss(store_id, runtime.clock.now()),
    }
}

/// Returns the instant from which support is counted.
fn counted_since(sent_at: Instant, _received_at: Instant) -> Instant {
    fail_point!("liveness_support_counted_from_response", |_| _received_at);
    sent_at
}
