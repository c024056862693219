//! Tests of group commit, single-threaded, on a meta store that counts its writes and can fail.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use engine_mem::MemEngine;
use futures::future::join_all;
use kvproto::metapb::Region;
use pd_etcd::meta_store::{BATCH_BYTES_MAX, EngineMetaStore};
use runtime::{ShutdownTrigger, Stepper, shutdown_pair};

use super::*;
use crate::gc::{NULL_KEYSPACE, Points};
use crate::regions::RegionInfo;

mod sizes;

struct CountingStore {
    inner: EngineMetaStore<MemEngine>,
    synced: AtomicUsize,
    later: AtomicUsize,
    fails: AtomicBool,
    /// The size of the largest batch so far.
    largest_bytes: AtomicUsize,
}

impl CountingStore {
    fn measure(&self, batch: &MetaBatch) {
        assert!(batch.bytes() <= BATCH_BYTES_MAX, "Raft would reject it");
        self.largest_bytes
            .fetch_max(batch.bytes(), Ordering::Relaxed);
    }
}

impl MetaStore for CountingStore {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        self.inner.get(key)
    }

    fn scan(&self, prefix: &[u8]) -> Result<Vec<(Vec<u8>, Vec<u8>)>> {
        self.inner.scan(prefix)
    }

    fn scan_page(&self, from: &[u8], limit: usize) -> Result<Vec<(Vec<u8>, Vec<u8>)>> {
        self.inner.scan_page(from, limit)
    }

    fn write(&self, batch: MetaBatch) -> Result<()> {
        if self.fails.load(Ordering::Relaxed) {
            return Err(Error::Refused("the disk is gone".to_owned()));
        }
        self.measure(&batch);
        self.synced.fetch_add(1, Ordering::Relaxed);
        self.inner.write(batch)
    }

    fn write_later(&self, batch: MetaBatch) -> Result<()> {
        self.measure(&batch);
        self.later.fetch_add(1, Ordering::Relaxed);
        self.inner.write_later(batch)
    }
}

struct World {
    stepper: Stepper,
    engine: MemEngine,
    store: Arc<CountingStore>,
    cluster: Cluster,
    fatal: Arc<AtomicBool>,
    stop: ShutdownTrigger,
}

impl World {
    fn new() -> World {
        World::on(MemEngine::new())
    }

    fn on(engine: MemEngine) -> World {
        let stepper = Stepper::new(3);
        let store = Arc::new(CountingStore {
            inner: EngineMetaStore::new(engine.clone()),
            synced: AtomicUsize::new(0),
            later: AtomicUsize::new(0),
            fails: AtomicBool::new(false),
            largest_bytes: AtomicUsize::new(0),
        });
        let fatal = Arc::new(AtomicBool::new(false));
        let observed = Arc::clone(&fatal);
        let on_fatal: FatalHandler = Arc::new(move |_| observed.store(true, Ordering::Relaxed));
        let (stop, stopped) = shutdown_pair();
        let (cluster, _) = Cluster::start(
            store.clone(),
            EtcdLimits::default(),
            on_fatal,
            &stepper.runtime(),
            stopped,
        )
        .unwrap();
        World {
            stepper,
            engine,
            store,
            cluster,
            fatal,
            stop,
        }
    }

    /// Both points of the null keyspace move by one, from where the plan finds them.
    fn increments(&self, count: usize) -> Vec<Result<u64>> {
        let increment = |state: &PdState| {
            let next = state.gc().points(NULL_KEYSPACE).txn + 1;
            let points = Points {
                txn: next,
                gc: next,
            };
            Ok((vec![Change::GcPoints(NULL_KEYSPACE, points)], next))
        };
        let calls = (0..count).map(|_| self.cluster.mutate(increment));
        self.stepper.block_on(join_all(calls))
    }

    fn writes(&self) -> (usize, usize) {
        let load = |count: &AtomicUsize| count.load(Ordering::Relaxed);
        (load(&self.store.synced), load(&self.store.later))
    }

    fn on_disk(&self) -> PdState {
        PdState::load(&EngineMetaStore::new(self.engine.crash())).unwrap()
    }
}

#[test]
fn changes_that_gather_share_one_write_and_see_each_other() {
    let world = World::new();
    let results: Vec<u64> = world
        .increments(500)
        .into_iter()
        .map(Result::unwrap)
        .collect();
    assert_eq!(results, (1..=500).collect::<Vec<_>>());
    assert_eq!(world.writes(), (1, 0));
    assert_eq!(world.on_disk().gc().points(NULL_KEYSPACE).gc, 500);
    // More than one group takes at once.
    world.increments(GROUP_JOBS_MAX + 1);
    assert_eq!(world.writes(), (3, 0));
}

#[test]
fn region_metadata_is_not_synced() {
    let world = World::new();
    let mut region = Region::default();
    region.set_id(7);
    let put = Change::RegionPut(Box::new(RegionInfo::new(region)));
    let plan = move |_: &PdState| Ok((vec![put], ()));
    world.stepper.block_on(world.cluster.mutate(plan)).unwrap();
    assert_eq!(world.writes(), (0, 1));
    assert!(world.cluster.read(|state| state.regions().get(7).is_some()));
    assert!(world.on_disk().regions().get(7).is_none());
    // The next synced write persists it too.
    world.increments(1);
    assert!(world.on_disk().regions().get(7).is_some());
}

#[test]
fn rejected_and_empty_plans_write_nothing() {
    let world = World::new();
    let reject = |_: &PdState| -> Result<(Vec<Change>, ())> { Err(Error::Busy) };
    let nothing = |_: &PdState| Ok((Vec::new(), 5));
    let rejected = world.stepper.block_on(world.cluster.mutate(reject));
    assert_eq!(rejected, Err(Error::Busy));
    assert_eq!(world.stepper.block_on(world.cluster.mutate(nothing)), Ok(5));
    assert_eq!(world.writes(), (0, 0));
}

#[test]
fn changes_of_a_failed_write_are_never_returned() {
    let world = World::new();
    world.increments(1);
    world.store.fails.store(true, Ordering::Relaxed);
    for result in world.increments(3) {
        assert!(result.is_err());
    }
    assert!(world.fatal.load(Ordering::Relaxed));
    assert_eq!(world.increments(1), [Err(Error::Stopped)]);
    let look = |state: &PdState| Ok(state.gc().points(NULL_KEYSPACE));
    let observed = world.stepper.block_on(world.cluster.read_durable(look));
    assert_eq!(observed, Err(Error::Stopped));
    assert_eq!(world.on_disk().gc().points(NULL_KEYSPACE).gc, 1);
}

#[test]
fn waiting_changes_are_bounded_by_their_bytes_and_end_with_the_writer() {
    let world = World::new();
    let big = || {
        let plan = |_: &PdState| Ok((Vec::new(), ()));
        world.cluster.mutate_sized(QUEUE_BYTES_MAX / 2, plan)
    };
    let (first, second, third) = (big(), big(), big());
    // All three are queued before the writer runs.
    let outcomes = world.stepper.block_on(join_all([first, second, third]));
    let busy = outcomes.iter().filter(|one| **one == Err(Error::Busy));
    assert_eq!(busy.count(), 2);
    world.stop.trigger();
    world.stepper.run_until_stalled();
    assert_eq!(world.increments(1), [Err(Error::Stopped)]);
}

fn region(id: u64, keys: std::ops::Range<u64>, version: u64) -> Change {
    let mut region = Region::default();
    region.set_id(id);
    region.set_start_key(keys.start.to_be_bytes().to_vec());
    region.set_end_key(keys.end.to_be_bytes().to_vec());
    region.mut_region_epoch().set_version(version);
    Change::RegionPut(Box::new(RegionInfo::new(region)))
}

/// Returns an engine with the regions 1 to `count`, and a change whose key sorts after theirs.
fn engine_with_regions(count: u64) -> MemEngine {
    let (engine, mut batch) = (MemEngine::new(), MetaBatch::default());
    let mut store = kvproto::metapb::Store::default();
    store.set_id(7);
    let regions = (1..=count).map(|id| region(id, id..id + 1, 2));
    for change in regions.chain([Change::StorePut(Box::new(store))]) {
        change.encode(&mut batch).unwrap();
    }
    EngineMetaStore::new(engine.clone()).write(batch).unwrap();
    engine
}

#[test]
fn pd_serves_before_all_regions_are_loaded() {
    let count = 2 * REGIONS_AT_START as u64;
    let world = World::on(engine_with_regions(count));
    world.cluster.read(|state| {
        assert_eq!(state.regions().len(), REGIONS_AT_START);
        assert!(state.stores().get(7).is_some());
        assert_eq!(state.plan_bury_store(7), Err(Error::Busy));
    });
    // Reports of a region that replaces an unloaded one, and of one that an unloaded one replaces.
    let (newer, older) = (count + 1, count + 2);
    let reports = vec![
        region(newer, count..count + 1, 3),
        region(older, count - 1..count, 1),
    ];
    let plan = |state: &PdState| Ok((reports, state.has_all_regions()));
    let had_all = world.stepper.block_on(world.cluster.mutate(plan));
    assert_eq!(had_all, Ok(false));
    world
        .stepper
        .block_on(world.cluster.regions_loaded())
        .unwrap();
    world.increments(1);
    let check = |state: &PdState| {
        assert_eq!(state.regions().len() as u64, count);
        let known = [count - 1, count, newer, older].map(|id| state.regions().get(id).is_some());
        assert_eq!(known, [true, false, true, false]);
    };
    world.cluster.read(check);
    check(&world.on_disk());
}

#[test]
fn corrupt_region_that_is_loaded_late_is_fatal() {
    let engine = engine_with_regions(REGIONS_AT_START as u64 + 1);
    let mut batch = MetaBatch::default();
    batch.put([crate::change::REGION, &[0xff; 8]].concat(), vec![0xff]);
    EngineMetaStore::new(engine.clone()).write(batch).unwrap();
    let world = World::on(engine);
    let loaded = world.stepper.block_on(world.cluster.regions_loaded());
    assert_eq!(loaded, Err(Error::Stopped));
    assert!(world.fatal.load(Ordering::Relaxed));
}
