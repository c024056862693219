//! Runs PD's health checks, and publishes their results. `pd_health` has the rules.
//!
//! Heartbeats are too old to say whether a server may be stopped now. So each check probes all
//! stores and members (`survey`). A check is never older than the request that gets it.

mod gauges;
mod jobs;
mod leftovers;
mod survey;

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use futures::future::select;
use parking_lot::Mutex;
use pd_etcd::meta_store::MetaStore;
use pd_health::{Check, HISTORY_PREFIX, History, Sample, View, evaluate};

pub(crate) use self::jobs::running_jobs;
use self::survey::Scope;
pub(crate) use self::survey::holes;
use crate::Result;
use crate::service::Shared;

/// The interval between the checks that update the metrics.
const INTERVAL: Duration = Duration::from_secs(10);
/// The first checks of a leader follow each other sooner, because stores may still be starting.
const FIRST_INTERVALS: [u64; 4] = [0, 1, 2, 4];

/// The entries of the history that are loaded at once, and the pause that leaves the thread to
/// other tasks in between.
const LOAD_PAGE: usize = 512;
const LOAD_PAUSE: Duration = Duration::from_millis(1);

/// The state that the checks of one PD leader share.
pub(crate) struct Monitor {
    store: Arc<dyn MetaStore>,
    /// `None` until it is loaded. No check is recorded before that.
    history: Mutex<Option<History>>,
    /// The periodic checks begin once this is free.
    pub(crate) start_gate: futures::lock::Mutex<()>,
}

impl Monitor {
    pub(crate) fn new(store: Arc<dyn MetaStore>) -> Monitor {
        Monitor {
            store,
            history: Mutex::default(),
            start_gate: futures::lock::Mutex::default(),
        }
    }

    /// Returns the history between two times, in milliseconds since the Unix epoch.
    pub(crate) fn view(&self, range_ms: RangeInclusive<u64>) -> View {
        match &*self.history.lock() {
            Some(history) => history.view(range_ms),
            None => History::default().view(range_ms),
        }
    }

    pub(crate) fn latest_sample(&self) -> Option<Sample> {
        self.history.lock().as_ref()?.latest_sample()
    }
}

/// Probes all stores and members now.
pub(crate) async fn check(shared: &Shared) -> Result<Check> {
    run(shared, Scope::AllStores).await
}

async fn run(shared: &Shared, scope: Scope) -> Result<Check> {
    let began = shared.runtime.clock.now();
    let survey = survey::collect(shared, scope).await?;
    let report = evaluate(&survey);
    if !shared.stop.is_triggered() {
        gauges::publish(&survey, &report);
        shared
            .cluster
            .read(|state| gauges::publish_backups(state.etcd()));
    }

    let jobs = running_jobs(shared, &survey);
    let check = Check { survey, report };
    if let Some(history) = &mut *shared.monitor.history.lock() {
        history.record(began, &check, &jobs, shared.member()?.get_name());
    }
    Ok(check)
}

/// Checks once, so that the stores learn of a jump of ids or timestamps.
pub(crate) async fn spread_floors(shared: &Shared) {
    // A store that misses this check learns of it by a later one.
    drop(run(shared, Scope::StoresWithProfile).await);
}

async fn load_history(shared: &Shared) -> Result<History> {
    let mut history = History::default();
    let mut from = HISTORY_PREFIX.to_vec();

    loop {
        let mut page = shared.monitor.store.scan_page(&from, LOAD_PAGE)?;
        page.retain(|(key, _)| key.starts_with(HISTORY_PREFIX));

        let Some((last_key, _)) = page.last() else {
            return Ok(history);
        };
        from = [last_key, &[0][..]].concat();

        for (key, value) in page {
            if let Err(error) = history.load(&key, &value) {
                tracing::debug!(%error, "skipping an entry of the dashboard's history");
            }
        }
        shared.runtime.timer.sleep(LOAD_PAUSE).await;
    }
}

/// A failure loses only a few seconds of the history.
async fn save_history(monitor: &Monitor) {
    let unsaved = monitor.history.lock().as_mut().map(History::take_unsaved);

    if let Some(batch) = unsaved.filter(|batch| !batch.is_empty())
        && let Err(error) = monitor.store.commit_later(batch).await
    {
        tracing::debug!(%error, "failed to save the dashboard's history");
    }
}

/// Checks periodically until PD stops, and saves the history.
pub(crate) async fn watch(shared: Arc<Shared>) {
    drop(shared.monitor.start_gate.lock().await);

    let checks = async {
        let history = load_history(&shared).await.unwrap_or_else(|error| {
            tracing::warn!(%error, "failed to load the dashboard's history");
            History::default()
        });
        *shared.monitor.history.lock() = Some(history);

        let first = FIRST_INTERVALS.map(Duration::from_secs);
        for pause in first.into_iter().chain(std::iter::repeat(INTERVAL)) {
            shared.runtime.timer.sleep(pause).await;
            if let Err(error) = run(&shared, Scope::StoresWithProfile).await {
                tracing::debug!(%error, "failed to check the cluster's health");
            }
            save_history(&shared.monitor).await;
        }
    };
    select(shared.stop.wait(), Box::pin(checks)).await;
}
