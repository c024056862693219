//! BatchCommands: one stream that multiplexes the requests of many callers.
//!
//! A client sends messages of requests with ids, and expects exactly one response for each id, in
//! any order and grouping. One task serves a stream, on the thread to which gRPC bound it:
//!
//! 1. *Receive.* The task reads a message, rejects it entirely if it is invalid as a whole, and
//!    starts its sub-requests. It serves the gets of a small message inline, if their keys are in
//!    memory. Other gets are grouped into runs for the read pool ([`runs`]). Every other command
//!    starts in the storage at once and the task only awaits its result, so no sub-request needs a
//!    task of its own here. Small commands execute inline while there are few, and in the pool
//!    while there are many.
//! 2. *Gather.* Runs push their responses into [`replies::ReplyQueue`] and wake the task; the other
//!    futures wake it themselves.
//! 3. *Send.* All ready responses go out as one message, once the task has read the messages that
//!    have already arrived ([`burst`]) and the transport has accepted the previous one. So an idle
//!    stream responds at once and a busy one in large messages, with no timer to tune.
//!
//! *Backpressure.* The task stops reading messages, which triggers gRPC flow control, while too
//! many requests are outstanding or too many request or response bytes are held. The excess of a
//! message waits, or is rejected with `ServerIsBusy` if the store's backlog is too large
//! ([`backlog`]). Only a few reads with potentially large responses run at a time. The others are
//! queued ([`bulk`]) without delaying later requests, which may include a commit that other
//! transactions wait for. A run pauses between two gets while too many response bytes are unsent.
//! All streams of a connection also share a budget, and a stream whose client stops reading is
//! cancelled ([`crate::connection`]). So such a client blocks no other client.
//!
//! *Deadlines.* The time that a request waits before it starts, in the transports ([`transit`]) or
//! in a queue, counts against the client's time budget. A request that has waited too long is
//! rejected ([`deadline`]), so that overload does not make every response late.
//!
//! *Termination.* When the client half-closes or the server stops, the client still gets all
//! responses and then OK; another status would make some clients discard responses that they have
//! not processed. A message that is invalid as a whole ends the stream with INVALID_ARGUMENT, and
//! none of its requests starts; in a message too large to be decoded at once, no request after the
//! invalid one starts. A write whose outcome depends on other stores ends the stream with
//! UNAVAILABLE ([`broken`](crate::call::broken)). In every case, even if the client has
//! disconnected, started requests run to completion before the task exits.

mod backlog;
mod bulk;
mod burst;
mod deadline;
mod dispatch;
mod replies;
mod runs;
mod transit;

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use api_version::KvFormat;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, Sink, SinkExt as _, Stream, StreamExt as _};
use grpcio::{DuplexSink, RequestStream, RpcStatus, RpcStatusCode, WriteFlags};
use kv::Engine;
use kvproto::bounded;
use kvproto::kvrpcpb::{GetRequest, RawGetRequest};
use kvproto::tikvpb::{
    BatchCommandsRequest, BatchCommandsRequest_Request_oneof_cmd as Request, BatchCommandsResponse,
    BatchCommandsResponse_Response_oneof_cmd as Response,
};
use lock_manager::LockManager;
use runtime::{Instant, deferrable, with_deferred_wakeups};
use security::Caller;
use storage::{GetCommand, RawGetCommand};

use crate::connection::LARGE_RESPONSE;
use crate::message::Request as _;
use crate::rpc_table::{self, RpcId};
use crate::service::Service;
use crate::{authorization, metrics, raw, txn};

pub(crate) use backlog::WaitingBytes;
use backlog::{Backlog, Entry};
use bulk::BulkReads;
use burst::Burst;
pub use burst::GrpcYield;
use deadline::Late;
pub(crate) use dispatch::CARRIED;
use dispatch::{Kind, Slot};
use replies::{Reply, ReplyQueue, Sent};
use runs::Run;
use transit::Transit;

/// Maximum number of started requests per stream whose responses have not been sent. It is large
/// because some of them may wait for locks that later requests on the same stream release.
const REQUESTS_MAX: usize = 8192;
/// Commands start in the pool while more than this number of requests are outstanding.
const AT_ONCE_MAX: usize = 16;
/// The gets of a message with more requests go to the read pool, even if they are cached. The two
/// thread switches of a run then cost little for each get, and the pool has more threads.
const INLINE_MESSAGE_MAX: usize = runs::RUN_MAX;
/// Maximum total size of started requests. One message can exceed it.
const REQUEST_BYTES_MAX: usize = 8 << 20;
/// Maximum total size of unsent responses. It can be exceeded by one response per read pool thread,
/// plus the bulk reads in flight.
const RESPONSE_BYTES_MAX: usize = 8 << 20;
/// The size of a message besides its responses.
const MESSAGE_FRAME: usize = 128;
/// Interval between health feedback messages on a stream.
const FEEDBACK_EVERY: Duration = Duration::from_secs(1);

const RPC: RpcId = rpc_table::live("batch_commands");
const GET: RpcId = rpc_table::live("kv_get");
const RAW_GET: RpcId = rpc_table::live("raw_get");

/// How a stream ends.
#[derive(Clone, Debug)]
enum End {
    /// With OK, once all responses have been sent.
    AfterResponses,
    /// With this status, immediately.
    Now(RpcStatus),
    /// The client has disconnected, or has stopped reading. The call is cancelled.
    Gone,
}

/// An event for the task, other than from its client or the read pool.
enum Event {
    Reply(Reply),
    /// A response that must not be sent: the stream ends with this status instead.
    Broken(Reply, Box<RpcStatus>),
    /// The server accepts no more requests.
    Closing,
}

/// The state of one stream. It must always be polled with the same request stream and sink.
struct Session<E: Engine, L: LockManager, F: KvFormat> {
    service: Service<E, L, F>,
    /// The service used under load, which runs commands in the pool.
    pooled_service: Service<E, L, F>,
    peer: String,
    /// `None` without TLS.
    caller: Option<Caller>,
    /// The unstarted requests of the last message, and its arrival time.
    backlog: Backlog,
    arrived: Instant,
    transit: Transit,
    /// Whether the last message is small enough for its gets to be tried on this thread.
    tries_inline_gets: bool,
    gets: Run<GetCommand>,
    raw_gets: Run<RawGetCommand>,
    pending: FuturesUnordered<BoxFuture<'static, Event>>,
    replies: Arc<ReplyQueue>,
    ready: VecDeque<Reply>,
    burst: Burst,
    sent: Sent,
    /// Requests that are started or queued and whose response has not been sent.
    outstanding: usize,
    /// The size of the started or queued requests that have no response yet.
    request_bytes: usize,
    /// The number of those requests that may wait for a lock.
    lock_requests: usize,
    /// Reads with large responses, including the queued ones.
    bulk: BulkReads,
    feedback_due: Instant,
    end: Option<End>,
}

/// Serves a stream until it ends.
pub(crate) async fn serve<E: Engine, L: LockManager, F: KvFormat>(
    service: Service<E, L, F>,
    peer: String,
    caller: Option<Caller>,
    mut requests: RequestStream<BatchCommandsRequest>,
    mut sink: DuplexSink<BatchCommandsResponse>,
) {
    let mut session = Session::new(service, peer, caller);

    // A Raft round wakes the stream once, after its last response. A gRPC task keeps its waker.
    let waker = poll_fn(|cx| Poll::Ready(deferrable(cx.waker()))).await;
    let end =
        poll_fn(|_| session.poll(&mut Context::from_waker(&waker), &mut requests, &mut sink)).await;

    let close = async {
        // The client may have disconnected in the meantime.
        let _ = match end {
            End::AfterResponses => sink.close().await,
            End::Now(status) => {
                metrics::failed(RPC);
                sink.fail(status).await
            }
            End::Gone => {
                drop(sink);
                Ok(())
            }
        };
    };
    // Run concurrently: a client that does not read must not keep started commands from finishing
    // and releasing their latches.
    futures::join!(close, session.drain());
    // Dropping the request stream before the status is sent would cancel the call.
    drop(requests);
}

impl<E: Engine, L: LockManager, F: KvFormat> Session<E, L, F> {
    fn new(service: Service<E, L, F>, peer: String, caller: Option<Caller>) -> Self {
        let closing = service.in_flight.closing().map(|()| Event::Closing);
        let now = service.clock.now();
        let waiting = service.waiting_bytes.clone();
        let connection = service.connections.get(&peer);

        Session {
            pooled_service: service.clone().in_pool(),
            burst: Burst::new(service.grpc_yield.clone()),
            service,
            peer,
            caller,
            backlog: Backlog::new(Default::default(), Vec::new(), &waiting),
            arrived: now,
            transit: Transit::default(),
            tries_inline_gets: false,
            gets: Run::default(),
            raw_gets: Run::default(),
            pending: FuturesUnordered::from_iter([closing.boxed()]),
            replies: Arc::new(ReplyQueue::new(connection)),
            ready: VecDeque::new(),
            sent: Sent::default(),
            outstanding: 0,
            request_bytes: 0,
            lock_requests: 0,
            bulk: BulkReads::default(),
            feedback_due: now,
            end: None,
        }
    }

    fn poll(
        &mut self,
        cx: &mut Context<'_>,
        requests: &mut (impl Stream<Item = grpcio::Result<BatchCommandsRequest>> + Unpin),
        sink: &mut (impl Sink<(BatchCommandsResponse, WriteFlags), Error = grpcio::Error> + Unpin),
    ) -> Poll<End> {
        self.replies.register(cx.waker());
        loop {
            // New commands submit their writes here, which should share a Raft round.
            with_deferred_wakeups(|| self.gather(cx));

            let sink_free = match self.poll_send(cx, sink) {
                Poll::Ready(Ok(())) => true,
                Poll::Ready(Err(error)) => {
                    tracing::debug!(%error, peer = self.peer, "batch commands client disconnected");
                    return Poll::Ready(End::Gone);
                }
                Poll::Pending => false,
            };

            if self.poll_stall(cx).is_ready() {
                self.replies.connection().log_stall();
                return Poll::Ready(End::Gone);
            }

            match &self.end {
                Some(End::Gone) => return Poll::Ready(End::Gone),
                // The status must not overtake a message.
                Some(end @ End::Now(_)) if sink_free => return Poll::Ready(end.clone()),
                Some(end @ End::AfterResponses)
                    if sink_free && self.outstanding == 0 && self.backlog.is_empty() =>
                {
                    return Poll::Ready(end.clone());
                }
                _ => {}
            }
            if !self.take_in(cx, requests) {
                return Poll::Pending;
            }
        }
    }

    /// Runs the started requests to completion and discards their responses.
    async fn drain(&mut self) {
        self.replies.close();
        self.outstanding -= self.bulk.abandon();
        poll_fn(|cx| {
            self.replies.register(cx.waker());
            self.gather(cx);
            self.outstanding -= self.ready.len();
            self.ready.clear();
            self.release();
            if self.outstanding == 0 {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        })
        .await;
    }

    /// Collects the available responses.
    fn gather(&mut self, cx: &mut Context<'_>) {
        while let Poll::Ready(Some(event)) = self.pending.poll_next_unpin(cx) {
            match event {
                Event::Reply(reply) => self.replies.push(reply),
                Event::Broken(reply, status) => {
                    self.replies.push(reply);
                    self.end = Some(End::Now(*status));
                }
                Event::Closing => self.end = self.end.take().or(Some(End::AfterResponses)),
            }
        }
        let known = self.ready.len();
        self.replies.take(&mut self.ready);
        for reply in self.ready.range(known..) {
            self.request_bytes -= reply.request_bytes;
            match reply.kind {
                Kind::Bulk => self.bulk.completed(),
                Kind::Lock => self.lock_requests -= 1,
                Kind::Begin | Kind::End | Kind::Ordinary => {}
            }
        }
    }

    /// Sends responses while gRPC accepts messages. Ready when all have been sent.
    fn poll_send(
        &mut self,
        cx: &mut Context<'_>,
        sink: &mut (impl Sink<(BatchCommandsResponse, WriteFlags), Error = grpcio::Error> + Unpin),
    ) -> Poll<grpcio::Result<()>> {
        loop {
            // Poll even with nothing to send: this is how the end of the call is detected.
            futures::ready!(sink.poll_ready_unpin(cx))?;
            self.release();
            if self.ready.is_empty() || matches!(self.end, Some(End::Now(_))) {
                return Poll::Ready(Ok(()));
            }

            // A stream that is ending takes no further message.
            if self.end.is_none() {
                futures::ready!(self.burst.poll_end(cx, self.replies.bytes()));
            }

            let message = self.compose();
            // If more follows, the transport may buffer this message before writing to the socket.
            let flags = WriteFlags::default().buffer_hint(!self.ready.is_empty());
            sink.start_send_unpin((message, flags))?;
        }
    }

    /// Ready when the client has left a message unread for too long. A stream that holds little
    /// memory has no deadline, which keeps the timer off the path of small requests.
    fn poll_stall(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let is_sending = self.sent.replies > 0;
        if !is_sending || self.replies.bytes() < LARGE_RESPONSE {
            return Poll::Pending;
        }

        let connection = self.replies.connection();
        let message_bytes = self.sent.bytes;
        self.sent
            .deadline
            .get_or_insert_with(|| connection.send_deadline(message_bytes))
            .poll_unpin(cx)
    }

    /// Releases the accounting of the message that was just sent.
    fn release(&mut self) {
        if self.sent.replies > 0 {
            self.outstanding -= self.sent.replies;
            self.replies.release(self.sent.bytes);
            self.sent.clear();
        }
    }

    /// Builds a message from as many ready responses as fit.
    fn compose(&mut self) -> BatchCommandsResponse {
        let bytes_max = self.response_bytes_max();
        let mut message = replies::pack(&mut self.ready, bytes_max, &mut self.sent);
        metrics::batch_sent(self.sent.replies);
        let now = self.service.clock.now();
        if self.sent.has_health_request || now >= self.feedback_due {
            self.feedback_due = now + FEEDBACK_EVERY;
            message.set_health_feedback(self.service.feedback.message());
        }
        message.set_tikv_send_time_ns(self.service.clock.unix_nanos());
        message
    }

    /// Returns the size of the largest response that fits into a message.
    fn response_bytes_max(&self) -> usize {
        self.service.message_bytes_max.saturating_sub(MESSAGE_FRAME)
    }

    /// Reads messages and starts their requests while there is capacity. Returns whether anything
    /// was started or ended.
    fn take_in(
        &mut self,
        cx: &mut Context<'_>,
        requests: &mut (impl Stream<Item = grpcio::Result<BatchCommandsRequest>> + Unpin),
    ) -> bool {
        let mut changed = false;
        loop {
            changed |= self.start_backlog();
            if self.end.is_some() || !self.backlog.is_empty() || !self.has_capacity() {
                return changed;
            }
            let Poll::Ready(next) = requests.poll_next_unpin(cx) else {
                return changed;
            };
            changed = true;
            match next {
                Some(Ok(message)) => {
                    if let Err(status) = self.take(message) {
                        self.end = Some(End::Now(status));
                    }
                }
                Some(Err(grpcio::Error::Codec(error))) => {
                    self.end = Some(End::Now(invalid(format!("malformed message: {error}"))));
                }
                Some(Err(_)) => self.end = Some(End::Gone),
                None => self.end = Some(End::AfterResponses),
            }
        }
    }

    /// Starts the requests of a message, or fails if the message is invalid as a whole.
    fn take(&mut self, mut message: BatchCommandsRequest) -> Result<(), RpcStatus> {
        let undecoded = bounded::undecoded(&mut message);
        let requests = message.get_requests().len() + undecoded.len();
        let ids = message.get_request_ids().len();
        metrics::batch_received(requests);
        if requests != ids {
            return Err(invalid(format!(
                "{requests} requests with {ids} request ids"
            )));
        }
        let mut contexts = message
            .get_requests()
            .iter()
            .filter_map(|request| dispatch::request_context(request.cmd.as_ref()?));
        if let Some(status) =
            contexts.find_map(|request_context| self.service.wrong_cluster(request_context))
        {
            return Err(status);
        }

        self.burst.on_message();
        if self.sent.replies > 0 {
            self.burst.on_overlap();
        }

        self.arrived = self.service.clock.now();
        let sent_ns = message.get_client_send_time_ns();
        self.transit.take_in(sent_ns, self.arrived);
        self.tries_inline_gets = requests <= INLINE_MESSAGE_MAX;
        self.backlog = Backlog::new(message, undecoded, &self.service.waiting_bytes);
        self.start_backlog();
        if !self.backlog.is_empty() {
            self.hold_backlog();
        }
        Ok(())
    }

    fn has_capacity(&self) -> bool {
        self.outstanding < REQUESTS_MAX
            && self.request_bytes < REQUEST_BYTES_MAX
            && self.replies.has_room()
    }

    /// Starts requests from the backlog and queued bulk reads while there is capacity. Returns
    /// whether it started any.
    fn start_backlog(&mut self) -> bool {
        let before = self.outstanding;
        let now = self.service.clock.now();
        while !matches!(self.end, Some(End::Now(_)))
            && self.has_capacity()
            && let Some(entry) = self.backlog.next()
        {
            self.begin(entry, now);
        }
        let mut changed = self.outstanding > before;
        while self.replies.has_room()
            && let Some((slot, read)) = self.bulk.next(now)
        {
            self.start(slot, Some(read));
            changed = true;
        }
        self.start_gets();
        self.start_raw_gets();
        changed
    }

    /// Keeps the requests that could not start, up to the store's backlog limit. The rest is
    /// rejected, except for requests that finish transactions: they are small and free resources.
    fn hold_backlog(&mut self) {
        self.backlog.wait();
        // The backlog may be as large as the quota for requests in flight.
        let max = self.service.storage.memory_quota().capacity();
        while let Some(entry) = self.backlog.give_up(max) {
            let mut slot = self.slot(&entry);
            if slot.kind == Kind::End {
                self.begin(entry, self.arrived);
                continue;
            }
            slot.kind = Kind::Ordinary;
            slot.late = Some(Late::NoMemory);
            self.count(&slot);
            self.start(slot, entry.cmd);
        }
    }

    fn slot(&self, entry: &Entry) -> Slot {
        Slot {
            id: entry.id,
            kind: entry.cmd.as_ref().map_or(Kind::Ordinary, Kind::of),
            request_bytes: entry.bytes,
            arrived: self.arrived,
            in_transit: self.transit.waited(),
            late: None,
            response_bytes_max: self.response_bytes_max(),
        }
    }

    fn count(&mut self, slot: &Slot) {
        self.outstanding += 1;
        self.request_bytes += slot.request_bytes;
        self.lock_requests += usize::from(slot.kind == Kind::Lock);
    }

    /// Starts a request at `now`, or queues it behind others of its kind.
    fn begin(&mut self, mut entry: Entry, now: Instant) {
        if entry.is_new
            && let Some(request_context) = entry.cmd.as_ref().and_then(dispatch::request_context)
            && let Some(status) = self.service.wrong_cluster(request_context)
        {
            self.end = Some(End::Now(status));
            return;
        }
        let mut slot = self.slot(&entry);
        self.count(&slot);
        match (slot.kind, entry.cmd.take()) {
            (Kind::Bulk, Some(read)) => self.bulk.push(slot, read),
            (_, mut cmd) => {
                if let Some(cmd) = &mut cmd {
                    slot.spend(cmd, now);
                }
                self.start(slot, cmd);
            }
        }
    }

    fn start(&mut self, slot: Slot, cmd: Option<Request>) {
        match cmd {
            Some(Request::Get(request)) => self.start_get(slot, request),
            Some(Request::RawGet(request)) => self.start_raw_get(slot, request),
            Some(Request::Empty(request)) => self.replies.push(slot.reply_empty(&request)),
            Some(cmd) => self.start_command(slot, cmd),
            None => self.replies.push(slot.reply_unserved()),
        }
    }

    fn start_command(&mut self, slot: Slot, cmd: Request) {
        let service = match self.is_under_load() {
            true => &self.pooled_service,
            false => &self.service,
        };

        match service.start_batched(slot, cmd, &self.peer, self.caller.as_mut()) {
            Some(reply) => self.pending.push(reply),
            None => self.replies.push(slot.reply_unserved()),
        }
    }

    fn start_get(&mut self, slot: Slot, request: GetRequest) {
        let peer = self.peer.clone();
        let call = self.service.begin(GET, &request, slot.arrived, peer);

        if let Some(error) = slot.rejection().or_else(|| request.check().err()) {
            let response = call.reject(error);
            self.replies.push(slot.reply(call, response, Response::Get));
            return;
        }

        if let Some(caller) = &mut self.caller
            && let Some(response) = authorization::rejection(&call, caller, &request)
        {
            self.replies.push(slot.reply(call, response, Response::Get));
            return;
        }

        let command = txn::get_command(request, call.tracker());
        if self.tries_inline_gets
            && let Some(found) = self.service.storage.try_get(&command)
        {
            let response = txn::get_response(call.region_id(), found);
            self.replies.push(slot.reply(call, response, Response::Get));
            return;
        }

        if self.gets.push(slot, call, command) {
            self.start_gets();
        }
    }

    fn start_raw_get(&mut self, slot: Slot, request: RawGetRequest) {
        let peer = self.peer.clone();
        let call = self.service.begin(RAW_GET, &request, slot.arrived, peer);

        if let Some(error) = slot.rejection() {
            let response = call.reject(error);
            self.replies
                .push(slot.reply(call, response, Response::RawGet));
            return;
        }

        if let Some(caller) = &mut self.caller
            && let Some(response) = authorization::rejection(&call, caller, &request)
        {
            self.replies
                .push(slot.reply(call, response, Response::RawGet));
            return;
        }

        let command = raw::get_command(request, call.tracker());
        if self.tries_inline_gets
            && let Some(found) = self.service.storage.try_raw_get(&command)
        {
            let response = raw::get_response(call.region_id(), found);
            self.replies
                .push(slot.reply(call, response, Response::RawGet));
            return;
        }

        if self.raw_gets.push(slot, call, command) {
            self.start_raw_gets();
        }
    }

    /// Returns whether the next command must run in the pool. The stream's task executes small
    /// commands inline while there are few. If it did so under load it would read the next message
    /// late, and no limit or deadline sees the requests waiting in the transport: all would be late
    /// and none rejected.
    fn is_under_load(&self) -> bool {
        // Lock waiters use no thread.
        let waiters = self.service.storage.scheduler().lock_waiters();
        self.outstanding - self.lock_requests.min(waiters) > AT_ONCE_MAX
    }

    fn start_gets(&mut self) {
        if !self.gets.is_empty() {
            let clock = &self.service.clock;
            let (commands, consumer) =
                self.gets
                    .take(&self.replies, clock, txn::get_response, Response::Get);
            self.service.storage.get_run(commands, consumer);
        }
    }

    fn start_raw_gets(&mut self) {
        if !self.raw_gets.is_empty() {
            let clock = &self.service.clock;
            let (commands, consumer) =
                self.raw_gets
                    .take(&self.replies, clock, raw::get_response, Response::RawGet);
            self.service.storage.raw_get_run(commands, consumer);
        }
    }
}

fn invalid(reason: String) -> RpcStatus {
    RpcStatus::with_message(RpcStatusCode::INVALID_ARGUMENT, reason)
}

#[cfg(test)]
mod tests;
