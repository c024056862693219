//! Asks PD for the GC safe point on behalf of the reads that TiKV has served.
//!
//! TiKV serves a read below the safe point from whatever versions GC has left. PD advances the safe
//! point before any store collects by it. So a read is valid if PD, asked after the store has
//! responded, has no safe point above its timestamp. A cached safe point would prove nothing, but
//! all reads that have their responses by then can share one RPC.

use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use txn_types::TimeStamp;

use crate::router::Cluster;
use crate::transport::CallError;

type Lookup = Shared<BoxFuture<'static, Result<TimeStamp, CallError>>>;

/// The lookups for one keyspace. Clones share them.
#[derive(Clone)]
pub(crate) struct SafePointLookups {
    cluster: Arc<Cluster>,
    keyspace_id: Option<u32>,
    /// The lookup that has not sent its RPC yet, and that callers may therefore join.
    unsent: Arc<Mutex<Option<Lookup>>>,
    /// Held while an RPC is in flight.
    in_flight: Arc<futures::lock::Mutex<()>>,
}

impl SafePointLookups {
    pub(crate) fn new(cluster: Arc<Cluster>, keyspace_id: Option<u32>) -> Self {
        SafePointLookups {
            cluster,
            keyspace_id,
            unsent: Arc::default(),
            in_flight: Arc::default(),
        }
    }

    /// Returns the safe point from an RPC that is sent after this call.
    pub(crate) fn fresh(&self) -> Lookup {
        let mut unsent = self.unsent.lock();
        unsent.get_or_insert_with(|| self.start()).clone()
    }

    fn start(&self) -> Lookup {
        // A task of its own, because a caller may stop polling while others wait for its RPC.
        let task = self.cluster.runtime.spawner.spawn(self.clone().send());

        let result = task.map(|ended| ended.unwrap_or_else(|_| Err(no_response())));
        result.boxed().shared()
    }

    async fn send(self) -> Result<TimeStamp, CallError> {
        let _turn = self.in_flight.lock().await;

        // Later callers need a later RPC.
        *self.unsent.lock() = None;

        let cluster = &self.cluster;
        let lookup = cluster.pd.gc_safe_point(self.keyspace_id);

        let response = cluster.runtime.timer.timeout(cluster.timeout, lookup).await;
        response.unwrap_or_else(|_| Err(no_response()))
    }
}

fn no_response() -> CallError {
    CallError::NoResponse("no response".to_owned())
}
