//! Selects the store for a new replica.
//!
//! Selection has two stages. The first considers only lasting properties: the store's location, its
//! free space and its state. Of the eligible stores it keeps those with the best isolation. The
//! second considers temporary conditions: a restart, too many snapshots, an exhausted store limit.
//! If no store passes it, the region *waits*. With a single stage, a 2-minute outage of the best
//! store would move data to a worse location and back again.

use crate::cluster::{ClusterView, Region, Store, StoreState};
use crate::limits::Direction;
use crate::plan::Planner;
use crate::rule::Rule;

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

/// Decides where the replicas of one rule may be.
pub(crate) struct Locator<'a> {
    view: &'a ClusterView,
    labels: &'a [String],
    level: &'a str,
    rule: Option<&'a Rule>,
}

/// Returns whether the store's lasting properties allow it another replica, this region's.
pub(crate) fn has_room(view: &ClusterView, region: &Region, store: &Store) -> bool {
    store.state == StoreState::Up
        && !view.is_dead(store.id)
        && !store.is_low_on_space(&view.settings)
        && !store.lacks_encryption
        && region.on_store(store.id).is_none()
}

fn except(stores: &[u64], store_id: u64) -> Vec<u64> {
    stores
        .iter()
        .copied()
        .filter(|it| *it != store_id)
        .collect()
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

impl<'a> Locator<'a> {
    pub(crate) fn for_settings(view: &'a ClusterView) -> Self {
        Locator {
            view,
            labels: &view.settings.location_labels,
            level: &view.settings.isolation_level,
            rule: None,
        }
    }

    pub(crate) fn for_rule(view: &'a ClusterView, rule: &'a Rule) -> Self {
        Locator {
            view,
            labels: &rule.location_labels,
            level: &rule.isolation_level,
            rule: Some(rule),
        }
    }

    /// Returns the isolation score of a set of stores. Each pair counts by the first location label
    /// that differs, 100 times more for each wider level. A missing label does not count as a
    /// difference.
    pub(crate) fn isolation(&self, stores: &[u64]) -> u64 {
        if self.labels.is_empty() {
            return 0;
        }
        let mut sum: u64 = 0;
        for (position, one) in stores.iter().enumerate() {
            for other in &stores[position + 1..] {
                if let Some(label) = self.first_difference(*one, *other) {
                    let depth = u32::try_from(self.labels.len() - label - 1).unwrap_or(u32::MAX);
                    sum = sum.saturating_add(100u64.saturating_pow(depth));
                }
            }
        }
        sum
    }

    fn isolation_with(&self, keep: &[u64], store_id: u64) -> u64 {
        self.isolation(&[keep, &[store_id]].concat())
    }

    fn first_difference(&self, one: u64, other: u64) -> Option<usize> {
        let [one, other] = [one, other].map(|id| self.view.stores.get(&id));
        let (one, other) = (&one?.labels, &other?.labels);
        let mut labels = self.labels.iter();
        labels.position(|label| match (one.get(label), other.get(label)) {
            (Some(one), Some(other)) => !one.eq_ignore_ascii_case(other),
            _ => false,
        })
    }

    /// Returns whether a replica on `candidate` satisfies the isolation level with those on `keep`.
    pub(crate) fn is_isolated(&self, candidate: u64, keep: &[u64]) -> bool {
        let Some(level) = self.labels.iter().position(|label| label == self.level) else {
            return true;
        };
        let mut differences = keep.iter().map(|it| self.first_difference(candidate, *it));
        differences.all(|label| label.is_some_and(|label| label <= level))
    }

    /// Returns whether the store's lasting properties allow a replica of the region next to those
    /// on `keep`.
    pub(crate) fn could_hold(&self, region: &Region, keep: &[u64], store: &Store) -> bool {
        has_room(self.view, region, store)
            && self
                .rule
                .map_or(!store.is_reserved(), |it| it.accepts(store))
            && !keep.contains(&store.id)
            && self.is_isolated(store.id, keep)
    }

    /// Returns whether moving one of the replicas on `stores` would improve their isolation.
    pub(crate) fn can_improve(&self, region: &Region, stores: &[u64]) -> bool {
        if self.labels.is_empty() {
            return false;
        }
        let now = self.isolation(stores);
        stores.iter().any(|from| {
            let keep = except(stores, *from);
            let is_apart = |other: &u64| self.first_difference(*from, *other) == Some(0);
            let is_better = |to: &Store| {
                self.could_hold(region, &keep, to) && self.isolation_with(&keep, to.id) > now
            };
            !keep.iter().all(is_apart) && self.view.stores.values().any(is_better)
        })
    }

    /// Returns the source and the target of the move that improves the isolation of `stores` most.
    pub(crate) fn better_location(
        &self,
        planner: &Planner<'_>,
        region: &Region,
        stores: &[u64],
    ) -> Option<(u64, u64)> {
        let now = self.isolation(stores);
        let sources = stores.iter().filter(|_| !self.labels.is_empty());
        let moves = sources.filter_map(|from| {
            let keep = except(stores, *from);
            let Choice::Store(to) = self.choose(planner, region, &keep) else {
                return None;
            };
            let isolation = self.isolation_with(&keep, to);
            (isolation > now).then_some((isolation, (*from, to)))
        });
        Some(moves.max_by_key(|(isolation, _)| *isolation)?.1)
    }

    /// Selects the store for a new replica next to those on `keep`.
    pub(crate) fn choose(&self, planner: &Planner<'_>, region: &Region, keep: &[u64]) -> Choice {
        let stores = self.view.stores.values();
        let lasting: Vec<(u64, &Store)> = stores
            .filter(|store| self.could_hold(region, keep, store))
            .map(|store| (self.isolation_with(keep, store.id), store))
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
}
