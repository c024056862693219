//! Resolves the locks of dead transactions before GC advances past them.
//!
//! GC deletes versions below the GC safe point, so no lock may still depend on them. Before that
//! safe point advances to a target, every lock of a transaction that started at or before the
//! target is resolved, in every region, by the routing and the lock resolver of `client`:
//!
//! 1. Regions are scanned in key order, one page of locks at a time.
//! 2. The locks of finished transactions are committed or rolled back on exactly the keys of the
//!    page, so the cost is linear in the number of locks.
//! 3. A transaction that is alive, or whose status cannot be determined, keeps its locks. It holds
//!    the safe point back below its `start_ts`, and the run continues with the others.
//! 4. A region in which any lock was resolved is scanned again. It is done only after a scan that
//!    finds no locks except those of transactions that hold the safe point back. So a lost
//!    response, a concurrent split or a store that resolves fewer locks than it reports cannot
//!    leave a lock behind.
//!
//! A call is retried for up to 30 s. Then the whole run fails, and the GC safe point does not
//! advance.

pub(crate) mod grpc;
mod run;

use std::sync::Arc;

use client::{LockCollector, PlacementDriver, Transport};
use grpcio::Environment;
use pd_core::{Cluster, Oracle};
use runtime::Runtime;
use security::Security;

use self::grpc::GrpcStores;
use self::run::Run;
pub(crate) use self::run::{Holder, Resolved, RunError};

/// Locks of one page: with keys of the usual 8 KiB at most, some megabytes.
const PAGE_LOCKS: u32 = 256;

/// The cluster as a GC run uses it.
pub(crate) trait Stores: PlacementDriver + Transport {
    /// Closes the connections of a run that has ended.
    fn run_ended(&self);
}

/// Resolves all locks up to a timestamp, in every region.
pub struct LockResolver {
    stores: Arc<dyn Stores>,
    runtime: Runtime,
    /// Locks of one page.
    page_locks: u32,
}

impl LockResolver {
    /// Creates a resolver that calls the stores of `cluster` over gRPC, on the threads of `env`.
    pub fn over_grpc(
        cluster: Cluster,
        oracle: Arc<Oracle>,
        security: Security,
        env: Arc<Environment>,
        runtime: &Runtime,
    ) -> LockResolver {
        let stores = GrpcStores::new(cluster, oracle, security, env);
        LockResolver::new(Arc::new(stores), runtime)
    }

    /// Reaches stores through `stores`.
    pub(crate) fn new(stores: Arc<dyn Stores>, runtime: &Runtime) -> LockResolver {
        LockResolver {
            stores,
            runtime: runtime.clone(),
            page_locks: PAGE_LOCKS,
        }
    }

    /// Resolves every lock of a transaction that started at or before `target`. The future may be
    /// dropped at any point: it does nothing that a client could not have done.
    pub(crate) async fn resolve_up_to(&self, target: u64) -> Result<Resolved, RunError> {
        // Each run starts with an empty region cache, because PD's own routes are more recent.
        let pd = self.stores.clone();
        let transport = self.stores.clone();
        let collector = LockCollector::new(&self.runtime, pd, transport, self.page_locks);

        let resolved = Run::new(collector, target).resolve_all().await;
        self.stores.run_ended();
        resolved
    }
}

#[cfg(test)]
pub(crate) mod tests;
