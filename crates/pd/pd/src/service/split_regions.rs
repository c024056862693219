//! Splits regions at keys that a client names: PD asks the leaders to split, and the response
//! reports their progress.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::{Either, select};
use kvproto::pdpb::{
    SplitAndScatterRegionsRequest, SplitAndScatterRegionsResponse, SplitRegionsRequest,
    SplitRegionsResponse,
};
use pd_core::state::PdState;
use placement::Reason;

use super::Service;
use super::regions::percentage;
use crate::{Error, Result};

/// Between two looks at the regions.
const PAUSE: Duration = Duration::from_millis(100);
/// The maximum wait before responding. Later splits count for the next call.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// How a call ended.
pub(crate) struct Outcome {
    pub(crate) percentage: u64,
    /// Those that begin at one of the keys.
    pub(crate) regions: Vec<u64>,
}

impl Service {
    pub(super) async fn split_regions_at(
        &self,
        mut req: SplitRegionsRequest,
    ) -> Result<SplitRegionsResponse> {
        self.shared.check_header(req.get_header())?;
        let outcome = self.split_at(req.take_split_keys().into_iter()).await?;
        let mut response = SplitRegionsResponse::default();
        response.set_finished_percentage(outcome.percentage);
        response.set_regions_id(outcome.regions);
        Ok(response)
    }

    pub(super) async fn split_and_scatter_at(
        &self,
        mut req: SplitAndScatterRegionsRequest,
    ) -> Result<SplitAndScatterRegionsResponse> {
        self.shared.check_header(req.get_header())?;
        let outcome = self.split_at(req.take_split_keys().into_iter()).await?;
        let mut response = SplitAndScatterRegionsResponse::default();
        response.set_split_finished_percentage(outcome.percentage);
        let regions = &outcome.regions;
        let failed = self.scatter_known(req.get_group(), regions).await?;
        let scattered = percentage(regions.len() - failed.len(), regions.len());
        response.set_scatter_finished_percentage(scattered);
        response.set_regions_id(outcome.regions);
        Ok(response)
    }

    pub(crate) async fn split_at(&self, keys: impl Iterator<Item = Vec<u8>>) -> Result<Outcome> {
        let shared = &self.shared;
        shared.cluster.read_regions(|_| Ok(())).await?;
        // The first region begins at the empty key.
        let keys: BTreeSet<Vec<u8>> = keys.filter(|key| !key.is_empty()).collect();
        shared.cluster.read(|state| state.check_split_keys(&keys))?;

        let until = shared.runtime.clock.now() + WAIT_MAX;
        loop {
            let missing = shared.cluster.read(|state| missing(state, &keys));
            if missing.is_empty() || shared.runtime.clock.now() >= until {
                break;
            }
            let (scheduler, reason) = (&shared.scheduler, Reason::AskedSplit);
            scheduler.split(&shared.cluster, reason, missing).await?;
            let pause = Box::pin(shared.runtime.timer.sleep(PAUSE));
            if let Either::Left(_) = select(shared.stop.wait(), pause).await {
                return Err(Error::Stopped);
            }
        }
        let begins_at = |state: &PdState| {
            let found = keys.iter().filter_map(|key| state.regions().find(key));
            let found = found.filter(|info| keys.contains(info.region.get_start_key()));
            let found: Vec<u64> = found.map(|info| info.region.get_id()).collect();
            found
        };
        let mut regions = shared.cluster.read(begins_at);
        regions.dedup();
        Ok(Outcome {
            percentage: percentage(regions.len(), keys.len()),
            regions,
        })
    }
}

/// The keys at which no region begins, by the region that has to be split.
fn missing(state: &PdState, keys: &BTreeSet<Vec<u8>>) -> BTreeMap<u64, Vec<Vec<u8>>> {
    let mut missing: BTreeMap<u64, Vec<Vec<u8>>> = BTreeMap::new();
    for key in keys {
        let info = state.regions().find(key);
        if let Some(info) = info.filter(|info| info.region.get_start_key() != key.as_slice()) {
            let keys = missing.entry(info.region.get_id()).or_default();
            keys.push(key.clone());
        }
    }
    missing
}
