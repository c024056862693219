//! Scans the locks of a range: those in the lock column family, and optionally the in-memory
//! pessimistic locks.

use engine_traits::{Cf, IterOptions};
use kv::Snapshot;
use txn_types::{Key, Lock, LockValue};

use super::SnapshotReader;
use crate::cursor::Cursor;
use crate::{Error, Result};

/// Bytes of locks after which a scan stops early. A primary may list 100,000 secondaries, so even a
/// few locks can be large.
const BYTES_MAX: usize = 1 << 20;
/// Maximum number of entries that one scan reads: a transaction may have left millions of locks,
/// none of which matches the filter.
const PASSED_MAX: usize = 4096;

/// Locks of a range, in key order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScannedLocks {
    /// Keys with their locks. A container of shared locks holds only the members that were asked
    /// for.
    pub locks: Vec<(Key, LockValue)>,
    /// The key at which the scan continues; `None` at the end of the range. It is the last returned
    /// key if members of its container were omitted.
    pub next: Option<Key>,
}

impl<S: Snapshot> SnapshotReader<S> {
    /// Like [`scan_locks`](Self::scan_locks), but includes in-memory pessimistic locks. If a key
    /// has both, the written lock is returned.
    ///
    /// A lock that moves from memory to the engine after the snapshot was taken may be missed, so
    /// use this only where that cannot hide a lock.
    pub fn scan_all_locks(
        &mut self,
        start: Option<&Key>,
        end: Option<&Key>,
        filter: impl Fn(&Key, &Lock) -> bool,
        limit: usize,
    ) -> Result<ScannedLocks> {
        let written = self.scan_locks(start, end, &filter, limit)?;
        let Some(locks) = self.snapshot.memory_locks() else {
            return Ok(written);
        };
        let limit = if limit == 0 { usize::MAX } else { limit };
        // Written locks are unknown beyond the key at which the scan stopped.
        let in_memory = locks.scan(start, written.next.as_ref().or(end), filter, limit)?;
        Ok(merge(written, in_memory, limit))
    }

    /// Like [`scan_all_locks`](Self::scan_all_locks), but takes the in-memory locks from a matching
    /// scan made **before** the snapshot was taken. So no lock that existed throughout is missed,
    /// even if it was written meanwhile.
    pub fn scan_locks_beside(
        &mut self,
        mut in_memory: Vec<(Key, Lock)>,
        start: Option<&Key>,
        end: Option<&Key>,
        filter: impl Fn(&Key, &Lock) -> bool,
        limit: usize,
    ) -> Result<ScannedLocks> {
        let written = self.scan_locks(start, end, filter, limit)?;
        if let Some(next) = &written.next {
            // Written locks are unknown beyond the key at which the scan stopped.
            in_memory.truncate(in_memory.partition_point(|(key, _)| key < next));
        }
        let limit = if limit == 0 { usize::MAX } else { limit };
        Ok(merge(written, in_memory, limit))
    }

    /// Returns the locks in `[start, end)` of the lock column family that match `filter`. An absent
    /// bound is unbounded.
    ///
    /// Each member of a container counts towards `limit`; zero means no limit. After reading many
    /// entries the scan may stop before the limit, even with no result.
    pub fn scan_locks(
        &mut self,
        start: Option<&Key>,
        end: Option<&Key>,
        filter: impl Fn(&Key, &Lock) -> bool,
        limit: usize,
    ) -> Result<ScannedLocks> {
        let options = IterOptions {
            lower: start.map(|key| key.as_encoded().to_vec()),
            upper: end.map(|key| key.as_encoded().to_vec()),
            fill_cache: self.fill_cache,
            ..IterOptions::default()
        };
        let mut cursor = Cursor::new(self.snapshot.iter(Cf::Lock, options)?);
        let scanned = collect(&mut cursor, filter, limit);
        self.statistics.lock.add(&cursor.take_statistics());
        scanned
    }
}

fn collect<I: engine_traits::EngineIterator>(
    cursor: &mut Cursor<I>,
    filter: impl Fn(&Key, &Lock) -> bool,
    limit: usize,
) -> Result<ScannedLocks> {
    let mut remaining = if limit == 0 { usize::MAX } else { limit };
    let mut passed = 0;
    let mut scanned = ScannedLocks::default();
    let mut bytes = 0;

    cursor.seek_to_first()?;
    while cursor.skip_raw_keys(Cf::Lock)? {
        let key = Key::from_encoded_slice(cursor.key());
        if passed == PASSED_MAX || remaining == 0 || bytes >= BYTES_MAX {
            scanned.next = Some(key);
            break;
        }
        passed += 1;
        let found = scanned.locks.len();
        let value = LockValue::parse(cursor.value())
            .map_err(|error| Error::corruption(Cf::Lock, cursor.key(), error))?;
        match value {
            LockValue::Exclusive(lock) if filter(&key, &lock) => {
                remaining -= 1;
                cursor.count_processed();
                scanned.locks.push((key, LockValue::Exclusive(lock)));
            }
            LockValue::Exclusive(_) => {}
            LockValue::Shared(mut members) => {
                let mut left_out = false;
                members.retain(|lock| {
                    let wanted = filter(&key, lock);
                    left_out |= wanted && remaining == 0;
                    let taken = wanted && remaining > 0;
                    remaining -= usize::from(taken);
                    taken
                });
                if !members.is_empty() {
                    cursor.count_processed();
                    scanned
                        .locks
                        .push((key.clone(), LockValue::Shared(members)));
                }
                if left_out {
                    scanned.next = Some(key);
                    break;
                }
            }
        }
        if scanned.locks.len() > found {
            bytes += cursor.key().len() + cursor.value().len();
        }
        cursor.next()?;
    }
    Ok(scanned)
}

/// Merges both lists in key order, up to `limit` locks.
fn merge(written: ScannedLocks, in_memory: Vec<(Key, Lock)>, limit: usize) -> ScannedLocks {
    let ScannedLocks {
        mut locks,
        mut next,
    } = written;
    // More in-memory locks may follow the last one, so the merged result must stop there.
    let stopped = in_memory.last().filter(|_| in_memory.len() >= limit);
    if let Some((last, _)) = stopped {
        let behind = locks.partition_point(|(key, _)| key <= last);
        locks.truncate(behind);
        let mut after = last.as_encoded().to_vec();
        after.push(0);
        next = Some(Key::from_encoded(after));
    }
    // A stable sort puts the written one of a key first, and the other goes.
    locks.extend(
        in_memory
            .into_iter()
            .map(|(key, lock)| (key, LockValue::Exclusive(lock))),
    );
    locks.sort_by(|(a, _), (b, _)| a.cmp(b));
    locks.dedup_by(|(later, _), (first, _)| later == first);
    let mut remaining = limit;
    let fits = locks.iter().take_while(|(_, lock)| {
        let count = match lock {
            LockValue::Exclusive(_) => 1,
            LockValue::Shared(members) => members.len(),
        };
        let fits = remaining >= count;
        remaining = remaining.saturating_sub(count);
        fits
    });
    let kept = fits.count();
    if let Some((key, _)) = locks.get(kept) {
        next = Some(key.clone());
        locks.truncate(kept);
    }
    ScannedLocks { locks, next }
}
