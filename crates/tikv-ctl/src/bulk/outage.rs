//! How a bulk command waits for a backup storage that is unavailable.
//!
//! The command repeats its own requests to the storage, and its requests to a store that has
//! reported an outage. Both end after [`OUTAGE_MAX`].

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::anyhow;
use external_storage::internal::{Environment, Opener, Retry, is_unavailable};
use parking_lot::Mutex;
use runtime::{Clock, Instant, Runtime, Shutdown, shutdown_pair};

use crate::print_notice;

/// How long a request may keep failing. GC barriers and checkpoints must outlast it.
pub(super) const OUTAGE_MAX: Duration = Duration::from_secs(600);
/// How long a request is repeated if the command can do without it.
const OPTIONAL_RETRY_TIME: Duration = Duration::from_secs(1);
/// A shorter outage is routine, and gets no warning.
const WARNED_AFTER: Duration = Duration::from_secs(1);
const WARNING_INTERVAL: Duration = Duration::from_secs(30);
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A store has failed to reach the storage, for a transient reason.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct StorageUnavailable(String);

/// Converts the error message in the response of a store.
pub(super) fn store_error(message: &str) -> anyhow::Error {
    match is_unavailable(message) {
        true => StorageUnavailable(message.to_owned()).into(),
        false => anyhow!("{message}"),
    }
}

/// Prints the warnings of all threads, at most one in each interval.
#[derive(Clone)]
pub(super) struct Warnings {
    clock: Clock,
    printed_at: Arc<Mutex<Option<Instant>>>,
}

impl Warnings {
    pub(super) fn print(&self, text: &str) {
        let now = self.clock.now();
        let mut printed_at = self.printed_at.lock();

        if printed_at.is_none_or(|printed_at| now - printed_at >= WARNING_INTERVAL) {
            *printed_at = Some(now);
            print_notice(&format!("warning: {text}"));
        }
    }

    pub(super) fn retrying(&self, cause: &str) {
        let limit = humantime::format_duration(OUTAGE_MAX);

        self.print(&format!("{cause}; retrying for up to {limit}"));
    }
}

/// Opens the storages of a command.
pub(super) struct Storages {
    /// For the requests that the command needs.
    pub(super) required: Opener,
    /// For checkpoints and cleanup. Its requests are sent after Ctrl-C too.
    pub(super) optional: Opener,
    pub(super) warnings: Warnings,
}

impl Storages {
    /// Required requests end when `stop` is set.
    pub(super) fn new(
        environment: Environment,
        runtime: &Runtime,
        stop: Arc<AtomicBool>,
    ) -> Storages {
        let warnings = Warnings {
            clock: runtime.clock.clone(),
            printed_at: Arc::default(),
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
        }
    }
}

/// Returns a signal that follows the flag. A signal handler sets the flag, and cannot wake a task.
fn signal_of(flag: Arc<AtomicBool>, runtime: &Runtime) -> Shutdown {
    let (trigger, signal) = shutdown_pair();
    let timer = runtime.timer.clone();

    drop(runtime.spawner.spawn(async move {
        while !flag.load(Ordering::Relaxed) {
            timer.sleep(STOP_POLL_INTERVAL).await;
        }
        trigger.trigger();
    }));
    signal
}

/// How long one step has been failing. The cluster and the storage each have their own limit.
#[derive(Default)]
pub(super) struct Stall {
    cluster_since: Option<Instant>,
    storage_since: Option<Instant>,
}

impl Stall {
    /// Records a transient failure. Returns the limit that the step has exceeded, if any.
    pub(super) fn record(
        &mut self,
        error: &anyhow::Error,
        now: Instant,
        cluster_limit: Duration,
    ) -> Option<Duration> {
        let (since, limit) = if error.is::<StorageUnavailable>() {
            // The store has responded, so the cluster works.
            self.cluster_since = None;
            (&mut self.storage_since, OUTAGE_MAX)
        } else {
            (&mut self.cluster_since, cluster_limit)
        };

        (now - *since.get_or_insert(now) > limit).then_some(limit)
    }
}

#[cfg(test)]
mod tests {
    use runtime::VirtualClock;

    use super::*;
    use crate::bulk::session::{Transient, is_transient};

    const OUTAGE: &str = "the storage is unavailable (timeout after 2m): 503 Service Unavailable";

    #[test]
    fn only_an_outage_of_the_storage_is_retried() {
        assert!(is_transient(&store_error(OUTAGE).context("store 1")));
        assert!(!is_transient(&store_error(
            "PermissionDenied: 403 Forbidden"
        )));
    }

    #[test]
    fn outage_has_a_longer_limit_than_the_cluster_and_does_not_count_against_it() {
        let cluster_limit = Duration::from_secs(60);
        let outage = store_error(OUTAGE);
        let no_leader = Transient("no leader".to_owned()).into();
        let time = VirtualClock::new();
        let mut stall = Stall::default();
        let mut fail_after = |minutes: u64, error| {
            time.advance(Duration::from_secs(60 * minutes));
            stall.record(error, time.now(), cluster_limit)
        };

        assert_eq!(fail_after(0, &no_leader), None);
        assert_eq!(fail_after(2, &outage), None);
        assert_eq!(fail_after(8, &outage), None);
        assert_eq!(fail_after(0, &no_leader), None);
        assert_eq!(fail_after(2, &no_leader), Some(cluster_limit));
        assert_eq!(fail_after(1, &outage), Some(OUTAGE_MAX));
    }
}
