//! Tracks the oldest lock of each region that the store leads.
//!
//! A tracker starts with a scan of the lock column family, and then follows the applied commands.
//! It counts only locks that write, and knows a key by its hash: an error here makes a stale read
//! wait or meet a lock, but cannot make it wrong.
//!
//! A pipelined transaction holds its locks for long, but keeps raising its `min_commit_ts`: in its
//! primary lock, and by a broadcast to all stores. Its locks count as just older than that.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::hash::{DefaultHasher, Hasher as _};

use codec::bytes::{decode_compact_bytes, encoded_prefix_len};
use codec::number::decode_var_u64;
use engine_traits::{Cf, EngineIterator as _, IterOptions, KvEngine};
use kv::in_memory_locks::RegionStamp;
use kvproto::metapb::Region;
use kvproto::raft_cmdpb::{CmdType, Request};
use parking_lot::Mutex;
use txn_types::{Lock, TimeStamp};

use crate::regions::RegionView;

/// The Raft threads rarely wait for each other with this many maps.
const PARTS: usize = 16;
/// Beyond this many locks in a region, only the oldest of the others is remembered.
const LOCKS_MAX: usize = 100_000;

/// Returns the `min_commit_ts` that the client of a transaction has broadcast, by its `start_ts`.
pub(super) type Broadcasts<'a> = &'a dyn Fn(TimeStamp) -> Option<TimeStamp>;

#[derive(Default)]
struct Locks {
    /// The `start_ts` of each lock, by the hash of its key.
    by_key: HashMap<u64, u64>,
    /// The oldest `start_ts` of the locks beyond the limit, which may be gone.
    untracked: Option<u64>,
    /// The `min_commit_ts` of pipelined transactions, by `start_ts`.
    min_commit_ts: HashMap<u64, u64>,
}

impl Locks {
    fn insert(&mut self, key: u64, start_ts: u64) {
        match self.by_key.len() < LOCKS_MAX {
            true => drop(self.by_key.insert(key, start_ts)),
            false => self.untracked = self.untracked.into_iter().chain([start_ts]).min(),
        }
    }

    /// Records the `min_commit_ts` of an encoded lock, if it belongs to a pipelined transaction.
    fn record_min_commit_ts(&mut self, encoded: &[u8]) {
        if let Ok(lock) = Lock::parse(encoded)
            && lock.generation > 0
        {
            self.raise_min_commit_ts(lock.ts.into_inner(), lock.min_commit_ts.into_inner());
        }
    }

    fn raise_min_commit_ts(&mut self, start_ts: u64, min_commit_ts: u64) {
        let known = self.min_commit_ts.entry(start_ts).or_default();
        *known = min_commit_ts.max(*known);
    }

    /// Returns the highest timestamp at or below which none of the locks can commit.
    fn oldest(&mut self, broadcasts: Broadcasts<'_>) -> Option<u64> {
        let transactions: BTreeSet<u64> = self.by_key.values().copied().collect();
        self.min_commit_ts
            .retain(|start_ts, _| transactions.contains(start_ts));

        let limit_of = |start_ts: u64| {
            let in_lock = self.min_commit_ts.get(&start_ts).copied();
            let broadcast = broadcasts(start_ts.into()).map(TimeStamp::into_inner);
            let min_commit_ts = in_lock.max(broadcast).unwrap_or_default();
            start_ts.max(min_commit_ts.saturating_sub(1))
        };
        transactions
            .into_iter()
            .map(limit_of)
            .chain(self.untracked)
            .min()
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

/// Returns the `start_ts` of an entry of the lock column family, if it is a `Put` or `Delete` lock.
fn start_ts(key: &[u8], lock: &[u8]) -> Option<u64> {
    let (b'P' | b'D', mut rest) = lock.split_first()? else {
        return None;
    };

    // A raw value of API V1 may parse as a lock, which no transaction would ever release.
    if encoded_prefix_len(key).ok()? != key.len() {
        return None;
    }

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
        let key = keys::origin_key(entries.key()).unwrap_or_default();

        if let Some(start_ts) = start_ts(key, entries.value()) {
            locks.record_min_commit_ts(entries.value());
            locks.insert(hash(key), start_ts);
        }
        more = entries.next()?;
    }
    Ok(locks)
}

impl LockTrackers {
    fn part(&self, region_id: u64) -> &Mutex<HashMap<u64, Tracker>> {
        &self.0[raftstore::shard_of(region_id, PARTS)]
    }

    /// Returns the timestamp of the region's oldest lock, and starts its tracker if needed. The
    /// outer `None` means that the locks are unknown.
    pub(super) fn oldest(
        &self,
        engine: &impl KvEngine,
        view: &RegionView,
        broadcasts: Broadcasts<'_>,
    ) -> Option<Option<u64>> {
        let (region_id, stamp) = (view.region().get_id(), view.stamp());
        let mut part = self.part(region_id).lock();
        let running = part.get_mut(&region_id);
        if let Some(tracker) = running.filter(|it| it.stamp == stamp && !it.locks.needs_scan()) {
            tracker
                .locks
                .by_key
                .shrink_to(2 * tracker.locks.by_key.len());
            return Some(tracker.locks.oldest(broadcasts));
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
        for (start_ts, min_commit_ts) in scanned.min_commit_ts {
            locks.raise_min_commit_ts(start_ts, min_commit_ts);
        }
        Some(locks.oldest(broadcasts))
    }

    pub(super) fn remove(&self, region_id: u64) {
        self.part(region_id).lock().remove(&region_id);
    }

    /// Makes all trackers start anew, after locks were deleted without a command.
    pub(crate) fn clear(&self) {
        self.0.iter().for_each(|part| part.lock().clear());
    }

    pub(crate) fn apply(&self, region_id: u64, requests: &[Request]) {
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
                CmdType::Put => {
                    let put = request.get_put();
                    (put.get_key(), start_ts(put.get_key(), put.get_value()))
                }
                CmdType::Delete => (request.get_delete().get_key(), None),
                _ => return drop(part.remove(&region_id)),
            };
            let key = hash(key);
            if let Some(changed) = &mut tracker.changed {
                changed.insert(key);
            }
            match start_ts {
                // A heartbeat rewrites its lock. A new lock is not worth parsing on a Raft thread.
                Some(start_ts) if tracker.locks.by_key.get(&key) == Some(&start_ts) => {
                    tracker
                        .locks
                        .record_min_commit_ts(request.get_put().get_value());
                }
                Some(start_ts) => tracker.locks.insert(key, start_ts),
                None => drop(tracker.locks.by_key.remove(&key)),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use txn_types::{Key, Lock, LockType};

    use super::*;

    #[test]
    fn only_locks_that_write_count() {
        let key = Key::from_raw(b"k").into_encoded();
        let of = |kind| {
            start_ts(
                &key,
                &Lock::new(kind, b"primary".to_vec(), 77.into(), 1).to_bytes(),
            )
        };
        let kinds = [
            LockType::Put,
            LockType::Delete,
            LockType::Lock,
            LockType::Pessimistic,
        ];
        assert_eq!(kinds.map(of), [Some(77), Some(77), None, None]);
        assert_eq!(start_ts(&key, b"P"), None);
    }

    #[test]
    fn raw_pair_is_no_lock_whatever_its_value() {
        let lock = Lock::new(LockType::Put, b"primary".to_vec(), 77.into(), 1);

        assert_eq!(start_ts(b"a raw key", &lock.to_bytes()), None);
    }

    #[test]
    fn locks_beyond_the_limit_count_until_a_scan() {
        let mut locks = Locks::default();
        (0..=LOCKS_MAX as u64).for_each(|key| locks.insert(key, 5));
        assert_eq!((locks.by_key.len(), locks.needs_scan()), (LOCKS_MAX, false));
        locks.by_key.clear();
        locks.insert(1, 9);
        assert_eq!(
            (locks.oldest(&|_| None), locks.needs_scan()),
            (Some(5), true)
        );
    }
}
