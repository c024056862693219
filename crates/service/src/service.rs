//! The `Tikv` service: what the handlers share, and the handlers.
//!
//! The unary ones are written by a macro from the list of [`crate::rpcs`], and all go through
//! [`Service::serve`]; what it has in common with BatchCommands stands in [`crate::call`]. The futures
//! stand in [`crate::txn`] and [`crate::raw`]. Nothing here decides anything about data.

use std::future::Future;
use std::io;
use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::sync::Arc;

use api_version::KvFormat;
use futures::FutureExt as _;
use grpcio::{
    ClientStreamingSink, DuplexSink, RequestStream, RpcContext, RpcStatus, RpcStatusCode, UnarySink,
};
use kv::Engine;
use kvproto::kvrpcpb;
use kvproto::raft_serverpb::{
    Done, RaftMessage, SnapshotChunk, TabletSnapshotRequest, TabletSnapshotResponse,
};
use kvproto::tikvpb::{BatchCommandsRequest, BatchCommandsResponse, BatchRaftMessage, Tikv};
use lock_manager::LockManager;
use protobuf::Message;
use raft_transport::{RaftService, refuse_stream};
use runtime::{Clock, Runtime};
use storage::Storage;
use tracker::TrackerHandle;

use crate::batch::WaitingBytes;
use crate::feedback::HealthFeedback;
use crate::in_flight::InFlight;
use crate::message::{self, Request, Response};
use crate::rpc_table::{self, RpcId};
use crate::rpcs::live_rpcs;
use crate::slow_log::SlowLog;
use crate::{
    RaftInbox, ServiceIdentity, SnapshotInbox, batch, feedback, flashback, metrics, pessimistic,
    pipelined, raw, replicas, split, txn,
};

/// The longest message to send, unless the owner says otherwise: what the configuration allows at
/// first.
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
    /// Takes what other stores send.
    stores: RaftService,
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
            stores: self.stores.clone(),
        }
    }
}

impl<E: Engine, L: LockManager, F: KvFormat> Service<E, L, F> {
    /// A service that answers for `identity` from `storage`.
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
            stores: RaftService::new(identity),
        }
    }

    /// The same service, which leaves commands to the pool: see [`Storage::in_pool`].
    pub(crate) fn in_pool(mut self) -> Self {
        self.storage = self.storage.in_pool();
        self
    }

    /// Tells slow requests to `slow_log`, by its threshold.
    #[must_use]
    pub fn with_slow_log(mut self, slow_log: SlowLog) -> Self {
        self.slow_log = slow_log;
        self
    }

    /// The requests that this service and its clones have in progress.
    pub fn in_flight(&self) -> InFlight {
        self.in_flight.clone()
    }

    /// A message longer than `bytes` is not sent: gRPC would end the stream of whoever waits for it.
    #[must_use]
    pub fn with_message_bytes_max(mut self, bytes: usize) -> Self {
        self.message_bytes_max = bytes;
        self
    }

    /// Hands the Raft messages of other stores to `inbox`. Without one, `Raft` and `BatchRaft` are `UNIMPLEMENTED`.
    #[must_use]
    pub fn with_raft_inbox(mut self, inbox: Arc<dyn RaftInbox>) -> Self {
        self.stores = self.stores.with_raft_inbox(inbox);
        self
    }

    /// Hands the snapshots of other stores to `inbox`. Until it has taken them they are in `folder`, which is emptied now.
    /// Without one, `Snapshot` is `UNIMPLEMENTED`.
    pub fn with_snapshot_inbox(
        mut self,
        inbox: Arc<dyn SnapshotInbox>,
        folder: PathBuf,
        runtime: &Runtime,
    ) -> io::Result<Self> {
        self.stores = self.stores.with_snapshot_inbox(inbox, folder, runtime)?;
        Ok(self)
    }

    /// Changes how many snapshots may come at once to this service and its clones, where they have an inbox for them.
    pub fn set_snapshot_limit(&self, count: usize) {
        self.stores.set_snapshot_limit(count);
    }

    /// The status for requests that come when the server is about to stop: clients go elsewhere, as if nobody were here.
    fn stopping(&self) -> Option<RpcStatus> {
        self.in_flight.is_closed().then(|| {
            let reason = "the server is stopping".to_owned();
            RpcStatus::with_message(RpcStatusCode::UNAVAILABLE, reason)
        })
    }

    /// Answers a unary request.
    fn serve<Req, Resp, Part, Fut>(
        &self,
        rpc: RpcId,
        ctx: RpcContext<'_>,
        request: Req,
        sink: UnarySink<Resp>,
        future: impl FnOnce(&Part, Req, TrackerHandle) -> Fut,
    ) where
        Req: Request,
        Resp: Response + Message,
        Fut: Future<Output = Resp> + Send + 'static,
        Self: AsRef<Part>,
    {
        let arrived = self.clock.now();
        // Counted first: a stop waits for this request, or is seen by it.
        let mut call = self.begin(rpc, &request, arrived, ctx.peer());
        let refused = self.stopping();
        if let Some(status) = refused.or_else(|| self.wrong_cluster(request.context())) {
            metrics::failed(rpc);
            ctx.spawn(async move {
                // The client may have gone.
                let _ = sink.fail(status).await;
                drop(call);
            });
            return;
        }
        let answer = self.start(&call, request, future);
        ctx.spawn(async move {
            let mut response = answer.await;
            let elapsed = call.finish(&mut response);
            if let Some(status) = crate::call::broken(&response) {
                metrics::failed(rpc);
                // The client may have gone.
                let _ = sink.fail(status).await;
                return;
            }
            call.deliver(message::size(&response));
            match sink.success(response).await {
                Ok(()) => call.answered(elapsed),
                Err(error) => call.failed(&error),
            }
        });
    }
}

/// What the futures of transactional and raw RPCs need.
impl<E: Engine, L: LockManager, F: KvFormat> AsRef<Storage<E, L, F>> for Service<E, L, F> {
    fn as_ref(&self) -> &Storage<E, L, F> {
        &self.storage
    }
}

/// What the future of `GetHealthFeedback` needs.
impl<E: Engine, L: LockManager, F: KvFormat> AsRef<HealthFeedback> for Service<E, L, F> {
    fn as_ref(&self) -> &HealthFeedback {
        &self.feedback
    }
}

/// The handlers of the `Tikv` trait, each by its name, the function that makes its future, and its
/// messages.
macro_rules! handle_requests {
    ($(
        $handler:ident = $future:path: $request:ident => $response:ident $(, batch $case:ident)?;
    )*) => {$(
        fn $handler(
            &mut self,
            ctx: RpcContext<'_>,
            request: kvrpcpb::$request,
            sink: UnarySink<kvrpcpb::$response>,
        ) {
            const RPC: RpcId = rpc_table::live(stringify!($handler));
            self.serve(RPC, ctx, request, sink, $future);
        }
    )*};
}

/// What is not named here answers `UNIMPLEMENTED`, by the default of the generated trait. That default
/// does not do for streams of requests; these stand at the end. Those of other stores go to [`RaftService`].
impl<E: Engine, L: LockManager, F: KvFormat> Tikv for Service<E, L, F> {
    live_rpcs!(handle_requests);

    fn batch_commands(
        &mut self,
        ctx: RpcContext<'_>,
        requests: RequestStream<BatchCommandsRequest>,
        sink: DuplexSink<BatchCommandsResponse>,
    ) {
        if let Some(status) = self.stopping() {
            refuse_stream(&ctx, requests, sink.fail(status));
            return;
        }
        let stream = batch::serve(self.clone(), ctx.peer(), requests, sink);
        // As with a request: a panic may end the stream, and not the thread that serves others too.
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

    fn tablet_snapshot(
        &mut self,
        ctx: RpcContext<'_>,
        stream: RequestStream<TabletSnapshotRequest>,
        sink: DuplexSink<TabletSnapshotResponse>,
    ) {
        self.stores.tablet_snapshot(ctx, stream, sink);
    }
}
