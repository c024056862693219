//! The stores to which this one forwards requests: those that PD lists, and no other address.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use grpcio::{Channel, ChannelBuilder, Environment, RpcStatus, RpcStatusCode};
use kvproto::metapb::StoreState;
use parking_lot::Mutex;
use pd_client::PdClient;
use runtime::{Instant, Runtime};
use security::Security;
use service::ForwardTargets;

use crate::config::ServerConfig;

/// The list of stores is fetched again after this time, and after a tenth of it for an unknown
/// address.
const LIST_AGE_MAX: Duration = Duration::from_secs(10);
const PD_TIMEOUT: Duration = Duration::from_secs(1);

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
    /// The addresses of the stores, each with its channel once it is used.
    channels: HashMap<String, Option<Channel>>,
    fetched: Option<Instant>,
}

#[derive(Clone)]
struct Targets(Arc<(ClusterStores, Mutex<Listed>)>);

impl ClusterStores {
    pub(crate) fn into_targets(self) -> Arc<dyn ForwardTargets> {
        Arc::new(Targets(Arc::new((self, Mutex::default()))))
    }

    fn connect(&self, address: &str) -> Option<Channel> {
        let builder = ChannelBuilder::new(self.env.upgrade()?)
            .keepalive_time(self.config.grpc_keepalive_time.0)
            .keepalive_timeout(self.config.grpc_keepalive_timeout.0)
            .max_reconnect_backoff(Duration::from_secs(1))
            .max_receive_message_len(-1)
            .max_send_message_len(-1);
        Some(self.security.channel(builder, address))
    }
}

impl Targets {
    /// While PD is unavailable, the last list stays in use.
    async fn refresh(&self, address: &str) {
        let (stores, listed) = &*self.0;
        let now = stores.runtime.clock.now();
        let is_fresh = {
            let listed = listed.lock();
            let age = match listed.channels.contains_key(address) {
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
        if let Ok(Ok(all)) = all {
            let mut before = std::mem::take(&mut listed.channels);
            for mut store in all
                .into_iter()
                .filter(|it| it.get_state() != StoreState::Tombstone)
            {
                let channel = before.remove(store.get_address()).flatten();
                listed.channels.insert(store.take_address(), channel);
            }
        }
    }

    async fn resolve(self, address: String) -> Result<Channel, RpcStatus> {
        self.refresh(&address).await;
        let (stores, listed) = &*self.0;
        let mut listed = listed.lock();
        let Some(channel) = listed.channels.get_mut(&address) else {
            let reason =
                format!("cannot forward to {address:.100}: PD lists no store at that address");
            return Err(RpcStatus::with_message(
                RpcStatusCode::PERMISSION_DENIED,
                reason,
            ));
        };
        if channel.is_none() {
            *channel = stores.connect(&address);
        }
        let stopping = || {
            RpcStatus::with_message(
                RpcStatusCode::UNAVAILABLE,
                "the server is stopping".to_owned(),
            )
        };
        channel.clone().ok_or_else(stopping)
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
