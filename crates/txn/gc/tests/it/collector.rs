//! The collector in virtual time: scheduling of passes, pacing and shutdown.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use api_version::{ApiV2, KvFormat, RawValue};
use concurrency_manager::SafePoint;
use engine_mem::MemEngine;
use engine_traits::{Cf, CompactionFilter, KvEngine, Peekable, Verdict, WriteBatch, WriteOptions};
use futures::FutureExt as _;
use gc::{Collector, Config, Data, Settings};
use online_config::{ReadableDuration, ReadableSize};
use runtime::{ShutdownTrigger, Stepper, shutdown_pair};
use test_case::test_case;
use txn_types::{TimeStamp, WriteType};

use crate::store::{Record, put, records, version, versioned};

struct Scene {
    stepper: Stepper,
    engine: MemEngine,
    safe_point: SafePoint,
    settings: Settings,
    /// The safe point that PD returns.
    given: Arc<AtomicU64>,
    polls: Arc<AtomicU64>,
    stop: ShutdownTrigger,
}

/// Returns the settings for one key in a step and a poll each second. A pace of 0 is unlimited.
fn paced(bytes_per_sec: u64) -> Config {
    Config {
        batch_keys: 1,
        max_write_bytes_per_sec: ReadableSize(bytes_per_sec),
        poll_interval: ReadableDuration::secs(1),
        ..Config::default()
    }
}

impl Scene {
    fn new(config: &Config) -> Self {
        let stepper = Stepper::new(1);
        let engine = MemEngine::new();
        let safe_point = SafePoint::default();
        let settings = Settings::new(config);
        let data = [Data::Transactions, Data::RawVersions];
        let runtime = stepper.runtime();
        let collector = Collector::new(
            engine.clone(),
            safe_point.clone(),
            settings.clone(),
            (1, &data),
            &runtime,
        );
        let (given, polls) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicU64::new(0)));
        let (stop, stopped) = shutdown_pair();
        let given_to_source = Arc::clone(&given);
        let counted = Arc::clone(&polls);
        let source = move || {
            counted.fetch_add(1, Ordering::SeqCst);
            let ts = TimeStamp::new(given_to_source.load(Ordering::SeqCst));
            futures::future::ready(Ok::<_, String>(ts))
        };
        drop(runtime.spawner.spawn(collector.run(source, stopped)));
        Scene {
            stepper,
            engine,
            safe_point,
            settings,
            given,
            polls,
            stop,
        }
    }

    /// Sets the safe point, and advances time enough for a poll and a pass.
    fn give(&self, ts: u64) {
        self.given.store(ts, Ordering::SeqCst);
        self.pass_time(Duration::from_secs(11));
    }

    fn pass_time(&self, time: Duration) {
        self.stepper.advance(time);
        self.stepper.run_until_stalled();
    }

    /// Returns the number of compactions of values from now on.
    fn count_compactions(&self) -> Arc<AtomicU64> {
        let compactions = Arc::new(AtomicU64::new(0));

        let counted = Arc::clone(&compactions);
        let counter = move || -> CompactionFilter {
            counted.fetch_add(1, Ordering::SeqCst);
            Box::new(|_, _| Verdict::Keep)
        };
        self.engine
            .filter_compactions(Cf::Default, Arc::new(counter))
            .unwrap();

        compactions
    }

    fn commits(&self, key: &[u8]) -> Vec<u64> {
        let records = records(&self.engine);
        let of_key = records.iter().filter(|record| record.key == key);
        of_key.map(|record| record.commit).collect()
    }
}

#[test]
fn it_collects_when_the_safe_point_grows_and_readers_know() {
    let scene = Scene::new(&Config::default());
    for commit in [10, 20, 30] {
        put(&scene.engine, &version(b"k", commit));
    }
    scene.pass_time(Duration::from_secs(11));
    assert_eq!(scene.commits(b"k"), [30, 20, 10], "no safe point yet");
    scene.give(25);
    assert_eq!(scene.safe_point.get(), TimeStamp::new(25));
    assert_eq!(scene.commits(b"k"), [30, 20]);
    scene.give(30);
    assert_eq!(scene.commits(b"k"), [30]);
    // A safe point that goes backwards is ignored.
    put(&scene.engine, &version(b"k", 15));
    scene.give(12);
    assert_eq!(scene.safe_point.get(), TimeStamp::new(30));
    assert_eq!(scene.commits(b"k"), [30, 15]);
    scene.give(31);
    assert_eq!(scene.commits(b"k"), [30]);
}

#[test]
fn later_garbage_is_collected_without_writes() {
    let scene = Scene::new(&Config::default());
    for commit in [10, 20, 100] {
        put(&scene.engine, &version(b"k", commit));
    }
    scene.give(50);
    assert_eq!(scene.commits(b"k"), [100, 20]);
    let before = scene.engine.stats().writes;
    scene.give(60);
    scene.give(99);
    assert_eq!(scene.engine.stats().writes, before);
    assert_eq!(scene.safe_point.get(), TimeStamp::new(99), "readers know");
    assert_eq!(scene.commits(b"k"), [100, 20]);
    // A version is now due, although there was no write.
    scene.give(100);
    assert_eq!(scene.commits(b"k"), [100]);
    assert!(scene.engine.stats().writes > before);
}

#[test]
fn deletions_are_paced_and_the_pace_changes_online() {
    let scene = Scene::new(&paced(10));
    for key in 0..20u8 {
        put(&scene.engine, &version(&[key], 10));
        put(&scene.engine, &version(&[key], 20));
    }
    scene.given.store(20, Ordering::SeqCst);
    let left = || records(&scene.engine).len();
    // Each key is two deletions of 18 bytes: some four seconds.
    scene.pass_time(Duration::from_secs(30));
    let after = left();
    assert!(
        (30..40).contains(&after),
        "{after} records after half a minute"
    );
    scene.settings.set(&paced(0));
    scene.pass_time(Duration::from_secs(10));
    assert_eq!(left(), 20);
}

/// A pass over `keys` keys, one of which has a version to remove, takes 18 s for its two deletions
/// of 18 bytes.
#[test_case(9, 1; "that found a tenth to remove is followed by another at once")]
#[test_case(30, 2; "that found little is followed by a cooldown nine times as long")]
fn gc_pass(keys: u8, expected: usize) {
    let scene = Scene::new(&paced(2));
    let seconds = |count| (0..count).for_each(|_| scene.pass_time(Duration::from_secs(1)));
    for key in 0..keys {
        put(&scene.engine, &version(&[key], 10));
    }
    put(&scene.engine, &version(&[0], 20));
    scene.given.store(20, Ordering::SeqCst);
    seconds(40);
    assert_eq!(scene.commits(&[0]), [20]);
    put(&scene.engine, &version(&[0], 30));
    scene.given.store(30, Ordering::SeqCst);
    seconds(40);
    assert_eq!(scene.commits(&[0]).len(), expected);
    assert_eq!(scene.safe_point.get(), TimeStamp::new(30), "readers know");
    seconds(180);
    assert_eq!(scene.commits(&[0]), [30]);
}

#[test]
fn hot_range_is_collected_during_the_cooldown() {
    let scene = Scene::new(&paced(2));
    for key in 0..30 {
        put(&scene.engine, &version(&[key], 10));
    }
    put(&scene.engine, &version(&[0], 20));
    scene.give(20);
    // The pass takes 18 s, and the cooldown after it nine times as long.
    scene.settings.set(&paced(0));
    scene.pass_time(Duration::from_secs(20));
    assert_eq!(scene.commits(&[0]), [20]);
    for commit in 30..50 {
        put(&scene.engine, &version(&[0], commit));
    }
    // A failed pass is retried, even during the cooldown of full passes.
    scene.engine.fail_writes(true);
    scene.give(60);
    assert_eq!(scene.commits(&[0]).len(), 21);
    scene.engine.fail_writes(false);
    scene.pass_time(Duration::from_secs(2));
    assert_eq!(scene.commits(&[0]), [49]);
}

/// The records of the deletions are tiny beside the values, and the first safe point after them is
/// too low to remove anything.
#[test]
fn mass_deletion_is_collected_during_the_cooldown() {
    const KEYS: u8 = 30;

    let scene = Scene::new(&paced(2));

    let mut values = scene.engine.write_batch();
    for key in 0..KEYS {
        let record = version(&[key], 10);
        put(&scene.engine, &record);
        values.put(Cf::Default, &versioned(&[key], record.start), &[0; 1000]);
    }
    scene.engine.write(values, &WriteOptions::SYNCED).unwrap();

    // The pass takes 18 s, and the cooldown after it nine times as long.
    put(&scene.engine, &version(&[0], 20));
    scene.give(20);
    scene.settings.set(&paced(0));
    scene.pass_time(Duration::from_secs(20));
    assert_eq!(records(&scene.engine).len(), usize::from(KEYS));

    for key in (0..KEYS).step_by(2) {
        let deletion = Record {
            kind: WriteType::Delete,
            long: false,
            ..version(&[key], 40)
        };
        put(&scene.engine, &deletion);
    }

    let compactions = scene.count_compactions();

    scene.give(30);
    assert_eq!(scene.commits(&[2]), [40, 10]);
    assert_eq!(compactions.load(Ordering::SeqCst), 0);

    scene.give(40);
    assert_eq!(records(&scene.engine).len(), usize::from(KEYS / 2));
    assert_eq!(compactions.load(Ordering::SeqCst), 1);
}

/// The raw values are scanned last, so no later range starts their compaction.
#[test]
fn last_range_of_a_full_pass_is_compacted() {
    let scene = Scene::new(&Config::default());
    let compactions = scene.count_compactions();

    let value = ApiV2::encode_raw_value(RawValue::new(&b"v"[..]));
    let mut batch = scene.engine.write_batch();
    for ts in [10, 20] {
        let key = ApiV2::encode_raw_key(b"rkey", Some(TimeStamp::new(ts)));
        batch.put(Cf::Default, &keys::data_key(key.as_encoded()), &value);
    }
    scene.engine.write(batch, &WriteOptions::SYNCED).unwrap();

    scene.give(30);

    assert_eq!(compactions.load(Ordering::SeqCst), 1);
}

#[test]
fn collector_stops_in_the_middle_of_a_pass() {
    let scene = Scene::new(&paced(1));
    for key in 0..20u8 {
        put(&scene.engine, &version(&[key], 10));
        put(&scene.engine, &version(&[key], 20));
    }
    scene.give(20);
    scene.stop.trigger();
    scene.stepper.run_until_stalled();
    let left = records(&scene.engine).len();
    let polls = scene.polls.load(Ordering::SeqCst);
    scene.pass_time(Duration::from_secs(1000));
    assert_eq!(records(&scene.engine).len(), left);
    assert!((21..40).contains(&left), "{left}");
    assert_eq!(scene.polls.load(Ordering::SeqCst), polls);
}

#[test]
fn collector_stops_while_the_safe_point_source_hangs() {
    let stepper = Stepper::new(1);
    let (runtime, settings) = (stepper.runtime(), Settings::new(&Config::default()));
    let data = (1, &[Data::Transactions][..]);
    let collector = Collector::new(
        MemEngine::new(),
        SafePoint::default(),
        settings,
        data,
        &runtime,
    );
    let (stop, stopped) = shutdown_pair();
    let silent = futures::future::pending::<Result<TimeStamp, String>>;
    let mut running = runtime.spawner.spawn(collector.run(silent, stopped));
    stepper.run_until_stalled();
    assert!((&mut running).now_or_never().is_none());
    stop.trigger();
    stepper.run_until_stalled();
    assert!(running.now_or_never().is_some());
}

#[test]
fn old_and_expired_raw_versions_are_removed() {
    let scene = Scene::new(&Config::default());
    let key = |ts| {
        let key = ApiV2::encode_raw_key(b"rkey", Some(TimeStamp::new(ts)));
        keys::data_key(key.as_encoded())
    };
    let put = |ts, value: RawValue<&[u8]>| {
        let mut batch = scene.engine.write_batch();
        batch.put(Cf::Default, &key(ts), &ApiV2::encode_raw_value(value));
        scene.engine.write(batch, &WriteOptions::SYNCED).unwrap();
    };
    let has = |ts| scene.engine.get(Cf::Default, &key(ts)).unwrap().is_some();
    let now = scene.stepper.clock().unix_millis() / 1000;
    put(10, RawValue::new(b"old"));
    let ends = RawValue {
        expire_ts: Some(now + 1000),
        ..RawValue::new(&b"ends"[..])
    };
    put(20, ends);
    scene.give(20);
    assert!(has(20) && has(10), "the newest below the safe point stays");
    scene.give(21);
    assert!(has(20) && !has(10));
    scene.give(22);
    assert!(has(20));
    // The first safe point advance after its expiry removes it, although there was no write.
    scene.pass_time(Duration::from_secs(1000));
    scene.give(23);
    assert!(!has(20));
}

#[test]
fn unparsable_record_is_kept_with_all_older_versions() {
    let scene = Scene::new(&Config::default());
    put(&scene.engine, &version(b"k", 30));
    put(&scene.engine, &version(b"k", 10));
    let mut batch = scene.engine.write_batch();
    let at = txn_types::Key::from_raw(b"k").append_ts(TimeStamp::new(20));
    let corrupt = keys::data_key(at.as_encoded());
    batch.put(Cf::Write, &corrupt, b"?");
    // Raw data in the column family of records: its last bytes are no timestamp.
    for last in *b"12" {
        let raw = [b"za-raw-key-", &[last][..]].concat();
        batch.put(Cf::Write, &raw, b"P\x01v\x01x");
    }
    scene.engine.write(batch, &WriteOptions::SYNCED).unwrap();
    let before = scene.engine.stats().cfs[Cf::Write.index()].estimated_keys;
    scene.give(100);
    let after = scene.engine.stats().cfs[Cf::Write.index()].estimated_keys;
    assert_eq!(after, before);
    assert!(scene.engine.get(Cf::Write, &corrupt).unwrap().is_some());
}
