//! A scan that skips the spans which earlier scans have found empty returns what point reads do.

use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use engine_mem::MemEngine;
use engine_rocks::RocksEngine;
use engine_traits::{Cf, Compression, KvEngine, Snapshot as _, WriteBatch as _, WriteOptions};
use kv::in_memory_locks::{LockTableLimits, LockTableQuota, RegionLocks, RegionStamp};
use kv::{RegionBounds, RegionSnapshot};
use kvproto_core::metapb::Region;
use mvcc::{Direction, PointGetter, ReadView, Scanner, Stop};
use proptest::collection::vec;
use proptest::prelude::*;
use tempfile::TempDir;
use test_case::test_case;
use txn_types::{Key, Lock, LockType, LockValue, Write, WriteType};

const KEYS: u16 = 120;
const ALL_KEYS: Range<u16> = 0..u16::MAX;

fn key(number: u16) -> Key {
    Key::from_raw(&number.to_be_bytes())
}

fn record_key(number: u16, commit_ts: u64) -> Vec<u8> {
    keys::data_key(key(number).append_ts(commit_ts.into()).as_encoded())
}

fn record(write_type: WriteType, commit_ts: u64) -> Vec<u8> {
    let value = (write_type == WriteType::Put).then(|| commit_ts.to_string().into_bytes());

    Write::new(write_type, (commit_ts - 1).into(), value).to_bytes()
}

/// What a read of one key returns.
#[derive(Debug, PartialEq, Eq)]
enum Found {
    Value(Vec<u8>),
    Locked,
}

#[derive(Clone, Debug)]
enum Step {
    Commit(WriteType, Range<u16>),
    /// Removes the last records of each key, as GC does with all and a repair with one.
    RemoveRecords(Range<u16>, usize),
    DeleteRange(Range<u16>),
    Ingest(u16),
    Lock(u16),
    Unlock(u16),
    Scan(Scan),
}

#[derive(Clone, Debug)]
struct Scan {
    /// How many steps old its snapshot is, and its timestamp.
    snapshot_age: usize,
    ts_age: u64,
    region: Range<u16>,
    range: Range<u16>,
    direction: Direction,
}

struct Store<E: KvEngine> {
    engine: E,
    directory: TempDir,
    ts: u64,
    /// The commit timestamps of each key, in ascending order.
    records: Vec<Vec<u64>>,
    /// One from after each step.
    snapshots: Vec<E::Snapshot>,
}

fn rocks_store() -> Store<RocksEngine> {
    let directory = tempfile::tempdir().unwrap();
    let config = engine_rocks::Config::default();
    let engine = RocksEngine::open(directory.path().join("db"), &config).unwrap();

    Store::new(engine, directory)
}

fn view_of<S>(snapshot: S, region: &Range<u16>) -> RegionSnapshot<S> {
    let mut descriptor = Region::default();
    descriptor.set_start_key(key(region.start).into_encoded());
    descriptor.set_end_key(key(region.end).into_encoded());

    let stamp = RegionStamp {
        term: 1,
        version: 1,
    };
    let locks = RegionLocks::new(stamp, LockTableQuota::new(LockTableLimits::default()));

    let bounds = Arc::new(RegionBounds::new(descriptor));
    RegionSnapshot::new(snapshot, bounds, None, locks.at(stamp))
}

impl<E: KvEngine> Store<E> {
    fn new(engine: E, directory: TempDir) -> Store<E> {
        Store {
            snapshots: vec![engine.snapshot()],
            engine,
            directory,
            ts: 100,
            records: vec![Vec::new(); usize::from(u16::MAX)],
        }
    }

    fn run(&mut self, step: Step) {
        self.ts += 2;

        let mut batch = self.engine.write_batch();
        match step {
            Step::Commit(write_type, numbers) => {
                for number in numbers {
                    let record = record(write_type, self.ts);
                    batch.put(Cf::Write, &record_key(number, self.ts), &record);
                    self.records[usize::from(number)].push(self.ts);
                }
            }
            Step::RemoveRecords(numbers, count) => {
                for number in numbers {
                    let records = &mut self.records[usize::from(number)];

                    for commit_ts in records.split_off(records.len().saturating_sub(count)) {
                        batch.delete(Cf::Write, &record_key(number, commit_ts));
                    }
                }
            }
            Step::DeleteRange(numbers) => {
                let start = keys::data_key(key(numbers.start).as_encoded());
                let end = keys::data_key(key(numbers.end).as_encoded());
                batch.delete_range(Cf::Write, &start, &end);
            }
            Step::Ingest(number) => self.ingest(number),
            Step::Lock(number) => {
                let lock = Lock::new(LockType::Delete, b"primary".to_vec(), self.ts.into(), 1000);
                let lock = LockValue::Exclusive(lock).to_bytes();
                batch.put(Cf::Lock, &keys::data_key(key(number).as_encoded()), &lock);
            }
            Step::Unlock(number) => {
                batch.delete(Cf::Lock, &keys::data_key(key(number).as_encoded()));
            }
            Step::Scan(scan) => self.check(&scan),
        }

        self.engine.write(batch, &WriteOptions::default()).unwrap();
        self.snapshots.push(self.engine.snapshot());
    }

    fn ingest(&mut self, number: u16) {
        let path = self.directory.path().join(format!("{}.sst", self.ts));
        let put = record(WriteType::Put, self.ts);

        let mut file = self
            .engine
            .create_file(Cf::Write, &path, Compression::Lz4)
            .unwrap();
        file.put(&record_key(number, self.ts), &put).unwrap();
        file.finish().unwrap();

        self.engine.ingest(Cf::Write, &[path]).unwrap();
        self.records[usize::from(number)].push(self.ts);
    }

    fn check(&self, scan: &Scan) {
        let index = self.snapshots.len().saturating_sub(scan.snapshot_age + 1);
        let snapshot = view_of(self.snapshots[index].clone(), &scan.region);
        let view = ReadView::new((self.ts - 2 * scan.ts_age).into());

        let mut numbers = Vec::from_iter(scan.range.clone());
        numbers.retain(|number| scan.region.contains(number));
        if scan.direction == Direction::Backward {
            numbers.reverse();
        }

        let mut getter = PointGetter::new(snapshot.clone(), view.clone());
        let mut expected = Vec::new();
        for number in numbers {
            match getter.get(&key(number)) {
                Ok(entry) => expected.extend(entry.map(|entry| Found::Value(entry.value))),
                Err(error) if error.is_key_locked() => expected.push(Found::Locked),
                Err(error) => panic!("{error}"),
            }
        }

        let bounds = (Some(key(scan.range.start)), Some(key(scan.range.end)));
        let scanner = Scanner::new(snapshot, view, scan.direction, bounds).unwrap();
        assert_eq!(read_all(scanner), expected, "{scan:?}");
    }

    /// Returns the first value, and how many entries and tombstones the scan has passed.
    fn read_head(&self, direction: Direction) -> (Option<Vec<u8>>, u64) {
        let snapshot = view_of(self.engine.snapshot(), &ALL_KEYS);
        let view = ReadView::new(self.ts.into());
        let tombstones = || E::Snapshot::thread_read_counts().tombstones_skipped;

        let tombstones_before = tombstones();
        let mut scanner = Scanner::new(snapshot, view, direction, (None, None)).unwrap();
        let head = scanner.next().unwrap().map(|(key, _)| key);

        let moves = scanner.take_statistics().write;
        (
            head,
            moves.next + moves.prev + tombstones() - tombstones_before,
        )
    }
}

/// Pauses often, so that a run is reported in parts.
fn read_all(mut scanner: Scanner<impl kv::Snapshot>) -> Vec<Found> {
    const KEYS_PER_TURN: usize = 23;
    let mut found = Vec::new();

    loop {
        let mut turn = KEYS_PER_TURN;
        let stop = scanner.lend(&mut turn, |row| {
            found.push(Found::Value(row.value.to_vec()));
            ControlFlow::<()>::Continue(())
        });

        match stop {
            Ok(Stop::End) => return found,
            Ok(_) => {}
            Err(error) if error.is_key_locked() => found.push(Found::Locked),
            Err(error) => panic!("{error}"),
        }
    }
}

fn numbers(length: Range<u16>) -> impl Strategy<Value = Range<u16>> {
    (0..KEYS, length).prop_map(|(start, length)| start..KEYS.min(start + length))
}

fn scans() -> impl Strategy<Value = Scan> {
    let range = || prop_oneof![2 => Just(0..KEYS), 1 => numbers(1..KEYS)];
    let age = || prop_oneof![2 => Just(0_u8), 1 => 0..8_u8];
    let direction = prop_oneof![Just(Direction::Forward), Just(Direction::Backward)];

    let parts = (age(), age(), range(), range(), direction);
    parts.prop_map(|(snapshot_age, ts_age, region, range, direction)| Scan {
        snapshot_age: snapshot_age.into(),
        ts_age: ts_age.into(),
        region,
        range,
        direction,
    })
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let commit =
        |write_type, length| numbers(length).prop_map(move |keys| Step::Commit(write_type, keys));
    let remove = |count| numbers(1..KEYS).prop_map(move |keys| Step::RemoveRecords(keys, count));

    let step = prop_oneof![
        6 => commit(WriteType::Put, 1..3),
        1 => commit(WriteType::Put, 1..KEYS),
        6 => commit(WriteType::Delete, 20..KEYS),
        1 => commit(WriteType::Rollback, 1..30),
        1 => commit(WriteType::Lock, 1..30),
        1 => remove(1),
        1 => remove(usize::MAX),
        1 => numbers(1..30).prop_map(Step::DeleteRange),
        1 => (0..KEYS).prop_map(Step::Ingest),
        1 => (0..KEYS).prop_map(Step::Lock),
        1 => (0..KEYS).prop_map(Step::Unlock),
        20 => scans().prop_map(Step::Scan),
    ];
    vec(step, 40..120)
}

proptest! {
    #[test]
    fn scans_agree_with_point_reads_in_memory(steps in steps()) {
        let mut store = Store::new(MemEngine::new(), tempfile::tempdir().unwrap());

        for step in steps {
            store.run(step);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn scans_agree_with_point_reads_on_rocksdb(steps in steps()) {
        let mut store = rocks_store();

        for step in steps {
            store.run(step);
        }
    }
}

/// What the deleted items of a queue have left.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Remains {
    Records,
    TombstonesOfGc,
}

#[test_case(Direction::Forward, Remains::Records)]
#[test_case(Direction::Forward, Remains::TombstonesOfGc)]
#[test_case(Direction::Backward, Remains::Records)]
#[test_case(Direction::Backward, Remains::TombstonesOfGc)]
fn only_the_first_scan_pays_for_deleted_keys(direction: Direction, remains: Remains) {
    const DELETED: u16 = 5000;
    const ITEMS: u16 = DELETED + 500;
    let mut store = rocks_store();

    let items = |positions: Range<u16>| match direction {
        Direction::Forward => positions,
        Direction::Backward => ITEMS - positions.end..ITEMS - positions.start,
    };
    store.run(Step::Commit(WriteType::Put, 0..ITEMS));
    store.run(match remains {
        Remains::Records => Step::Commit(WriteType::Delete, items(0..DELETED)),
        Remains::TombstonesOfGc => Step::RemoveRecords(items(0..DELETED), 1),
    });

    let (_, first_cost) = store.read_head(direction);
    assert!(first_cost >= DELETED.into());

    for position in DELETED..ITEMS {
        let item = items(position..position + 1);
        let (head, cost) = store.read_head(direction);

        assert_eq!(head.unwrap(), item.start.to_be_bytes());
        assert!(cost < 50, "{cost} at {position}");
        store.run(Step::Commit(WriteType::Delete, item));
    }
}
