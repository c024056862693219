//! A store, a PD and the network between them and the clients, all on one stepper.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use api_version::{ApiV1, ApiV2, KvFormat};
use client::{
    CallError, Client, Config, PlacementDriver, Request, Response, StoreKind, TimeStamp, Transport,
};
use concurrency_manager::ConcurrencyManager;
use engine_mem::MemEngine;
use futures::FutureExt as _;
use futures::future::{BoxFuture, pending, ready};
use kv::LocalRegion;
use kvproto::kvrpcpb::RawPutResponse;
use kvproto::metapb::Region;
use lock_manager::NoDetector;
use parking_lot::Mutex;
use pd_client::RegionWithLeader;
use region_engine::RegionEngine;
use runtime::{Runtime, Stepper};
use storage::Storage;
use tracker::TrackerHandle;
use txn_types::Key;

pub(crate) const LOCK_TTL: Duration = Duration::from_secs(3);
pub(crate) const TIMEOUT: Duration = Duration::from_secs(20);

/// The time of a request to the store, and of its response.
const LATENCY: Duration = Duration::from_millis(1);

/// What the network does with a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Delivery {
    Served,
    /// The store is known to be down.
    NotSent,
    /// The request never arrives, but the client cannot know that.
    RequestLost,
    ResponseLost,
    /// The call fails at once, and the request arrives after this time.
    ArrivesLate(Duration),
    /// The request never arrives, and the call never ends.
    Hangs,
    /// The request, a raw put, never arrives, and the response is `region_not_found`.
    RegionNotFound,
}

type Script = Box<dyn FnMut(&Request) -> Delivery + Send>;
type Serve = Arc<dyn Fn(Request) -> BoxFuture<'static, Response> + Send + Sync>;
type DeleteRange = Box<dyn Fn(&World, Key, Key)>;

pub(crate) struct World {
    pub(crate) stepper: Stepper,
    pub(crate) engine: RegionEngine,
    pub(crate) pd: Arc<Pd>,
    /// What the clients that connect from now on take the store for.
    pub(crate) store_kind: StoreKind,
    serve: Serve,
    count_locks: Box<dyn Fn(&World) -> usize>,
    delete_range: DeleteRange,
}

impl World {
    /// Returns a store with API V1, whose regions are split at `keys`.
    pub(crate) fn new(seed: u64, keys: &[&str]) -> World {
        let world = World::of::<ApiV1>(seed, &storage::Config::default());
        for key in keys {
            world.split(Key::from_raw(key.as_bytes()));
        }
        world
    }

    pub(crate) fn with_keyspaces(seed: u64) -> World {
        World::of::<ApiV2>(seed, &storage::Config::default())
    }

    pub(crate) fn of<F: KvFormat>(seed: u64, config: &storage::Config) -> World {
        let stepper = Stepper::new(seed);
        let runtime = stepper.runtime();
        let pool = |name| yatp::Builder::new(name).threads(2).build(&runtime).unwrap();

        let first_region = LocalRegion::all_keys(2, 1, 3);
        let engine = RegionEngine::new(MemEngine::new(), runtime.clock.clone(), first_region);
        let storage = Storage::<_, _, F>::new(
            engine.clone(),
            NoDetector,
            ConcurrencyManager::new(TimeStamp::zero()),
            &runtime,
            pool("read"),
            pool("sched"),
            config,
        );

        let pd = Arc::new(Pd {
            runtime,
            engine: engine.clone(),
            last_ts: AtomicU64::new(0),
            safe_point: AtomicU64::new(0),
            last_gap_ts: AtomicU64::new(0),
            region_lookups: AtomicU64::new(0),
        });

        let deleting = storage.clone();
        let delete_range = move |world: &World, start: Key, end: Key| {
            let context = world.engine.context_at(&start).unwrap();
            let tracker = TrackerHandle::default();
            let deletion = deleting.delete_range(context, start, end, false, tracker);
            world.run(deletion).unwrap();
        };

        let served = storage.clone();
        let count_locks = move |world: &World| {
            let count_in = |region: &Region| {
                let context = world.engine.context(region.get_id());
                let tracker = TrackerHandle::default();
                let locks = storage.scan_lock(context, world.pd.now(), None, None, 0, tracker);
                world.run(locks).unwrap().len()
            };
            world.engine.regions().iter().map(count_in).sum()
        };

        World {
            stepper,
            engine,
            pd,
            store_kind: StoreKind::Native,
            serve: Arc::new(move |request| client_tests::serve(&served, request)),
            count_locks: Box::new(count_locks),
            delete_range: Box::new(delete_range),
        }
    }

    pub(crate) fn run<T>(&self, future: impl Future<Output = T>) -> T {
        self.stepper.block_on(future)
    }

    /// Runs a future, and returns its output with the virtual time that it took.
    pub(crate) fn timed<T>(&self, future: impl Future<Output = T>) -> (T, Duration) {
        let clock = self.stepper.clock();
        let start = clock.now();

        let output = self.run(future);
        (output, clock.now().saturating_duration_since(start))
    }

    pub(crate) fn sleep(&self, time: Duration) -> impl Future<Output = ()> + use<> {
        self.stepper.runtime().timer.sleep(time)
    }

    pub(crate) fn split(&self, boundary: Key) {
        let context = self.engine.context_at(&boundary).unwrap();
        self.engine.split(context.get_region_id(), vec![boundary]);
    }

    /// Returns the number of locks in the store.
    pub(crate) fn locks(&self) -> usize {
        (self.count_locks)(self)
    }

    /// Deletes all versions and locks in a range, which lies in one region.
    pub(crate) fn delete_range(&self, start: &str, end: &str) {
        let [start, end] = [start, end].map(|key| Key::from_raw(key.as_bytes()));
        (self.delete_range)(self, start, end);
    }

    /// Returns a client whose requests are all served.
    pub(crate) fn client(&self) -> Client {
        self.client_with(|_| Delivery::Served)
    }

    pub(crate) fn client_in(&self, keyspace_id: u32) -> Client {
        self.connect(Some(keyspace_id), Box::new(|_| Delivery::Served))
    }

    /// Returns a client for which `script` decides the delivery of each request.
    pub(crate) fn client_with(
        &self,
        script: impl FnMut(&Request) -> Delivery + Send + 'static,
    ) -> Client {
        self.connect(None, Box::new(script))
    }

    /// Returns a client whose requests are all served, and what `describe` has returned for them.
    pub(crate) fn recording_client<T: Send + 'static>(
        &self,
        describe: fn(&Request) -> Option<T>,
    ) -> (Client, Arc<Mutex<Vec<T>>>) {
        let recorded = Arc::new(Mutex::new(Vec::new()));

        let log = recorded.clone();
        let client = self.client_with(move |request| {
            log.lock().extend(describe(request));
            Delivery::Served
        });
        (client, recorded)
    }

    fn connect(&self, keyspace_id: Option<u32>, script: Script) -> Client {
        let runtime = self.stepper.runtime();
        let network = Arc::new(Network {
            runtime: runtime.clone(),
            serve: self.serve.clone(),
            script: Mutex::new(script),
            store_kind: self.store_kind,
        });

        let config = Config::new("").timeout(TIMEOUT).lock_ttl(LOCK_TTL);
        Client::over_transport(&runtime, self.pd.clone(), network, keyspace_id, &config)
    }
}

impl Drop for World {
    fn drop(&mut self) {
        self.stepper.shutdown();
    }
}

pub(crate) struct Pd {
    runtime: Runtime,
    engine: RegionEngine,
    last_ts: AtomicU64,
    pub(crate) safe_point: AtomicU64,
    /// When all keys were last deleted as a range.
    pub(crate) last_gap_ts: AtomicU64,
    pub(crate) region_lookups: AtomicU64,
}

impl Pd {
    pub(crate) fn now(&self) -> TimeStamp {
        let by_clock = TimeStamp::compose(self.runtime.clock.unix_millis(), 0);
        self.last_ts
            .fetch_max(by_clock.into_inner(), Ordering::Relaxed);

        TimeStamp::new(self.last_ts.fetch_add(1, Ordering::Relaxed) + 1)
    }

    /// Returns the region that is `steps_back` before the one of `key`.
    fn region_near(&self, key: &[u8], steps_back: usize) -> RegionWithLeader {
        let mut regions = self.engine.regions();
        regions.retain(|region| region.get_start_key() <= key);

        let region = regions.into_iter().nth_back(steps_back).unwrap();
        let leader = self.engine.context(region.get_id()).take_peer();
        RegionWithLeader {
            region,
            leader: Some(leader),
        }
    }
}

impl PlacementDriver for Pd {
    fn timestamp(&self) -> BoxFuture<'_, Result<TimeStamp, CallError>> {
        ready(Ok(self.now())).boxed()
    }

    fn region(&self, key: Vec<u8>) -> BoxFuture<'_, Result<RegionWithLeader, CallError>> {
        self.region_lookups.fetch_add(1, Ordering::Relaxed);

        let found = self.region_near(&key, 0);
        self.runtime
            .timer
            .sleep(LATENCY)
            .map(|()| Ok(found))
            .boxed()
    }

    fn previous_region(&self, key: Vec<u8>) -> BoxFuture<'_, Result<RegionWithLeader, CallError>> {
        ready(Ok(self.region_near(&key, 1))).boxed()
    }

    fn gc_safe_point(&self, _: Option<u32>) -> BoxFuture<'_, Result<TimeStamp, CallError>> {
        ready(Ok(self.safe_point.load(Ordering::Relaxed).into())).boxed()
    }

    fn has_gap_since(&self, _: &[u8], ts: TimeStamp) -> BoxFuture<'_, Result<bool, CallError>> {
        ready(Ok(
            self.last_gap_ts.load(Ordering::Relaxed) > ts.into_inner()
        ))
        .boxed()
    }
}

struct Network {
    runtime: Runtime,
    serve: Serve,
    script: Mutex<Script>,
    store_kind: StoreKind,
}

impl Network {
    /// Delivers a request after `delay`, whether or not its caller still waits.
    fn deliver(&self, request: Request, delay: Duration) -> impl Future<Output = Response> + use<> {
        let timer = self.runtime.timer.clone();
        let serve = self.serve.clone();

        let served = self.runtime.spawner.spawn(async move {
            timer.sleep(delay).await;
            let response = serve(request).await;

            timer.sleep(LATENCY).await;
            response
        });
        served.map(Result::unwrap)
    }
}

impl Transport for Network {
    fn call(&self, _: u64, request: Request) -> BoxFuture<'_, Result<Response, CallError>> {
        let delivery = self.script.lock()(&request);
        let lost = Err(CallError::NoResponse("the connection broke".to_owned()));

        match delivery {
            Delivery::Served => self.deliver(request, LATENCY).map(Ok).boxed(),
            Delivery::NotSent => {
                ready(Err(CallError::NotSent("the store is down".to_owned()))).boxed()
            }
            Delivery::RequestLost => ready(lost).boxed(),
            Delivery::ResponseLost => self.deliver(request, LATENCY).map(|_| lost).boxed(),
            Delivery::ArrivesLate(delay) => {
                drop(self.deliver(request, delay));
                ready(lost).boxed()
            }
            Delivery::Hangs => pending().boxed(),
            Delivery::RegionNotFound => {
                let mut response = RawPutResponse::default();
                response.mut_region_error().mut_region_not_found();
                ready(Ok(Response::RawPut(response))).boxed()
            }
        }
    }

    fn disconnect(&self, _: u64) {}

    fn store_kind(&self, _: u64) -> StoreKind {
        self.store_kind
    }
}

/// Returns the variant of a request, such as `Prewrite`.
pub(crate) fn name_of(request: &Request) -> String {
    let text = format!("{request:?}");
    text.split('(').next().unwrap().to_owned()
}

/// Returns the latest value of a key as text.
pub(crate) async fn text_of(client: &Client, key: &str) -> Option<String> {
    let value = client.snapshot().await.unwrap().get(key).await.unwrap();
    value.map(|value| String::from_utf8(value).unwrap())
}

/// Commits `value` to each of `keys`, and waits until their locks are released.
pub(crate) async fn put_all(client: &Client, keys: &[&str], value: &str) {
    let mut transaction = client.begin().await.unwrap();
    for key in keys {
        transaction.put(key, value).await.unwrap();
    }

    transaction.commit().await.unwrap();
    client.clone().close().await;
}
