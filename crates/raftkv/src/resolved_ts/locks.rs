//! Tracks the oldest lock of each region that the store leads.
//!
//! A tracker starts with a scan of the lock column family, and then follows the applied commands.
//! It counts only locks that write, and knows a key by its hash: an error here makes a stale read
//! wait or meet a lock, but cannot make it wrong.

use std::collections::{HashMap, HashSet};
use std::hash::{DefaultHasher, Hasher as _};
use std::sync::Arc;

use codec::bytes::decode_compact_bytes;
use codec::number::decode_var_u64;
use engine_traits::{Cf, EngineIterator as _, IterOptions, KvEngine};
use kv::in_memory_locks::RegionStamp;
use kvproto::metapb::Region;
use kvproto::raft_cmdpb::{CmdType, Request};
use parking_lot::Mutex;
use raftstore::{AppliedCommand, ApplyObserver};

use crate::regions::{RegionView, Regions};

/// The Raft threads rarely wait for each other with this many maps.
const PARTS: usize = 16;
/// Beyond this many locks in a region, only the oldest of the others is remembered.
const LOCKS_MAX: usize = 100_000;

#[derive(Default)]
struct Locks {
    /// The `start_ts` of each lock, by the hash of its key.
    by_key: HashMap<u64, u64>,
    /// The oldest `start_ts` of the locks beyond the limit, which may be gone.
    untracked: Option<u64>,
}

impl Locks {
    fn insert(&mut self, key: u64, start_ts: u64) {
        match self.by_key.len() < LOCKS_MAX {
            true => drop(self.by_key.insert(key, start_ts)),
            false => self.untracked = self.untracked.into_iter().chain([start_ts]).min(),
        }
    }

    fn oldest(&self) -> Option<u64> {
        self.by_key.values().copied().chain(self.untracked).min()
    }

    /// Returns whether only a scan can tell that the oldest lock is gone.
    fn needs_scan(&self) -> bool {
        self.untracked
            .is_some_and(|ts| self.by_key.values().all(|it| *it > ts))
    }
}

struct Tracker {
    stamp: RegionStamp,
    locks: Locks,
    /// During the scan: the keys that commands have changed since it began.
    changed: Option<HashSet<u64>>,
}

/// The trackers of a store, by region id.
#[derive(Default)]
pub(crate) struct LockTrackers([Mutex<HashMap<u64, Tracker>>; PARTS]);

fn hash(key: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(key);
    hasher.finish()
}

/// Returns the `start_ts` of an encoded `Put` or `Delete` lock.
fn start_ts(lock: &[u8]) -> Option<u64> {
    let (b'P' | b'D', mut rest) = lock.split_first()? else {
        return None;
    };
    decode_compact_bytes(&mut rest).ok()?;
    decode_var_u64(&mut rest).ok()
}

fn scan(engine: &impl KvEngine, region: &Region) -> engine_traits::Result<Locks> {
    let (start, end) = (region.get_start_key(), region.get_end_key());
    let mut within = IterOptions::between(keys::data_key(start), keys::data_end_key(end));
    within.fill_cache = false;
    let (mut entries, mut locks) = (engine.iter(Cf::Lock, within)?, Locks::default());
    let mut more = entries.seek_to_first()?;
    while more {
        if let Some(start_ts) = start_ts(entries.value()) {
            locks.insert(
                hash(keys::origin_key(entries.key()).unwrap_or_default()),
                start_ts,
            );
        }
        more = entries.next()?;
    }
    Ok(locks)
}

impl LockTrackers {
    fn part(&self, region_id: u64) -> &Mutex<HashMap<u64, Tracker>> {
        &self.0[raftstore::shard_of(region_id, PARTS)]
    }

    /// Returns the `start_ts` of the region's oldest lock, and starts its tracker if needed. The
    /// outer `None` means that the locks are unknown.
    pub(super) fn oldest(&self, engine: &impl KvEngine, view: &RegionView) -> Option<Option<u64>> {
        let (region_id, stamp) = (view.region().get_id(), view.stamp());
        let mut part = self.part(region_id).lock();
        let running = part.get_mut(&region_id);
        if let Some(tracker) = running.filter(|it| it.stamp == stamp && !it.locks.needs_scan()) {
            tracker
                .locks
                .by_key
                .shrink_to(2 * tracker.locks.by_key.len());
            return Some(tracker.locks.oldest());
        }
        let (locks, changed) = (Locks::default(), Some(HashSet::new()));
        part.insert(
            region_id,
            Tracker {
                stamp,
                locks,
                changed,
            },
        );
        drop(part);
        let scanned = scan(engine, view.region()).inspect_err(|error| {
            tracing::warn!(region_id, %error, "failed to scan the locks of a region");
            self.remove(region_id);
        });
        let (scanned, mut part) = (scanned.ok()?, self.part(region_id).lock());
        let tracker = part.get_mut(&region_id)?;
        let (locks, changed) = (&mut tracker.locks, tracker.changed.take()?);
        let unchanged = scanned
            .by_key
            .into_iter()
            .filter(|(key, _)| !changed.contains(key));
        unchanged.for_each(|(key, start_ts)| locks.insert(key, start_ts));
        locks.untracked = locks.untracked.into_iter().chain(scanned.untracked).min();
        Some(locks.oldest())
    }

    pub(super) fn remove(&self, region_id: u64) {
        self.part(region_id).lock().remove(&region_id);
    }

    /// Makes all trackers start anew, after locks were deleted without a command.
    pub(crate) fn clear(&self) {
        self.0.iter().for_each(|part| part.lock().clear());
    }

    fn apply(&self, region_id: u64, requests: &[Request]) {
        let is_lock = |request: &&Request| {
            let cf = match request.get_cmd_type() {
                CmdType::Put => request.get_put().get_cf(),
                CmdType::Delete => request.get_delete().get_cf(),
                _ => request.get_delete_range().get_cf(),
            };
            cf == Cf::Lock.name()
        };
        let mut requests = requests.iter().filter(is_lock).peekable();
        let Some(mut part) = requests.peek().map(|_| self.part(region_id).lock()) else {
            return;
        };
        let Some(tracker) = part.get_mut(&region_id) else {
            return;
        };
        for request in requests {
            let (key, start_ts) = match request.get_cmd_type() {
                CmdType::Put => (
                    request.get_put().get_key(),
                    start_ts(request.get_put().get_value()),
                ),
                CmdType::Delete => (request.get_delete().get_key(), None),
                _ => return drop(part.remove(&region_id)),
            };
            let key = hash(key);
            if let Some(changed) = &mut tracker.changed {
                changed.insert(key);
            }
            match start_ts {
                Some(start_ts) => tracker.locks.insert(key, start_ts),
                None => drop(tracker.locks.by_key.remove(&key)),
            }
        }
    }
}

/// Feeds the trackers, and passes each command on to the caller's observer.
pub(crate) struct LockObserver {
    pub(crate) regions: Arc<Regions>,
    pub(crate) next: Option<Arc<dyn ApplyObserver>>,
}

impl ApplyObserver for LockObserver {
    fn applied(&self, applied: &AppliedCommand<'_>) {
        let trackers = &self.regions.lock_trackers;
        trackers.apply(applied.region.get_id(), applied.command.get_requests());
        if let Some(next) = &self.next {
            next.applied(applied);
        }
    }
}

#[cfg(test)]
mod tests {
    use txn_types::{Lock, LockType};

    use super::*;

    #[test]
    fn only_locks_that_write_count() {
        let of = |kind| start_ts(&Lock::new(kind, b"primary".to_vec(), 77.into(), 1).to_bytes());
        let kinds = [
            LockType::Put,
            LockType::Delete,
            LockType::Lock,
            LockType::Pessimistic,
        ];
        assert_eq!(kinds.map(of), [Some(77), Some(77), None, None]);
        assert_eq!(start_ts(b"P"), None);
    }

    #[test]
    fn locks_beyond_the_limit_count_until_a_scan() {
        let mut locks = Locks::default();
        (0..=LOCKS_MAX as u64).for_each(|key| locks.insert(key, 5));
        assert_eq!((locks.by_key.len(), locks.needs_scan()), (LOCKS_MAX, false));
        locks.by_key.clear();
        locks.insert(1, 9);
        assert_eq!((locks.oldest(), locks.needs_scan()), (Some(5), true));
    }
}
