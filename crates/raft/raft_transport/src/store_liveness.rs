//! The transport for store liveness heartbeats. It has its own connection, so that a heartbeat
//! never queues behind other traffic.
//!
//! A stream carries one heartbeat at a time and is reused for the next, because starting and
//! finishing a call costs more than its messages. A unary call, on either side, is such a stream
//! that ends early.
//!
//! Heartbeats never take a link, which would hide the faults of gRPC that stop the clients.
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
use security::{Dial, Gate, Recipient};

use crate::client::{Links, NoAddress, Outage, RaftClient, call_option};
use crate::identity::{ServiceIdentity, TARGET_HEADER};
use crate::receiver::{RecipientCheck, unless_revoked};
use crate::socket_poller::SocketPoller;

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
/// It ends the stream of a caller as soon as `gate` revokes its right to it.
#[must_use]
pub fn liveness_service(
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

impl Connection {
    fn record_success(&mut self, stream: HeartbeatStream) {
        self.idle = Some(stream);
        self.failures = 0;
    }

    fn record_failure(&mut self) {
        self.idle = None;
        self.failures += 1;
    }

    /// Returns whether this heartbeat resolves the address again. The next ones do not wait for it.
    fn take_due_lookup(&mut self) -> bool {
        let is_due = self.failures > FAILURES_MAX;

        if is_due {
            self.failures = 0;
        }
        is_due
    }
}

type HeartbeatStream = (ClientDuplexSender<Vec<u8>>, ClientDuplexReceiver<Vec<u8>>);

/// The result of [`RaftClient::liveness_transport`](crate::RaftClient::liveness_transport).
#[derive(Clone)]
pub(crate) struct LivenessClient {
    links: Arc<Links>,
    raft: RaftClient,
    stores: Arc<Mutex<HashMap<u64, Connection>>>,
    poller: Arc<SocketPoller>,
}

impl LivenessClient {
    pub(crate) fn new(links: Arc<Links>, raft: RaftClient) -> Self {
        LivenessClient {
            links,
            raft,
            stores: Arc::default(),
            poller: Arc::default(),
        }
    }

    fn with_connection<T>(
        &self,
        store_id: u64,
        visit: impl FnOnce(&mut Connection) -> T,
    ) -> Option<T> {
        self.stores.lock().get_mut(&store_id).map(visit)
    }

    /// Connects to the store's current address. While PD cannot name it, the last one stays: a
    /// failed lookup must not make a reachable store lose its support.
    async fn reconnect(&self, store_id: u64) {
        let address = match self.links.addresses.address(store_id).await {
            Ok(address) => address,
            Err(NoAddress::Unknown(_)) => return,
            Err(NoAddress::Removed) => {
                self.stores.lock().remove(&store_id);
                return;
            }
        };
        let Some(env) = self.links.env.upgrade() else {
            return;
        };

        // The headers of each call name the cluster and the store.
        let channel = Dial::new(env, Recipient::ANY)
            .without_bandwidth_probe()
            .reconnect_backoff(RECONNECT_MAX, RECONNECT_MAX)
            .open(&self.links.security, &address);

        let connection = Connection {
            channel,
            idle: None,
            failures: 0,
        };
        self.stores.lock().insert(store_id, connection);
    }

    async fn send(
        &self,
        store_id: u64,
        heartbeat: &Heartbeat,
    ) -> Result<HeartbeatResponse, HeartbeatError> {
        if self.with_connection(store_id, Connection::take_due_lookup) != Some(false) {
            self.reconnect(store_id).await;
        }

        let taken = self.with_connection(store_id, |connection| {
            (connection.channel.clone(), connection.idle.take())
        });
        let (channel, idle) = taken.ok_or(HeartbeatError::Lost)?;

        // The response to the last heartbeat is missing. It may lie unread in its socket, and then
        // so do the heartbeats of the other stores.
        if idle.is_none()
            && let Some(env) = self.links.env.upgrade()
        {
            let now = self.links.runtime.clock.now();
            self.poller.poll_if_due(&env, now);
        }

        let calling = call(&self.links, (store_id, channel), idle, heartbeat);
        let outcome = self
            .links
            .runtime
            .timer
            .timeout(SUPPORT_DURATION_MAX, calling);

        match outcome.await.unwrap_or(Err(HeartbeatError::Lost)) {
            Ok((response, stream)) => {
                self.with_connection(store_id, |connection| connection.record_success(stream));
                Ok(response)
            }
            Err(error) => {
                self.with_connection(store_id, Connection::record_failure);
                Err(error)
            }
        }
    }
}

impl Transport for LivenessClient {
    fn ask(
        &self,
        store_id: u64,
        heartbeat: Heartbeat,
    ) -> BoxFuture<'static, Result<HeartbeatResponse, HeartbeatError>> {
        let client = self.clone();

        async move {
            let sent_at = client.links.runtime.clock.now();
            let is_stopped = |outage: &mut Outage| outage.stops_heartbeats(sent_at);
            if client.raft.with_outage(store_id, is_stopped) == Some(true) {
                return Err(HeartbeatError::Lost);
            }

            let response = client.send(store_id, &heartbeat).await;
            if response.is_ok() {
                client
                    .raft
                    .allow_links(store_id, sent_at, heartbeat.support_duration);
            } else {
                client.raft.with_outage(store_id, Outage::end);
            }
            response
        }
        .boxed()
    }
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
        Err(grpcio::Error::RpcFailure(status)) => Err(heartbeat_error(&status)),
        Err(_) => Err(HeartbeatError::Lost),
    }
}

fn heartbeat_error(status: &RpcStatus) -> HeartbeatError {
    match status.code() {
        RpcStatusCode::UNIMPLEMENTED => HeartbeatError::Foreign,
        // The kernel of a paused store still accepts connections, so a call to it times out.
        RpcStatusCode::UNAVAILABLE => HeartbeatError::Refused,
        _ => HeartbeatError::Lost,
    }
}
