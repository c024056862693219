//! Compacted entries that stay in the Raft log until the engine has flushed their writes.
//!
//! While the engine bypasses its WAL, the log has the only durable copy of the latest writes. A
//! sync would force a flush, and so cause small SSTs. A busy engine soon flushes by itself.

use std::collections::VecDeque;

use engine_traits::WalBypassState;

use crate::tasks::FirstIndexes;

/// The write rate is measured over at least this many ticks.
const RATE_TICKS_MIN: u64 = 5;
/// At a lower write rate, the next flush is too far away to wait for it.
const BYTES_PER_TICK_MIN: u64 = 128 << 10;

struct Deferred {
    /// The engine's last sequence number when these logs had been compacted.
    sequence: u64,
    first_indexes: FirstIndexes,
}

#[derive(Clone, Copy)]
struct RateSample {
    tick: u64,
    bypassed_bytes: u64,
}

#[derive(Default)]
pub(super) struct DeferredDeletions {
    /// Ordered by their sequence numbers.
    queue: VecDeque<Deferred>,
    last_sample: Option<RateSample>,
}

impl DeferredDeletions {
    /// Measures the engine's write rate since an earlier call. Returns `false` if that is too low
    /// to fill the memtables soon.
    pub(super) fn sample_rate(&mut self, bypass: WalBypassState, tick: u64) -> bool {
        let sample = RateSample {
            tick,
            bypassed_bytes: bypass.bypassed_bytes,
        };
        let earlier = *self.last_sample.get_or_insert(sample);

        let ticks = tick - earlier.tick;
        if ticks < RATE_TICKS_MIN {
            return true;
        }

        self.last_sample = Some(sample);
        sample.bypassed_bytes - earlier.bypassed_bytes >= ticks * BYTES_PER_TICK_MIN
    }

    /// Keeps `first_indexes` until the engine has flushed the write with the number `sequence`.
    pub(super) fn defer(&mut self, first_indexes: FirstIndexes, sequence: u64) {
        if !first_indexes.is_empty() {
            self.queue.push_back(Deferred {
                sequence,
                first_indexes,
            });
        }
    }

    /// Returns `first_indexes` together with all deferred deletions. The caller must sync the
    /// engine.
    pub(super) fn take_all_with(&mut self, first_indexes: FirstIndexes) -> FirstIndexes {
        self.last_sample = None;

        let mut all = self.take_flushed(u64::MAX);
        merge(&mut all, first_indexes);
        all
    }

    pub(super) fn forget(&mut self, region_id: u64) {
        for deferred in &mut self.queue {
            deferred.first_indexes.remove(&region_id);
        }
    }

    /// Returns the deletions that a flush up to the number `sequence` has made safe.
    pub(super) fn take_flushed(&mut self, sequence: u64) -> FirstIndexes {
        let is_flushed = |deferred: &mut Deferred| deferred.sequence <= sequence;

        let mut flushed = FirstIndexes::new();
        while let Some(deferred) = self.queue.pop_front_if(is_flushed) {
            merge(&mut flushed, deferred.first_indexes);
        }
        flushed
    }
}

fn merge(merged: &mut FirstIndexes, first_indexes: FirstIndexes) {
    for (region_id, first) in first_indexes {
        let highest = merged.entry(region_id).or_default();
        *highest = first.max(*highest);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deletion_is_safe_once_a_flush_covers_the_write_that_preceded_it() {
        let mut deferred = DeferredDeletions::default();
        deferred.defer([(1, 10), (2, 5)].into(), 100);
        deferred.defer([(1, 20)].into(), 200);
        deferred.defer([(1, 30)].into(), 300);

        assert_eq!(deferred.take_flushed(99), [].into());
        assert_eq!(deferred.take_flushed(100), [(1, 10), (2, 5)].into());
        assert_eq!(deferred.take_flushed(350), [(1, 30)].into());
    }

    #[test]
    fn deletion_of_a_destroyed_replica_does_not_reach_its_successor() {
        let mut deferred = DeferredDeletions::default();
        deferred.defer([(1, 10), (2, 5)].into(), 100);

        deferred.forget(1);

        let all = deferred.take_all_with([(3, 7)].into());
        assert_eq!(all, [(2, 5), (3, 7)].into());
    }

    #[test]
    fn flush_is_not_awaited_after_the_writes_have_slowed_down() {
        let mut deferred = DeferredDeletions::default();
        let mut is_fast = |tick, written_mib: u64| {
            let state = WalBypassState {
                last_sequence: 0,
                last_flushed_sequence: 0,
                bypassed_bytes: written_mib << 20,
            };
            deferred.sample_rate(state, tick)
        };

        assert!(is_fast(10, 0));
        assert!(is_fast(20, 100));
        assert!(is_fast(21, 100));
        assert!(!is_fast(30, 101));
    }
}
