//! Purges of the on-disk log: beside all its other callers, and as the bound on its size.

use std::thread;

use kvproto::raft_serverpb::RaftLocalState;
use raft_log_engine::{DiskLog, Durability, LogBatch, LogChange, RaftLog};

use crate::fixture::{Homes, entries, small, write};

const LAST_INDEX: u64 = 150;
const ENTRY_BYTES: usize = 700;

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
    let log = DiskLog::open(&config).unwrap();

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
    let log = DiskLog::open(&config).unwrap();
    for region_id in region_ids {
        let state = log.raft_state(region_id).unwrap().unwrap();
        assert_eq!(state.get_last_index(), LAST_INDEX);
        assert_eq!(log.indexes(region_id), Some(LAST_INDEX - 5..=LAST_INDEX));
    }
}
