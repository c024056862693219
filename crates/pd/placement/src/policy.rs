//! What the schedulers may do to a region, under its placement rules or, without any, under the
//! replication settings.

use std::borrow::Cow;

use crate::build;
use crate::cluster::{ClusterView, Region, Store, StoreState};
use crate::fit::{Fit, stores_of};
use crate::index::RegionIndex;
use crate::location::{self, Locator};
use crate::plan::Planner;
use crate::rule::Rule;

impl RegionIndex {
    /// Returns the rules of a region that the rule checker is responsible for. That includes a
    /// region which former rules have left on a reserved store.
    pub(crate) fn rules(&self, view: &ClusterView, region: &Region) -> Option<Cow<'_, [Rule]>> {
        let policy = self.policies.get(&region.id);
        if let Some(policy) = policy.filter(|it| !it.rules.is_empty()) {
            return Some(Cow::Borrowed(&policy.rules));
        }
        let peers = region.peers.iter();
        let mut stores = peers.filter_map(|peer| view.stores.get(&peer.store_id));
        stores
            .any(Store::is_reserved)
            .then(|| vec![Rule::from_settings(&view.settings)].into())
    }

    pub(crate) fn spans_rules(&self, region: &Region) -> bool {
        let policy = self.policies.get(&region.id);
        policy.is_some_and(|it| it.spans_rules)
    }
}

impl<'a> Planner<'a> {
    /// Returns the stores that are up, connected and not busy. Reserved ones count only if there
    /// are rules that could name them.
    pub(crate) fn serving(&self) -> Vec<&'a Store> {
        let has_rules = !self.index.policies.is_empty();
        let serves = |store: &&Store| {
            let is_ready = store.state == StoreState::Up && store.is_connected() && !store.busy;
            is_ready && (has_rules || !store.is_reserved())
        };
        self.view.stores.values().filter(serves).collect()
    }

    /// Returns whether the region has a leader, and every peer is live and has its final role on a
    /// store that stays.
    pub(crate) fn is_sound(&self, region: &Region) -> bool {
        let is_placed = match self.index.rules(self.view, region) {
            Some(rules) => Fit::of(self.view, region, &rules).is_exact(&rules),
            None => region.voters().count() == region.peers.len(),
        };
        is_placed && self.view.is_live(region) && !self.index.spans_rules(region)
    }

    /// Returns whether the region is sound, and no label keeps the schedulers away from it.
    pub(crate) fn is_movable(&self, region: &Region) -> bool {
        let policy = self.index.policies.get(&region.id);
        !policy.is_some_and(|it| it.denies_scheduling) && self.is_sound(region)
    }

    /// Returns whether a sound region has all the replicas that it can have.
    pub(crate) fn is_replicated(&self, region: &Region) -> bool {
        region.peers.len() >= self.possible || self.index.rules(self.view, region).is_some()
    }

    /// Returns whether a sound region is placed no worse with its peer on `from` moved to `to`.
    pub(crate) fn can_replace(&self, region: &Region, from: u64, to: &Store) -> bool {
        let (view, moved) = (self.view, build::moved(region, from, to.id));
        let keep = stores_of(&build::without_peer(region, from).peers);
        if !self.is_replicated(region) || !location::can_be_led(&keep, to) {
            return false;
        }
        let Some(rules) = self.index.rules(view, region) else {
            let locator = Locator::for_settings(view);
            let isolation = |region: &Region| locator.isolation(&stores_of(&region.peers));
            return locator.could_hold(region, &keep, to) && isolation(&moved) >= isolation(region);
        };
        let leads = region.leading().is_some_and(|it| it.store_id == from);
        if !location::has_room(view, region, to) || (leads && !to.may_lead) {
            return false;
        }
        let [now, then] = [region, &moved].map(|it| Fit::of(view, it, &rules));
        then.is_exact(&rules)
            && then.is_isolated_like(&now)
            && (leads || then.leader_penalty() <= now.leader_penalty())
    }

    /// Returns 0 if the rules allow a leader on this store, and more the less they do.
    pub(crate) fn leader_penalty(&self, region: &Region, store_id: u64) -> u8 {
        self.index.rules(self.view, region).map_or(0, |rules| {
            Fit::of(self.view, &build::with_leader(region, store_id), &rules).leader_penalty()
        })
    }

    /// Returns whether the rules like a leader on this store no less than the current one.
    pub(crate) fn rules_allow_leader(&self, region: &Region, store_id: u64) -> bool {
        let current = region.leading().map_or(0, |leader| leader.store_id);
        self.leader_penalty(region, store_id) <= self.leader_penalty(region, current)
    }
}
