//! Receives the `Raft` and `BatchRaft` streams of other stores.
//!
//! 1. A message that is not addressed to this store ends its stream with an error (`recipient.rs`).
//! 2. Every other message is passed to a [`RaftInbox`] on the gRPC thread. Nothing blocks: a full
//!    inbox drops the message, and Raft resends it.
//! 3. These streams are not client requests. Shutdown does not wait for them, and they outlive the
//!    last client.
//!
//! This module must never inspect more of a message than its destination.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use futures::{FutureExt as _, Stream, StreamExt as _, TryStreamExt as _};
use grpcio::{ClientStreamingSink, RequestStream, RpcContext, RpcStatus};
use kvproto::raft_serverpb::{Done, RaftMessage};
use kvproto::tikvpb::BatchRaftMessage;
use protobuf::Message as _;
use runtime::{ByteQueue, with_deferred_wakeups};
use security::Caller;

use super::recipient::RecipientCheck;
use super::unless_revoked;
use crate::identity::ServiceIdentity;
use crate::metrics;

/// Bytes charged for a queued Raft message in addition to its encoded size. This bounds the number
/// of small messages.
const MESSAGE_BYTES: usize = 4 << 10;

/// Receives the Raft messages that other stores send to this one. The implementation must bound its
/// own memory; the transport does not.
pub trait RaftInbox: Send + Sync {
    /// Accepts a message for this store. It must not block.
    ///
    /// # Errors
    ///
    /// Returns [`InboxFull`] and drops the message if there is no capacity.
    fn receive(&self, message: RaftMessage) -> Result<(), InboxFull>;
}

/// The inbox was full, and the message was dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InboxFull;

/// Returns the bytes that a Raft message is charged in a queue.
pub fn queued_bytes(message: &RaftMessage) -> usize {
    let bytes = usize::try_from(message.compute_size()).unwrap_or(usize::MAX);
    bytes.saturating_add(MESSAGE_BYTES)
}

/// An inbox for a store whose regions run in one task, which takes all queued messages at once.
impl RaftInbox for ByteQueue<RaftMessage> {
    fn receive(&self, message: RaftMessage) -> Result<(), InboxFull> {
        let bytes = queued_bytes(&message);
        self.push(message, bytes).map_err(|_| InboxFull)
    }
}

/// The state shared by a store's incoming Raft streams.
pub(crate) struct RaftReceiver {
    inbox: Arc<dyn RaftInbox>,
    recipient: RecipientCheck,
}

impl RaftReceiver {
    pub(crate) fn new(inbox: Arc<dyn RaftInbox>, identity: ServiceIdentity) -> Self {
        RaftReceiver {
            inbox,
            recipient: RecipientCheck::new(identity),
        }
    }

    /// Serves a `Raft` stream.
    pub(crate) fn serve(
        self: Arc<Self>,
        ctx: &RpcContext<'_>,
        caller: Option<Caller>,
        stream: RequestStream<RaftMessage>,
        sink: ClientStreamingSink<Done>,
    ) {
        self.spawn(ctx, caller, stream.map_ok(|message| vec![message]), sink);
    }

    /// Serves a `BatchRaft` stream.
    pub(crate) fn serve_batches(
        self: Arc<Self>,
        ctx: &RpcContext<'_>,
        caller: Option<Caller>,
        stream: RequestStream<BatchRaftMessage>,
        sink: ClientStreamingSink<Done>,
    ) {
        let batches = stream.map_ok(|mut batch| batch.take_msgs().into_vec());
        self.spawn(ctx, caller, batches, sink);
    }

    fn spawn(
        self: Arc<Self>,
        ctx: &RpcContext<'_>,
        caller: Option<Caller>,
        mut batches: impl Stream<Item = grpcio::Result<Vec<RaftMessage>>> + Send + Unpin + 'static,
        sink: ClientStreamingSink<Done>,
    ) {
        let peer = ctx.peer();
        let checked = self.recipient.check_stream(&peer, ctx.request_headers());
        let serving = async move {
            let end = match checked {
                Ok(()) => self.receive(&peer, &mut batches).await,
                Err(status) => Err(status),
            };
            // The sender may have disconnected.
            let _ = match end {
                Ok(()) => sink.success(Done::default()).await,
                Err(status) => sink.fail(status).await,
            };
            // Dropping the stream earlier would cancel the call, and the sender would see the
            // cancellation instead of the status.
            drop(batches);
        };
        let serving = unless_revoked(caller, serving);

        // A panic ends only this stream, not the thread, which serves other streams too.
        ctx.spawn(AssertUnwindSafe(serving).catch_unwind().map(drop));
    }

    /// Passes messages to the inbox until the sender ends the stream.
    async fn receive(
        &self,
        peer: &str,
        batches: &mut (impl Stream<Item = grpcio::Result<Vec<RaftMessage>>> + Unpin),
    ) -> Result<(), RpcStatus> {
        while let Some(batch) = batches.next().await {
            let batch = match batch {
                Ok(batch) => batch,
                Err(error @ grpcio::Error::Codec(_)) => {
                    return Err(self.recipient.malformed(peer, error.to_string()));
                }
                // The sender has disconnected, and handles the failure on its side.
                Err(_) => return Ok(()),
            };
            self.deliver(peer, batch)?;
        }
        Ok(())
    }

    pub(crate) fn recipient(&self) -> &RecipientCheck {
        &self.recipient
    }

    /// Passes messages to the inbox, up to the first one for another store.
    pub(crate) fn deliver(&self, peer: &str, messages: Vec<RaftMessage>) -> Result<(), RpcStatus> {
        // A Raft thread that woke at the first message would sync its log again for the others.
        with_deferred_wakeups(|| {
            for message in messages {
                self.recipient.check(peer, &message)?;
                metrics::raft_received();

                if self.inbox.receive(message) == Err(InboxFull) {
                    metrics::raft_rejected("full");
                }
            }
            Ok(())
        })
    }
}
