//! The control RPC of a store, and its client.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt as _, ready};
use grpcio::{Channel, Environment};
use kvproto::metapb::Store;
use parking_lot::Mutex;
use security::{Dial, Recipient, Security};
use serde::{Deserialize, Serialize};

use crate::rpc::WRONG_RECIPIENT;
use crate::{Error, Probe, ProbeRequest, Replicas, Result, Step, rpc};

const PATH: &str = "/cluster_control.Store/Call";

/// A request to a store.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Request {
    /// Asks for the store's health. The response is [`Response::Probe`].
    Probe(ProbeRequest),
    /// Executes the steps of a recovery, if any. The response is [`Response::Replicas`].
    Recover(Vec<Step>),
}

/// The response of a store.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Response {
    /// The store's health.
    Probe(Box<Probe>),
    /// The store's replicas after the steps.
    Replicas(Replicas),
}

/// The future of a call to a store.
pub type Call<T> = BoxFuture<'static, Result<T>>;

/// Sends requests to stores.
pub trait StoreControl: Send + Sync {
    /// Sends `request` to `store`. It fails unless that very store responds within `timeout`.
    fn call(&self, store: &Store, request: Request, timeout: Duration) -> Call<Response>;

    /// Sends [`Request::Probe`].
    fn probe(&self, store: &Store, request: ProbeRequest, timeout: Duration) -> Call<Probe> {
        let response = self.call(store, Request::Probe(request), timeout);
        Box::pin(response.map(|response| match response? {
            Response::Probe(probe) => Ok(*probe),
            Response::Replicas(_) => Err(Error::Rejected("unexpected response".to_owned())),
        }))
    }

    /// Sends [`Request::Recover`].
    fn recover(&self, store: &Store, steps: Vec<Step>, timeout: Duration) -> Call<Replicas> {
        let response = self.call(store, Request::Recover(steps), timeout);
        Box::pin(response.map(|response| match response? {
            Response::Replicas(replicas) => Ok(replicas),
            Response::Probe(_) => Err(Error::Rejected("unexpected response".to_owned())),
        }))
    }
}

/// A request with its recipient. Addresses are reused, so the address does not identify a store.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Envelope {
    cluster_id: u64,
    store_id: u64,
    request: Request,
}

/// Returns the control service of a store. `handle` gets only the requests for this store.
pub fn service(
    (cluster_id, store_id): (u64, u64),
    handle: impl Fn(Request) -> BoxFuture<'static, std::result::Result<Response, String>>
    + Clone
    + Send
    + 'static,
) -> grpcio::Service {
    rpc::service(PATH, move |envelope: Envelope| {
        if (envelope.cluster_id, envelope.store_id) == (cluster_id, store_id) {
            return handle(envelope.request);
        }
        let reason = format!("store {store_id} of cluster {cluster_id} {WRONG_RECIPIENT}");
        ready(Err(reason)).boxed()
    })
}

/// [`StoreControl`] over gRPC, with one channel per address.
pub struct GrpcControl {
    pub(crate) cluster_id: u64,
    security: Security,
    /// A weak reference: stopping the gRPC threads waits until the environment has no other owner.
    env: Weak<Environment>,
    channels: Arc<Mutex<HashMap<String, Channel>>>,
}

impl GrpcControl {
    /// Creates a client for the stores of a cluster.
    pub fn new(cluster_id: u64, security: Security, env: &Arc<Environment>) -> GrpcControl {
        GrpcControl {
            cluster_id,
            security,
            env: Arc::downgrade(env),
            channels: Arc::default(),
        }
    }

    fn channel(&self, address: &str) -> Option<Channel> {
        let mut channels = self.channels.lock();
        if let Some(channel) = channels.get(address) {
            return Some(channel.clone());
        }

        // The envelope of each call names the store.
        let channel = self.dial(Recipient::ANY, address)?;
        channels.insert(address.to_owned(), channel.clone());
        Some(channel)
    }

    /// Opens a new channel to the client port of a store, whose calls any other server rejects.
    pub(crate) fn dial_store(&self, store: &Store) -> Result<Channel> {
        let recipient = Recipient::server(self.cluster_id, store.get_id());

        self.dial(recipient, store.get_address())
            .ok_or_else(|| Error::Unreachable("the server is stopping".to_owned()))
    }

    /// Opens a new channel, unless the server is stopping.
    pub(crate) fn dial(&self, recipient: Recipient, address: &str) -> Option<Channel> {
        Some(Dial::new(self.env.upgrade()?, recipient).open(&self.security, address))
    }
}

impl StoreControl for GrpcControl {
    fn call(&self, store: &Store, request: Request, timeout: Duration) -> Call<Response> {
        let address = match store.get_peer_address() {
            "" => store.get_address().to_owned(),
            address => address.to_owned(),
        };
        let Some(channel) = self.channel(&address) else {
            return ready(Err(Error::Unreachable("the server is stopping".to_owned()))).boxed();
        };
        let envelope = Envelope {
            cluster_id: self.cluster_id,
            store_id: store.get_id(),
            request,
        };
        let (response, channels) = (
            rpc::call(channel, PATH, &envelope, timeout),
            Arc::downgrade(&self.channels),
        );
        Box::pin(async move {
            let response = response.await;
            // A failed channel would reject the next call during its reconnect backoff.
            if let (Err(_), Some(channels)) = (&response, channels.upgrade()) {
                channels.lock().remove(&address);
            }
            response
        })
    }
}
