//! The API of a PD follower, or of a server that is not a member. It forwards calls to the PD
//! leader, so that clients can use any member. It serves `GetMembers` itself, even while there is
//! no leader.
//!
//! An election takes about 1 s. Calls wait for it to finish, so that clients do not notice it. A
//! member that is partitioned from all others fails calls at once, so that its clients try another
//! member.
//!
//! The leader counts a response as read once this member has it. So a large response is charged to
//! the client's connection here, until the client has read it.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderName, HeaderValue, StatusCode};
use axum::response::{IntoResponse as _, Response};
use axum::{BoxError, Router};
use cluster_control::{CREATE_KEYSPACE, access_policy};
use engine_traits::KvEngine;
use futures::future::{Either, select};
use futures::{SinkExt as _, StreamExt as _, TryStreamExt as _};
use grpcio::{
    Client, DuplexSink, Environment, RequestStream, RpcStatus, RpcStatusCode, ServiceBuilder,
    WriteFlags,
};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use kvproto::pdpb::{GetMembersRequest, ReportMinResolvedTsRequest, StoreHeartbeatRequest};
use pd::{
    Backend, Connection, Memory, PdConfig, Result, guard_routes, rpc_table, until_disconnected,
};
use runtime::{Runtime, Timer};
use security::{
    CALLER_HEADER, Caller, Gate, RECIPIENT_HEADER, Recipient, Security, fallback_addresses,
};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

use crate::channels::{AnyMethod, Channels, address, any_method, bytes_of, request_of};
use crate::founding::cluster_of_store;
use crate::local_api;
use crate::registration::{self, REGISTER, finish, one_request};
use crate::roster::Roster;

const MEMBERS: &str = "/pdpb.PD/GetMembers";
/// How long calls wait for a leader to be elected.
const ELECTION_MAX: Duration = Duration::from_secs(3);
/// Interval between checks for a leader.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Interval between checks that the target of a forwarded call is still the leader.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(250);
const REMOVE: &str = "/etcdserverpb.Cluster/MemberRemove";
const STORE_HEARTBEAT: &str = "/pdpb.PD/StoreHeartbeat";
const MIN_RESOLVED_TS: &str = "/pdpb.PD/ReportMinResolvedTS";
const HEALTH: &str = "/grpc.health.v1.Health/Check";

/// All RPCs that the leader serves.
static METHODS: LazyLock<Vec<AnyMethod>> = LazyLock::new(|| {
    let services = rpc_table::services().into_iter();
    let paths = services.flat_map(|service| {
        let name = service.name;
        let live = service.rpcs.into_iter().filter(|rpc| rpc.live);
        live.map(move |rpc| format!("/{name}/{}", rpc.name))
    });
    let paths = paths.map(|path| &*path.leak());
    let all = paths.chain([REGISTER, CREATE_KEYSPACE]);
    all.map(any_method).collect()
});

/// The target of a forwarded call.
struct Leader {
    url: String,
    recipient: Recipient,
}

/// Why a call has not ended normally.
#[derive(Debug)]
enum Failure {
    /// The client gets this status.
    Status(RpcStatus),
    /// The client has left or does not read, so the call is cancelled. A status would wait behind
    /// the unread response, and keep it in memory.
    Undeliverable,
}

impl From<RpcStatus> for Failure {
    fn from(status: RpcStatus) -> Failure {
        Failure::Status(status)
    }
}

/// Serves clients while this member is not the PD leader.
pub(crate) struct Follower<E: KvEngine> {
    pub(crate) roster: Arc<Roster<E>>,
    pub(crate) channels: Arc<Channels>,
    pub(crate) timer: Timer,
}

impl<E: KvEngine> Follower<E> {
    /// Builds the follower's gRPC and HTTP handlers.
    pub(crate) fn open(
        self,
        config: &PdConfig,
        env: Arc<Environment>,
        runtime: Runtime,
    ) -> Result<Backend> {
        let this = Arc::new(self);
        let gate = Gate::of(&config.security);
        let memory = Memory::new(config.memory.clone(), runtime.timer.clone());

        let mut service = ServiceBuilder::new();
        for method in METHODS.iter() {
            let this = Arc::clone(&this);
            let gate = gate.clone();
            let memory = Arc::clone(&memory);

            service = service.add_duplex_streaming_handler(method, move |ctx, requests, sink| {
                let caller = gate.caller(&ctx);
                let channel_cluster = Recipient::cluster_of_call(&ctx);
                let connection = memory.connection(ctx.peer());

                let this = Arc::clone(&this);
                ctx.spawn(this.handle(method, caller, channel_cluster, connection, requests, sink));
            });
        }

        let cluster_id = this.roster.identity.cluster_id;
        let policies = access_policy::service(cluster_id, gate, runtime.clone());
        let recipient = this.roster.recipient(this.roster.identity.member_id);

        let grpc = recipient.guard(pd::grpc_server(config, pd::MESSAGE_BYTES_MAX, env));
        let grpc = grpc.register_service(service.build());
        let grpc = grpc.register_service(local_api::hello_service(&this.roster));
        let grpc = grpc.register_service(diagnostics::service(&runtime));
        let grpc = grpc.register_service(policies);
        let grpc = grpc.build().map_err(|error| pd::Error::Listen {
            address: config.client_urls.join(", "),
            detail: error.to_string(),
        })?;
        let forward = move |request: Request| Arc::clone(&this).forward_http(request);
        let router: Router = pd::local_routes()
            .merge(pd::profile_route(runtime))
            .fallback(forward);
        Ok(Backend::new(grpc, guard_routes(router, recipient)))
    }

    async fn handle(
        self: Arc<Self>,
        method: &'static AnyMethod,
        caller: Option<Caller>,
        channel_cluster: Option<u64>,
        connection: Connection,
        mut requests: RequestStream<Vec<u8>>,
        mut sink: DuplexSink<Vec<u8>>,
    ) {
        let result = match method.name {
            MEMBERS => {
                self.get_members(caller, channel_cluster, &mut requests, &mut sink)
                    .await
            }
            STORE_HEARTBEAT | MIN_RESOLVED_TS if self.roster.listens_for_stores() => {
                self.reject_store_report(method, caller, &mut requests)
                    .await
            }
            // The bytes encode `SERVING`. An empty response would mean `UNKNOWN`.
            HEALTH => respond_unary(&mut requests, &mut sink, vec![8, 1]).await,
            REGISTER => self.register(caller, &mut requests, &mut sink).await,
            _ => {
                let forwarding =
                    self.forward(method, caller, &connection, &mut requests, &mut sink);

                match forwarding.await {
                    Ok(()) => Ok(()),
                    Err(Failure::Status(status)) => Err(status),
                    // Dropping the sink cancels the call.
                    Err(Failure::Undeliverable) => return,
                }
            }
        };
        finish(result, requests, sink).await;
    }

    /// Records the cluster that the periodic report of a store names. An empty server has no leader
    /// to forward it to.
    async fn reject_store_report(
        &self,
        method: &AnyMethod,
        caller: Option<Caller>,
        requests: &mut RequestStream<Vec<u8>>,
    ) -> std::result::Result<(), RpcStatus> {
        let request = one_request(requests).await;

        let header = if method.name == STORE_HEARTBEAT {
            request_of::<StoreHeartbeatRequest>(&request)?.take_header()
        } else {
            request_of::<ReportMinResolvedTsRequest>(&request)?.take_header()
        };
        if may_be_store(caller) {
            self.roster.record_store_call(header.get_cluster_id());
        }

        Err(unavailable(self.roster.why_no_leader()))
    }

    async fn get_members(
        &self,
        caller: Option<Caller>,
        channel_cluster: Option<u64>,
        requests: &mut RequestStream<Vec<u8>>,
        sink: &mut DuplexSink<Vec<u8>>,
    ) -> std::result::Result<(), RpcStatus> {
        let request = one_request(requests).await;

        if may_be_store(caller)
            && let Ok(request) = request_of::<GetMembersRequest>(&request)
            && let Some(cluster_id) = cluster_of_store(request.get_header(), channel_cluster)
        {
            self.roster.record_store_call(cluster_id);
        }

        // Wait for a leader: most clients cannot use a response without one.
        let leader = self.leader().await;
        if self.roster.member_urls().is_empty() {
            leader?;
        }
        let response = self.roster.members_response().await;
        let response = response.map_err(|error| unavailable(error.to_string()))?;
        send(sink, bytes_of(&response)?).await
    }

    /// Records a member's address and forwards its registration. A member registers with all
    /// others, so that they can reach it without a leader.
    async fn register(
        &self,
        caller: Option<Caller>,
        requests: &mut RequestStream<Vec<u8>>,
        sink: &mut DuplexSink<Vec<u8>>,
    ) -> std::result::Result<(), RpcStatus> {
        let request = one_request(requests).await;
        self.roster.record_address(&request_of(&request)?);
        let leader = self.leader().await?;
        let response =
            registration::call(&self.channels, &leader.url, caller.as_ref(), request).await;
        send(sink, response.map_err(status_of)?).await
    }

    /// Waits for a leader that serves.
    ///
    /// A newly elected one still has a follower's handlers, whose connections it is about to close.
    /// `tikv-client` would lose its new TSO stream, and does not reconnect twice within a second.
    async fn leader(&self) -> std::result::Result<Leader, RpcStatus> {
        let waiting = async {
            loop {
                if let Some(member) = self.roster.serving_leader().await
                    && let Some(url) = member.get_client_urls().first()
                    && let leader_id = member.get_member_id()
                    && !self.roster.is_leader_starting(leader_id, url).await
                {
                    return Some(Leader {
                        url: url.clone(),
                        recipient: self.roster.recipient(leader_id),
                    });
                }
                if self.roster.is_partitioned() {
                    return None;
                }
                self.timer.sleep(POLL_INTERVAL).await;
            }
        };
        let leader = self.timer.timeout(ELECTION_MAX, Box::pin(waiting)).await;
        let leader = leader.ok().flatten();
        leader.ok_or_else(|| unavailable(self.roster.why_no_leader()))
    }

    async fn forward(
        &self,
        method: &AnyMethod,
        caller: Option<Caller>,
        connection: &Connection,
        requests: &mut RequestStream<Vec<u8>>,
        sink: &mut DuplexSink<Vec<u8>>,
    ) -> std::result::Result<(), Failure> {
        let leader = self.leader().await?;
        let channel = self.channels.to(leader.recipient, &leader.url);
        let client = Client::new(channel.map_err(status_of)?);
        let options = Caller::forwarding(caller.as_ref()).map_err(status_of)?;
        let call = client.duplex_streaming(method, options);
        let (mut upstream, mut responses) = call.map_err(status_of)?;
        let sending = Box::pin(async {
            while let Some(request) = requests.next().await {
                let Ok(request) = request else {
                    // The client has disconnected.
                    upstream.cancel();
                    return;
                };
                // If this fails, the response stream reports the error.
                if upstream
                    .send((request, WriteFlags::default()))
                    .await
                    .is_err()
                {
                    return;
                }
            }
            let _ = upstream.close().await;
        });
        let on_failure = |error: grpcio::Error| {
            // A server that has taken over the address responds with this code too.
            if let grpcio::Error::RpcFailure(status) = &error
                && status.code() == RpcStatusCode::UNAVAILABLE
            {
                self.channels.forget(&leader.url);
            }
            status_of(error)
        };
        let receiving = Box::pin(async {
            loop {
                // A watch outlives its requests. Without this, an idle one would outlive its
                // client too, here and on the leader.
                let next = tokio::select! {
                    biased;
                    next = responses.try_next() => next.map_err(on_failure)?,
                    _ = until_disconnected(sink) => return Err(Failure::Undeliverable),
                };

                let Some(response) = next else {
                    return Ok(());
                };

                let bytes = response.len();
                let sending = sink.send((response, WriteFlags::default()));
                relay(connection, bytes, sending).await?;
            }
        });
        let forwarded = Box::pin(async {
            match select(sending, receiving).await {
                Either::Left(((), receiving)) => receiving.await,
                Either::Right((result, _)) => result,
            }
        });
        // A leader that is asked to remove itself responds only after another member has become
        // leader.
        if method.name == REMOVE {
            return forwarded.await;
        }
        match select(forwarded, Box::pin(self.replaced(&leader.url))).await {
            Either::Left((result, _)) => result,
            Either::Right(_) => {
                let reason = "not leader: another PD member is now the leader";
                Err(unavailable(reason.to_owned()).into())
            }
        }
    }

    /// Completes when a member other than the one at `url` is the leader. A hanging leader never
    /// ends the forwarded calls itself.
    async fn replaced(&self, url: &String) {
        loop {
            self.timer.sleep(LEADER_CHECK_INTERVAL).await;
            let leader = self.roster.leader().await;
            if leader.is_some_and(|it| !it.get_client_urls().contains(url)) {
                return;
            }
        }
    }

    async fn forward_http(self: Arc<Self>, request: Request) -> Response {
        let leader = match self.leader().await {
            Ok(leader) => leader,
            Err(why) => return unavailable_response(why.message()),
        };
        if request.headers().contains_key(FORWARDED) {
            return unavailable_response("PD members disagree on the leader: retry the request");
        }
        match send_to_member(&self.channels.security, &leader, request).await {
            Ok(response) => response,
            Err(error) => unavailable_response(&format!(
                "failed to forward to the PD leader at {}: {error}",
                leader.url
            )),
        }
    }
}

/// The header that marks a request forwarded by a member.
const FORWARDED: HeaderName = HeaderName::from_static("pd-redirector");

fn unavailable_response(why: &str) -> Response {
    (StatusCode::SERVICE_UNAVAILABLE, axum::Json(why)).into_response()
}

/// Forwards an HTTP request to another member. Runs on the port's event loop.
///
/// The leader sees only this server's certificate, so a header names the client.
async fn send_to_member(
    security: &Security,
    leader: &Leader,
    mut request: Request,
) -> std::result::Result<Response, BoxError> {
    let recipient = HeaderValue::try_from(leader.recipient.header_value())?;
    request.headers_mut().insert(RECIPIENT_HEADER, recipient);

    let address = address(&leader.url);
    let stream = match fallback_addresses(address) {
        Some(sockets) => TcpStream::connect(sockets.as_slice()).await?,
        None => TcpStream::connect(address).await?,
    };

    if security.is_enabled() {
        let stream = security.connect_http(address, stream).await?;
        return exchange(stream, request).await;
    }
    exchange(stream, request).await
}

async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    mut request: Request,
) -> std::result::Result<Response, BoxError> {
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    drop(tokio::spawn(connection));
    let path = request.uri().path_and_query().map_or("/", |it| it.as_str());
    *request.uri_mut() = path.parse()?;

    let client_names = request.extensions().get().map(Caller::header_value);
    let headers = request.headers_mut();
    headers.insert(FORWARDED, HeaderValue::from_static("follower"));
    if let Some(names) = client_names {
        // This replaces any header of that name that the client has sent.
        headers.insert(CALLER_HEADER, HeaderValue::try_from(names)?);
    }
    Ok(sender.send_request(request).await?.map(Body::new))
}

/// Runs `sending`, which passes a response of `bytes` on to the client, if its connection has room.
///
/// A response cannot wait for room, because it is in memory already. The leader has executed the
/// request by then, so the status is `UNAVAILABLE`: clients take the outcome of a write as unknown,
/// repeat a read, and resume a watch.
async fn relay(
    connection: &Connection,
    bytes: usize,
    sending: impl Future<Output = grpcio::Result<()>>,
) -> std::result::Result<(), Failure> {
    if let Err(error) = connection.admit(bytes) {
        let reason = format!("failed to forward the response of the PD leader: {error}");
        return Err(unavailable(reason).into());
    }

    let sent = connection.until_read(bytes, sending).await;
    sent.map_err(|_| Failure::Undeliverable)
}

/// Responds to a unary call, ignoring its request.
async fn respond_unary(
    requests: &mut RequestStream<Vec<u8>>,
    sink: &mut DuplexSink<Vec<u8>>,
    response: Vec<u8>,
) -> std::result::Result<(), RpcStatus> {
    one_request(requests).await;
    send(sink, response).await
}

async fn send(
    sink: &mut DuplexSink<Vec<u8>>,
    response: Vec<u8>,
) -> std::result::Result<(), RpcStatus> {
    sink.send((response, WriteFlags::default()))
        .await
        .map_err(status_of)
}

/// Without TLS there is no caller, and no certificate to check.
fn may_be_store(caller: Option<Caller>) -> bool {
    caller.is_none_or(|caller| caller.rights().is_node())
}

fn unavailable(reason: String) -> RpcStatus {
    RpcStatus::with_message(RpcStatusCode::UNAVAILABLE, reason)
}

fn status_of(error: grpcio::Error) -> RpcStatus {
    match error {
        // A member that changes its role cancels calls. A client would take that code for its own
        // cancellation, and not try again.
        grpcio::Error::RpcFailure(status) if status.code() == RpcStatusCode::CANCELLED => {
            unavailable("not leader: the PD leader is changing".to_owned())
        }
        grpcio::Error::RpcFailure(status) => status,
        other => unavailable(other.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use futures::FutureExt as _;
    use runtime::Stepper;
    use runtime::quota::Quota;
    use test_case::test_case;

    use super::*;

    const MIB: usize = 1 << 20;

    #[test]
    fn unread_response_blocks_large_responses_of_its_connection_until_it_is_cancelled() {
        let stepper = Stepper::new(1);
        let quota = Quota::root("pd", 8 * MIB);
        let memory = Memory::new(quota.clone(), stepper.runtime().timer);
        let careless = memory.connection("careless".to_owned());
        let other = memory.connection("other".to_owned());
        let read_at_once = |connection: &Connection, bytes: usize| {
            stepper.block_on(relay(connection, bytes, ready(Ok(()))))
        };

        let mut unread = Box::pin(relay(&careless, 3 * MIB, pending()));
        assert!(unread.as_mut().now_or_never().is_none());

        assert!(read_at_once(&other, MIB).is_ok());
        assert!(read_at_once(&careless, 100).is_ok());

        let Err(Failure::Status(status)) = read_at_once(&careless, MIB) else {
            panic!("a response beyond the share was forwarded");
        };
        assert_eq!(status.code(), RpcStatusCode::UNAVAILABLE);
        assert!(status.message().contains("`careless` exceeded"));

        let outcome = stepper.block_on(unread);
        assert!(matches!(outcome, Err(Failure::Undeliverable)));
        assert_eq!(quota.used(), 0);
    }

    #[test_case(RpcStatusCode::CANCELLED => RpcStatusCode::UNAVAILABLE; "change of role")]
    #[test_case(RpcStatusCode::NOT_FOUND => RpcStatusCode::NOT_FOUND; "error of the leader")]
    fn code_of_a_forwarded_call(from_leader: RpcStatusCode) -> RpcStatusCode {
        status_of(grpcio::Error::RpcFailure(RpcStatus::new(from_leader))).code()
    }
}
