//! A cluster view that follows the changes of single regions, so that the cost of a plan does not
//! grow with the number of regions.
//!
//! 1. Loads, heartbeat counts and the regions of each store are updated with each region.
//! 2. The replica checker visits only *suspects*: regions that were not settled when last seen. A
//!    region that changes becomes one.
//! 3. A change of stores or settings can unsettle any region, so it starts a sweep over all.
//! 4. Each plan takes a bounded number of regions from the sweep and from the suspects, and the
//!    next one continues there.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use crate::cluster::{ClusterView, Region, Settings, Store, StoreState};
use crate::explain::{Explanation, explain};
use crate::hot::HotRegions;
use crate::load::Loads;
use crate::merge::{self, MergeCandidate, MergeSettings};
use crate::operator::{Operator, Reason};
use crate::operators::Operators;
use crate::plan::{self, Planner};
use crate::ready::{self, Unready};
use crate::repair::is_settled;
use crate::rule::{Policy, Rule};
use crate::scatter::{self, Scattered, Spread};

/// The regions that a plan takes from the sweep, and from the suspects.
const CHECKS_MAX: usize = 4096;

/// The ids of a store's regions. Sorted vectors, because they are sampled by position.
#[derive(Default)]
pub(crate) struct StoreRegions {
    pub(crate) peers: Vec<u64>,
    pub(crate) leaders: Vec<u64>,
    /// The number of `peers` whose region has sent a heartbeat.
    pub(crate) reported: u64,
}

fn set_member(ids: &mut Vec<u64>, id: u64, is_member: bool) {
    match ids.binary_search(&id) {
        Err(place) if is_member => ids.insert(place, id),
        Ok(place) if !is_member => drop(ids.remove(place)),
        _ => {}
    }
}

/// The sums and the indexes over the regions of a view.
#[derive(Default)]
pub(crate) struct RegionIndex {
    /// Without the effects of operators.
    pub(crate) loads: Loads,
    /// The number of regions that have sent a heartbeat.
    pub(crate) reported: u64,
    pub(crate) by_store: BTreeMap<u64, StoreRegions>,
    /// By region id, for the regions that have rules or labels.
    pub(crate) policies: BTreeMap<u64, Arc<Policy>>,
    pub(crate) hot: HotRegions,
}

impl RegionIndex {
    pub(crate) fn of(view: &ClusterView) -> RegionIndex {
        let mut index = RegionIndex::default();
        for region in view.regions.values() {
            index.replace(region.id, None, Some(region));
        }
        index
    }

    fn replace(&mut self, id: u64, old: Option<&Region>, new: Option<&Region>) {
        let leader = new.and_then(Region::leading).map(|it| it.store_id);
        for (region, sign) in [(old, -1), (new, 1)] {
            let Some(region) = region else {
                continue;
            };
            let reported = sign * i64::from(region.leader.is_some());
            self.loads.add(region, sign);
            self.reported = self.reported.saturating_add_signed(reported);
            for store_id in region.peers.iter().map(|peer| peer.store_id) {
                let store = self.by_store.entry(store_id).or_default();
                store.reported = store.reported.saturating_add_signed(reported);
                let has_peer = new.is_some_and(|it| it.on_store(store_id).is_some());
                set_member(&mut store.peers, id, has_peer);
                set_member(&mut store.leaders, id, leader == Some(store_id));
            }
        }
    }
}

/// A [`ClusterView`] with indexes. Its methods plan like the functions of this crate, which scan
/// all regions in each call. Only it knows placement rules and hot regions.
#[derive(Default)]
pub struct IndexedView {
    view: ClusterView,
    index: RegionIndex,
    suspects: BTreeSet<u64>,
    /// The last suspect that a plan has visited.
    last_suspect: u64,
    /// The last region that the sweep has visited, and the number of regions that remain.
    sweep: (u64, usize),
}

/// What a store contributes to the decision whether a region is settled.
fn lasting<'a>(
    store: &'a Store,
    settings: &Settings,
) -> (u64, StoreState, [bool; 3], &'a BTreeMap<String, String>) {
    let is_dead = store.silent >= settings.max_store_down_time;
    let is_low = store.is_low_on_space(settings);
    let obstacles = [is_dead, is_low, store.lacks_encryption];

    (store.id, store.state, obstacles, &store.labels)
}

/// Returns the ids after `last` and then those up to it.
fn wrapping(last: u64) -> [(Bound<u64>, Bound<u64>); 2] {
    [
        (Bound::Excluded(last), Bound::Unbounded),
        (Bound::Unbounded, Bound::Included(last)),
    ]
}

impl IndexedView {
    /// Indexes all regions of `view`.
    pub fn new(view: ClusterView) -> IndexedView {
        IndexedView {
            index: RegionIndex::of(&view),
            sweep: (0, view.regions.len()),
            view,
            ..IndexedView::default()
        }
    }

    /// Returns the view.
    pub fn view(&self) -> &ClusterView {
        &self.view
    }

    /// Takes the stores, the settings and the time from `newer`, and ignores its regions.
    pub fn update(&mut self, mut newer: ClusterView) {
        let (old, new) = (&self.view, &newer);
        let stores = old.stores.values().map(|it| lasting(it, &old.settings));
        let is_same = stores.eq(new.stores.values().map(|it| lasting(it, &new.settings)));
        if !is_same || old.settings != new.settings {
            self.sweep.1 = old.regions.len();
        }
        newer.regions = std::mem::take(&mut self.view.regions);
        self.view = newer;
    }

    /// Inserts or replaces a region, or removes it if `region` is `None`.
    pub fn set_region(&mut self, region_id: u64, region: Option<Region>) {
        let old = self.view.regions.get(&region_id);
        self.index.replace(region_id, old, region.as_ref());
        if region.is_none() {
            self.index.policies.remove(&region_id);
        }
        self.sweep.1 += usize::from(old.is_none() && self.sweep.1 > 0);
        match region
            .as_ref()
            .is_some_and(|it| !is_settled(&self.view, &self.index, it))
        {
            true => self.suspects.insert(region_id),
            false => self.suspects.remove(&region_id),
        };
        match region {
            Some(region) => self.view.regions.insert(region_id, region),
            None => self.view.regions.remove(&region_id),
        };
    }

    /// Sets the policy of a region of the view. With `None`, the replication settings apply.
    pub fn set_policy(&mut self, region_id: u64, policy: Option<Arc<Policy>>) {
        let policies = &mut self.index.policies;
        if policies.get(&region_id) == policy.as_ref()
            || !self.view.regions.contains_key(&region_id)
        {
            return;
        }
        match policy {
            Some(policy) => policies.insert(region_id, policy),
            None => policies.remove(&region_id),
        };
        self.suspects.insert(region_id);
    }

    /// Returns the policy that was set for a region.
    pub fn policy(&self, region_id: u64) -> Option<&Policy> {
        self.index.policies.get(&region_id).map(Arc::as_ref)
    }

    /// Replaces the input of the hot region scheduler.
    pub fn set_hot_regions(&mut self, hot: HotRegions) {
        self.index.hot = hot;
    }

    /// Explains how a region meets its rules, or else the replication settings.
    pub fn explain(&self, region: &Region) -> Explanation {
        match self.index.rules(&self.view, region) {
            Some(rules) => explain(&self.view, region, &rules),
            None => explain(
                &self.view,
                region,
                &[Rule::from_settings(&self.view.settings)],
            ),
        }
    }

    /// Returns the regions that may need a repair. No other region does.
    pub fn unsettled(&mut self) -> Vec<u64> {
        while self.is_sweeping() {
            self.continue_sweep();
        }
        self.suspects.iter().copied().collect()
    }

    /// Returns the number of regions that have a peer on a store.
    pub fn regions_on(&self, store_id: u64) -> usize {
        let store = self.index.by_store.get(&store_id);
        store.map_or(0, |store| store.peers.len())
    }

    /// Returns whether some regions were not checked since stores or settings changed.
    pub fn is_sweeping(&self) -> bool {
        self.sweep.1 > 0
    }

    /// Like [`ready`](crate::ready).
    ///
    /// # Errors
    ///
    /// Returns [`Unready`] while too few regions have sent a heartbeat.
    pub fn ready(&self, since_start: Duration) -> Result<(), Unready> {
        ready::check(&self.view, &self.index, since_start)
    }

    /// Like [`plan`](crate::plan), but a repair may be found only by a later call.
    pub fn plan(&mut self, operators: &Operators) -> Vec<Operator> {
        self.continue_sweep();
        let ranges = wrapping(self.last_suspect).into_iter();
        let suspects = ranges.flat_map(|range| self.suspects.range(range));
        let suspects: Vec<u64> = suspects.copied().take(CHECKS_MAX).collect();
        let (view, remaining) = (&self.view, &mut self.suspects);
        let unsettled = suspects.into_iter().filter_map(|region_id| {
            self.last_suspect = region_id;
            let region = &view.regions[&region_id];
            if is_settled(view, &self.index, region) {
                remaining.remove(&region_id);
                return None;
            }
            Some(region)
        });
        plan::plan_with(
            Planner::new(view, &self.index, operators),
            operators,
            unsettled,
        )
    }

    fn continue_sweep(&mut self) {
        let (last, remaining) = self.sweep;
        let regions = wrapping(last).into_iter();
        let regions = regions.flat_map(|range| self.view.regions.range(range));
        self.sweep.1 = remaining.saturating_sub(CHECKS_MAX);
        for (region_id, region) in regions.take(remaining.min(CHECKS_MAX)) {
            self.sweep.0 = *region_id;
            if !is_settled(&self.view, &self.index, region) {
                self.suspects.insert(*region_id);
            }
        }
    }

    /// Like [`scatter`](crate::scatter).
    pub fn scatter(
        &self,
        operators: &Operators,
        regions: &[u64],
        spread: &mut Spread,
    ) -> Scattered {
        let planner = Planner::new(&self.view, &self.index, operators);
        scatter::scatter_with(planner, operators, regions, spread)
    }

    /// Returns the operators of the merges that should start now, each source before its target.
    pub fn plan_merges(
        &self,
        operators: &Operators,
        settings: &MergeSettings,
        candidates: &[MergeCandidate],
    ) -> Vec<Operator> {
        let planner = Planner::new(&self.view, &self.index, operators);
        merge::plan(planner, operators, settings, candidates)
    }

    /// Returns the operators of the source and of the target, for a user's request to merge two
    /// adjacent regions.
    ///
    /// # Errors
    ///
    /// Returns the reason if a region is not healthy, or the source cannot move to the target's
    /// stores.
    pub fn merge(
        &self,
        operators: &Operators,
        source: &Region,
        target: &Region,
    ) -> Result<[Operator; 2], &'static str> {
        let planner = Planner::new(&self.view, &self.index, operators);
        merge::operators(&planner, (source, target), Reason::AskedMerge)
    }

    /// Like [`move_peers`](crate::move_peers).
    pub fn move_peers(
        &self,
        operators: &Operators,
        region: &Region,
        stores: &BTreeSet<u64>,
    ) -> Option<Operator> {
        let planner = Planner::new(&self.view, &self.index, operators);
        plan::move_peers_with(&planner, region, stores)
    }
}
