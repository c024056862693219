//! Interleavings of readers with a writer whose commit timestamp is derived from `max_ts`.

use std::sync::atomic::Ordering;

use interleave::{AtomicU64, Thread};
use txn_types::{Key, Lock, LockType, TimeStamp};

use crate::{ConcurrencyManager, MemoryLock};

/// The outcome of a read at a timestamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Seen {
    Lock,
    Version,
    Nothing,
}

/// A store with one key.
struct Store {
    manager: ConcurrencyManager,
    key: Key,
    /// The commit timestamp of its version once that is readable; otherwise zero.
    version: AtomicU64,
}

impl Store {
    fn write(&self) {
        let mut commit = TimeStamp::zero();
        let guard = self.manager.publish(&self.key, |max_ts| {
            let mut lock = Lock::new(LockType::Put, b"k".to_vec(), 10.into(), 3000);
            commit = max_ts.max(lock.ts).next();
            lock.min_commit_ts = commit;
            Some(MemoryLock::of(&lock, true))
        });
        self.version.store(commit.into_inner(), Ordering::SeqCst);
        drop(guard);
    }

    /// Reads at `ts`, using `look` to check for locks.
    fn read(&self, ts: u64, look: impl FnOnce(&ConcurrencyManager) -> bool) -> Seen {
        self.manager.update_max_ts(ts.into(), "get").unwrap();
        if look(&self.manager) {
            return Seen::Lock;
        }
        match self.version.load(Ordering::SeqCst) {
            version if version > 0 && version <= ts => Seen::Version,
            _ => Seen::Nothing,
        }
    }
}

/// A read at or above the commit timestamp sees the version or the lock, and a read below it sees
/// nothing.
#[test]
fn no_read_misses_a_commit_below_it() {
    let mut outcomes = Vec::new();
    for seed in 0..3000 {
        let store = Store {
            manager: ConcurrencyManager::new(5.into()),
            key: Key::from_raw(b"k"),
            version: AtomicU64::new(0),
        };
        let mut seen = [(0, Seen::Nothing); 3];
        let [by_key, by_range, by_start] = &mut seen;
        let in_the_way = |lock: &MemoryLock, ts: u64| match lock.lock.min_commit_ts <= ts.into() {
            true => Err(()),
            false => Ok(()),
        };
        let threads: Vec<Thread<'_>> = vec![
            Box::new(|| store.write()),
            Box::new(|| {
                let look = |manager: &ConcurrencyManager| {
                    let check = |lock: &MemoryLock| in_the_way(lock, 20);
                    manager.check_key(&store.key, check).is_err()
                };
                *by_key = (20, store.read(20, look));
            }),
            Box::new(|| {
                let look = |manager: &ConcurrencyManager| {
                    let check = |_: &Key, lock: &MemoryLock| in_the_way(lock, 30);
                    manager.check_range(None, None, check).is_err()
                };
                *by_range = (30, store.read(30, look));
            }),
            // A resolved timestamp tracker, which needs to know up to where everything is
            // committed.
            Box::new(|| {
                let look = |manager: &ConcurrencyManager| manager.min_start_ts().is_some();
                *by_start = (15, store.read(15, look));
            }),
        ];
        interleave::run(seed, threads);
        let commit = store.version.load(Ordering::SeqCst);
        for (ts, seen) in seen {
            let missed = commit <= ts && seen == Seen::Nothing;
            let early = commit > ts && seen == Seen::Version;
            assert!(
                !missed && !early,
                "seed {seed}: {seen:?} at {ts}, committed at {commit}"
            );
            outcomes.push((commit <= ts, seen));
        }
        assert_eq!(store.manager.memory_lock_count(), 0);
    }
    for outcome in [
        (false, Seen::Nothing),
        (true, Seen::Lock),
        (true, Seen::Version),
    ] {
        assert!(outcomes.contains(&outcome), "never {outcome:?}");
    }
}
