//! Gives the client PD's own routes and timestamps, and gRPC connections to the stores.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use client::{CallError, PlacementDriver, Request, Response, Transport, call_unary};
use futures::FutureExt as _;
use futures::future::{BoxFuture, ready};
use grpcio::{Channel, Environment};
use kvproto::kvrpcpb::CommandPri;
use kvproto::tikvpb::TikvClient;
use parking_lot::Mutex;
use pd_client::RegionWithLeader;
use pd_core::state::PdState;
use pd_core::stores::is_removed;
use pd_core::{Cluster, Oracle};
use security::{Dial, Recipient, Security};
use txn_types::TimeStamp;

use super::Stores;

/// How long a store may work on one request.
const EXECUTION_MS_MAX: u64 = 20_000;

/// The reconnect backoff for an unreachable store.
const DIAL_PAUSE_MIN: Duration = Duration::from_millis(100);
const DIAL_PAUSE_MAX: Duration = Duration::from_secs(2);

/// The gRPC implementation of [`Stores`].
pub(crate) struct GrpcStores {
    cluster: Cluster,
    oracle: Arc<Oracle>,
    security: Security,
    env: Arc<Environment>,
    /// By store, with its address. Empty between runs.
    channels: Mutex<HashMap<u64, (String, Channel)>>,
}

impl GrpcStores {
    /// Calls on the threads of `env`.
    pub(crate) fn new(
        cluster: Cluster,
        oracle: Arc<Oracle>,
        security: Security,
        env: Arc<Environment>,
    ) -> GrpcStores {
        GrpcStores {
            cluster,
            oracle,
            security,
            env,
            channels: Mutex::default(),
        }
    }

    /// Returns a store's address and client.
    fn connect(&self, store_id: u64) -> Result<(String, Channel), CallError> {
        let address = self.cluster.read(|state| address(state, store_id))?;
        let mut channels = self.channels.lock();
        if let Some((known, channel)) = channels.get(&store_id)
            && *known == address
        {
            return Ok((address, channel.clone()));
        }

        let channel = self.dial(store_id, &address)?;
        channels.insert(store_id, (address.clone(), channel.clone()));
        Ok((address, channel))
    }

    /// Opens a channel for one stream. It is not cached, so it ends with the stream's failure.
    pub(crate) fn channel(&self, store_id: u64) -> Result<Channel, CallError> {
        let address = self.cluster.read(|state| address(state, store_id))?;

        self.dial(store_id, &address)
    }

    fn dial(&self, store_id: u64, address: &str) -> Result<Channel, CallError> {
        let cluster_id = self
            .cluster
            .read(|state| state.cluster().map(|cluster| cluster.get_id()))
            .map_err(|error| CallError::NotSent(error.to_string()))?;
        let recipient = Recipient::server(cluster_id, store_id);

        Ok(Dial::new(Arc::clone(&self.env), recipient)
            .reconnect_backoff(DIAL_PAUSE_MIN, DIAL_PAUSE_MAX)
            .open(&self.security, address))
    }

    /// Returns the stores that are not removed.
    pub(crate) fn store_ids(&self) -> Vec<u64> {
        self.cluster.read(|state| {
            let stores = state.stores().iter().map(|info| &info.store);
            stores
                .filter(|store| !is_removed(store))
                .map(|store| store.get_id())
                .collect()
        })
    }

    async fn send(&self, store_id: u64, mut request: Request) -> Result<Response, CallError> {
        let (address, channel) = self.connect(store_id)?;
        let client = TikvClient::new(channel);

        // Foreground requests take priority.
        let context = request.context_mut();
        context.set_priority(CommandPri::Low);
        context.set_not_fill_cache(true);
        context.set_max_execution_duration_ms(EXECUTION_MS_MAX);

        // A store that rejects the call itself says nothing about one transaction, so the failure
        // must end the run.
        let response = call_unary(&client, request).await;
        response.map_err(|error| CallError::NoResponse(format!("{address}: {error}")))
    }
}

fn address(state: &PdState, store_id: u64) -> Result<String, CallError> {
    match state.stores().get(store_id) {
        Some(info) if !is_removed(&info.store) => Ok(info.store.get_address().to_owned()),
        _ => Err(CallError::NotSent("it is removed".to_owned())),
    }
}

fn region_of(state: &PdState, key: &[u8]) -> Result<RegionWithLeader, CallError> {
    // The error names no key, because it goes to the log.
    let Some(info) = state.regions().find(key) else {
        let reason = "no region is known to hold some of the keys";
        return Err(CallError::NotSent(reason.to_owned()));
    };

    Ok(RegionWithLeader {
        region: info.region.clone(),
        leader: info.known_leader().cloned(),
    })
}

/// The response to the calls that only readers make.
pub(super) fn not_for_gc<T: Send + 'static>() -> BoxFuture<'static, Result<T, CallError>> {
    ready(Err(CallError::Rejected("GC reads no keys".to_owned()))).boxed()
}

impl PlacementDriver for GrpcStores {
    fn timestamp(&self) -> BoxFuture<'_, Result<TimeStamp, CallError>> {
        async move {
            match self.oracle.timestamps(1).await {
                Ok(timestamp) => Ok(TimeStamp::new(timestamp.to_u64())),
                Err(error) => Err(CallError::NotSent(error.to_string())),
            }
        }
        .boxed()
    }

    fn region(&self, key: Vec<u8>) -> BoxFuture<'_, Result<RegionWithLeader, CallError>> {
        ready(self.cluster.read(|state| region_of(state, &key))).boxed()
    }

    fn previous_region(&self, _: Vec<u8>) -> BoxFuture<'_, Result<RegionWithLeader, CallError>> {
        not_for_gc()
    }

    fn gc_safe_point(&self, _: Option<u32>) -> BoxFuture<'_, Result<TimeStamp, CallError>> {
        not_for_gc()
    }
}

impl Transport for GrpcStores {
    fn call(&self, store_id: u64, request: Request) -> BoxFuture<'_, Result<Response, CallError>> {
        self.send(store_id, request).boxed()
    }

    fn disconnect(&self, store_id: u64) {
        self.channels.lock().remove(&store_id);
    }
}

impl Stores for GrpcStores {
    fn run_ended(&self) {
        self.channels.lock().clear();
    }
}
