//! The closed loop over gRPC: a fixed number of requests in flight, each followed by the next.

use std::sync::Arc;
use std::time::Instant;

use tokio::task::yield_now;

use crate::client::Connections;
use crate::random::Random;
use crate::sample::Sample;
use crate::window::{Timing, measure};

/// Keeps `in_flight` operations running. `op` receives the worker number and its random number
/// generator. It returns the number of items (rows, or 1) and an untimed cleanup, such as a
/// rollback.
pub(crate) fn closed_loop<Op, Fut, Rest>(
    connections: &Connections,
    in_flight: usize,
    timing: Timing,
    server: Option<u32>,
    op: Op,
) -> anyhow::Result<Sample>
where
    Op: Fn(usize, &mut Random) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = anyhow::Result<(u64, Rest)>> + Send,
    Rest: Future<Output = ()> + Send,
{
    let op = Arc::new(op);
    measure(timing, server, |workers| {
        for number in 0..in_flight {
            let mut worker = workers.worker();
            let op = op.clone();
            let mut random = Random::fresh();
            connections.spawn(number, async move {
                while worker.goes_on() {
                    let started = Instant::now();
                    match op(number, &mut random).await {
                        Ok((items, rest)) => {
                            worker.done(started, Ok(items));
                            rest.await;
                        }
                        Err(error) => {
                            worker.done(started, Err(error));
                            // A request that cannot be sent fails without blocking.
                            yield_now().await;
                        }
                    }
                }
            });
        }
        Ok(())
    })
}
