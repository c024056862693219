//! Keeps SST ingests apart from the range deletions of API V1, within a region.
//!
//! Such a deletion reads its range to spare the keys of the other kind, and then writes range
//! tombstones between them. An ingest passes no latch and no check of
//! [`super::range_deletions`]. If it came between that read and that write, a raw deletion would
//! remove the long values that it has brought, and a transactional one its raw keys. The writes
//! of a log restore bypass the scheduler too, and count as ingests here.
//!
//! Whichever of the two comes second is rejected, and its client repeats it. The region id is
//! enough to tell a conflict, because a split or a merge in between rejects the deletion's write.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use crate::log_restore::LogRestore;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Writer {
    Ingest,
    RangeDeletion,
}

/// The writers of one kind that are in flight in a region. There is at least one.
#[derive(Debug)]
struct InFlight {
    writer: Writer,
    count: usize,
}

/// The ingests and range deletions that are in flight on a store. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct IngestGate {
    regions: Arc<Mutex<BTreeMap<u64, InFlight>>>,
    is_gc_paused: Arc<AtomicBool>,
}

/// Keeps the other kind of writer out of a region until it is dropped.
#[derive(Debug)]
#[must_use]
pub struct IngestGatePass {
    gate: IngestGate,
    region_id: u64,
}

impl IngestGate {
    /// Records whether GC is paused, as it is during BR's log restore. Raw scans and raw range
    /// deletions then fail at a key that may be a long value whose write record is yet to come.
    pub fn set_gc_paused(&self, is_paused: bool) {
        self.is_gc_paused.store(is_paused, Ordering::SeqCst);
    }

    pub(crate) fn log_restore(&self) -> LogRestore {
        if self.is_gc_paused.load(Ordering::SeqCst) {
            LogRestore::MayBeRunning
        } else {
            LogRestore::NotRunning
        }
    }

    /// Admits an ingest, unless a range deletion is in flight in the region. The caller keeps the
    /// pass until the ingest has a result.
    pub fn admit_ingest(&self, region_id: u64) -> Option<IngestGatePass> {
        self.admit(region_id, Writer::Ingest)
    }

    /// Admits a range deletion, unless an ingest is in flight in the region.
    pub(super) fn admit_range_deletion(&self, region_id: u64) -> Option<IngestGatePass> {
        self.admit(region_id, Writer::RangeDeletion)
    }

    fn admit(&self, region_id: u64, writer: Writer) -> Option<IngestGatePass> {
        let mut regions = self.regions.lock();

        let in_flight = regions
            .entry(region_id)
            .or_insert(InFlight { writer, count: 0 });
        if in_flight.writer != writer {
            return None;
        }

        in_flight.count += 1;

        Some(IngestGatePass {
            gate: self.clone(),
            region_id,
        })
    }
}

impl Drop for IngestGatePass {
    fn drop(&mut self) {
        let mut regions = self.gate.regions.lock();

        let in_flight = regions
            .get_mut(&self.region_id)
            .expect("the pass is counted");
        in_flight.count -= 1;

        if in_flight.count == 0 {
            regions.remove(&self.region_id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn region_admits_one_kind_of_writer_until_its_last_pass_is_dropped() {
        let gate = IngestGate::default();

        let first = gate.admit_range_deletion(1).unwrap();
        let second = gate.admit_range_deletion(1).unwrap();
        assert!(gate.admit_ingest(2).is_some());

        drop(first);
        assert!(gate.admit_ingest(1).is_none());

        drop(second);
        let _ingest = gate.admit_ingest(1).unwrap();
        assert!(gate.admit_range_deletion(1).is_none());
    }
}
