//! The conformance suite that every Raft log must pass, generic over the log.
//!
//! A log's integration tests call [`run_all`], and [`run_crash`] with a function that crashes it. A
//! failed check panics with the details. `make` must return a new, empty log on each call.

#![allow(
    clippy::unwrap_used,
    reason = "test code: an error of the log is a failed check"
)]

mod changes;
mod crash;
mod histories;
mod model;
mod reads;
mod reclaim;

use kvproto_core::eraftpb::Entry;
use kvproto_core::raft_serverpb::RaftLocalState;

use crate::{Durability, LogBatch, LogChange, RaftLog};

/// Runs all checks except those of crashes. `cases` random histories are compared with a naive
/// model.
pub fn run_all<L: RaftLog>(make: impl Fn() -> L, cases: u32) {
    reads::run(&make);
    changes::run(&make);
    reclaim::run(&make);
    histories::run(&make, cases);
}

/// Runs the crash checks on `cases` random histories. `crash` must return what a restart after a
/// power loss at this moment would find. Its second argument is a seed that selects how much of the
/// unsynced data survives.
pub fn run_crash<L: RaftLog>(make: impl Fn() -> L, crash: impl Fn(&L, u64) -> L, cases: u32) {
    crash::run(&make, &crash, cases);
}

fn entry(index: u64, term: u64, data: &[u8]) -> Entry {
    let mut entry = Entry::default();
    entry.index = index;
    entry.term = term;
    entry.data = data.to_vec().into();
    entry
}

/// Returns entries whose data contains their index and term.
fn entries(indexes: impl IntoIterator<Item = u64>, term: u64) -> Vec<Entry> {
    let data = |index: u64| format!("entry {index} of term {term}");
    let entry = |index| entry(index, term, data(index).as_bytes());
    indexes.into_iter().map(entry).collect()
}

fn state(commit: u64) -> RaftLocalState {
    let mut state = RaftLocalState::default();
    state.mut_hard_state().commit = commit;
    state.last_index = commit;
    state
}

fn batch(changes: impl IntoIterator<Item = (u64, LogChange)>) -> LogBatch {
    let mut batch = LogBatch::default();
    for (region_id, change) in changes {
        batch.push(region_id, change);
    }
    batch
}

fn write<L: RaftLog>(log: &L, changes: impl IntoIterator<Item = (u64, LogChange)>) {
    log.write(batch(changes), Durability::Buffered).unwrap();
}
