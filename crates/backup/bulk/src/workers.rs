//! Runs the tasks of one phase of a job on a few threads, and reports their progress.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use crate::session::Session;
use crate::{Event, Progress, Result};

const WORKERS_PER_STORE: usize = 2;
/// A load waits for the disk of a store much of its time.
const LOAD_WORKERS_PER_STORE: usize = 4;
const WORKERS_MAX: usize = 16;

const REPORT_INTERVAL: Duration = Duration::from_millis(500);

/// The interval of [`Phase::renew`].
const RENEW_INTERVAL: Duration = Duration::from_secs(5);

/// Renews the GC barrier of a job, and saves what is needed to resume it.
pub(crate) type Renew<'a> = dyn Fn() -> Result<()> + Sync + 'a;

/// One phase of a job.
#[derive(Clone, Copy)]
pub(crate) struct Phase<'a> {
    name: &'static str,
    renew: &'a Renew<'a>,
    workers_per_store: usize,
}

impl<'a> Phase<'a> {
    pub(crate) fn new(name: &'static str, renew: &'a Renew<'a>) -> Self {
        Phase {
            name,
            renew,
            workers_per_store: WORKERS_PER_STORE,
        }
    }

    /// Returns a phase whose tasks stage and ingest files.
    pub(crate) fn of_loads(name: &'static str, renew: &'a Renew<'a>) -> Self {
        Phase {
            workers_per_store: LOAD_WORKERS_PER_STORE,
            ..Phase::new(name, renew)
        }
    }
}

impl Phase<'static> {
    /// Returns a phase that has nothing to renew.
    pub(crate) fn plain(name: &'static str) -> Self {
        Phase::new(name, &|| Ok(()))
    }
}

impl Session<'_> {
    pub(crate) fn worker_count(&self) -> usize {
        self.workers_for_all_stores(WORKERS_PER_STORE)
    }

    fn workers_for_all_stores(&self, workers_per_store: usize) -> usize {
        (workers_per_store * self.cluster.store_count()).clamp(1, WORKERS_MAX)
    }

    /// Runs `work` for each task, starting them in order. `work` adds its bytes to a counter. The
    /// first error stops the whole job.
    pub(crate) fn run_tasks<T: Sync>(
        &self,
        phase: Phase<'_>,
        tasks: &[T],
        work: impl Fn(&T, &AtomicU64) -> Result<()> + Sync,
    ) -> Result<()> {
        let next_index = AtomicUsize::new(0);
        let bytes = AtomicU64::new(0);
        let (sender, results) = mpsc::channel();

        let run_worker = |results: mpsc::Sender<Result<()>>| {
            while let Some(task) = tasks.get(next_index.fetch_add(1, Ordering::Relaxed)) {
                let result = self.check_stop().and_then(|()| work(task, &bytes));
                if results.send(result).is_err() {
                    return;
                }
            }
        };

        // Not the threads of `runtime`: the tasks borrow, and block on the storage client.
        std::thread::scope(|scope| {
            for sender in vec![sender; self.workers_for_all_stores(phase.workers_per_store)] {
                scope.spawn(|| run_worker(sender));
            }

            let result = self.watch(phase, tasks.len() as u64, &bytes, results);
            if result.is_err() {
                self.stop.on_failure();
            }

            self.monitor().report(Event::PhaseEnded);
            result
        })
    }

    /// Returns when all workers have ended, or at the first error.
    fn watch(
        &self,
        phase: Phase<'_>,
        parts: u64,
        bytes: &AtomicU64,
        results: mpsc::Receiver<Result<()>>,
    ) -> Result<()> {
        let began = self.now();
        let mut parts_left = parts;
        let mut renew_at = began + RENEW_INTERVAL;

        loop {
            match results.recv_timeout(REPORT_INTERVAL) {
                Ok(Ok(())) => parts_left -= 1,
                Ok(Err(error)) => return Err(error),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return Ok(()),
            }

            if self.now() >= renew_at {
                (phase.renew)()?;
                renew_at = self.now() + RENEW_INTERVAL;
            }

            let elapsed = self.now() - began;
            if elapsed >= REPORT_INTERVAL {
                self.monitor().report(Event::Progress(Progress {
                    phase: phase.name,
                    parts,
                    parts_left,
                    bytes: bytes.load(Ordering::Relaxed),
                    elapsed,
                }));
            }
        }
    }
}
