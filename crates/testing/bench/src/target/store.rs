//! An in-process, single-threaded storage on the memory engine, for byte-exact memory measurements.
//! Must never: be used to measure time.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use api_version::ApiV1;
use concurrency_manager::ConcurrencyManager;
use engine_mem::MemEngine;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use kv::in_memory_locks::LockTableLimits;
use kv::{LocalEngine, LocalRegion};
use lock_manager::{Detector, DetectorLimits};
use online_config::{ReadableDuration, ReadableSize};
use runtime::Stepper;
use storage::{AcquirePessimisticLock, Config, PessimisticLocked, Storage};
use test_tools::requests;
use tikv_jemalloc_ctl::thread::{ThreadLocal, allocatedp, deallocatedp};
use tracker::TrackerHandle;
use txn_types::TimeStamp;

/// More than all locks and waiting requests of a measurement take.
const CAPACITY: usize = 1 << 30;

/// A pending lock request.
pub(crate) type Pending = BoxFuture<'static, storage::Result<PessimisticLocked>>;

/// A storage with a lock manager and the executor that runs its requests.
pub(crate) struct Store {
    stepper: Stepper,
    storage: Storage<LocalEngine<MemEngine>, Detector, ApiV1>,
    region: LocalRegion,
    /// Shared by all requests, because a tracker's memory belongs to the RPC.
    tracker: TrackerHandle,
}

/// Returns the bytes that this thread has allocated and not freed, including allocator rounding.
/// Returns `None` if the allocator is not jemalloc.
pub(crate) fn bytes_of_thread() -> Option<u64> {
    let allocated = value_of(allocatedp::read().ok()?);
    let given_back = value_of(deallocatedp::read().ok()?);

    (allocated > 0).then(|| allocated.wrapping_sub(given_back))
}

#[allow(unsafe_code, reason = "reads a counter of jemalloc")]
fn value_of(counter: ThreadLocal<u64>) -> u64 {
    // SAFETY: the counter lives until its thread exits, and no destructor of a thread measures.
    unsafe { counter.get() }
}

impl Store {
    /// Creates an empty store with capacity for all in-memory locks.
    pub(crate) fn new() -> anyhow::Result<Store> {
        let stepper = Stepper::new(1);
        let runtime = stepper.runtime();
        let region = LocalRegion::all_keys(2, 1, 3);
        let on_failure = Arc::new(|reason: &str| panic!("the engine in memory failed: {reason}"));
        let config = kv::Config::default();
        let engine = MemEngine::new();
        let local = LocalEngine::new(engine, region.clone(), &runtime, config, on_failure);
        local.set_memory_lock_limits(LockTableLimits {
            region_bytes: CAPACITY,
            store_bytes: CAPACITY,
        });
        let limits = DetectorLimits {
            wait_ttl: Duration::from_secs(1),
            max_graph_bytes: CAPACITY,
            max_queued: 1,
        };
        let pool = |name: &str| yatp::Builder::new(name).threads(1).build_stepped(&stepper);
        let storage = Storage::new(
            local,
            Detector::standalone(limits, &runtime),
            ConcurrencyManager::new(TimeStamp::zero()),
            &runtime,
            pool("read"),
            pool("sched"),
            &Config::default(),
        );
        storage.set_pessimistic_txn(&lock_manager::Config {
            wait_for_lock_timeout: ReadableDuration::secs(3600),
            wait_memory_limit: ReadableSize(CAPACITY as u64),
            ..lock_manager::Config::default()
        });
        Ok(Store {
            stepper,
            storage,
            region,
            tracker: TrackerHandle::default(),
        })
    }

    /// Requests a pessimistic lock on `key`.
    pub(crate) fn lock(&self, key: &[u8], start_ts: u64) -> anyhow::Result<Pending> {
        let mut request = requests::pessimistic_lock([key], start_ts, start_ts);
        request.set_context(self.region.context());
        // The deadlock detector separately tracks transactions that already hold locks.
        request.set_is_first_lock(true);

        let command = AcquirePessimisticLock::try_from(request)?;
        let pending_lock = self
            .storage
            .sched_txn_command(command, self.tracker.clone());
        Ok(pending_lock.boxed())
    }

    /// Polls a request for the first time, and runs what it starts.
    pub(crate) fn begin(
        &self,
        pending: &mut Pending,
    ) -> Option<storage::Result<PessimisticLocked>> {
        let response = pending.now_or_never();
        self.stepper.run_until_stalled();
        response
    }

    /// Runs a request to its end.
    pub(crate) fn run<T>(&self, future: impl Future<Output = T>) -> T {
        self.stepper.block_on(future)
    }
}
