//! Scatters a group of related regions, such as those of a new table.
//!
//! Balancing considers a store's total data. A hundred empty regions have almost no weight there,
//! so they would stay on the 3 stores of their parent region until those carry the table's entire
//! load. A client that creates many regions therefore requests a scatter and names their group.
//! Each region moves to the stores that its group has used least, provided that its isolation does
//! not decrease. Store limits do not delay it.

use std::collections::{BTreeMap, BTreeSet};

use crate::build;
use crate::cluster::{ClusterView, Region, Store};
use crate::index::RegionIndex;
use crate::operator::{Operator, Reason};
use crate::operators::Operators;
use crate::plan::Planner;

/// The placement of a scatter group's regions.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Spread {
    /// The stores of each region's replicas and of its leader, by region id.
    places: BTreeMap<u64, (BTreeSet<u64>, u64)>,
    /// The replica count by store id.
    replicas: BTreeMap<u64, u64>,
    /// The leader count by store id.
    leaders: BTreeMap<u64, u64>,
}

impl Spread {
    fn of(counts: &BTreeMap<u64, u64>, store_id: u64) -> u64 {
        counts.get(&store_id).copied().unwrap_or_default()
    }

    /// Removes a region's placement, so that a region scattered again counts only once.
    fn forget(&mut self, region_id: u64) {
        let Some((stores, leader)) = self.places.remove(&region_id) else {
            return;
        };
        for store_id in stores {
            *self.replicas.entry(store_id).or_default() -= 1;
        }
        *self.leaders.entry(leader).or_default() -= 1;
    }

    fn count(&mut self, region_id: u64, stores: BTreeSet<u64>, leader: u64) {
        for store_id in &stores {
            *self.replicas.entry(*store_id).or_default() += 1;
        }
        *self.leaders.entry(leader).or_default() += 1;
        self.places.insert(region_id, (stores, leader));
    }
}

/// The result of [`scatter`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Scattered {
    /// The operators to start. A region that is already placed well has none.
    pub operators: Vec<Operator>,
    /// The rejected regions: those that are unknown, are not healthy and fully replicated, or have
    /// another operator.
    pub refused: Vec<u64>,
}

/// Plans the placement of `regions`, which belong to the group that `spread` tracks.
pub fn scatter(
    view: &ClusterView,
    operators: &Operators,
    regions: &[u64],
    spread: &mut Spread,
) -> Scattered {
    let index = RegionIndex::of(view);
    scatter_with(
        Planner::new(view, &index, operators),
        operators,
        regions,
        spread,
    )
}

pub(crate) fn scatter_with(
    mut planner: Planner<'_>,
    operators: &Operators,
    regions: &[u64],
    spread: &mut Spread,
) -> Scattered {
    let view = planner.view;
    let mut scattered = Scattered::default();
    for region_id in regions {
        let region = view.regions.get(region_id);
        let placed = match operators.running(*region_id) {
            // A repeated request succeeds, because the region is already being scattered.
            Some(running) if running.reason == Reason::Scatter => continue,
            Some(_) => None,
            None => region.and_then(|region| place(&planner, region, spread)),
        };
        match placed {
            Some(operator) if operator.steps.is_empty() => {}
            Some(operator) => {
                planner.expect(&operator);
                scattered.operators.push(operator);
            }
            None => scattered.refused.push(*region_id),
        }
    }
    scattered
}

/// Returns the operator, possibly without steps, that moves a region to its best placement. Returns
/// `None` if the region is not healthy and fully replicated.
fn place(planner: &Planner<'_>, region: &Region, spread: &mut Spread) -> Option<Operator> {
    let view = planner.view;
    if !planner.is_sound(region) || !planner.is_replicated(region) {
        return None;
    }
    spread.forget(region.id);
    let mut placed = region.clone();
    let mut voters = Vec::new();
    for peer in &region.peers {
        let better = better_store(planner, (region, &placed), spread, peer.store_id);
        if let Some(better) = better {
            placed = build::moved(&placed, peer.store_id, better);
        }
        voters.extend(peer.will_vote().then_some(better.unwrap_or(peer.store_id)));
    }
    let present = region.leading()?.store_id;
    let leads = |store_id: u64| {
        let led = Spread::of(&spread.leaders, store_id);
        let is_new = store_id != present;
        let is_cold = is_new && view.stores.get(&store_id).is_some_and(|it| it.warming_up);
        let penalty = planner.leader_penalty(&placed, store_id);
        (!view.may_lead(store_id), penalty, is_cold, led, is_new)
    };
    let leader = voters.into_iter().min_by_key(|store_id| leads(*store_id))?;
    let steps = build::steps_to(planner, region, &placed)?;
    let mut operator = Operator::new(region, Reason::Scatter, steps);
    build::end_with_leader(&mut operator, region, leader);
    let stores = placed.peers.iter().map(|peer| peer.store_id);
    spread.count(region.id, stores.collect(), leader);
    Some(operator)
}

/// Returns a store that the group has used less than `present`. `placed` is the region after the
/// moves so far.
fn better_store(
    planner: &Planner<'_>,
    (region, placed): (&Region, &Region),
    spread: &Spread,
    present: u64,
) -> Option<u64> {
    let view = planner.view;
    let is_as_good = |store: &&Store| {
        store.is_connected()
            && !store.busy
            && region.on_store(store.id).is_none()
            && planner.can_replace(placed, present, store)
    };
    let used = |store_id: u64| Spread::of(&spread.replicas, store_id);
    let score = |store: &Store| planner.loads.region_score(store, 0);
    let candidates = view.stores.values().filter(is_as_good);
    let least = candidates.min_by(|one, other| {
        let by_group = used(one.id).cmp(&used(other.id));
        by_group.then(score(one).total_cmp(&score(other)))
    })?;
    (used(least.id) < used(present)).then_some(least.id)
}
