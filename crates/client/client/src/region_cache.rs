//! The regions and leaders that the client has learnt, without IO. Keys are region keys.
//!
//! An entry may be stale at any time: stores check the epoch and the leadership of each request.
//! Cached regions never overlap.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::Arc;

use kvproto::metapb::{Peer, Region};
use parking_lot::RwLock;

/// A region, and the peer that is presumed to lead it.
#[derive(Debug, PartialEq)]
pub(crate) struct Route {
    pub(crate) region: Region,
    pub(crate) leader: Peer,
}

impl Route {
    /// Returns a route to `leader`, or else to any peer, which will name the leader.
    pub(crate) fn new(region: Region, leader: Option<Peer>) -> Option<Route> {
        let leader = leader.or_else(|| region.get_peers().first().cloned())?;
        Some(Route { region, leader })
    }

    pub(crate) fn start(&self) -> &[u8] {
        self.region.get_start_key()
    }

    /// Empty for the last region.
    pub(crate) fn end(&self) -> &[u8] {
        self.region.get_end_key()
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        self.start() <= key && self.ends_after(key)
    }

    /// Returns whether the region contains the keys just below `key`.
    pub(crate) fn reaches(&self, key: &[u8]) -> bool {
        self.start() < key && (self.end().is_empty() || key <= self.end())
    }

    fn ends_after(&self, key: &[u8]) -> bool {
        self.end().is_empty() || key < self.end()
    }

    fn version(&self) -> u64 {
        self.region.get_region_epoch().get_version()
    }

    /// Returns the peer after the presumed leader, in a cycle through all peers.
    pub(crate) fn next_peer(&self) -> &Peer {
        let peers = self.region.get_peers();
        let position = peers.iter().position(|peer| peer.id == self.leader.id);

        let next = position.and_then(|position| peers.get(position + 1));
        next.or(peers.first()).unwrap_or(&self.leader)
    }
}

#[derive(Default)]
pub(crate) struct RegionCache {
    by_start: RwLock<BTreeMap<Vec<u8>, Arc<Route>>>,
}

impl RegionCache {
    /// Returns the region that contains `key`.
    pub(crate) fn get(&self, key: &[u8]) -> Option<Arc<Route>> {
        let routes = self.by_start.read();
        let mut candidates = routes.range::<[u8], _>((Unbounded, Included(key)));

        let (_, route) = candidates.next_back()?;
        route.contains(key).then(|| route.clone())
    }

    /// Returns the region that contains the keys just below `key`.
    pub(crate) fn get_below(&self, key: &[u8]) -> Option<Arc<Route>> {
        let routes = self.by_start.read();
        let mut candidates = routes.range::<[u8], _>((Unbounded, Excluded(key)));

        let (_, route) = candidates.next_back()?;
        route.reaches(key).then(|| route.clone())
    }

    /// Replaces the regions that `route` overlaps, unless one of them is newer.
    pub(crate) fn insert(&self, route: Arc<Route>) {
        let mut routes = self.by_start.write();

        let end = match route.end() {
            [] => Unbounded,
            end => Excluded(end),
        };
        let below_end = routes.range::<[u8], _>((Unbounded, end)).rev();
        let overlapped: Vec<Arc<Route>> = below_end
            .map(|(_, cached)| cached.clone())
            .take_while(|cached| cached.ends_after(route.start()))
            .collect();

        // Each split and merge raises the version of the regions that it changes.
        let is_newer = |cached: &Arc<Route>| cached.version() > route.version();
        if overlapped.iter().any(is_newer) {
            return;
        }

        for cached in overlapped {
            routes.remove(cached.start());
        }
        routes.insert(route.start().to_vec(), route);
    }

    /// Removes a route that has failed, unless another call has replaced it meanwhile.
    pub(crate) fn invalidate(&self, failed: &Arc<Route>) {
        let mut routes = self.by_start.write();

        let cached = routes.get(failed.start());
        if cached.is_some_and(|cached| Arc::ptr_eq(cached, failed)) {
            routes.remove(failed.start());
        }
    }

    /// Redirects a route that has failed, unless another call has replaced it meanwhile.
    pub(crate) fn set_leader(&self, failed: &Arc<Route>, leader: &Peer) {
        let mut routes = self.by_start.write();

        if let Some(cached) = routes.get_mut(failed.start())
            && Arc::ptr_eq(cached, failed)
        {
            *cached = Arc::new(Route {
                region: failed.region.clone(),
                leader: leader.clone(),
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a region with the peers 1, 2 and 3, led by the first.
    fn route(id: u64, start: &str, end: &str, version: u64) -> Arc<Route> {
        let mut region = Region::default();
        region.set_id(id);
        region.set_start_key(start.into());
        region.set_end_key(end.into());
        region.mut_region_epoch().set_version(version);

        for peer_id in 1..=3 {
            region.mut_peers().push_default().set_id(peer_id);
        }
        Arc::new(Route::new(region, None).unwrap())
    }

    fn id(route: Option<Arc<Route>>) -> Option<u64> {
        route.map(|route| route.region.get_id())
    }

    #[test]
    fn boundary_belongs_to_the_right_region_and_ends_the_left_one() {
        let cache = RegionCache::default();
        cache.insert(route(1, "b", "d", 1));
        cache.insert(route(2, "d", "", 1));

        assert_eq!(id(cache.get(b"a")), None);
        assert_eq!(id(cache.get(b"d")), Some(2));
        assert_eq!(id(cache.get_below(b"b")), None);
        assert_eq!(id(cache.get_below(b"d")), Some(1));
        assert_eq!(id(cache.get_below(b"z")), Some(2));
    }

    #[test]
    fn merged_region_replaces_its_parts_and_is_not_replaced_by_them() {
        let cache = RegionCache::default();
        cache.insert(route(1, "", "b", 1));
        cache.insert(route(2, "b", "d", 1));
        cache.insert(route(3, "d", "f", 1));
        cache.insert(route(4, "f", "", 1));

        cache.insert(route(3, "b", "f", 2));
        cache.insert(route(2, "b", "d", 1));

        let owners = [b"a", b"c", b"e", b"f"].map(|key| id(cache.get(key)));
        assert_eq!(owners, [1, 3, 3, 4].map(Some));
    }

    #[test]
    fn late_failure_does_not_undo_a_newer_route() {
        let cache = RegionCache::default();
        let failed = route(1, "", "", 1);
        cache.insert(failed.clone());
        cache.set_leader(&failed, &failed.region.get_peers()[2]);

        cache.set_leader(&failed, failed.next_peer());
        cache.invalidate(&failed);

        let current = cache.get(b"k").unwrap();
        assert_eq!(current.leader.get_id(), 3);
        assert_eq!(current.next_peer().get_id(), 1);
    }
}
