//! Records the cost of a request in the metrics and in its tracker, which fills the execution
//! details of the response.
//! Must never: read a clock.

use std::time::Duration;

use engine_traits::ReadCounts;
use mvcc::{CfStatistics, Statistics};
use runtime::Instant;
use tracker::{CfScan, TrackerHandle};

use crate::metrics;

/// Records the read statistics of a command.
pub(crate) fn record(kind: &'static str, statistics: &Statistics, tracker: &TrackerHandle) {
    for (cf, counted) in [
        ("default", &statistics.data),
        ("lock", &statistics.lock),
        ("write", &statistics.write),
    ] {
        for (tag, count) in [
            ("get", counted.get),
            ("next", counted.next),
            ("prev", counted.prev),
            ("seek", counted.seek),
            ("seek_for_prev", counted.seek_for_prev),
            ("processed_keys", counted.processed_keys),
        ] {
            if count > 0 {
                metrics::SCANNED.add([kind, cf, tag], count);
            }
        }
    }
    tracker.with(|details| {
        let scan = &mut details.scan;
        scan.processed_versions += statistics.write.processed_keys;
        scan.processed_versions_size += statistics.processed_size;
        scan.total_versions += statistics.write.total_ops();
        scan.data.add(&cf_scan(&statistics.data));
        scan.lock.add(&cf_scan(&statistics.lock));
        scan.write.add(&cf_scan(&statistics.write));
    });
}

/// Adds what the reads between two counts have cost the engine.
pub(crate) fn record_engine_reads(tracker: &TrackerHandle, before: ReadCounts, after: ReadCounts) {
    tracker.with(|details| {
        let scan = &mut details.scan;
        scan.engine_delete_skipped += after.tombstones_skipped - before.tombstones_skipped;
        scan.engine_key_skipped += after.entries_skipped - before.entries_skipped;
        scan.block_cache_hits += after.block_cache_hits - before.block_cache_hits;
        scan.block_reads += after.block_reads - before.block_reads;
        scan.block_read_bytes += after.block_read_bytes - before.block_read_bytes;
    });
}

/// Adds the time for which a read has run outside the pool.
pub(crate) fn record_own_thread(tracker: &TrackerHandle, time: Duration) {
    tracker.with(|details| details.time.process_ns += nanos(time));
}

fn cf_scan(counted: &CfStatistics) -> CfScan {
    CfScan {
        total: counted.total_ops(),
        processed: counted.processed_keys,
        read_bytes: 0,
    }
}

/// Adds the times of a read: submitted, begun, ended.
pub(crate) fn record_read(
    tracker: &TrackerHandle,
    submitted: Instant,
    begun: Instant,
    ended: Instant,
) {
    tracker.with(|details| {
        let waited = nanos(begun.saturating_duration_since(submitted));
        details.time.wait_ns += waited;
        details.scan.read_pool_schedule_wait_ns += waited;
        details.time.process_ns += nanos(ended.saturating_duration_since(begun));
    });
}

/// Adds the time for which a read that had begun did not run.
pub(crate) fn record_suspended(tracker: &TrackerHandle, time: std::time::Duration) {
    tracker.with(|details| details.time.suspend_ns += nanos(time));
}

/// Records the snapshot time and the processing time of a write command.
pub(crate) fn record_stages(
    tracker: &TrackerHandle,
    snapshot: Instant,
    decide: Instant,
    processed: Instant,
) {
    tracker.with(|details| {
        details.write.snapshot_ns += nanos(decide.saturating_duration_since(snapshot));
        details.write.process_ns += nanos(processed.saturating_duration_since(decide));
    });
}

/// Records the wait of a command for its latches.
pub(crate) fn record_latch_wait(kind: &'static str, tracker: &TrackerHandle, waited: Duration) {
    metrics::LATCH_WAITS.observe(kind, waited.as_secs_f64());
    tracker.with(|details| details.write.latch_wait_ns += nanos(waited));
}

/// Adds the time of a snapshot of a read.
pub(crate) fn record_snapshot(tracker: &TrackerHandle, took: Duration) {
    tracker.with(|details| details.scan.get_snapshot_ns += nanos(took));
}

/// Records the time from the submission of a write to its completion.
pub(crate) fn record_write(tracker: &TrackerHandle, took: Duration) {
    tracker.with(|details| details.write.apply_log_ns += nanos(took));
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}
