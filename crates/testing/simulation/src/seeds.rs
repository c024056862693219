//! Runs seeds in parallel: one single-threaded run per core.

use std::ops::RangeInclusive;
use std::panic::catch_unwind;
use std::thread;

use parking_lot::Mutex;

use crate::play::{Report, Scenario, play};

/// Runs seeds until one fails, and returns that seed. Calls `on_success` for each seed that passes.
pub fn first_failure(
    scenario: Scenario,
    seeds: RangeInclusive<u64>,
    on_success: impl Fn(u64, Report) + Sync,
) -> Option<u64> {
    let (next, failed) = (Mutex::new(seeds), Mutex::new(None));
    let work = || {
        while failed.lock().is_none() {
            let Some(seed) = next.lock().next() else {
                return;
            };
            match catch_unwind(|| play(scenario, seed)) {
                Ok(report) => on_success(seed, report),
                Err(_) => {
                    failed.lock().get_or_insert(seed);
                }
            }
        }
    };
    let threads = thread::available_parallelism().map_or(1, usize::from);
    thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(work);
        }
    });
    failed.into_inner()
}
