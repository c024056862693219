//! The hand-over of a merge's source to its target, which may run on different threads.
//!
//! The source's shard offers a frozen source. Then either the target's apply takes it, or its shard
//! withdraws it in order to destroy it, but never both.

use kvproto_messages::metapb::Region;
use txn_types::KeyRange;

use super::{StoreMeta, range_of};

pub(super) struct Source {
    /// The index of the source's `PrepareMerge`.
    commit: u64,
    is_taken: bool,
}

impl StoreMeta {
    pub(crate) fn run_merge_hook(&self) -> engine_traits::Result<()> {
        let ran = self.hooks.merge.as_ref().map_or(Ok(()), |hook| hook());
        ran.map_err(engine_traits::Error::Io)
    }

    /// Offers a source that has applied its `PrepareMerge` at index `commit` and is frozen.
    pub(crate) fn offer_merge_source(&self, region_id: u64, commit: u64) {
        let sources = &mut self.regions.lock().merge_sources;
        let is_taken = false;
        sources
            .entry(region_id)
            .or_insert(Source { commit, is_taken });
    }

    /// Returns whether the source is ready for the merge that it prepared at index `commit`. From
    /// then on its data belongs to the target.
    pub(crate) fn take_merge_source(&self, region_id: u64, commit: u64) -> bool {
        let sources = &mut self.regions.lock().merge_sources;
        let source = sources.get_mut(&region_id).filter(|it| it.commit == commit);
        source.map(|it| it.is_taken = true).is_some()
    }

    /// Withdraws the offer, if there is one. Returns `false` if the target has taken the source.
    pub(crate) fn withdraw_merge_source(&self, region_id: u64) -> bool {
        let sources = &mut self.regions.lock().merge_sources;
        let is_taken = sources.get(&region_id).is_some_and(|it| it.is_taken);
        if !is_taken {
            sources.remove(&region_id);
        }
        !is_taken
    }

    /// Forgets a source whose target has finished with it.
    pub(crate) fn forget_merge_source(&self, region_id: u64) {
        self.regions.lock().merge_sources.remove(&region_id);
    }

    /// Moves the claim of a source to its target, which is given with its new range.
    pub(crate) fn merge_claims(&self, source_id: u64, target: &Region) {
        let ranges = &mut self.regions.lock().ranges;

        ranges.set(source_id, None);
        ranges.add(target.get_id(), range_of(target));
    }

    /// Returns the other regions that have claimed a part of `range`.
    pub(crate) fn overlapping(&self, region_id: u64, range: &KeyRange) -> Vec<u64> {
        let regions = self.regions.lock();
        regions.ranges.all_overlapping(region_id, range).collect()
    }
}
