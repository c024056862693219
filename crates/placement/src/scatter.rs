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
use crate::location;
use crate::operator::{Operator, Reason};
use crate::operators::Operators;
use crate::plan::Planner;
use crate::step::{PeerRef, Step};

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
    if !view.is_sound(region) || region.peers.len() < planner.possible {
        return None;
    }
    spread.forget(region.id);
    let mut stores: Vec<u64> = region.peers.iter().map(|peer| peer.store_id).collect();
    for position in 0..stores.len() {
        if let Some(better) = better_store(planner, region, spread, &stores, position) {
            stores[position] = better;
        }
    }
    let present = region.leading()?.store_id;
    let leads = |store_id: u64| {
        let led = Spread::of(&spread.leaders, store_id);
        let is_new = store_id != present;
        let is_cold = is_new && view.stores.get(&store_id).is_some_and(|it| it.warming_up);
        (!view.may_lead(store_id), is_cold, led, is_new)
    };
    let leader = stores
        .iter()
        .copied()
        .min_by_key(|store_id| leads(*store_id))?;

    let goal: BTreeSet<u64> = stores.into_iter().collect();
    let steps = build::steps(planner, region, &goal)?;
    let mut operator = Operator::new(region, Reason::Scatter, steps);
    if operator.outcome(region).1 != Some(leader) {
        let known = region.on_store(leader).map(PeerRef::from);
        // A new replica gets its id in `Operator::assign_ids`.
        let new = PeerRef {
            store_id: leader,
            peer_id: 0,
        };
        operator
            .steps
            .push(Step::TransferLeader(known.unwrap_or(new)));
    }
    spread.count(region.id, goal, leader);
    Some(operator)
}

/// Returns a store that the group has used less than the one at `position`.
fn better_store(
    planner: &Planner<'_>,
    region: &Region,
    spread: &Spread,
    stores: &[u64],
    position: usize,
) -> Option<u64> {
    let view = planner.view;
    let isolation = location::isolation(view, stores);
    let mut others = stores.to_vec();
    let present = others.remove(position);
    let is_as_good = |store: &&Store| {
        let then: Vec<u64> = others.iter().copied().chain([store.id]).collect();
        store.is_connected()
            && !store.busy
            && location::could_hold(view, region, &others, store)
            && location::can_be_led(&others, store)
            && location::isolation(view, &then) >= isolation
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
