//! Tracks which stores the other stores cannot reach, and which have only just returned.
//!
//! Stores notice a failure within a second by store liveness, and send a store heartbeat at once.
//! PD alone would need 20 s. A partitioned store accuses all others, so an accusation counts only
//! if the accused has more accusers than it accuses stores, or a majority of accusers.
//!
//! A gRPC client's reconnect backoff grows with the length of an outage, up to 2 minutes. So a
//! store gets no leaders after its return for as long as it was away.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cluster_control::extension::{Extension as _, UnreachableStores};
use kvproto_messages::pdpb::StoreStats;

/// A store heartbeat is evidence for this long.
const FRESH: Duration = Duration::from_secs(20);
/// The bounds of the time without leaders after a return.
const WARM_UP_MIN: Duration = Duration::from_secs(3);
const WARM_UP_MAX: Duration = Duration::from_secs(120);

/// What a store heartbeat says about reachability.
pub struct Contact {
    start_time: u32,
    unreachable: BTreeSet<u64>,
}

impl Contact {
    /// Reads the statistics of a store heartbeat.
    pub fn of(stats: &StoreStats) -> Contact {
        Contact {
            start_time: stats.get_start_time(),
            unreachable: UnreachableStores::of(stats).unwrap_or_default().ids,
        }
    }
}

/// The reachability of all stores. Times count from the start of this PD leader.
#[derive(Default)]
pub(super) struct Reachability {
    heartbeats: BTreeMap<u64, (Duration, Contact)>,
    unreachable_since: BTreeMap<u64, Duration>,
    warm_from: BTreeMap<u64, Duration>,
}

impl Reachability {
    /// Records a store heartbeat. Returns whether the set of unreachable stores has changed.
    pub(super) fn record(&mut self, store_id: u64, contact: Contact, now: Duration) -> bool {
        let start_time = contact.start_time;
        let before = self.heartbeats.insert(store_id, (now, contact));
        if before.is_some_and(|(_, previous)| previous.start_time != start_time) {
            self.returned(store_id, WARM_UP_MIN, now);
        }

        let accused = self.accused(now);
        let before = std::mem::take(&mut self.unreachable_since);
        for (id, since) in before.iter().filter(|(id, _)| !accused.contains(id)) {
            self.returned(*id, now.saturating_sub(*since), now);
        }

        let since = |id: u64| (id, before.get(&id).copied().unwrap_or(now));
        self.unreachable_since = accused.into_iter().map(since).collect();
        !before.keys().eq(self.unreachable_since.keys())
    }

    /// Discards the last heartbeat of a tombstone store, whose accusations it can never retract.
    pub(super) fn forget(&mut self, store_id: u64) {
        self.heartbeats.remove(&store_id);
    }

    fn returned(&mut self, store_id: u64, outage: Duration, now: Duration) {
        let warm_from = self.warm_from.entry(store_id).or_default();
        *warm_from = (now + outage.clamp(WARM_UP_MIN, WARM_UP_MAX)).max(*warm_from);
    }

    fn accused(&self, now: Duration) -> BTreeSet<u64> {
        let fresh = self.heartbeats.iter();
        let fresh = fresh.filter(|(_, (at, _))| now.saturating_sub(*at) < FRESH);
        let lists: BTreeMap<_, _> = fresh
            .map(|(id, (_, contact))| (*id, &contact.unreachable))
            .collect();

        let mut accusers = BTreeMap::<u64, usize>::new();
        for id in lists.values().copied().flatten() {
            *accusers.entry(*id).or_default() += 1;
        }

        accusers.retain(|id, count| {
            let others = lists.len() - usize::from(lists.contains_key(id));
            let own_accusations = lists.get(id).map_or(0, |list| list.len());
            *count > own_accusations || *count * 2 > others
        });
        accusers.into_keys().collect()
    }

    pub(super) fn is_unreachable(&self, store_id: u64) -> bool {
        self.unreachable_since.contains_key(&store_id)
    }

    /// A store that this PD leader has not heard from may be down, so it counts as well.
    pub(super) fn is_warming_up(&self, store_id: u64, now: Duration) -> bool {
        !self.heartbeats.contains_key(&store_id)
            || self.warm_from.get(&store_id).is_some_and(|at| now < *at)
    }
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use super::*;

    fn contact(start_time: u32, unreachable: &[u64]) -> Contact {
        let unreachable = unreachable.iter().copied().collect();
        Contact {
            start_time,
            unreachable,
        }
    }

    #[test_case([&[3], &[], &[]] => vec![3]; "the first report of a dead store")]
    #[test_case([&[3], &[3], &[1, 2]] => vec![3]; "a partitioned store accuses all others")]
    #[test_case([&[2, 3], &[], &[]] => vec![2, 3]; "two dead stores")]
    #[test_case([&[2], &[1], &[]] => Vec::<u64>::new(); "one broken link")]
    fn unreachable_stores(lists: [&[u64]; 3]) -> Vec<u64> {
        let mut stores = Reachability::default();
        for (id, list) in (1..).zip(lists) {
            stores.record(id, contact(1, list), Duration::ZERO);
        }
        (1..=3).filter(|id| stores.is_unreachable(*id)).collect()
    }

    #[test]
    fn the_accusations_of_a_tombstone_store_end() {
        let mut stores = Reachability::default();
        stores.record(1, contact(1, &[2]), Duration::ZERO);
        assert!(stores.is_unreachable(2));
        stores.forget(1);
        stores.record(2, contact(1, &[1]), Duration::ZERO);
        assert!(!stores.is_unreachable(2) && stores.is_unreachable(1));
    }

    #[test]
    fn a_store_warms_up_for_as_long_as_it_was_away() {
        let mut stores = Reachability::default();
        let at = Duration::from_secs;
        assert!(stores.is_warming_up(2, at(0)));
        assert!(!stores.record(2, contact(1, &[]), at(0)));
        assert!(!stores.is_warming_up(2, at(0)));
        assert!(stores.record(1, contact(1, &[2]), at(5)));
        stores.record(2, contact(2, &[]), at(15));
        assert!(stores.record(1, contact(1, &[]), at(15)));
        assert!(stores.is_warming_up(2, at(24)) && !stores.is_warming_up(2, at(25)));
        // A restart that no other store has noticed.
        stores.record(2, contact(3, &[]), at(30));
        assert!(stores.is_warming_up(2, at(32)) && !stores.is_warming_up(2, at(33)));
    }
}
