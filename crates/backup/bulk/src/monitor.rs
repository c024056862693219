//! How the caller follows a job, and stops it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::{Error, Result};

/// How far a phase of a job has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Progress {
    /// What the job does now, such as `checking the files`.
    pub phase: &'static str,
    /// The parts of the phase.
    pub parts: u64,
    /// Those that are not finished.
    pub parts_left: u64,
    /// The bytes that the phase has handled.
    pub bytes: u64,
    /// The time since the phase began.
    pub elapsed: Duration,
}

/// What a running job reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Event<'a> {
    /// Comes at least twice a second while a phase runs, after its first half second.
    Progress(Progress),
    /// The phase is over.
    PhaseEnded,
    /// The job has made a choice, such as to resume.
    Notice(&'a str),
    /// Something has failed, and the job goes on.
    Warning(&'a str),
}

/// Receives the events of jobs, and stops them on request.
///
/// ```
/// use std::sync::Arc;
/// use std::sync::atomic::AtomicBool;
///
/// let stop = Arc::new(AtomicBool::new(false));
/// let monitor = bulk::Monitor::new()
///     .on_event(|event| eprintln!("{event:?}"))
///     .stop_when(stop.clone());
/// ```
#[derive(Clone)]
pub struct Monitor {
    listener: Arc<dyn Fn(Event<'_>) + Send + Sync>,
    stop: Arc<AtomicBool>,
}

impl Default for Monitor {
    fn default() -> Monitor {
        Monitor {
            listener: Arc::new(|_| {}),
            stop: Arc::default(),
        }
    }
}

impl Monitor {
    /// Returns a monitor that ignores all events, and stops no job.
    #[must_use]
    pub fn new() -> Monitor {
        Monitor::default()
    }

    /// Passes each event to `listener`, on any thread of the job.
    #[must_use]
    pub fn on_event(mut self, listener: impl Fn(Event<'_>) + Send + Sync + 'static) -> Monitor {
        self.listener = Arc::new(listener);
        self
    }

    /// Ends jobs with [`Error::Interrupted`] once `stop` is set. A
    /// signal handler can set such a flag.
    #[must_use]
    pub fn stop_when(mut self, stop: Arc<AtomicBool>) -> Monitor {
        self.stop = stop;
        self
    }

    pub(crate) fn check_stop(&self) -> Result<()> {
        match self.stop.load(Ordering::Relaxed) {
            true => Err(Error::Interrupted),
            false => Ok(()),
        }
    }

    pub(crate) fn report(&self, event: Event<'_>) {
        (self.listener)(event);
    }

    pub(crate) fn notice(&self, text: &str) {
        self.report(Event::Notice(text));
    }

    pub(crate) fn warn(&self, text: &str) {
        self.report(Event::Warning(text));
    }
}

/// Tells the threads of one job to end: because the caller wants it, or one of them has failed.
pub(crate) struct Stop {
    requested: Arc<AtomicBool>,
    has_failed: AtomicBool,
}

impl Stop {
    pub(crate) fn of(monitor: &Monitor) -> Arc<Stop> {
        Arc::new(Stop {
            requested: monitor.stop.clone(),
            has_failed: AtomicBool::new(false),
        })
    }

    pub(crate) fn is_set(&self) -> bool {
        self.requested.load(Ordering::Relaxed) || self.has_failed.load(Ordering::Relaxed)
    }

    pub(crate) fn on_failure(&self) {
        self.has_failed.store(true, Ordering::Relaxed);
    }
}
