//! An application process that uses the `client` crate, on the simulated network.
//!
//! Its transactions share their keys with the hand-written ones of [`crate::transactions`]. The
//! checks read only through the hand-written side. The locks of both are resolved by `client`.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use ::client::{
    CallError, Config, Error, GcBarrier, PlacementDriver, Request, Resolution, Response,
    Transaction, TransactionOptions, Transport, WatchHeaders,
};
use futures::channel::mpsc::UnboundedReceiver;
use futures::future::{BoxFuture, ready};
use futures::stream::{self, BoxStream};
use futures::{FutureExt as _, StreamExt as _};
use kvproto::cdcpb::{ChangeDataEvent, ChangeDataRequest};
use kvproto::kvrpcpb::LockInfo;
use parking_lot::Mutex;
use pd_client::RegionWithLeader;
use test_tools::Outcome;
use txn_types::TimeStamp;

use crate::cluster::Cluster;
use crate::pd_cluster::{Route, TsGuard};
use crate::transactions::TTL_MS;
use crate::{feeds, flashback};

/// Shorter than many faults, so that commits end in doubt.
const TIMEOUT: Duration = Duration::from_secs(2);

const LATENCY_MICROS_MAX: u64 = 500;

/// While faults are injected, the process crashes before one request in this many.
const REQUESTS_PER_CRASH: u64 = 60;
/// One request in this many loses its response, and another one is delayed beyond the timeout.
const REQUESTS_PER_LOSS: u64 = 40;

/// A process that is started again after each crash.
pub(crate) struct Application {
    cluster: Arc<Cluster>,
    process: Arc<Process>,
    client: ::client::Client,
}

impl Application {
    pub(crate) fn start(cluster: &Arc<Cluster>) -> Application {
        Application::start_as(cluster, Crashes::Sometimes)
    }

    /// Returns the client of a process that never crashes, although its network has faults.
    pub(crate) fn start_reliable(cluster: &Arc<Cluster>) -> ::client::Client {
        Application::start_as(cluster, Crashes::Never).client
    }

    fn start_as(cluster: &Arc<Cluster>, crashes: Crashes) -> Application {
        let process = Arc::new(Process {
            cluster: Arc::downgrade(cluster),
            crashes,
            has_crashed: AtomicBool::new(false),
            barriers: Mutex::default(),
        });

        let config = Config::new("")
            .timeout(TIMEOUT)
            .lock_ttl(Duration::from_millis(TTL_MS));
        let pd = process.clone();
        let stores = process.clone();

        Application {
            cluster: cluster.clone(),
            client: ::client::Client::over_transport(&cluster.runtime, pd, stores, None, &config),
            process,
        }
    }

    /// Begins a transaction with a random commit protocol. GC spares it while the guard lives.
    pub(crate) async fn begin(
        &mut self,
        mut options: TransactionOptions,
    ) -> Result<(Transaction, TsGuard), Error> {
        if self.process.has_crashed.load(Ordering::Relaxed) {
            *self = Application::start(&self.cluster);
        }

        if self.cluster.rng.chance(1, 3) {
            options = options.without_one_phase_commit();
        }
        if self.cluster.rng.chance(1, 3) {
            options = options.without_async_commit();
        }

        let (_, guard) = self.cluster.pd.begin().await;
        Ok((self.client.begin_with(options).await?, guard))
    }

    /// Commits, or sometimes drops the future of the commit. Returns what the client has reported.
    pub(crate) async fn commit(&self, transaction: Transaction) -> Outcome {
        let cluster = &self.cluster;
        let timeout = match cluster.rng.chance(1, 10) {
            true => Duration::from_micros(cluster.rng.below(5_000)),
            false => 100 * TIMEOUT,
        };

        let commit = Box::pin(transaction.commit());
        let (event, outcome) = match cluster.runtime.timer.timeout(timeout, commit).await {
            Ok(Ok(_)) => ("application committed", Outcome::Committed),
            Ok(Err(Error::Undetermined(_))) => ("application in doubt", Outcome::Unknown),
            Ok(Err(error)) => {
                self.on_failure(&error);
                ("application failed to commit", Outcome::Failed)
            }
            Err(_) => ("application dropped a commit", Outcome::Unknown),
        };

        cluster.count(event);
        outcome
    }

    /// Tries to release a lock that a hand-written request has met. Returns whether it is gone.
    pub(crate) async fn resolve(&self, lock: &LockInfo) -> bool {
        // GC must spare the records that hold the transaction's status.
        let _guard = self.cluster.pd.keep(lock.get_lock_version().into());

        match self.client.resolve_lock(lock.clone(), None).await {
            Ok(Resolution::Released) => return true,
            Ok(Resolution::Alive | Resolution::Pushed) | Err(Error::Unavailable(_)) => {}
            // A flashback removes the locks of a transaction, whatever its outcome.
            Err(Error::Rejected(_)) if flashback::has(lock.get_key()) => {}
            Err(error) => panic!("failed to resolve {lock:?}: {error}"),
        }
        false
    }

    /// Checks that an error is one that faults and other transactions can cause.
    pub(crate) fn on_failure(&self, error: &Error) {
        let is_expected = match error {
            Error::Unavailable(_) | Error::Locked { .. } => true,
            // A lock may be resolved, and its transaction collected, while the client looks it up.
            Error::Rejected(rejection) => rejection.message().contains("safe point"),
            _ => error.is_retryable(),
        };
        assert!(is_expected, "the application has failed: {error}");
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Crashes {
    Sometimes,
    Never,
}

/// The network of one process. After a crash it carries nothing more.
struct Process {
    cluster: Weak<Cluster>,
    crashes: Crashes,
    has_crashed: AtomicBool,
    /// Its GC barriers, by id. They do not expire.
    barriers: Mutex<BTreeMap<String, TsGuard>>,
}

impl Process {
    fn cluster(&self) -> Result<Arc<Cluster>, CallError> {
        let is_running = !self.has_crashed.load(Ordering::Relaxed);
        let cluster = self.cluster.upgrade().filter(|_| is_running);
        cluster.ok_or_else(|| CallError::NotSent("the process has crashed".to_owned()))
    }

    fn route(
        &self,
        find: impl FnOnce(&Cluster) -> Option<Route>,
    ) -> Result<RegionWithLeader, CallError> {
        let route = find(&*self.cluster()?);
        let route = route.ok_or_else(|| CallError::NoResponse("no route".to_owned()))?;

        Ok(RegionWithLeader {
            region: route.region,
            leader: Some(route.leader),
        })
    }

    async fn send(&self, store_id: u64, request: Request) -> Result<Response, CallError> {
        let cluster = self.cluster()?;

        if self.crashes == Crashes::Sometimes && cluster.has_fault(REQUESTS_PER_CRASH) {
            cluster.count("application crashed");
            self.has_crashed.store(true, Ordering::Relaxed);
            return Err(CallError::NotSent("the process has crashed".to_owned()));
        }

        let Some(store) = cluster.running(store_id) else {
            return Err(CallError::NotSent("the store is down".to_owned()));
        };
        let incarnation = store.incarnation.clone();

        if matches!(request, Request::CheckSecondaryLocks(_)) {
            cluster.count("async commit resolved by its secondary locks");
        }

        let latency_max = match cluster.has_fault(REQUESTS_PER_LOSS) {
            true => 2 * TIMEOUT.as_micros() as u64,
            false => LATENCY_MICROS_MAX,
        };
        let latency = Duration::from_micros(cluster.rng.below(latency_max));
        let loses_response = cluster.has_fault(REQUESTS_PER_LOSS);

        // A client that stays connected nearly always finds out what its request has done.
        if loses_response && self.crashes == Crashes::Sometimes && cluster.rng.chance(1, 3) {
            cluster.count("application crashed");
            self.has_crashed.store(true, Ordering::Relaxed);
        }

        // The request has a task of its own, and so arrives even if the caller gives up.
        let network = cluster.clone();
        let served = cluster.runtime.spawner.spawn(async move {
            network.runtime.timer.sleep(latency).await;
            store.until_resumed(&network).await;

            let response = client_tests::serve(&store.storage, request);
            drop(store);
            network.runtime.timer.timeout(2 * TIMEOUT, response).await
        });

        match served.await {
            Ok(Ok(response)) if incarnation.is_alive() && !loses_response => Ok(response),
            _ => Err(CallError::NoResponse("the response is lost".to_owned())),
        }
    }
}

impl Transport for Process {
    fn call(&self, store_id: u64, request: Request) -> BoxFuture<'_, Result<Response, CallError>> {
        self.send(store_id, request).boxed()
    }

    fn disconnect(&self, _: u64) {}

    fn open_feed(
        &self,
        store_id: u64,
        headers: &WatchHeaders,
        requests: UnboundedReceiver<ChangeDataRequest>,
    ) -> BoxStream<'static, Result<ChangeDataEvent, CallError>> {
        match self.cluster() {
            Ok(cluster) => feeds::open(&cluster, store_id, headers, requests),
            Err(error) => stream::iter([Err(error)]).boxed(),
        }
    }
}

impl PlacementDriver for Process {
    fn timestamp(&self) -> BoxFuture<'_, Result<TimeStamp, CallError>> {
        async { Ok(self.cluster()?.pd.timestamp().await) }.boxed()
    }

    fn region(&self, key: Vec<u8>) -> BoxFuture<'_, Result<RegionWithLeader, CallError>> {
        ready(self.route(|cluster| cluster.pd.route(&key, &cluster.rng))).boxed()
    }

    fn previous_region(&self, key: Vec<u8>) -> BoxFuture<'_, Result<RegionWithLeader, CallError>> {
        let previous = |cluster: &Cluster| {
            let current = cluster.pd.current_route(&key)?;
            let mut routes = cluster.pd.routes().into_iter().rev();
            routes.find(|route| route.region.start_key < current.region.start_key)
        };
        ready(self.route(previous)).boxed()
    }

    fn gc_safe_point(&self, _: Option<u32>) -> BoxFuture<'_, Result<TimeStamp, CallError>> {
        let safe_point = self.cluster().and_then(|cluster| {
            let safe_point = cluster.pd.safe_point();
            safe_point.ok_or_else(|| CallError::NoResponse("no PD leader".to_owned()))
        });
        ready(safe_point).boxed()
    }

    fn set_gc_barrier(
        &self,
        barrier: &GcBarrier,
    ) -> BoxFuture<'_, Result<Option<TimeStamp>, CallError>> {
        let GcBarrier { id, ts, ttl, .. } = barrier.clone();

        async move {
            if ttl.is_zero() {
                self.barriers.lock().remove(&id);
                return Ok(None);
            }

            let safe_point = self.gc_safe_point(None).await?;
            if ts < safe_point {
                return Ok(Some(safe_point));
            }

            self.barriers.lock().insert(id, self.cluster()?.pd.keep(ts));
            Ok(None)
        }
        .boxed()
    }
}
