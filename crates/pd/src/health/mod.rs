//! The health of the cluster: the verdict of `tikv-ctl status`, the dashboard and the alerts.
//!
//! Heartbeats are too old to say whether a server may be stopped now. So each check probes all
//! stores and members (`survey`), and a pure function judges their responses (`verdict`). A check
//! is never older than the request that gets it.

mod condition;
mod feeds;
mod gauges;
mod history;
mod leftovers;
mod stalls;
mod survey;
mod verdict;

use std::sync::Arc;
use std::time::Duration;

use futures::future::select;
use parking_lot::Mutex;

pub use self::condition::{Condition, Verdict};
use self::history::History;
pub(crate) use self::history::Sample;
use self::survey::Scope;
pub(crate) use self::survey::{Reach, StoreHealth, Survey, holes};
pub use self::verdict::Report;
use crate::Result;
use crate::service::Shared;

/// The interval between the checks that update the metrics.
const INTERVAL: Duration = Duration::from_secs(10);
/// The first checks of a leader follow each other sooner, because stores may still be starting.
const FIRST_INTERVALS: [u64; 4] = [0, 1, 2, 4];

/// The result of one check.
pub(crate) struct Check {
    pub(crate) survey: Survey,
    pub(crate) report: Report,
}

/// The state that the checks of one PD leader share.
#[derive(Default)]
pub(crate) struct Monitor {
    history: Mutex<History>,
}

impl Monitor {
    /// Returns the recent throughput and latency, oldest first.
    pub(crate) fn history(&self) -> Vec<Sample> {
        self.history.lock().samples()
    }
}

/// Probes all stores and members now.
pub(crate) async fn check(shared: &Shared) -> Result<Check> {
    run(shared, Scope::AllStores).await
}

async fn run(shared: &Shared, scope: Scope) -> Result<Check> {
    let began = shared.runtime.clock.now();
    let survey = survey::collect(shared, scope).await?;
    let report = verdict::evaluate(&survey);
    if !shared.stop.is_triggered() {
        gauges::publish(&survey, &report);
        shared
            .cluster
            .read(|state| gauges::publish_backups(state.etcd()));
    }
    shared.monitor.history.lock().record(began, &survey);
    Ok(Check { survey, report })
}

/// Checks once, so that the stores learn of a jump of ids or timestamps.
pub(crate) async fn spread_floors(shared: &Shared) {
    // A store that misses this check learns of it by a later one.
    drop(run(shared, Scope::StoresWithProfile).await);
}

/// Checks periodically until PD stops.
pub(crate) async fn watch(shared: Arc<Shared>) {
    let checks = async {
        let first = FIRST_INTERVALS.map(Duration::from_secs);
        for pause in first.into_iter().chain(std::iter::repeat(INTERVAL)) {
            shared.runtime.timer.sleep(pause).await;
            if let Err(error) = run(&shared, Scope::StoresWithProfile).await {
                tracing::debug!(%error, "failed to check the cluster's health");
            }
        }
    };
    select(shared.stop.wait(), Box::pin(checks)).await;
}
