//! The task that asks for support and notices who has become silent.
//!
//! It needs a thread of its own: a beat that waits behind other work costs the store its leaderships.

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;

use fail::fail_point;
use futures::future::{BoxFuture, select};
use futures::stream::{FuturesUnordered, StreamExt as _};
use runtime::{Instant, Runtime, Shutdown};

use crate::messages::{Answer, Beat};
use crate::store::Liveness;

/// How beats reach other stores.
pub trait Ways: Send + Sync + 'static {
    /// Sends a beat and waits for its answer, for at most as long as the beat asks to be supported.
    fn ask(&self, store_id: u64, beat: Beat) -> BoxFuture<'static, Result<Answer, NoAnswer>>;
}

/// Why there is none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoAnswer {
    /// The other store does not know what a beat is.
    Foreign,
    /// It was not reached, or too late.
    Lost,
}

/// Beats until `shutdown`.
pub async fn run(
    liveness: Arc<Liveness>,
    ways: Arc<dyn Ways>,
    runtime: Runtime,
    shutdown: Shutdown,
) {
    let (clock, timer) = (&runtime.clock, &runtime.timer);
    let interval = liveness.settings().beat_interval;
    let mut next = clock.now();
    let mut unanswered = FuturesUnordered::new();
    while !shutdown.is_triggered() {
        let now = clock.now();
        // Whoever waits until others have given a store up should hear of it at once.
        liveness.expire(now);
        if liveness.take_urgent() || now >= next {
            next = now + interval;
            if !liveness.is_stuck(now) {
                for store_id in liveness.asked() {
                    unanswered.push(ask(&liveness, &*ways, &runtime, store_id));
                }
            }
        }
        let wake = liveness.next_end().map_or(next, |end| end.min(next));
        let listening = pin!(async {
            while unanswered.next().await.is_some() {}
            pending::<()>().await;
        });
        select(listening, select(shutdown.wait(), timer.sleep_until(wake))).await;
    }
}

async fn ask(liveness: &Liveness, ways: &dyn Ways, runtime: &Runtime, store_id: u64) {
    // In this order: support counts from here on.
    let asked = runtime.clock.now();
    let beat = liveness.beat(store_id);
    let number = beat.number;
    match ways.ask(store_id, beat).await {
        Ok(answer) => {
            let since = counted_since(asked, runtime.clock.now());
            liveness.answered(store_id, number, since, answer);
        }
        Err(NoAnswer::Foreign) => liveness.is_foreign_to(store_id),
        Err(NoAnswer::Lost) => {}
    }
}

/// From when on support counts.
fn counted_since(asked: Instant, _answered: Instant) -> Instant {
    fail_point!("liveness_counted_from_answer", |_| _answered);
    asked
}
