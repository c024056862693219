//! The queue of responses of one stream that have not been sent yet.
//!
//! The thread that executes a sub-request pushes its response here. The stream's task takes all of
//! them at once, and releases their bytes after gRPC has sent them. Until then the bytes count
//! against a limit and against the connection's share, and a pool task that produces responses
//! waits while the limit is exceeded. Must never: block a thread, or lose a response.
//!
//! A message carries all ready responses, up to a count and a size: see [`pack`].

use std::collections::VecDeque;
use std::task::{Context, Poll, Waker};

use futures::task::AtomicWaker;
use kvproto::tikvpb::{
    BatchCommandsResponse, BatchCommandsResponse_Response,
    BatchCommandsResponse_Response_oneof_cmd as Response,
};
use parking_lot::Mutex;
use runtime::Sleep;
use runtime::quota::Reservation;
use storage::Readiness;

use super::RESPONSE_BYTES_MAX;
use super::dispatch::Kind;
use crate::call::Call;
use crate::connection::{Connection, LARGE_RESPONSE};

/// Maximum responses and bytes per message: more would only delay its first responses.
pub(super) const MESSAGE_RESPONSES_MAX: usize = 1024;
pub(super) const MESSAGE_BYTES_MAX: usize = 2 << 20;

/// The response to a sub-request. For an unsupported command, `response` and `call` are `None`.
pub(super) struct Reply {
    pub(super) id: u64,
    pub(super) kind: Kind,
    /// The size of the request, which the stream accounts for until it sees this reply.
    pub(super) request_bytes: usize,
    pub(super) response: Option<Response>,
    /// The encoded size in a message.
    pub(super) bytes: usize,
    /// The request counts as in flight until this is dropped.
    pub(super) call: Option<Call>,
}

/// The accounting for the message that gRPC is sending.
#[derive(Default)]
pub(super) struct Sent {
    pub(super) replies: usize,
    pub(super) bytes: usize,
    /// In flight until the message has been sent.
    pub(super) calls: Vec<Call>,
    /// The message includes a `GetHealthFeedback` response; clients read the feedback from the
    /// message itself.
    pub(super) has_health_request: bool,
    /// When the client must have accepted the message. Set only while much is unsent.
    pub(super) deadline: Option<Sleep>,
}

impl Sent {
    /// Resets the accounting after the message has been sent.
    pub(super) fn clear(&mut self) {
        self.calls.clear();
        self.deadline = None;
        (self.replies, self.bytes, self.has_health_request) = (0, 0, false);
    }
}

/// Builds a message from `ready`, with at most `bytes_max` bytes of responses but at least one
/// response. Records its contents in `sent`.
pub(super) fn pack(
    ready: &mut VecDeque<Reply>,
    bytes_max: usize,
    sent: &mut Sent,
) -> BatchCommandsResponse {
    let mut message = BatchCommandsResponse::default();
    let bytes_max = MESSAGE_BYTES_MAX.min(bytes_max);
    while let Some(next) = ready.front() {
        let full = sent.replies >= MESSAGE_RESPONSES_MAX || sent.bytes + next.bytes > bytes_max;
        if full && sent.replies > 0 {
            break;
        }
        let Some(reply) = ready.pop_front() else {
            break;
        };
        sent.replies += 1;
        sent.bytes += reply.bytes;
        sent.calls.extend(reply.call);
        sent.has_health_request |= matches!(reply.response, Some(Response::GetHealthFeedback(_)));
        let mut response = BatchCommandsResponse_Response::default();
        response.cmd = reply.response;
        message.mut_responses().push(response);
        message.mut_request_ids().push(reply.id);
    }
    message
}

/// The unsent responses of one stream, shared with the tasks that produce them.
pub(super) struct ReplyQueue {
    connection: Connection,
    state: Mutex<State>,
    /// The stream's task.
    stream: AtomicWaker,
}

struct State {
    ready: Vec<Reply>,
    /// The size of all responses that gRPC has not sent, including those the stream has taken.
    bytes: usize,
    /// Pool tasks that wait for capacity.
    waiting: Vec<Waker>,
    /// The stream is closed and needs no more responses.
    closed: bool,
    /// The part of the connection's share that covers `bytes`.
    charge: Reservation,
}

impl State {
    /// Charges the unsent bytes in whole steps, so that a stream with small responses never touches
    /// the counters that all threads share.
    fn update_charge(&mut self) {
        let unsent = if self.closed { 0 } else { self.bytes };
        self.charge.force_resize(unsent - unsent % LARGE_RESPONSE);
    }
}

impl ReplyQueue {
    pub(super) fn new(connection: Connection) -> ReplyQueue {
        let state = State {
            ready: Vec::new(),
            bytes: 0,
            waiting: Vec::new(),
            closed: false,
            charge: connection.charge(0),
        };

        ReplyQueue {
            connection,
            state: Mutex::new(state),
            stream: AtomicWaker::new(),
        }
    }

    /// Returns the connection of the stream.
    pub(super) fn connection(&self) -> &Connection {
        &self.connection
    }

    /// Returns whether the stream may produce another response.
    pub(super) fn has_room(&self) -> bool {
        self.has_room_at(self.bytes())
    }

    /// A stream with few unsent bytes has room whatever its connection holds. So a stream only ever
    /// waits for its own messages to be sent, and no other stream has to wake it.
    fn has_room_at(&self, unsent_bytes: usize) -> bool {
        if unsent_bytes < LARGE_RESPONSE {
            return true;
        }
        unsent_bytes < RESPONSE_BYTES_MAX && !self.connection.is_over_share()
    }

    /// Adds a response; [`ReplyQueue::wake`] notifies the stream.
    pub(super) fn push(&self, reply: Reply) {
        let mut state = self.state.lock();
        state.bytes = state.bytes.saturating_add(reply.bytes);
        state.update_charge();
        state.ready.push(reply);
    }

    /// Wakes the stream's task.
    pub(super) fn wake(&self) {
        self.stream.wake();
    }

    /// Registers the stream's waker. Call it before checking the queue, so that no wakeup is lost.
    pub(super) fn register(&self, waker: &Waker) {
        self.stream.register(waker);
    }

    /// Moves all responses to the end of `to`. Their bytes still count against the limit.
    pub(super) fn take(&self, to: &mut VecDeque<Reply>) {
        let mut state = self.state.lock();
        to.extend(state.ready.drain(..));
    }

    /// Returns the bytes that count against the limit.
    pub(super) fn bytes(&self) -> usize {
        self.state.lock().bytes
    }

    /// Ready when there is capacity for another response, or the stream is closed.
    pub(super) fn poll_room(&self, cx: &mut Context<'_>) -> Poll<Readiness> {
        let mut state = self.state.lock();
        if state.closed {
            return Poll::Ready(Readiness::Gone);
        }
        if self.has_room_at(state.bytes) {
            return Poll::Ready(Readiness::Free);
        }
        state.waiting.push(cx.waker().clone());
        Poll::Pending
    }

    /// Releases the bytes of responses that gRPC has sent.
    pub(super) fn release(&self, bytes: usize) {
        let waiting = {
            let mut state = self.state.lock();
            state.bytes = state.bytes.saturating_sub(bytes);
            state.update_charge();

            if !self.has_room_at(state.bytes) {
                return;
            }
            std::mem::take(&mut state.waiting)
        };
        waiting.into_iter().for_each(Waker::wake);
    }

    /// Closes the queue: no more responses are needed.
    pub(super) fn close(&self) {
        let waiting = {
            let mut state = self.state.lock();
            state.closed = true;
            state.update_charge();
            std::mem::take(&mut state.waiting)
        };
        waiting.into_iter().for_each(Waker::wake);
    }
}

#[cfg(test)]
mod tests {
    use futures::task::noop_waker;
    use runtime::Stepper;
    use runtime::quota::Quota;

    use super::*;
    use crate::connection::Connections;

    fn queue() -> ReplyQueue {
        let quota = Quota::root("unread-responses", 8 * RESPONSE_BYTES_MAX);
        let connections = Connections::new(quota, Stepper::new(1).runtime().timer);
        ReplyQueue::new(connections.get("test"))
    }

    fn reply(bytes: usize) -> Reply {
        Reply {
            id: 1,
            kind: Kind::Ordinary,
            request_bytes: 0,
            response: None,
            bytes,
            call: None,
        }
    }

    #[test]
    fn producers_wait_while_unsent_bytes_exceed_the_limit() {
        let replies = queue();
        let waker = noop_waker();
        let mut cx = Context::from_waker(&waker);
        assert_eq!(replies.poll_room(&mut cx), Poll::Ready(Readiness::Free));
        replies.push(reply(RESPONSE_BYTES_MAX));
        assert!(replies.poll_room(&mut cx).is_pending());
        let mut taken = VecDeque::new();
        replies.take(&mut taken);
        assert_eq!(taken.len(), 1);
        assert!(replies.poll_room(&mut cx).is_pending(), "taken is not sent");
        replies.release(1);
        assert_eq!(replies.poll_room(&mut cx), Poll::Ready(Readiness::Free));
        assert_eq!(replies.bytes(), RESPONSE_BYTES_MAX - 1);
    }

    #[test]
    fn closing_the_queue_wakes_waiting_producers() {
        let replies = queue();
        let waker = noop_waker();
        let mut cx = Context::from_waker(&waker);
        replies.push(reply(RESPONSE_BYTES_MAX));
        assert!(replies.poll_room(&mut cx).is_pending());
        replies.close();
        assert_eq!(replies.poll_room(&mut cx), Poll::Ready(Readiness::Gone));
    }
}
