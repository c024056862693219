//! Crate root: the tracker of a request and its handle. The crate must never read a clock or keep a
//! global table.
#![doc = include_str!("../README.md")]

mod detail;
mod key_prefix;

use std::sync::Arc;

use parking_lot::Mutex;

pub use detail::{CfScan, ScanDetail, TimeDetail, WriteDetail};
pub use key_prefix::KeyPrefix;

/// Describes a request for logs and metrics.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RequestInfo {
    /// Name of the request, as in the metrics: `kv_get`.
    pub kind: &'static str,
    /// The target region, or 0 if there is none.
    pub region_id: u64,
    /// Start timestamp of the transaction, or 0 if there is none.
    pub start_ts: u64,
    /// The request source that the client reported.
    pub request_source: String,
    /// The gRPC peer address; empty if there is none.
    pub peer: String,
    /// The key, the first key, or the start key of the range.
    pub key: KeyPrefix,
}

/// The statistics of one request.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tracker {
    /// The description of the request.
    pub info: RequestInfo,
    /// Arrival time, on the caller's monotonic clock.
    pub begin_ns: u64,
    /// The time breakdown of the request.
    pub time: TimeDetail,
    /// The read statistics.
    pub scan: ScanDetail,
    /// The time breakdown of the write.
    pub write: WriteDetail,
}

/// A tracker shared by all stages of a request. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct TrackerHandle(Arc<Mutex<Tracker>>);

impl TrackerHandle {
    /// Starts tracking a request that arrived at `now_ns`.
    #[must_use]
    pub fn begin(info: RequestInfo, now_ns: u64) -> Self {
        Self(Arc::new(Mutex::new(Tracker {
            info,
            begin_ns: now_ns,
            ..Tracker::default()
        })))
    }

    /// Updates the tracker. `change` must not use the same handle again.
    pub fn with<R>(&self, change: impl FnOnce(&mut Tracker) -> R) -> R {
        change(&mut self.0.lock())
    }

    /// Returns a copy of the tracker's current state.
    #[must_use]
    pub fn snapshot(&self) -> Tracker {
        self.0.lock().clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clones_share_one_tracker() {
        let info = RequestInfo {
            kind: "kv_get",
            region_id: 2,
            ..RequestInfo::default()
        };
        let handle = TrackerHandle::begin(info.clone(), 100);
        let clone = handle.clone();
        clone.with(|tracker| tracker.time.wait_ns += 7);
        handle.with(|tracker| tracker.time.wait_ns += 5);
        let tracker = clone.snapshot();
        assert_eq!(tracker.info, info);
        assert_eq!(tracker.time.wait_ns, 12);
        handle.with(|tracker| tracker.scan.total_versions = 1);
        assert_eq!(tracker.scan.total_versions, 0, "a snapshot does not change");
    }

    #[test]
    fn parts_add_up_and_saturate() {
        let cf = CfScan {
            total: 1,
            processed: 2,
            read_bytes: u64::MAX,
        };
        let part = ScanDetail {
            processed_versions: 1,
            total_versions: 3,
            lock: cf,
            data: cf,
            block_read_ns: 9,
            ..ScanDetail::default()
        };
        let mut scan = part;
        scan.add(&part);
        assert_eq!((scan.processed_versions, scan.total_versions), (2, 6));
        assert_eq!(
            (scan.lock.total, scan.lock.processed, scan.lock.read_bytes),
            (2, 4, u64::MAX)
        );
        assert_eq!(
            (scan.data.total, scan.write.total, scan.block_read_ns),
            (2, 0, 18)
        );

        let part = TimeDetail {
            wait_ns: 1,
            process_ns: 2,
            suspend_ns: 3,
            kv_read_ns: 4,
            grpc_wait_ns: 5,
            grpc_process_ns: 6,
        };
        let mut time = part;
        time.add(&part);
        let twice = TimeDetail {
            wait_ns: 2,
            process_ns: 4,
            suspend_ns: 6,
            kv_read_ns: 8,
            grpc_wait_ns: 10,
            grpc_process_ns: 12,
        };
        assert_eq!(time, twice);
    }
}
