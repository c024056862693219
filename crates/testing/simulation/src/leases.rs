//! Lease safety: once a store becomes the leader of a region, no other store serves lease reads for
//! it, regardless of clock drift and pauses.
//!
//! A client would observe a stale read only by asking the right store at the right moment, so the
//! leases are checked directly after every election.

use kv::{Engine as _, Snapshot as _};
use kvproto::kvrpcpb::Context;
use kvproto::metapb::Region;
use txn_types::TimeStamp;

use crate::cluster::Cluster;
use crate::pd_cluster::overlap;

/// Checks the leases right after `winner` has won the election of `term`. Its votes may have been
/// queued while it was paused, so a later term may have begun, whose leader may hold a lease.
pub(crate) fn check(cluster: &Cluster, region_id: u64, winner: u64, term: u64) {
    for store_id in cluster.stores().into_iter().filter(|it| *it != winner) {
        let leased_in = lease_term(cluster, region_id, store_id);
        assert!(
            leased_in.is_none_or(|leased_in| leased_in > term),
            "store {store_id} still has a lease on region {region_id}, which store {winner} leads"
        );
    }
    check_parent(cluster, region_id, winner);
}

/// Checks the parent region too: the leader of the parent may not have applied the split yet.
fn check_parent(cluster: &Cluster, region_id: u64, winner: u64) {
    let region_of = |store_id, id| cluster.running(store_id)?.storage.engine().region(id);
    let Some(led) = region_of(winner, region_id) else {
        return;
    };
    for route in cluster.pd.routes() {
        let id = route.region.get_id();
        for store_id in cluster.stores().into_iter().filter(|it| *it != winner) {
            let is_former = |it: &Region| is_before(it, &led) && overlap(it, &led);
            assert!(
                !region_of(store_id, id).as_ref().is_some_and(is_former)
                    || lease_term(cluster, id, store_id).is_none(),
                "store {store_id} still has a lease on region {id}, part of which store {winner} leads"
            );
        }
    }
}

fn is_before(region: &Region, other: &Region) -> bool {
    region.get_region_epoch().get_version() < other.get_region_epoch().get_version()
}

/// Returns the term in which a store would serve a lease read, if it would.
fn lease_term(cluster: &Cluster, region_id: u64, store_id: u64) -> Option<u64> {
    let store = cluster.running(store_id)?;
    let engine = store.storage.engine();
    let region = engine.region(region_id)?;
    let mut peers = region.get_peers().iter();
    let me = peers.find(|peer| peer.get_store_id() == store_id)?;
    let mut ctx = Context::default();
    ctx.set_region_id(region_id);
    ctx.set_region_epoch(region.get_region_epoch().clone());
    ctx.set_peer(me.clone());
    let snapshot = engine.memory_snapshot(&ctx, TimeStamp::max(), None);
    Some(snapshot?.ok()?.term()?.get())
}
