//! The region RPCs: lookup, split and scatter.
//!
//! A scatter request returns once scattering has started; `GetOperator` reports its completion.

use kvproto::metapb;
use kvproto::pdpb::{
    self, AskBatchSplitRequest, AskBatchSplitResponse, AskSplitRequest, AskSplitResponse,
    BatchScanRegionsRequest, BatchScanRegionsResponse, GetOperatorRequest, GetOperatorResponse,
    GetRegionByIDRequest, GetRegionRequest, GetRegionResponse, OperatorStatus, QueryRegionRequest,
    QueryRegionResponse, RegionResponse, ReportBatchSplitRequest, ReportBatchSplitResponse,
    ReportSplitRequest, ReportSplitResponse, ScanRegionsRequest, ScanRegionsResponse,
    ScatterRegionRequest, ScatterRegionResponse, SplitID,
};
use pd_core::regions::{Coverage, RegionInfo};
use pd_core::state::PdState;
use pd_scheduler::placement_settings;
use placement::End;

use super::Service;
use crate::{Error, Result};

/// Where keys are.
impl Service {
    pub(super) async fn region(&self, req: GetRegionRequest) -> Result<GetRegionResponse> {
        self.shared.check_header(req.get_header())?;
        self.shared
            .cluster
            .read_regions(|state| Ok(region_response(state.regions().find(req.get_region_key()))))
            .await
    }

    pub(super) async fn previous_region(&self, req: GetRegionRequest) -> Result<GetRegionResponse> {
        self.shared.check_header(req.get_header())?;
        self.shared
            .cluster
            .read_regions(|state| {
                let previous = state.regions().find_previous(req.get_region_key());
                Ok(region_response(previous))
            })
            .await
    }

    pub(super) async fn region_by_id(
        &self,
        req: GetRegionByIDRequest,
    ) -> Result<GetRegionResponse> {
        self.shared.check_header(req.get_header())?;
        self.shared
            .cluster
            .read_regions(|state| Ok(region_response(state.regions().get(req.get_region_id()))))
            .await
    }

    pub(super) async fn regions(&self, req: &ScanRegionsRequest) -> Result<ScanRegionsResponse> {
        self.shared.check_header(req.get_header())?;
        let limit = limit_of(req.get_limit());
        self.shared
            .cluster
            .read_regions(|state| {
                let mut response = ScanRegionsResponse::default();
                let found = state.regions().scan(req.get_start_key(), req.get_end_key());
                for info in found.take(limit) {
                    let region = region_message(info);
                    response.mut_region_metas().push(info.region.clone());
                    response.mut_leaders().push(region.get_leader().clone());
                    response.mut_regions().push(region);
                }
                Ok(response)
            })
            .await
    }

    pub(super) async fn region_ranges(
        &self,
        req: &BatchScanRegionsRequest,
    ) -> Result<BatchScanRegionsResponse> {
        self.shared.check_header(req.get_header())?;
        let limit = limit_of(req.get_limit());
        let coverage = if req.get_contain_all_key_range() {
            Coverage::Whole
        } else {
            Coverage::Any
        };
        self.shared
            .cluster
            .read_regions(|state| {
                let ranges = req.get_ranges().iter();
                let ranges = ranges.map(|range| (range.get_start_key(), range.get_end_key()));
                let found = state.regions().scan_ranges(ranges, limit, coverage)?;
                let mut response = BatchScanRegionsResponse::default();
                response.set_regions(found.into_iter().map(region_message).collect());
                Ok(response)
            })
            .await
    }

    /// One request of the stream that asks for many regions at once.
    pub(super) async fn query_regions(
        &self,
        req: &QueryRegionRequest,
    ) -> Result<QueryRegionResponse> {
        self.shared.check_header(req.get_header())?;
        self.shared
            .cluster
            .read_regions(|state| {
                let regions = state.regions();
                let mut response = QueryRegionResponse::default();
                let mut add = |info: Option<&RegionInfo>| {
                    let Some(info) = info else {
                        return 0;
                    };
                    let id = info.region.get_id();
                    let found = response.mut_regions_by_id();
                    found.entry(id).or_insert_with(|| query_message(info));
                    id
                };
                let by_key: Vec<u64> = req
                    .get_keys()
                    .iter()
                    .map(|key| add(regions.find(key)))
                    .collect();
                let by_next_key: Vec<u64> = req
                    .get_prev_keys()
                    .iter()
                    .map(|key| add(regions.find_previous(key)))
                    .collect();
                for id in req.get_ids() {
                    add(regions.get(*id));
                }
                response.set_key_id_map(by_key);
                response.set_prev_key_id_map(by_next_key);
                Ok(response)
            })
            .await
    }
}

/// Splits.
impl Service {
    pub(crate) async fn split_ids(
        &self,
        mut req: AskBatchSplitRequest,
    ) -> Result<AskBatchSplitResponse> {
        self.shared.check_header(req.get_header())?;
        let region = req.has_region().then(|| req.take_region());
        let ids = self.plan_split(region, req.get_split_count()).await?;
        let mut response = AskBatchSplitResponse::default();
        response.set_ids(ids.into());
        Ok(response)
    }

    pub(super) async fn one_split_ids(&self, mut req: AskSplitRequest) -> Result<AskSplitResponse> {
        self.shared.check_header(req.get_header())?;
        let region = req.has_region().then(|| req.take_region());
        let mut response = AskSplitResponse::default();
        for mut id in self.plan_split(region, 1).await? {
            response.set_new_region_id(id.get_new_region_id());
            response.set_new_peer_ids(id.take_new_peer_ids());
        }
        Ok(response)
    }

    async fn plan_split(&self, region: Option<metapb::Region>, count: u32) -> Result<Vec<SplitID>> {
        let cluster_id = self.shared.cluster_id;
        let is_suspended = self.shared.scheduler.is_suspended();
        let parent = region.as_ref().map(metapb::Region::get_id);
        let plan = move |state: &PdState| {
            state.check_bootstrapped()?;
            if is_suspended || !placement_settings::may_split(state.etcd(), cluster_id)? {
                return Err(Error::Refused("region split is disabled".to_owned()));
            }
            let missing = || Error::RegionNotFound("missing region for split".to_owned());
            state.plan_split(&region.ok_or_else(missing)?, count)
        };
        let ids = self.shared.cluster.mutate(plan).await?;
        let new = ids.iter().map(SplitID::get_new_region_id);
        self.shared.scheduler.on_split(new.chain(parent));
        Ok(ids)
    }

    /// The leaders' heartbeats bring the regions in as well, but one by one.
    pub(super) async fn split_done(
        &self,
        mut req: ReportBatchSplitRequest,
    ) -> Result<ReportBatchSplitResponse> {
        self.shared.check_header(req.get_header())?;
        self.take_split(req.take_regions().into_vec()).await?;
        Ok(ReportBatchSplitResponse::default())
    }

    /// Like `split_done`, for a split into two regions.
    pub(super) async fn one_split_done(
        &self,
        mut req: ReportSplitRequest,
    ) -> Result<ReportSplitResponse> {
        self.shared.check_header(req.get_header())?;
        self.take_split(vec![req.take_left(), req.take_right()])
            .await?;
        Ok(ReportSplitResponse::default())
    }

    pub(crate) async fn take_split(&self, regions: Vec<metapb::Region>) -> Result<()> {
        let count = regions.len();
        let plan = move |state: &PdState| Ok((state.plan_split_done(&regions)?, ()));
        self.shared.cluster.mutate(plan).await?;
        tracing::info!(regions = count, "region split reported");
        Ok(())
    }
}

/// Scattering.
impl Service {
    /// The list form returns the regions that cannot be scattered. The legacy form names a single
    /// region, which the caller may describe before its leader has sent a heartbeat.
    pub(super) async fn scatter(&self, req: ScatterRegionRequest) -> Result<ScatterRegionResponse> {
        self.shared.check_header(req.get_header())?;
        let (requested, is_described) = match req.get_regions_id() {
            [] => (vec![req.get_region_id()], req.has_region()),
            requested => (requested.to_vec(), false),
        };
        self.shared.cluster.regions_loaded().await?;
        let (known, unknown) = self.shared.cluster.read_bootstrapped(|state| {
            let is_known = |region_id: &u64| state.regions().get(*region_id).is_some();
            let requested = requested.iter().copied();
            Ok(requested.partition::<Vec<u64>, _>(is_known))
        })?;
        let mut failed = self.scatter_known(req.get_group(), &known).await?;
        // A single one succeeds or not, in either form; of several, some may fail.
        if let [region_id] = requested[..] {
            if !unknown.is_empty() && !is_described {
                let text = format!("region {region_id} not found");
                return Err(Error::RegionNotFound(text));
            }
            if !failed.is_empty() {
                return Err(Error::Refused(format!(
                    "region {region_id} has another operator, or is not fully replicated"
                )));
            }
        } else {
            failed.extend(unknown);
        }
        let mut response = ScatterRegionResponse::default();
        response
            .set_finished_percentage(percentage(requested.len() - failed.len(), requested.len()));
        response.set_failed_regions_id(failed);
        Ok(response)
    }

    /// Scatters the regions of one group. Returns those that cannot be scattered now.
    pub(super) async fn scatter_known(&self, group: &str, regions: &[u64]) -> Result<Vec<u64>> {
        let shared = &self.shared;
        let scattered = shared.scheduler.scatter(&shared.cluster, group, regions);
        Ok(scattered.await?)
    }

    /// Returns the region's running or recent operator. Clients treat "not found" as finished.
    pub(super) async fn operator(&self, req: GetOperatorRequest) -> Result<GetOperatorResponse> {
        self.shared.check_header(req.get_header())?;
        self.shared.cluster.read_bootstrapped(|_| Ok(()))?;
        let region_id = req.get_region_id();
        let found = self.shared.scheduler.with_operators(|operators| {
            let ended = || {
                let ended = operators.ended(region_id)?;
                let status = match ended.end {
                    End::Success => OperatorStatus::SUCCESS,
                    End::Timeout => OperatorStatus::TIMEOUT,
                    End::Cancelled(_) => OperatorStatus::CANCEL,
                };
                Some((ended.operator.reason, status))
            };
            let running = operators.running(region_id);
            let running = running.map(|running| (running.reason, OperatorStatus::RUNNING));
            running.or_else(ended)
        });
        let (reason, status) =
            found.ok_or_else(|| Error::RegionNotFound("Not Found".to_owned()))?;
        let mut response = GetOperatorResponse::default();
        response.set_region_id(region_id);
        response.set_status(status);
        response.set_desc(reason.name().into());
        response.set_kind(reason.kind().name().into());
        Ok(response)
    }
}

/// Limits of 0 and below are none.
fn limit_of(limit: i32) -> usize {
    match usize::try_from(limit) {
        Ok(limit) if limit > 0 => limit,
        _ => usize::MAX,
    }
}

fn region_message(info: &RegionInfo) -> pdpb::Region {
    let mut region = pdpb::Region::default();
    region.set_region(info.region.clone());
    // An unknown leader is an empty peer: lists of leaders are parallel to those of regions.
    region.set_leader(info.known_leader().cloned().unwrap_or_default());
    region.set_down_peers(info.down_peers.clone().into());
    region.set_pending_peers(info.pending_peers.clone().into());
    region
}

fn query_message(info: &RegionInfo) -> RegionResponse {
    let mut region = RegionResponse::default();
    region.set_region(info.region.clone());
    if let Some(leader) = info.known_leader() {
        region.set_leader(leader.clone());
    }
    region.set_down_peers(info.down_peers.clone().into());
    region.set_pending_peers(info.pending_peers.clone().into());
    region
}

/// No region is no error: clients try again.
fn region_response(info: Option<&RegionInfo>) -> GetRegionResponse {
    let mut response = GetRegionResponse::default();
    if let Some(info) = info {
        response.set_region(info.region.clone());
        if let Some(leader) = info.known_leader() {
            response.set_leader(leader.clone());
        }
        response.set_down_peers(info.down_peers.clone().into());
        response.set_pending_peers(info.pending_peers.clone().into());
    }
    response
}

/// Returns `done` as a percentage of `all`; 100 if there is nothing to do.
pub(super) fn percentage(done: usize, all: usize) -> u64 {
    // A message has far fewer ids or keys than would overflow this.
    let percentage = (done * 100).checked_div(all).unwrap_or(100);
    percentage.try_into().unwrap_or_default()
}
