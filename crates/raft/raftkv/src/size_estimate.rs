//! The cached size estimate of a region, for its heartbeats.
//!
//! An estimate reads from SSTs, and a store reports every region that it leads each minute. So the
//! estimate of a region with few writes is reused. It still expires, because compactions and GC
//! change the size without any write.

use std::sync::atomic::{AtomicU64, Ordering};

use engine_traits::{Cf, KvEngine};
use kvproto::metapb::Region;
use parking_lot::Mutex;

/// An estimate is outdated once this fraction of the region's size has been written.
const WRITTEN_FRACTION: u64 = 8;
/// An estimate is reused for this many heartbeats, plus up to as many again by region id, so that
/// the estimates of a store do not expire together.
const REUSES: u64 = 5;

#[derive(Default)]
pub(crate) struct SizeEstimate {
    /// The bytes that were written since the estimate.
    written: AtomicU64,
    cached: Mutex<Cached>,
}

#[derive(Default)]
struct Cached {
    bytes: u64,
    keys: u64,
    reuses_left: u64,
}

impl SizeEstimate {
    pub(crate) fn record_write(&self, bytes: usize) {
        self.written.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Records a range deletion, whose effect on the size is unknown.
    pub(crate) fn invalidate(&self) {
        self.written.store(u64::MAX / 2, Ordering::Relaxed);
    }

    /// Returns whether the region was written to since the estimate.
    pub(crate) fn has_writes(&self) -> bool {
        self.written.load(Ordering::Relaxed) > 0
    }

    /// Returns the approximate bytes, before compression, and keys of the region.
    pub(crate) fn get(&self, engine: &impl KvEngine, region: &Region) -> (u64, u64) {
        let mut cached = self.cached.lock();
        let is_outdated = self.written.load(Ordering::Relaxed) > cached.bytes / WRITTEN_FRACTION;
        if is_outdated || cached.reuses_left == 0 {
            self.written.store(0, Ordering::Relaxed);
            let lower = keys::data_key(region.get_start_key());
            let upper = keys::data_end_key(region.get_end_key());
            *cached = Cached::default();
            for cf in Cf::DATA {
                cached.bytes += engine
                    .approximate_data_size(cf, &lower, &upper)
                    .unwrap_or(0);
            }
            // As in TiKV, only MVCC versions count. TiDB takes the number for a row count.
            cached.keys = engine
                .approximate_keys(Cf::Write, &lower, &upper)
                .unwrap_or(0);
            // Writes are recorded when they are proposed, so the last ones may not be applied yet.
            if !is_outdated {
                cached.reuses_left = REUSES + region.get_id() % REUSES;
            }
        } else {
            cached.reuses_left -= 1;
        }
        (cached.bytes, cached.keys)
    }
}

#[cfg(test)]
mod tests {
    use engine_mem::MemEngine;
    use engine_traits::{WriteBatch as _, WriteOptions};

    use super::*;

    #[test]
    fn estimate_is_reused_until_it_expires_or_the_region_changes_much() {
        let (engine, estimate) = (MemEngine::default(), SizeEstimate::default());
        let mut added = 0_u8;
        let mut keys_after_put = || {
            added += 1;
            let mut batch = engine.write_batch();
            batch.put(Cf::Write, &keys::data_key(&[added]), &[0; 1000]);
            engine.write(batch, &WriteOptions::SYNCED).unwrap();
            estimate.get(&engine, &Region::default()).1
        };
        assert_eq!([(); 7].map(|()| keys_after_put()), [1, 1, 1, 1, 1, 1, 7]);
        estimate.record_write(500);
        assert_eq!(keys_after_put(), 7);
        estimate.record_write(500);
        assert_eq!([(); 3].map(|()| keys_after_put()), [9, 10, 10]);
        estimate.invalidate();
        assert_eq!(keys_after_put(), 12);
    }
}
