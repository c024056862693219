//! The cached log, over the in-memory and the on-disk log.

use std::thread;

use raft_log_engine::{CachedLog, LogChange, MemoryLog, RaftLog, conformance};
use test_tools::tier;

use crate::fixture::{Homes, entries, write};

#[test]
fn conforms() {
    // Capacity for all entries, for a few, and for none.
    for bytes_max in [1 << 30, 1000, 0] {
        let make = || CachedLog::new(MemoryLog::new(), bytes_max);
        conformance::run_all(make, tier::sample(60, 200));
        let crash = |log: &CachedLog<MemoryLog>, seed| {
            CachedLog::new(log.log().crash_torn(seed), bytes_max)
        };
        conformance::run_crash(make, crash, tier::sample(30, 100));
    }
}

#[test]
fn conforms_on_disk() {
    let homes = Homes::new();
    let make = || CachedLog::new(homes.crashable(), 5000);
    conformance::run_all(make, tier::sample(10, 30));
}

fn cached(bytes_max: u64) -> CachedLog<MemoryLog> {
    CachedLog::new(MemoryLog::new(), bytes_max)
}

#[test]
fn a_leader_with_healthy_followers_reads_no_disk() {
    let log = cached(1 << 20);
    for first in (1..10_000).step_by(10) {
        for region_id in 1..4 {
            write(&log, region_id, entries(first..first + 10, 100)).unwrap();
            // Reads for two followers, one of which lags by a step, and for apply.
            log.entries(region_id, first..first + 10, u64::MAX).unwrap();
            let behind = first.saturating_sub(10).max(1);
            log.entries(region_id, behind..first + 10, u64::MAX)
                .unwrap();
            log.entry(region_id, first + 9).unwrap();
            write(&log, region_id, LogChange::Compact(behind)).unwrap();
        }
    }
    assert_eq!(log.hits_and_misses(), (9000, 0));
    // Compacted entries are evicted at once.
    assert!(log.cached_bytes() < 3 * 20 * 400, "{}", log.cached_bytes());
}

#[test]
fn oldest_appends_are_evicted_first() {
    let log = cached(1 << 20);
    for region_id in 1..41 {
        write(&log, region_id, entries(1..2, 1000)).unwrap();
        write(&log, 100, entries(region_id..region_id + 1, 1000)).unwrap();
    }
    let is_cached = |region_id, index| {
        let (hits, _) = log.hits_and_misses();
        log.entry(region_id, index).unwrap().unwrap();
        log.hits_and_misses().0 > hits
    };
    assert!((1..41).all(|id| is_cached(id, 1) && is_cached(100, id)));
    let all = log.cached_bytes();
    log.set_bytes_max(all / 2);
    assert!(log.cached_bytes() <= all / 2);
    for id in 1..41 {
        assert_eq!(is_cached(id, 1), id > 20, "region {id}");
        assert_eq!(is_cached(100, id), id > 20, "entry {id}");
    }
    // A partly evicted range is read entirely from the log.
    assert_eq!(log.entries(100, 19..25, u64::MAX).unwrap().len(), 6);
    log.release(100, 30);
    assert!(!is_cached(100, 29) && is_cached(100, 30));
    write(&log, 100, LogChange::Remove).unwrap();
    log.set_bytes_max(0);
    assert_eq!(log.cached_bytes(), 0);
    assert_eq!(log.indexes(40), Some(1..=1));
}

#[test]
fn the_limit_holds_under_several_threads() {
    let log = cached(50_000);
    thread::scope(|scope| {
        for region_id in 1..9 {
            let log = &log;
            scope.spawn(move || {
                for index in 1..2000 {
                    write(log, region_id, entries(index..index + 1, 100)).unwrap();
                    let found = log.entry(region_id, index).unwrap().unwrap();
                    assert_eq!(found.index, index);
                    // Each writer may have one append that does not fit yet.
                    assert!(log.cached_bytes() < 50_000 + 8 * 300);
                }
            });
        }
    });
    let used = log.cached_bytes();
    assert!((45_000..=50_000).contains(&used), "{used}");
    for region_id in 1..9 {
        write(&log, region_id, LogChange::Remove).unwrap();
    }
    assert_eq!(log.cached_bytes(), 0);
}
