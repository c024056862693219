//! The `Tikv` service: the handlers and their shared state.
//!
//! A macro generates the unary handlers from the list in [`crate::rpcs`], and all of them go
//! through [`Service::serve`]. The code shared with BatchCommands is in [`crate::call`], and the
//! futures are in [`crate::txn`] and [`crate::raw`]. This module contains no storage logic.

use std::future::Future;
use std::io;
use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::sync::Arc;

use api_version::KvFormat;
use data_files::DataFiles;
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
use raft_transport::{RaftService, reject_stream};
use runtime::{Clock, Runtime};
use security::Caller;
use storage::Storage;
use tracker::TrackerHandle;

use crate::authorization::java::{self, ClientKind};
use crate::authorization::{AccessControl, Claims};
use crate::batch::{GrpcYield, WaitingBytes};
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
use raft_transport::{RaftInbox, ServiceIdentity, SnapshotInbox};

/// The maximum size of an outgoing message, unless `with_message_bytes_max` overrides it.
const MESSAGE_BYTES_MAX: usize = 64 << 20;

/// The `Tikv` service over a storage.
pub struct Service<E: Engine, L: LockManager, F: KvFormat> {
    pub(crate) storage: Storage<E, L, F>,
    pub(crate) identity: ServiceIdentity,
    pub(crate) clock: Clock,
    pub(crate) in_flight: InFlight,
    pub(crate) slow_log: SlowLog,
    pub(crate) feedback: HealthFeedback,
    pub(crate) message_bytes_max: usize,
    pub(crate) waiting_bytes: WaitingBytes,
    pub(crate) grpc_yield: Option<GrpcYield>,
    /// Without it, every caller may send every request.
    pub(crate) access: Option<AccessControl>,
    /// Receives Raft messages and snapshots from other stores.
    stores: RaftService,
    forward_targets: Option<Arc<dyn ForwardTargets>>,
}

impl<E: Engine, L: LockManager, F: KvFormat> Clone for Service<E, L, F> {
    fn clone(&self) -> Self {
        Service {
            storage: self.storage.clone(),
            identity: self.identity,
            clock: self.clock.clone(),
            in_flight: self.in_flight.clone(),
            slow_log: self.slow_log.clone(),
            feedback: self.feedback.clone(),
            message_bytes_max: self.message_bytes_max,
            waiting_bytes: self.waiting_bytes.clone(),
            grpc_yield: self.grpc_yield.clone(),
            access: self.access.clone(),
            stores: self.stores.clone(),
            forward_targets: self.forward_targets.clone(),
        }
    }
}

impl<E: Engine, L: LockManager, F: KvFormat> Service<E, L, F> {
    /// Returns the store that this service serves as.
    pub fn identity(&self) -> ServiceIdentity {
        self.identity
    }

    /// Creates a service that serves `storage` as the store `identity`.
    pub fn new(storage: Storage<E, L, F>, identity: ServiceIdentity, clock: Clock) -> Self {
        metrics::register();
        Service {
            storage,
            feedback: HealthFeedback::new(identity.store_id, clock.clone()),
            identity,
            clock,
            in_flight: InFlight::default(),
            slow_log: SlowLog::default(),
            message_bytes_max: MESSAGE_BYTES_MAX,
            waiting_bytes: WaitingBytes::default(),
            grpc_yield: None,
            access: None,
            stores: RaftService::new(identity),
            forward_targets: None,
        }
    }

    /// Makes the service run all commands in the pool: see [`Storage::in_pool`].
    pub(crate) fn in_pool(mut self) -> Self {
        self.storage = self.storage.in_pool();
        self
    }

    /// Logs slow requests to `slow_log`, using its threshold.
    #[must_use]
    pub fn with_slow_log(mut self, slow_log: SlowLog) -> Self {
        self.slow_log = slow_log;
        self
    }

    /// Returns the counter of requests in flight, shared by this service and its clones.
    pub fn in_flight(&self) -> InFlight {
        self.in_flight.clone()
    }

    /// Sets the maximum size of an outgoing message. A larger one is never sent, because gRPC would
    /// end its stream.
    #[must_use]
    pub fn with_message_bytes_max(mut self, bytes: usize) -> Self {
        self.message_bytes_max = bytes;
        self
    }

    /// Lets `BatchCommands` streams answer a burst of messages with one message.
    #[must_use]
    pub fn with_grpc_yield(mut self, grpc_yield: GrpcYield) -> Self {
        self.grpc_yield = Some(grpc_yield);
        self
    }

    /// Checks the role and the keys of each request.
    #[must_use]
    pub fn with_access_control(mut self, access: AccessControl) -> Self {
        raft_transport::set_gate(&mut self.stores, access.gate.clone());
        self.access = Some(access);
        self
    }

    /// Forwards the calls that name one of `targets` in `tikv-forwarded-host`. Without targets,
    /// such calls return `UNIMPLEMENTED`.
    #[must_use]
    pub fn with_forwarding(mut self, targets: Arc<dyn ForwardTargets>) -> Self {
        self.forward_targets = Some(targets);
        self
    }

    /// Passes Raft messages from other stores to `inbox`. Without one, `Raft` and `BatchRaft`
    /// return `UNIMPLEMENTED`.
    #[must_use]
    pub fn with_raft_inbox(mut self, inbox: Arc<dyn RaftInbox>) -> Self {
        self.stores = self.stores.with_raft_inbox(inbox);
        self
    }

    /// Writes snapshots through `data_files`. It must precede the snapshot inbox.
    #[must_use]
    pub fn with_data_files(mut self, data_files: DataFiles) -> Self {
        raft_transport::set_data_files(&mut self.stores, data_files);
        self
    }

    /// Passes snapshots from other stores to `inbox`, staging their files in `dir`, which this call
    /// empties. Without an inbox, `Snapshot` returns `UNIMPLEMENTED`.
    pub fn with_snapshot_inbox(
        mut self,
        inbox: Arc<dyn SnapshotInbox>,
        dir: PathBuf,
        runtime: &Runtime,
    ) -> io::Result<Self> {
        self.stores = self.stores.with_snapshot_inbox(inbox, dir, runtime)?;
        Ok(self)
    }

    /// Sets how many snapshots this service and its clones may receive at once, if they have a
    /// snapshot inbox.
    pub fn set_snapshot_limit(&self, count: usize) {
        self.stores.set_snapshot_limit(count);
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

    /// Serves a unary request.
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
        if let Some(forward) = Forward::of(&ctx, self.forward_targets.as_ref()) {
            return ctx.spawn(forward.unary(rpc, self.caller(&ctx), request, sink));
        }
        let arrived = self.clock.now();
        // Count the request first: either shutdown waits for it, or it sees the shutdown.
        let mut call = self.begin(rpc, &request, arrived, ctx.peer());
        let rejected = self.stopping();
        if let Some(status) = rejected.or_else(|| self.wrong_cluster(request.context())) {
            metrics::failed(rpc);
            ctx.spawn(async move {
                // The client may have disconnected.
                let _ = sink.fail(status).await;
                drop(call);
            });
            return;
        }
        let gate = self.access.as_ref().map(|access| &access.gate);
        let mut caller = gate.and_then(|gate| gate.caller_if_active(&ctx));
        if caller.is_some() {
            call.client = ClientKind::of(&ctx);
        }

        let reply = self.start(&call, caller.as_mut(), request, future);
        ctx.spawn(async move {
            let mut response = reply.await;
            let elapsed = call.finish(&mut response);
            let status = crate::call::broken(&response);
            if let Some(status) = status.or_else(|| java::rejection_status(&call, &response)) {
                metrics::failed(rpc);
                // The client may have disconnected.
                let _ = sink.fail(status).await;
                return;
            }
            call.deliver(message::size(&response));
            match sink.success(response).await {
                Ok(()) => call.completed(elapsed),
                Err(error) => call.failed(&error),
            }
        });
    }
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

/// Generates the handler of the `Tikv` trait for each entry: its name, the function that creates
/// its future, and its messages.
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
        let forwarded = Forward::of(&ctx, self.forward_targets.as_ref()).map(|_| {
            let reason = "CoprocessorStream is not forwarded".to_owned();
            RpcStatus::with_message(RpcStatusCode::UNIMPLEMENTED, reason)
        });
        if let Some(status) = forwarded
            .or(self.stopping())
            .or(self.wrong_cluster(request.context()))
        {
            metrics::failed(RPC);
            return ctx.spawn(sink.fail(status).map(drop));
        }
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
                    sink.send((part, WriteFlags::default())).await?;
                }
                let mut last = last.await;
                let (is_empty, elapsed) = (message::size(&last) == 0, call.finish(&mut last));
                if !is_empty {
                    sink.send((last, WriteFlags::default())).await?;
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
        self.stores.raft(ctx, stream, sink);
    }

    fn batch_raft(
        &mut self,
        ctx: RpcContext<'_>,
        stream: RequestStream<BatchRaftMessage>,
        sink: ClientStreamingSink<Done>,
    ) {
        self.stores.batch_raft(ctx, stream, sink);
    }

    fn snapshot(
        &mut self,
        ctx: RpcContext<'_>,
        stream: RequestStream<SnapshotChunk>,
        sink: ClientStreamingSink<Done>,
    ) {
        self.stores.snapshot(ctx, stream, sink);
    }
}
