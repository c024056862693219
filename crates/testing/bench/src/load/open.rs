//! The open loop over gRPC: requests are due at fixed times, regardless of earlier responses.
//!
//! Latency is measured from the time a request was due, so a server stall is charged to every
//! delayed request, not only to those in flight. This avoids coordinated omission. It adds the
//! dispatcher's own delay: at most the sleep granularity (about 60 µs) while a core is available,
//! or the granularity of the plan.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::bail;
use parking_lot::Mutex;

use crate::client::Connections;
use crate::random::Random;
use crate::sample::{Recorder, Sample};
use crate::window::{Meter, Timing};

/// Beyond this many requests in flight, new ones count as failed without being sent. The server
/// could not serve them in time, and the load generator must not run out of memory.
const IN_FLIGHT_MAX: usize = 20_000;
/// The longest that the dispatcher sleeps at a time.
const NAP_MAX: Duration = Duration::from_millis(1);
/// Counters are sharded by request number to reduce lock contention.
const SHARDS: usize = 8;

/// The parameters of an open loop.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OpenLoop {
    /// Requests per second.
    pub(crate) rate: f64,
    /// How long the loop waits for the last responses.
    pub(crate) timeout: Duration,
    /// The minimum sleep between requests. Requests that became due meanwhile are sent together. At
    /// 10,000 requests per second, a wake-up costs more than the send, and takes CPU time from a
    /// server on the same cores.
    pub(crate) granularity: Duration,
    pub(crate) timing: Timing,
    pub(crate) server: Option<u32>,
}

struct Shared {
    shards: [Mutex<Option<Recorder>>; SHARDS],
    in_flight: AtomicUsize,
}

impl Shared {
    fn count(&self, number: u64, latency: Duration, outcome: anyhow::Result<u64>) {
        let mut shard = self.shards[number as usize % SHARDS].lock();
        let recorder = shard.get_or_insert_with(Recorder::new);

        match outcome {
            Ok(items) => recorder.done(latency, items),
            Err(error) => recorder.failed(&error),
        }
    }
}

/// Sends `op` at the times of `plan`. `op` gets the number of the request. The sample has all
/// requests that were due in the window and got a response, however late.
pub(crate) fn open_loop<Op, Fut>(
    connections: &Connections,
    plan: OpenLoop,
    op: Op,
) -> anyhow::Result<Sample>
where
    Op: Fn(usize, &mut Random) -> Fut,
    Fut: Future<Output = anyhow::Result<u64>> + Send + 'static,
{
    if !(plan.rate.is_finite() && plan.rate > 0.0) {
        bail!("an open loop needs a rate, not {}", plan.rate);
    }
    let shared = Arc::new(Shared {
        shards: Default::default(),
        in_flight: AtomicUsize::new(0),
    });
    let mut random = Random::fresh();
    let start = Instant::now();
    let opens = start + plan.timing.warmup;
    let closes = opens + plan.timing.window;
    let mut meter = None;
    for number in 0u64.. {
        let due = start + Duration::from_secs_f64(number as f64 / plan.rate);
        if due >= closes {
            break;
        }
        wait_until(due, plan.granularity);
        let counts = due >= opens;
        if counts && meter.is_none() {
            meter = Some(Meter::start(plan.server)?);
        }
        if shared.in_flight.load(Ordering::Relaxed) >= IN_FLIGHT_MAX {
            if counts {
                let behind = anyhow::anyhow!("{IN_FLIGHT_MAX} requests are in flight");
                shared.count(number, Duration::ZERO, Err(behind));
            }
            continue;
        }
        shared.in_flight.fetch_add(1, Ordering::Relaxed);
        let response = op(number as usize, &mut random);
        let shared = shared.clone();
        connections.spawn(number as usize, async move {
            let outcome = response.await;
            if counts {
                shared.count(number, due.elapsed(), outcome);
            }
            shared.in_flight.fetch_sub(1, Ordering::Relaxed);
        });
    }
    let Some(meter) = meter else {
        bail!(
            "at {} requests per second, no request was due in the window",
            plan.rate
        )
    };
    let sample = meter.stop()?;
    // Wait for the requests that were due in the window. Those that time out are lost.
    let given_up = Instant::now() + plan.timeout + Duration::from_secs(1);
    while shared.in_flight.load(Ordering::Acquire) > 0 && Instant::now() < given_up {
        // The window is closed, so the polling delay does not affect the measurement.
        std::thread::sleep(NAP_MAX);
    }

    let mut all = Recorder::new();
    for shard in &shared.shards {
        if let Some(recorder) = &*shard.lock() {
            all.merge(recorder);
        }
    }
    Ok(sample.with(all))
}

/// Paces the loop with short sleeps, because the kernel may wake up later from longer ones.
fn wait_until(due: Instant, granularity: Duration) {
    loop {
        let left = due.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return;
        }
        std::thread::sleep(left.min(NAP_MAX).max(granularity));
    }
}
