//! Runs jobs side by side, as far as their weights fit the machine.

use std::sync::mpsc;
use std::thread;

/// The weight of a job that keeps one core busy.
pub(super) const CORE: usize = 100;

/// Calls `run` for each job, and returns the results in the order of `jobs`.
///
/// The jobs start in their order, so light ones cannot starve a heavy one. A job that is heavier
/// than `capacity` runs alone.
pub(super) fn run_by_weight<J, R>(
    jobs: &[J],
    capacity: usize,
    weight_of: impl Fn(&J) -> usize,
    run: impl Fn(&J) -> R + Sync,
) -> Vec<R>
where
    J: Sync,
    R: Send,
{
    let (releases, released) = mpsc::channel();
    let run = &run;

    thread::scope(|scope| {
        let mut free = capacity;
        let mut threads = Vec::new();

        for job in jobs {
            let weight = weight_of(job).min(capacity);
            while free < weight {
                free += released.recv().expect("this thread has a sender");
            }
            free -= weight;

            let share = Share {
                weight,
                releases: releases.clone(),
            };
            threads.push(scope.spawn(move || {
                let _share = share;
                run(job)
            }));
        }

        let results = threads.into_iter().map(|thread| thread.join());
        results
            .map(|result| result.unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
            .collect()
    })
}

/// A job's part of the capacity, which it releases even if it panics.
struct Share {
    weight: usize,
    releases: mpsc::Sender<usize>,
}

impl Drop for Share {
    fn drop(&mut self) {
        // The receiver outlives all jobs.
        let _ = self.releases.send(self.weight);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[test]
    fn light_jobs_overlap_and_a_heavy_one_runs_alone() {
        const LIGHT: usize = 50;
        const HEAVY: usize = 500;

        let running = AtomicUsize::new(0);
        let pair = Barrier::new(2);
        let count_running = |weight: &usize| {
            let meet = || (*weight == LIGHT).then(|| pair.wait());

            running.fetch_add(1, Ordering::SeqCst);
            meet();
            let count = running.load(Ordering::SeqCst);
            meet();
            running.fetch_sub(1, Ordering::SeqCst);
            count
        };

        let jobs = [LIGHT, LIGHT, HEAVY, LIGHT, LIGHT, LIGHT, LIGHT];
        let counts = run_by_weight(&jobs, CORE, |weight| *weight, count_running);
        assert_eq!(counts, [2, 2, 1, 2, 2, 2, 2]);
    }
}
