//! Growth from one voter, with which every real cluster starts.
//!
//! A sole voter commits its conf changes without any other store. If it forgets them in a power
//! loss, it elects itself beside the leader that the new voters have elected.

use std::sync::Arc;
use std::time::Duration;

use kvproto::metapb::PeerRole;

use crate::cluster::{Cluster, STORES};
use crate::pd_cluster::Route;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The last messages of a crashed store have arrived after this time.
const DELIVERY: Duration = Duration::from_secs(10);
/// The store of the first voter.
const FIRST_STORE: u64 = 1;

/// How the first region gets its voters.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Start {
    ThreeVoters,
    /// PD adds the other voters while clients work and faults are injected.
    GrowingUnderFaults,
    /// PD adds the other voters first, see [`crash_first_voter`].
    GrowingIdle,
}

impl Start {
    pub(crate) fn voters(self) -> u64 {
        match self {
            Start::ThreeVoters => 3,
            Start::GrowingUnderFaults | Start::GrowingIdle => 1,
        }
    }
}

/// Crashes the first voter as soon as its idle region has three voters, and restarts it when
/// another store leads. Any write before the crash would persist the commit index.
pub(crate) async fn crash_first_voter(cluster: &Arc<Cluster>) {
    let has_grown = |route: &Route| {
        let peers = route.region.get_peers();
        peers.len() >= 3 && peers.iter().all(|it| it.get_role() == PeerRole::Voter)
    };
    let grown = until(cluster, has_grown).await.region;
    cluster.log_event(format!(
        "store {FIRST_STORE} crashes after its region has grown"
    ));
    cluster.count("first voter crashed after growth");
    cluster.crash(FIRST_STORE);
    // If the crash has overtaken the commit of the last conf change, the other peers stay in the
    // joint state, whose quorum needs the first voter.
    let knows_growth = |store_id| {
        let store = cluster.running(store_id);
        let region = store.and_then(|it| it.storage.engine().region(grown.get_id()));
        let conf_ver = region.map(|it| it.get_region_epoch().get_conf_ver());
        conf_ver >= Some(grown.get_region_epoch().get_conf_ver())
    };
    let clock = &cluster.runtime.clock;
    let delivered = clock.now() + DELIVERY;
    let is_stuck = || clock.now() > delivered && !(1..=STORES).any(knows_growth);
    let is_over = |route: &Route| route.leader.get_store_id() != FIRST_STORE || is_stuck();
    until(cluster, is_over).await;
    cluster.start(FIRST_STORE);
}

/// Waits until the route of the first region satisfies a condition.
async fn until(cluster: &Cluster, holds: impl Fn(&Route) -> bool) -> Route {
    loop {
        if let Some(route) = cluster.pd.current_route(b"").filter(&holds) {
            return route;
        }
        cluster.runtime.timer.sleep(POLL_INTERVAL).await;
    }
}
