//! Single ticks of the advancer, on a PD in virtual time that has no stores.

use engine_mem::MemEngine;
use pd_etcd::EtcdLimits;
use pd_etcd::meta_store::{EngineMetaStore, MetaStore};
use runtime::{ShutdownTrigger, Stepper, shutdown_pair};

use super::*;

const START_TS: u64 = 10;
const BASE_TS: TimeStamp = TimeStamp::new(20);
const GAP_TS: TimeStamp = TimeStamp::new(30);

fn task_name() -> TaskName {
    TaskName("log".to_owned())
}

fn task_range() -> KeyRange {
    KeyRange::with_prefix(b"k")
}

struct World {
    stepper: Stepper,
    advancer: LogAdvancer,
    _stop: ShutdownTrigger,
}

impl World {
    fn new() -> World {
        let stepper = Stepper::new(1);
        let runtime = stepper.runtime();
        let store: Arc<dyn MetaStore> = Arc::new(EngineMetaStore::new(MemEngine::new()));
        let on_fatal: pd_etcd::FatalHandler = Arc::new(|reason| panic!("{reason}"));
        let (stop, stopped) = shutdown_pair();

        let (cluster, _) = Cluster::start(
            Arc::clone(&store),
            EtcdLimits::default(),
            on_fatal.clone(),
            &runtime,
            stopped.clone(),
        )
        .unwrap();
        let (oracle, _) = stepper
            .block_on(Oracle::start(store, on_fatal, &runtime, stopped))
            .unwrap();

        let env = Arc::new(Environment::new(1));
        let advancer = LogAdvancer::over_grpc(cluster, oracle, Security::disabled(), env, &runtime);

        World {
            stepper,
            advancer,
            _stop: stop,
        }
    }

    fn apply(&self, changes: Vec<Change>) {
        let applied = self
            .advancer
            .cluster
            .mutate(move |_state| Ok((changes, ())));
        self.stepper.block_on(applied).unwrap();
    }

    fn put(&self, key: Vec<u8>, value: Vec<u8>) {
        let plan = |state: &PdState| etcd_writes::plan_put(state.etcd(), key, value);
        self.apply(self.advancer.cluster.read(plan).unwrap());
    }

    fn delete(&self, key: Vec<u8>) {
        let plan = |state: &PdState| etcd_writes::plan_delete(state.etcd(), key);
        self.apply(self.advancer.cluster.read(plan).unwrap());
    }

    fn start_task(&self) {
        let range = task_range();
        let range_key = [task_name().ranges().start, range.start].concat();
        self.put(range_key, range.end);

        let mut info = StreamBackupTaskInfo::default();
        info.set_name(task_name().0);
        info.set_start_ts(START_TS);
        self.put(task_name().info(), info.write_to_bytes().unwrap());
    }

    fn set_latest_base(&self, ts: TimeStamp) {
        self.put(task_name().latest_base(), log_task::encode_checkpoint(ts));
    }

    fn latest_base(&self) -> Option<TimeStamp> {
        let cluster = &self.advancer.cluster;
        cluster.read(|state| LogTask::of(state).unwrap().latest_base(state))
    }

    fn needs_base(&self) -> bool {
        let cluster = &self.advancer.cluster;
        cluster.read(|state| LogTask::of(state).unwrap().needs_base(state))
    }

    fn set_barrier(&self, place: Place, id: &str) {
        let now = self.advancer.oracle.moment();
        let ttl = LONG_BARRIER_TTL.as_secs().cast_signed();

        let plan = |state: &PdState| state.gc().plan_set_barrier(place, id, START_TS, ttl, now);
        let (changes, _) = self.advancer.cluster.read(plan).unwrap();
        self.apply(changes);
    }

    fn barrier_ids(&self, place: Place) -> Vec<String> {
        let now = self.advancer.oracle.moment();

        self.advancer.cluster.read(|state| {
            let barriers = state.gc().live_barriers(place, now);
            barriers.map(|(id, _)| id.to_owned()).collect()
        })
    }

    fn tick(&self) {
        let mut advancing = None;
        self.stepper
            .block_on(self.advancer.tick(&mut advancing))
            .unwrap();
    }
}

#[test]
fn log_still_needs_a_base_after_gc_has_deleted_the_gap_record() {
    let world = World::new();
    world.start_task();
    world.set_latest_base(BASE_TS);
    world.tick();
    assert!(!world.needs_base());

    let mut gap = Gap {
        range: task_range().encoded(),
        ts: GAP_TS,
        end: Some(GAP_TS.next()),
        is_destruction: false,
    };
    world.put(gap.key(), gap.value());
    assert!(!world.needs_base(), "the store copies that range");

    // A store that records no ends copies no ranges.
    gap.end = Some(GAP_TS);
    world.put(gap.key(), gap.value());
    world.tick();
    assert_eq!(world.latest_base(), Some(TimeStamp::zero()));

    world.delete(gap.key());
    assert!(world.needs_base());
}

#[test]
fn log_without_a_gap_needs_its_first_base() {
    let world = World::new();
    world.start_task();
    assert!(!world.needs_base(), "BR does not record its bases in PD");

    // `tikv-ctl` records zero until its first base backup is complete.
    world.set_latest_base(TimeStamp::zero());
    assert!(world.needs_base());

    world.set_latest_base(BASE_TS);
    assert!(!world.needs_base());
}

/// A store that is down when the task stops cannot delete its own barriers.
#[test]
fn pd_deletes_the_barriers_of_stores_once_the_task_has_stopped() {
    const STORE_ID: u64 = 4;
    const UNRELATED_BARRIER: &str = "ticdc";

    let store_barrier = task_name().store_barrier(STORE_ID);
    let pause_guard = task_name().pause_guard(STORE_ID);

    for place in [Place::Global, Place::Scope(NULL_KEYSPACE)] {
        let world = World::new();
        world.start_task();
        world.set_barrier(place, &store_barrier);
        world.set_barrier(place, &pause_guard);
        world.set_barrier(place, UNRELATED_BARRIER);

        world.tick();
        assert!(world.barrier_ids(place).contains(&store_barrier));
        assert!(world.barrier_ids(place).contains(&pause_guard));

        world.delete(task_name().info());
        world.tick();
        assert_eq!(world.barrier_ids(place), [UNRELATED_BARRIER], "{place:?}");
    }
}
