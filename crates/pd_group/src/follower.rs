//! What a member answers that does not lead: it passes every call on to the one that does, so that clients may know any
//! member. Who the members are it tells by itself, also while nobody leads.
//!
//! An election takes about a second. Calls wait for its end, so that clients need not know of it. They do not wait at a member
//! that hears no other one: their clients should ask elsewhere.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use axum::{BoxError, Router};
use engine_traits::KvEngine;
use futures::future::{Either, select};
use futures::{SinkExt as _, StreamExt as _, TryStreamExt as _};
use grpcio::{
    CallOption, Client, DuplexSink, Environment, RequestStream, RpcStatus, RpcStatusCode,
    ServiceBuilder, WriteFlags,
};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use pd::{Behind, PdConfig, Result, rpc_table};
use runtime::Timer;
use tokio::net::TcpStream;

use crate::channels::{AnyMethod, Channels, address, any_method, bytes_of, request_of};
use crate::registration::{self, REGISTER, finish, one_request};
use crate::roster::Roster;

const MEMBERS: &str = "/pdpb.PD/GetMembers";
/// How long calls wait for somebody to lead.
const ELECTION_MAX: Duration = Duration::from_secs(3);
/// Between two looks at who does.
const LOOK_AGAIN: Duration = Duration::from_millis(20);
/// Between two looks at whether a call was passed on to the right one.
const STILL_LEADS: Duration = Duration::from_millis(250);
const REMOVE: &str = "/etcdserverpb.Cluster/MemberRemove";
const HEALTH: &str = "/grpc.health.v1.Health/Check";

/// Every RPC that the leader answers.
static METHODS: LazyLock<Vec<AnyMethod>> = LazyLock::new(|| {
    let services = rpc_table::services().into_iter();
    let paths = services.flat_map(|service| {
        let name = service.name;
        let live = service.rpcs.into_iter().filter(|rpc| rpc.live);
        live.map(move |rpc| format!("/{name}/{}", rpc.name))
    });
    let paths = paths.map(|path| &*path.leak());
    paths.chain([REGISTER]).map(any_method).collect()
});

/// See the module.
pub(crate) struct Follower<E: KvEngine> {
    pub(crate) roster: Arc<Roster<E>>,
    pub(crate) channels: Arc<Channels>,
    pub(crate) timer: Timer,
}

impl<E: KvEngine> Follower<E> {
    /// Begins to answer.
    pub(crate) fn open(self, config: &PdConfig, env: Arc<Environment>) -> Result<Behind> {
        let this = Arc::new(self);
        let mut service = ServiceBuilder::new();
        for method in METHODS.iter() {
            let this = Arc::clone(&this);
            service = service.add_duplex_streaming_handler(method, move |ctx, requests, sink| {
                ctx.spawn(Arc::clone(&this).answer(method, requests, sink));
            });
        }
        let grpc =
            pd::grpc_server(config, pd::MESSAGE_BYTES_MAX, env).register_service(service.build());
        let grpc = grpc.build().map_err(|error| pd::Error::Listen {
            address: config.client_urls.join(", "),
            detail: error.to_string(),
        })?;
        let elsewhere = move |request: Request| Arc::clone(&this).pass_http_on(request);
        let router: Router = pd::own_paths().fallback(elsewhere);
        Ok(Behind::new(grpc, router))
    }

    async fn answer(
        self: Arc<Self>,
        method: &'static AnyMethod,
        mut requests: RequestStream<Vec<u8>>,
        mut sink: DuplexSink<Vec<u8>>,
    ) {
        let answered = match method.name {
            MEMBERS => self.tell_members(&mut requests, &mut sink).await,
            // An answer without anything in it would say that it does not know.
            HEALTH => answer_one(&mut requests, &mut sink, vec![8, 1]).await,
            REGISTER => self.hear_of(&mut requests, &mut sink).await,
            _ => self.pass_on(method, &mut requests, &mut sink).await,
        };
        finish(answered, requests, sink).await;
    }

    async fn tell_members(
        &self,
        requests: &mut RequestStream<Vec<u8>>,
        sink: &mut DuplexSink<Vec<u8>>,
    ) -> std::result::Result<(), RpcStatus> {
        // Without a leader most clients can do nothing with it.
        let _ = self.leader_url().await;
        let answer = self.roster.answer().await;
        let answer = answer.map_err(|error| unavailable(error.to_string()))?;
        answer_one(requests, sink, bytes_of(&answer)?).await
    }

    /// A member tells all others where it is, so that they need no leader to find it.
    async fn hear_of(
        &self,
        requests: &mut RequestStream<Vec<u8>>,
        sink: &mut DuplexSink<Vec<u8>>,
    ) -> std::result::Result<(), RpcStatus> {
        let request = one_request(requests).await;
        self.roster.hear_of(&request_of(&request)?);
        let leader = self.leader_url().await?;
        let answer = registration::ask(&self.channels, &leader, request).await;
        send(sink, answer.map_err(status_of)?).await
    }

    async fn leader_url(&self) -> std::result::Result<String, RpcStatus> {
        let waiting = async {
            loop {
                let leader = self.roster.serving_leader().await;
                if let Some(url) = leader.as_ref().and_then(|it| it.get_client_urls().first()) {
                    return Some(url.clone());
                }
                if self.roster.is_cut_off() {
                    return None;
                }
                self.timer.sleep(LOOK_AGAIN).await;
            }
        };
        let url = self.timer.timeout(ELECTION_MAX, Box::pin(waiting)).await;
        let url = url.ok().flatten();
        url.ok_or_else(|| unavailable(self.roster.why_no_leader()))
    }

    async fn pass_on(
        &self,
        method: &AnyMethod,
        requests: &mut RequestStream<Vec<u8>>,
        sink: &mut DuplexSink<Vec<u8>>,
    ) -> std::result::Result<(), RpcStatus> {
        let leader = self.leader_url().await?;
        let client = Client::new(self.channels.to(&leader).map_err(status_of)?);
        let call = client.duplex_streaming(method, CallOption::default());
        let (mut onwards, mut answers) = call.map_err(status_of)?;
        let asking = Box::pin(async {
            while let Some(request) = requests.next().await {
                let Ok(request) = request else {
                    // The client has gone.
                    onwards.cancel();
                    return;
                };
                // Where that fails the answers say why.
                if onwards
                    .send((request, WriteFlags::default()))
                    .await
                    .is_err()
                {
                    return;
                }
            }
            let _ = onwards.close().await;
        });
        let answering = Box::pin(async {
            while let Some(answer) = answers.try_next().await.map_err(status_of)? {
                send(sink, answer).await?;
            }
            Ok(())
        });
        let passed_on = Box::pin(async {
            match select(asking, answering).await {
                Either::Left(((), answering)) => answering.await,
                Either::Right((answered, _)) => answered,
            }
        });
        // A leader that is asked to remove itself answers when another one leads.
        if method.name == REMOVE {
            return passed_on.await;
        }
        match select(passed_on, Box::pin(self.replaced(&leader))).await {
            Either::Left((answered, _)) => answered,
            Either::Right(_) => Err(unavailable(
                "not leader: another placement driver leads now".to_owned(),
            )),
        }
    }

    /// Done when another member leads than the one at `url`, which ends no call by itself if it hangs.
    async fn replaced(&self, url: &String) {
        loop {
            self.timer.sleep(STILL_LEADS).await;
            let leader = self.roster.leader().await;
            if leader.is_some_and(|it| !it.get_client_urls().contains(url)) {
                return;
            }
        }
    }

    async fn pass_http_on(self: Arc<Self>, request: Request) -> Response {
        let url = match self.leader_url().await {
            Ok(url) => url,
            Err(why) => return refused(why.message()),
        };
        if request.headers().contains_key(PASSED_ON) {
            return refused("the placement drivers disagree on who leads: ask again");
        }
        if url.starts_with("https") {
            let path = request.uri().path_and_query().map_or("/", |it| it.as_str());
            let there = format!("{}{path}", url.trim_end_matches('/'));
            return (StatusCode::TEMPORARY_REDIRECT, [(header::LOCATION, there)]).into_response();
        }
        match exchange(&url, request).await {
            Ok(response) => response,
            Err(error) => refused(&format!("the leader at {url}: {error}")),
        }
    }
}

/// Marks a request that came through a member.
const PASSED_ON: HeaderName = HeaderName::from_static("pd-redirector");

fn refused(why: &str) -> Response {
    (StatusCode::SERVICE_UNAVAILABLE, axum::Json(why)).into_response()
}

/// Sends a request to another member. This runs in the event loop of the port.
async fn exchange(url: &str, mut request: Request) -> std::result::Result<Response, BoxError> {
    let stream = TcpStream::connect(address(url)).await?;
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    drop(tokio::spawn(connection));
    let path = request.uri().path_and_query().map_or("/", |it| it.as_str());
    *request.uri_mut() = path.parse()?;
    let headers = request.headers_mut();
    headers.insert(PASSED_ON, HeaderValue::from_static("follower"));
    Ok(sender.send_request(request).await?.map(Body::new))
}

/// Answers a call that brings one request, whatever is in it.
async fn answer_one(
    requests: &mut RequestStream<Vec<u8>>,
    sink: &mut DuplexSink<Vec<u8>>,
    answer: Vec<u8>,
) -> std::result::Result<(), RpcStatus> {
    one_request(requests).await;
    send(sink, answer).await
}

async fn send(
    sink: &mut DuplexSink<Vec<u8>>,
    answer: Vec<u8>,
) -> std::result::Result<(), RpcStatus> {
    sink.send((answer, WriteFlags::default()))
        .await
        .map_err(status_of)
}

fn unavailable(reason: String) -> RpcStatus {
    RpcStatus::with_message(RpcStatusCode::UNAVAILABLE, reason)
}

fn status_of(error: grpcio::Error) -> RpcStatus {
    match error {
        grpcio::Error::RpcFailure(status) => status,
        other => unavailable(other.to_string()),
    }
}
