//! Histories of one key, with the results that the model must accept and reject.

use super::*;
use crate::combined::layout::{KeyMode, Table};
use crate::combined::operations::Operation;

const TABLE: Table = Table {
    mode: KeyMode::Txn,
    number: 0,
};
/// Stands for an absent key among the serial numbers of values.
const ABSENT: u32 = 0;

fn seconds(range: RangeInclusive<u64>) -> Interval {
    Interval {
        began: Duration::from_secs(*range.start()),
        ended: Duration::from_secs(*range.end()),
    }
}

fn row() -> Span {
    Span {
        table: TABLE,
        rows: 0..1,
    }
}

fn value(serial: u32) -> Value {
    Value { serial, len: 8 }
}

fn put(serial: u32) -> Content {
    Content::Put(value(serial))
}

impl History {
    fn write(&mut self, path: WritePath, time: RangeInclusive<u64>, ts: u64, content: Content) {
        self.writes.push(Write {
            operation: Operation::TwoPhaseCommit,
            path,
            interval: seconds(time),
            order: match path {
                WritePath::Raw => Order::RealTime,
                _ => Order::CommitTs(ts..=ts),
            },
            outcome: Outcome::Applied,
            contents: vec![(TABLE.key(0), content)],
        });
    }

    fn commit(&mut self, time: RangeInclusive<u64>, ts: u64, content: Content) {
        self.write(WritePath::Transaction, time, ts, content);
    }

    fn delete_range(&mut self, time: RangeInclusive<u64>) {
        self.wipes.push(Wipe {
            kind: WipeKind::Deletion,
            span: row(),
            interval: seconds(time),
        });
    }

    /// Returns the serial numbers that pass the check as the result of a read.
    fn accepted(&mut self, time: u64, ts: u64) -> Vec<u32> {
        let passes = |serial: &u32| {
            self.reads = vec![Read {
                source: "a replica".to_owned(),
                span: row(),
                ts,
                interval: seconds(time..=time),
                values: vec![(*serial != ABSENT).then(|| value(*serial))],
            }];
            check(self).is_ok()
        };
        (ABSENT..5).filter(passes).collect()
    }
}

#[test]
fn read_finds_the_newest_commit_at_its_timestamp() {
    let mut history = History::default();
    history.commit(1..=2, 10, put(1));
    history.commit(3..=4, 20, put(2));
    history.commit(5..=9, 30, Content::Delete);

    assert_eq!(history.accepted(6, 9), [ABSENT]);
    assert_eq!(history.accepted(6, 19), [1]);
    assert_eq!(history.accepted(6, 20), [2]);
    assert_eq!(history.accepted(6, 30), [ABSENT]);
}

#[test]
fn only_an_undetermined_write_has_two_results() {
    let mut history = History::default();
    history.commit(1..=2, 10, put(1));
    history.commit(3..=4, 20, put(2));

    history.writes[1].outcome = Outcome::Rejected;
    assert_eq!(history.accepted(5, 30), [1]);

    history.writes[1].outcome = Outcome::Undetermined;
    assert_eq!(history.accepted(5, 30), [1, 2]);
}

#[test]
fn two_commits_of_a_key_have_different_timestamps() {
    let mut history = History::default();
    history.commit(1..=2, 10, put(1));
    history.commit(1..=2, 10, put(2));

    assert!(check(&history).is_err());
}

#[test]
fn locked_key_keeps_its_value_until_the_commit() {
    let mut history = History::default();
    history.commit(1..=2, 10, put(1));
    history.commit(3..=6, 30, Content::Lock(Some(value(1))));
    assert_eq!(history.accepted(7, 40), [1]);

    // This would be write skew.
    history.commit(4..=5, 20, put(2));
    history.reads.clear();
    assert!(check(&history).is_err());

    // A range deletion removes the lock.
    history.delete_range(3..=3);
    assert!(check(&history).is_ok());
}

#[test]
fn restored_version_survives_the_newer_one_that_was_wiped() {
    let mut history = History::default();
    history.commit(1..=2, 10, put(1));
    history.commit(5..=6, 20, put(2));
    history.delete_range(7..=9);
    let backup = Content::CopyOf {
        ts: 15,
        read: seconds(3..=4),
    };
    history.write(WritePath::Ingest, 11..=12, 10, backup);

    assert_eq!(history.accepted(8, 30), [ABSENT, 1, 2]);
    assert_eq!(history.accepted(10, 30), [ABSENT]);
    assert_eq!(history.accepted(13, 30), [1]);
}

#[test]
fn flashback_hides_the_versions_after_its_target() {
    let mut history = History::default();
    history.commit(1..=2, 10, put(1));
    history.commit(3..=4, 20, put(2));
    let target = Content::CopyOf {
        ts: 15,
        read: seconds(5..=6),
    };
    history.write(WritePath::Flashback, 5..=6, 30, target);

    assert_eq!(history.accepted(7, 29), [2]);
    assert_eq!(history.accepted(7, 30), [1]);
}

#[test]
fn ingest_below_a_delete_marker_is_undefined_until_the_next_commit() {
    let mut history = History::default();
    history.commit(1..=2, 20, Content::Delete);
    history.write(WritePath::Ingest, 3..=4, 10, put(1));
    history.commit(6..=7, 30, put(2));

    assert_eq!(history.accepted(5, 25), [ABSENT, 1]);
    assert_eq!(history.accepted(8, 30), [2]);
}

#[test]
fn only_an_earlier_rollback_may_hide_an_ingest() {
    for (rollback_time, accepted) in [(1..=2, vec![ABSENT, 1]), (5..=6, vec![1])] {
        let mut history = History::default();
        history.commit(rollback_time, 20, put(2));
        history.writes[0].outcome = Outcome::Rejected;
        history.write(WritePath::Ingest, 3..=4, 10, put(1));

        assert_eq!(history.accepted(7, 30), accepted);
    }
}

#[test]
fn delete_marker_hides_an_earlier_ingest() {
    let mut history = History::default();
    history.write(WritePath::Ingest, 1..=2, 10, put(1));
    history.commit(3..=4, 20, Content::Delete);

    assert_eq!(history.accepted(5, 20), [ABSENT]);
}

#[test]
fn expired_raw_value_does_not_reveal_the_one_before() {
    let mut history = History::default();
    let ttl = Duration::from_secs(20);
    history.write(WritePath::Raw, 1..=2, 0, put(1));
    history.write(WritePath::Raw, 3..=5, 0, Content::Expiring(value(2), ttl));

    assert_eq!(history.accepted(4, u64::MAX), [1, 2]);
    assert_eq!(history.accepted(6, u64::MAX), [2]);
    assert_eq!(history.accepted(24, u64::MAX), [ABSENT, 2]);
    assert_eq!(history.accepted(40, u64::MAX), [ABSENT]);
}

#[test]
fn recovery_may_lose_only_the_writes_of_its_period() {
    let mut history = History::default();
    history.commit(1..=2, 10, put(1));
    history.commit(4..=5, 20, put(2));
    history.recoveries.push(seconds(3..=8));

    assert_eq!(history.accepted(9, 30), [1, 2]);
}

#[test]
fn write_of_an_abandoned_history_is_gone_after_it() {
    let mut history = History::default();
    history.commit(1..=2, 10, put(1));
    history.commit(5..=6, 20, put(2));
    history.recoveries.push(seconds(3..=9));
    assert_eq!(history.accepted(10, 30), [1, 2]);

    history.abandoned = Some(seconds(4..=8));
    assert_eq!(history.accepted(7, 30), [1, 2]);
    assert_eq!(history.accepted(10, 30), [1]);
}

#[test]
fn expiry_comes_neither_early_nor_for_a_later_version() {
    let mut history = History::default();
    history.commit(1..=2, 10, Content::Until(value(1), 30));

    assert_eq!(history.accepted(9, 29), [1]);
    assert_eq!(history.accepted(9, 30), [ABSENT, 1]);

    history.commit(3..=4, 20, put(2));
    assert_eq!(history.accepted(9, 40), [2]);
}

#[test]
fn anomaly_is_excused_only_by_what_may_tear_its_write() {
    let mut history = History::default();
    history.commit(3..=4, 10, put(1));
    history
        .anomalies
        .push((history.writes[0].clone(), "two responses".to_owned()));

    history.delete_range(1..=2);
    assert!(check(&history).is_err());

    history.delete_range(4..=5);
    assert!(check(&history).is_ok());
}
