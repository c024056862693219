//! What all requests have in common, however they came: the account of one from its arrival to its
//! answer.
//!
//! A unary RPC and a sub-request of BatchCommands both begin with [`Service::begin`], are answered
//! by the future of [`Service::start`], and end with [`Call::finish`]. Whatever must hold for every
//! request belongs here. A call counts as in progress until it is dropped, so whoever delivers the
//! response keeps the call until the response has left.

use std::future::{Future, ready};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use api_version::KvFormat;
use futures::FutureExt as _;
use futures::future::Either;
use grpcio::{RpcStatus, RpcStatusCode};
use kv::Engine;
use kvproto::kvrpcpb;
use lock_manager::LockManager;
use runtime::{Clock, Instant};
use storage::{Delivery, MemoryQuota};
use tracker::{KeyPrefix, RequestInfo, TrackerHandle};

use crate::feedback::HealthFeedback;
use crate::message::{Request, Response, respond};
use crate::rpc_table::RpcId;
use crate::service::Service;
use crate::slow_log::SlowLog;
use crate::{details, in_flight, metrics};

/// Answers from so many bytes on count in the memory of the store until their clients have taken them. The others are
/// bounded by their number.
const LARGE_ANSWER: usize = 64 << 10;

/// A request that was accepted and is not answered yet.
pub(crate) struct Call {
    rpc: RpcId,
    region_id: u64,
    arrived: Instant,
    tracker: TrackerHandle,
    clock: Clock,
    feedback: HealthFeedback,
    slow_log: SlowLog,
    memory: MemoryQuota,
    /// The response, once it is on its way.
    delivery: Option<Delivery>,
    /// It is in progress as long as this lives.
    _counted: in_flight::Request,
}

impl<E: Engine, L: LockManager, F: KvFormat> Service<E, L, F> {
    /// Opens the account of a request that arrived from `peer` at `arrived`.
    pub(crate) fn begin<Req: Request>(
        &self,
        rpc: RpcId,
        request: &Req,
        arrived: Instant,
        peer: String,
    ) -> Call {
        let context = request.context();
        let info = RequestInfo {
            kind: rpc.rpc().handler,
            region_id: context.get_region_id(),
            start_ts: request.start_ts(),
            request_source: context.get_request_source().to_owned(),
            peer,
            key: KeyPrefix::of(request.first_key()),
        };
        Call {
            rpc,
            region_id: context.get_region_id(),
            arrived,
            tracker: TrackerHandle::begin(info, arrived.as_nanos()),
            clock: self.clock.clone(),
            feedback: self.feedback.clone(),
            slow_log: self.slow_log.clone(),
            memory: self.storage.memory_quota().clone(),
            delivery: None,
            _counted: self.in_flight.begin(),
        }
    }

    /// Answers a request: with `future` of the part of the service that it needs, or at once if the
    /// request is one that nothing could make valid.
    ///
    /// Much of a request is done on the thread of gRPC that brought it. Many connections are served by
    /// that thread and by no other, so a panic ends the request and goes no further.
    pub(crate) fn start<Req, Resp, Part, Begin, Fut>(
        &self,
        call: &Call,
        request: Req,
        future: Begin,
    ) -> impl Future<Output = Resp> + Send + 'static + use<Req, Resp, Part, Begin, Fut, E, L, F>
    where
        Req: Request,
        Resp: Response,
        Begin: FnOnce(&Part, Req, TrackerHandle) -> Fut,
        Fut: Future<Output = Resp> + Send + 'static,
        Self: AsRef<Part>,
    {
        if let Err(error) = request.check() {
            return Either::Right(ready(call.refuse(error)));
        }
        let region_id = call.region_id;
        let begin = || future(self.as_ref(), request, call.tracker());
        match catch_unwind(AssertUnwindSafe(begin)) {
            Ok(future) => Either::Left(
                AssertUnwindSafe(future)
                    .catch_unwind()
                    .map(move |ended| ended.unwrap_or_else(|_| panicked(region_id))),
            ),
            Err(_) => Either::Right(ready(panicked(region_id))),
        }
    }

    /// The status for a request that names another cluster than ours. The placement driver's words for that are not to be
    /// used here: Go's client ends its process when it reads them, while after others it looks the store up again.
    pub(crate) fn wrong_cluster(&self, context: &kvrpcpb::Context) -> Option<RpcStatus> {
        let (named, ours) = (context.get_cluster_id(), self.identity.cluster_id);
        (named != 0 && named != ours).then(|| {
            RpcStatus::with_message(
                RpcStatusCode::INVALID_ARGUMENT,
                format!("the request is for cluster {named}, this store belongs to cluster {ours}"),
            )
        })
    }
}

/// The status that takes the place of a response whose write other stores decide.
///
/// After a call that broke, every client asks the next leader and remembers that the write may have taken place. After
/// `undetermined_result` newer clients would give a commit up, and older ones take it for a refusal.
pub(crate) fn broken(response: &impl Response) -> Option<RpcStatus> {
    let error = response.region_error()?;
    kv::region_error::is_decided_elsewhere(error).then(|| {
        RpcStatus::with_message(RpcStatusCode::UNAVAILABLE, error.get_message().to_owned())
    })
}

/// The response to a request that panicked: how far it had come nobody knows.
fn panicked<Resp: Response>(region_id: u64) -> Resp {
    let error = kv::region_error::undetermined_result("the request panicked");
    let error = storage::Error::from(kv::Error::from(error));
    respond(region_id, Err::<(), _>(error), |_, ()| {})
}

impl Call {
    /// The region that it is for.
    pub(crate) fn region_id(&self) -> u64 {
        self.region_id
    }

    /// Where its cost is noted.
    pub(crate) fn tracker(&self) -> TrackerHandle {
        self.tracker.clone()
    }

    /// The response to a request that failed with `error`.
    pub(crate) fn refuse<Resp: Response>(&self, error: storage::Error) -> Resp {
        respond(self.region_id, Err::<(), _>(error), |_, ()| {})
    }

    /// Completes a response with what the request cost, and tells of a slow one. Returns how long it
    /// took.
    pub(crate) fn finish<Resp: Response>(&self, response: &mut Resp) -> Duration {
        let elapsed = self.clock.now().saturating_duration_since(self.arrived);
        let written = self.tracker.with(|tracker| {
            if let Some(exec_details) = response.exec_details() {
                details::fill(exec_details, tracker, elapsed);
            }
            tracker.write.apply_log_ns
        });
        if written > 0 {
            self.feedback.observe_write(written);
        }
        if self.slow_log.is_slow(elapsed) {
            self.slow_log.tell(&self.tracker.snapshot(), elapsed);
        }
        elapsed
    }

    /// The response of so many bytes is on its way from now on, and has left when the call is dropped.
    pub(crate) fn deliver(&mut self, bytes: usize) {
        if bytes >= LARGE_ANSWER {
            self.delivery = Some(self.memory.deliver(bytes));
        }
    }

    /// Records that the response was given to the client.
    pub(crate) fn answered(&self, elapsed: Duration) {
        self.tracker
            .with(|tracker| metrics::answered(self.rpc, &tracker.info.request_source, elapsed));
    }

    /// Records that the client did not get the response.
    pub(crate) fn failed(&self, error: &grpcio::Error) {
        metrics::failed(self.rpc);
        tracing::debug!(rpc = self.rpc.rpc().handler, %error, "response not delivered");
    }
}
