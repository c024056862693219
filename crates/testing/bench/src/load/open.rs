//! The open loop over gRPC: requests are due at fixed times, regardless of earlier responses.
//!
//! Latency is measured from the time a request was due, so a server stall is charged to every
//! delayed request, not only to those in flight. This avoids coordinated omission. It adds the
//! dispatcher's own delay: at most one `NAP` while a core is available.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{anyhow, ensure};
use parking_lot::Mutex;

use crate::client::Connections;
use crate::random::Random;
use crate::sample::{Recorder, Sample};
use crate::window::Timing;

/// Beyond this many requests in flight, new ones count as failed without being sent. The server
/// could not serve them in time, and the load generator must not run out of memory.
const IN_FLIGHT_MAX: usize = 20_000;
/// The sleep of the dispatcher. Requests that became due meanwhile are sent together. At 10,000
/// requests per second, a wake-up costs more than the send, and takes CPU time from a server on the
/// same cores.
const NAP: Duration = Duration::from_millis(1);
/// How long the loop waits for the last responses.
const END_TIMEOUT: Duration = Duration::from_secs(11);

struct Shared {
    recorder: Mutex<Recorder>,
    in_flight: AtomicUsize,
}

/// Sends `op` `rate` times per second. `op` gets the number of the request. The sample has all
/// requests that were due in the window and got a response, however late, and no CPU times.
pub(crate) fn open_loop<Op, Fut>(
    connections: &Connections,
    rate: f64,
    timing: Timing,
    op: Op,
) -> anyhow::Result<Sample>
where
    Op: Fn(usize, &mut Random) -> Fut,
    Fut: Future<Output = anyhow::Result<u64>> + Send + 'static,
{
    ensure!(rate.is_finite() && rate > 0.0, "invalid rate {rate}");

    let shared = Arc::new(Shared {
        recorder: Mutex::new(Recorder::new()),
        in_flight: AtomicUsize::new(0),
    });
    let mut random = Random::fresh();
    let start = Instant::now();
    let opens = start + timing.warmup;
    let closes = opens + timing.window;

    for number in 0usize.. {
        let due = start + Duration::from_secs_f64(number as f64 / rate);
        if due >= closes {
            break;
        }
        while Instant::now() < due {
            std::thread::sleep(NAP);
        }

        let counts = due >= opens;
        if shared.in_flight.load(Ordering::Relaxed) >= IN_FLIGHT_MAX {
            if counts {
                let behind = anyhow!("{IN_FLIGHT_MAX} requests are in flight");
                shared.recorder.lock().failed(&behind);
            }
            continue;
        }

        shared.in_flight.fetch_add(1, Ordering::Relaxed);
        let response = op(number, &mut random);
        let shared = shared.clone();
        connections.spawn(number, async move {
            let outcome = response.await;
            if counts {
                shared.recorder.lock().count(due.elapsed(), outcome);
            }
            shared.in_flight.fetch_sub(1, Ordering::Relaxed);
        });
    }

    // Wait for the requests that were due in the window. Those that time out are lost.
    let given_up = Instant::now() + END_TIMEOUT;
    while shared.in_flight.load(Ordering::Acquire) > 0 && Instant::now() < given_up {
        // The window is closed, so the polling delay does not affect the measurement.
        std::thread::sleep(NAP);
    }

    let sample = Sample {
        seconds: timing.window.as_secs_f64(),
        ..Sample::default()
    };
    Ok(sample.with(shared.recorder.lock().clone()))
}
