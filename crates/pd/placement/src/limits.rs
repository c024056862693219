//! Store limits: the rate at which peers are added to and removed from a store, with a token bucket
//! for each store and direction.
//!
//! The cost of a peer depends on its region's size, because the limit protects the store's disk and
//! network. A region of up to 20 MiB costs 1/5 of a peer, and an empty one nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::cluster::Store;

/// The cost in tokens of a peer of a normal region.
const PEER: f64 = 1000.0;
/// The cost in tokens of a peer of a small region.
const SMALL_PEER: f64 = 200.0;
/// The size in MiB up to which a region is small.
const SMALL_MIB: u64 = 20;
/// A rate at or above this means no limit.
const UNLIMITED: f64 = 1e8;

/// The direction of a peer movement, from the store's point of view.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Direction {
    /// A peer is added to the store.
    Add,
    /// A peer is removed from the store.
    Remove,
}

#[derive(Clone, Copy, PartialEq, Debug)]
struct Bucket {
    tokens: f64,
    /// The time at which the bucket held `tokens`.
    at: Duration,
    /// Peers per minute. A changed rate starts with a full bucket; otherwise a bucket drained at a
    /// tiny rate might never refill.
    rate: f64,
}

/// Token buckets that limit how many peers per minute are added to and removed from each store.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct StoreLimits {
    buckets: BTreeMap<(u64, Direction), Bucket>,
}

impl StoreLimits {
    /// Returns whether the limit allows adding or removing a peer of a region of this size now.
    pub fn allows(
        &self,
        store: &Store,
        direction: Direction,
        size_mib: u64,
        now: Duration,
    ) -> bool {
        let rate = rate(store, direction);
        is_unlimited(rate) || self.bucket(store.id, direction, rate, now).tokens >= cost(size_mib)
    }

    /// Charges the store for adding or removing a peer of a region of this size.
    pub fn take(&mut self, store: &Store, direction: Direction, size_mib: u64, now: Duration) {
        let rate = rate(store, direction);
        if is_unlimited(rate) {
            return;
        }
        let mut bucket = self.bucket(store.id, direction, rate, now);
        bucket.tokens -= cost(size_mib);
        self.buckets.insert((store.id, direction), bucket);
    }

    fn bucket(&self, store_id: u64, direction: Direction, rate: f64, now: Duration) -> Bucket {
        let capacity = PEER * (rate / 60.0).max(1.0);
        let known = self.buckets.get(&(store_id, direction));
        let tokens = match known.filter(|bucket| bucket.rate == rate) {
            Some(bucket) => {
                let seconds = now.saturating_sub(bucket.at).as_secs_f64();
                (bucket.tokens + seconds * rate / 60.0 * PEER).min(capacity)
            }
            None => capacity,
        };
        Bucket {
            tokens,
            at: now,
            rate,
        }
    }
}

fn rate(store: &Store, direction: Direction) -> f64 {
    match direction {
        Direction::Add => store.add_limit,
        Direction::Remove => store.remove_limit,
    }
}

fn is_unlimited(rate: f64) -> bool {
    rate <= 0.0 || rate >= UNLIMITED
}

fn cost(size_mib: u64) -> f64 {
    match size_mib {
        0 | 1 => 0.0,
        2..=SMALL_MIB => SMALL_PEER,
        _ => PEER,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns how many peers of this size can be added to a store at once.
    fn burst(limits: &mut StoreLimits, store: &Store, size_mib: u64, now: Duration) -> usize {
        let mut count = 0;
        while count < 100 && limits.allows(store, Direction::Add, size_mib, now) {
            limits.take(store, Direction::Add, size_mib, now);
            count += 1;
        }
        count
    }

    #[test]
    fn a_bucket_empties_fills_and_follows_its_rate() {
        let (mut limits, mut store) = (StoreLimits::default(), Store::new(1));
        let second = Duration::from_secs;
        assert_eq!(burst(&mut limits, &store, 96, second(0)), 1);
        assert_eq!(burst(&mut limits, &store, 96, second(3)), 0);
        assert_eq!(burst(&mut limits, &store, 96, second(4)), 1);
        assert_eq!(burst(&mut limits, &store, 20, second(60)), 5);
        assert_eq!(burst(&mut limits, &store, 1, second(60)), 100);
        // The other direction has its own bucket.
        assert!(limits.allows(&store, Direction::Remove, 96, second(60)));
        store.add_limit = 120.0;
        assert_eq!(burst(&mut limits, &store, 96, second(60)), 2);
        store.add_limit = 0.0;
        assert_eq!(burst(&mut limits, &store, 96, second(60)), 100);
    }
}
