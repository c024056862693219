//! The transport for store liveness heartbeats. It has its own connection, so that a heartbeat
//! never queues behind other traffic.
//!
//! A stream carries one heartbeat at a time and is reused for the next, because starting and
//! finishing a call costs more than its messages. A unary call, on either side, is such a stream
//! that ends early.
//!
//! TiKV does not have this RPC and responds with `UNIMPLEMENTED`.

use std::collections::HashMap;
use std::io::Read as _;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt as _, SinkExt as _, StreamExt as _, TryStreamExt as _};
use grpcio::{
    Channel, Client, ClientDuplexReceiver, ClientDuplexSender, DuplexSink, GrpcSlice, Marshaller,
    MessageReader, Method, MethodType, RequestStream, RpcContext, RpcStatus, RpcStatusCode,
    Service, ServiceBuilder, WriteFlags,
};
use liveness::{
    Heartbeat, HeartbeatError, HeartbeatResponse, Liveness, SUPPORT_DURATION_MAX, Transport,
};
use parking_lot::Mutex;
use runtime::Clock;
use security::internal::{Dial, Gate, Recipient};

use crate::client::{Links, Outage, RaftClient, call_option};
use crate::identity::{ServiceIdentity, TARGET_HEADER};
use crate::receiver::{RecipientCheck, unless_revoked};

/// The reconnect backoff, which bounds the time to notice that a store is back.
const RECONNECT_MAX: Duration = Duration::from_millis(200);
/// Number of consecutive failed calls after which the address is resolved again.
const FAILURES_MAX: u32 = 20;

/// A gRPC marshaller that passes messages as raw bytes.
pub const BYTES: Marshaller<Vec<u8>> = Marshaller {
    ser: |bytes, buffer| {
        *buffer = GrpcSlice::from(bytes.as_slice());
        Ok(())
    },
    de: |mut reader: MessageReader| {
        let mut bytes = Vec::with_capacity(reader.len());
        let read = reader.read_to_end(&mut bytes);
        read.map_err(|error| grpcio::Error::Codec(error.into()))?;
        Ok(bytes)
    },
};

const HEARTBEAT: Method<Vec<u8>, Vec<u8>> = Method {
    ty: MethodType::Duplex,
    name: "/tikv_server.Liveness/Beat",
    req_mar: BYTES,
    resp_mar: BYTES,
};

/// Returns the gRPC service that responds to liveness heartbeats from other stores of the cluster.
#[must_use]
pub fn liveness_service(
    liveness: Arc<Liveness>,
    identity: ServiceIdentity,
    clock: Clock,
) -> Service {
    gated_liveness_service(liveness, identity, clock, Gate::default())
}

/// Like [`liveness_service`], but ends the stream of a caller that loses the right to it.
#[must_use]
pub fn gated_liveness_service(
    liveness: Arc<Liveness>,
    identity: ServiceIdentity,
    clock: Clock,
    gate: Gate,
) -> Service {
    let recipient = Arc::new(RecipientCheck::new(identity));
    let handler = move |ctx: RpcContext<'_>,
                        mut heartbeats: RequestStream<Vec<u8>>,
                        mut sink: DuplexSink<Vec<u8>>| {
        let peer = ctx.peer();
        let admitted = recipient.check_stream(&peer, ctx.request_headers());
        let (recipient, liveness, clock) = (recipient.clone(), liveness.clone(), clock.clone());
        ctx.spawn(unless_revoked(gate.caller(&ctx), async move {
            let responding = async {
                admitted?;
                while let Some(Ok(heartbeat)) = heartbeats.next().await {
                    let malformed = || recipient.malformed(&peer, "malformed heartbeat".to_owned());
                    let heartbeat = Heartbeat::from_bytes(&heartbeat).ok_or_else(malformed)?;
                    let response = liveness
                        .handle_heartbeat(&heartbeat, clock.now())
                        .to_bytes();
                    if sink.send((response, WriteFlags::default())).await.is_err() {
                        break;
                    }
                }
                Ok(())
            };
            // The other store may have disconnected.
            let _ = match responding.await {
                Ok(()) => sink.close().await,
                Err(status) => sink.fail(status).await,
            };
        }));
    };
    ServiceBuilder::new()
        .add_duplex_streaming_handler(&HEARTBEAT, handler)
        .build()
}

/// The connection to a store that heartbeats are sent to.
struct Connection {
    channel: Channel,
    /// A stream whose last heartbeat got a response, ready for reuse.
    idle: Option<HeartbeatStream>,
    failures: u32,
}

type HeartbeatStream = (ClientDuplexSender<Vec<u8>>, ClientDuplexReceiver<Vec<u8>>);

/// The result of [`RaftClient::liveness_transport`](crate::RaftClient::liveness_transport).
pub(crate) struct LivenessClient {
    links: Arc<Links>,
    raft: RaftClient,
    stores: Arc<Mutex<HashMap<u64, Connection>>>,
}

impl LivenessClient {
    pub(crate) fn new(links: Arc<Links>, raft: RaftClient) -> Self {
        LivenessClient {
            links,
            raft,
            stores: Arc::default(),
        }
    }
}

impl Transport for LivenessClient {
    fn ask(
        &self,
        store_id: u64,
        heartbeat: Heartbeat,
    ) -> BoxFuture<'static, Result<HeartbeatResponse, HeartbeatError>> {
        let (links, stores) = (self.links.clone(), self.stores.clone());
        let raft = self.raft.clone();
        async move {
            let now = links.runtime.clock.now();
            if raft.with_outage(store_id, |it| it.stops_heartbeats(now)) == Some(true) {
                return Err(HeartbeatError::Lost);
            }
            let known = stores
                .lock()
                .get_mut(&store_id)
                .map(|it| (it.channel.clone(), it.idle.take()));
            let (channel, idle) = match known {
                Some(known) => known,
                None => {
                    let Some(channel) = connect(&links, store_id).await else {
                        raft.with_outage(store_id, Outage::end);
                        return Err(HeartbeatError::Lost);
                    };
                    let connection = Connection {
                        channel: channel.clone(),
                        idle: None,
                        failures: 0,
                    };
                    stores.lock().insert(store_id, connection);
                    (channel, None)
                }
            };
            let calling = call(&links, (store_id, channel), idle, &heartbeat);
            let (response, idle) = match links
                .runtime
                .timer
                .timeout(SUPPORT_DURATION_MAX, calling)
                .await
            {
                Ok(Ok((response, stream))) => (Ok(response), Some(stream)),
                Ok(Err(why)) => (Err(why), None),
                Err(_) => (Err(HeartbeatError::Lost), None),
            };
            if response.is_err() {
                raft.with_outage(store_id, Outage::end);
            }
            let mut stores = stores.lock();
            if let Some(connection) = stores.get_mut(&store_id) {
                connection.idle = idle;
                connection.failures = if response.is_ok() {
                    0
                } else {
                    connection.failures + 1
                };
                if connection.failures > FAILURES_MAX {
                    stores.remove(&store_id);
                }
            }
            response
        }
        .boxed()
    }
}

async fn connect(links: &Links, store_id: u64) -> Option<Channel> {
    // If the address is unknown, the next heartbeat resolves it again.
    let address = links.addresses.address(store_id).await.ok()?;

    // The headers of each call name the cluster and the store.
    let channel = Dial::new(links.env.upgrade()?, Recipient::ANY)
        .without_bandwidth_probe()
        .reconnect_backoff(RECONNECT_MAX, RECONNECT_MAX)
        .open(&links.security, &address);
    Some(channel)
}

/// Sends a heartbeat on the idle stream, or on a new one if that has ended.
async fn call(
    links: &Links,
    (store_id, channel): (u64, Channel),
    idle: Option<HeartbeatStream>,
    heartbeat: &Heartbeat,
) -> Result<(HeartbeatResponse, HeartbeatStream), HeartbeatError> {
    if let Some(mut stream) = idle
        && let Ok(response) = exchange(&mut stream, heartbeat).await
    {
        return Ok((response, stream));
    }
    // Another store may have taken over the address, and must not respond in this one's place.
    let option = call_option(links.identity, Some((TARGET_HEADER, &store_id.to_string())));
    let option = option.map_err(|_| HeartbeatError::Lost)?;
    let opened = Client::new(channel).duplex_streaming(&HEARTBEAT, option);
    let mut stream = opened.map_err(|_| HeartbeatError::Lost)?;
    Ok((exchange(&mut stream, heartbeat).await?, stream))
}

async fn exchange(
    (heartbeats, responses): &mut HeartbeatStream,
    heartbeat: &Heartbeat,
) -> Result<HeartbeatResponse, HeartbeatError> {
    // If this fails, the response stream reports the error.
    let _ = heartbeats
        .send((heartbeat.to_bytes(), WriteFlags::default()))
        .await;
    match responses.try_next().await {
        Ok(response) => response
            .as_deref()
            .and_then(HeartbeatResponse::from_bytes)
            .ok_or(HeartbeatError::Lost),
        Err(grpcio::Error::RpcFailure(status)) if is_unimplemented(&status) => {
            Err(HeartbeatError::Foreign)
        }
        Err(_) => Err(HeartbeatError::Lost),
    }
}

fn is_unimplemented(status: &RpcStatus) -> bool {
    status.code() == RpcStatusCode::UNIMPLEMENTED
}
