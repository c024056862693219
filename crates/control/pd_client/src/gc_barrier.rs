//! GC barriers that also hold in keyspaces with safe points of their own.

use std::time::Duration;

use kvproto::pdpb;
use txn_types::TimeStamp;

use crate::connection::Connection;
use crate::{Error, Result, RpcClient};

/// The words with which PD rejects a barrier that GC may have passed.
const TOO_LATE: &str = "behind the txn safe point";

/// The data whose old versions a barrier keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GcScope {
    /// All data of a cluster without keyspaces.
    Common,
    /// One keyspace, whichever safe point applies to it.
    Keyspace(u32),
    /// All keyspaces, and the data outside of them.
    Global,
}

impl RpcClient {
    /// Keeps the GC safe point of `scope` at or below `ts` for `ttl`. Returns `false` if GC may
    /// have passed `ts` already.
    pub async fn set_gc_barrier(
        &self,
        scope: GcScope,
        id: &str,
        ts: TimeStamp,
        ttl: Duration,
    ) -> Result<bool> {
        // PD counts whole seconds, and takes 0 for a deletion.
        let ttl = ttl.max(Duration::from_secs(1));
        let ttl_seconds = i64::try_from(ttl.as_secs()).unwrap_or(i64::MAX);
        let inner = &self.inner;

        let result = match scope {
            GcScope::Common => return self.set_service_safe_point(id, ts, ttl).await,
            GcScope::Keyspace(keyspace_id) => {
                let mut request = pdpb::SetGCBarrierRequest::default();
                request.set_header(inner.header());
                request.mut_keyspace_scope().set_keyspace_id(keyspace_id);
                request.set_barrier_id(id.to_owned());
                request.set_barrier_ts(ts.into_inner());
                request.set_ttl_seconds(ttl_seconds);

                let send =
                    |to: &Connection, options| to.pd.set_gc_barrier_async_opt(&request, options);
                let call = inner.call("SetGCBarrier", send, |response| response.get_header());
                call.await.map(drop)
            }
            GcScope::Global => {
                let mut request = pdpb::SetGlobalGCBarrierRequest::default();
                request.set_header(inner.header());
                request.set_barrier_id(id.to_owned());
                request.set_barrier_ts(ts.into_inner());
                request.set_ttl_seconds(ttl_seconds);

                let send = |to: &Connection, options| {
                    to.pd.set_global_gc_barrier_async_opt(&request, options)
                };
                let call = inner.call("SetGlobalGCBarrier", send, |response| response.get_header());
                call.await.map(drop)
            }
        };

        match result {
            Ok(()) => Ok(true),
            Err(Error::Refused { message, .. }) if message.contains(TOO_LATE) => Ok(false),
            // PD 8.5 has one safe point for all keys.
            Err(Error::Unimplemented { .. }) => self.set_service_safe_point(id, ts, ttl).await,
            Err(error) => Err(error),
        }
    }

    /// Deletes a barrier, if it exists.
    pub async fn delete_gc_barrier(&self, scope: GcScope, id: &str) -> Result<()> {
        let delete_common = || self.set_service_safe_point(id, TimeStamp::zero(), Duration::ZERO);
        let inner = &self.inner;

        let result = match scope {
            GcScope::Common => return delete_common().await.map(drop),
            GcScope::Keyspace(keyspace_id) => {
                let mut request = pdpb::DeleteGCBarrierRequest::default();
                request.set_header(inner.header());
                request.mut_keyspace_scope().set_keyspace_id(keyspace_id);
                request.set_barrier_id(id.to_owned());

                let send =
                    |to: &Connection, options| to.pd.delete_gc_barrier_async_opt(&request, options);
                let call = inner.call("DeleteGCBarrier", send, |response| response.get_header());
                call.await.map(drop)
            }
            GcScope::Global => {
                let mut request = pdpb::DeleteGlobalGCBarrierRequest::default();
                request.set_header(inner.header());
                request.set_barrier_id(id.to_owned());

                let send = |to: &Connection, options| {
                    to.pd.delete_global_gc_barrier_async_opt(&request, options)
                };
                let call = inner.call("DeleteGlobalGCBarrier", send, |response| {
                    response.get_header()
                });
                call.await.map(drop)
            }
        };

        match result {
            Err(Error::Unimplemented { .. }) => delete_common().await.map(drop),
            result => result,
        }
    }

    /// Returns the GC state of each keyspace, with its barriers.
    pub async fn gc_states_with_barriers(&self) -> Result<Vec<pdpb::GCState>> {
        let mut request = pdpb::GetAllKeyspacesGCStatesRequest::default();
        request.set_header(self.inner.header());

        let send = |to: &Connection, options| {
            to.pd
                .get_all_keyspaces_gc_states_async_opt(&request, options)
        };
        let call = self
            .inner
            .call("GetAllKeyspacesGCStates", send, |response| {
                response.get_header()
            });
        Ok(call.await?.gc_states.into_vec())
    }

    /// Keeps the GC safe point at or below `ts` for `ttl`, or removes the barrier if `ttl` is zero.
    /// Returns `false` if GC may have passed `ts` already.
    async fn set_service_safe_point(&self, id: &str, ts: TimeStamp, ttl: Duration) -> Result<bool> {
        let mut request = pdpb::UpdateServiceGCSafePointRequest::default();
        request.set_header(self.inner.header());
        request.set_service_id(id.into());
        request.set_safe_point(ts.into_inner());
        request.set_TTL(i64::try_from(ttl.as_secs()).unwrap_or(i64::MAX));
        let send = |to: &Connection, options| {
            to.pd
                .update_service_gc_safe_point_async_opt(&request, options)
        };
        let response = self
            .inner
            .call("UpdateServiceGCSafePoint", send, |response| {
                response.get_header()
            });
        Ok(response.await?.get_min_safe_point() <= ts.into_inner())
    }
}
