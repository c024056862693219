//! Checks the effect of each change, their order within a batch, and which are rejected.

use std::panic::{AssertUnwindSafe, catch_unwind};

use super::model::Model;
use super::{batch, entries, state, write};
use crate::LogChange::{Append, Compact, Remove, State};
use crate::{Durability, Error, LogBatch, LogChange, RaftLog};

pub(super) fn run<L: RaftLog>(make: &impl Fn() -> L) {
    batch_reports_its_contents();
    append_truncates_conflicting_entries(&make());
    compactions(&make());
    removals(&make());
    changes_apply_in_their_order(&make());
    appends_that_do_not_fit_change_nothing(&make());
    empty_content_is_written(&make());
    a_batch_has_a_limit(&make());
}

fn batch_reports_its_contents() {
    let mut batch = LogBatch::default();
    batch.push(1, Append(Vec::new()));
    assert!(batch.is_empty());
    let mut appended = entries(1..3, 1);
    appended[0].data = vec![0; 10].into();
    appended[1].data = vec![0; 20].into();
    appended[1].context = vec![0; 3].into();
    batch.push(1, Append(appended));
    batch.push(2, Remove);
    assert!(!batch.is_empty());
    assert_eq!(batch.bytes(), 33);
    assert_eq!(batch.changes().len(), 2);
    assert_eq!(batch.changes(), batch.clone().into_changes());
    assert!(panics(|| batch.clone().push(0, Remove)));
}

fn panics(call: impl FnOnce()) -> bool {
    catch_unwind(AssertUnwindSafe(call)).is_err()
}

fn append_truncates_conflicting_entries(log: &impl RaftLog) {
    write(log, [(1, Append(entries(1..10, 1)))]);
    write(log, [(1, Append(entries(5..7, 2)))]);
    assert_eq!(log.indexes(1), Some(1..=6));
    let expected = [entries(1..5, 1), entries(5..7, 2)].concat();
    assert_eq!(log.entries(1, 1..7, u64::MAX).unwrap(), expected);
    write(log, [(1, Append(entries(1..3, 3)))]);
    assert_eq!(log.entries(1, 1..3, u64::MAX).unwrap(), entries(1..3, 3));
    assert_eq!(log.indexes(1), Some(1..=2));
    write(log, [(1, Append(entries(3..4, 3)))]);
    assert_eq!(log.indexes(1), Some(1..=3));
}

fn compactions(log: &impl RaftLog) {
    write(log, [(1, Compact(5))]);
    assert_eq!(log.regions(), [0_u64; 0]);
    write(log, [(1, Append(entries(1..10, 1))), (1, State(state(9)))]);
    write(log, [(1, Compact(4))]);
    write(log, [(1, Compact(2))]);
    assert_eq!(log.indexes(1), Some(4..=9));
    assert_eq!(log.entry(1, 3).unwrap(), None);
    write(log, [(1, Compact(10))]);
    assert_eq!(log.indexes(1), None);
    assert_eq!(log.raft_state(1).unwrap(), Some(state(9)));
    assert_eq!(log.regions(), [1]);
    // As after a snapshot.
    write(log, [(1, Append(entries(100..102, 2)))]);
    assert_eq!(log.indexes(1), Some(100..=101));
    write(log, [(1, Compact(1000))]);
    write(log, [(1, Append(entries(50..52, 3)))]);
    assert_eq!(log.indexes(1), Some(50..=51));
}

fn removals(log: &impl RaftLog) {
    write(log, [(7, Remove)]);
    assert_eq!(log.regions(), [0_u64; 0]);
    write(log, [(7, Append(entries(1..9, 1))), (7, State(state(3)))]);
    write(log, [(300, State(state(1))), (6, Append(entries(4..5, 1)))]);
    assert_eq!(log.regions(), [6, 7, 300]);
    write(log, [(7, Remove)]);
    assert_eq!(log.regions(), [6, 300]);
    assert_eq!(log.raft_state(7).unwrap(), None);
    assert_eq!(log.indexes(7), None);
    write(log, [(7, Append(entries(3..4, 5)))]);
    assert_eq!(log.indexes(7), Some(3..=3));
    assert_eq!(log.raft_state(7).unwrap(), None);
}

fn changes_apply_in_their_order(log: &impl RaftLog) {
    let changes = || -> Vec<(u64, LogChange)> {
        vec![
            (1, Append(entries(1..10, 1))),
            (2, State(state(1))),
            (1, Compact(8)),
            (1, Append(entries(9..20, 2))),
            (1, State(state(1))),
            (1, State(state(2))),
            (2, Remove),
            (3, Append(entries(5..6, 1))),
            (3, Remove),
            (3, Append(entries(1..2, 2))),
            (1, Compact(9)),
        ]
    };
    write(log, changes());
    let mut model = Model::default();
    model.apply(&batch(changes()));
    assert_eq!(Model::of(log), model);
    assert_eq!(log.indexes(1), Some(9..=19));
    assert_eq!(log.regions(), [1, 3]);
}

fn appends_that_do_not_fit_change_nothing(log: &impl RaftLog) {
    write(log, [(1, Append(entries(5..10, 1)))]);
    let before = Model::of(log);
    let hole = [entries(10..12, 1), entries(13..14, 1)].concat();
    for misfit in [hole, entries(11..12, 1), entries(4..8, 1)] {
        // Earlier changes in the batch are not written either.
        let changes = [(2, State(state(1))), (1, Append(misfit))];
        let rejected = || log.write(batch(changes), Durability::Buffered).unwrap();
        assert!(panics(rejected));
        assert_eq!(Model::of(log), before);
    }
    write(log, [(1, Append(entries(10..12, 1)))]);
    assert_eq!(log.indexes(1), Some(5..=11));
}

fn a_batch_has_a_limit(log: &impl RaftLog) {
    // All of them share their bytes.
    let mut appended = entries(1..1026, 1);
    appended[0].data = vec![0; 1 << 20].into();
    let data = appended[0].data.clone();
    for entry in &mut appended {
        entry.data = data.clone();
    }
    let rejected = log.write(batch([(1, Append(appended))]), Durability::Buffered);
    assert!(
        matches!(rejected, Err(Error::TooLarge { .. })),
        "{rejected:?}"
    );
    assert_eq!(log.regions(), [0_u64; 0]);
}

fn empty_content_is_written(log: &impl RaftLog) {
    for durability in [Durability::Buffered, Durability::Synced] {
        log.write(LogBatch::default(), durability).unwrap();
        log.write(batch([(1, Compact(3))]), durability).unwrap();
    }
    log.sync().unwrap();
    assert_eq!(log.regions(), [0_u64; 0]);
}
