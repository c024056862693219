//! Loads the state from the metadata store. A new PD leader serves before it has all regions.
//!
//! Region heartbeats may arrive meanwhile. A loaded region is therefore checked against the known
//! ones by its epoch, as a heartbeat is.

use pd_etcd::meta_store::MetaStore;
use pd_etcd::{Error, Result};
use txn_types::successor;

use super::PdState;
use crate::change::{AFTER_REGIONS, Change, REGION};
use crate::ids::IdAllocator;

/// The number of keys that are read at once. It takes about 10 ms to load as many regions.
const PAGE: usize = 4096;

impl PdState {
    /// Loads the state from `store`.
    pub fn load(store: &dyn MetaStore) -> Result<PdState> {
        PdState::load_up_to(store, usize::MAX)
    }

    /// Loads the state with at most `regions_max` of its regions.
    pub(crate) fn load_up_to(store: &dyn MetaStore, regions_max: usize) -> Result<PdState> {
        let mut state = PdState::default();
        let mut from = Vec::new();
        loop {
            let page = store.scan_page(&from, PAGE)?;
            let Some((last, _)) = page.last() else {
                return Ok(state);
            };
            from = successor(last);
            for (key, value) in page {
                if key.starts_with(REGION) && state.regions.len() >= regions_max {
                    (state.unloaded, from) = (Some(key), AFTER_REGIONS.to_vec());
                    break;
                }
                match Change::decode(&key, &value)? {
                    // The previous run allocated only ids within the window, so the whole window is
                    // skipped.
                    Some(Change::IdWindow(end)) => state.ids = IdAllocator::new(end),
                    Some(change) => state.apply(change),
                    None => {}
                }
            }
        }
    }

    /// Returns whether all persisted regions are in memory.
    pub(crate) fn has_all_regions(&self) -> bool {
        self.unloaded.is_none()
    }

    /// Guards a decision that relies on the absence of a region.
    pub(super) fn check_regions_loaded(&self) -> Result<()> {
        self.has_all_regions().then_some(()).ok_or(Error::Busy)
    }

    /// Plans loading the next page of regions. Also returns the key from which regions then remain,
    /// for [`set_unloaded`](Self::set_unloaded).
    pub(crate) fn plan_region_page(
        &self,
        store: &dyn MetaStore,
    ) -> Result<(Vec<Change>, Option<Vec<u8>>)> {
        let Some(from) = &self.unloaded else {
            return Ok((Vec::new(), None));
        };
        let mut page = store.scan_page(from, PAGE)?;
        page.retain(|(key, _)| key.starts_with(REGION));
        let mut changes = Vec::new();
        for (key, value) in &page {
            let Some(Change::RegionPut(info)) = Change::decode(key, value)? else {
                continue;
            };
            let region_id = info.region.get_id();
            if self.regions.get(region_id).is_some() {
                continue;
            }
            match self.regions.check_update(&info) {
                Ok(accepted) => {
                    changes.extend(accepted.replaced.into_iter().map(Change::RegionDelete));
                    changes.push(Change::RegionSeen(info));
                }
                Err(_) => changes.push(Change::RegionDelete(region_id)),
            }
        }
        Ok((changes, page.last().map(|(key, _)| successor(key))))
    }

    pub(crate) fn set_unloaded(&mut self, from: Option<Vec<u8>>) {
        self.unloaded = from;
    }
}
