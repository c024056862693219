//! The call with which a starting PD learns the ids and timestamps that a store has seen.

use std::time::Duration;

use kvproto::metapb::Store;

use crate::{Floors, GrpcControl, Result, rpc};

/// A store's RPC that takes `null` and returns [`Floors`].
pub const PATH: &str = "/cluster_control.Store/Floors";

/// How far a store's timestamp floor may lag. It hears of the TSO every 10 s, and saves what it has
/// heard once a minute.
pub const TSO_LAG_MAX_MS: u64 = 70_000;

/// Returns the floors of a store. The id floor is above the ids of all its regions and peers.
pub async fn of_store(control: &GrpcControl, store: &Store, timeout: Duration) -> Result<Floors> {
    let channel = control.dial_store(store)?;

    rpc::call(channel, PATH, &(), timeout).await
}
