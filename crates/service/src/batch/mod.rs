//! BatchCommands: one stream that carries the requests of many callers.
//!
//! A client sends messages of numbered requests and expects exactly one answer for each number, in
//! any order and grouping. One task serves a stream, on the thread to which gRPC bound it:
//!
//! 1. *Take in.* It takes a message, refuses it as a whole if it is wrong as a whole, and starts its
//!    sub-requests. Gets are gathered into runs for the read pool ([`runs`]); every other command
//!    starts in the storage at once, and the task only waits for its outcome, so no sub-request costs
//!    a task of its own on this side. Small commands are decided here while there are few, and in the
//!    pool while there are many.
//! 2. *Gather.* Runs put their answers into [`answers::Answers`] and wake the task; the other futures
//!    wake it themselves.
//! 3. *Send.* Whatever is ready goes out as one message, unless the previous one is still on its way
//!    into the transport; what becomes ready meanwhile forms the next message. So an idle stream
//!    answers at once and a busy one in large messages, and there is no timer to tune.
//!
//! A get crosses two threads: from gRPC to the read pool, and with its neighbours back.
//!
//! *Bounds.* New messages are left to gRPC, and with it to the client's flow control, while too many
//! requests are without answer, or too many bytes of requests or of answers are held. What a message has beyond that
//! waits, or is refused as busy where the store holds too much of it ([`backlog`]). Of reads that
//! may answer with much only a few are under way at a time; the others stand aside ([`bulk`]), and what came
//! after them is not kept waiting: it may be the commit that others wait for. A run of gets waits
//! between two gets while the answers are too many. So a client that does not read costs a bounded
//! amount of memory, and nobody else waits for it.
//!
//! *Time.* What a request has waited before its turn, in the transports ([`transit`]) or aside, is part of what its client
//! allows: it is refused when that is too much ([`lateness`]), so that a flood is not answered late as a whole.
//!
//! *Ends.* When the client has closed its side, or the server stops, the client still gets all
//! answers, and then OK; another status would let some clients forget answers that they have not
//! looked at. A message that is wrong as a whole ends the stream with INVALID_ARGUMENT and none of its
//! requests is begun; of one that is too long to be decoded at once, none after the request that is wrong. A write
//! that other stores decide ends it with UNAVAILABLE ([`broken`](crate::call::broken)). In any case,
//! and also when the client is gone, what was begun runs to its end before the task is over.

mod answers;
mod backlog;
mod bulk;
mod dispatch;
mod lateness;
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
use kvproto::tikvpb::{
    BatchCommandsRequest, BatchCommandsRequest_Request_oneof_cmd as Request, BatchCommandsResponse,
    BatchCommandsResponse_Response_oneof_cmd as Response,
};
use lock_manager::LockManager;
use runtime::Instant;
use storage::{GetCommand, RawGetCommand};

use crate::message::Request as _;
use crate::rpc_table::{self, RpcId};
use crate::service::Service;
use crate::{metrics, raw, txn};

use answers::{Answer, Answers, Sent};
pub(crate) use backlog::WaitingBytes;
use backlog::{Backlog, Entry};
use bulk::BulkReads;
pub(crate) use dispatch::CARRIED;
use dispatch::{Kind, Slot};
use lateness::Late;
use runs::Run;
use transit::Transit;

/// Requests of one stream that are begun and whose answers have not left. Large, because some of
/// them may wait for locks that others of the same stream hold.
const REQUESTS_MAX: usize = 8192;
/// Commands begin in the pool while more requests than this are without answer.
const AT_ONCE_MAX: usize = 16;
/// Bytes of requests that are begun. One message can pass it.
const REQUEST_BYTES_MAX: usize = 8 << 20;
/// Bytes of answers that gRPC has not taken. One answer for each thread of the read pool, and the
/// bulk reads under way, can pass it.
const ANSWER_BYTES_MAX: usize = 8 << 20;
/// What a message takes beside its answers.
const MESSAGE_FRAME: usize = 128;
/// How often a stream hears of the store's health.
const FEEDBACK_EVERY: Duration = Duration::from_secs(1);

const RPC: RpcId = rpc_table::live("batch_commands");
const GET: RpcId = rpc_table::live("kv_get");
const RAW_GET: RpcId = rpc_table::live("raw_get");

/// How a stream ends.
#[derive(Clone, Debug)]
enum End {
    /// With OK, once all answers have left.
    AfterAnswers,
    /// With this status, now.
    Now(RpcStatus),
    /// Nobody is there to hear of it.
    Gone,
}

/// What the task waits for besides its client and its read pool.
enum Event {
    Answer(Answer),
    /// An answer that must not leave: the stream ends with this status instead.
    Broken(Answer, Box<RpcStatus>),
    /// The server takes no more requests.
    Closing,
}

/// One stream. Must be polled with the same ends of it.
struct Session<E: Engine, L: LockManager, F: KvFormat> {
    service: Service<E, L, F>,
    /// The same for commands of which there are many: they run in the pool.
    crowded: Service<E, L, F>,
    peer: String,
    /// What is left of the last message, and when that came.
    backlog: Backlog,
    arrived: Instant,
    transit: Transit,
    gets: Run<GetCommand>,
    raw_gets: Run<RawGetCommand>,
    pending: FuturesUnordered<BoxFuture<'static, Event>>,
    answers: Arc<Answers>,
    ready: VecDeque<Answer>,
    sent: Sent,
    /// Begun or aside, and the answer has not left.
    outstanding: usize,
    /// Of requests that are begun or aside and not answered.
    request_bytes: usize,
    /// Those of them that may wait for a lock.
    lock_requests: usize,
    /// Reads with large answers, those that stand aside included.
    bulk: BulkReads,
    feedback_due: Instant,
    end: Option<End>,
}

/// Serves a stream to its end.
pub(crate) async fn serve<E: Engine, L: LockManager, F: KvFormat>(
    service: Service<E, L, F>,
    peer: String,
    mut requests: RequestStream<BatchCommandsRequest>,
    mut sink: DuplexSink<BatchCommandsResponse>,
) {
    let mut session = Session::new(service, peer);
    let end = poll_fn(|cx| session.poll(cx, &mut requests, &mut sink)).await;
    let close = async {
        // The client may have gone in the meantime.
        let _ = match end {
            End::AfterAnswers => sink.close().await,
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
    // Side by side: a client that does not read must not keep what was begun from its end, and others from its latches.
    futures::join!(close, session.drain());
    // A stream of requests that is dropped before the status has left cancels the call.
    drop(requests);
}

impl<E: Engine, L: LockManager, F: KvFormat> Session<E, L, F> {
    fn new(service: Service<E, L, F>, peer: String) -> Self {
        let closing = service.in_flight.closing().map(|()| Event::Closing);
        let now = service.clock.now();
        let waiting = service.waiting_bytes.clone();
        Session {
            crowded: service.clone().in_pool(),
            service,
            peer,
            backlog: Backlog::new(Default::default(), Vec::new(), &waiting),
            arrived: now,
            transit: Transit::default(),
            gets: Run::default(),
            raw_gets: Run::default(),
            pending: FuturesUnordered::from_iter([closing.boxed()]),
            answers: Arc::new(Answers::default()),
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
        self.answers.register(cx.waker());
        loop {
            self.gather(cx);
            let sink_free = match self.poll_send(cx, sink) {
                Poll::Ready(Ok(())) => true,
                Poll::Ready(Err(error)) => {
                    tracing::debug!(%error, peer = self.peer, "the client of a stream is gone");
                    return Poll::Ready(End::Gone);
                }
                Poll::Pending => false,
            };
            match &self.end {
                Some(End::Gone) => return Poll::Ready(End::Gone),
                // The status must not overtake a message.
                Some(end @ End::Now(_)) if sink_free => return Poll::Ready(end.clone()),
                Some(end @ End::AfterAnswers)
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

    /// Ends what was begun, for nobody.
    async fn drain(&mut self) {
        self.answers.close();
        self.outstanding -= self.bulk.abandon();
        poll_fn(|cx| {
            self.answers.register(cx.waker());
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

    /// Takes the answers that are there.
    fn gather(&mut self, cx: &mut Context<'_>) {
        while let Poll::Ready(Some(event)) = self.pending.poll_next_unpin(cx) {
            match event {
                Event::Answer(answer) => self.answers.push(answer),
                Event::Broken(answer, status) => {
                    self.answers.push(answer);
                    self.end = Some(End::Now(*status));
                }
                Event::Closing => self.end = self.end.take().or(Some(End::AfterAnswers)),
            }
        }
        let known = self.ready.len();
        self.answers.take(&mut self.ready);
        for answer in self.ready.range(known..) {
            self.request_bytes -= answer.request_bytes;
            match answer.kind {
                Kind::Bulk => self.bulk.answered(),
                Kind::Lock => self.lock_requests -= 1,
                Kind::Begin | Kind::End | Kind::Ordinary => {}
            }
        }
    }

    /// Sends answers for as long as gRPC takes messages. Ready when everything has left.
    fn poll_send(
        &mut self,
        cx: &mut Context<'_>,
        sink: &mut (impl Sink<(BatchCommandsResponse, WriteFlags), Error = grpcio::Error> + Unpin),
    ) -> Poll<grpcio::Result<()>> {
        loop {
            // Also with nothing to send: this is where the end of the call shows.
            futures::ready!(sink.poll_ready_unpin(cx))?;
            self.release();
            if self.ready.is_empty() || matches!(self.end, Some(End::Now(_))) {
                return Poll::Ready(Ok(()));
            }
            let message = self.compose();
            // With more to come the transport may wait for it before it writes to the socket.
            let flags = WriteFlags::default().buffer_hint(!self.ready.is_empty());
            sink.start_send_unpin((message, flags))?;
        }
    }

    /// The message that was being taken has left.
    fn release(&mut self) {
        if self.sent.answers > 0 {
            self.outstanding -= self.sent.answers;
            self.answers.release(self.sent.bytes);
            self.sent.clear();
        }
    }

    /// A message of what is ready, or of as much of it as one may hold.
    fn compose(&mut self) -> BatchCommandsResponse {
        let bytes_max = self.answer_bytes_max();
        let mut message = answers::pack(&mut self.ready, bytes_max, &mut self.sent);
        metrics::batch_sent(self.sent.answers);
        let now = self.service.clock.now();
        if self.sent.tells_health || now >= self.feedback_due {
            self.feedback_due = now + FEEDBACK_EVERY;
            message.set_health_feedback(self.service.feedback.message());
        }
        message.set_tikv_send_time_ns(self.service.clock.unix_nanos());
        message
    }

    /// The largest answer that fits into a message.
    fn answer_bytes_max(&self) -> usize {
        self.service.message_bytes_max.saturating_sub(MESSAGE_FRAME)
    }

    /// Takes messages and starts what is in them, as far as there is room. Returns whether anything
    /// was started or ended.
    fn take_in(
        &mut self,
        cx: &mut Context<'_>,
        requests: &mut (impl Stream<Item = grpcio::Result<BatchCommandsRequest>> + Unpin),
    ) -> bool {
        let mut changed = false;
        loop {
            changed |= self.start_backlog();
            if self.end.is_some() || !self.backlog.is_empty() || !self.has_room() {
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
                None => self.end = Some(End::AfterAnswers),
            }
        }
    }

    /// Takes a message and starts what is in it, unless it is one that cannot be served at all.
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
        let mut envelopes = message
            .get_requests()
            .iter()
            .filter_map(|request| dispatch::envelope(request.cmd.as_ref()?));
        if let Some(status) = envelopes.find_map(|envelope| self.service.wrong_cluster(envelope)) {
            return Err(status);
        }
        self.arrived = self.service.clock.now();
        let sent_ns = message.get_client_send_time_ns();
        self.transit.take_in(sent_ns, self.arrived);
        self.backlog = Backlog::new(message, undecoded, &self.service.waiting_bytes);
        self.start_backlog();
        if !self.backlog.is_empty() {
            self.hold_backlog();
        }
        Ok(())
    }

    fn has_room(&self) -> bool {
        self.outstanding < REQUESTS_MAX
            && self.request_bytes < REQUEST_BYTES_MAX
            && self.answers.bytes() < ANSWER_BYTES_MAX
    }

    /// Takes what is left of the last message, as far as there is room, and starts it and reads that stood aside. Returns
    /// whether there was anything.
    fn start_backlog(&mut self) -> bool {
        let before = self.outstanding;
        let now = self.service.clock.now();
        while !matches!(self.end, Some(End::Now(_)))
            && self.has_room()
            && let Some(entry) = self.backlog.next()
        {
            self.begin(entry, now);
        }
        let mut changed = self.outstanding > before;
        while self.answers.bytes() < ANSWER_BYTES_MAX
            && let Some((slot, read)) = self.bulk.next(now)
        {
            self.start(slot, Some(read));
            changed = true;
        }
        self.start_gets();
        self.start_raw_gets();
        changed
    }

    /// What could not be begun at once waits, as far as the store has room for that. The rest is refused, but for what ends
    /// transactions: that is small, and makes room.
    fn hold_backlog(&mut self) {
        self.backlog.wait();
        // Beside the requests in progress as much again.
        let max = self.service.storage.memory_quota().capacity();
        while let Some(entry) = self.backlog.give_up(max) {
            let mut slot = self.slot(&entry);
            if slot.kind == Kind::End {
                self.begin(entry, self.arrived);
                continue;
            }
            slot.kind = Kind::Ordinary;
            slot.late = Some(Late::NoRoom);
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
            answer_bytes_max: self.answer_bytes_max(),
        }
    }

    fn count(&mut self, slot: &Slot) {
        self.outstanding += 1;
        self.request_bytes += slot.request_bytes;
        self.lock_requests += usize::from(slot.kind == Kind::Lock);
    }

    /// Begins a request whose turn comes `now`, or puts it behind others of its kind.
    fn begin(&mut self, mut entry: Entry, now: Instant) {
        if entry.is_new
            && let Some(envelope) = entry.cmd.as_ref().and_then(dispatch::envelope)
            && let Some(status) = self.service.wrong_cluster(envelope)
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
            Some(Request::Get(request)) => {
                let call = self
                    .service
                    .begin(GET, &request, slot.arrived, self.peer.clone());
                if let Some(error) = slot.refusal().or_else(|| request.check().err()) {
                    let response = call.refuse(error);
                    self.answers
                        .push(slot.answer(call, response, Response::Get));
                } else {
                    let command = txn::get_command(request, call.tracker());
                    if self.gets.push(slot, call, command) {
                        self.start_gets();
                    }
                }
            }
            Some(Request::RawGet(request)) => {
                let call = self
                    .service
                    .begin(RAW_GET, &request, slot.arrived, self.peer.clone());
                if let Some(error) = slot.refusal() {
                    let response = call.refuse(error);
                    self.answers
                        .push(slot.answer(call, response, Response::RawGet));
                } else {
                    let command = raw::get_command(request, call.tracker());
                    if self.raw_gets.push(slot, call, command) {
                        self.start_raw_gets();
                    }
                }
            }
            Some(Request::Empty(request)) => self.answers.push(slot.answer_empty(&request)),
            Some(cmd) => match self.service_now().start_batched(slot, cmd, &self.peer) {
                Some(answer) => self.pending.push(answer),
                None => self.answers.push(slot.answer_unserved()),
            },
            None => self.answers.push(slot.answer_unserved()),
        }
    }

    /// What serves the next command. The stream's task decides on small ones itself as long as there are few. If it did
    /// so with all of a flood it would read the next message only then, and what waits in the transport is seen by no
    /// limit and no deadline: all would be late, and none refused.
    fn service_now(&self) -> &Service<E, L, F> {
        // Whoever waits for a lock keeps nobody busy.
        let waiters = self.service.storage.scheduler().lock_waiters();
        if self.outstanding - self.lock_requests.min(waiters) > AT_ONCE_MAX {
            &self.crowded
        } else {
            &self.service
        }
    }

    fn start_gets(&mut self) {
        if !self.gets.is_empty() {
            let clock = &self.service.clock;
            let (commands, consumer) =
                self.gets
                    .take(&self.answers, clock, txn::get_response, Response::Get);
            self.service.storage.get_run(commands, consumer);
        }
    }

    fn start_raw_gets(&mut self) {
        if !self.raw_gets.is_empty() {
            let clock = &self.service.clock;
            let (commands, consumer) =
                self.raw_gets
                    .take(&self.answers, clock, raw::get_response, Response::RawGet);
            self.service.storage.raw_get_run(commands, consumer);
        }
    }
}

fn invalid(reason: String) -> RpcStatus {
    RpcStatus::with_message(RpcStatusCode::INVALID_ARGUMENT, reason)
}

#[cfg(test)]
mod tests;
