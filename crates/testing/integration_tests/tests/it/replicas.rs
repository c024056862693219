//! Helpers that wait for a replica placement, as PD reports it.

use std::time::Duration;

use kvproto::metapb::{PeerRole, Region};
use kvproto::pdpb::{GetAllStoresRequest, GetMembersRequest, PdClient, ScanRegionsRequest};
use test_cluster::{TikvServer, Wait};

use crate::wire::pd_client_at;

const TIMEOUT: Duration = Duration::from_secs(120);
/// More than any test has.
const REGIONS_MAX: i32 = 10_000;
/// A new cluster is split at the boundaries of its keyspaces.
pub(crate) const FIRST_REGIONS: usize = 5;

/// Returns all regions known to PD, each with the address of its leader's store.
async fn regions(pd: &PdClient) -> grpcio::Result<Vec<(Region, String)>> {
    let members = pd.get_members_async(&GetMembersRequest::default());
    let members = members?.await?;
    let cluster_id = members.get_header().get_cluster_id();
    let mut request = GetAllStoresRequest::default();
    request.mut_header().set_cluster_id(cluster_id);
    let stores = pd.get_all_stores_async(&request)?.await?;
    let address = |store_id| {
        let mut stores = stores.get_stores().iter();
        let store = stores.find(|store| store.get_id() == store_id);
        store.map_or_else(String::new, |store| store.get_address().to_owned())
    };
    let mut request = ScanRegionsRequest::default();
    request.mut_header().set_cluster_id(cluster_id);
    request.set_limit(REGIONS_MAX);
    let mut response = pd.scan_regions_async(&request)?.await?;
    let regions = response.take_regions().into_iter();
    let regions = regions.map(|mut found| {
        let leader = address(found.get_leader().get_store_id());
        (found.take_region(), leader)
    });
    Ok(regions.collect())
}

/// Polls until PD knows enough regions and each satisfies the condition.
pub(crate) async fn until(
    endpoint: &str,
    (what, count): (&str, usize),
    is_so: impl Fn(&Region, &str) -> bool,
) {
    let pd = pd_client_at(endpoint);
    let mut wait = Wait::up_to(TIMEOUT);
    loop {
        // The PD leader may be changing.
        let regions = match regions(&pd).await {
            Ok(regions) => regions,
            Err(error) => {
                wait.pause(format!("{what}: {error}")).await;
                continue;
            }
        };
        let missing = regions
            .iter()
            .find(|(region, leader)| !is_so(region, leader));
        if regions.len() >= count && missing.is_none() {
            return;
        }
        let found = regions.len();
        wait.pause(format!("{what}: {found} regions, {missing:?}"))
            .await;
    }
}

/// Waits until each region of a new cluster has three voters.
pub(crate) async fn until_replicated(endpoint: &str) {
    let goal = ("three replicas", FIRST_REGIONS);
    until(endpoint, goal, |region, _| voters(region) == 3).await;
}

/// Waits until each region of a new cluster has a leader, and `server` has none of them.
pub(crate) async fn until_others_lead(server: &TikvServer, endpoint: &str) {
    let address = server.client_address().to_string();
    let is_other = |_: &Region, leader: &str| !leader.is_empty() && leader != address;

    until(endpoint, ("other leaders", FIRST_REGIONS), is_other).await;
}

/// Returns the number of voters.
pub(crate) fn voters(region: &Region) -> usize {
    let peers = region.get_peers().iter();
    peers
        .filter(|peer| peer.get_role() == PeerRole::Voter)
        .count()
}
