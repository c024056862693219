//! A run in three phases: warm-up, measurement window, end.
//!
//! Workers run through all phases without a pause. Only operations that complete while the window
//! is open count. The CPU time of the server and the client is sampled at both edges of the window.
//!
//! A window stays open beyond its duration until it has something to report: one operation has
//! ended, and the server's CPU time has advanced. So a short window works on a slow machine too.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant};

use anyhow::bail;

use crate::procfs;
use crate::sample::{Percentiles, Recorder, Sample};

/// How long workers may take to end after the window has closed.
const END_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a window may stay open beyond its duration.
const EXTENSION_MAX: Duration = Duration::from_secs(60);
/// How often an extended window is checked.
const EXTENSION_POLL: Duration = Duration::from_millis(5);

/// The duration of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// The time before measuring starts, in which caches fill and connections open.
    pub warmup: Duration,
    /// The minimum time during which operations are counted.
    pub window: Duration,
}

// Zero is the warm-up.
const OPEN: u8 = 1;
const OVER: u8 = 2;

/// The state that the workers of a run share.
#[derive(Debug, Default)]
pub(crate) struct Window {
    phase: AtomicU8,
    /// Whether an operation has succeeded or failed while the window was open.
    has_outcome: AtomicBool,
}

impl Window {
    fn is_open(&self) -> bool {
        self.phase.load(Ordering::Relaxed) == OPEN
    }

    fn is_over(&self) -> bool {
        self.phase.load(Ordering::Relaxed) == OVER
    }
}

/// A worker's handle. Dropping it submits the worker's counts.
pub(crate) struct Worker {
    window: Arc<Window>,
    recorder: Recorder,
    hand_in: Sender<Recorder>,
}

impl Worker {
    /// Whether to begin another operation.
    pub(crate) fn goes_on(&self) -> bool {
        !self.window.is_over()
    }

    /// Records the completion of an operation that began at `started`.
    pub(crate) fn done(&mut self, started: Instant, outcome: anyhow::Result<u64>) {
        if !self.window.is_open() {
            // Keep the first error even during warm-up, to explain a load that cannot work at all.
            if let Err(error) = outcome {
                self.recorder
                    .first_error
                    .get_or_insert_with(|| format!("{error:#}"));
            }
            return;
        }

        // The load spares the workers a write to a shared cache line for each operation.
        if !self.window.has_outcome.load(Ordering::Relaxed) {
            self.window.has_outcome.store(true, Ordering::Relaxed);
        }

        self.recorder.count(started.elapsed(), outcome);
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        // The collector may have timed out.
        let _ = self.hand_in.send(self.recorder.clone());
    }
}

/// Makes the workers of one run.
pub(crate) struct Workers {
    window: Arc<Window>,
    hand_in: Sender<Recorder>,
}

impl Workers {
    pub(crate) fn worker(&self) -> Worker {
        Worker {
            window: self.window.clone(),
            recorder: Recorder::new(),
            hand_in: self.hand_in.clone(),
        }
    }
}

/// The CPU time of the server and the client at one moment.
struct Meter {
    server: Option<u32>,
    at: Instant,
    server_cpu: Duration,
    client_cpu: Duration,
}

impl Meter {
    fn start(server: Option<u32>) -> anyhow::Result<Meter> {
        let server_cpu = server.map_or(Ok(Duration::ZERO), procfs::cpu_time)?;
        Ok(Meter {
            server,
            at: Instant::now(),
            server_cpu,
            client_cpu: procfs::cpu_time(std::process::id())?,
        })
    }

    /// Returns whether the CPU time of the server has advanced, or there is no server. The kernel
    /// reports it in ticks of 10 ms.
    fn has_server_cpu(&self) -> anyhow::Result<bool> {
        match self.server {
            Some(pid) => Ok(procfs::cpu_time(pid)? > self.server_cpu),
            None => Ok(true),
        }
    }

    /// A sample that has everything but the counts.
    fn stop(self) -> anyhow::Result<Sample> {
        let micros = |spent: Duration| spent.as_secs_f64() * 1e6;
        let seconds = self.at.elapsed().as_secs_f64();
        let server_cpu_us = match self.server {
            Some(pid) => Some(micros(
                procfs::cpu_time(pid)?.saturating_sub(self.server_cpu),
            )),
            None => None,
        };
        let client = procfs::cpu_time(std::process::id())?;
        Ok(Sample {
            seconds,
            server_cpu_us,
            client_cpu_us: micros(client.saturating_sub(self.client_cpu)),
            ..Sample::default()
        })
    }
}

impl Sample {
    pub(crate) fn with(self, recorder: Recorder) -> Sample {
        Sample {
            ops: recorder.ops,
            items: recorder.items,
            errors: recorder.errors,
            latency_us: Percentiles::of(&recorder.latencies),
            first_error: recorder.first_error,
            ..self
        }
    }
}

/// Measures the workers that `start` spawns. Each worker runs while [`Worker::goes_on`] is true and
/// then drops its handle.
pub(crate) fn measure(
    timing: Timing,
    server: Option<u32>,
    start: impl FnOnce(Workers) -> anyhow::Result<()>,
) -> anyhow::Result<Sample> {
    let window = Arc::new(Window::default());
    let (hand_in, handed_in) = channel();
    let started = start(Workers {
        window: window.clone(),
        hand_in,
    });
    if let Err(error) = started {
        window.phase.store(OVER, Ordering::Relaxed);
        return Err(error);
    }
    // This thread only opens and closes the window.
    std::thread::sleep(timing.warmup);
    let meter = Meter::start(server)?;
    window.phase.store(OPEN, Ordering::Relaxed);
    std::thread::sleep(timing.window);
    let extended = extend_while_empty(&window, &meter);
    window.phase.store(OVER, Ordering::Relaxed);
    extended?;

    let sample = meter.stop()?;
    Ok(sample.with(collect(&handed_in)?))
}

/// Waits until the open window has something to report, or can get nothing more.
fn extend_while_empty(window: &Arc<Window>, meter: &Meter) -> anyhow::Result<()> {
    let deadline = Instant::now() + EXTENSION_MAX;

    loop {
        let has_result = window.has_outcome.load(Ordering::Relaxed) && meter.has_server_cpu()?;

        // Each worker holds a reference to the window, and the caller holds one.
        let has_workers = Arc::strong_count(window) > 1;

        if has_result || !has_workers || Instant::now() >= deadline {
            return Ok(());
        }
        std::thread::sleep(EXTENSION_POLL);
    }
}

fn collect(handed_in: &Receiver<Recorder>) -> anyhow::Result<Recorder> {
    let mut all = Recorder::new();
    let deadline = Instant::now() + END_TIMEOUT;
    loop {
        match handed_in.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
            Ok(recorder) => all.merge(&recorder),
            Err(RecvTimeoutError::Disconnected) => return Ok(all),
            Err(RecvTimeoutError::Timeout) => {
                let reason = all.first_error.unwrap_or_default();
                bail!("operations did not end within {END_TIMEOUT:?} {reason}")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHORT: Timing = Timing {
        warmup: Duration::from_millis(5),
        window: Duration::from_millis(30),
    };

    #[test]
    fn only_operations_in_the_window_count() {
        let sample = measure(SHORT, None, |workers| {
            let mut worker = workers.worker();
            worker.done(Instant::now(), Ok(1));
            std::thread::spawn(move || {
                while worker.goes_on() {
                    worker.done(Instant::now(), Ok(3));
                    std::thread::yield_now();
                }
                worker.done(Instant::now(), Ok(1));
            });
            Ok(())
        })
        .unwrap();
        assert!(sample.ops > 0);
        assert_eq!(sample.items, 3 * sample.ops);
        assert!(sample.seconds >= 0.03);
        assert_eq!(sample.server_cpu_us, None);
    }

    #[test]
    fn failures_are_counted_with_the_first_reason() {
        let sample = measure(SHORT, Some(std::process::id()), |workers| {
            let mut worker = workers.worker();
            std::thread::spawn(move || {
                while worker.goes_on() {
                    worker.done(Instant::now(), Err(anyhow::anyhow!("no")));
                    std::thread::yield_now();
                }
            });
            Ok(())
        })
        .unwrap();
        assert!(sample.errors > 0);
        assert!(sample.server_cpu_us.is_some());
        assert!(sample.clean().unwrap_err().to_string().ends_with("no"));
    }

    #[test]
    fn window_stays_open_until_an_operation_has_ended() {
        const NO_TIME: Timing = Timing {
            warmup: Duration::ZERO,
            window: Duration::ZERO,
        };

        let sample = measure(NO_TIME, None, |workers| {
            let mut worker = workers.worker();
            std::thread::spawn(move || {
                while worker.goes_on() {
                    let started = Instant::now();
                    std::thread::sleep(SHORT.window);
                    worker.done(started, Ok(1));
                }
            });
            Ok(())
        })
        .unwrap();

        assert!(sample.ops > 0);
    }

    #[test]
    fn failed_start_returns_its_error() {
        let error = measure(SHORT, None, |_| bail!("no server")).unwrap_err();
        assert_eq!(error.to_string(), "no server");
    }
}
