//! Has the log checked, renewed and truncated from time to time, by the store that leads the first
//! region. `bulk` does the work as a client of the cluster, so two stores may overlap.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bulk::{Monitor, RetentionClock};
use engine_traits::KvEngine;
use futures::FutureExt as _;
use runtime::{Instant, JoinHandle};

use crate::shared::Shared;

/// The flush intervals between two runs, at least.
const FLUSHES_PER_RUN: u32 = 3;

enum Phase {
    /// The next run may begin at this time.
    Idle(Instant),
    /// It returns the time of the next.
    Running(JoinHandle<Instant>),
}

/// Dropping it stops a run.
pub(crate) struct Keeper {
    phase: Phase,
    stop: Arc<AtomicBool>,
    retention_clock: Arc<RetentionClock>,
}

impl Drop for Keeper {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

impl Keeper {
    pub(crate) fn new<E: KvEngine>(shared: &Shared<E>) -> Keeper {
        let pause = shared.settings.lock().flush_interval * FLUSHES_PER_RUN;

        Keeper {
            phase: Phase::Idle(shared.runtime().clock.now() + pause),
            stop: Arc::default(),
            retention_clock: Arc::new(RetentionClock::new(shared.runtime().clock.clone())),
        }
    }

    pub(crate) fn run_if_due<E: KvEngine>(&mut self, shared: &Shared<E>) {
        let now = shared.runtime().clock.now();

        match &mut self.phase {
            Phase::Idle(due_at) if now < *due_at => {}
            Phase::Idle(_) => self.phase = Phase::Running(self.spawn(shared)),
            Phase::Running(run) => {
                if let Some(ended) = run.now_or_never() {
                    self.phase = Phase::Idle(ended.unwrap_or(now));
                }
            }
        }
    }

    fn spawn<E: KvEngine>(&self, shared: &Shared<E>) -> JoinHandle<Instant> {
        let config = (shared.parts.client_config)();
        let monitor = Monitor::new().stop_when(self.stop.clone());
        let pause_min = shared.settings.lock().flush_interval * FLUSHES_PER_RUN;
        let clock = shared.runtime().clock.clone();
        let retention_clock = self.retention_clock.clone();

        let run = async move {
            // It reports the failures of the log to PD. The heartbeats log it if PD is unavailable.
            let tended = bulk::tend_log(config, monitor, &retention_clock);
            let pause = tended.unwrap_or_else(|error| {
                let error = logger::Redacted(&error);
                tracing::debug!(%error, "failed to look after the log backup");
                pause_min
            });
            clock.now() + pause.max(pause_min)
        };
        shared.runtime().spawner.spawn_dedicated("log-keeper", run)
    }
}
