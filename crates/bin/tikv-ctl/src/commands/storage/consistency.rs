//! `tikv-ctl consistency-check`: asks the leader of each region to compare its replicas.

use anyhow::{Context as _, bail};
use grpcio::{CallOption, RpcStatusCode};
use kvproto::debugpb::{DebugClient, RegionConsistencyCheckRequest};
use serde_json::json;

use crate::connect::cluster::Cluster;
use crate::connect::pd_api::PdApi;
use crate::flags::{Style, Target};
use crate::text::output::Output;
use crate::text::progress::{Progress, time_left, time_left_words};

/// A region is tried this many times while its leader changes.
const ATTEMPTS: usize = 5;

/// Checks `regions`, or all regions if it is empty.
pub(crate) async fn run(
    mut regions: Vec<u64>,
    style: Style,
    target: &Target,
) -> anyhow::Result<Output> {
    let pd_api = PdApi::connect_patiently(target)?;
    let cluster = Cluster::connect(target).await?;
    if regions.is_empty() {
        crate::commands::regions::list::each(&pd_api, |region| regions.push(region.id))?;
    }
    let mut progress = Progress::begin(style)?;
    let (total, mut problems) = (regions.len(), Vec::new());
    for (done, region_id) in regions.into_iter().enumerate() {
        if progress.is_interrupted() {
            problems.push(format!("interrupted after {done} regions"));
            break;
        }
        if let Err(error) = check(&cluster, &pd_api, region_id, &progress).await {
            problems.push(format!("region {region_id}: {error:#}"));
        }
        let (done, waited) = (done + 1, progress.waited());
        let left = time_left_words(time_left(total as u64, (total - done) as u64, waited));
        if done < total {
            let line = format!("checked {done} of {total} regions{left}");
            progress.report(&line, &json!({ "checked": done, "regions": total }));
        }
    }
    progress.end();
    if !problems.is_empty() {
        bail!("consistency check failed\n{}", problems.join("\n"));
    }
    let text = format!("all replicas agree (regions checked: {total})");
    Ok(Output::both(
        text,
        json!({ "consistent": true, "regions": total }),
    ))
}

async fn check(
    cluster: &Cluster,
    pd_api: &PdApi,
    region_id: u64,
    progress: &Progress,
) -> anyhow::Result<()> {
    let mut request = RegionConsistencyCheckRequest::default();
    request.set_region_id(region_id);
    let mut attempts = 0;
    loop {
        attempts += 1;
        let region = pd_api.region(region_id)?.context("PD does not know it")?;
        let leader = region.leader_store().context("PD knows no leader")?;
        let (store, _) = cluster.store(leader).await?;
        let client = DebugClient::new(cluster.channel(&store));
        // The duration depends on the size of the region, and the leader bounds it.
        let call = client.check_region_consistency_async_opt(&request, CallOption::default())?;
        let status = match call.await {
            Err(grpcio::Error::RpcFailure(status)) => status,
            result => return Ok(result.map(drop)?),
        };
        let is_final = status.code() != RpcStatusCode::FAILED_PRECONDITION;
        if is_final || attempts == ATTEMPTS || !progress.pause().await {
            bail!("{}", status.message());
        }
    }
}
