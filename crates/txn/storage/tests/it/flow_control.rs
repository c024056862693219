//! Flow control throttles individual writes before the engine stalls all of them.
//!
//! All tests run in virtual time. Most use synthetic engine metrics; the last two read RocksDB's.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use engine_mem::MemEngine;
use engine_rocks::RocksEngine;
use engine_traits::{Backlog, Cf, CfPressure, KvEngine, WritePressure, WriteStall};
use futures::future::{FutureExt as _, join_all};
use storage::{Config, Error, FlowControlConfig};
use test_tools::requests;

use crate::harness::{ALL_KEYS, Client as _, Response, World};

const MS: Duration = Duration::from_millis(1);
const KIB: usize = 1024;

/// The number of L0 files at which the engine of a [`Scene`] stalls writes.
const LEVEL0_STALL_FILES: u64 = 32;

/// Returns the metrics of an engine that has `backlog` in every column family.
fn pressure(backlog: Backlog, mem_table_bytes: u64) -> WritePressure {
    let limit = Backlog {
        immutable_mem_tables: 4,
        level0_files: LEVEL0_STALL_FILES,
        pending_compaction_bytes: 3 << 39,
    };

    WritePressure {
        cfs: Cf::DATA.map(|cf| CfPressure {
            cf,
            backlog,
            limit,
            mem_table_bytes,
        }),
        held_back: WriteStall::Free,
    }
}

/// A store whose engine has the backlog that the test says.
struct Scene {
    world: World,
    level0_files: Arc<AtomicU64>,
    pending: Arc<AtomicU64>,
}

impl Scene {
    fn new(config: &Config) -> Scene {
        let scene = Scene {
            world: World::over(MemEngine::new(), 1, config),
            level0_files: Arc::default(),
            pending: Arc::default(),
        };
        let level0_files = scene.level0_files.clone();
        let pending = scene.pending.clone();
        let watch = scene.world.storage.flow_control().clone();
        let watch = watch.watch(move || {
            let backlog = Backlog {
                immutable_mem_tables: 0,
                level0_files: level0_files.load(Ordering::Relaxed),
                pending_compaction_bytes: pending.load(Ordering::Relaxed),
            };
            Some(pressure(backlog, 32 << 20))
        });
        drop(scene.world.stepper.runtime().spawner.spawn(watch));
        scene.world.stepper.run_until_stalled();
        scene
    }

    fn put(&self, bytes: usize, within_ms: u64) -> Response<()> {
        let mut ctx = self.world.context();
        ctx.set_max_execution_duration_ms(within_ms);
        self.world.storage.put_raw(ctx, b"k", &vec![b'v'; bytes])
    }

    fn rollback(&self) -> storage::Result<()> {
        self.world.execute(requests::rollback(["k"], 7))
    }

    /// The two commands that take the locks of a transaction from a whole region.
    fn end_in_region(&self) -> storage::Result<()> {
        self.world.execute(requests::resolve_lock(7, 0))?;
        self.world
            .execute(requests::pessimistic_rollback(ALL_KEYS, 7, 8))
    }

    fn advance(&self, time: Duration) {
        self.world.stepper.advance(time);
        self.world.stepper.run_until_stalled();
    }

    /// Writes 1 MiB/s for five seconds, and then has `files` on level 0.
    fn congested(config: &Config, files: u64) -> Scene {
        let scene = Scene::new(config);
        for _ in 0..50 {
            scene.world.run(scene.put(1024 * KIB / 10, 0)).unwrap();
            scene.advance(100 * MS);
        }
        scene.level0_files.store(files, Ordering::Relaxed);
        scene.world.run(scene.put(1, 0)).unwrap();
        scene.advance(200 * MS);
        scene
    }

    fn rate(&self) -> Option<u64> {
        self.world.storage.flow_control().rate()
    }

    fn millis(&self) -> u128 {
        u128::from(self.world.stepper.virtual_clock().now().as_nanos()) / 1_000_000
    }
}

#[test]
fn writers_wait_their_turn_while_the_engine_is_behind() {
    let scene = Scene::congested(&Config::default(), 32);
    // The slowest rate there is.
    assert_eq!(scene.rate(), Some(1024 * 1024));
    let before = scene.millis();
    // The first write uses the accumulated burst; the others wait for the writes before them.
    for (count, took) in [(1, 0..=1), (4, 900..=1000)] {
        for _ in 0..count {
            scene.world.run(scene.put(256 * KIB, 0)).unwrap();
        }
        let passed = scene.millis() - before;
        assert!(took.contains(&passed), "{count}: {passed} ms");
    }
    // Compactions have caught up, so throttling ends 1 s later.
    scene.level0_files.store(0, Ordering::Relaxed);
    scene.advance(1500 * MS);
    assert_eq!(scene.rate(), None);
    let before = scene.millis();
    for _ in 0..20 {
        scene.world.run(scene.put(256 * KIB, 0)).unwrap();
    }
    assert_eq!(scene.millis(), before);
}

#[test]
fn write_that_would_wait_too_long_is_rejected_with_a_backoff() {
    let scene = Scene::congested(&Config::default(), 32);
    let waiting: Vec<_> = (0..8).map(|_| scene.put(256 * KIB, 0)).collect();
    let rejected = |mut put: Response<()>| match put.as_mut().now_or_never() {
        Some(Err(Error::FlowControl { backoff, .. })) => Some(backoff.as_millis()),
        None => None,
        other => panic!("{other:?}"),
    };
    // 2 MiB less the burst are queued before it. With a deadline before its turn, it reserves
    // nothing.
    let hint = rejected(scene.put(KIB, 1500)).unwrap();
    assert!((1900..=2000).contains(&hint), "{hint}");
    assert_eq!(scene.world.storage.memory_quota().used() / (256 * KIB), 8);
    let accepted = scene.put(256 * KIB, 0);
    let hint = rejected(scene.put(KIB, 0)).unwrap();
    assert!((2100..=2250).contains(&hint), "{hint}");
    // A command that finishes a transaction is not delayed.
    let before = scene.millis();
    scene.rollback().unwrap();
    assert_eq!(scene.millis(), before);
    for put in waiting.into_iter().chain([accepted]) {
        scene.world.run(put).unwrap();
    }
    assert_eq!(scene.world.storage.memory_quota().used(), 0);
    assert_eq!(scene.world.storage.scheduler().pending_bytes(), 0);
}

#[test]
fn waiting_write_is_rejected_when_the_rate_drops() {
    let scene = Scene::new(&Config::default());
    for _ in 0..50 {
        scene.world.run(scene.put(1600 * KIB, 0)).unwrap();
        scene.advance(100 * MS);
    }
    scene.level0_files.store(20, Ordering::Relaxed);
    scene.world.run(scene.put(1, 0)).unwrap();
    scene.advance(100 * MS);
    assert!(scene.rate().unwrap() > 10 << 20, "{:?}", scene.rate());
    // All of them have their turn within two seconds, as it looks.
    let waiting = (0..6).map(|n| scene.put(4 * KIB * KIB, if n == 1 { 1000 } else { 0 }));
    let waiting: Vec<_> = waiting.collect();
    scene.level0_files.store(32, Ordering::Relaxed);
    let before = scene.millis();
    let ended = scene.world.run(join_all(waiting));
    let took = scene.millis() - before;
    assert!(took < 1000, "{took} ms");
    let rejected = |put: &storage::Result<()>| matches!(put, Err(Error::FlowControl { .. }));
    let rejected: Vec<_> = ended.iter().map(rejected).collect();
    // The first write was at the head of the queue; the second has a deadline.
    assert_eq!(rejected[..2], [false, true], "{ended:?}");
    assert!(rejected[3..].iter().all(|rejected| *rejected), "{ended:?}");
    assert_eq!(scene.world.storage.scheduler().pending_bytes(), 0);
    // The debt covers only the bytes that were written.
    scene.advance(4100 * MS);
    scene.world.run(scene.put(KIB, 10)).unwrap();
}

#[test]
fn only_finishing_commands_pass_at_the_hard_limit() {
    let scene = Scene::congested(&Config::default(), 0);
    scene.pending.store(1 << 40, Ordering::Relaxed);
    scene.world.run(scene.put(1, 0)).unwrap();
    scene.advance(200 * MS);
    let rejected = scene.world.run(scene.put(1, 0)).unwrap_err();
    assert_eq!(
        rejected.to_string(),
        "scheduler is busy: too many pending compaction bytes"
    );
    scene.rollback().unwrap();
    scene.end_in_region().unwrap();
    // Another limit, while it runs.
    scene.world.storage.reconfigure(&Config {
        flow_control: FlowControlConfig {
            enable: false,
            ..FlowControlConfig::default()
        },
        ..Config::default()
    });
    scene.advance(200 * MS);
    scene.world.run(scene.put(1, 0)).unwrap();
}

#[test]
fn a_fast_writer_is_not_faster_than_the_watch() {
    let scene = Scene::congested(&Config::default(), 0);
    scene.level0_files.store(32, Ordering::Relaxed);
    // Half a memtable at once triggers a sample before the interval ends.
    let before = scene.millis();
    for _ in 0..16 {
        scene.world.run(scene.put(1024 * KIB, 0)).unwrap();
    }
    scene.world.stepper.run_until_stalled();
    assert_eq!(scene.millis(), before);
    assert!(scene.rate().is_some());
}

#[test]
fn idle_store_is_not_sampled() {
    let looks = Arc::new(AtomicU64::new(0));
    let world = World::new(1);
    let (watch, counted) = (world.storage.flow_control().clone(), looks.clone());
    let watch = watch.watch(move || {
        counted.fetch_add(1, Ordering::Relaxed);
        Some(pressure(Backlog::default(), 1))
    });
    drop(world.stepper.runtime().spawner.spawn(watch));
    let hours = || {
        for _ in 0..10_000 {
            world.stepper.advance(Duration::from_secs(1));
            world.stepper.run_until_stalled();
        }
    };
    hours();
    assert_eq!(looks.swap(0, Ordering::Relaxed), 1);
    world.put_raw(b"k", b"v");
    hours();
    let looked = looks.load(Ordering::Relaxed);
    assert!((1..=2).contains(&looked), "{looked}");
}

/// How long a flood lasts, in virtual time.
const FLOOD_MS: u64 = 4_000;

/// The result of a write flood.
#[derive(Debug)]
struct Flood {
    /// The time for which the engine has stalled all writers.
    stalled_ms: u64,
    p99_ms: u64,
    writes: usize,
}

/// Offers 16 KiB per millisecond to an engine whose compactions take away a quarter of that.
fn flood(flow_control: FlowControlConfig) -> Flood {
    const IN_FLIGHT_MAX: usize = 16;
    const VALUE_BYTES: usize = 16 * KIB;
    const COMPACTED_BYTES_PER_MS: usize = VALUE_BYTES / 4;
    const FILE_BYTES: usize = 512 * KIB;

    let scene = Scene::new(&Config {
        flow_control,
        ..Config::default()
    });
    let mut in_flight: Vec<(u64, Response<()>)> = Vec::new();
    let mut latencies_ms = Vec::new();
    let mut level0_bytes = 0;
    let mut stalled_ms = 0;

    for now_ms in 0..FLOOD_MS {
        // Finished writes add to level 0.
        in_flight.retain_mut(|(started_ms, put)| {
            let Some(outcome) = put.now_or_never() else {
                return true;
            };
            match outcome {
                Ok(()) => {
                    latencies_ms.push(now_ms - *started_ms);
                    level0_bytes += VALUE_BYTES;
                }
                Err(Error::FlowControl { .. }) => {}
                Err(error) => panic!("{error}"),
            }
            false
        });

        // Compactions take from it.
        level0_bytes = level0_bytes.saturating_sub(COMPACTED_BYTES_PER_MS);
        let level0_files = (level0_bytes / FILE_BYTES) as u64;
        scene.level0_files.store(level0_files, Ordering::Relaxed);

        if level0_files >= LEVEL0_STALL_FILES {
            stalled_ms += 1;
        } else if in_flight.len() < IN_FLIGHT_MAX {
            let put = scene.world.start(scene.put(VALUE_BYTES, 0));
            in_flight.push((now_ms, put));
        }

        scene.advance(MS);
    }

    latencies_ms.sort_unstable();
    Flood {
        stalled_ms,
        p99_ms: latencies_ms[latencies_ms.len() * 99 / 100],
        writes: latencies_ms.len(),
    }
}

#[test]
fn flood_does_not_stall_the_engine() {
    let uncontrolled = flood(FlowControlConfig {
        enable: false,
        ..FlowControlConfig::default()
    });
    let controlled = flood(FlowControlConfig::default());
    let both = format!("without control {uncontrolled:?}, with control {controlled:?}");

    assert!(
        uncontrolled.stalled_ms > FLOOD_MS / 20,
        "the flood causes no stall: {both}"
    );
    assert_eq!(controlled.stalled_ms, 0, "{both}");

    // Throttled writes still make progress.
    assert!(controlled.p99_ms < 2_000, "{both}");
    assert!(controlled.writes * 3 >= uncontrolled.writes, "{both}");
}

#[test]
fn writes_are_throttled_before_rocksdb_stalls() {
    let directory = tempfile::TempDir::new().unwrap();
    let mut config = Config::default();
    config.flow_control.l0_files_threshold = 10;

    // No compaction starts before flow control does, so each flush adds one file to level 0.
    let mut engine_config = engine_rocks::Config::default();
    let compaction_trigger = config.flow_control.l0_files_threshold as i32 + 1;
    engine_config.defaultcf.level0_file_num_compaction_trigger = compaction_trigger;
    let engine = RocksEngine::open(directory.path(), &engine_config).unwrap();
    let world = World::over(engine.clone(), 1, &config);

    let flow_control = world.storage.flow_control();
    let watched = engine.clone();
    drop(world.start(flow_control.clone().watch(move || watched.write_pressure())));

    for files in 1..=config.flow_control.l0_files_threshold {
        assert_eq!(flow_control.rate(), None, "before file {files}");

        world.put_raw(b"k", b"v");
        engine.flush(&[Cf::Default]).unwrap();

        let pressure = engine.write_pressure().unwrap();
        let level0_files = pressure.cfs.map(|cf| cf.backlog.level0_files);
        assert_eq!(level0_files.into_iter().max(), Some(files));

        // Flow control samples the engine within 100 ms of a write.
        world.put_raw(b"k", b"v");
        world.stepper.run_until_stalled();
        world.stepper.advance(200 * MS);
        world.stepper.run_until_stalled();
    }

    assert!(flow_control.rate().is_some());
    assert_eq!(engine.write_pressure().unwrap().held_back, WriteStall::Free);
    assert_eq!(engine.stats().stall_micros, 0);
}

#[test]
fn default_threshold_is_below_the_level0_limit_of_rocksdb() {
    let directory = tempfile::TempDir::new().unwrap();
    let engine = RocksEngine::open(directory.path(), &engine_rocks::Config::default()).unwrap();
    let threshold = FlowControlConfig::default().l0_files_threshold;

    for cf in engine.write_pressure().unwrap().cfs {
        assert!(threshold < cf.limit.level0_files, "{}", cf.cf);
    }
}
