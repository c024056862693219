//! Plans the operators to start now: first leader evictions, then replica repairs, then hot
//! regions, then balancing, each within its limits.
//!
//! The plan is a pure function of the cluster view and the running operators. Nothing is planned
//! for a cluster with a single store.

use std::collections::BTreeSet;

use crate::balance::{self, Movable};
use crate::build;
use crate::cluster::{ClusterView, Region, StoreState};
use crate::evict;
use crate::hot::{self, Heat};
use crate::index::RegionIndex;
use crate::limits::{Direction, StoreLimits};
use crate::load::Loads;
use crate::operator::{Kind, Operator, Reason};
use crate::operators::Operators;
use crate::repair;
use crate::step::{PeerRef, Step};

/// Maximum number of balance operators of each kind per call. The next call sees their effects.
const MOVES_MAX: usize = 32;

/// The state shared by the schedulers: the cluster view, and the expected effects of the operators
/// so far.
pub(crate) struct Planner<'a> {
    pub(crate) view: &'a ClusterView,
    pub(crate) index: &'a RegionIndex,
    pub(crate) loads: Loads,
    pub(crate) heat: Heat,
    pub(crate) limits: StoreLimits,
    /// The number of voters that a region can have on the stores that stay in service.
    pub(crate) possible: usize,
}

impl<'a> Planner<'a> {
    pub(crate) fn new(
        view: &'a ClusterView,
        index: &'a RegionIndex,
        operators: &Operators,
    ) -> Planner<'a> {
        let stores = view.stores.values();
        let lasting = stores.filter(|store| !view.is_lost(store.id) && !store.is_reserved());
        let (mut loads, mut heat) = (index.loads.clone(), Heat::new(view, &index.hot));
        for (operator, _) in operators.iter() {
            if let Some(region) = view.regions.get(&operator.region_id) {
                loads.expect(region, operator);
                heat.expect(&index.hot, region, operator);
            }
        }
        Planner {
            possible: repair::possible_replicas(lasting.count(), view.settings.max_replicas),
            view,
            index,
            loads,
            heat,
            limits: operators.limits().clone(),
        }
    }

    /// Returns at most `count` of these regions. The sample starts at another one in each round.
    pub(crate) fn sample(
        &self,
        ids: &'a [u64],
        count: usize,
    ) -> impl Iterator<Item = &'a Region> + use<'a> {
        let (view, round) = (
            self.view,
            usize::try_from(self.view.round).unwrap_or_default(),
        );
        let start = round.wrapping_mul(count).checked_rem(ids.len());
        let (before, after) = ids.split_at(start.unwrap_or_default());
        after
            .iter()
            .chain(before)
            .take(count)
            .map(|id| &view.regions[id])
    }

    /// Includes an operator's effects in all further planning.
    pub(crate) fn expect(&mut self, operator: &Operator) {
        charge(&mut self.limits, self.view, operator);
        if let Some(region) = self.view.regions.get(&operator.region_id) {
            self.loads.expect(region, operator);
            self.heat.expect(&self.index.hot, region, operator);
        }
    }
}

/// Charges an operator to the store limits. Only balancing is charged for removing a peer: a
/// store that has lost its peer has no work to do for the removal.
pub(crate) fn charge(limits: &mut StoreLimits, view: &ClusterView, operator: &Operator) {
    let size = operator.size_mib;
    let mut take = |store_id: u64, direction: Direction| {
        if let Some(store) = view.stores.get(&store_id) {
            limits.take(store, direction, size, view.now);
        }
    };
    for store_id in operator.targets() {
        take(store_id, Direction::Add);
    }
    if matches!(operator.reason, Reason::BalanceRegion | Reason::HotPeer) {
        for store_id in operator.sources() {
            take(store_id, Direction::Remove);
        }
    }
}

/// Returns the operators that should start now. Their new peers have no ids yet.
pub fn plan(view: &ClusterView, operators: &Operators) -> Vec<Operator> {
    let index = RegionIndex::of(view);
    plan_with(
        Planner::new(view, &index, operators),
        operators,
        view.regions.values(),
    )
}

/// Plans with repairs only for `suspects`, of which it takes no more than it needs.
pub(crate) fn plan_with<'a>(
    mut planner: Planner<'a>,
    operators: &Operators,
    suspects: impl Iterator<Item = &'a Region>,
) -> Vec<Operator> {
    let view = planner.view;
    let settings = &view.settings;
    let stores = view.stores.values();
    let present = stores.filter(|store| store.state != StoreState::Tombstone);
    if settings.halted || present.count() < 2 {
        return Vec::new();
    }
    let mut planned = evict::leaders(&planner, operators);
    planned.iter().for_each(|operator| planner.expect(operator));
    let evicted: BTreeSet<u64> = planned.iter().map(|operator| operator.region_id).collect();
    let available = |kind: Kind, limit: usize| limit.saturating_sub(operators.count(kind));

    let repairs = available(Kind::Replica, settings.replica_limit);
    let idle =
        |region: &&Region| operators.running(region.id).is_none() && !evicted.contains(&region.id);
    let mut suspects = suspects.filter(idle);
    while planned.len() - evicted.len() < repairs
        && let Some(region) = suspects.next()
    {
        if let Some(operator) = repair::repair(&planner, region) {
            planner.expect(&operator);
            planned.push(operator);
        }
    }

    let mut busy: BTreeSet<u64> = planned.iter().map(|operator| operator.region_id).collect();
    for _ in 0..available(Kind::Hot, planner.index.hot.limit).min(MOVES_MAX) {
        let is_busy = |id| operators.running(id).is_some() || busy.contains(&id);
        let Some(operator) = hot::next(&planner, &is_busy) else {
            break;
        };
        planner.expect(&operator);
        busy.insert(operator.region_id);
        planned.push(operator);
    }

    let is_busy = |region_id| operators.running(region_id).is_some() || busy.contains(&region_id);
    let mut movable = Movable::new(&is_busy);
    let moves = [
        (Reason::BalanceRegion, settings.region_limit),
        (Reason::BalanceLeader, settings.leader_limit),
    ];
    for (reason, limit) in moves {
        // With fewer stores than replicas, every store is to have every region.
        let is_pointless = reason == Reason::BalanceRegion
            && planner.possible < settings.max_replicas
            && planner.index.policies.is_empty();
        if settings.off.contains(&reason) || is_pointless {
            continue;
        }
        for _ in 0..available(reason.kind(), limit).min(MOVES_MAX) {
            let next = match reason {
                Reason::BalanceRegion => balance::region(&planner, &mut movable),
                _ => balance::leader(&planner, &mut movable),
            };
            let Some(operator) = next else {
                break;
            };
            planner.expect(&operator);
            planned.push(operator);
        }
    }
    planned
}

/// Returns an operator, for a user's request, after which exactly the peers on `stores` are voters.
/// Returns `None` if they already are, if the region is in a joint state or has no leader, or if it
/// would have no live quorum.
pub fn move_peers(
    view: &ClusterView,
    operators: &Operators,
    region: &Region,
    stores: &BTreeSet<u64>,
) -> Option<Operator> {
    let index = RegionIndex::of(view);
    move_peers_with(&Planner::new(view, &index, operators), region, stores)
}

pub(crate) fn move_peers_with(
    planner: &Planner<'_>,
    region: &Region,
    stores: &BTreeSet<u64>,
) -> Option<Operator> {
    let steps = build::steps(planner, region, stores)?;
    (!steps.is_empty()).then(|| Operator::new(region, Reason::AskedPeers, steps))
}

/// Returns an operator that transfers the leadership to the peer on this store, or `None` if there
/// is no such voter.
pub fn transfer_leader(region: &Region, store_id: u64) -> Option<Operator> {
    let next = region.on_store(store_id).filter(|peer| peer.will_vote())?;
    let steps = vec![Step::TransferLeader(PeerRef::from(next))];
    Some(Operator::new(region, Reason::AskedLeader, steps))
}
