//! Commands on several regions, some of which respond late or never, or change their leader.

mod edges;
mod locks;
mod swaps;
mod terms;
mod waits;
mod write_outcome;

use std::sync::Arc;

use api_version::{ApiV1, ApiVersion, KvFormat};
use concurrency_manager::ConcurrencyManager;
use engine_mem::MemEngine;
use futures::FutureExt as _;
use kv::LocalRegion;
use kvproto_core::errorpb;
use kvproto_core::kvrpcpb::{self, Context};
use lock_manager::Detector;
use region_engine::{Loss, RegionEngine, Writes};
use runtime::Stepper;
use storage::{
    CasRequest, CasResult, CausalTs, Config, Error, GetCommand, PessimisticLocked, PrewriteResult,
    Storage, TsoSource,
};
use test_tools::requests;
use txn_types::{Key, TimeStamp};
use yatp::Pool;

use crate::harness::{
    ALL_KEYS, Client, Output, Response, Succeeds, TxnRequest, detector, local_region, tracker,
};

/// Two regions of a store, which share their data. Faults are injected into the first.
const NEAR: u64 = 7;
const FAR: u64 = 8;

/// A storage over several regions.
struct Store<F: KvFormat = ApiV1> {
    stepper: Stepper,
    disk: MemEngine,
    regions: RegionEngine,
    storage: Storage<RegionEngine, Detector, F>,
    commands: Pool,
}

impl Store {
    fn new(seed: u64) -> Self {
        Self::of_region(seed, &local_region())
    }

    /// Both regions get the range of `region`.
    fn of_region(seed: u64, region: &LocalRegion) -> Self {
        let timestamps: TsoSource = Arc::new(|_| panic!("nothing here has versions"));
        Self::over(seed, region, timestamps)
    }
}

impl<F: KvFormat> Store<F> {
    fn in_format(seed: u64, timestamps: TsoSource) -> Self {
        Self::over(seed, &local_region(), timestamps)
    }

    fn over(seed: u64, region: &LocalRegion, timestamps: TsoSource) -> Self {
        let stepper = Stepper::new(seed);
        let disk = MemEngine::new();

        let with_id = |region_id| {
            let mut local = region.clone();
            local.region.set_id(region_id);
            local
        };
        let regions = RegionEngine::new(disk.clone(), stepper.clock(), with_id(NEAR));
        regions.add(with_id(FAR));

        Self::serving(regions, disk, stepper, timestamps)
    }

    /// Another store of the same cluster, which sees the same data.
    fn another(&self, timestamps: TsoSource) -> Self {
        let (disk, stepper) = (self.disk.clone(), self.stepper.clone());
        Self::serving(self.regions.clone(), disk, stepper, timestamps)
    }

    fn serving(
        regions: RegionEngine,
        disk: MemEngine,
        stepper: Stepper,
        timestamps: TsoSource,
    ) -> Self {
        let runtime = stepper.runtime();
        let pool = |name: &str| yatp::Builder::new(name).threads(2).build_stepped(&stepper);
        let commands = pool("sched");
        let storage = Storage::new(
            regions.clone(),
            detector(&runtime),
            ConcurrencyManager::new(TimeStamp::zero()),
            &runtime,
            pool("read"),
            commands.clone(),
            &Config::default(),
        );
        let storage = storage.with_causal_ts(CausalTs::new(timestamps, &runtime));
        Store {
            stepper,
            disk,
            regions,
            storage,
            commands,
        }
    }

    fn context(region_id: u64) -> Context {
        let mut ctx = local_region().context();
        ctx.set_region_id(region_id);
        if F::TAG == ApiVersion::V2 {
            ctx.set_api_version(kvrpcpb::APIVersion::V2);
        }
        ctx
    }

    fn run<T>(&self, response: impl Future<Output = T>) -> T {
        self.stepper.block_on(response)
    }

    /// Spawns a future, as a server does. It makes progress whenever the stepper runs.
    fn start<T: Send + 'static>(
        &self,
        response: impl Future<Output = storage::Result<T>> + Send + 'static,
    ) -> Response<T> {
        let task = self.stepper.runtime().spawner.spawn(response);
        self.stepper.run_until_stalled();
        task.map(|ended| ended.expect("a task of this test"))
            .boxed()
    }

    /// Submits a request to the region `NEAR`.
    fn send<R: TxnRequest>(&self, request: R) -> Response<Output<R>> {
        self.storage.send(Self::context(NEAR), request)
    }

    /// Submits a request to the region `NEAR`, and waits for its response.
    fn execute<R: TxnRequest>(&self, request: R) -> storage::Result<Output<R>> {
        self.run(self.send(request))
    }

    /// Writes a key that is not there.
    fn swap(&self, ctx: Context, key: &[u8]) -> Response<CasResult> {
        self.swap_from(ctx, key, None, b"v")
    }

    fn swap_from(
        &self,
        ctx: Context,
        key: &[u8],
        expected: Option<&[u8]>,
        value: &[u8],
    ) -> Response<CasResult> {
        let request = CasRequest {
            key: key.to_vec(),
            expected: expected.map(<[u8]>::to_vec),
            value: value.to_vec(),
            ttl: 0,
            delete: false,
        };
        self.storage
            .raw_compare_and_swap(ctx, String::new(), request, tracker())
            .boxed()
    }

    /// Sets how the region `NEAR` handles writes.
    fn set_writes(&self, writes: Writes) {
        self.regions.change(NEAR, |now| now.writes = writes);
    }

    /// Gives `NEAR` to another leader for one term, and then back to this store.
    fn reelect(&self) {
        self.regions.depose(NEAR, None);
        self.regions.elect(NEAR);
    }

    fn assert_idle(&self) {
        assert_eq!(self.storage.scheduler().latches_in_use(), 0);
        assert_eq!(self.storage.scheduler().pending_bytes(), 0);
        assert_eq!(self.storage.memory_quota().used(), 0);
        assert_eq!(self.storage.concurrency_manager().memory_lock_count(), 0);
    }
}

fn region_error<T>(response: storage::Result<T>) -> errorpb::Error {
    match response {
        Err(Error::Kv(error)) => error.region_error().expect("a region error").clone(),
        Err(error) => panic!("not a region error: {error:?}"),
        Ok(_) => panic!("it was served"),
    }
}

fn prewrite(start: u64, key: &[u8]) -> kvrpcpb::PrewriteRequest {
    requests::prewrite([requests::put(key, "v")], start)
}

fn lock(start: u64, key: &[u8]) -> kvrpcpb::PessimisticLockRequest {
    requests::pessimistic_lock([key], start, start)
}

/// A request context may allow a replica read. Reads may honour that, but writes and transaction
/// status checks must use the leader's data.
#[test]
fn commands_are_never_processed_on_a_follower() {
    let store = Store::new(1);
    let ctx = || {
        let mut ctx = Store::<ApiV1>::context(NEAR);
        ctx.set_replica_read(true);
        ctx.set_stale_read(true);
        ctx
    };
    let to_leader = |what: &str| {
        let request_contexts = store.regions.take_request_contexts();
        assert!(!request_contexts.is_empty(), "{what} took no snapshot");
        let follower = |ctx: &Context| ctx.get_replica_read() || ctx.get_stale_read();
        assert!(
            !request_contexts.iter().any(follower),
            "{what} asked a follower"
        );
    };
    let storage = &store.storage;

    store.run(storage.send(ctx(), lock(5, b"l"))).unwrap();
    to_leader("a lock");
    let req = requests::pessimistic_rollback(ALL_KEYS, 5, 5);
    store.run(storage.send(ctx(), req)).unwrap();
    to_leader("the rollback of a region's locks");

    store.run(storage.send(ctx(), prewrite(10, b"a"))).unwrap();
    to_leader("a prewrite");
    let req = requests::check_txn_status("a", 10, 0);
    store.run(storage.send(ctx(), req)).unwrap();
    to_leader("a status check");
    let req = requests::heartbeat("a", 10, 4000);
    store.run(storage.send(ctx(), req)).unwrap();
    to_leader("a heartbeat");
    let locks = storage.locks_up_to(ctx(), 20);
    assert_eq!(store.run(locks).unwrap().len(), 1);
    to_leader("a scan of locks");
    let req = requests::resolve_lock(10, 20);
    store.run(storage.send(ctx(), req)).unwrap();
    to_leader("resolving a region");
    let mut req = kvrpcpb::CleanupRequest::default();
    req.set_start_version(30);
    req.set_key(b"a".to_vec());
    store.run(storage.send(ctx(), req)).unwrap();
    to_leader("a cleanup");

    store.run(store.swap(ctx(), b"r")).unwrap();
    to_leader("a compare-and-swap");
    let [start, end] = [b"x", b"z"].map(|bound| Key::from_raw(bound));
    let asks = storage.delete_range(ctx(), start, end, true, tracker());
    store.run(asks).unwrap();
    to_leader("the question whether a range can be deleted");

    let read = storage.get_at(ctx(), b"a", 25);
    assert!(store.run(read).unwrap().is_some());
    let request_contexts = store.regions.take_request_contexts();
    assert!(
        request_contexts.iter().all(Context::get_replica_read),
        "a read may"
    );
}

/// The deletion of a range stops every compare-and-swap of its region, and of no other.
#[test]
fn a_region_that_is_stuck_stops_no_swap_elsewhere() {
    let store = Store::new(1);
    store.set_writes(Writes::Stuck);
    let (ctx, cf) = (Store::<ApiV1>::context(NEAR), String::new());
    let (start, end) = (b"a".to_vec(), b"z".to_vec());
    let deleted = store
        .storage
        .raw_delete_range(ctx, cf, start, end, tracker());
    let deleted = store.start(deleted);
    let mut behind = store.start(store.swap(Store::<ApiV1>::context(NEAR), b"k"));
    for key in 0..100_u32 {
        let swap = store.swap(Store::<ApiV1>::context(FAR), &key.to_be_bytes());
        let swapped = store.start(swap).now_or_never();
        assert!(
            swapped
                .expect("it waits for another region")
                .unwrap()
                .succeed
        );
    }
    assert!(behind.as_mut().now_or_never().is_none());
    store.set_writes(Writes::Applied);
    store.run(deleted).unwrap();
    assert!(store.run(behind).unwrap().succeed);
    store.assert_idle();
}

#[test]
fn gets_of_a_run_share_a_snapshot_only_with_their_own_kind() {
    let store = Store::new(1);
    let get = |(follower, stale), ts: u64| {
        let mut ctx = Store::<ApiV1>::context(NEAR);
        ctx.set_replica_read(follower);
        ctx.set_stale_read(stale);
        GetCommand::new(ctx, Key::from_raw(b"a"), ts.into(), tracker())
    };
    let (leader, follower, stale) = ((false, false), (true, false), (false, true));
    let kinds = [follower, follower, follower, stale, stale, leader, leader];
    let gets = kinds.into_iter().zip([u64::MAX, 7, 9, 7, 9, 7, u64::MAX]);
    store
        .storage
        .get_run(gets.map(|(kind, ts)| get(kind, ts)).collect(), Succeeds);
    store.stepper.run_until_stalled();
    let request_contexts = store.regions.take_request_contexts().into_iter();
    let request_contexts: Vec<_> = request_contexts
        .map(|it| (it.get_replica_read(), it.get_stale_read()))
        .collect();
    assert_eq!(request_contexts, [follower, follower, stale, leader]);
}
