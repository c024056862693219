//! Holds the responses of a stream back until it has read the messages that have already arrived.
//!
//! A busy client sends many small messages, and one read of the socket returns several of them.
//! gRPC delivers them one by one, each through the completion queue of the stream's thread. A
//! response message for each would cost more than the gets that it answers.
//!
//! 1. When the stream takes a message, gRPC starts to receive the next. If that one is buffered,
//!    its completion is queued at once.
//! 2. Before it sends, the stream yields: it queues a completion of its own, and waits for it.
//! 3. If a message has come first, the stream yields again. Otherwise the burst is over, and all
//!    responses leave together.
//!
//! A yield waits for no timer and for no data from the network. It does cost CPU, so a stream whose
//! yields find nothing stops yielding, until a message arrives during a send.

use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures::FutureExt as _;
use futures::future::BoxFuture;

/// The most yields before a send, which bounds the delay of the first response.
pub(super) const YIELDS_MAX: u32 = 32;

/// Responses of this size are worth a message of their own.
pub(super) const HELD_BYTES_MAX: usize = 128 << 10;

/// A stream stops yielding after this many yields in a row have found no message. Together they
/// cost about as much as one send.
pub(super) const EMPTY_YIELDS_MAX: u32 = 8;

/// Returns a future that completes after the events that are queued for the calling gRPC thread.
pub type GrpcYield = Arc<dyn Fn() -> BoxFuture<'static, ()> + Send + Sync>;

/// The burst of messages that a stream is reading.
pub(super) struct Burst {
    /// Without it, responses are never held.
    grpc_yield: Option<GrpcYield>,
    yielding: Option<BoxFuture<'static, ()>>,
    /// Whether a message has arrived since the last yield or send began.
    has_new_message: bool,
    /// The yields since the last send.
    yields: u32,
    /// The yields in a row that have found no message.
    empty_yields: u32,
}

impl Burst {
    pub(super) fn new(grpc_yield: Option<GrpcYield>) -> Burst {
        Burst {
            grpc_yield,
            yielding: None,
            has_new_message: false,
            yields: 0,
            empty_yields: EMPTY_YIELDS_MAX,
        }
    }

    /// Records that the stream has taken a message.
    pub(super) fn on_message(&mut self) {
        self.has_new_message = true;
    }

    /// Records that a message has arrived before gRPC had completed the last send.
    pub(super) fn on_overlap(&mut self) {
        self.empty_yields = 0;
    }

    /// Ready when the stream should send its responses, which have `held_bytes` together.
    pub(super) fn poll_end(&mut self, cx: &mut Context<'_>, held_bytes: usize) -> Poll<()> {
        if held_bytes < HELD_BYTES_MAX {
            ready!(self.poll_yields(cx));
        }

        self.yielding = None;
        self.has_new_message = false;
        self.yields = 0;
        Poll::Ready(())
    }

    /// Yields for as long as that finds further messages.
    fn poll_yields(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let Some(grpc_yield) = &self.grpc_yield else {
            return Poll::Ready(());
        };

        loop {
            if let Some(yielding) = &mut self.yielding {
                ready!(yielding.poll_unpin(cx));

                self.empty_yields = match self.has_new_message {
                    true => 0,
                    false => self.empty_yields + 1,
                };
            }

            let is_worthwhile = self.yields < YIELDS_MAX && self.empty_yields < EMPTY_YIELDS_MAX;
            if !self.has_new_message || !is_worthwhile {
                return Poll::Ready(());
            }

            self.yielding = Some(grpc_yield());
            self.has_new_message = false;
            self.yields += 1;
        }
    }
}
