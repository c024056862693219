//! The `Put` and `Delete` locks in the range of one subscription, by their full keys.
//!
//! It follows the lock column family alone: a put of such a lock tracks its key, and any other put
//! or a delete untracks it. So it needs no knowledge of how a transaction ends.
//!
//! When memory gets short, a large transaction keeps only the range of its locks. The subscription
//! then looks in the engine whether any of them is left.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use txn_types::{KeyRange, Lock, LockType, LockValue, TimeStamp, hull};

use crate::event::End;
use crate::memory::{Account, Charge};

/// The memory of a tracked lock besides its key, with the spare capacity of the map.
const LOCK_OVERHEAD_BYTES: usize = 96;
/// A transaction with this many locks counts as large.
const LARGE_TXN_LOCKS: usize = 256;
/// A larger map is freed when it becomes empty.
const IDLE_CAPACITY_MAX: usize = 1024;

/// Returns the lock in a value of the lock column family, if it announces a new version.
pub(crate) fn writing_lock(value: &[u8]) -> Result<Option<Lock>, End> {
    if LockValue::is_shared(value) {
        return Ok(None);
    }

    let lock = Lock::parse(value).map_err(End::unreadable)?;
    Ok(matches!(lock.lock_type, LockType::Put | LockType::Delete).then_some(lock))
}

fn range_of(key: &[u8]) -> KeyRange {
    KeyRange::new(key, &[key, &[0]].concat())
}

/// The locks of one transaction.
struct TxnLocks {
    count: usize,
    /// The tracker's `closed_ts` at its first lock. A correct client commits above that.
    commit_floor: TimeStamp,
    /// The first key that it has locked here, for reports.
    first_key: Arc<[u8]>,
}

pub(crate) struct LockTracker {
    /// What the resolved timestamp would be without locks.
    pub(crate) closed_ts: TimeStamp,
    start_ts_by_key: HashMap<Arc<[u8]>, TimeStamp>,
    transactions: BTreeMap<TimeStamp, TxnLocks>,
    /// The transactions whose single locks are not tracked. Each range has all their locks.
    large: BTreeMap<TimeStamp, KeyRange>,
    charge: Charge,
}

impl LockTracker {
    pub(crate) fn new(account: &Arc<Account>) -> LockTracker {
        LockTracker {
            closed_ts: TimeStamp::zero(),
            start_ts_by_key: HashMap::new(),
            transactions: BTreeMap::new(),
            large: BTreeMap::new(),
            charge: Charge::empty(account),
        }
    }

    /// Records that `key` is locked by a transaction, in place of any earlier lock.
    pub(crate) fn track(&mut self, key: &[u8], start_ts: TimeStamp) -> Result<(), End> {
        // A heartbeat or a reader writes a lock again. Its transaction may have taken its commit
        // timestamp by now, so it must keep its `commit_floor`.
        if self.start_ts_by_key.get(key) == Some(&start_ts) {
            return Ok(());
        }

        self.untrack(key);

        if let Some(range) = self.large.get_mut(&start_ts) {
            *range = hull(std::mem::take(range), range_of(key));
            return Ok(());
        }

        let charged = self.charge.grow(key.len() + LOCK_OVERHEAD_BYTES);
        charged.map_err(|_| End::Congested)?;

        let key: Arc<[u8]> = key.into();
        let transaction = self
            .transactions
            .entry(start_ts)
            .or_insert_with(|| TxnLocks {
                count: 0,
                commit_floor: self.closed_ts,
                first_key: key.clone(),
            });
        transaction.count += 1;
        self.start_ts_by_key.insert(key, start_ts);

        // The other half of the memory is for the queued commands.
        if transaction.count >= LARGE_TXN_LOCKS && self.charge.is_account_half_used() {
            self.keep_only_range(start_ts);
        }
        Ok(())
    }

    fn keep_only_range(&mut self, start_ts: TimeStamp) {
        let locks = self.start_ts_by_key.iter();
        let own_locks = locks.filter(|(_, owner)| **owner == start_ts);
        let keys = Vec::from_iter(own_locks.map(|(key, _)| key.clone()));

        let range = keys.iter().map(|key| range_of(key)).reduce(hull);
        self.large.extend(range.map(|range| (start_ts, range)));

        for key in keys {
            self.untrack(&key);
        }
        self.start_ts_by_key.shrink_to_fit();
    }

    /// Returns the oldest large transaction, with a range that the caller may narrow.
    pub(crate) fn oldest_large(&mut self) -> Option<(TimeStamp, &mut KeyRange)> {
        let (start_ts, range) = self.large.iter_mut().next()?;
        Some((*start_ts, range))
    }

    pub(crate) fn untrack(&mut self, key: &[u8]) {
        let Some(start_ts) = self.start_ts_by_key.remove(key) else {
            return;
        };
        self.charge.shrink(key.len() + LOCK_OVERHEAD_BYTES);

        let transaction = self.transactions.get_mut(&start_ts);
        let transaction = transaction.expect("each tracked lock is counted");
        transaction.count -= 1;
        if transaction.count == 0 {
            self.transactions.remove(&start_ts);
        }

        if self.transactions.is_empty() && self.start_ts_by_key.capacity() > IDLE_CAPACITY_MAX {
            self.start_ts_by_key = HashMap::new();
        }
    }

    /// Returns zero for a transaction without tracked locks.
    pub(crate) fn commit_floor(&self, start_ts: TimeStamp) -> TimeStamp {
        let transaction = self.transactions.get(&start_ts);
        transaction.map_or(TimeStamp::zero(), |transaction| transaction.commit_floor)
    }

    /// Returns the start timestamp of the oldest transaction that may have a lock in `range`.
    pub(crate) fn oldest_within(&self, range: &KeyRange) -> Option<TimeStamp> {
        self.owners_within(range).min()
    }

    /// Returns the start timestamp of a transaction that has had locks since before `ts`, and may
    /// have one in `range`.
    pub(crate) fn held_since_before(&self, ts: TimeStamp, range: &KeyRange) -> Option<TimeStamp> {
        self.owners_within(range)
            .filter(|start_ts| self.commit_floor(*start_ts).max(*start_ts) < ts)
            .min()
    }

    fn owners_within(&self, range: &KeyRange) -> impl Iterator<Item = TimeStamp> {
        let small = self.start_ts_by_key.iter();
        let small = small.filter_map(|(key, start_ts)| range.contains(key).then_some(*start_ts));

        let large = self.large.iter();
        let large =
            large.filter_map(|(start_ts, keys)| keys.intersection(range).and(Some(*start_ts)));
        small.chain(large)
    }

    /// Returns the start timestamp of the oldest transaction, and a key that it has locked.
    pub(crate) fn oldest(&self) -> Option<(TimeStamp, &[u8])> {
        let small = self.transactions.first_key_value();
        let small = small.map(|(start_ts, transaction)| (*start_ts, &*transaction.first_key));

        let large = self.large.first_key_value();
        let large = large.map(|(start_ts, range)| (*start_ts, range.start.as_slice()));
        small.into_iter().chain(large).min()
    }
}

#[cfg(test)]
mod tests {
    use runtime::quota::Quota;

    use super::*;
    use crate::memory::Accounts;

    fn tracker_within(bytes: usize) -> (LockTracker, Quota) {
        let quota = Quota::root("feeds", bytes);
        let account = Account::open(&Accounts::new(quota.clone()));

        (LockTracker::new(&account), quota)
    }

    fn oldest(tracker: &LockTracker) -> Option<u64> {
        tracker.oldest().map(|(start_ts, _)| start_ts.into_inner())
    }

    #[test]
    fn transaction_counts_until_its_last_lock_is_gone() {
        let (mut tracker, quota) = tracker_within(1 << 20);
        tracker.track(b"a", 5.into()).unwrap();
        tracker.track(b"a", 5.into()).unwrap();
        tracker.track(b"b", 5.into()).unwrap();
        tracker.track(b"c", 7.into()).unwrap();

        tracker.untrack(b"a");
        tracker.untrack(b"never locked");
        assert_eq!(oldest(&tracker), Some(5));

        // Another transaction's lock replaces the last one.
        tracker.track(b"b", 9.into()).unwrap();
        assert_eq!(oldest(&tracker), Some(7));

        tracker.untrack(b"b");
        tracker.untrack(b"c");
        assert_eq!(oldest(&tracker), None);
        assert_eq!(quota.used(), 0);
    }

    #[test]
    fn lock_that_is_written_again_keeps_its_age() {
        let (mut tracker, _quota) = tracker_within(1 << 20);
        let start_ts = TimeStamp::new(5);

        tracker.closed_ts = 4.into();
        tracker.track(b"a", start_ts).unwrap();

        tracker.closed_ts = 20.into();
        tracker.track(b"a", start_ts).unwrap();

        assert_eq!(tracker.commit_floor(start_ts), 4.into());

        let old_lock = tracker.held_since_before(10.into(), &KeyRange::default());
        assert_eq!(old_lock, Some(start_ts));
    }

    #[test]
    fn lock_beyond_the_quota_is_congestion() {
        let (mut tracker, _quota) = tracker_within(4 * (LOCK_OVERHEAD_BYTES + 1));

        assert_eq!(tracker.track(b"a", 5.into()), Ok(()));
        assert_eq!(tracker.track(b"b", 5.into()), Err(End::Congested));
    }

    #[test]
    fn only_locks_that_write_count() {
        let counts = |lock_type| {
            let lock = Lock::new(lock_type, b"primary".to_vec(), 7.into(), 1);
            writing_lock(&lock.to_bytes()).unwrap().is_some()
        };

        assert!(counts(LockType::Put));
        assert!(counts(LockType::Delete));
        assert!(!counts(LockType::Lock));
        assert!(!counts(LockType::Pessimistic));
    }
}
