//! The loop that advances the store's resolved timestamps, and reports its safe timestamp to PD.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use api_version::KvFormat;
use engine_traits::KvEngine;
use futures::future::select;
use kv::Engine as _;
use lock_manager::Detector;
use node_config::ResolvedTsConfig;
use pd_client::PdClient;
use raftkv::RaftEngine;
use runtime::{Runtime, Shutdown};
use storage::Storage;
use tokio::sync::watch;

use crate::context::StoreContext;
use crate::metrics;

/// Timeout of each call to PD.
const PD_TIMEOUT: Duration = Duration::from_secs(1);

/// Starts to advance the resolved timestamps of `store`, unless that is turned off.
pub fn start_resolved_ts<E: KvEngine, F: KvFormat>(
    store: &StoreContext<'_, E>,
    storage: &Storage<RaftEngine<E>, Detector, F>,
) {
    let node = store.node;
    let rounds = ResolvedTs {
        store_id: store.identity.store_id,
        storage: storage.clone(),
        pd: store.dyn_pd(),
        runtime: node.runtime.clone(),
    };

    if let Some(interval) = rounds.start(&store.config.resolved_ts, node.tasks_stop()) {
        node.controller
            .subscribe_prefix("resolved-ts.", move |config| {
                interval.send_replace(config.resolved_ts.advance_ts_interval.0);
            });
    }
}

pub(crate) struct ResolvedTs<E: KvEngine, F: KvFormat> {
    pub(crate) store_id: u64,
    pub(crate) storage: Storage<RaftEngine<E>, Detector, F>,
    pub(crate) pd: Arc<dyn PdClient>,
    pub(crate) runtime: Runtime,
}

impl<E: KvEngine, F: KvFormat> ResolvedTs<E, F> {
    /// Runs rounds until `stop`, on a thread of their own: they may read from disk. Returns the
    /// sender of a new interval, or `None` if this store runs no rounds.
    pub(crate) fn start(
        self,
        config: &ResolvedTsConfig,
        stop: Shutdown,
    ) -> Option<watch::Sender<Duration>> {
        if !config.enable {
            return None;
        }

        let interval = watch::Sender::new(config.advance_ts_interval.0);
        let watched = interval.clone();
        let spawner = self.runtime.spawner.clone();
        drop(spawner.spawn_dedicated("resolved-ts", async move {
            select(stop.wait(), pin!(self.run_rounds(watched.subscribe()))).await;
        }));
        Some(interval)
    }

    async fn run_rounds(&self, mut interval: watch::Receiver<Duration>) {
        loop {
            let next = self.runtime.timer.sleep(*interval.borrow_and_update());
            self.round().await;

            // A shorter interval must not wait for the end of a long one.
            select(pin!(next), pin!(interval.changed())).await;
        }
    }

    /// The heartbeats log it if PD is unavailable.
    async fn round(&self) {
        let timer = &self.runtime.timer;
        let Ok(Ok(now)) = timer.timeout(PD_TIMEOUT, self.pd.get_tso(1)).await else {
            return;
        };

        if let Some(view) = self.storage.concurrency_manager().tso_view() {
            view.observe(now);
        }

        let regions = self.storage.engine();
        let broadcasts = |start_ts| self.storage.broadcast_min_commit_ts(start_ts);
        regions.advance_resolved_ts(now, &broadcasts);

        let safe_ts = regions.safe_ts(b"", b"");
        if !safe_ts.is_zero() {
            let gap = now.physical().saturating_sub(safe_ts.physical());
            metrics::SAFE_TS_GAP.set(i64::try_from(gap).unwrap_or(i64::MAX));
            let report = self.pd.report_min_resolved_ts(self.store_id, safe_ts);
            drop(timer.timeout(PD_TIMEOUT, report).await);
        }
    }
}
