//! The closed loop without a server: a thread that calls a library.

use std::time::Instant;

use crate::random::Random;
use crate::sample::Sample;
use crate::window::{Timing, measure};

/// Calls `op` in a loop on one thread. It returns the number of items (rows, or 1).
pub(crate) fn on_thread<Op>(timing: Timing, op: Op) -> anyhow::Result<Sample>
where
    Op: Fn(&mut Random) -> anyhow::Result<u64> + Send + 'static,
{
    measure(timing, None, |workers| {
        let mut worker = workers.worker();
        let mut random = Random::new(1);

        std::thread::spawn(move || {
            while worker.goes_on() {
                let started = Instant::now();
                worker.done(started, op(&mut random));
            }
        });
        Ok(())
    })
}
