//! The store-to-store RPCs of `tikvpb.Tikv`: `Raft`, `BatchRaft` and `Snapshot`.

use std::future::Future;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use data_files::DataFiles;
use grpcio::{ClientStreamingSink, RequestStream, RpcContext, RpcStatus, RpcStatusCode};
use kvproto::raft_serverpb::{Done, RaftMessage, SnapshotChunk};
use kvproto::tikvpb::{BatchRaftMessage, Tikv};
use runtime::Runtime;
use security::Gate;

use crate::identity::ServiceIdentity;
use crate::receiver::{RaftInbox, RaftReceiver, SnapshotInbox, SnapshotReceiver};

/// Receives messages and snapshots from other stores, and responds to every other RPC with
/// `UNIMPLEMENTED`. It can serve a port alone or as part of another service. Clones share their
/// state.
///
/// The gRPC server must accept messages up to the senders'
/// [`ConnectionSettings::message_bytes_max`](crate::ConnectionSettings): gRPC's default of 4 MiB is
/// less than a full batch. Authentication is also up to the server.
#[derive(Clone)]
pub struct RaftService {
    identity: ServiceIdentity,
    messages: Option<Arc<RaftReceiver>>,
    snapshots: Option<Arc<SnapshotReceiver>>,
    gate: Gate,
}

impl RaftService {
    /// Creates the service for the store `identity`, without any inbox. It ends the stream of a
    /// caller as soon as `gate` revokes its right to it.
    #[must_use]
    pub fn new(identity: ServiceIdentity, gate: Gate) -> Self {
        RaftService {
            identity,
            messages: None,
            snapshots: None,
            gate,
        }
    }

    /// Passes Raft messages from other stores to `inbox`. Without one, `Raft` and `BatchRaft` are
    /// `UNIMPLEMENTED`.
    #[must_use]
    pub fn with_raft_inbox(mut self, inbox: Arc<dyn RaftInbox>) -> Self {
        self.messages = Some(Arc::new(RaftReceiver::new(inbox, self.identity)));
        self
    }

    /// Passes snapshots from other stores to `inbox`. Their files are written through `data_files`
    /// to `dir`, which is emptied now. Without an inbox, `Snapshot` is `UNIMPLEMENTED`.
    ///
    /// # Errors
    ///
    /// Fails if `dir` exists and cannot be removed.
    pub fn with_snapshot_inbox(
        mut self,
        inbox: Arc<dyn SnapshotInbox>,
        dir: PathBuf,
        data_files: DataFiles,
        runtime: &Runtime,
    ) -> io::Result<Self> {
        let receiver =
            SnapshotReceiver::new(inbox, self.identity, dir, data_files, runtime.clone())?;
        self.snapshots = Some(Arc::new(receiver));
        Ok(self)
    }

    /// Sets the maximum number of concurrent incoming snapshots for this service and its clones.
    /// Has no effect without a snapshot inbox.
    pub fn set_snapshot_limit(&self, count: usize) {
        if let Some(receiver) = &self.snapshots {
            receiver.set_limit(count);
        }
    }
}

/// RPCs not listed here respond with `UNIMPLEMENTED` through the generated trait's default.
impl Tikv for RaftService {
    fn raft(
        &mut self,
        ctx: RpcContext<'_>,
        stream: RequestStream<RaftMessage>,
        sink: ClientStreamingSink<Done>,
    ) {
        match self.messages.clone() {
            Some(receiver) => receiver.serve(&ctx, self.gate.caller(&ctx), stream, sink),
            None => reject_stream(&ctx, stream, sink.fail(unimplemented())),
        }
    }

    fn batch_raft(
        &mut self,
        ctx: RpcContext<'_>,
        stream: RequestStream<BatchRaftMessage>,
        sink: ClientStreamingSink<Done>,
    ) {
        match self.messages.clone() {
            Some(receiver) => receiver.serve_batches(&ctx, self.gate.caller(&ctx), stream, sink),
            None => reject_stream(&ctx, stream, sink.fail(unimplemented())),
        }
    }

    fn snapshot(
        &mut self,
        ctx: RpcContext<'_>,
        stream: RequestStream<SnapshotChunk>,
        sink: ClientStreamingSink<Done>,
    ) {
        match self.snapshots.clone() {
            Some(receiver) => receiver.serve(&ctx, self.gate.caller(&ctx), stream, sink),
            None => reject_stream(&ctx, stream, sink.fail(unimplemented())),
        }
    }
}

fn unimplemented() -> RpcStatus {
    RpcStatus::new(RpcStatusCode::UNIMPLEMENTED)
}

/// Rejects an RPC with a request stream. The stream is kept until `rejection` has sent the status:
/// dropping it earlier would cancel the call, and the client would see the cancellation instead.
pub fn reject_stream<T: Send + 'static>(
    ctx: &RpcContext<'_>,
    stream: RequestStream<T>,
    rejection: impl Future<Output = grpcio::Result<()>> + Send + 'static,
) {
    ctx.spawn(async move {
        // The client may have disconnected.
        let _ = rejection.await;
        drop(stream);
    });
}
