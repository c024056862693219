//! A scan of many ranges returns what a scan of each range does, also where RocksDB stops a shared
//! iterator that passes too many tombstones.

use std::ops::ControlFlow;

use engine_rocks::RocksEngine;
use engine_traits::{Cf, KvEngine, Snapshot as _};
use kv::Modify;
use mvcc::{Direction, Error, RangesScanner, ReadView, Row, ScanRange, Scanner, Stop};
use proptest::collection::vec;
use proptest::prelude::*;
use test_case::test_case;
use txn_types::{Key, Lock, LockType, Write, WriteType};

use crate::store::Store;

const READ_TS: u64 = 100;

/// What a run of consecutive keys holds.
#[derive(Clone, Copy, Debug)]
enum Content {
    ShortValue,
    LongValue,
    /// Enough versions that a scan seeks past them, the last of them after the read.
    ManyVersions,
    Deleted,
    /// Tombstones of RocksDB, as GC leaves them.
    Collected,
    /// Tombstones of locks, over values.
    Unlocked,
    Locked,
}

/// The rows, and the locked key at which the scan has ended.
type Outcome = (Vec<(Vec<u8>, Vec<u8>)>, Option<Vec<u8>>);

fn key(number: u16) -> Key {
    Key::from_raw(&number.to_be_bytes())
}

fn runs() -> impl Strategy<Value = Vec<(Content, u16)>> {
    let run = prop_oneof![
        10 => (Just(Content::ShortValue), 1..60_u16),
        4 => (Just(Content::LongValue), 1..10_u16),
        4 => (Just(Content::ManyVersions), 1..4_u16),
        4 => (Just(Content::Deleted), 1..20_u16),
        4 => (Just(Content::Collected), 1..400_u16),
        2 => (Just(Content::Unlocked), 1..400_u16),
        1 => (Just(Content::Locked), 1..2_u16),
    ];

    vec(run, 10..30)
}

/// Ascending ranges, each from the gap before it and its length. A length of 0 means a point.
fn ranges() -> impl Strategy<Value = Vec<ScanRange>> {
    let gap = prop_oneof![0..3_u16, 0..80_u16];
    let length = prop_oneof![4 => 0..4_u16, 1 => 0..200_u16];

    vec((gap, length), 1..40).prop_map(|shapes| {
        let mut end = 0;
        Vec::from_iter(shapes.into_iter().map(|(gap, length)| {
            let start = end + gap;
            end = start + length.max(1);
            ScanRange {
                lower: key(start),
                upper: Some(key(end)),
                is_point: length == 0,
            }
        }))
    })
}

fn write_key(store: &Store<RocksEngine>, number: u16, content: Content) {
    let key = key(number);
    let commit = |kind, commit_ts: u64, value: Option<Vec<u8>>| {
        let write = Write::new(kind, (commit_ts - 1).into(), value);
        store.put_write(&key, commit_ts.into(), &write);
    };
    let put = |commit_ts| {
        commit(
            WriteType::Put,
            commit_ts,
            Some(format!("{number}@{commit_ts}").into()),
        )
    };

    match content {
        Content::ShortValue => put(10),
        Content::LongValue => {
            commit(WriteType::Put, 10, None);
            store.put_default(&key, 9.into(), number.to_be_bytes().repeat(200));
        }
        Content::ManyVersions => (1..=12).for_each(|version| put(10 * version)),
        Content::Deleted => {
            put(10);
            commit(WriteType::Delete, 20, None);
        }
        Content::Collected => {
            let record = Modify::Delete(Cf::Write, key.clone().append_ts(10.into()));
            let value = Modify::Delete(Cf::Default, key.append_ts(9.into()));
            store.apply(vec![record, value]);
        }
        Content::Unlocked => {
            put(10);
            store.apply(vec![Modify::Delete(Cf::Lock, key)]);
        }
        Content::Locked => {
            let lock = Lock::new(LockType::Delete, b"primary".to_vec(), 50.into(), 1000);
            store.put_lock(&key, lock);
        }
    }
}

/// Calls `lend` until the scan ends. It reads `step` keys at a time, and breaks after each row if
/// that number is odd.
fn collect(
    outcome: &mut Outcome,
    step: usize,
    mut lend: impl FnMut(
        &mut usize,
        &mut dyn FnMut(Row<'_>) -> ControlFlow<()>,
    ) -> mvcc::Result<Stop<()>>,
) {
    let (rows, locked) = outcome;

    while locked.is_none() {
        let stop = lend(&mut step.clone(), &mut |row| {
            rows.push((row.key.to_vec(), row.value.to_vec()));
            match step % 2 {
                0 => ControlFlow::Continue(()),
                _ => ControlFlow::Break(()),
            }
        });

        match stop {
            Ok(Stop::End) => return,
            Ok(_) => {}
            Err(Error::KeyIsLocked(lock)) => *locked = Some(lock.get_key().to_vec()),
            Err(error) => panic!("{error}"),
        }
    }
}

fn check(store: &Store<RocksEngine>, ranges: &[ScanRange], direction: Direction, step: usize) {
    let view = ReadView::new(READ_TS.into());

    let mut in_order = ranges.to_vec();
    if direction == Direction::Backward {
        in_order.reverse();
    }
    let mut expected = Outcome::default();
    for range in in_order {
        let bounds = (Some(range.lower), range.upper);
        let mut scanner = Scanner::new(store.snapshot(), view.clone(), direction, bounds).unwrap();
        collect(&mut expected, 1000, |keys, visit| scanner.lend(keys, visit));
    }

    let mut scanner =
        RangesScanner::new(store.snapshot(), view, direction, ranges.to_vec()).unwrap();
    let mut found = Outcome::default();
    collect(&mut found, step, |keys, mut visit| {
        scanner.lend(keys, &mut visit)
    });
    assert_eq!(found, expected);
}

#[test]
fn many_ranges_have_the_rows_of_their_own_scans() {
    let scans = vec((ranges(), 1..50_usize), 30);

    proptest!(ProptestConfig::with_cases(25), |(runs in runs(), scans in scans)| {
        let directory = tempfile::tempdir().unwrap();
        let config = engine_rocks::Config::default();
        let store = Store::new(RocksEngine::open(directory.path(), &config).unwrap());

        let contents = runs.iter().flat_map(|(content, count)| (0..*count).map(|_| *content));
        for (number, content) in (0..).zip(contents) {
            write_key(&store, number, content);
        }

        for (ranges, step) in scans {
            check(&store, &ranges, Direction::Forward, step);
            check(&store, &ranges, Direction::Backward, step);
        }
    });
}

#[test_case(Direction::Forward)]
#[test_case(Direction::Backward)]
fn scan_of_long_values_does_not_pass_all_tombstones_between_them(direction: Direction) {
    const VALUES: u16 = 10;
    const TOMBSTONES: u64 = 10_000;

    let directory = tempfile::tempdir().unwrap();
    let config = engine_rocks::Config::default();
    let store = Store::new(RocksEngine::open(directory.path(), &config).unwrap());

    // GC has deleted many old values of one key in the middle.
    for number in 0..VALUES {
        write_key(&store, number, Content::LongValue);
    }
    let old_value = |ts: u64| key(VALUES / 2).append_ts((READ_TS + ts).into());
    let tombstones = (0..TOMBSTONES).map(|ts| Modify::Delete(Cf::Default, old_value(ts)));
    store.apply(tombstones.collect());

    let tombstones_skipped =
        || <RocksEngine as KvEngine>::Snapshot::thread_read_counts().tombstones_skipped;
    let skipped_before = tombstones_skipped();
    let view = ReadView::new(READ_TS.into());
    let mut scanner = Scanner::new(store.snapshot(), view, direction, (None, None)).unwrap();
    let pairs = scanner.scan(usize::MAX, 1).unwrap();

    assert_eq!(pairs.len(), usize::from(VALUES));
    for (key, entry) in pairs.into_iter().map(Result::unwrap) {
        assert_eq!(entry.value, key.repeat(200));
    }
    assert!(tombstones_skipped() - skipped_before < TOMBSTONES / 10);
}
