//! Consistency checks: how this store hashes a replica, and how it starts checks as leader.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use api_version::{ApiV1, ApiV1Ttl, ApiV2, ApiVersion};
use concurrency_manager::ConcurrencyManager;
use engine_rocks::RocksEngine;
use engine_traits::KvEngine;
use futures::future::{Either, select};
use gc::{Horizon, hash_live_data};
use grpcio::{RpcStatus, RpcStatusCode};
use node_config::Config;
use pd_client::PdClient;
use raftkv::RaftEngine;
use raftstore::{ConsistencyReport, RegionHasher};
use runtime::{Clock, Runtime, Shutdown};

/// Returns the hasher that leaves out what GC may have removed.
pub(crate) fn hasher(
    config: &Config,
    concurrency: &ConcurrencyManager,
    clock: Clock,
) -> RegionHasher<<RocksEngine as KvEngine>::Snapshot> {
    let format = config.storage.format();
    let safe_point = concurrency.safe_point().clone();

    Arc::new(move |view, region, context| {
        let Some(horizon) = Horizon::from_bytes(context) else {
            return Ok(None);
        };
        let range = (region.get_start_key(), region.get_end_key());
        let hash = match format {
            ApiVersion::V1ttl => hash_live_data::<ApiV1Ttl>(view, range, horizon),
            ApiVersion::V2 => hash_live_data::<ApiV2>(view, range, horizon),
            ApiVersion::V1 | ApiVersion::V3 => hash_live_data::<ApiV1>(view, range, horizon),
        }?;
        // Checked last, because a compaction filter also changes what an engine snapshot reads.
        let is_passed = horizon.is_passed(&safe_point.points(), clock.unix_millis() / 1000);
        Ok((!is_passed).then_some(hash))
    })
}

/// Starts consistency checks of the regions that this store leads.
#[derive(Clone)]
pub(crate) struct Checker {
    pub(crate) regions: RaftEngine<RocksEngine>,
    pub(crate) pd: Arc<dyn PdClient>,
}

impl Checker {
    /// Succeeds if all replicas of a region have the same hash.
    pub(crate) async fn check(&self, region_id: u64) -> Result<(), RpcStatus> {
        let failed = |code, error: String| RpcStatus::with_message(code, error);
        let now = self.pd.get_tso(1).await;
        let now = now.map_err(|error| failed(RpcStatusCode::UNAVAILABLE, error.to_string()))?;
        let check = self
            .regions
            .check_consistency(region_id, Horizon(now).to_bytes());
        match check.await {
            Ok(report) => verdict(&report),
            Err(error) => Err(failed(
                RpcStatusCode::FAILED_PRECONDITION,
                error.to_string(),
            )),
        }
    }

    /// Checks each region once per `interval`, one at a time and evenly spaced.
    pub(crate) async fn run(self, interval: Duration, runtime: Runtime, stop: Shutdown) {
        let checks = pin!(async {
            loop {
                let regions = self.regions.led_regions();
                let pause = interval / u32::try_from(regions.len() + 1).unwrap_or(u32::MAX);
                runtime.timer.sleep(pause).await;
                for region_id in regions {
                    // The leader logs a mismatch as an error.
                    if let Err(status) = self.check(region_id).await {
                        tracing::info!(
                            region_id,
                            reason = status.message(),
                            "consistency check failed"
                        );
                    }
                    runtime.timer.sleep(pause).await;
                }
            }
        });
        let (Either::Left(_) | Either::Right(((), _))) = select(stop.wait(), checks).await;
    }
}

fn verdict(report: &ConsistencyReport) -> Result<(), RpcStatus> {
    let stores = |matches: &dyn Fn(Option<u32>) -> bool| {
        let replicas = report.hashes.iter().filter(|(_, hash)| matches(*hash));
        let ids: Vec<_> = replicas.map(|it| it.0.get_store_id().to_string()).collect();
        ids.join(", ")
    };
    let differing = stores(&|hash| hash.is_some() && hash != report.majority);
    let silent = stores(&|hash| hash.is_none());
    let (code, text) = match (report.has_mismatch(), report.majority) {
        (true, Some(_)) => (
            RpcStatusCode::DATA_LOSS,
            format!(
                "the replica on store {differing} has diverged; it no longer serves, and PD replaces it"
            ),
        ),
        (true, None) => (
            RpcStatusCode::DATA_LOSS,
            format!(
                "the replicas on stores {differing} differ, and no majority agrees; check again when all stores are up"
            ),
        ),
        (false, _) if silent.is_empty() => return Ok(()),
        (false, _) => (
            RpcStatusCode::UNAVAILABLE,
            format!(
                "no hash from store {silent}; check again when it has caught up, or see tikv-ctl status"
            ),
        ),
    };
    Err(RpcStatus::with_message(code, text))
}
