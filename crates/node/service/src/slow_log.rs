//! The slow log: one line for each slow request, with its type, its source and the time spent in
//! each stage. The timings come from the request's tracker; nothing is measured here.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use logger::RedactedKey;
use tracker::Tracker;

/// A longer request source is truncated, since clients choose it.
const SOURCE_CHARS_MAX: usize = 128;

/// Decides which requests are slow. Clones share the threshold.
#[derive(Clone, Debug)]
pub struct SlowLog {
    threshold_ns: Arc<AtomicU64>,
}

/// TiKV's default threshold.
impl Default for SlowLog {
    fn default() -> Self {
        SlowLog::new(Duration::from_secs(1))
    }
}

impl SlowLog {
    /// Creates a slow log for requests that take at least `threshold`.
    pub fn new(threshold: Duration) -> Self {
        SlowLog {
            threshold_ns: Arc::new(AtomicU64::new(nanos(threshold))),
        }
    }

    /// Changes the threshold, including for requests in flight.
    pub fn set_threshold(&self, threshold: Duration) {
        self.threshold_ns.store(nanos(threshold), Ordering::Relaxed);
    }

    /// Returns whether a request that took `elapsed` should be logged.
    pub(crate) fn is_slow(&self, elapsed: Duration) -> bool {
        nanos(elapsed) >= self.threshold_ns.load(Ordering::Relaxed)
    }

    /// Logs a request that took `elapsed`.
    pub(crate) fn log(&self, tracker: &Tracker, elapsed: Duration) {
        let Tracker {
            info,
            time,
            scan,
            write,
            ..
        } = tracker;
        let source: String = info.request_source.chars().take(SOURCE_CHARS_MAX).collect();
        tracing::info!(
            target: logger::SLOW_LOG,
            request = info.kind,
            took_ms = millis(nanos(elapsed)),
            region_id = info.region_id,
            start_ts = info.start_ts,
            peer = info.peer,
            source,
            key = %RedactedKey(info.key.bytes()),
            key_len = info.key.key_len(),
            wait_ms = millis(time.wait_ns),
            latch_wait_ms = millis(write.latch_wait_ns),
            snapshot_ms = millis(scan.get_snapshot_ns.saturating_add(write.snapshot_ns)),
            process_ms = millis(time.process_ns.saturating_add(write.process_ns)),
            suspend_ms = millis(time.suspend_ns),
            throttle_ms = millis(write.throttle_ns),
            write_ms = millis(write.apply_log_ns),
            processed_versions = scan.processed_versions,
            total_versions = scan.total_versions,
            "slow request"
        );
    }
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

/// Milliseconds, to the microsecond.
fn millis(nanos: u64) -> f64 {
    (nanos / 1_000) as f64 / 1_000.0
}

#[cfg(test)]
mod tests {
    use test_tools::log::logged;
    use tracker::{KeyPrefix, RequestInfo, TrackerHandle};

    use super::*;

    #[test]
    fn slow_log_line_has_the_request_and_its_stage_timings() {
        let info = RequestInfo {
            kind: "kv_prewrite",
            region_id: 2,
            start_ts: 7,
            request_source: "x".repeat(1000),
            peer: "ipv4:127.0.0.1:5".to_owned(),
            key: KeyPrefix::of(b"k1"),
        };
        let handle = TrackerHandle::begin(info, 0);
        handle.with(|tracker| {
            tracker.time.wait_ns = 1_000_000;
            tracker.write.latch_wait_ns = 2_500_000;
            tracker.write.snapshot_ns = 3_000;
            tracker.scan.get_snapshot_ns = 1_000;
            tracker.write.apply_log_ns = 4_000_999;
        });
        let line = logged(|| {
            SlowLog::default().log(&handle.snapshot(), Duration::from_millis(12));
        });
        for part in [
            "[\"slow request\"] [request=kv_prewrite] [took_ms=12] [region_id=2] [start_ts=7] \
             [peer=ipv4:127.0.0.1:5]",
            &format!("[source={}]", "x".repeat(SOURCE_CHARS_MAX)),
            "[key=6B31] [key_len=2] [wait_ms=1] [latch_wait_ms=2.5] [snapshot_ms=0.004]",
            "[write_ms=4]",
        ] {
            assert!(line.contains(part), "{part} in {line}");
        }
    }

    #[test]
    fn the_threshold_changes_for_all_clones() {
        let slow_log = SlowLog::new(Duration::from_millis(10));
        let clone = slow_log.clone();
        assert!(!slow_log.is_slow(Duration::from_micros(9_999)));
        assert!(slow_log.is_slow(Duration::from_millis(10)));
        clone.set_threshold(Duration::ZERO);
        assert!(slow_log.is_slow(Duration::ZERO));
        clone.set_threshold(Duration::MAX);
        assert!(!slow_log.is_slow(Duration::from_secs(1_000_000)));
    }
}
