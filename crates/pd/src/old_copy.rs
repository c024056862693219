//! Notices that PD's data is older than its cluster, and moves ids and timestamps ahead.
//!
//! A PD that is restored from a copy, or recovered without some stores, would allocate ids and
//! timestamps a second time. The heartbeats of stores and regions show how far they have come.

use cluster_control::Floors;
use cluster_control::extension::{Extension as _, StoreProfile};
use kvproto::metapb::Region;
use pd_core::Reset;
use pd_core::recovery::ID_MARGIN;
use pd_core::state::PdState;

use crate::Result;
use crate::service::Shared;

/// The bits of a timestamp below its physical part.
const LOGICAL_BITS: u32 = 18;

/// A store hears of the TSO every 10 s, and saves what it has heard once a minute.
const TSO_MARGIN_MS: u64 = 70_000;

/// Continues above the floors that a store has reported.
pub(crate) async fn check_floors(shared: &Shared, store_id: u64, floors: Floors) {
    // The id floor is the next id of some earlier moment, which may still be unallocated.
    check_id(shared, store_id, floors.id.saturating_sub(1)).await;

    if floors.tso_ms > shared.oracle.moment().ts >> LOGICAL_BITS {
        let target_ms = floors.tso_ms.saturating_add(TSO_MARGIN_MS);
        let target = target_ms.saturating_mul(1 << LOGICAL_BITS);

        let raised = shared.oracle.reset(target, Reset::Larger).await;
        report(store_id, "timestamps", raised);
    }
}

/// Continues above the ids of a region, which may be newer than any floor.
pub(crate) async fn check_region(shared: &Shared, store_id: u64, region: &Region) {
    let peer_ids = region.get_peers().iter().map(|peer| peer.get_id());

    check_id(shared, store_id, peer_ids.fold(region.get_id(), u64::max)).await;
}

async fn check_id(shared: &Shared, store_id: u64, used_id: u64) {
    let is_behind = shared.cluster.read(|state| {
        let is_unallocated = state
            .plan_ids(1)
            .is_ok_and(|(_, next_id)| used_id >= next_id);

        // Simulators and benchmarks of PD make their ids up. Their stores have no profile.
        let store = state.stores().get(store_id);
        is_unallocated && store.is_some_and(|info| StoreProfile::of(&info.store).is_some())
    });
    if !is_behind {
        return;
    }

    let base = used_id.saturating_add(ID_MARGIN);
    let plan = move |state: &PdState| Ok((state.plan_raise_ids(base)?, ()));
    report(store_id, "ids", shared.cluster.mutate(plan).await);
}

/// After a failure, the next heartbeat tries again.
fn report(store_id: u64, what: &str, raised: Result<()>) {
    match raised {
        Ok(()) => tracing::warn!(
            store_id,
            "PD's data is an old copy: {what} continue above those that a store has seen; check PD's settings and keyspaces"
        ),
        Err(error) => tracing::warn!(store_id, %error, "failed to continue above a store's {what}"),
    }
}
