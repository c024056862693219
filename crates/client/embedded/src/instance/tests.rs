//! A database under a stepper: faults of the disk and the clock, GC, and interleaved commits.

use std::cell::Cell;

use engine_mem::MemEngine;
use engine_rocks::RocksEngine;
use engine_traits::{Cf, EngineIterator as _, IterOptions};
use futures::future::{join, join_all};
use futures::{FutureExt as _, TryStreamExt as _};
use runtime::{Rng, Stepper};
use test_case::test_case;

use super::*;
use crate::{Db, Pair};

/// Longer than the poll interval of GC.
const GC_PERIOD: Duration = Duration::from_secs(11);
const DAY_MS: u64 = 24 * 3600 * 1000;

struct Fixture {
    db: Db,
    stepper: Stepper,
}

impl Fixture {
    fn open(engine: &impl KvEngine) -> Fixture {
        let stepper = Stepper::new(1);
        Fixture::open_on(engine, stepper.runtime(), stepper)
    }

    fn open_on(engine: &impl KvEngine, runtime: Runtime, stepper: Stepper) -> Fixture {
        let pool = |name| yatp::Builder::new(name).threads(2).build_stepped(&stepper);
        let threads = Threads {
            runtime,
            reads: pool("read"),
            commands: pool("command"),
        };

        let instance = Instance::start(None, engine.clone(), threads, &Config::default());
        let db = Db(Arc::new(instance.unwrap()));
        Fixture { db, stepper }
    }

    fn put(&self, key: &str, value: impl AsRef<[u8]>) -> Result<()> {
        let value = value.as_ref();
        let put = self.db.transact(async |txn| txn.put(key, value).await);
        self.stepper.block_on(put)
    }

    fn get(&self, key: &str) -> Result<String> {
        let value = self.stepper.block_on(self.db.get(key))?;
        Ok(String::from_utf8(value.unwrap()).unwrap())
    }
}

fn count_entries(engine: &impl KvEngine, cf: Cf) -> usize {
    let mut entries = engine.iter(cf, IterOptions::default()).unwrap();
    entries.seek_to_first().unwrap();

    let mut count = 0;
    while entries.valid() {
        count += 1;
        entries.next().unwrap();
    }
    count
}

fn random_bytes(rng: &Rng, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    rng.fill(&mut bytes);
    bytes
}

#[test]
fn commits_stay_visible_after_a_restart_with_an_earlier_clock() {
    let open_on_day = |engine: &MemEngine, day: u64| {
        let stepper = Stepper::new(1);
        let mut runtime = stepper.runtime();

        let unix_nanos = day * DAY_MS * 1_000_000;
        runtime.clock = runtime.clock.with_wall_time(move || unix_nanos);
        Fixture::open_on(engine, runtime, stepper)
    };

    let mut engine = MemEngine::new();
    open_on_day(&engine, 1000).put("day", "1000").unwrap();

    for day in [999, 998] {
        engine = engine.crash();
        let fixture = open_on_day(&engine, day);

        assert_eq!(fixture.get("day").unwrap(), (day + 1).to_string());
        fixture.put("day", day.to_string()).unwrap();
    }
}

#[test]
fn commit_beyond_the_first_timestamp_limit_is_visible_after_a_crash() {
    let engine = MemEngine::new();
    let fixture = Fixture::open(&engine);

    fixture.stepper.advance(Duration::from_secs(60));
    fixture.put("key", "late").unwrap();

    // The clock of a new stepper is back at the start.
    assert_eq!(Fixture::open(&engine.crash()).get("key").unwrap(), "late");
}

#[test]
fn gc_waits_for_a_snapshot() {
    let engine = MemEngine::new();
    let fixture = Fixture::open(&engine);
    let Fixture { db, stepper } = &fixture;

    fixture.put("key", "first").unwrap();
    fixture.put("key", "second").unwrap();
    let snapshot = stepper.block_on(db.snapshot()).unwrap();
    fixture.put("key", "third").unwrap();

    stepper.advance(100 * GC_PERIOD);
    let value = stepper.block_on(snapshot.get("key")).unwrap();
    assert_eq!(value.unwrap(), b"second");
    assert_eq!(count_entries(&engine, Cf::Write), 2);

    drop(snapshot);
    stepper.advance(GC_PERIOD);
    assert_eq!(count_entries(&engine, Cf::Write), 1);
    assert_eq!(fixture.get("key").unwrap(), "third");
}

#[test]
fn files_of_a_long_run_stay_bounded_under_overwrites() {
    const VALUE_BYTES: usize = 1 << 20;
    const WRITES_PER_PERIOD: usize = 8;

    let directory = tempfile::tempdir().unwrap();
    let config = Config::default().engine;
    let engine = RocksEngine::open(directory.path(), &config).unwrap();

    let fixture = Fixture::open(&engine);
    let value = random_bytes(&Rng::from_seed(1), VALUE_BYTES);

    let wal_bytes_max = config.max_total_wal_size.0;
    let bytes_max = wal_bytes_max + (2 * WRITES_PER_PERIOD * VALUE_BYTES) as u64;

    for _ in 0..test_tools::tier::sample(15, 100) {
        for _ in 0..WRITES_PER_PERIOD {
            fixture.put("key", &value).unwrap();
        }
        fixture.stepper.advance(GC_PERIOD);

        let bytes = engine.disk_usage().unwrap();
        assert!(bytes < bytes_max, "{bytes} bytes");
    }
}

#[test]
fn open_collects_the_garbage_of_runs_that_were_too_short_for_gc() {
    let engine = MemEngine::new();
    let value = random_bytes(&Rng::from_seed(1), 1 << 20);

    let fixture = Fixture::open(&engine);
    fixture.stepper.run_until_stalled();
    for _ in 0..6 {
        fixture.put("key", &value).unwrap();
    }
    drop(fixture);
    assert_eq!(count_entries(&engine, Cf::Default), 6);

    // This stepper never runs the collector's task.
    drop(Fixture::open(&engine));
    assert_eq!(count_entries(&engine, Cf::Default), 1);
}

#[test]
fn reads_go_on_while_the_disk_is_full_and_writes_resume() {
    let engine = MemEngine::new();
    let fixture = Fixture::open(&engine);
    fixture.put("key", "old").unwrap();

    engine.fill_disk(true);
    let result = fixture.put("key", "lost");
    assert!(matches!(result, Err(Error::Undetermined(_))), "{result:?}");

    // Now the commit fails earlier, because it needs a new timestamp limit.
    fixture.stepper.advance(GC_PERIOD);
    let result = fixture.put("key", "lost");
    assert!(matches!(result, Err(Error::Unavailable(_))), "{result:?}");
    assert_eq!(fixture.get("key").unwrap(), "old");

    engine.fill_disk(false);
    fixture.put("key", "new").unwrap();
    assert_eq!(fixture.get("key").unwrap(), "new");
}

#[test_case(Duration::ZERO => matches Error::Undetermined(_); "of the commit")]
#[test_case(GC_PERIOD => matches Error::Unavailable(_); "of the timestamp limit")]
fn failed_sync_stops_the_database_until_the_next_open(idle_time: Duration) -> Error {
    let engine = MemEngine::new();
    let fixture = Fixture::open(&engine);
    let Fixture { db, stepper } = &fixture;

    fixture.put("key", "old").unwrap();
    let snapshot = stepper.block_on(db.snapshot()).unwrap();
    stepper.advance(idle_time);

    engine.fail_writes(true);
    let commit_error = fixture.put("key", "new").unwrap_err();

    engine.fail_writes(false);
    stepper.run_until_stalled();

    let read_errors = [
        fixture.get("key").unwrap_err(),
        stepper.block_on(snapshot.get("key")).unwrap_err(),
        stepper.block_on(snapshot.scan(..).try_next()).unwrap_err(),
    ];
    for error in read_errors {
        let message = error.to_string();
        assert!(message.contains("open the database again"), "{message}");
    }

    assert_eq!(Fixture::open(&engine.crash()).get("key").unwrap(), "old");
    commit_error
}

#[test]
fn commit_that_is_not_polled_again_blocks_no_other() {
    let fixture = Fixture::open(&MemEngine::new());

    let put = fixture.db.transact(async |txn| txn.put("key", "1").await);
    let mut put = Box::pin(put);
    assert!(put.as_mut().now_or_never().is_none());

    fixture.stepper.run_until_stalled();
    fixture.put("key", "2").unwrap();
    assert_eq!(fixture.get("key").unwrap(), "2");
}

#[test]
fn transact_reports_a_conflict_that_outlasts_the_timeout() {
    let Fixture { db, stepper } = &Fixture::open(&MemEngine::new());

    let result = stepper.block_on(db.transact(async |txn| {
        txn.put("key", "loser").await?;
        db.transact(async |rival| rival.put("key", "winner").await)
            .await
    }));

    let key = b"key".to_vec();
    assert_eq!(result, Err(Error::Conflict { key }));
}

/// Returns the counter that both keys hold.
async fn read_twin_counters(db: &Db) -> u8 {
    let snapshot = db.snapshot().await.unwrap();
    let left = snapshot.get("left").await.unwrap().unwrap();

    let pairs: Vec<Pair> = snapshot.scan(..).try_collect().await.unwrap();
    let values = Vec::from_iter(pairs.iter().map(|(_, value)| value));
    assert_eq!(values, [&left, &left]);
    left[0]
}

#[test]
fn interleaved_commits_are_atomic_for_readers_and_across_a_power_loss() {
    const WRITERS: u8 = 6;

    for seed in 0..test_tools::tier::sample(10, 100) {
        let engine = MemEngine::new();
        let stepper = Stepper::new(seed);
        let fixture = Fixture::open_on(&engine, stepper.runtime(), stepper);
        let Fixture { db, stepper } = &fixture;

        fixture.put("left", [0]).unwrap();
        fixture.put("right", [0]).unwrap();
        let acknowledged = Cell::new(0);

        let writers = (0..WRITERS).map(async |_| {
            let increment = db.transact(async |txn| {
                let count = txn.get("left").await?.unwrap()[0] + 1;
                txn.put("left", [count]).await?;
                txn.put("right", [count]).await
            });

            increment.await.unwrap();
            acknowledged.set(acknowledged.get() + 1);
        });

        let reader = async {
            let mut disks = Vec::new();

            while acknowledged.get() < WRITERS {
                let count_min = acknowledged.get();
                let count = read_twin_counters(db).await;
                assert!(count >= count_min, "seed {seed}");

                disks.push((count, engine.crash_torn(seed)));
                db.0.services.attempts().pause_after(()).await.unwrap();
            }
            disks
        };

        let (_, mut disks) = stepper.block_on(join(join_all(writers), reader));
        assert_eq!(stepper.block_on(read_twin_counters(db)), WRITERS);

        disks.dedup_by_key(|(count, _)| *count);
        for (count_min, disk) in disks {
            assert_eq!(count_entries(&disk, Cf::Lock), 0);

            let Fixture { db, stepper } = &Fixture::open(&disk);
            let count = stepper.block_on(read_twin_counters(db));
            assert!(count >= count_min, "seed {seed}");
        }
    }
}
