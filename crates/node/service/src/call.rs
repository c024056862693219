//! The lifecycle that all requests share, from arrival to response.
//!
//! A unary RPC and a sub-request of BatchCommands both begin with [`Service::begin`], get their
//! response from the future of [`Service::start`], and end with [`Call::finish`]. Anything that
//! must hold for every request belongs here. A call counts as in flight until it is dropped, so the
//! code that delivers the response keeps the call until the response has been sent.

use std::future::{Future, ready};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use api_version::KvFormat;
use futures::FutureExt as _;
use futures::future::Either;
use grpcio::{RpcStatus, RpcStatusCode};
use kv::Engine;
use kvproto::kvrpcpb;
use lock_manager::LockManager;
use protobuf::Message;
use runtime::{Clock, Instant};
use security::Caller;
use tracker::{KeyPrefix, RequestInfo, TrackerHandle};

use crate::authorization::java::ClientKind;
use crate::authorization::{self, Claims, Hints};
use crate::connection::{Connection, Connections, LARGE_RESPONSE};
use crate::feedback::HealthFeedback;
use crate::message::{Request, Response, respond};
use crate::rpc_table::{self, RpcId};
use crate::service::Service;
use crate::slow_log::SlowLog;
use crate::{details, in_flight, message, metrics};

/// The RPCs that can have large responses and change nothing, so that a client can repeat them.
const REPEATABLE_READS: [RpcId; 10] = [
    rpc_table::live("kv_get"),
    rpc_table::live("kv_batch_get"),
    rpc_table::live("kv_buffer_batch_get"),
    rpc_table::live("kv_scan"),
    rpc_table::live("kv_scan_lock"),
    rpc_table::live("raw_get"),
    rpc_table::live("raw_batch_get"),
    rpc_table::live("raw_scan"),
    rpc_table::live("raw_batch_scan"),
    rpc_table::live("coprocessor"),
];

/// An accepted request whose response has not been sent yet.
pub(crate) struct Call {
    rpc: RpcId,
    region_id: u64,
    /// Determined only for a unary request, and only while roles are checked.
    pub(crate) client: ClientKind,
    arrived: Instant,
    tracker: TrackerHandle,
    clock: Clock,
    feedback: HealthFeedback,
    slow_log: SlowLog,
    connections: Arc<Connections>,
    /// Counts the request as in flight.
    _counted: in_flight::Request,
}

impl<E: Engine, L: LockManager, F: KvFormat> Service<E, L, F> {
    /// Starts tracking a request that arrived from `peer` at `arrived`.
    pub(crate) fn begin<Req: Request>(
        &self,
        rpc: RpcId,
        request: &Req,
        arrived: Instant,
        peer: String,
    ) -> Call {
        let context = request.context();
        let info = RequestInfo {
            kind: rpc.rpc().handler,
            region_id: context.get_region_id(),
            start_ts: request.start_ts(),
            request_source: context.get_request_source().to_owned(),
            peer,
            key: KeyPrefix::of(request.first_key()),
        };
        Call {
            rpc,
            region_id: context.get_region_id(),
            client: ClientKind::Other,
            arrived,
            tracker: TrackerHandle::begin(info, arrived.as_nanos()),
            clock: self.clock.clone(),
            feedback: self.feedback.clone(),
            slow_log: self.slow_log.clone(),
            connections: self.connections.clone(),
            _counted: self.in_flight.begin(),
        }
    }

    /// Executes a request with `future`, which receives the part of the service that it needs. A
    /// request that can never be valid, or that `caller` may not send, fails immediately.
    ///
    /// Much of a request runs on the gRPC thread that received it. Many connections depend on that
    /// thread alone, so a panic is caught and fails only the request. That matters to programs that
    /// embed the service: `tikv-server` aborts on any panic.
    pub(crate) fn start<Req, Resp, Part, Begin, Fut>(
        &self,
        call: &Call,
        caller: Option<&mut Caller>,
        mut request: Req,
        future: Begin,
    ) -> impl Future<Output = Resp> + Send + 'static + use<Req, Resp, Part, Begin, Fut, E, L, F>
    where
        Req: Request + Claims<Resp>,
        Resp: Response,
        Begin: FnOnce(&Part, Req, TrackerHandle) -> Fut,
        Fut: Future<Output = Resp> + Send + 'static,
        Self: AsRef<Part>,
    {
        if let Err(error) = request.check() {
            return Either::Right(ready(call.reject(error)).boxed());
        }

        if let Some((caller, access)) = caller.zip(self.access.as_ref()) {
            if let Some(response) = authorization::rejection(call, caller, &request) {
                return Either::Right(ready(response).boxed());
            }

            if caller.is_enforced()
                && let Some(view) = self.storage.concurrency_manager().tso_view()
            {
                authorization::limit_lock_ttl(&mut request, caller.rights().roles(), view.latest());
            }

            if caller.is_enforced()
                && let Some(handler) = request.hint_handler(caller.rights().roles())
            {
                let resolver = access.resolver.clone();
                let rights = caller.rights().clone();
                let hints = Hints::new(self.storage.clone(), call.tracker(), resolver, rights);
                return Either::Right(handler(hints, request));
            }
        }

        let region_id = call.region_id;
        let begin = || future(self.as_ref(), request, call.tracker());
        match catch_unwind(AssertUnwindSafe(begin)) {
            Ok(future) => Either::Left(
                AssertUnwindSafe(future)
                    .catch_unwind()
                    .map(move |ended| ended.unwrap_or_else(|_| panicked(region_id))),
            ),
            Err(_) => Either::Right(ready(panicked(region_id)).boxed()),
        }
    }

    /// Returns the status for a request with another cluster id. It must not use PD's wording:
    /// client-go exits its process on that text, whereas on other errors it resolves the store
    /// again.
    pub(crate) fn wrong_cluster(&self, context: &kvrpcpb::Context) -> Option<RpcStatus> {
        let (named, ours) = (context.get_cluster_id(), self.identity.cluster_id);
        (named != 0 && named != ours).then(|| {
            RpcStatus::with_message(
                RpcStatusCode::INVALID_ARGUMENT,
                format!("the request is for cluster {named}, this store belongs to cluster {ours}"),
            )
        })
    }
}

/// Returns the status that replaces the response to a write whose outcome depends on other stores.
///
/// After a failed call, every client retries on the next leader and remembers that the write may
/// have happened. After `undetermined_result`, newer clients would abandon a commit, and older ones
/// would treat it as a rejection.
pub(crate) fn broken(response: &impl Response) -> Option<RpcStatus> {
    let error = response.region_error()?;
    kv::region_error::is_undetermined_locally(error).then(|| {
        RpcStatus::with_message(RpcStatusCode::UNAVAILABLE, error.get_message().to_owned())
    })
}

/// Builds the response to a request that panicked, whose outcome is unknown.
fn panicked<Resp: Response>(region_id: u64) -> Resp {
    let error = kv::region_error::undetermined_result("the request panicked");
    let error = storage::Error::from(kv::Error::from(error));
    respond(region_id, Err::<(), _>(error), |_, ()| {})
}

impl Call {
    pub(crate) fn rpc(&self) -> RpcId {
        self.rpc
    }

    /// Returns the id of the request's region.
    pub(crate) fn region_id(&self) -> u64 {
        self.region_id
    }

    /// Returns the tracker that records the request's cost.
    pub(crate) fn tracker(&self) -> TrackerHandle {
        self.tracker.clone()
    }

    /// Builds the response to a request that failed with `error`.
    pub(crate) fn reject<Resp: Response>(&self, error: storage::Error) -> Resp {
        respond(self.region_id, Err::<(), _>(error), |_, ()| {})
    }

    /// Adds the execution details to a response and logs the request if it was slow. Returns its
    /// duration.
    pub(crate) fn finish<Resp: Response>(&self, response: &mut Resp) -> Duration {
        let elapsed = self.clock.now().saturating_duration_since(self.arrived);
        let written = self.tracker.with(|tracker| {
            if let Some(exec_details) = response.exec_details() {
                details::fill(exec_details, tracker, elapsed);
            }
            tracker.write.apply_log_ns
        });
        if written > 0 {
            self.feedback.observe_write(written);
        }
        if self.slow_log.is_slow(elapsed) {
            self.slow_log.log(&self.tracker.snapshot(), elapsed);
        }
        elapsed
    }

    /// Replaces the large response of a read with `ServerIsBusy` if its connection is over its
    /// share. Returns the size of the response that remains.
    ///
    /// The check cannot be made at admission: a client can start a thousand reads before the first
    /// has a response.
    pub(crate) fn fit_into_share<Resp: Response + Message>(&self, response: &mut Resp) -> usize {
        let bytes = message::size(&*response);
        if bytes < LARGE_RESPONSE || !REPEATABLE_READS.contains(&self.rpc) {
            return bytes;
        }

        let connection = self.connection();
        if !connection.is_over_share() {
            return bytes;
        }

        *response = self.reject(connection.share_exceeded());
        message::size(&*response)
    }

    /// Awaits `sending`, which sends a response of `bytes` in a message of its own. A large
    /// response counts against the connection's share, and must be read in time.
    pub(crate) async fn send(
        &self,
        bytes: usize,
        sending: impl Future<Output = grpcio::Result<()>> + Unpin,
    ) -> grpcio::Result<()> {
        if bytes < LARGE_RESPONSE {
            return sending.await;
        }

        // Boxed, so that the timer does not enlarge the task of every small request.
        let connection = self.connection();
        Box::pin(connection.send(bytes, sending)).await
    }

    fn connection(&self) -> Connection {
        let peer = self.tracker.with(|tracker| tracker.info.peer.clone());
        self.connections.get(&peer)
    }

    /// Records that the response was delivered to the client.
    pub(crate) fn completed(&self, elapsed: Duration) {
        self.tracker
            .with(|tracker| metrics::completed(self.rpc, &tracker.info.request_source, elapsed));
    }

    /// Records that the client did not get the response.
    pub(crate) fn failed(&self, error: &grpcio::Error) {
        metrics::failed(self.rpc);
        tracing::debug!(rpc = self.rpc.rpc().handler, %error, "failed to deliver response");
    }
}
