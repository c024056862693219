//! The stores that share regions with a shard. They are the targets of its liveness heartbeats.

use std::collections::{BTreeMap, BTreeSet};

use kvproto_messages::metapb::Region;

#[derive(Default)]
pub(super) struct Neighbors {
    /// The local regions, by the stores of their peers. No set is empty.
    regions_by_store: BTreeMap<u64, BTreeSet<u64>>,
    /// The stores that were chosen as heartbeat targets, including this one.
    targets: BTreeSet<u64>,
    /// A peer is on a store outside that set.
    has_new_store: bool,
}

impl Neighbors {
    /// Records that a region was added to this store, or that its peers may have changed.
    pub(super) fn update(&mut self, region: &Region) {
        self.forget(region.get_id());

        for member in region.get_peers() {
            let store_id = member.get_store_id();

            let regions = self.regions_by_store.entry(store_id).or_default();
            regions.insert(region.get_id());
            self.has_new_store |= !self.targets.contains(&store_id);
        }
    }

    pub(super) fn forget(&mut self, region_id: u64) {
        self.regions_by_store.retain(|_, regions| {
            regions.remove(&region_id);
            !regions.is_empty()
        });
    }

    /// Returns the local regions that have a peer on one of `stores`.
    pub(super) fn regions_on(&self, stores: &BTreeSet<u64>) -> BTreeSet<u64> {
        stores
            .iter()
            .filter_map(|store_id| self.regions_by_store.get(store_id))
            .flatten()
            .copied()
            .collect()
    }

    pub(super) fn has_new_store(&self) -> bool {
        self.has_new_store
    }

    pub(super) fn targets(&self) -> &BTreeSet<u64> {
        &self.targets
    }

    /// Makes the current neighbors the targets. Returns those that were none before, or `None` if
    /// the targets have not changed.
    pub(super) fn choose_targets(&mut self) -> Option<Vec<u64>> {
        self.has_new_store = false;
        if self.regions_by_store.keys().eq(&self.targets) {
            return None;
        }

        let targets: BTreeSet<u64> = self.regions_by_store.keys().copied().collect();
        let new_stores = targets.difference(&self.targets).copied().collect();
        self.targets = targets;
        Some(new_stores)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::fixture::region;

    #[test]
    fn targets_follow_a_replica_that_moves() {
        let mut neighbors = Neighbors::default();
        neighbors.update(&region(7));
        assert_eq!(neighbors.choose_targets(), Some(vec![1, 2, 3]));
        assert_eq!(neighbors.choose_targets(), None);

        let mut moved = region(7);
        moved.mut_peers()[2].set_store_id(4);
        neighbors.update(&moved);

        assert!(neighbors.has_new_store());
        assert_eq!(neighbors.choose_targets(), Some(vec![4]));
        assert_eq!(*neighbors.targets(), BTreeSet::from([1, 2, 4]));
        assert!(neighbors.regions_on(&BTreeSet::from([3])).is_empty());
    }
}
