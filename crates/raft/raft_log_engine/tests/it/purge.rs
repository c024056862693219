//! Purges of the on-disk log: beside all its other callers, and as the bound on its size.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::thread;

use kvproto_core::raft_serverpb::RaftLocalState;
use online_config::ReadableSize;
use raft_log_engine::{Config, DiskLog, Durability, LogBatch, LogChange, RaftLog};

use crate::fixture::{Homes, entries, files, open_plain, small, write};

const LAST_INDEX: u64 = 150;
const ENTRY_BYTES: usize = 700;

/// The purge threshold in the tests of the log's size.
const THRESHOLD: u64 = 1 << 20;

/// Changes a region's log in all the ways that a store does, and reads each entry back.
fn replicate(log: &DiskLog, region_id: u64) {
    for index in 1..=LAST_INDEX {
        let mut state = RaftLocalState::default();
        state.set_last_index(index);

        let mut batch = LogBatch::default();
        batch.push(region_id, entries(index..index + 1, ENTRY_BYTES));
        batch.push(region_id, LogChange::State(state));
        log.write(batch, Durability::Synced).unwrap();

        let entry = log.entry(region_id, index).unwrap().unwrap();
        assert_eq!(entry.data, vec![index as u8; ENTRY_BYTES]);

        let change = match index {
            // A snapshot replaces the log.
            40 => LogChange::Remove,
            // A new leader overwrites the last entry.
            80 => entries(index..index + 1, ENTRY_BYTES),
            _ if index.is_multiple_of(10) => LogChange::Compact(index - 5),
            _ => continue,
        };
        write(log, region_id, change).unwrap();
    }
}

#[test]
fn rewrite_keeps_the_writes_in_flight() {
    // With more threads than cores, a writer is often preempted between its sync and its indexing.
    let region_ids = 1..=32;
    let homes = Homes::new();
    let config = small(homes.next());
    let log = open_plain(&config).unwrap();

    thread::scope(|scope| {
        let log = &log;
        let spawn_writer = |region_id| scope.spawn(move || replicate(log, region_id));
        let writers: Vec<_> = region_ids.clone().map(spawn_writer).collect();

        while !writers.iter().all(|writer| writer.is_finished()) {
            log.reclaim_all().unwrap();
            log.reclaim().unwrap();
        }
    });

    drop(log);
    let log = open_plain(&config).unwrap();
    for region_id in region_ids {
        let state = log.raft_state(region_id).unwrap().unwrap();
        assert_eq!(state.get_last_index(), LAST_INDEX);
        assert_eq!(log.indexes(region_id), Some(LAST_INDEX - 5..=LAST_INDEX));
    }
}

fn uncompressed(dir: PathBuf) -> Config {
    Config {
        dir,
        purge_threshold: ReadableSize(THRESHOLD),
        target_file_size: ReadableSize(THRESHOLD / 16),
        batch_compression_threshold: ReadableSize(0),
        ..Config::default()
    }
}

/// Appends entry `number` of a workload in which the regions take turns.
fn append_in_turn(log: &DiskLog, regions: u64, number: u64, entry_bytes: u64) {
    let region_id = 1 + number % regions;
    let index = 1 + number / regions;

    let mut batch = LogBatch::default();
    batch.push(region_id, entries(index..index + 1, entry_bytes as usize));
    log.write(batch, Durability::Buffered).unwrap();
}

/// As with a follower that is down, a region compacts its log only when a purge names it.
fn purge_and_compact(log: &DiskLog) {
    let mut batch = LogBatch::default();
    for region_id in log.reclaim().unwrap() {
        let (first, last) = log.indexes(region_id).unwrap().into_inner();
        batch.push(region_id, LogChange::Compact((first + last).div_ceil(2)));
    }
    log.write(batch, Durability::Buffered).unwrap();
}

/// Appends 8 times the purge threshold.
fn assert_size_is_bounded(regions: u64, entry_bytes: u64) {
    let homes = Homes::new();
    let log = open_plain(&uncompressed(homes.next())).unwrap();
    let entries_per_purge = (THRESHOLD / 8).div_ceil(entry_bytes);

    for number in 0..8 * THRESHOLD / entry_bytes {
        append_in_turn(&log, regions, number, entry_bytes);

        if !number.is_multiple_of(entries_per_purge) {
            continue;
        }

        purge_and_compact(&log);

        let used_bytes = log.disk_usage();
        assert!(
            used_bytes < 3 * THRESHOLD,
            "{used_bytes} bytes in {regions} regions"
        );
    }
}

#[test]
fn size_is_bounded_with_few_large_entries() {
    assert_size_is_bounded(1, 256 << 10);
    assert_size_is_bounded(12, 32 << 10);
}

#[test]
fn size_is_bounded_with_many_small_entries() {
    assert_size_is_bounded(1, 1 << 10);
    assert_size_is_bounded(400, 1 << 10);
}

/// Counts the bytes that purges copy to the rewrite queue.
#[derive(Default)]
struct CopyMeter {
    file_sizes: BTreeMap<PathBuf, u64>,
}

impl CopyMeter {
    /// Returns by how much the files have grown since the last call.
    fn newly_copied_bytes(&mut self, dir: &Path) -> u64 {
        let mut copied_bytes = 0;

        for path in files(dir, "rewrite") {
            let size = path.metadata().unwrap().len();
            let earlier_size = self.file_sizes.insert(path, size).unwrap_or(0);
            copied_bytes += size.saturating_sub(earlier_size);
        }
        copied_bytes
    }
}

/// A purge copies in small writes, so a slow disk slows it more than the batched appends. Here the
/// regions append as much as the last purge has copied, on top of their usual load.
#[test]
fn size_is_bounded_on_a_slow_disk() {
    const REGIONS: u64 = 12;
    const LARGE_ENTRY_BYTES: u64 = 32 << 10;

    let homes = Homes::new();
    let config = uncompressed(homes.next());
    let log = open_plain(&config).unwrap();

    let mut meter = CopyMeter::default();
    let mut numbers = 0..;

    for purge in 0..60 {
        let appended_bytes = THRESHOLD / 4 + meter.newly_copied_bytes(&config.dir);
        let entry_count = (appended_bytes / LARGE_ENTRY_BYTES) as usize;
        for number in numbers.by_ref().take(entry_count) {
            append_in_turn(&log, REGIONS, number, LARGE_ENTRY_BYTES);
        }

        purge_and_compact(&log);

        let used_bytes = log.disk_usage();
        assert!(
            used_bytes < 4 * THRESHOLD,
            "{used_bytes} bytes after purge {purge}"
        );
    }
}
