//! The load of each store, including the effects of the running operators.
//!
//! Counting only the current peers would send every region to the same empty store, because a new
//! peer appears minutes after it was scheduled.

use std::collections::BTreeMap;

use crate::cluster::{Region, Store};
use crate::operator::Operator;

/// A weight of 0 means "as little as possible".
const WEIGHT_MIN: f64 = 1e-6;
/// A larger reported size counts as this, so that no sum overflows.
const SIZE_MIB_MAX: u64 = 1 << 30;

#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Load {
    pub(crate) leaders: i64,
    pub(crate) peers: i64,
    pub(crate) size_mib: i64,
    /// The number of pending peers.
    pub(crate) pending: usize,
}

/// The loads by store id.
#[derive(Clone, Default, Debug)]
pub(crate) struct Loads(BTreeMap<u64, Load>);

impl Loads {
    /// Adds a region, or subtracts it if `sign` is -1.
    pub(crate) fn add(&mut self, region: &Region, sign: i64) {
        for peer in region.pending.iter().filter_map(|id| region.peer(*id)) {
            let pending = &mut self.0.entry(peer.store_id).or_default().pending;
            *pending = pending.saturating_add_signed(sign as isize);
        }
        let stores = region.peers.iter().map(|peer| peer.store_id);
        let leader = region.leading().map(|leader| leader.store_id);
        self.count(region, (stores, leader), sign);
    }

    /// Adds the expected effect of an operator on its region.
    pub(crate) fn expect(&mut self, region: &Region, operator: &Operator) {
        let stores = region.peers.iter().map(|peer| peer.store_id);
        let leader = region.leading().map(|leader| leader.store_id);
        self.count(region, (stores, leader), -1);
        self.count(region, operator.outcome(region), 1);
    }

    fn count(
        &mut self,
        region: &Region,
        placement: (impl IntoIterator<Item = u64>, Option<u64>),
        sign: i64,
    ) {
        let size = region.weight_mib().min(SIZE_MIB_MAX) as i64;
        let (stores, leader) = placement;
        for store_id in stores {
            let load = self.0.entry(store_id).or_default();
            load.peers += sign;
            load.size_mib += sign * size;
        }
        if let Some(store_id) = leader {
            self.0.entry(store_id).or_default().leaders += sign;
        }
    }

    pub(crate) fn of(&self, store_id: u64) -> Load {
        self.0.get(&store_id).copied().unwrap_or_default()
    }

    /// Returns the leader count divided by the store's weight, after a change by `more`.
    pub(crate) fn leader_score(&self, store: &Store, more: i64) -> f64 {
        (self.of(store.id).leaders + more) as f64 / store.leader_weight.max(WEIGHT_MIN)
    }

    /// Returns the data size divided by the store's weight, after a change by `more` MiB.
    pub(crate) fn region_score(&self, store: &Store, more: i64) -> f64 {
        let size = self.of(store.id).size_mib.saturating_add(more);
        size as f64 / store.region_weight.max(WEIGHT_MIN)
    }
}
