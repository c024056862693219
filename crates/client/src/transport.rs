//! All that the client needs from the network, as two traits. `grpc` implements them for real
//! clusters, and the simulator for its own.

use futures::future::BoxFuture;
use pd_client::RegionWithLeader;
use txn_types::TimeStamp;

use crate::message::{Request, Response};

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
}

/// Carries requests to stores.
pub trait Transport: Send + Sync + 'static {
    /// Sends a request once. The caller bounds the wait by dropping the future.
    fn call(&self, store_id: u64, request: Request) -> BoxFuture<'_, Result<Response, CallError>>;

    /// Drops the connection to a store, because another store has responded on it.
    fn disconnect(&self, store_id: u64);
}
