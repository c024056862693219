//! How a job waits for a backup storage that is unavailable.
//!
//! The job repeats its own requests to the storage, and its requests to a store that has reported
//! an outage. Both end after [`OUTAGE_MAX`].

use std::sync::Arc;
use std::time::Duration;

use external_storage::{Environment, Opener, Retry};
use parking_lot::Mutex;
use runtime::{Clock, Instant, Runtime, Shutdown, shutdown_pair};

use crate::error::Failure;
use crate::monitor::Stop;
use crate::{Error, Monitor, Result};

/// How long a request may keep failing. GC barriers and checkpoints must outlast it.
const OUTAGE_MAX: Duration = Duration::from_secs(600);

/// How long a request is repeated if the job can do without it.
const OPTIONAL_RETRY_TIME: Duration = Duration::from_secs(1);

/// A shorter outage is routine, and gets no warning.
const WARNED_AFTER: Duration = Duration::from_secs(1);
const WARNING_INTERVAL: Duration = Duration::from_secs(30);

const STOP_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Reports the warnings of all threads, at most one in each interval.
#[derive(Clone)]
pub(crate) struct Warnings {
    monitor: Monitor,
    clock: Clock,
    reported_at: Arc<Mutex<Option<Instant>>>,
}

impl Warnings {
    pub(crate) fn report(&self, text: &str) {
        let now = self.clock.now();
        let mut reported_at = self.reported_at.lock();

        if reported_at.is_none_or(|reported_at| now - reported_at >= WARNING_INTERVAL) {
            *reported_at = Some(now);
            self.monitor.warn(text);
        }
    }

    pub(crate) fn retrying(&self, cause: &str) {
        let limit = humantime::format_duration(OUTAGE_MAX);

        self.report(&format!("{cause}; retrying for up to {limit}"));
    }
}

/// Opens the storages of a job.
pub(crate) struct Storages {
    /// For the requests that the job needs.
    pub(crate) required: Opener,
    /// For checkpoints and cleanup. Its requests are sent after a stop too.
    pub(crate) optional: Opener,
    pub(crate) warnings: Warnings,
    pub(crate) runtime: Runtime,
}

impl Storages {
    /// Required requests end when `stop` is set.
    pub(crate) fn new(
        environment: Environment,
        runtime: &Runtime,
        monitor: &Monitor,
        stop: &Arc<Stop>,
    ) -> Storages {
        let warnings = Warnings {
            monitor: monitor.clone(),
            clock: runtime.clock.clone(),
            reported_at: Arc::default(),
        };

        let retry_warnings = warnings.clone();
        let retry = Retry::new(runtime, OUTAGE_MAX)
            .until(signal_of(stop, runtime))
            .reporting(move |cause, waited| {
                if waited >= WARNED_AFTER {
                    retry_warnings.retrying(cause);
                }
            });
        let required = Opener::new(environment, retry);

        Storages {
            optional: required.with_retry(Retry::new(runtime, OPTIONAL_RETRY_TIME)),
            required,
            warnings,
            runtime: runtime.clone(),
        }
    }

    /// Runs a job that needs only storages, and no cluster.
    pub(crate) fn without_cluster<T>(
        monitor: &Monitor,
        job: impl FnOnce(&Storages, &Stop) -> Result<T>,
    ) -> Result<T> {
        let runtime = Runtime::system("bulk", 1);
        let runtime = runtime
            .map_err(|error| Error::Storage(format!("failed to start a thread: {error}")))?;

        let stop = Stop::of(monitor);
        let storages = Storages::new(Environment::of_process(), &runtime, monitor, &stop);
        let result = job(&storages, &stop);

        runtime.shutdown();
        result
    }
}

/// Returns a signal that follows `stop` until the job ends. A signal handler sets a flag, and
/// cannot wake a task.
fn signal_of(stop: &Arc<Stop>, runtime: &Runtime) -> Shutdown {
    let (trigger, signal) = shutdown_pair();
    let stop = Arc::downgrade(stop);
    let timer = runtime.timer.clone();

    drop(runtime.spawner.spawn(async move {
        while stop.upgrade().is_some_and(|stop| !stop.is_set()) {
            timer.sleep(STOP_POLL_INTERVAL).await;
        }
        trigger.trigger();
    }));
    signal
}

/// How long one step has been failing. The cluster and the storage each have their own limit.
pub(crate) struct Stall {
    cluster_limit: Duration,
    cluster_since: Option<Instant>,
    storage_since: Option<Instant>,
}

impl Stall {
    pub(crate) fn new(cluster_limit: Duration) -> Stall {
        Stall {
            cluster_limit,
            cluster_since: None,
            storage_since: None,
        }
    }

    /// Records a failure. Returns the error of the job, unless the step is to be repeated.
    pub(crate) fn record(&mut self, failure: Failure, now: Instant) -> Result<()> {
        match failure {
            Failure::Fatal(error) => Err(error),
            Failure::Outage(cause) => {
                // The store has responded, so the cluster works.
                self.cluster_since = None;

                match now - *self.storage_since.get_or_insert(now) > OUTAGE_MAX {
                    true => Err(Error::Storage(cause)),
                    false => Ok(()),
                }
            }
            Failure::Transient(cause) | Failure::Disconnected(cause) => {
                let limit = self.cluster_limit;

                match now - *self.cluster_since.get_or_insert(now) > limit {
                    true => Err(Error::Unavailable(format!(
                        "no progress for {limit:?}: {cause}"
                    ))),
                    false => Ok(()),
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use runtime::VirtualClock;

    use super::*;

    #[test]
    fn outage_has_a_longer_limit_than_the_cluster_and_does_not_count_against_it() {
        let outage = Failure::Outage("503".to_owned());
        let no_leader = Failure::Transient("no leader".to_owned());

        let time = VirtualClock::new();
        let mut stall = Stall::new(Duration::from_secs(60));
        let mut fail_after = |minutes: u64, failure: &Failure| {
            time.advance(Duration::from_secs(60 * minutes));
            stall.record(failure.clone(), time.now())
        };

        assert_eq!(fail_after(0, &no_leader), Ok(()));
        assert_eq!(fail_after(2, &outage), Ok(()));
        assert_eq!(fail_after(8, &outage), Ok(()));
        assert_eq!(fail_after(0, &no_leader), Ok(()));
        assert!(matches!(
            fail_after(2, &no_leader),
            Err(Error::Unavailable(_))
        ));
        assert!(matches!(fail_after(1, &outage), Err(Error::Storage(_))));
    }
}
