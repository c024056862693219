//! Runs the tasks of a bulk command on a few threads, and shows their progress.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use serde_json::json;

use super::session::Session;
use crate::placement::rounded;
use crate::progress::{time_left, time_left_words};

const WORKERS_MAX: usize = 16;
const REPORT_INTERVAL: Duration = Duration::from_millis(500);
/// The interval of [`Phase::renew`].
const RENEW_INTERVAL: Duration = Duration::from_secs(5);

/// One phase of a command.
pub(super) struct Phase<'a> {
    pub(super) name: &'a str,
    /// Renews the GC barrier, and saves what is needed to resume.
    pub(super) renew: &'a dyn Fn() -> anyhow::Result<()>,
}

impl Session {
    pub(super) fn worker_count(&self) -> usize {
        (2 * self.store_count).min(WORKERS_MAX)
    }

    /// Runs `work` for each task, and stops at the first error. `work` adds its bytes to a counter.
    pub(super) fn run_tasks<T: Sync>(
        &self,
        phase: &Phase<'_>,
        tasks: &[T],
        work: impl Fn(usize, &T, &AtomicU64) -> anyhow::Result<()> + Sync,
    ) -> anyhow::Result<()> {
        let (next, bytes, (sender, results)) =
            (AtomicUsize::new(0), AtomicU64::new(0), mpsc::channel());
        std::thread::scope(|scope| {
            for sender in vec![sender; self.worker_count()] {
                let (next, bytes, work) = (&next, &bytes, &work);
                scope.spawn(move || {
                    let numbers = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
                    for (number, task) in numbers.map_while(|it| Some((it, tasks.get(it)?))) {
                        let result = self.check_stop().and_then(|()| work(number, task, bytes));
                        if sender.send(result).is_err() {
                            return;
                        }
                    }
                });
            }
            let watched = self.watch(phase, (tasks.len() as u64, &bytes), results);
            self.stop.fetch_or(watched.is_err(), Ordering::Relaxed);
            self.progress.lock().clear();
            watched
        })
    }

    fn watch(
        &self,
        phase: &Phase<'_>,
        (total, bytes): (u64, &AtomicU64),
        results: mpsc::Receiver<anyhow::Result<()>>,
    ) -> anyhow::Result<()> {
        let began = self.runtime.clock.now();
        let (mut left, mut renew_at) = (total, began + RENEW_INTERVAL);
        loop {
            match results.recv_timeout(REPORT_INTERVAL) {
                Ok(result) => left -= result.map(|()| 1)?,
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return Ok(()),
            }
            let now = self.runtime.clock.now();
            if now >= renew_at {
                (phase.renew)()?;
                renew_at = self.runtime.clock.now() + RENEW_INTERVAL;
            }
            let (name, waited, bytes) = (phase.name, now - began, bytes.load(Ordering::Relaxed));
            if waited >= REPORT_INTERVAL {
                let (rate, time) = (
                    (bytes as f64 / waited.as_secs_f64()) as u64,
                    time_left(total, left, waited),
                );
                let line = format!(
                    "{name}: {} of {total} parts, {} at {}/s{}",
                    total - left,
                    rounded(bytes),
                    rounded(rate),
                    time_left_words(time)
                );
                let seconds = time.map(|it| it.as_secs());
                let document = json!({"phase": name, "parts": total, "parts-left": left, "bytes": bytes, "seconds-left": seconds});
                self.progress.lock().report(&line, &document);
            }
        }
    }
}
