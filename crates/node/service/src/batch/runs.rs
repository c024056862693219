//! Executes the point gets of one message in groups, called runs.
//!
//! Dispatching a task to another thread takes longer than most gets. So the gets that the stream
//! does not serve inline go to the read pool in runs that share a snapshot. The pool thread builds
//! the responses and pushes each to the stream's queue as soon as it is ready. It wakes the stream
//! at the end of the run, or earlier if the run is slow: a stream woken for each response would
//! send each in its own message.

use std::marker::PhantomData;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use kvproto::tikvpb::BatchCommandsResponse_Response_oneof_cmd as Response;
use protobuf::Message;
use runtime::{Clock, Instant};
use storage::{Readiness, RunConsumer};

use super::dispatch::Slot;
use super::replies::ReplyQueue;
use crate::call::Call;
use crate::message;

/// Maximum gets per run: enough to amortize the dispatch, and few enough that the runs of a full
/// message use several threads.
pub(super) const RUN_MAX: usize = 32;

/// How long a response may wait for the end of its run.
const WAKE_AFTER: Duration = Duration::from_micros(500);

/// Gets of one kind that have been collected but not dispatched yet.
pub(super) struct Run<C> {
    commands: Vec<C>,
    items: Vec<(Slot, Call)>,
}

impl<C> Default for Run<C> {
    fn default() -> Self {
        Run {
            commands: Vec::new(),
            items: Vec::new(),
        }
    }
}

impl<C> Run<C> {
    /// Adds a get. Returns whether the run is full.
    pub(super) fn push(&mut self, slot: Slot, call: Call, command: C) -> bool {
        self.commands.push(command);
        self.items.push((slot, call));
        self.commands.len() >= RUN_MAX
    }

    /// Returns whether there is nothing to dispatch.
    pub(super) fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }

    /// Returns the commands and the consumer of their results, and empties the run.
    pub(super) fn take<T: 'static, Resp: message::Response + Message>(
        &mut self,
        replies: &Arc<ReplyQueue>,
        clock: &Clock,
        respond: fn(u64, storage::Result<T>) -> Resp,
        case: fn(Resp) -> Response,
    ) -> (Vec<C>, impl RunConsumer<T> + use<C, T, Resp>) {
        let consumer = Consumer {
            items: std::mem::take(&mut self.items).into_iter(),
            replies: replies.clone(),
            clock: clock.clone(),
            woken: clock.now(),
            respond,
            case,
            result: PhantomData,
        };
        (std::mem::take(&mut self.commands), consumer)
    }
}

/// Converts the results of a run into responses.
struct Consumer<T, Resp: message::Response + Message> {
    items: std::vec::IntoIter<(Slot, Call)>,
    replies: Arc<ReplyQueue>,
    clock: Clock,
    /// When the stream was last woken.
    woken: Instant,
    respond: fn(u64, storage::Result<T>) -> Resp,
    case: fn(Resp) -> Response,
    result: PhantomData<fn(T)>,
}

impl<T, Resp: message::Response + Message> Consumer<T, Resp> {
    fn reply(&mut self, result: storage::Result<T>) {
        let Some((slot, call)) = self.items.next() else {
            return;
        };
        let response = (self.respond)(call.region_id(), result);
        self.replies.push(slot.reply(call, response, self.case));
    }
}

impl<T, Resp> RunConsumer<T> for Consumer<T, Resp>
where
    T: 'static,
    Resp: message::Response + Message,
{
    fn poll_room(&mut self, cx: &mut Context<'_>) -> Poll<Readiness> {
        let readiness = self.replies.poll_room(cx);
        if readiness.is_pending() {
            // The queued responses must be sent to free capacity.
            self.replies.wake();
        }
        readiness
    }

    fn consume(&mut self, result: storage::Result<T>) {
        self.reply(result);
        let now = self.clock.now();
        if now.saturating_duration_since(self.woken) >= WAKE_AFTER {
            self.woken = now;
            self.replies.wake();
        }
    }

    /// Responses may be reordered, because clients match them by request id.
    fn set_aside(&mut self) -> Option<Box<dyn RunConsumer<T>>> {
        let next: Vec<_> = self.items.next().into_iter().collect();
        Some(Box::new(Consumer {
            items: next.into_iter(),
            replies: self.replies.clone(),
            clock: self.clock.clone(),
            woken: self.woken,
            respond: self.respond,
            case: self.case,
            result: PhantomData,
        }))
    }
}

/// Gives every request a response, even if the pool stopped or the run panicked.
impl<T, Resp: message::Response + Message> Drop for Consumer<T, Resp> {
    fn drop(&mut self) {
        while self.items.len() > 0 {
            self.reply(Err(storage::Error::Closed));
        }
        self.replies.wake();
    }
}
