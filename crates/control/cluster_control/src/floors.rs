//! How a starting PD learns the ids and timestamps that a store has seen: it asks a running store,
//! and a starting store tells it.

use std::time::Duration;

use kvproto::metapb::Store;
use kvproto::pdpb::StoreHeartbeatRequest;
use serde::{Deserialize, Serialize};

use crate::extension::Extension;
use crate::{Floors, GrpcControl, Result, rpc};

/// A store's RPC that takes `null` and returns [`Floors`].
pub const PATH: &str = "/cluster_control.Store/Floors";

/// How far a store's timestamp floor may lag. It hears of the TSO every 10 s, and saves what it has
/// heard once a minute.
pub const TSO_LAG_MAX_MS: u64 = 70_000;

/// What a starting store tells PD before it asks for a timestamp.
///
/// It travels in a store heartbeat without stats. TiKV's PD and earlier releases reject such a
/// heartbeat, and change nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct StartReport {
    /// The id of the store.
    pub store_id: u64,
    /// Its floors.
    pub floors: Floors,
}

impl Extension for StartReport {
    type Of = StoreHeartbeatRequest;
}

/// Returns the floors of a store. The id floor is above the ids of all its regions and peers.
pub async fn of_store(control: &GrpcControl, store: &Store, timeout: Duration) -> Result<Floors> {
    let channel = control.dial_store(store)?;

    rpc::call(channel, PATH, &(), timeout).await
}
