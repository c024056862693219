//! The stores to which this one forwards requests: those that PD lists, and no other address.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use grpcio::{Channel, Environment, RpcStatus, RpcStatusCode};
use kvproto::metapb::StoreState;
use node_config::ServerConfig;
use parking_lot::Mutex;
use pd_client::PdClient;
use runtime::{Instant, Runtime};
use security::{Dial, Recipient, Security};
use service::ForwardTargets;

/// The list of stores is fetched again after this time, and after a tenth of it for an unknown
/// address.
const LIST_AGE_MAX: Duration = Duration::from_secs(10);
const PD_TIMEOUT: Duration = Duration::from_secs(1);
const RECONNECT_PAUSE: Duration = Duration::from_secs(1);

pub(crate) struct ClusterStores {
    pub(crate) own_address: String,
    pub(crate) pd: Arc<dyn PdClient>,
    pub(crate) security: Security,
    pub(crate) env: Weak<Environment>,
    pub(crate) config: ServerConfig,
    pub(crate) runtime: Runtime,
}

#[derive(Default)]
struct Listed {
    store_ids: HashMap<String, u64>,
    /// The channels that have been used since the last fetch, by address.
    channels: HashMap<String, Channel>,
    fetched: Option<Instant>,
}

#[derive(Clone)]
struct Targets(Arc<(ClusterStores, Mutex<Listed>)>);

impl ClusterStores {
    pub(crate) fn into_targets(self) -> Arc<dyn ForwardTargets> {
        Arc::new(Targets(Arc::new((self, Mutex::default()))))
    }

    fn connect(&self, store_id: u64, address: &str) -> Option<Channel> {
        let config = &self.config;
        let recipient = Recipient::server(self.pd.cluster_id(), store_id);

        let channel = Dial::new(self.env.upgrade()?, recipient)
            .keepalive(
                config.grpc_keepalive_time.0,
                config.grpc_keepalive_timeout.0,
            )
            .reconnect_backoff(RECONNECT_PAUSE, RECONNECT_PAUSE)
            .open(&self.security, address);
        Some(channel)
    }
}

impl Targets {
    /// While PD is unavailable, the last list stays in use.
    async fn refresh(&self, address: &str) {
        let (stores, listed) = &*self.0;
        let now = stores.runtime.clock.now();
        let is_fresh = {
            let listed = listed.lock();
            let age = match listed.store_ids.contains_key(address) {
                true => LIST_AGE_MAX,
                false => LIST_AGE_MAX / 10,
            };
            listed.fetched.is_some_and(|at| now < at + age)
        };
        if is_fresh {
            return;
        }
        let all = stores
            .runtime
            .timer
            .timeout(PD_TIMEOUT, stores.pd.get_all_stores(true));
        let all = all.await;
        let mut listed = listed.lock();
        listed.fetched = Some(stores.runtime.clock.now());

        // A channel may be connected to a server that has taken over the IP. Open calls go on.
        listed.channels.clear();

        if let Ok(Ok(all)) = all {
            listed.store_ids = all
                .into_iter()
                .filter(|store| store.get_state() != StoreState::Tombstone)
                .map(|mut store| (store.take_address(), store.get_id()))
                .collect();
        }
    }

    async fn resolve(self, address: String) -> Result<Channel, RpcStatus> {
        self.refresh(&address).await;
        let (stores, listed) = &*self.0;
        let mut listed = listed.lock();
        let Some(&store_id) = listed.store_ids.get(&address) else {
            let reason =
                format!("cannot forward to {address:.100}: PD lists no store at that address");
            return Err(RpcStatus::with_message(
                RpcStatusCode::PERMISSION_DENIED,
                reason,
            ));
        };
        if let Some(channel) = listed.channels.get(&address) {
            return Ok(channel.clone());
        }

        let stopping = || {
            RpcStatus::with_message(
                RpcStatusCode::UNAVAILABLE,
                "the server is stopping".to_owned(),
            )
        };
        let channel = stores.connect(store_id, &address).ok_or_else(stopping)?;

        listed.channels.insert(address, channel.clone());
        Ok(channel)
    }
}

impl ForwardTargets for Targets {
    fn is_local(&self, address: &str) -> bool {
        address == self.0.0.own_address
    }

    fn channel(&self, address: &str) -> BoxFuture<'static, Result<Channel, RpcStatus>> {
        self.clone().resolve(address.to_owned()).boxed()
    }
}
