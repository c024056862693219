//! The balance-leader and balance-region schedulers.
//!
//! A move is planned only if the source's score is still at least the target's afterwards, with
//! some tolerance on both sides. Every move therefore brings two stores closer, no move is worth
//! undoing, and a balanced cluster is idle. The effects of running operators are counted as if they
//! had finished ([`Loads`](crate::load::Loads)).
//!
//! A store may have a million regions of which none can move. Each search therefore samples a few,
//! starting at a different offset in every round.

use std::collections::{BTreeMap, BTreeSet};

use crate::build;
use crate::cluster::{Region, Role, Store};
use crate::hot::{self, Work};
use crate::limits::Direction;
use crate::location;
use crate::operator::{Operator, Reason};
use crate::plan::Planner;
use crate::step::Step;

/// Number of a store's regions that one search samples.
const TRIES: usize = 128;
/// The maximum tolerance: how many leaders a store may have above or below the others.
const LEADER_SLACK_MAX: i64 = 4;
/// Below that maximum, the tolerance grows by 1 for this many leaders of an average store.
const LEADERS_PER_SLACK: i64 = 16;
/// The region tolerance, as a fraction of the region count of the largest store.
const REGION_SLACK: f64 = 0.005;

/// Which regions of a store a search looks at.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Among {
    Leaders,
    Peers,
}

/// Samples of the regions that may be moved.
pub(crate) struct Movable<'a, 'b> {
    is_busy: &'b dyn Fn(u64) -> bool,
    /// The samples that were taken so far, by store.
    samples: BTreeMap<(u64, Among), Vec<&'a Region>>,
    /// The regions that have got an operator in this plan.
    taken: BTreeSet<u64>,
}

impl<'a, 'b> Movable<'a, 'b> {
    pub(crate) fn new(is_busy: &'b dyn Fn(u64) -> bool) -> Self {
        Movable {
            is_busy,
            samples: BTreeMap::new(),
            taken: BTreeSet::new(),
        }
    }

    /// Returns a matching region from a sample of the store's regions.
    fn some(
        &mut self,
        planner: &Planner<'a>,
        (store_id, among): (u64, Among),
        matches: impl Fn(&Region) -> bool,
    ) -> Option<&'a Region> {
        let store = planner.index.by_store.get(&store_id)?;
        let sample = self.samples.entry((store_id, among)).or_insert_with(|| {
            let ids = match among {
                Among::Leaders => &store.leaders,
                Among::Peers => &store.peers,
            };
            let regions = planner.sample(ids, TRIES);
            let is_free = |it: &&Region| !(self.is_busy)(it.id) && planner.is_movable(it);
            regions.filter(is_free).collect()
        });
        let mut sample = sample.iter().copied();
        sample.find(|region| matches(region) && !self.taken.contains(&region.id))
    }
}

/// Returns the next balance-leader operator.
pub(crate) fn leader<'a>(planner: &Planner<'a>, movable: &mut Movable<'a, '_>) -> Option<Operator> {
    let mut stores = planner.serving();
    stores.retain(|store| store.may_lead);
    let leaders: i64 = stores
        .iter()
        .map(|store| planner.loads.of(store.id).leaders)
        .sum();
    let average = leaders
        / i64::try_from(stores.len())
            .ok()
            .filter(|count| *count > 0)?;
    let slack = 1 + (average / LEADERS_PER_SLACK).min(LEADER_SLACK_MAX);
    let score = |store: &Store, more| planner.loads.leader_score(store, more);
    for (from, to) in pairs(&stores, &score) {
        if to.warming_up || score(from, -slack) < score(to, slack) {
            continue;
        }
        let votes_there = |region: &Region| {
            let peer = region.on_store(to.id);
            peer.is_some_and(|peer| peer.role == Role::Voter)
                && planner.rules_allow_leader(region, to.id)
                && hot::allows(planner, region, Work::Leading, [from.id, to.id])
        };
        let Some(region) = movable.some(planner, (from.id, Among::Leaders), votes_there) else {
            continue;
        };
        let next = region.on_store(to.id)?;
        let steps = vec![Step::TransferLeader(next.into())];
        movable.taken.insert(region.id);
        return Some(Operator::new(region, Reason::BalanceLeader, steps));
    }
    None
}

/// Returns the next balance-region operator.
pub(crate) fn region<'a>(planner: &Planner<'a>, movable: &mut Movable<'a, '_>) -> Option<Operator> {
    let view = planner.view;
    let stores = planner.serving();
    let tolerance = tolerance(planner, &stores);
    let score = |store: &Store, more| planner.loads.region_score(store, more);
    for (from, to) in pairs(&stores, &score) {
        if score(from, -tolerance) < score(to, tolerance) {
            continue;
        }
        let can_move = |region: &Region| {
            let size = i64::try_from(region.weight_mib()).unwrap_or(i64::MAX);
            let margin = tolerance.max(size);
            // The load of a hot leader would go to whichever voter takes over.
            let is_hot_leader = planner.index.hot.loads.contains_key(&region.id)
                && region.leading().is_some_and(|it| it.store_id == from.id);
            let can_remove =
                planner
                    .limits
                    .allows(from, Direction::Remove, region.weight_mib(), view.now);
            can_remove
                && !is_hot_leader
                && score(from, -margin) >= score(to, margin)
                && region.on_store(to.id).is_none()
                && location::takes_now(planner, region, to)
                && planner.can_replace(region, from.id, to)
                && hot::allows(planner, region, Work::Applying, [from.id, to.id])
        };
        let follows = |region: &Region| {
            let leader = region.leading();
            leader.is_some_and(|leader| leader.store_id != from.id) && can_move(region)
        };
        let peers = (from.id, Among::Peers);
        // Prefer a follower: moving it needs no leader transfer.
        let follower = movable.some(planner, peers, follows);
        let Some(region) = follower.or_else(|| movable.some(planner, peers, can_move)) else {
            continue;
        };
        let goal = build::moved(region, from.id, to.id);
        movable.taken.insert(region.id);
        let steps = build::steps_to(planner, region, &goal)?;
        return Some(Operator::new(region, Reason::BalanceRegion, steps));
    }
    None
}

/// Returns all pairs of a source and a target with a lower score, highest source and lowest target
/// first.
fn pairs<'a>(
    stores: &[&'a Store],
    score: &impl Fn(&Store, i64) -> f64,
) -> Vec<(&'a Store, &'a Store)> {
    let mut sorted = stores.to_vec();
    sorted.sort_by(|one, other| score(other, 0).total_cmp(&score(one, 0)));
    let mut pairs = Vec::new();
    for (position, from) in sorted.iter().enumerate() {
        let emptier = sorted[position + 1..].iter().rev();
        pairs.extend(emptier.map(|to| (*from, *to)));
    }
    pairs
}

/// Returns how many MiB a store may have above or below the others.
fn tolerance(planner: &Planner<'_>, stores: &[&Store]) -> i64 {
    let loads: Vec<_> = stores
        .iter()
        .map(|store| planner.loads.of(store.id))
        .collect();
    let size: i64 = loads.iter().map(|load| load.size_mib).sum();
    let peers: i64 = loads.iter().map(|load| load.peers).sum();
    let most = loads
        .iter()
        .map(|load| load.peers)
        .max()
        .unwrap_or_default();
    let average = size as f64 / peers.max(1) as f64;
    let set = planner.view.settings.tolerant_size_ratio;
    let regions = if set > 0.0 {
        set
    } else {
        (most as f64 * REGION_SLACK).max(1.0)
    };
    ((average * regions) as i64).max(1)
}
