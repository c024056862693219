//! The `Tikv` service: the handlers and their shared state.
//!
//! A macro generates the unary handlers from the list in [`crate::rpcs`], and all of them go
//! through [`Service::serve`]. The code shared with BatchCommands is in [`crate::call`], and the
//! futures are in [`crate::txn`] and [`crate::raw`]. This module contains no storage logic.

use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use api_version::KvFormat;
use futures::channel::mpsc;
use futures::{FutureExt as _, SinkExt as _, StreamExt as _};
use grpcio::{
    ClientStreamingSink, DuplexSink, RequestStream, RpcContext, RpcStatus, RpcStatusCode,
    ServerStreamingSink, UnarySink, WriteFlags,
};
use kv::Engine;
use kvproto::raft_serverpb::{Done, RaftMessage, SnapshotChunk};
use kvproto::tikvpb::{BatchCommandsRequest, BatchCommandsResponse, BatchRaftMessage, Tikv};
use lock_manager::LockManager;
use protobuf::Message;
use raft_transport::{RaftService, ServiceIdentity, reject_stream};
use runtime::Clock;
use security::Caller;
use storage::Storage;
use tracker::TrackerHandle;

use crate::authorization::java::{self, ClientKind};
use crate::authorization::{AccessControl, Claims};
use crate::batch::{GrpcYield, WaitingBytes};
use crate::call::Call;
use crate::connection::Connections;
use crate::feedback::HealthFeedback;
use crate::forward::{Forward, ForwardTargets};
use crate::in_flight::InFlight;
use crate::message::{self, Request, Response};
use crate::rpc_table::{self, RpcId};
use crate::rpcs::{live_rpcs, messages};
use crate::slow_log::SlowLog;
use crate::{
    batch, feedback, flashback, metrics, pessimistic, pipelined, pushdown, raw, replicas, split,
    txn,
};

/// What a [`Service`] needs beside its storage.
pub struct ServiceParts {
    /// The store that the service serves as. It rejects requests for another cluster.
    pub identity: ServiceIdentity,
    /// Times the requests.
    pub clock: Clock,
    /// Receives Raft messages and snapshots from other stores.
    pub raft: RaftService,
    /// Checks the role and the keys of each request. Without it, every caller may send every
    /// request.
    pub access: Option<AccessControl>,
    /// The stores that a call may name in `tikv-forwarded-host`. Without them, such a call returns
    /// `UNIMPLEMENTED`.
    pub forward_targets: Option<Arc<dyn ForwardTargets>>,
    /// Lets a `BatchCommands` stream respond to a burst of messages with one message.
    pub grpc_yield: Option<GrpcYield>,
    /// Logs slow requests.
    pub slow_log: SlowLog,
    /// The maximum size of an outgoing message. A larger one is never sent, because gRPC would end
    /// its stream.
    pub message_bytes_max: usize,
}

/// The `Tikv` service over a storage. gRPC has a clone on each of its threads, and clones share
/// their state.
pub struct Service<E: Engine, L: LockManager, F: KvFormat> {
    pub(crate) storage: Storage<E, L, F>,

    // `ServiceParts` describes these.
    pub(crate) identity: ServiceIdentity,
    pub(crate) clock: Clock,
    raft: RaftService,
    pub(crate) access: Option<AccessControl>,
    forward_targets: Option<Arc<dyn ForwardTargets>>,
    pub(crate) grpc_yield: Option<GrpcYield>,
    pub(crate) slow_log: SlowLog,
    pub(crate) message_bytes_max: usize,

    pub(crate) in_flight: InFlight,
    pub(crate) feedback: HealthFeedback,
    pub(crate) waiting_bytes: WaitingBytes,
    pub(crate) connections: Arc<Connections>,
}

impl<E: Engine, L: LockManager, F: KvFormat> Clone for Service<E, L, F> {
    fn clone(&self) -> Self {
        Service {
            storage: self.storage.clone(),
            identity: self.identity,
            clock: self.clock.clone(),
            raft: self.raft.clone(),
            access: self.access.clone(),
            forward_targets: self.forward_targets.clone(),
            grpc_yield: self.grpc_yield.clone(),
            slow_log: self.slow_log.clone(),
            message_bytes_max: self.message_bytes_max,
            in_flight: self.in_flight.clone(),
            feedback: self.feedback.clone(),
            waiting_bytes: self.waiting_bytes.clone(),
            connections: self.connections.clone(),
        }
    }
}

impl<E: Engine, L: LockManager, F: KvFormat> Service<E, L, F> {
    /// Creates the service of `storage`. `create_tikv` registers it with a gRPC server.
    pub fn new(storage: Storage<E, L, F>, parts: ServiceParts) -> Self {
        metrics::register();
        let feedback = HealthFeedback::new(parts.identity.store_id, parts.clock.clone());

        let unread_responses = storage.memory_quota().unread_responses().clone();
        let connections = Connections::new(unread_responses, storage.runtime().timer.clone());

        Service {
            storage,
            identity: parts.identity,
            clock: parts.clock,
            raft: parts.raft,
            access: parts.access,
            forward_targets: parts.forward_targets,
            grpc_yield: parts.grpc_yield,
            slow_log: parts.slow_log,
            message_bytes_max: parts.message_bytes_max,
            in_flight: InFlight::default(),
            feedback,
            waiting_bytes: WaitingBytes::default(),
            connections: Arc::new(connections),
        }
    }

    /// Returns the counter of the requests in flight, through which a shutdown drains the service.
    pub fn in_flight(&self) -> InFlight {
        self.in_flight.clone()
    }

    /// Makes the service run all commands in the pool: see [`Storage::in_pool`].
    pub(crate) fn in_pool(mut self) -> Self {
        self.storage = self.storage.in_pool();
        self
    }

    /// Returns the status for a request that arrives during shutdown. Clients treat it like an
    /// unreachable store and retry elsewhere.
    fn stopping(&self) -> Option<RpcStatus> {
        self.in_flight.is_closed().then(|| {
            let reason = "the server is stopping".to_owned();
            RpcStatus::with_message(RpcStatusCode::UNAVAILABLE, reason)
        })
    }

    /// Identifies the caller of a stream or of a forwarded request.
    fn caller(&self, ctx: &RpcContext<'_>) -> Option<Caller> {
        self.access.as_ref()?.gate.caller(ctx)
    }

    /// Returns the status for a request that this store must not execute: during shutdown, or if it
    /// is meant for another cluster.
    fn refusal(&self, request: &impl Request) -> Option<RpcStatus> {
        self.stopping()
            .or_else(|| self.wrong_cluster(request.context()))
    }

    /// Serves a unary request. `future` is the function that executes it, such as
    /// [`txn::future_get`]; `Part` is what that function needs of the service, usually the storage.
    fn serve<Req, Resp, Part, Fut>(
        &self,
        rpc: RpcId,
        ctx: RpcContext<'_>,
        request: Req,
        sink: UnarySink<Resp>,
        future: impl FnOnce(&Part, Req, TrackerHandle) -> Fut,
    ) where
        Req: Request + Claims<Resp> + Message,
        Resp: Response + Message + Unpin,
        Fut: Future<Output = Resp> + Send + 'static,
        Self: AsRef<Part>,
    {
        // A client that cannot reach the leader's store asks this one to forward the request.
        if let Some(forward) = Forward::of(&ctx, self.forward_targets.as_ref()) {
            return ctx.spawn(forward.unary(rpc, self.caller(&ctx), request, sink));
        }

        // Count the request first: either shutdown waits for it, or it sees the shutdown.
        let mut call = self.begin(rpc, &request, self.clock.now(), ctx.peer());
        if let Some(status) = self.refusal(&request) {
            return ctx.spawn(fail(call, sink, status));
        }

        // The caller is identified only while the cluster checks roles.
        let gate = self.access.as_ref().map(|access| &access.gate);
        let mut caller = gate.and_then(|gate| gate.caller_if_active(&ctx));
        if caller.is_some() {
            call.client = ClientKind::of(&ctx);
        }

        let response = self.start(&call, caller.as_mut(), request, future);
        ctx.spawn(async move {
            let mut response = response.await;
            let elapsed = call.finish(&mut response);

            // Some failures have no field in the response that the client would read.
            let failure =
                crate::call::broken(&response).or_else(|| java::rejection_status(&call, &response));
            if let Some(status) = failure {
                return fail(call, sink, status).await;
            }

            let bytes = call.fit_into_share(&mut response);
            match call.send(bytes, sink.success(response)).await {
                Ok(()) => call.completed(elapsed),
                Err(error) => call.failed(&error),
            }
        });
    }
}

/// Ends a unary call with a gRPC status. The call is in flight until that has been sent.
async fn fail<Resp>(call: Call, sink: UnarySink<Resp>, status: RpcStatus) {
    metrics::failed(call.rpc());

    // The client may have disconnected.
    let _ = sink.fail(status).await;
}

/// Gives the transactional and raw handlers access to the storage.
impl<E: Engine, L: LockManager, F: KvFormat> AsRef<Storage<E, L, F>> for Service<E, L, F> {
    fn as_ref(&self) -> &Storage<E, L, F> {
        &self.storage
    }
}

/// Gives the `GetHealthFeedback` handler access to the feedback.
impl<E: Engine, L: LockManager, F: KvFormat> AsRef<HealthFeedback> for Service<E, L, F> {
    fn as_ref(&self) -> &HealthFeedback {
        &self.feedback
    }
}

/// Generates a unary handler of the `Tikv` trait for each line of [`crate::rpcs`]. The line
/// `kv_get = txn::future_get: GetRequest => GetResponse` becomes a method `kv_get`, which passes
/// its request and [`txn::future_get`] to [`Service::serve`]. Only BatchCommands uses `batch`.
macro_rules! handle_request {
    ($(
        $handler:ident = $future:path: $request:ident => $response:ident $(, batch $case:ident)?;
    )*) => {$(
        fn $handler(
            &mut self,
            ctx: RpcContext<'_>,
            request: messages::$request,
            sink: UnarySink<messages::$response>,
        ) {
            const RPC: RpcId = rpc_table::live(stringify!($handler));
            self.serve(RPC, ctx, request, sink, $future);
        }
    )*};
}

/// RPCs that are not listed here return `UNIMPLEMENTED` through the default of the generated trait.
/// That default does not work for client streams, so those are implemented at the end. RPCs from
/// other stores go to [`RaftService`].
impl<E: Engine, L: LockManager, F: KvFormat> Tikv for Service<E, L, F> {
    live_rpcs!(handle_request);

    fn coprocessor_stream(
        &mut self,
        ctx: RpcContext<'_>,
        request: messages::CoprocessorRequest,
        mut sink: ServerStreamingSink<messages::CoprocessorResponse>,
    ) {
        const RPC: RpcId = rpc_table::live("coprocessor_stream");
        let call = self.begin(RPC, &request, self.clock.now(), ctx.peer());

        let not_forwarded = Forward::of(&ctx, self.forward_targets.as_ref()).map(|_| {
            let reason = "CoprocessorStream is not forwarded".to_owned();
            RpcStatus::with_message(RpcStatusCode::UNIMPLEMENTED, reason)
        });
        if let Some(status) = not_forwarded.or_else(|| self.refusal(&request)) {
            metrics::failed(RPC);
            return ctx.spawn(sink.fail(status).map(drop));
        }

        // The job sends all but its last response through the channel, and so waits for the client.
        let (sender, mut parts) = mpsc::channel(1);
        let last = self.start(
            &call,
            self.caller(&ctx).as_mut(),
            request,
            |storage: &Storage<E, L, F>, request, tracker| {
                pushdown::run(storage, request, Some(sender), tracker)
            },
        );

        ctx.spawn(async move {
            let sent = async {
                while let Some(part) = parts.next().await {
                    let bytes = message::size(&part);
                    let sending = sink.send((part, WriteFlags::default()));
                    call.send(bytes, sending).await?;
                }

                // `finish` adds the execution details, so the size must be taken before it.
                let mut last = last.await;
                let bytes = message::size(&last);
                let elapsed = call.finish(&mut last);
                if bytes > 0 {
                    let sending = sink.send((last, WriteFlags::default()));
                    call.send(bytes, sending).await?;
                }

                sink.close().await.map(|()| elapsed)
            };

            match sent.await {
                Ok(elapsed) => call.completed(elapsed),
                Err(error) => call.failed(&error),
            }
        });
    }

    fn batch_commands(
        &mut self,
        ctx: RpcContext<'_>,
        requests: RequestStream<BatchCommandsRequest>,
        sink: DuplexSink<BatchCommandsResponse>,
    ) {
        if let Some(status) = self.stopping() {
            reject_stream(&ctx, requests, sink.fail(status));
            return;
        }

        let caller = self.caller(&ctx);
        if let Some(forward) = Forward::of(&ctx, self.forward_targets.as_ref()) {
            return ctx.spawn(forward.batch_commands(caller, requests, sink));
        }

        let stream = batch::serve(self.clone(), ctx.peer(), caller, requests, sink);
        // As with a unary request, a panic may end the stream but not the thread, which serves
        // other streams too.
        ctx.spawn(AssertUnwindSafe(stream).catch_unwind().map(drop));
    }

    fn raft(
        &mut self,
        ctx: RpcContext<'_>,
        stream: RequestStream<RaftMessage>,
        sink: ClientStreamingSink<Done>,
    ) {
        self.raft.raft(ctx, stream, sink);
    }

    fn batch_raft(
        &mut self,
        ctx: RpcContext<'_>,
        stream: RequestStream<BatchRaftMessage>,
        sink: ClientStreamingSink<Done>,
    ) {
        self.raft.batch_raft(ctx, stream, sink);
    }

    fn snapshot(
        &mut self,
        ctx: RpcContext<'_>,
        stream: RequestStream<SnapshotChunk>,
        sink: ClientStreamingSink<Done>,
    ) {
        self.raft.snapshot(ctx, stream, sink);
    }
}
