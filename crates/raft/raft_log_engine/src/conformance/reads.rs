//! Checks reads of present and missing entries, and their size limits.

use super::{entries, entry, state, write};
use crate::{Error, LogChange, RaftLog};

pub(super) fn run<L: RaftLog>(make: &impl Fn() -> L) {
    nothing_is_there(&make());
    entry_round_trips(&make());
    a_range_must_be_there(&make());
    limit_counts_entry_payload(&make());
    long_ranges(&make());
}

fn nothing_is_there(log: &impl RaftLog) {
    assert_eq!(log.regions(), [0_u64; 0]);
    assert_eq!(log.raft_state(1).unwrap(), None);
    assert_eq!(log.indexes(1), None);
    assert_eq!(log.entry(1, 1).unwrap(), None);
    assert_eq!(log.entries(1, 5..5, 100).unwrap(), []);
    let missing = Err(Error::NoEntry {
        region_id: 1,
        index: 5,
    });
    assert_eq!(log.entries(1, 5..6, 100), missing);
}

fn entry_round_trips(log: &impl RaftLog) {
    let mut full = entry(7, 3, &[0, 255, 1]);
    full.set_entry_type(kvproto_core::eraftpb::EntryType::EntryConfChangeV2);
    full.context = vec![9; 300].into();
    let empty = entry(8, 3, b"");
    let appended = LogChange::Append(vec![full.clone(), empty.clone()]);
    write(log, [(5, appended), (5, LogChange::State(state(8)))]);
    assert_eq!(log.entry(5, 7).unwrap(), Some(full.clone()));
    assert_eq!(log.entries(5, 7..9, u64::MAX).unwrap(), [full, empty]);
    assert_eq!(log.raft_state(5).unwrap(), Some(state(8)));
    assert_eq!(log.regions(), [5]);
    // Clones are one log.
    assert_eq!(log.clone().indexes(5), Some(7..=8));
}

fn a_range_must_be_there(log: &impl RaftLog) {
    write(log, [(1, LogChange::Append(entries(10..20, 1)))]);
    let missing = |range, index| {
        let found = log.entries(1, range, 1);
        assert_eq!(
            found,
            Err(Error::NoEntry {
                region_id: 1,
                index
            })
        );
    };
    missing(9..12, 9);
    missing(3..5, 3);
    missing(15..21, 20);
    missing(20..21, 20);
    missing(25..30, 25);
    missing(10..u64::MAX, 20);
    let all = log.entries(1, 10..20, u64::MAX).unwrap();
    assert_eq!(all, entries(10..20, 1));
    #[expect(
        clippy::reversed_empty_ranges,
        reason = "the test needs a reversed range"
    )]
    let reversed = log.entries(1, 15..12, 1).unwrap();
    assert_eq!(reversed, []);
}

fn limit_counts_entry_payload(log: &impl RaftLog) {
    let mut appended: Vec<_> = (1..=6).map(|index| entry(index, 1, &[0; 100])).collect();
    appended[1].context = vec![0; 50].into();
    appended[4].data = Vec::new().into();
    write(log, [(1, LogChange::Append(appended))]);
    let found = |from, max_bytes| log.entries(1, from..7, max_bytes).unwrap().len();
    assert_eq!(found(1, 0), 1);
    assert_eq!(found(1, 249), 1);
    assert_eq!(found(1, 250), 2);
    assert_eq!(found(1, 349), 2);
    assert_eq!(found(1, 450), 5);
    assert_eq!(found(4, 100), 2);
    assert_eq!(found(4, 99), 1);
    assert_eq!(found(1, 550), 6);
}

fn long_ranges(log: &impl RaftLog) {
    for first in (1..5000).step_by(500) {
        write(
            log,
            [(1, LogChange::Append(entries(first..first + 500, 1)))],
        );
    }
    let all = log.entries(1, 2..5001, u64::MAX).unwrap();
    assert_eq!(all, entries(2..5001, 1));
}
