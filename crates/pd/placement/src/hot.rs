//! The hot region scheduler: spreads the regions that have traffic.
//!
//! A store's load is the sum over its hot regions, wherever their traffic was measured. So a move
//! counts at once, and is not repeated until the statistics show it. There are two loads: that of
//! the leaders, and the writes that every replica applies.
//!
//! 1. A region moves from a store well above the mean, and only if it is much smaller than the gap
//!    to its target. So noise in the rates undoes no move.
//! 2. Writes are balanced by moving followers, which leaves the leaders' load alone.
//! 3. The balancers move a hot region only where this scheduler would not move it from.

use std::collections::{BTreeMap, BTreeSet};

use crate::build;
use crate::cluster::{ClusterView, Region, Role, Store};
use crate::limits::Direction;
use crate::location;
use crate::operator::{Operator, Reason};
use crate::plan::Planner;
use crate::step::Step;

/// A store gives up load above this multiple of the mean.
const SOURCE_RATIO: f64 = 1.15;
/// The balancers add load to a store up to this multiple of the mean.
const TARGET_RATIO: f64 = 1.1;
/// The gap between two stores must be this multiple of the load that moves.
const GAP_RATIO: f64 = 1.5;
/// A smaller gap is not worth a move.
const GAP_MIN: f64 = 64.0;
/// A merge must not create a region with this much load.
const MERGED_LOAD_MAX: f64 = 128.0;
/// The number of a store's regions that one search looks at, the hottest first.
const TRIES: usize = 64;

/// The sustained load of a region, in requests per second.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub struct RegionLoad {
    /// The reads that the leader serves.
    pub read: f64,
    /// The writes.
    pub write: f64,
}

/// The input of the hot region scheduler.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct HotRegions {
    /// The load of each hot region, by id.
    pub loads: BTreeMap<u64, RegionLoad>,
    /// Maximum number of concurrent operators.
    pub limit: usize,
    /// The replicas of a larger region are not moved for its load.
    pub size_mib_max: u64,
}

impl HotRegions {
    /// Returns whether two regions together have too much load to be merged.
    pub(crate) fn forbid_merge(&self, regions: [&Region; 2]) -> bool {
        let loads = regions.iter().filter_map(|it| self.loads.get(&it.id));
        loads.map(|it| Work::Leading.of(it)).sum::<f64>() >= MERGED_LOAD_MAX
    }
}

/// The two kinds of load on a store.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Work {
    Leading,
    Applying,
}

impl Work {
    fn of(self, load: &RegionLoad) -> f64 {
        match self {
            Work::Leading => load.read + load.write,
            Work::Applying => load.write,
        }
    }
}

/// The loads of the stores, including the effects of the operators.
#[derive(Default)]
pub(crate) struct Heat(BTreeMap<(Work, u64), f64>);

impl Heat {
    pub(crate) fn new(view: &ClusterView, hot: &HotRegions) -> Heat {
        let mut heat = Heat::default();
        for (region_id, load) in &hot.loads {
            if let Some(region) = view.regions.get(region_id) {
                heat.count(load, placement(region), 1.0);
            }
        }
        heat
    }

    pub(crate) fn expect(&mut self, hot: &HotRegions, region: &Region, operator: &Operator) {
        if let Some(load) = hot.loads.get(&region.id) {
            self.count(load, placement(region), -1.0);
            self.count(load, operator.outcome(region), 1.0);
        }
    }

    fn count(&mut self, load: &RegionLoad, at: (BTreeSet<u64>, Option<u64>), sign: f64) {
        let applying = at.0.into_iter().map(|id| (Work::Applying, id));
        for (work, store_id) in applying.chain(at.1.map(|id| (Work::Leading, id))) {
            *self.0.entry((work, store_id)).or_default() += sign * work.of(load);
        }
    }

    fn of(&self, work: Work, store_id: u64) -> f64 {
        self.0.get(&(work, store_id)).copied().unwrap_or_default()
    }
}

fn placement(region: &Region) -> (BTreeSet<u64>, Option<u64>) {
    let stores = region.peers.iter().map(|peer| peer.store_id);
    (stores.collect(), region.leading().map(|it| it.store_id))
}

/// Returns the stores that can share `work`, and their mean load.
fn sharing<'a>(planner: &Planner<'a>, work: Work) -> (Vec<&'a Store>, f64) {
    let mut stores = planner.serving();
    stores.retain(|store| store.may_lead || work == Work::Applying);
    let sum: f64 = stores.iter().map(|it| planner.heat.of(work, it.id)).sum();
    let mean = sum / stores.len().max(1) as f64;
    (stores, mean)
}

/// Returns whether a balancer may move a region's `work` between two stores.
pub(crate) fn allows(planner: &Planner<'_>, region: &Region, work: Work, way: [u64; 2]) -> bool {
    let Some(load) = planner.index.hot.loads.get(&region.id) else {
        return true;
    };
    let [from, to] = way.map(|store_id| planner.heat.of(work, store_id));
    let limit = (sharing(planner, work).1 * TARGET_RATIO).max(from);
    work.of(load) == 0.0 || to + work.of(load) <= limit.max(GAP_MIN)
}

/// Returns the next operator that spreads the load.
pub(crate) fn next(planner: &Planner<'_>, is_busy: &dyn Fn(u64) -> bool) -> Option<Operator> {
    let settings = &planner.view.settings;
    let transfers = settings.leader_limit > 0 && !settings.off.contains(&Reason::HotLeader);
    let moves = settings.region_limit > 0 && !settings.off.contains(&Reason::HotPeer);
    let kinds: [(bool, Work, Build); 3] = [
        (transfers, Work::Leading, transfer),
        (transfers && moves, Work::Leading, move_leader),
        (moves, Work::Applying, move_follower),
    ];
    let mut enabled = kinds.into_iter().filter(|(is_on, ..)| *is_on);
    enabled.find_map(|(_, work, build)| search(planner, is_busy, work, build))
}

/// Builds the operator that moves load of a region from the first store to the second.
type Build = fn(&Planner<'_>, &Region, &Store, &Store) -> Option<Operator>;

fn search(
    planner: &Planner<'_>,
    is_busy: &dyn Fn(u64) -> bool,
    work: Work,
    build: Build,
) -> Option<Operator> {
    let load = |store: &Store| planner.heat.of(work, store.id);
    let (mut stores, mean) = sharing(planner, work);
    stores.sort_by(|one, other| load(one).total_cmp(&load(other)));
    let sources = stores.iter().rev();
    for from in sources.take_while(|it| load(it) > (mean * SOURCE_RATIO).max(GAP_MIN)) {
        let hot = planner.index.hot.loads.iter().filter_map(|(id, load)| {
            let region = planner.view.regions.get(id)?;
            let leads = region.leader == Some(region.on_store(from.id)?.id);
            let is_wanted = leads == (work == Work::Leading) && work.of(load) > 0.0;
            (is_wanted && !is_busy(*id)).then_some((work.of(load), region))
        });
        let mut hot: Vec<(f64, &Region)> = hot.collect();
        hot.sort_by(|one, other| other.0.total_cmp(&one.0));
        for to in stores.iter().filter(|it| load(from) - load(it) >= GAP_MIN) {
            let gap = load(from) - load(to);
            let small = hot.iter().filter(|(load, _)| load * GAP_RATIO <= gap);
            let mut movable = small.take(TRIES).filter(|(_, it)| planner.is_movable(it));
            if let Some(operator) = movable.find_map(|(_, it)| build(planner, it, from, to)) {
                return Some(operator);
            }
        }
    }
    None
}

fn transfer(planner: &Planner<'_>, region: &Region, _: &Store, to: &Store) -> Option<Operator> {
    let next = region.on_store(to.id).filter(|it| it.role == Role::Voter)?;
    let steps = vec![Step::TransferLeader(next.into())];
    (!to.warming_up && planner.rules_allow_leader(region, to.id))
        .then(|| Operator::new(region, Reason::HotLeader, steps))
}

fn move_leader(
    planner: &Planner<'_>,
    region: &Region,
    from: &Store,
    to: &Store,
) -> Option<Operator> {
    let goal = build::with_leader(&build::moved(region, from.id, to.id), to.id);
    if to.warming_up || planner.leader_penalty(&goal, to.id) > 0 {
        return None;
    }
    let mut operator = move_follower(planner, region, from, to)?;
    build::end_with_leader(&mut operator, region, to.id);
    Some(operator)
}

fn move_follower(
    planner: &Planner<'_>,
    region: &Region,
    from: &Store,
    to: &Store,
) -> Option<Operator> {
    let (size, now) = (region.weight_mib(), planner.view.now);
    let can_move = size <= planner.index.hot.size_mib_max
        && planner.limits.allows(from, Direction::Remove, size, now)
        && location::takes_now(planner, region, to)
        && planner.can_replace(region, from.id, to);
    let goal = can_move.then(|| build::moved(region, from.id, to.id))?;
    let steps = build::steps_to(planner, region, &goal)?;
    Some(Operator::new(region, Reason::HotPeer, steps))
}
