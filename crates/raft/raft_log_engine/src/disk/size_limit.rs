//! Bounds the bytes of both queues of the log. No IO.
//!
//! raft-engine compares only the number of files in its append queue with the purge threshold. It
//! asks to compact a region only if that has 32 old entries, and moves fewer to the rewrite queue,
//! however large they are. So when the files exceed the threshold by half:
//!
//! 1. The next purges name every region that still has entries from before that moment. If the
//!    rewrite queue is large, they copy nothing meanwhile. On a slow disk the appends would outrun
//!    the copies, and each purge would have more to copy than the last.
//! 2. If the log is still too large afterwards, both queues are rewritten.
//! 3. If that frees little, the rest cannot be compacted: each region keeps its last entry, for
//!    example. The limit then rises, so that the same data is not copied again and again.
//! 4. The obstacle may be brief, like a merge or a slow apply. So the higher limit holds only for a
//!    number of purges, which doubles with each such rewrite.

use std::collections::BTreeMap;

use crate::RaftLog;

/// The number of purges that name a region before the rewrite. It compacts half of its log each
/// time.
const REQUESTS_MAX: usize = 3;

/// The number of purges for which a higher limit holds, the first time and at most.
const GRACE_PURGES_MIN: usize = 2;
const GRACE_PURGES_MAX: usize = 1_024;

/// What the log needs after a purge.
pub(super) enum Remedy {
    None,
    /// These regions should compact their logs.
    Compact(Vec<u64>),
    Rewrite,
}

/// The regions that were asked to compact their logs.
struct Compaction {
    /// The last index of each region when the log exceeded its limit.
    last_indexes: BTreeMap<u64, u64>,
    requests: usize,
}

pub(super) struct SizeLimit {
    purge_threshold: u64,
    /// The size below which a rewrite has failed to bring the log.
    retained_bytes: u64,
    /// The number of purges for which `retained_bytes` still counts.
    grace_purges_left: usize,
    /// The value of `grace_purges_left` after the next rewrite that frees little.
    next_grace_purges: usize,
    /// `None` while the log is within its limit.
    compaction: Option<Compaction>,
    /// Stays set if the disk is too full for a rewrite. Only ordinary purges can then free space.
    has_unfinished_rewrite: bool,
}

impl Compaction {
    fn of_all_regions(log: &impl RaftLog) -> Self {
        let with_last_index = |region_id| Some((region_id, *log.indexes(region_id)?.end()));

        Compaction {
            last_indexes: log
                .regions()
                .into_iter()
                .filter_map(with_last_index)
                .collect(),
            requests: 0,
        }
    }
}

impl SizeLimit {
    pub(super) fn new(purge_threshold: u64) -> Self {
        SizeLimit {
            purge_threshold,
            retained_bytes: 0,
            grace_purges_left: 0,
            next_grace_purges: GRACE_PURGES_MIN,
            compaction: None,
            has_unfinished_rewrite: false,
        }
    }

    fn normal_limit(&self) -> u64 {
        self.purge_threshold / 2 * 3
    }

    fn limit(&self) -> u64 {
        self.normal_limit().max(self.retained_bytes / 2 * 3)
    }

    /// Returns whether a purge should leave the old entries to the regions, which will compact
    /// them. A large rewrite queue shows that raft-engine would move them rather than free them.
    pub(super) fn suspends_copies(&self, used_bytes: u64, rewrite_queue_bytes: u64) -> bool {
        used_bytes > self.limit()
            && rewrite_queue_bytes > self.purge_threshold / 2
            && !self.has_unfinished_rewrite
    }

    /// Returns the next step for a log whose files take `used_bytes` after a purge.
    pub(super) fn check(&mut self, log: &impl RaftLog, used_bytes: u64) -> Remedy {
        self.retained_bytes = match self.grace_purges_left {
            0 => 0,
            _ => self.retained_bytes.min(used_bytes),
        };
        self.grace_purges_left = self.grace_purges_left.saturating_sub(1);

        if used_bytes <= self.normal_limit() {
            self.next_grace_purges = GRACE_PURGES_MIN;
        }

        if used_bytes <= self.limit() {
            self.compaction = None;
            self.has_unfinished_rewrite = false;
            return Remedy::None;
        }

        let compaction = self
            .compaction
            .get_or_insert_with(|| Compaction::of_all_regions(log));
        compaction.last_indexes.retain(|region_id, last_index| {
            log.indexes(*region_id)
                .is_some_and(|indexes| *indexes.start() < *last_index)
        });
        if compaction.last_indexes.is_empty() || compaction.requests == REQUESTS_MAX {
            self.compaction = None;
            self.has_unfinished_rewrite = true;
            return Remedy::Rewrite;
        }

        compaction.requests += 1;
        Remedy::Compact(compaction.last_indexes.keys().copied().collect())
    }

    /// Records the size of the log before a [`Remedy::Rewrite`], and how much of that was live.
    pub(super) fn rewritten(&mut self, bytes_before: u64, live_bytes: u64) {
        self.has_unfinished_rewrite = false;

        let has_freed_little = live_bytes > bytes_before / 4 * 3;
        if has_freed_little {
            self.retained_bytes = live_bytes;
            self.grace_purges_left = self.next_grace_purges;
            self.next_grace_purges = GRACE_PURGES_MAX.min(2 * self.next_grace_purges);
        } else {
            self.next_grace_purges = GRACE_PURGES_MIN;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MemoryLog;

    const THRESHOLD: u64 = 1 << 20;

    /// Returns the numbers of the purges that rewrite a log of which nothing can be freed.
    fn futile_rewrites(limit: &mut SizeLimit, purges: usize) -> Vec<usize> {
        let log = MemoryLog::new();
        let used_bytes = 4 * THRESHOLD;

        let mut rewrites = Vec::new();
        for number in 0..purges {
            if matches!(limit.check(&log, used_bytes), Remedy::Rewrite) {
                limit.rewritten(used_bytes, used_bytes);
                rewrites.push(number);
            }
        }
        rewrites
    }

    #[test]
    fn futile_rewrite_is_repeated_ever_more_rarely() {
        let mut limit = SizeLimit::new(THRESHOLD);

        assert_eq!(futile_rewrites(&mut limit, 100), [0, 3, 8, 17, 34, 67]);
    }

    #[test]
    fn copies_resume_when_a_rewrite_fails() {
        let mut limit = SizeLimit::new(THRESHOLD);
        let used_bytes = 4 * THRESHOLD;
        assert!(limit.suspends_copies(used_bytes, THRESHOLD));

        let remedy = limit.check(&MemoryLog::new(), used_bytes);
        assert!(matches!(remedy, Remedy::Rewrite));
        assert!(!limit.suspends_copies(used_bytes, THRESHOLD));

        limit.rewritten(used_bytes, THRESHOLD);
        assert!(limit.suspends_copies(used_bytes, THRESHOLD));
    }

    #[test]
    fn rewrite_that_frees_space_ends_the_backoff() {
        let mut limit = SizeLimit::new(THRESHOLD);
        futile_rewrites(&mut limit, 34);

        limit.rewritten(4 * THRESHOLD, THRESHOLD);

        assert_eq!(futile_rewrites(&mut limit, 5), [0, 3]);
    }
}
