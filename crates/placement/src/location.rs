//! Selects the store for a new replica.
//!
//! Selection has two stages. The first considers only lasting properties: the store's location, its
//! free space and its state. Of the eligible stores it keeps those with the best isolation. The
//! second considers temporary conditions: a restart, too many snapshots, an exhausted store limit.
//! If no store passes it, the region *waits*. With a single stage, a 2-minute outage of the best
//! store would move data to a worse location and back again.

use std::collections::BTreeMap;

use crate::cluster::{ClusterView, Region, Store, StoreState};
use crate::limits::Direction;
use crate::plan::Planner;

/// The result of selecting a store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Choice {
    /// The selected store.
    Store(u64),
    /// A suitable store exists but is temporarily unavailable.
    Later,
    /// No store can hold the replica.
    Nowhere,
}

/// Returns the isolation score of a set of stores. Each pair counts by the first location label
/// that differs, 100 times more for each wider level. A missing label does not count as a
/// difference.
pub(crate) fn isolation(view: &ClusterView, stores: &[u64]) -> u64 {
    let labels = &view.settings.location_labels;
    if labels.is_empty() {
        return 0;
    }
    let mut sum: u64 = 0;
    for (position, one) in stores.iter().enumerate() {
        for other in &stores[position + 1..] {
            if let Some(label) = first_difference(view, *one, *other) {
                let depth = u32::try_from(labels.len() - label - 1).unwrap_or(u32::MAX);
                sum = sum.saturating_add(100u64.saturating_pow(depth));
            }
        }
    }
    sum
}

fn first_difference(view: &ClusterView, one: u64, other: u64) -> Option<usize> {
    let nothing = BTreeMap::new();
    let of = |id| {
        let store = view.stores.get(&id);
        store.map_or(&nothing, |store| &store.labels)
    };
    let (one, other) = (of(one), of(other));
    let mut labels = view.settings.location_labels.iter();
    labels.position(|label| match (one.get(label), other.get(label)) {
        (Some(one), Some(other)) => !one.eq_ignore_ascii_case(other),
        _ => false,
    })
}

/// Returns whether a replica on `candidate` satisfies the isolation level with those on `keep`.
fn is_isolated(view: &ClusterView, candidate: u64, keep: &[u64]) -> bool {
    let settings = &view.settings;
    let level = &settings.isolation_level;
    let mut labels = settings.location_labels.iter();
    let Some(level) = labels.position(|label| label == level) else {
        return true;
    };
    let mut others = keep.iter();
    others
        .all(|other| first_difference(view, candidate, *other).is_some_and(|label| label <= level))
}

/// Returns whether the store's lasting properties allow a replica of the region next to those on
/// `keep`.
pub(crate) fn could_hold(view: &ClusterView, region: &Region, keep: &[u64], store: &Store) -> bool {
    store.state == StoreState::Up
        && !view.is_dead(store.id)
        && !store.is_reserved()
        && !store.is_low_on_space(&view.settings)
        && region.on_store(store.id).is_none()
        && !keep.contains(&store.id)
        && is_isolated(view, store.id, keep)
}

/// Returns whether moving one replica would improve the isolation of a region.
pub(crate) fn can_improve(view: &ClusterView, region: &Region) -> bool {
    if view.settings.location_labels.is_empty() {
        return false;
    }
    let stores: Vec<u64> = region.peers.iter().map(|peer| peer.store_id).collect();
    let now = isolation(view, &stores);
    stores.iter().any(|from| {
        let others = stores.iter().copied().filter(|store| store != from);
        let keep: Vec<u64> = others.collect();
        let is_apart = |other: &u64| first_difference(view, *from, *other) == Some(0);
        let is_better = |to: &Store| {
            could_hold(view, region, &keep, to)
                && isolation(view, &[&keep[..], &[to.id]].concat()) > now
        };
        !keep.iter().all(is_apart) && view.stores.values().any(is_better)
    })
}

/// Returns `false` if a replica here would be the only one, and thus the leader, on a store that
/// must not have leaders.
pub(crate) fn can_be_led(keep: &[u64], store: &Store) -> bool {
    store.may_lead || !keep.is_empty()
}

/// Returns whether the store's temporary conditions allow a new replica now.
pub(crate) fn takes_now(planner: &Planner<'_>, region: &Region, store: &Store) -> bool {
    let (view, settings) = (planner.view, &planner.view.settings);
    let pending = planner.loads.of(store.id).pending;
    store.is_connected()
        && !store.busy
        && store.snapshots <= settings.max_snapshots
        && (settings.max_pending_peers == 0 || pending <= settings.max_pending_peers)
        && planner
            .limits
            .allows(store, Direction::Add, region.weight_mib(), view.now)
}

/// Selects the store for a new replica next to those on `keep`.
pub(crate) fn choose(planner: &Planner<'_>, region: &Region, keep: &[u64]) -> Choice {
    let view = planner.view;
    let isolation_with = |store: &Store| {
        let together: Vec<u64> = keep.iter().copied().chain([store.id]).collect();
        isolation(view, &together)
    };
    let stores = view.stores.values();
    let lasting: Vec<(u64, &Store)> = stores
        .filter(|store| could_hold(view, region, keep, store))
        .map(|store| (isolation_with(store), store))
        .collect();
    let Some(best) = lasting.iter().map(|(isolated, _)| *isolated).max() else {
        return Choice::Nowhere;
    };
    let ready = lasting
        .into_iter()
        .filter(|(isolated, store)| *isolated == best && takes_now(planner, region, store));
    let score = |store: &Store| planner.loads.region_score(store, 0);
    let least = ready.min_by(|(_, one), (_, other)| {
        let by_eligibility = can_be_led(keep, other).cmp(&can_be_led(keep, one));
        by_eligibility.then(score(one).total_cmp(&score(other)))
    });
    least.map_or(Choice::Later, |(_, store)| Choice::Store(store.id))
}
