//! The calls to PD, on top of `pd_client`, which follows the leader and batches timestamp requests.

use cluster_control::gap_records;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use kvproto::keyspacepb::KeyspaceState;
use pd_client::{GcScope, PdClient as _, RegionWithLeader, RpcCause, RpcClient};
use runtime::Runtime;
use txn_types::{KeyRange, TimeStamp};

use crate::transport::{CallError, GcBarrier, PlacementDriver};
use crate::{Error, Pair, Result};

/// The id of the GC state that applies to all keys without one of their own.
const COMMON_GC_SCOPE: u32 = u32::MAX;

/// Stops the threads of a runtime when it is dropped.
pub(super) struct OwnedRuntime(pub(super) Runtime);

impl OwnedRuntime {
    pub(super) fn start() -> Result<OwnedRuntime> {
        Runtime::system("client", 1)
            .map(OwnedRuntime)
            .map_err(|error| Error::Unavailable(format!("failed to start a thread: {error}")))
    }
}

impl Drop for OwnedRuntime {
    fn drop(&mut self) {
        self.0.shutdown();
    }
}

/// Returns the id of a keyspace that is enabled.
pub(crate) async fn keyspace_id(pd: &RpcClient, name: &str) -> Result<u32> {
    let keyspace = match pd.load_keyspace(name).await {
        Ok(keyspace) => keyspace,
        Err(error) if error.is_transient() => {
            return Err(Error::Unavailable(format!("PD: {error}")));
        }
        Err(error) => return Err(Error::rejected(format!("keyspace {name}: {error}"))),
    };

    match keyspace.get_state() {
        KeyspaceState::ENABLED => Ok(keyspace.get_id()),
        state => Err(Error::rejected(format!("keyspace {name} is {state:?}"))),
    }
}

pub(super) struct GrpcPd {
    client: RpcClient,
    /// The client's threads end when its last clone and its last background task are gone.
    runtime: OwnedRuntime,
}

impl GrpcPd {
    pub(super) fn new(client: RpcClient, runtime: OwnedRuntime) -> GrpcPd {
        GrpcPd { client, runtime }
    }

    /// Runs a call as a task of its own. It may hold the lock of the search for the PD leader, so
    /// it must not depend on a caller that stops polling, such as a scan that is read no further.
    async fn detached<T: Send + 'static>(
        &self,
        call: pd_client::BoxFuture<pd_client::Result<T>>,
    ) -> pd_client::Result<T> {
        let task = self.runtime.0.spawner.spawn(call);
        task.await.unwrap_or(Err(pd_client::Error::Closed))
    }

    async fn safe_point_of(&self, keyspace: Option<u32>) -> pd_client::Result<TimeStamp> {
        let states = match self.detached(self.client.get_gc_states()).await {
            // PD 8.5 has one safe point for all keys.
            Err(pd_client::Error::Unimplemented { .. }) => {
                return self.detached(self.client.get_gc_safe_point()).await;
            }
            states => states?,
        };

        let safe_point_in = |scope: u32| {
            let mut states = states.iter();
            let state = states.find(|state| state.get_keyspace_scope().get_keyspace_id() == scope);
            state.map(|state| TimeStamp::new(state.get_gc_safe_point()))
        };

        // The higher one, which is right whichever of them GC follows in this keyspace.
        let own = keyspace.and_then(safe_point_in);
        Ok(own.max(safe_point_in(COMMON_GC_SCOPE)).unwrap_or_default())
    }
}

impl PlacementDriver for GrpcPd {
    fn timestamp(&self) -> BoxFuture<'_, Result<TimeStamp, CallError>> {
        let timestamp = self.client.get_tso(1);
        timestamp.map(|result| result.map_err(call_error)).boxed()
    }

    fn region(&self, key: Vec<u8>) -> BoxFuture<'_, Result<RegionWithLeader, CallError>> {
        let lookup = self.detached(self.client.get_region(key));
        lookup.map(found_region).boxed()
    }

    fn previous_region(&self, key: Vec<u8>) -> BoxFuture<'_, Result<RegionWithLeader, CallError>> {
        let lookup = self.detached(self.client.get_prev_region(key));
        lookup.map(found_region).boxed()
    }

    fn gc_safe_point(&self, keyspace: Option<u32>) -> BoxFuture<'_, Result<TimeStamp, CallError>> {
        let safe_point = self.safe_point_of(keyspace);
        safe_point.map(|result| result.map_err(call_error)).boxed()
    }

    fn has_gap_since(&self, key: &[u8], ts: TimeStamp) -> BoxFuture<'_, Result<bool, CallError>> {
        let only_key = KeyRange::new(key, &[key, b"\0"].concat());

        let lookup = async move {
            let records = self.scan_metadata(gap_records::after(ts)).await?;
            Ok(gap_records::why_past_is_gone(&records, &only_key, ts).is_some())
        };
        lookup.boxed()
    }

    fn scan_metadata(&self, keys: KeyRange) -> BoxFuture<'_, Result<Vec<Pair>, CallError>> {
        let client = self.client.clone();

        let pairs = self.detached(async move { client.meta_scan(keys).await }.boxed());
        pairs.map(|result| result.map_err(call_error)).boxed()
    }

    fn set_gc_barrier(
        &self,
        barrier: &GcBarrier,
    ) -> BoxFuture<'_, Result<Option<TimeStamp>, CallError>> {
        let passed = self.detached(update_barrier(self.client.clone(), barrier.clone()).boxed());
        passed.map(|result| result.map_err(call_error)).boxed()
    }
}

async fn update_barrier(
    client: RpcClient,
    barrier: GcBarrier,
) -> pd_client::Result<Option<TimeStamp>> {
    let scope = barrier
        .keyspace_id
        .map_or(GcScope::Common, GcScope::Keyspace);

    if barrier.ttl.is_zero() {
        return client
            .delete_gc_barrier(scope, &barrier.id)
            .await
            .map(|()| None);
    }
    let is_set = client.set_gc_barrier(scope, &barrier.id, barrier.ts, barrier.ttl);
    if is_set.await? {
        return Ok(None);
    }

    // PD compares a barrier with the transaction safe point, which is ahead of the GC safe point.
    let oldest = match client.get_gc_states().await {
        Err(pd_client::Error::Unimplemented { .. }) => client.get_gc_safe_point().await?,
        states => {
            let states = states?;
            let safe_point_in = |scope: u32| {
                let mut states = states.iter();
                let state =
                    states.find(|state| state.get_keyspace_scope().get_keyspace_id() == scope);
                state.map(|state| TimeStamp::new(state.get_txn_safe_point()))
            };

            let own = barrier.keyspace_id.and_then(safe_point_in);
            own.or(safe_point_in(COMMON_GC_SCOPE)).unwrap_or_default()
        }
    };
    Ok(Some(oldest.max(barrier.ts.next())))
}

fn found_region(
    result: pd_client::Result<Option<RegionWithLeader>>,
) -> Result<RegionWithLeader, CallError> {
    // A new PD leader learns of regions from their heartbeats.
    let not_yet_known = || CallError::NoResponse("no region is known for a key".to_owned());
    result.map_err(call_error)?.ok_or_else(not_yet_known)
}

fn call_error(error: pd_client::Error) -> CallError {
    match error {
        pd_client::Error::ClusterIdMismatch { .. }
        | pd_client::Error::TsoRegressed { .. }
        | pd_client::Error::Unimplemented { .. } => CallError::Rejected(format!("PD: {error}")),
        pd_client::Error::Rpc {
            cause: RpcCause::PermissionDenied,
            detail,
            ..
        } => CallError::Rejected(format!("PD: {detail}")),
        _ => CallError::NoResponse(error.to_string()),
    }
}
