//! All that the client needs from the network, as two traits. `grpc` implements them for real
//! clusters, and the simulator for its own.

use std::time::Duration;

use futures::channel::mpsc::UnboundedReceiver;
use futures::future::{BoxFuture, ready};
use futures::stream::{self, BoxStream};
use futures::{FutureExt as _, StreamExt as _};
use kvproto::cdcpb::{ChangeDataEvent, ChangeDataRequest};
use pd_client::RegionWithLeader;
use txn_types::{KeyRange, TimeStamp};

use crate::Pair;
use crate::message::{Request, Response};
use crate::watch::wire::WatchHeaders;

/// The reason that a call has no response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The request has not left this process. A retry may succeed.
    #[error("{0}")]
    NotSent(String),
    /// The server may have executed the request, or may still execute it. A retry may succeed.
    #[error("{0}")]
    NoResponse(String),
    /// The server has not executed the request, and would reject it again.
    #[error("{0}")]
    Rejected(String),
}

/// Keeps GC from removing the versions above a timestamp.
#[derive(Clone, Debug)]
pub struct GcBarrier {
    /// `None` in a cluster without keyspaces.
    pub keyspace_id: Option<u32>,
    /// A barrier replaces an earlier one with its id.
    pub id: String,
    /// The safe point stays at or below this.
    pub ts: TimeStamp,
    /// Zero deletes the barrier.
    pub ttl: Duration,
}

/// The calls to the placement driver (PD). Keys are encoded like region boundaries.
pub trait PlacementDriver: Send + Sync + 'static {
    /// Returns a timestamp above all earlier ones.
    fn timestamp(&self) -> BoxFuture<'_, Result<TimeStamp, CallError>>;

    /// Returns the region that contains `key`.
    fn region(&self, key: Vec<u8>) -> BoxFuture<'_, Result<RegionWithLeader, CallError>>;

    /// Returns the region before the one that contains `key`.
    fn previous_region(&self, key: Vec<u8>) -> BoxFuture<'_, Result<RegionWithLeader, CallError>>;

    /// Returns the GC safe point that applies to a keyspace, or to a cluster without keyspaces.
    fn gc_safe_point(&self, keyspace: Option<u32>) -> BoxFuture<'_, Result<TimeStamp, CallError>>;

    /// Returns whether a range deletion, an ingest or a recovery may have changed a request key
    /// after `ts`. A cluster that records none of them has no gaps.
    fn has_gap_since(&self, _key: &[u8], _ts: TimeStamp) -> BoxFuture<'_, Result<bool, CallError>> {
        ready(Ok(false)).boxed()
    }

    /// Sets a barrier. If GC may have passed it, returns the oldest timestamp that is still safe.
    /// Only a watch needs this.
    fn set_gc_barrier(&self, _: &GcBarrier) -> BoxFuture<'_, Result<Option<TimeStamp>, CallError>> {
        ready(Err(no_watches())).boxed()
    }

    /// Returns the pairs of a bounded range of PD's etcd store. Only a gateway needs this.
    fn scan_metadata(&self, _: KeyRange) -> BoxFuture<'_, Result<Vec<Pair>, CallError>> {
        let reason = "this transport reaches no metadata".to_owned();
        ready(Err(CallError::Rejected(reason))).boxed()
    }
}

/// The program that a store runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreKind {
    /// This project's server.
    Native,
    /// TiKV, or a store that is not known to be native. It serves reads below the GC safe point,
    /// and may respond with `region_not_found` to a write that commits later.
    Tikv,
}

/// Carries requests to stores.
pub trait Transport: Send + Sync + 'static {
    /// Sends a request once. The caller bounds the wait by dropping the future.
    fn call(&self, store_id: u64, request: Request) -> BoxFuture<'_, Result<Response, CallError>>;

    /// Drops the connection to a store, because another store has responded on it.
    fn disconnect(&self, store_id: u64);

    /// Returns the kind of a store that has responded to a request.
    fn store_kind(&self, _store_id: u64) -> StoreKind {
        StoreKind::Native
    }

    /// Opens a `ChangeData` stream that sends `requests`, with the id of the cluster filled in.
    /// Dropping the result ends it. Only a watch needs this.
    fn open_feed(
        &self,
        _store_id: u64,
        _headers: &WatchHeaders,
        _requests: UnboundedReceiver<ChangeDataRequest>,
    ) -> BoxStream<'static, Result<ChangeDataEvent, CallError>> {
        stream::iter([Err(no_watches())]).boxed()
    }
}

fn no_watches() -> CallError {
    CallError::Rejected("this transport supports no watch".to_owned())
}
