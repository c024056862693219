//! The transport for store liveness heartbeats. It has its own connection, so that a heartbeat
//! never queues behind other traffic.
//!
//! A stream carries one heartbeat at a time and is reused for the next, because starting and
//! finishing a call costs more than its messages. A unary call, on either side, is such a stream
//! that ends early.
//!
//! After the first response, the heartbeats move to a link. They return to gRPC at any failure. One
//! in a few seconds still takes gRPC, or the link would hide a port that the clients cannot reach.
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
use runtime::{Clock, Instant};
use security::internal::{Dial, Gate, Recipient};

use crate::client::{Links, Outage, RaftClient, call_option};
use crate::identity::{ServiceIdentity, TARGET_HEADER};
use crate::link::{Dialer, GrpcRoute, HeartbeatLink};
use crate::receiver::{RecipientCheck, unless_revoked};

/// The reconnect backoff, which bounds the time to notice that a store is back.
const RECONNECT_MAX: Duration = Duration::from_millis(200);
/// Number of consecutive failed calls after which the address is resolved again.
const FAILURES_MAX: u32 = 20;
/// The interval between the heartbeats that take gRPC although a link is open.
const GRPC_CHECK_INTERVAL: Duration = Duration::from_secs(3);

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
    route: GrpcRoute,
    /// A stream whose last heartbeat got a response, ready for reuse.
    idle: Option<HeartbeatStream>,
    failures: u32,
    /// `None` if the heartbeats stay on gRPC.
    dialer: Option<Arc<Dialer>>,
    link: Option<HeartbeatLink>,
    next_grpc_check: Instant,
}

impl Connection {
    /// Returns the link for a heartbeat at `now`, or `None` if that heartbeat takes gRPC.
    fn choose_link(&mut self, now: Instant) -> Option<&HeartbeatLink> {
        if now < self.next_grpc_check {
            return self.link.as_ref();
        }

        self.next_grpc_check = now + GRPC_CHECK_INTERVAL;
        None
    }

    fn record_success(&mut self) {
        self.failures = 0;

        if let Some(dialer) = &self.dialer
            && self.link.as_ref().is_none_or(HeartbeatLink::has_ended)
        {
            self.link = Some(HeartbeatLink::open(dialer, self.route.clone()));
        }
    }

    fn record_failure(&mut self) {
        self.failures += 1;
        self.idle = None;
        self.link = None;
    }
}

type HeartbeatStream = (ClientDuplexSender<Vec<u8>>, ClientDuplexReceiver<Vec<u8>>);

/// The result of [`RaftClient::liveness_transport`](crate::RaftClient::liveness_transport).
#[derive(Clone)]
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

    fn with_connection<T>(
        &self,
        store_id: u64,
        visit: impl FnOnce(&mut Connection) -> T,
    ) -> Option<T> {
        self.stores.lock().get_mut(&store_id).map(visit)
    }

    async fn connect_and_send(
        &self,
        store_id: u64,
        heartbeat: &Heartbeat,
    ) -> Result<HeartbeatResponse, HeartbeatError> {
        if !self.stores.lock().contains_key(&store_id) {
            let route = connect(&self.links, store_id).await;
            let connection = Connection {
                route: route.ok_or(HeartbeatError::Lost)?,
                idle: None,
                failures: 0,
                dialer: self.raft.dialer(store_id),
                link: None,
                next_grpc_check: self.links.runtime.clock.now(),
            };
            self.stores.lock().entry(store_id).or_insert(connection);
        }

        let timer = &self.links.runtime.timer;
        let sending = timer.timeout(SUPPORT_DURATION_MAX, self.send(store_id, heartbeat));
        let response = sending.await.unwrap_or(Err(HeartbeatError::Lost));

        let mut stores = self.stores.lock();
        if let Some(connection) = stores.get_mut(&store_id) {
            match response {
                Ok(_) => connection.record_success(),
                Err(_) => connection.record_failure(),
            }

            if connection.failures > FAILURES_MAX {
                stores.remove(&store_id);
            }
        }
        response
    }

    /// Sends a heartbeat over the link, or over gRPC if there is none or it closes.
    async fn send(
        &self,
        store_id: u64,
        heartbeat: &Heartbeat,
    ) -> Result<HeartbeatResponse, HeartbeatError> {
        let now = self.links.runtime.clock.now();
        let over_link = |connection: &mut Connection| connection.choose_link(now)?.send(heartbeat);
        if let Some(response) = self.with_connection(store_id, over_link).flatten()
            && let Ok(response) = response.await
        {
            return Ok(response);
        }

        let grpc = self.with_connection(store_id, |connection| {
            (connection.route.channel.clone(), connection.idle.take())
        });
        let (channel, idle) = grpc.ok_or(HeartbeatError::Lost)?;

        let (response, stream) = call(&self.links, (store_id, channel), idle, heartbeat).await?;
        self.with_connection(store_id, |connection| connection.idle = Some(stream));
        Ok(response)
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
            let now = client.links.runtime.clock.now();
            let is_stopped = |outage: &mut Outage| outage.stops_heartbeats(now);
            if client.raft.with_outage(store_id, is_stopped) == Some(true) {
                return Err(HeartbeatError::Lost);
            }

            let response = client.connect_and_send(store_id, &heartbeat).await;
            if response.is_err() {
                client.raft.with_outage(store_id, Outage::end);
            }
            response
        }
        .boxed()
    }
}

async fn connect(links: &Links, store_id: u64) -> Option<GrpcRoute> {
    // If the address is unknown, the next heartbeat resolves it again.
    let address = links.addresses.address(store_id).await.ok()?;

    // The headers of each call name the cluster and the store.
    let channel = Dial::new(links.env.upgrade()?, Recipient::ANY)
        .without_bandwidth_probe()
        .reconnect_backoff(RECONNECT_MAX, RECONNECT_MAX)
        .open(&links.security, &address);
    Some(GrpcRoute { address, channel })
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
